package backend

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery/discoverytest"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

type allowAll struct{}

func (allowAll) Account(string) (wire.Account, bool) { return wire.Account{}, true }

// fakeServer responds with OK by default. A statement that contains "fail" gets error 1146, or
// error N for "fail(N)". A statement that contains "silence" gets no response. IS_USED_LOCK queries
// report that the session holds the locks in f.locks.
type fakeServer struct {
	// These are the answers to questions after a failure.
	inTxn, rollsBackOnTimeout atomic.Bool

	lis        net.Listener
	unanswered chan struct{} // signaled for each statement that gets no response

	mu       sync.Mutex
	locks    []string // as SQL
	received []string // all statements
}

func newFake(t *testing.T) *fakeServer {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeServer{lis: lis, unanswered: make(chan struct{}, 1)}
	go func() {
		for id := uint32(1); ; id++ {
			nc, err := lis.Accept()
			if err != nil {
				return
			}
			go f.serve(nc, id)
		}
	}()
	t.Cleanup(func() { _ = lis.Close() }) // it may be closed already
	return f
}

func (f *fakeServer) serve(nc net.Conn, id uint32) {
	defer nc.Close()
	login, c, err := wire.ServerHandshake(wire.NewConn(nc, 1<<20), id, &wire.ServerConfig{
		Version: "9.7.4", Charset: 45, DefaultAuth: wire.PluginNative, Auth: allowAll{},
		Caps: wire.ClientMySQL | wire.ClientProtocol41 | wire.ClientSecureConnection | wire.ClientPluginAuth |
			wire.ClientTransactions,
	})
	for err == nil {
		var p []byte
		if p, _, err = c.ReadCommand(); err != nil || p[0] == wire.ComQuit {
			break
		}
		packets := [][]byte{wire.AppendOK(nil, wire.OK{Status: wire.StatusAutocommit, Affected: 1}, login.Caps, false)}
		sql := string(p[1:])
		f.mu.Lock()
		if !strings.Contains(sql, "@@SESSION.sql_mode AS BINARY") { // the pool checks each new connection
			f.received = append(f.received, sql)
		}
		f.mu.Unlock()
		switch {
		case p[0] == wire.ComPing && f.inTxn.Load():
			packets = [][]byte{wire.AppendOK(nil, wire.OK{Status: wire.StatusInTrans}, login.Caps, false)}
		case strings.Contains(sql, "innodb_rollback_on_timeout"):
			packets = f.rollbackOptionResult(login.Caps)
		case strings.Contains(sql, "silence"):
			f.unanswered <- struct{}{}
			continue
		case strings.Contains(sql, "fail"):
			errno := uint16(1146)
			if _, given, ok := strings.Cut(sql, "fail("); ok {
				_, _ = fmt.Sscan(given, &errno) // defaults to 1146
			}
			packets = [][]byte{wire.AppendErr(nil, &wire.MySQLError{Errno: errno, State: "HY000", Message: "it fails"})}
		case strings.Contains(sql, "IS_USED_LOCK"):
			packets = f.usedLockResult(sql, login.Caps)
		}
		for _, p := range packets {
			err = errors.Join(err, c.WritePacket(p))
		}
		err = errors.Join(err, c.Flush())
	}
}

func (f *fakeServer) usedLockResult(sql string, caps wire.Capability) [][]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	asked := strings.Split(sql, ", ")
	packets := [][]byte{{byte(len(asked))}}
	var row []byte
	for _, q := range asked {
		packets = append(packets,
			wire.AppendColumn(nil, &wire.Column{Name: "c", Charset: 63, Type: wire.TypeLongLong}, caps))
		has := slices.ContainsFunc(f.locks, func(name string) bool { return strings.Contains(q, "("+name+")") })
		row = append(row, 1, map[bool]byte{true: '1', false: '0'}[has])
	}
	eof := wire.AppendEOF(nil, 0, wire.StatusAutocommit)
	return append(packets, eof, row, eof)
}

func (f *fakeServer) rollbackOptionResult(caps wire.Capability) [][]byte {
	column := wire.AppendColumn(nil, &wire.Column{Name: "c", Charset: 63, Type: wire.TypeLongLong}, caps)
	row := []byte{1, map[bool]byte{true: '1', false: '0'}[f.rollsBackOnTimeout.Load()]}
	eof := wire.AppendEOF(nil, 0, map[bool]uint16{true: wire.StatusInTrans}[f.inTxn.Load()])
	return [][]byte{{1}, column, eof, row, eof}
}

