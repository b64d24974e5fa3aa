package route

import (
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery/discoverytest"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// snapshot returns a topology with the sharded database shop and the unsharded database main.
func snapshot() *discovery.Snapshot {
	shop := []*discovery.Shard{
		{
			Name: "-80", Range: vindex.KeyRange{End: []byte{0x80}},
			Primary: &discovery.Endpoint{Alias: "z1-100", Type: "primary"},
		},
		{Name: "80-", Range: vindex.KeyRange{Start: []byte{0x80}}, Replicas: []*discovery.Endpoint{
			{Pool: new(pool.Pool), Alias: "z1-201", Type: "replica"}, {
				Pool: new(pool.Pool), Alias: "z1-202", Type: "replica",
			}, {Pool: new(pool.Pool), Alias: "z1-203", Type: "rdonly"},
		}},
	}
	main := []*discovery.Shard{{Name: "0"}}
	return discoverytest.Snapshot(discoverytest.Keyspace("shop", shop...), discoverytest.Keyspace("main", main...))
}

// expectResult compares a call's result with the expected name or error code.
func expectResult(t *testing.T, what, got string, err error, want string, code errcode.Code) {
	t.Helper()
	if code == 0 && (err != nil || got != want) {
		t.Errorf("%s: %s, %v, want %s", what, got, err, want)
	}
	if e, ok := errcode.Of(err); code != 0 && (!ok || e.Code() != code) {
		t.Errorf("%s: %s, %v, want code %d", what, got, err, code)
	}
}

func TestParse(t *testing.T) {
	for _, c := range []struct {
		name string
		want Scope
		code errcode.Code
	}{
		{"shop", Scope{"shop", "", ""}, 0},
		{"shop:-80", Scope{"shop", "-80", ""}, 0},
		{"shop@replica", Scope{"shop", "", "replica"}, 0},
		{"shop:80-@rdonly", Scope{"shop", "80-", "rdonly"}, 0},
		{"@primary", Scope{"main", "", "primary"}, 0},
		{":0", Scope{"main", "0", ""}, 0},
		{"information_schema", Scope{"information_schema", "", ""}, 0},
		{"none", Scope{}, errcode.NoSuchDatabase},
		{"shop:40-80", Scope{}, errcode.NoSuchShard},
		{"shop@backup", Scope{}, errcode.UnknownTargetType},
	} {
		got, err := Parse(snapshot(), "main", c.name)
		if got != c.want {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
		expectResult(t, c.name, "", err, "", c.code)
	}
}

func TestIntern(t *testing.T) {
	table := NewScopes()
	a := table.Intern(Scope{Database: "shop"})
	if table.Intern(Scope{Database: "shop"}) != a || table.Intern(Scope{Database: "main"}) == a {
		t.Error("scopes must have the same pointer exactly when they are equal")
	}
	for i := range maxScopes + 1 {
		table.Intern(Scope{Shard: string(rune(i + 1))})
	}
	if len(table.m) > maxScopes {
		t.Errorf("%d scopes are kept", len(table.m))
	}
}

func TestFind(t *testing.T) {
	for _, c := range []struct {
		what  string
		scope Scope
		fast  plan.Fast
		want  string
		code  errcode.Code
	}{
		{"unsharded", Scope{}, plan.Fast{Database: "main", Kind: plan.Unsharded}, "main/0", 0},
		{"no choice", Scope{}, plan.Fast{Database: "shop", Kind: plan.AnyShard}, "shop/-80", 0},
		{"the scope's shard", Scope{Shard: "80-"}, plan.Fast{Database: "shop", Kind: plan.AnyShard}, "shop/80-", 0},
		{"a scope's shard that is gone", Scope{Shard: "40-"}, plan.Fast{Database: "shop", Kind: plan.AnyShard}, "",
			errcode.NoSuchShard},
		{"the plan's shard", Scope{}, plan.Fast{Database: "shop", Kind: plan.OneShard, Shard: "80-"}, "shop/80-", 0},
		{"pinned low", Scope{}, plan.Fast{Database: "shop", Kind: plan.Pinned, ID: []byte{0x7f, 0xff}}, "shop/-80", 0},
		{"pinned high", Scope{}, plan.Fast{Database: "shop", Kind: plan.Pinned, ID: []byte{0x80}}, "shop/80-", 0},
		{"a keyspace that is gone", Scope{}, plan.Fast{Database: "none", Kind: plan.AnyShard}, "",
			errcode.KeyspaceIncomplete},
	} {
		r := Router{Scope: &c.scope}
		sh, err := r.Find(snapshot(), &c.fast, nil, nil, nil)
		got := ""
		if sh != nil {
			got = sh.Keyspace.Name + "/" + sh.Name
		}
		expectResult(t, c.what, got, err, c.want, c.code)
	}
}

func TestNamedLockShard(t *testing.T) {
	snap := snapshot()
	for _, want := range []string{"main", "shop", ""} { // the unsharded database first, then the first sharded one
		sh, err := (&Router{Scope: new(Scope)}).NamedLockShard(snap)
		if want == "" {
			expectResult(t, "no keyspaces", "", err, "", errcode.NotReady)
			break
		}
		if err != nil || sh.Keyspace.Name != want {
			t.Fatalf("%v, %v, want one of %s", sh, err, want)
		}
		delete(snap.Keyspaces, want)
	}
}

func TestEndpoint(t *testing.T) {
	shards := snapshot().Databases["shop"].Shards
	for _, e := range shards[1].Replicas {
		e.Pool = pool.New(pool.Config{})
	}
	for _, c := range []struct {
		what   string
		typ    string
		spread uint32
		shard  int
		write  bool
		want   string
		code   errcode.Code
	}{
		{"primary", "", 0, 0, true, "z1-100", 0},
		{"replica", "replica", 0, 1, false, "z1-201", 0},
		{"another session's replica", "replica", 1, 1, false, "z1-202", 0},
		{"not another type", "replica", 2, 1, false, "z1-201", 0},
		{"rdonly", "rdonly", 0, 1, false, "z1-203", 0},
		{"write on a replica", "replica", 0, 1, true, "", errcode.NotOnReplica},
		{"no replica", "replica", 0, 0, false, "", errcode.NoReplica},
	} {
		r := Router{Scope: &Scope{Type: c.typ}, ReplicaSeed: c.spread}
		ep, err := r.Endpoint(t.Context(), shards[c.shard], c.write)
		got := ""
		if ep != nil {
			got = ep.Alias
		}
		expectResult(t, c.what, got, err, c.want, c.code)
	}
}

func TestBufferLimiter(t *testing.T) {
	q := NewBufferLimiter(2, 100)
	for i, step := range []struct {
		enter, leave int
		want         bool
	}{{60, 0, true}, {50, 0, false}, {40, 0, true}, {0, 0, false}, {0, 60, true}, {60, 0, true}} {
		if step.leave > 0 {
			q.release(step.leave)
		} else if got := q.acquire(step.enter); got != step.want {
			t.Errorf("step %d: %v", i, got)
		}
	}
	if n, bytes, refused := q.Stats(); n != 2 || bytes != 100 || refused != 2 {
		t.Errorf("%d statements, %d bytes, %d refused", n, bytes, refused)
	}
	if !(*BufferLimiter)(nil).acquire(1 << 40) {
		t.Error("a nil limiter rejected a statement")
	}
}

// If the buffer is full, a statement fails immediately with BufferFull rather than NoPrimary.
func TestPrimaryBufferFull(t *testing.T) {
	r := Router{Scope: &Scope{}, Limiter: NewBufferLimiter(0, 0), WaitPrimary: time.Hour}
	_, err := r.Endpoint(t.Context(), snapshot().Databases["shop"].Shards[1], true)
	expectResult(t, "full buffer", "", err, "", errcode.BufferFull)
}

func TestServerErrors(t *testing.T) {
	for _, c := range []struct {
		errno                          uint16
		message                        string
		disconnect, reparent, readOnly bool
	}{
		{1290, "running with the --read-only option", false, true, true},
		{1290, "running with the --secure-file-priv option", false, true, false},
		{1836, "Running in read-only mode", false, true, true},
		{1053, "Server shutdown in progress", true, true, false},
		{1927, "Connection was killed", true, true, false},
		{3169, "The session was killed, please reconnect", true, true, false},
		{4031, "The client was disconnected by the server because of inactivity", true, true, false},
		{4031, "Referenced trigger 'x' does not exist", false, false, false}, // MariaDB
		{1598,
			"Binary logging not possible. Message: 'binlog_error_action' is set to 'ABORT_SERVER'. Hence aborting " +
				"the server.", true, true, false},
		{1598, "Binary logging not possible. Message: the isolation level is not safe", false, false, false},
		{1062, "Duplicate entry", false, false, false},
	} {
		my := &wire.MySQLError{Errno: c.errno, Message: c.message}
		if IsDisconnect(my) != c.disconnect || IsReparentError(my) != c.reparent || IsReadOnly(my) != c.readOnly {
			t.Errorf("%d %s: %v %v %v", c.errno, c.message, IsDisconnect(my), IsReparentError(my), IsReadOnly(my))
		}
		if IsCommitInDoubt(my) != c.disconnect {
			t.Errorf("IsCommitInDoubt(%d) = %v", c.errno, IsCommitInDoubt(my))
		}
	}
	for err, want := range map[error]bool{
		io.ErrUnexpectedEOF: true, &wire.MySQLError{Errno: 1317}: true, &wire.MySQLError{Errno: 1180}: false,
		&wire.MySQLError{Errno: 1026}:                           true,
		fmt.Errorf("commit: %w", &wire.MySQLError{Errno: 1053}): true,
	} {
		if IsCommitInDoubt(err) != want {
			t.Errorf("IsCommitInDoubt(%v) = %v", err, IsCommitInDoubt(err))
		}
	}
}
