package discovery

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture is an in-memory topology with a Watcher.
type fixture struct {
	t   *testing.T
	top *topo.Topo
	w   *Watcher
	log *logBuffer

	mu      sync.Mutex
	created []string // addresses of the pools created, in order
	pools   []*pool.Pool
}

// logBuffer is a log that tests can read while it is written.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) has(s string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.b.String(), s)
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	return newSwappedFixture(t, "")
}

// newSwappedFixture is newFixture with Config.SwappedImport.
func newSwappedFixture(t *testing.T, workflow string) *fixture {
	t.Helper()
	store := mem.New()
	x := &fixture{t: t, top: topo.New(store), log: &logBuffer{}}
	x.w = NewWatcher(x.top, Config{
		Log:           slog.New(slog.NewTextHandler(x.log, nil)),
		SwappedImport: workflow,
		NewSourcePool: func(addr string, account *pool.External) *pool.Pool {
			return pool.New(pool.Config{Dial: client.Config{Addr: addr}, External: account, Max: 1})
		},
		NewPool: func(t *topov1.Tablet, _, db string) *pool.Pool {
			addr := topo.ServerAddr(t)
			p := pool.New(pool.Config{Dial: client.Config{Addr: addr, Database: db}, Max: 1})
			x.mu.Lock()
			defer x.mu.Unlock()
			x.created, x.pools = append(x.created, addr+"/"+db), append(x.pools, p)
			return p
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { x.w.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		wg.Wait()
		x.w.Close()
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return x
}

func (x *fixture) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

// await waits for a snapshot that satisfies ok.
func (x *fixture) await(what string, ok func(*Snapshot) bool) *Snapshot {
	x.t.Helper()
	deadline := time.After(time.Minute)
	for {
		changed := x.w.Changed()
		if s := x.w.Current(); ok(s) {
			return s
		}
		select {
		case <-changed:
		case <-deadline:
			x.t.Fatalf("no snapshot within 10 s: %s; now %+v", what, x.w.Current())
		}
	}
}

func (x *fixture) keyspace(name string, shards ...string) {
	x.t.Helper()
	x.must(x.top.CreateKeyspace(x.t.Context(), &topov1.Keyspace{Name: new(name)}))
	for _, sh := range shards {
		x.must(x.top.CreateShard(x.t.Context(), &topov1.Shard{
			Keyspace: new(name), Name: new(sh), Term: new(uint64(1)), Serving: new(true),
		}))
	}
}

func (x *fixture) tablet(uid uint32, ks, shard string, typ topov1.TabletType, port uint32) string {
	x.t.Helper()
	alias := topo.Alias("zone1", uid)
	x.must(x.top.CreateTablet(x.t.Context(), &topov1.Tablet{
		Alias: new(alias), Cell: new("zone1"), Uid: new(uid), Keyspace: new(ks), Shard: new(shard),
		Type: typ.Enum(), Host: new("127.0.0.1"), MysqlPort: new(port), ServerVersion: new("9.7.0"),
		Flavor: new("mysql"),
	}))
	return alias
}

// setPrimary sets a shard's primary and term without validation.
func (x *fixture) setPrimary(ks, shard, alias string, term uint64) {
	x.t.Helper()
	x.must(x.top.UpdateShard(x.t.Context(), ks, shard, func(s *topov1.Shard) error {
		s.Primary, s.Term = new(alias), new(term)
		return nil
	}))
}

func primary(s *Snapshot, ks, shard string) string {
	if k := s.Databases[ks]; k != nil {
		if sh := k.Shard(shard); sh != nil && sh.Primary != nil {
			return sh.Primary.Alias
		}
	}
	return ""
}

func usable(p *pool.Pool) bool {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := p.Get(ctx, 0, nil)
	return err == nil || !strings.Contains(err.Error(), pool.ErrClosed.Error())
}

const (
	typePrimary = topov1.TabletType_TABLET_TYPE_PRIMARY
	typeReplica = topov1.TabletType_TABLET_TYPE_REPLICA
	typeRdonly  = topov1.TabletType_TABLET_TYPE_RDONLY
	typeSpare   = topov1.TabletType_TABLET_TYPE_SPARE
)

func TestPrimaryMoves(t *testing.T) {
	x := newFixture(t)
	x.keyspace("k", "-80", "80-")
	a := x.tablet(1, "k", "-80", typePrimary, 1001)
	b := x.tablet(2, "k", "-80", typeReplica, 1002)
	x.tablet(3, "k", "-80", typeRdonly, 1003)
	x.tablet(4, "k", "-80", typeSpare, 1004)
	x.setPrimary("k", "-80", a, 2)
	s := x.await("first primary", func(s *Snapshot) bool {
		return primary(s, "k", "-80") == a && len(s.Databases["k"].Shard("-80").Replicas) == 2
	})
	sh := s.Databases["k"].Shard("-80")
	if sh.Replicas[0].Alias != b || sh.Replicas[0].Type != "replica" || sh.Replicas[1].Type != "rdonly" {
		t.Errorf("replicas %+v", sh.Replicas)
	}
	if s.ServerVersion != "9.7.0" || s.Flavor != "mysql" {
		t.Errorf("version %q of %q", s.ServerVersion, s.Flavor)
	}
	oldPool, newPool := sh.Primary.Pool, sh.Replicas[0].Pool
	x.setPrimary("k", "-80", b, 3)
	s = x.await("second primary", func(s *Snapshot) bool { return primary(s, "k", "-80") == b })
	sh = s.Databases["k"].Shard("-80")
	if sh.Term != 3 || sh.Primary.Pool != newPool {
		t.Errorf("term %d; the pool of the replica is used as primary's: %v", sh.Term, sh.Primary.Pool == newPool)
	}
	if sh.Primary.Type != "primary" || !usable(newPool) {
		t.Error("the new primary can't be used")
	}
	if usable(oldPool) {
		t.Error("the old primary's pool is still open although the tablet is not a replica")
	}
	if s.Databases["k"].Shard("80-").Primary != nil {
		t.Error("a shard without primary has one")
	}
}

// newShardWithPrimary creates a shard with tablets a and b, where a is primary in term 2.
func newShardWithPrimary(t *testing.T) (x *fixture, a, b string, sh *Shard) {
	t.Helper()
	x = newFixture(t)
	x.keyspace("k", "-")
	a = x.tablet(1, "k", "-", typeReplica, 1001)
	b = x.tablet(2, "k", "-", typeReplica, 1002)
	x.setPrimary("k", "-", a, 2)
	return x, a, b,
		x.await("term 2", func(s *Snapshot) bool { return primary(s, "k", "-") == a }).Databases["k"].Shard("-")
}

// TestOlderTermIsNotServed checks that a snapshot from an older term returns no connection to its
// primary, which may not know that its term has ended.
func TestOlderTermIsNotServed(t *testing.T) {
	x, _, b, sh := newShardWithPrimary(t)
	old := sh.Primary
	if _, err := old.Get(t.Context(), 0, nil); err == nil || errors.Is(err, ErrSuperseded) {
		t.Errorf("primary of the newest term: got %v, want a dial error", err)
	}
	x.setPrimary("k", "-", b, 3)
	s := x.await("term 3", func(s *Snapshot) bool {
		return primary(s, "k", "-") == b && len(s.Databases["k"].Shard("-").Replicas) == 1
	})
	if _, err := old.Get(t.Context(), 0, nil); !errors.Is(err, ErrSuperseded) {
		t.Errorf("the primary of an older term: %v", err)
	}
	// The same server may serve reads as a replica in the new term.
	if _, err := s.Databases["k"].Shard("-").Replicas[0].Get(t.Context(), 0, nil); err == nil ||
		errors.Is(err, ErrSuperseded) {
		t.Errorf("the same server as replica: %v", err)
	}
}

func TestConfirmsTerm(t *testing.T) {
	x, _, b, sh := newShardWithPrimary(t)
	if !x.w.ConfirmsTerm(t.Context(), sh.Primary) {
		t.Error("the current term is not confirmed")
	}
	x.setPrimary("k", "-", b, 3)
	if x.w.ConfirmsTerm(t.Context(), sh.Primary) {
		t.Error("a term that has ended is confirmed")
	}
}

// TestPlannedReparentIdleSessions checks that the previous term's idle sessions stay available
// throughout the new term, and only if the gateway observed the previous term.
func TestPlannedReparentIdleSessions(t *testing.T) {
	x, a, b, first := newShardWithPrimary(t)
	reparent := func(to string, term, oldTerm uint64) *Shard {
		t.Helper()
		x.must(x.top.UpdateShard(t.Context(), "k", "-", func(s *topov1.Shard) error {
			s.Primary, s.Term = new(to), new(term)
			s.Switchover = &topov1.Switchover{Term: new(oldTerm), Idle: &topov1.IdleSessions{Ids: []uint32{7}}}
			return nil
		}))
		return x.await("the next term", func(s *Snapshot) bool {
			sh := s.Databases["k"].Shard("-")
			return sh.Term == term && sh.Primary != nil
		}).Databases["k"].Shard("-")
	}
	if first.demoted != nil {
		t.Errorf("first observed term has demoted primary %+v", first.demoted)
	}
	second := reparent(b, 3, 2)
	if second.demoted == nil || second.demoted.server != first.Primary.Pool || len(second.demoted.idle) != 1 {
		t.Fatalf("demoted primary after term 2 is %+v", second.demoted)
	}
	x.tablet(3, "k", "-", typeReplica, 1003)
	s := x.await("another tablet", func(s *Snapshot) bool { return len(s.Databases["k"].Shard("-").Replicas) == 2 })
	if got := s.Databases["k"].Shard("-").demoted; got != second.demoted {
		t.Errorf("demoted primary after a tablet change is %+v", got)
	}
	for name, next := range map[string]*Shard{
		"stale field from an earlier term": reparent(a, 4, 2),
		"previous term not observed":       reparent(b, 6, 5),
	} {
		if next.demoted != nil {
			t.Errorf("%s: %+v", name, next.demoted)
		}
	}
}

func TestOlderTermIsIgnored(t *testing.T) {
	x := newFixture(t)
	x.keyspace("k", "-")
	a := x.tablet(1, "k", "-", typeReplica, 1001)
	b := x.tablet(2, "k", "-", typeReplica, 1002)
	x.setPrimary("k", "-", b, 7)
	s := x.await("term 7", func(s *Snapshot) bool {
		return primary(s, "k", "-") == b && s.Databases["k"].Shard("-").Term == 7 &&
			len(s.Databases["k"].Shard("-").Replicas) == 1
	})
	v := s.Version
	x.setPrimary("k", "-", a, 6)
	s = x.await("the older record was seen", func(s *Snapshot) bool { return s.Version > v })
	sh := s.Databases["k"].Shard("-")
	if sh == nil || sh.Term != 7 || sh.Primary.Alias != b {
		t.Fatalf("an older term replaced a newer one: %+v", sh)
	}
	if sh.Keyspace != s.Keyspaces["k"] || sh.Database != s.Databases["k"] {
		t.Error("the shard points to a keyspace of another snapshot")
	}
	if !usable(sh.Primary.Pool) || !usable(sh.Replicas[0].Pool) {
		t.Error("pools of the kept shard were closed")
	}
	x.setPrimary("k", "-", a, 8)
	x.await("term 8", func(s *Snapshot) bool { return primary(s, "k", "-") == a })
}

func TestAddAndRemoveTablets(t *testing.T) {
	x := newFixture(t)
	x.keyspace("k", "-")
	a := x.tablet(1, "k", "-", typePrimary, 1001)
	b := x.tablet(2, "k", "-", typeReplica, 1002)
	x.setPrimary("k", "-", a, 2)
	s := x.await("both", func(s *Snapshot) bool {
		return primary(s, "k", "-") == a && len(s.Databases["k"].Shard("-").Replicas) == 1
	})
	gone, kept := s.Databases["k"].Shard("-").Replicas[0].Pool, s.Databases["k"].Shard("-").Primary.Pool
	x.must(x.top.DeleteTablet(t.Context(), b))
	s = x.await("no replica", func(s *Snapshot) bool { return len(s.Databases["k"].Shard("-").Replicas) == 0 })
	if usable(gone) || !usable(kept) || s.Databases["k"].Shard("-").Primary.Pool != kept {
		t.Error("the wrong pool was closed")
	}
	// A new tablet at the same address is the same server under a new alias.
	c := x.tablet(3, "k", "-", typeReplica, 1001)
	x.setPrimary("k", "-", c, 3)
	s = x.await("another alias", func(s *Snapshot) bool { return primary(s, "k", "-") == c })
	if s.Databases["k"].Shard("-").Primary.Pool != kept {
		t.Error("a pool to the same address was not used again")
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.created) != 2 {
		t.Errorf("pools were made for %v", x.created)
	}
}

func TestAddAndRemoveKeyspaces(t *testing.T) {
	x := newFixture(t)
	x.keyspace("k", "-")
	a := x.tablet(1, "k", "-", typePrimary, 1001)
	x.setPrimary("k", "-", a, 9)
	p := x.await("keyspace", func(s *Snapshot) bool { return primary(s, "k", "-") == a }).Databases["k"].Shard(
		"-").Primary.Pool
	x.keyspace("other", "-")
	x.await("two keyspaces", func(s *Snapshot) bool { return strings.Join(s.KeyspaceNames(), " ") == "k other" })

	x.must(x.top.DeleteTablet(t.Context(), a))
	x.must(x.top.DeleteShard(t.Context(), "k", "-", shardRev(t, x, "k", "-")))
	x.must(x.top.DeleteKeyspace(t.Context(), "k"))
	x.await("keyspace is gone", func(s *Snapshot) bool { return s.Databases["k"] == nil })
	if usable(p) {
		t.Error("the pool of a keyspace that is gone stays open")
	}
	// A recreated keyspace restarts its term numbering.
	x.keyspace("k", "-")
	b := x.tablet(2, "k", "-", typePrimary, 1002)
	x.setPrimary("k", "-", b, 2)
	x.await("keyspace recreated", func(s *Snapshot) bool { return primary(s, "k", "-") == b })
}

func shardRev(t *testing.T, x *fixture, ks, shard string) int64 {
	t.Helper()
	_, rev, err := x.top.Shard(t.Context(), ks, shard)
	if err != nil {
		t.Fatal(err)
	}
	return rev
}

func TestVSchemaProblems(t *testing.T) {
	x := newFixture(t)
	x.keyspace("good", "-80", "80-")
	x.keyspace("bad", "-")
	put := func(ks, json string) {
		t.Helper()
		_, rev, err := x.top.VSchema(t.Context(), ks)
		if err != nil {
			rev = 0
		}
		_, err = x.top.PutVSchema(t.Context(), ks, &topov1.VSchema{Json: new(json)}, rev)
		x.must(err)
	}
	put("good",
		`{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {"t": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`)
	put("bad", `{"sharded": true, "tables": {"t": {"column_vindexes": [{"column": "id", "name": "nowhere"}]}}}`)
	s := x.await("a problem is reported", func(s *Snapshot) bool {
		g := s.VSchema.Database("good")
		return len(s.Problems) > 0 && g != nil && len(g.Tables()) == 1
	})
	if len(s.Databases) != 2 {
		t.Errorf("keyspaces %v", s.KeyspaceNames())
	}
	if !x.log.has("vschema has a problem") {
		t.Error("the problem is not logged")
	}
	put("bad", `{"sharded": false, "tables": {"t": {}}}`)
	x.await("it is repaired", func(s *Snapshot) bool { return len(s.Problems) == 0 })
}

func TestFind(t *testing.T) {
	ks := &Database{}
	for _, n := range []string{"-40", "40-80", "c0-"} { // 80-c0 is missing
		r, err := vindex.ParseShardName(n)
		if err != nil {
			t.Fatal(err)
		}
		ks.Shards = append(ks.Shards, &Shard{Name: n, Range: r})
	}
	for _, c := range []struct {
		id   []byte
		want string
	}{
		{nil, "-40"}, {[]byte{0}, "-40"}, {[]byte{0x3f, 0xff, 0xff}, "-40"}, {[]byte{0x40}, "40-80"},
		{[]byte{0x7f}, "40-80"},
		{[]byte{0x80}, ""}, {[]byte{0xbf, 0xff}, ""}, {[]byte{0xc0}, "c0-"}, {[]byte{0xff, 0xff, 0xff}, "c0-"},
	} {
		got := ""
		if sh := ks.Find(c.id); sh != nil {
			got = sh.Name
		}
		if got != c.want {
			t.Errorf("id %x is on %q, want %q", c.id, got, c.want)
		}
	}
	if (&Database{}).Find([]byte{1}) != nil {
		t.Error("a keyspace without shards holds an id")
	}
	if n := testing.AllocsPerRun(100, func() { ks.Find([]byte{0x41}) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// The Unix socket is used only for loopback IP addresses, not for host names, even localhost.
func TestLocalSocket(t *testing.T) {
	for host, want := range map[string]string{
		"127.0.0.1": "/s", "::1": "/s", "10.0.0.1": "", "localhost": "", "db1.example": "", "": "",
	} {
		if got := localSocket(&topov1.Tablet{Host: &host, MysqlSocket: new("/s")}); got != want {
			t.Errorf("%q: %q, want %q", host, got, want)
		}
	}
	if got := localSocket(&topov1.Tablet{Host: new("127.0.0.1")}); got != "" {
		t.Errorf("tablet record without a socket path: %q", got)
	}
}

// TestReadTrafficSwitch checks that replica traffic can be served by different shards during a
// migration, and that each switch invalidates older plans.
func TestReadTrafficSwitch(t *testing.T) {
	x := newFixture(t)
	x.keyspace("shop", "-", "-80", "80-")
	serve := func(name string, serves bool, types ...topov1.TabletType) {
		t.Helper()
		x.must(x.top.UpdateShard(t.Context(), "shop", name, func(s *topov1.Shard) error {
			topo.SetServing(s, serves, types...)
			return nil
		}))
	}
	all := []topov1.TabletType{
		topov1.TabletType_TABLET_TYPE_PRIMARY, topov1.TabletType_TABLET_TYPE_REPLICA,
		topov1.TabletType_TABLET_TYPE_RDONLY,
	}
	names := func(s *Snapshot, typ string) string {
		var out []string
		for _, sh := range s.For(typ).Databases["shop"].Shards {
			out = append(out, sh.Name)
		}
		return strings.Join(out, " ")
	}
	has := func(primary, replica, rdonly string) *Snapshot {
		t.Helper()
		return x.await(primary+", "+replica+", "+rdonly, func(s *Snapshot) bool {
			return s.Databases["shop"] != nil && names(s, "") == primary && names(s, "replica") == replica &&
				names(s, "rdonly") == rdonly
		})
	}
	for _, name := range []string{"-80", "80-"} {
		serve(name, false, all...)
	}
	before := has("-", "-", "-")
	old := before.Databases["shop"].Shards[0]
	if x.w.Moved(old) {
		t.Error("shard reported as moved before any switch")
	}
	serve("-", false, all[1])
	for _, name := range []string{"-80", "80-"} {
		serve(name, true, all[1])
	}
	after := has("-", "-80 80-", "-")
	if after.Layout <= before.Layout {
		t.Errorf("the layout is %d, and was %d", after.Layout, before.Layout)
	}
	readers := after.For("replica").Databases["shop"].Shards[0]
	if x.w.Moved(old) || x.w.Moved(readers) {
		t.Error("a serving shard was reported as moved")
	}
	for _, name := range []string{"-80", "80-"} {
		serve(name, false, all[1])
	}
	serve("-", true, all[1])
	has("-", "-", "-")
	if x.w.Moved(old) || !x.w.Moved(readers) {
		t.Error("after switching back, only the replica view's shard must be reported as moved")
	}
}