func (f *fakeServer) setLocks(locks ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.locks = locks
}

// newTwoShardBackend returns an autocommit backend with a connection to each of two shards, a
// statement on it, and the shards.
func newTwoShardBackend(t *testing.T, f *fakeServer) (*Backend, *Statement, []*discovery.Shard) {
	t.Helper()
	servers := pool.New(pool.Config{
		Dial: client.Config{Addr: f.lis.Addr().String(), User: "u", Database: "k", ConnectTimeout: time.Minute},
		Max:  9, IdleTimeout: time.Hour,
	})
	t.Cleanup(servers.Close)
	ks := discoverytest.Keyspace("k", &discovery.Shard{Name: "-80"}, &discovery.Shard{Name: "80-"})
	cfg := &Config{
		Targets: new(discovery.Watcher), MaxRedoBytes: 1 << 20, Log: slog.New(slog.DiscardHandler),
		MarkerKey: marker.Following(func() string { return "secret" }),
	}
	b := New(t.Context(), cfg, 1, &route.Scope{})
	b.Reset()
	b.ReserveConn()
	for _, sh := range ks.Shards {
		c, err := servers.Get(t.Context(), 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		b.Tx.shardSessions = append(b.Tx.shardSessions, &ShardSession{shard: sh, server: servers, Conn: c})
	}
	return b, b.Statement(discoverytest.Snapshot(ks)), ks.Shards
}

// An autocommitted write is not part of the next transaction on its connection.
func TestAutocommitWriteIsNotReplayed(t *testing.T) {
	b, r, shards := newTwoShardBackend(t, newFake(t))
	r.plan = &plan.Plan{Class: plan.Write, Replay: keyed.Verdict{Reason: "LIMIT"}}
	for _, sh := range shards {
		rows, err := r.Query(t.Context(), exec.ShardRef{Database: "k", Shard: sh.Name},
			exec.Query{SQL: []byte("UPDATE t SET v = 1 LIMIT 1"), Write: true})
		if err == nil {
			err = rows.Close()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range b.Tx.shardSessions {
		if p.wrote || p.redo.Size() > 0 || p.unsafeReason != "" {
			t.Errorf("%s: wrote %v, %d bytes of redo, unsafe reason %q",
				p.shard.Name, p.wrote, p.redo.Size(), p.unsafeReason)
		}
	}
}

// Writes made by a procedure before it failed would be lost with the server, so the commit must
// treat the shard as written.
func TestFailedProcedureCountsAsWrite(t *testing.T) {
	f := newFake(t)
	f.inTxn.Store(true)
	b, r, _ := newTwoShardBackend(t, f)
	b.Tx.explicit = true
	r.plan = &plan.Plan{Class: plan.Other}
	if _, err := r.Query(t.Context(), exec.ShardRef{Database: "k", Shard: "-80"},
		exec.Query{SQL: []byte("CALL fail()"), Write: true}); err == nil {
		t.Fatal("the call succeeded")
	}
	if p := b.Tx.shardSessions[0]; !p.wrote || p.unsafeReason == "" {
		t.Errorf("wrote %v, unsafe reason %q", p.wrote, p.unsafeReason)
	}
}

// A server with innodb_rollback_on_timeout ends its part of a transaction, so all shards must.
func TestTimeoutEndsTransaction(t *testing.T) {
	for _, c := range []struct{ option, inTxn, wantOpen bool }{
		{true, false, false}, {true, true, true}, {false, true, true}, {false, false, true},
	} {
		f := newFake(t)
		f.rollsBackOnTimeout.Store(c.option)
		f.inTxn.Store(c.inTxn)
		b, r, _ := newTwoShardBackend(t, f)
		b.Tx.explicit = true
		_, err := r.Query(t.Context(), exec.ShardRef{Database: "k", Shard: "-80"},
			exec.Query{SQL: []byte("DO fail(1205)"), Write: true})
		if err = b.HandleError(err); !errno.Is(err, errno.LockWaitTimeout) || b.Tx.Open() != c.wantOpen {
			t.Errorf("%+v: got %v, transaction open: %t", c, err, b.Tx.Open())
		}
	}
}

// The gateway's own waits for rows end the transaction as those of a server do.
func TestOwnTimeoutEndsTransaction(t *testing.T) {
	timeout := wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded")
	for _, c := range []struct {
		err       error
		isRowWait bool
	}{
		{errcode.New(errcode.KeyWaitTimeout, "k"), true}, {errcode.New(errcode.RowsKeepChanging, 3), true},
		{fmt.Errorf("wait: %w", markRowWait(timeout)), true}, {timeout, false},
	} {
		for _, option := range []bool{false, true} {
			f := newFake(t)
			f.rollsBackOnTimeout.Store(option)
			b, _, _ := newTwoShardBackend(t, f)
			b.Tx.explicit = true
			for _, p := range b.Tx.shardSessions {
				p.begun = true
			}
			err := b.HandleError(c.err)
			if wantOpen := !option || !c.isRowWait; !errors.Is(err, c.err) || b.Tx.OnServers() != wantOpen {
				t.Errorf("%v with the option %t: got %v, transaction open: %t", c.err, option, err, b.Tx.OnServers())
			}
		}
	}
}

// The client must not repeat a transaction that a procedure may have committed.
func TestLostProcedureHasUnknownOutcome(t *testing.T) {
	b, _, _ := newTwoShardBackend(t, newFake(t))
	b.Tx.explicit = true
	for _, keepsTxn := range []bool{false, true} {
		call := &plan.Plan{Class: plan.Other, KeepsTxn: keepsTxn}
		if got := b.Autocommits(b.Tx.shardSessions[0], call); got == keepsTxn {
			t.Errorf("KeepsTxn %t: Autocommits is %t", keepsTxn, got)
		}
	}
}

// A failed procedure may have begun a transaction. Unless the server can be asked, it must be
// rolled back so that its locks do not block others, whether or not the connection is reserved.
func TestFailedProcedureLeavesNothingOpen(t *testing.T) {
	const readOnly = 1836 // closes the connection unless it is reserved
	for _, c := range []struct {
		reserved     bool
		errno        int
		wantRollback bool
	}{
		{true, 1146, false}, {false, 1146, false}, {true, errno.Deadlock, true}, {false, errno.Deadlock, true},
		{true, readOnly, true}, {false, readOnly, false},
	} {
		f := newFake(t)
		b, r, _ := newTwoShardBackend(t, f)
		reserved := b.Tx.shardSessions[0]
		reserved.namedLocks = []string{"'job'"}
		r.plan = &plan.Plan{Class: plan.Other}
		ref, call := exec.ShardRef{Database: "k", Shard: map[bool]string{true: "-80", false: "80-"}[c.reserved]},
			fmt.Sprintf("CALL fail(%d)", c.errno)
		if _, err := r.Query(t.Context(), ref, exec.Query{SQL: []byte(call), Write: true}); err == nil {
			t.Fatal("the call succeeded")
		}
		b.RollbackIfAborted()
		f.mu.Lock()
		want := []string{call, "ROLLBACK"}
		if !c.wantRollback {
			want = want[:1]
		}
		if c.errno == 1146 { // the other errors are transient
			want = append(want, "SHOW WARNINGS", "") // COM_PING finds no transaction
		}
		if !slices.Equal(f.received, want) {
			t.Errorf("%+v: servers received %q, want %q", c, f.received, want)
		}
		f.mu.Unlock()
		if !slices.Equal(b.Tx.shardSessions, []*ShardSession{reserved}) || reserved.mayBeInTxn() {
			t.Errorf("%+v: %d connections reserved, transaction open: %v",
				c, len(b.Tx.shardSessions), reserved.mayBeInTxn())
		}
	}
}

// A session reserves exactly the connections that hold its locks.
func TestOnlyLockHoldingConnsAreReserved(t *testing.T) {
	f := newFake(t)
	b, _, shards := newTwoShardBackend(t, f)
	run := func(sql string, locks rewrite.Locks) {
		t.Helper()
		b.ReserveConn()
		r := b.LockingStatement(nil, locks, lockNamesOf(t, sql))
		_, err := r.WithConn(Target{Shard: shards[0]}, nil, exec.Query{SQL: []byte(sql), Lock: true},
			nil, func(_ context.Context, c *pool.Conn) (wire.OK, error) {
				return c.Exec(t.Context(), sql)
			})
		if (err != nil) != strings.Contains(sql, "fail") {
			t.Fatalf("%s: %v", sql, err)
		}
		b.ReleaseIdleConns()
	}
	expectReserved := func(what string, want ...*ShardSession) {
		t.Helper()
		if !slices.Equal(b.Tx.shardSessions, want) || b.Tx.reserved != (len(want) > 0) {
			t.Errorf("%s: %d connections are kept, want %d; reserved %v",
				what, len(b.Tx.shardSessions), len(want), b.Tx.reserved)
		}
	}
	first := b.Tx.shardSessions[0]
	f.setLocks("'job'")
	run("SELECT GET_LOCK('job', 0)", rewrite.AcquiresLock)
	expectReserved("a lock", first)
	run("SELECT RELEASE_LOCK('other')", rewrite.ReleasesLock)
	expectReserved("after releasing a different lock", first)
	if err := b.LockTables(shards[0], "LOCK TABLES t WRITE", false); err != nil || !first.tableLocks {
		t.Errorf("LOCK TABLES: %v", err)
	}
	if err := b.UnlockTables(); err != nil || b.Tx.Locked() {
		t.Errorf("UNLOCK TABLES: %v", err)
	}
	expectReserved("UNLOCK TABLES", first)
	if err := b.LockTables(shards[0], "LOCK TABLES fail WRITE", false); err == nil || b.Tx.Locked() {
		t.Errorf("LOCK TABLES of a table that does not exist: %v", err)
	}
	expectReserved("LOCK TABLES failed", first)
	f.setLocks()
	run("SELECT RELEASE_LOCK('job')", rewrite.ReleasesLock)
	expectReserved("released")
}

func lockNamesOf(t *testing.T, sql string) []string {
	t.Helper()
	tree, err := parse.Parse([]byte(sql), parse.Mode{})
	if err != nil {
		t.Fatal(err)
	}
	return LockNames(tree, []byte(sql))
}

func TestLockNames(t *testing.T) {
	for sql, want := range map[string]string{
		"SELECT GET_LOCK('a', 0), GET_LOCK(('b'), 1)": "'a' ('b')",
		"SELECT GET_LOCK(CONCAT('a', 'b'), 0)":        "CONCAT('a', 'b')",
		"SELECT GET_LOCK(name, 0) FROM t":             untrackedLock,
		"SELECT GET_LOCK(UUID(), 0)":                  untrackedLock,
		`SELECT GET_LOCK('a\\b', 0)`:                  untrackedLock,
		"SELECT RELEASE_LOCK('a')":                    "",
	} {
		if got := strings.Join(lockNamesOf(t, sql), " "); got != want {
			t.Errorf("%s: %s, want %s", sql, got, want)
		}
	}
}

// A connection with a pending KILL is not returned to the pool.
func TestKilledConnIsNotReused(t *testing.T) {
	for _, cursor := range []bool{false, true} {
		b, _, _ := newTwoShardBackend(t, newFake(t))
		c := b.Tx.shardSessions[0].Conn
		if cursor {
			b.Pin(c)
			b.ReleaseIdleConns()
		}
		b.Watch(c)
		b.Kill(nil)
		if !b.Unwatch(c) {
			t.Fatal("the kill was not noticed")
		}
		if cursor {
			b.Unpin(c)
		}
		b.ReleaseIdleConns()
		if s := c.Pool().Stats(); s.Open != 1 || s.Idle != 1 {
			t.Errorf("with a cursor %v: %d connections are open, %d of them idle", cursor, s.Open, s.Idle)
		}
	}
}

// KILL aborts a statement even if its server is unreachable.
func TestKillWithoutServer(t *testing.T) {
	f := newFake(t)
	b, _, _ := newTwoShardBackend(t, f)
	c := b.Tx.shardSessions[0].Conn
	result := make(chan error, 1)
	go func() {
		b.Watch(c)
		_, err := c.Exec(t.Context(), "SELECT silence")
		result <- err
	}()
	<-f.unanswered
	_ = f.lis.Close() // it may be closed already
	b.Kill(nil)
	select {
	case err := <-result:
		if err == nil {
			t.Error("killed statement succeeded")
		}
	case <-time.After(time.Minute):
		t.Error("session is still waiting for an unreachable server")
	}
}
