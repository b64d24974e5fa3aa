package txn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// step returns the name of the commit step that a statement belongs to.
func step(sql string) string {
	call := func(name string) string { return fmt.Sprintf("CALL %s(x'%x'", redo.CommitProcedure, name) }
	for _, k := range []struct{ text, name string }{
		{"INSERT INTO _pelorus.redo", "save"}, {"DELETE FROM _pelorus.redo", "unsave"},
		{call("hold"), "hold"}, {call("commit"), "commit"}, {"INSERT INTO _pelorus.decision", "abort"},
		{"DELETE FROM _pelorus.decision", "forget"}, {"UPDATE _pelorus.decision", "confirm"},
		{"ROLLBACK", "rollback"}, {"DO ", "signal"},
	} {
		if strings.Contains(sql, k.text) {
			return k.name
		}
	}
	return sql
}

// fault replaces a fake server's normal OK response.
type fault struct {
	errno      uint16 // return this server error
	disconnect bool   // close the connection without a response
	noRows     bool   // OK, with no row affected
	ended      bool   // the hold step finds no transaction open
}

// fake is a server that records the commit steps it receives. Steps on overflow connections are
// marked with "*".
type fake struct {
	mu     sync.Mutex
	faults map[string]fault
	seen   []string
	main   uint32 // the connection that holds the transaction
	// outcome passes "commit" or "rollback" from the signal connection to the hold step.
	outcome chan string
}

type allowAll struct{}

func (allowAll) Account(string) (wire.Account, bool) { return wire.Account{}, true }

func (f *fake) serve(ctx context.Context, nc net.Conn, id uint32) {
	defer nc.Close()
	caps := wire.ClientMySQL | wire.ClientProtocol41 | wire.ClientSecureConnection | wire.ClientPluginAuth |
		wire.ClientTransactions | wire.ClientMultiResults
	login, c, err := wire.ServerHandshake(wire.NewConn(nc, 1<<20), id, &wire.ServerConfig{
		Version: "9.7.0-fake", Charset: 45, DefaultAuth: wire.PluginNative, Auth: allowAll{}, Caps: caps,
	})
	if err != nil {
		return
	}
	for {
		p, _, err := c.ReadCommand()
		if err != nil || p[0] != wire.ComQuery {
			return
		}
		sql := string(p[1:])
		name := step(sql)
		if name == "signal" {
			f.signal(sql)
		}
		reply, ok := f.answer(name, id, login.Caps)
		if name == "hold" && ok && reply[0] == 0 {
			if !f.beginHold(c, login.Caps) {
				return
			}
			select {
			case name = <-f.outcome:
			case <-ctx.Done():
				return
			}
			reply, ok = f.answer(name, id, login.Caps)
		}
		if !ok || c.WritePacket(reply) != nil || c.Flush() != nil {
			return
		}
	}
}

// signal passes on the decision in a statement of redo.ChangeLocks, if it has one.
func (f *fake) signal(sql string) {
	for decision, outcome := range map[redo.Decision]string{redo.Commit: "commit", redo.Abort: "rollback"} {
		if strings.Contains(sql, redo.Ticket("").Outcome(decision)+"', 0)") {
			f.outcome <- outcome
		}
	}
}

// beginHold sends the result set with which the hold step reports that it is waiting.
func (f *fake) beginHold(c *wire.Conn, caps wire.Capability) bool {
	status := wire.StatusAutocommit | wire.StatusMoreResults
	if !f.faults["hold"].ended {
		status |= wire.StatusInTrans
	}
	eof := []byte{0xfe, 0, 0, byte(status), byte(status >> 8)}
	column := wire.AppendColumn(nil, &wire.Column{Name: "1", Type: wire.TypeLong}, caps)
	for _, packet := range [][]byte{wire.AppendColumnCount(nil, 1, caps), column, eof, {1, '1'}, eof} {
		if c.WritePacket(packet) != nil {
			return false
		}
	}
	return c.Flush() == nil
}

