package backend

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery/discoverytest"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// newTestBackend returns a backend without servers.
func newTestBackend(t *testing.T, memory *budget.Budget) *Backend {
	t.Helper()
	b := New(t.Context(), &Config{Memory: memory}, 1, &route.Scope{})
	b.Reset()
	return b
}

func TestInterrupted(t *testing.T) {
	b := newTestBackend(t, nil)
	if b.Interrupted() != nil || b.WaitContext().Err() != nil {
		t.Fatal("a new session is interrupted")
	}
	reason := errcode.New(errcode.TimeLimit, time.Second)
	b.Kill(reason)
	b.Kill(errcode.New(errcode.Killed)) // the first reason wins
	if err := b.Interrupted(); !errors.Is(err, reason) || b.WaitContext().Err() == nil {
		t.Errorf("statement was not interrupted: %v", err)
	}
	b.BeginCommand(10)
	if b.Interrupted() != nil || b.WaitContext().Err() != nil {
		t.Error("the next command is interrupted too")
	}
}

// A command's memory reservations last until the command ends.
func TestEndCommandReleasesMemory(t *testing.T) {
	b := newTestBackend(t, budget.New(1000, time.Second))
	for range 3 {
		b.BeginCommand(0)
		if err := errors.Join(b.ReserveMemory(600), b.TryReserveMemory(100)); err != nil {
			t.Fatal(err)
		}
		if b.Memory.Reserved() != 700 {
			t.Errorf("%d bytes are held", b.Memory.Reserved())
		}
		b.EndCommand()
		if b.Memory.Reserved() != 0 {
			t.Errorf("%d bytes are held after the command", b.Memory.Reserved())
		}
	}
}

func TestTxnActive(t *testing.T) {
	for name, c := range map[string]struct {
		tx   Txn
		open bool
		want bool
	}{
		"autocommit":      {tx: Txn{Autocommit: true}},
		"no autocommit":   {tx: Txn{}, want: true},
		"begun":           {tx: Txn{Autocommit: true, explicit: true}, want: true, open: true},
		"reserved":        {tx: Txn{Autocommit: true, reserved: true}, want: true},
		"SET TRANSACTION": {tx: Txn{Autocommit: true, next: characteristics{access: readOnly}}, want: true},
		"shard session":   {tx: Txn{Autocommit: true, shardSessions: []*ShardSession{{}}}, want: true},
		"shard session in a transaction": {
			tx: Txn{shardSessions: []*ShardSession{{}, {begun: true}}}, want: true, open: true,
		},
	} {
		if c.tx.Active() != c.want || c.tx.Open() != c.open {
			t.Errorf("%s: active %v, open %v", name, c.tx.Active(), c.tx.Open())
		}
	}
}

// With transaction_mode=single, a transaction may read from any shard but write to only one.
func TestSingleModeAllowsOneWriteShard(t *testing.T) {
	shards := discoverytest.Keyspace("shop", &discovery.Shard{Name: "-80"}, &discovery.Shard{Name: "80-"}).Shards
	a, c := shards[0], shards[1]
	b := newTestBackend(t, nil)
	b.Tx.Mode = txn.Single
	b.Tx.shardSessions = []*ShardSession{{shard: a, wrote: true}, {shard: c}}
	if err := errors.Join(b.CheckShardAllowed(a, true), b.CheckShardAllowed(c, false)); err != nil {
		t.Error(err)
	}
	if e, ok := errcode.Of(b.CheckShardAllowed(c, true)); !ok || e.Code() != errcode.MultiShardInSingle {
		t.Errorf("a write on a second shard: %v", e)
	}
	b.Tx.Mode = txn.Atomic
	if err := b.CheckShardAllowed(c, true); err != nil {
		t.Error(err)
	}
}

// AfterStatement tracks the server's transaction status on a reserved connection.
func TestAfterStatement(t *testing.T) {
	for _, c := range []struct {
		what   string
		tx     Txn
		status uint16
		errno  uint16
		begun  bool
	}{
		{"a transaction is open", Txn{explicit: true}, wire.StatusInTrans, 0, true},
		{"an implicit commit", Txn{explicit: true, shardSessions: []*ShardSession{{begun: true, tableLocks: true}}}, 0,
			0, false},
		{"an error", Txn{explicit: true, shardSessions: []*ShardSession{{begun: true, tableLocks: true}}},
			0, 1062, true},
		{"nothing begun yet", Txn{explicit: true}, 0, 0, false},
	} {
		b := newTestBackend(t, nil)
		tx := c.tx
		tx.reserved = true
		if len(tx.shardSessions) == 0 {
			tx.shardSessions = []*ShardSession{{}}
		}
		b.Tx = tx
		p := tx.shardSessions[0]
		p.Conn = new(pool.Conn)
		b.AfterStatement(p, nil, c.status, c.errno != 0, c.errno)
		if p.begun != c.begun {
			t.Errorf("%s: begun %v", c.what, p.begun)
		}
	}
}