func (f *fake) answer(step string, id uint32, caps wire.Capability) ([]byte, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	ok := wire.OK{Status: wire.StatusInTrans | wire.StatusAutocommit, Affected: 1}
	// When signals are sent depends on timing. The pool reads the mode of each new connection.
	if step == "signal" || strings.Contains(step, "@@SESSION.sql_mode AS BINARY") {
		return wire.AppendOK(nil, ok, caps, false), true
	}
	if f.main != id {
		step += "*"
	}
	f.seen = append(f.seen, step)
	x := f.faults[step]
	switch {
	case x.disconnect:
		return nil, false
	case x.errno != 0:
		return wire.AppendErr(nil, &wire.MySQLError{Errno: x.errno, State: "HY000", Message: "fault"}), true
	case x.noRows:
		ok.Affected = 0
	}
	return wire.AppendOK(nil, ok, caps, false), true
}

// newFakes starts a coordinator "c" and a participant "p", and opens a transaction's connection to
// each.
func newFakes(t *testing.T, faults map[string]map[string]fault) (parts []Participant, seen func(server string) string) {
	t.Helper()
	fakes := map[string]*fake{}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for _, name := range []string{"c", "p"} {
		lis, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		f := &fake{faults: faults[name], main: 1, outcome: make(chan string, 1)}
		fakes[name] = f
		wg.Go(func() {
			for id := uint32(1); ; id++ {
				nc, err := lis.Accept()
				if err != nil {
					return
				}
				wg.Go(func() { f.serve(t.Context(), nc, id) })
			}
		})
		p := pool.New(pool.Config{
			Dial: client.Config{Addr: lis.Addr().String()}, Max: 1, Wait: time.Minute, IdleTimeout: time.Minute,
		})
		conn, err := p.Get(t.Context(), 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Discard(); p.Close(); _ = lis.Close() })
		parts = append(parts, Participant{
			Keyspace: "k", Shard: name, Conn: conn, Redo: []redo.Statement{{SQL: []byte("x")}},
		})
	}
	return parts, func(server string) string {
		f := fakes[server]
		f.mu.Lock()
		defer f.mu.Unlock()
		return strings.Join(f.seen, " ")
	}
}