func TestTxnLimits(t *testing.T) {
	b := newTestBackend(t, nil)
	b.Tx.explicit = true
	for i := range maxSavepoints {
		if err := b.Savepoint(strings.Repeat("s", i+1)); err != nil {
			t.Fatal(err)
		}
	}
	if e, ok := errcode.Of(b.Savepoint("x")); !ok || e.Code() != errcode.StatementLimit {
		t.Errorf("one more savepoint: %v", e)
	}
	for _, c := range []string{"READ ONLY", "ISOLATION LEVEL SERIALIZABLE", "READ WRITE", "READ ONLY"} {
		b.Tx.SetNext(c)
	}
	want := []string{"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "SET TRANSACTION READ ONLY"}
	if got := b.Tx.next.statements(); !slices.Equal(got, want) {
		t.Errorf("pending characteristics: %q", got)
	}
}

func TestSavepointNames(t *testing.T) {
	b := newTestBackend(t, nil)
	if err := b.Savepoint("outside"); err != nil || len(b.Tx.savepoints) != 0 {
		t.Errorf("outside a transaction: %v, %v", err, b.Tx.savepoints)
	}
	b.Tx.explicit = true
	for _, name := range []string{"a", "b", "c", "A"} { // a redefined savepoint moves to the end
		if err := b.Savepoint(name); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.RollbackTo("C"); err != nil || strings.Join(b.Tx.savepoints, " ") != "`b` `c`" {
		t.Errorf("%v: %v are left", err, b.Tx.savepoints)
	}
	if err := b.ReleaseSavepoint("b"); err != nil || len(b.Tx.savepoints) != 0 {
		t.Errorf("%v: %v are left", err, b.Tx.savepoints)
	}
	if e, ok := errcode.Of(b.RollbackTo("a")); !ok || e.Code() != errcode.NoSuchSavepoint {
		t.Errorf("a savepoint that is gone: %v", e)
	}
}

func TestBeginSQL(t *testing.T) {
	for sql, want := range map[string]string{
		"BEGIN":                       beginText,
		"START TRANSACTION":           beginText,
		"START TRANSACTION READ ONLY": beginText + " READ ONLY",
		"START TRANSACTION /* now */ READ WRITE, WITH CONSISTENT SNAPSHOT": beginText +
			" WITH CONSISTENT SNAPSHOT, READ WRITE",
	} {
		stmt, err := parse.Parse([]byte(sql), parse.Mode{})
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		if got := beginOptionsOf(stmt.(*parse.TxnStmt)).statement(); got != want {
			t.Errorf("%s: %q, want %q", sql, got, want)
		}
	}
}

func TestConnectError(t *testing.T) {
	ep := &discovery.Endpoint{Alias: "z-1", Addr: "h:3306", Pool: pool.New(pool.Config{Max: 7})}
	denied := &wire.MySQLError{Errno: 1045, Message: "Access denied"}
	for _, c := range []struct {
		err      error
		code     errcode.Code // 0 if the server's error is passed through
		buffered bool
	}{
		{fmt.Errorf("%w: h:3306 for 10s", pool.ErrFull), errcode.ServerFull, false},
		{fmt.Errorf("%w: 7 of 7", pool.ErrExhausted), errcode.PoolExhausted, false},
		{errors.New("connection refused"), errcode.ServerUnreachable, true},
		{fmt.Errorf("connect: %w", denied), 0, false},
	} {
		got := newTestBackend(t, nil).ConnectError(ep, c.err)
		if e, ok := errcode.Of(got); ok != (c.code != 0) || ok && e.Code() != c.code {
			t.Errorf("%v: client error is %v", c.err, got)
		}
		if route.IsUnreachable(c.err) != c.buffered {
			t.Errorf("%v: unreachable %v", c.err, !c.buffered)
		}
	}
}

// A retried statement first gets the values of its earlier attempts, then new ones. The next
// statement gets only new values.
func TestRetryReusesMemoizedValues(t *testing.T) {
	var counter int64
	next := func() (int64, error) { counter++; return counter, nil }
	b := newTestBackend(t, nil)
	for i, attempt := range []struct {
		retry bool
		want  []int64
	}{
		{false, []int64{1, 2}}, {true, []int64{1}}, {true, []int64{1, 2, 3}}, {true, []int64{1, 2, 3}},
		{false, []int64{4}}, {true, []int64{4, 5}},
	} {
		if attempt.retry {
			b.MarkRetry()
		}
		r := b.Statement(&discovery.Snapshot{})
		for _, n := range attempt.want {
			if got, err := dml.Once(r, "s", next); err != nil || got != n {
				t.Errorf("attempt %d: %d, %v; want %d", i+1, got, err, n)
			}
		}
		if got, err := dml.Once(r, fmt.Sprint("other ", i), func() (int64, error) { return -1, nil }); err != nil ||
			got != -1 {
			t.Errorf("attempt %d: unrelated side effect: %d, %v", i+1, got, err)
		}
	}
}