func TestCommit(t *testing.T) {
	const allSteps = "save* hold commit"
	for _, c := range []struct {
		name         string
		coordinator  map[string]fault
		participant  map[string]fault
		onC, onP     string
		code         errcode.Code // 0 for none
		unknown      bool
		brokenShards string
		hasPrimary   bool // the coordinator's shard has a primary again
	}{
		{name: "no faults", onC: "commit forget*", onP: allSteps},
		{
			name: "record refused", participant: map[string]fault{"save*": {errno: 1114}},
			onP: "save* rollback unsave*", code: errcode.PrepareFailed,
		},
		{
			name: "record in doubt", participant: map[string]fault{"save*": {disconnect: true}},
			onP: "save* rollback unsave*", code: errcode.PrepareFailed,
		},
		{
			name: "transaction lost", participant: map[string]fault{"hold": {disconnect: true}}, onP: "save* hold",
			code: errcode.PrepareFailed, brokenShards: "p",
		},
		{
			name: "record removed by recovery", participant: map[string]fault{"hold": {errno: redo.NoRecord}},
			onP: "save* hold rollback unsave*", code: errcode.TxnRolledBack,
		},
		{
			name: "ended by the server", participant: map[string]fault{"hold": {ended: true}},
			onP: "save* hold rollback unsave*", code: errcode.TxnRolledBack,
		},
		{
			name: "aborted by recovery", coordinator: map[string]fault{"commit": {errno: 1062}},
			onC: "commit", brokenShards: "c", onP: "save* hold rollback unsave*",
			code: errcode.TxnRolledBack,
		},
		{
			name: "commit refused", coordinator: map[string]fault{"commit": {errno: 1290}}, onC: "commit",
			onP: "save* hold rollback unsave*", brokenShards: "c",
		},
		{
			name: "commit in doubt", coordinator: map[string]fault{"commit": {disconnect: true}}, onC: "commit",
			onP:     "save* hold",
			unknown: true, brokenShards: "c p",
		},
		{
			name: "commit interrupted by a shutdown", coordinator: map[string]fault{"commit": {errno: 1053}},
			onC: "commit", onP: "save* hold",
			unknown: true, brokenShards: "c p",
		},
		{
			name: "commit killed", coordinator: map[string]fault{"commit": {errno: 1317}}, onC: "commit",
			onP:     "save* hold",
			unknown: true, brokenShards: "c p",
		},
		{
			name: "in doubt, and was committed", hasPrimary: true, coordinator: map[string]fault{
				"commit": {disconnect: true},
			}, onC: "commit confirm*", onP: allSteps, brokenShards: "c",
		},
		{
			name: "in doubt, and was not committed", hasPrimary: true,
			coordinator: map[string]fault{"commit": {disconnect: true}, "confirm*": {noRows: true}},
			onC:         "commit confirm* abort*", onP: "save* hold rollback unsave*",
			code:         errcode.TxnRolledBack,
			brokenShards: "c",
		},
		{
			name: "in doubt, and aborted by recovery", hasPrimary: true, coordinator: map[string]fault{
				"commit": {disconnect: true}, "confirm*": {noRows: true}, "abort*": {errno: 1062},
			},
			onC: "commit confirm* abort* confirm*", onP: "save* hold rollback unsave*",
			code: errcode.TxnRolledBack, brokenShards: "c",
		},
		{
			name: "participant lost after the decision", participant: map[string]fault{"commit": {disconnect: true}},
			onC: "commit", onP: allSteps, brokenShards: "p",
		},
		{
			name: "participant fails after the decision", participant: map[string]fault{"commit": {errno: 1290}},
			onC: "commit", onP: allSteps, brokenShards: "p",
		},
		{
			name: "purge fails", coordinator: map[string]fault{"forget*": {disconnect: true}},
			onC: "commit forget*", onP: allSteps,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			parts, seen := newFakes(t, map[string]map[string]fault{"c": c.coordinator, "p": c.participant})
			committer := NewCommitter(slog.New(slog.NewTextHandler(io.Discard, nil)), Hooks{})
			if c.hasPrimary {
				parts[0].Primary = func(context.Context) (*pool.Pool, error) { return parts[0].Conn.Pool(), nil }
			}
			broken, err := committer.Commit(t.Context(), parts)
			committer.Close()
			decided := strings.HasSuffix(c.onP, "commit")
			notApplied := decided && c.brokenShards == "p"
			if (decided && !notApplied) != (err == nil) || errors.Is(err, ErrInDoubt) != c.unknown ||
				errors.Is(err, ErrNotApplied) != notApplied {
				t.Errorf("error %v", err)
			}
			if e, ok := errcode.Of(err); c.code != 0 && (!ok || e.Code() != c.code) {
				t.Errorf("error %v, want code %d", err, c.code)
			}
			var shards []string
			for _, b := range broken {
				i := slices.IndexFunc(parts, func(p Participant) bool { return p.Conn == b })
				shards = append(shards, parts[i].Shard)
			}
			if got := strings.Join(shards, " "); got != c.brokenShards {
				t.Errorf("broken %q, want %q", got, c.brokenShards)
			}
			if got := seen("c"); got != c.onC {
				t.Errorf("on the coordinator: %s\nwant: %s", got, c.onC)
			}
			if got := seen("p"); got != c.onP {
				t.Errorf("on the participant: %s\nwant: %s", got, c.onP)
			}
		})
	}
}

// TestCommitSurvivesClientDisconnect checks that canceling the context does not interrupt a commit.
func TestCommitSurvivesClientDisconnect(t *testing.T) {
	parts, seen := newFakes(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	hooks := Hooks{At: func(step string) {
		if step == "prepared" {
			cancel()
		}
	}}
	committer := NewCommitter(slog.New(slog.NewTextHandler(io.Discard, nil)), hooks)
	if _, err := committer.Commit(ctx, parts); err != nil {
		t.Fatal(err)
	}
	committer.Close()
	if got := seen("c") + "; " + seen("p"); got != "commit forget*; save* hold commit" {
		t.Errorf("steps %s", got)
	}
}

// TestDecisionsArePurgedInBatches checks that decisions are deleted asynchronously in batches, and
// that the queue is bounded.
func TestDecisionsArePurgedInBatches(t *testing.T) {
	parts, seen := newFakes(t, nil)
	c := NewCommitter(slog.New(slog.NewTextHandler(io.Discard, nil)), Hooks{})
	const many = 2*purgeBatchSize + 1
	for i := range many {
		c.purger.enqueue(strconv.Itoa(i), parts[0].Conn.Pool())
	}
	if got := seen("c"); got != "" {
		t.Errorf("%s ran before the purge delay", got)
	}
	c.Close()
	if got := seen("c"); got != "forget* forget* forget*" {
		t.Errorf("%d decisions were purged by: %s", many, got)
	}
	c.purger.enqueue("late", parts[0].Conn.Pool())
	if n := len(c.purger.queues); n != 0 {
		t.Errorf("%d queues after Close", n)
	}

	parts, seen = newFakes(t, map[string]map[string]fault{"c": {"forget*": {errno: 1290}}})
	dead := NewCommitter(slog.New(slog.NewTextHandler(io.Discard, nil)), Hooks{})
	for i := range many {
		dead.purger.enqueue(strconv.Itoa(i), parts[0].Conn.Pool())
	}
	dead.Close()
	if got := seen("c"); got != "forget*" {
		t.Errorf("failing server received %s, want a single attempt", got)
	}

	full := newDecisionPurger(c)
	full.queues[nil] = make([]string, maxPurgeQueue)
	full.enqueue("one more", nil)
	if n := len(full.queues[nil]); n != maxPurgeQueue {
		t.Errorf("%d decisions wait, want at most %d", n, maxPurgeQueue)
	}
}

// TestRecordsAreSavedInBatches checks that the records that arrive during one INSERT share the
// next.
func TestRecordsAreSavedInBatches(t *testing.T) {
	parts, seen := newFakes(t, nil)
	server, running := parts[1].Conn.Pool(), &batch{sent: true, done: make(chan struct{})}
	s := saver{last: map[*pool.Pool]*batch{server: running}}
	save := func(sql string) {
		r := redo.Record{Statements: []redo.Statement{{SQL: []byte(sql)}}}
		if err := s.save(t.Context(), server, &r); err != nil {
			t.Error(err)
		}
	}
	const records = 20
	var wg sync.WaitGroup
	for range records {
		wg.Go(func() { save("x") })
	}
	if err := retry.Poll(t.Context(), time.Millisecond, func() (bool, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return strings.Count(string(s.last[server].insert), "), (") == records-1, nil
	}); err != nil {
		t.Fatal(err)
	}
	save(strings.Repeat("x", maxBatchBytes/2)) // it does not wait
	close(running.done)
	wg.Wait()
	if got := seen("p"); got != "save* save*" || len(s.last) != 0 {
		t.Errorf("statements: %s; unfinished batches: %d", got, len(s.last))
	}
}

func TestIDs(t *testing.T) {
	seen := map[string]bool{}
	for range 1000 {
		id, err := newID(1)
		if err != nil || seen[id] || len(id) > 64 {
			t.Fatalf("id %q: %v", id, err)
		}
		seen[id] = true
	}
}
