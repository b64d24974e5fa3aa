package databases

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// cluster has keyspace k, whose agents keep their servers' databases in a map.
type cluster struct {
	*testing.T
	Client
	mu      sync.Mutex
	servers map[string]bool // by "SHARD DATABASE"
	down    map[string]bool // by shard
	failing string          // the shard that cannot create a database
}

func withCluster(t *testing.T, f func(*cluster)) {
	testenv.Bubble(t, func(t *testing.T) {
		store := mem.New()
		defer store.Close()
		c := &cluster{T: t, servers: map[string]bool{}, down: map[string]bool{}}
		c.Client = Client{Topo: topo.New(store),
			Fence: func(context.Context, ...gatewayfence.Change) error { return nil }}
		var shards []*topov1.Shard
		for _, name := range []string{"-80", "80-"} {
			shards = append(shards, &topov1.Shard{Keyspace: new("k"), Name: &name, Serving: new(true)})
		}
		c.must(c.Topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("k")}, shards...))
		ctx, stop := context.WithCancel(t.Context())
		var agents sync.WaitGroup
		defer agents.Wait()
		defer stop()
		for _, shard := range shards {
			agents.Go(func() { c.runAgent(ctx, shard) })
		}
		f(c)
	})
}

func (c *cluster) runAgent(ctx context.Context, shard *topov1.Shard) {
	for ctx.Err() == nil {
		<-time.After(50 * time.Millisecond)
		all, _ := c.Topo.Databases(ctx, "k")
		for _, d := range all {
			if outcome, answers := c.work(d, shard); answers {
				_ = Report(ctx, c.Topo, d, shard.GetName(), outcome) // it is repeated
			}
		}
	}
}

func (c *cluster) work(d *topo.Database, shard *topov1.Shard) (outcome dbstate.Outcome, answers bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.down[shard.GetName()] || !dbstate.Awaits(d, shard) {
		return outcome, false
	}
	op, key := d.Record.GetOperation(), shard.GetName()+" "+d.Name
	switch drops := op.GetAction() == dbstate.ActionDrop || op.GetAction() == dbstate.ActionRemoveShards; {
	case op.GetPhase() == dbstate.Checking && op.GetAction() == dbstate.ActionCreate && c.servers[key]:
		outcome.Error = &errorv1.Error{Message: new("exists"), ServerErrno: new(uint32(errno.DatabaseExists))}
	case op.GetPhase() == dbstate.Checking:
	case drops:
		delete(c.servers, key)
	case c.failing == shard.GetName():
		outcome.Error = &errorv1.Error{Message: new("fails"), ServerErrno: new(uint32(errno.Unknown))}
	default:
		c.servers[key] = true
	}
	return outcome, true
}

func (c *cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *cluster) create(name string, sharding topov1.Sharding) error {
	_, err := c.Create(c.Context(), Definition{Name: name, Sharding: sharding})
	return err
}

func (c *cluster) drop(name string) error {
	_, err := c.Drop(c.Context(), name, DropOptions{})
	return err
}

// expect checks the number of shards that have a database, and that it has a record if there is
// one.
func (c *cluster) expect(name string, copies int) {
	c.Helper()
	d, err := read(c.Context(), c.Topo, name)
	c.must(err)
	found := 0
	c.change(func() {
		for _, shard := range []string{"-80", "80-"} {
			if c.servers[shard+" "+name] {
				found++
			}
		}
	})
	isSettled := d == nil || d.IsVisible() && d.Record.Operation == nil
	if found != copies || (d != nil) != (copies > 0) || !isSettled {
		c.Fatalf("%s is on %d shards, want %d; record: %v", name, found, copies, d)
	}
}

const manual, auto = topov1.Sharding_SHARDING_MANUAL, topov1.Sharding_SHARDING_AUTO

func TestLifecycle(t *testing.T) {
	withCluster(t, func(c *cluster) {
		for i := range 9 {
			c.must(c.create(fmt.Sprint("t-", i), manual))
		}
		compiled, err := c.Topo.CompileVSchemas(c.Context())
		c.must(err)
		if counts := countHomes(compiled, "k", []string{"-80", "80-"}); counts["-80"] != 5 || counts["80-"] != 5 {
			c.Errorf("homes: %v", counts)
		}
		c.expect("t-0", 1)
		c.must(c.create("spread", auto))
		c.expect("spread", 2)
		c.must(c.drop("spread"))
		c.expect("spread", 0)
		for err, code := range map[error]errcode.Code{
			c.create("t-0", manual): errcode.DatabaseExists, c.create("k", manual): errcode.DatabaseExists,
			c.create("mysql", manual): errcode.BadDatabaseName, c.drop("spread"): errcode.DatabaseMissing,
			c.drop("k/shards/-80"): errcode.DatabaseMissing,
		} {
			if !errcode.Has(err, code) {
				c.Errorf("got %v, want %v", err, code)
			}
		}

		both := []string{"-80", "80-"}
		for range 2 {
			c.must(AddShards(c.Context(), c.Topo, "t-0", both))
			c.expect("t-0", 2)
		}
		for range 2 {
			c.must(RemoveShards(c.Context(), c.Topo, "t-0", both))
			c.expect("t-0", 1)
		}
	})
}

func TestFirstDatabase(t *testing.T) {
	withCluster(t, func(c *cluster) {
		_, err := c.Topo.PutVSchema(c.Context(), "k",
			&topov1.VSchema{Json: new(`{"sharded": true, "tables": {"t": {"type": "reference"}}}`)}, 0)
		c.must(err)
		c.must(c.drop("k"))
		d, err := c.Topo.Database(c.Context(), "k")
		c.must(err)
		if !d.IsDropped() || d.VSchema != dbstate.EmptyVSchema(true) ||
			!errcode.Has(c.drop("k"), errcode.DatabaseMissing) {
			c.Errorf("after the drop: %v with vschema %s", d.Record, d.VSchema)
		}
		c.must(c.create("k", manual))
		c.expect("k", 2)
	})
}

func TestFailures(t *testing.T) {
	withCluster(t, func(c *cluster) {
		c.change(func() { c.failing = "80-" })
		if err := c.create("d", auto); !errno.Is(err, errno.Unknown) {
			c.Errorf("a server's failure became %v", err)
		}
		c.expect("d", 0)

		c.change(func() {
			c.failing = ""
			c.servers["80- foreign"] = true
		})
		if err := c.create("foreign", auto); !errno.Is(err, errno.DatabaseExists) {
			c.Errorf("a refusal became %v", err)
		}
		_, err := c.Adopt(c.Context(), "foreign", "k", "80-")
		c.must(err)
		c.expect("foreign", 1)

		c.change(func() { c.down["80-"] = true })
		for _, name := range []string{"a", "b", "c"} {
			c.must(c.create(name, manual))
		}
		for _, err := range []error{c.create("d", auto), c.drop("foreign")} {
			if !errcode.Has(err, errcode.DatabaseUnchanged) {
				c.Errorf("with a shard down: %v", err)
			}
		}
		c.change(func() { c.down["80-"] = false })
		<-time.After(time.Minute)
		c.expect("d", 0)
		c.expect("foreign", 1)
	})
}

// dyingStore fails every transaction after some have succeeded, as if its process had been killed.
type dyingStore struct {
	topo.Store
	left atomic.Int32
}

func (s *dyingStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if s.left.Add(-1) < 0 {
		return 0, errors.New("killed")
	}
	return s.Store.Txn(ctx, cmps, ops)
}

// overtakenStore calls overtake before one transaction, after it has passed left others on.
type overtakenStore struct {
	topo.Store
	left     int
	overtake func()
}

func (s *overtakenStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	s.left--
	if s.left == -1 {
		s.overtake()
	}
	return s.Store.Txn(ctx, cmps, ops)
}

// A drop writes its request and then its decision. A claim that precedes either one prevents it.
func TestClaimOvertakesDrop(t *testing.T) {
	for passed := range 2 {
		withCluster(t, func(c *cluster) {
			c.must(c.create("a", manual))
			lock, err := c.Topo.Lock(c.Context(), "commands/move", "test", time.Hour)
			c.must(err)
			defer lock.Unlock()
			moves := claim.MovesTables.On(claim.Path{Keyspace: "k", Database: "a"})
			slow := c.Client
			slow.Topo = topo.New(&overtakenStore{Store: c.Topo.Store, left: passed, overtake: func() {
				c.must(lock.PutClaims(c.Context(), "k.move", []*claim.Claim{moves}))
			}})
			if _, err := slow.Drop(c.Context(), "a", DropOptions{}); !errcode.Has(err, errcode.DatabaseInUse) {
				c.Errorf("after %d transactions: %v", passed, err)
			}
			c.expect("a", 1)
		})
	}
}

func TestRequesterDies(t *testing.T) {
	for writes := range int32(3) {
		withCluster(t, func(c *cluster) {
			dying := func() Client {
				store := &dyingStore{Store: c.Topo.Store}
				store.left.Store(writes)
				return Client{Topo: topo.New(store), Fence: c.Fence}
			}
			isDecided := writes >= 2
			_, _ = dying().Create(c.Context(), Definition{Name: "d", Sharding: auto})
			if err := c.create("d", auto); errcode.Has(err, errcode.DatabaseExists) != isDecided {
				c.Errorf("create after %d writes: %v", writes, err)
			}
			c.expect("d", 2)
			_, _ = dying().Drop(c.Context(), "d", DropOptions{})
			if err := c.drop("d"); errcode.Has(err, errcode.DatabaseMissing) != isDecided {
				c.Errorf("drop after %d writes: %v", writes, err)
			}
			c.expect("d", 0)
		})
	}
}

// TestConcurrentRequests checks that the successes could have happened one after the other.
func TestConcurrentRequests(t *testing.T) {
	withCluster(t, func(c *cluster) {
		var balance, successes atomic.Int32
		count := func(err error, expected errcode.Code, change int32) {
			if err == nil {
				balance.Add(change)
				successes.Add(1)
			} else if !errcode.Has(err, expected) {
				c.Error(err)
			}
		}
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() {
				for range 4 {
					count(c.create("d", auto), errcode.DatabaseExists, 1)
					count(c.drop("d"), errcode.DatabaseMissing, -1)
				}
			})
		}
		clients.Wait()
		if balance.Load() != 0 || successes.Load() < 2 {
			c.Errorf("%d successes leave a balance of %d", successes.Load(), balance.Load())
		}
		c.expect("d", 0)
	})
}

func TestUses(t *testing.T) {
	compiled, _ := vschema.NewCluster(map[string]vschema.Input{
		"k": {}, "source": {Keyspace: "k", JSON: `{"tables": {"c": {}}}`}, "parent": {Keyspace: "k"},
		"user": {Keyspace: "k", JSON: `{"sharded": true, "tables": {"c": {"type": "reference", "source": "source.c"},
			"t": {"foreign_keys": [{"name": "fk", "columns": ["p"], "parent_database": "parent", "parent_table": "p",
			"parent_columns": ["id"]}]}}}`},
	}, "", 0)
	if err := checkUnreferenced(compiled, "source", true); !errcode.Has(err, errcode.DatabaseInUse) {
		t.Errorf("the source of a reference table: %v", err)
	}
	if err := checkUnreferenced(compiled, "parent", false); !errcode.Has(err, errcode.DatabaseReferenced) {
		t.Errorf("the parent of a foreign key: %v", err)
	}
	if err := errors.Join(checkUnreferenced(compiled, "parent", true),
		checkUnreferenced(compiled, "user", false)); err != nil {
		t.Error(err)
	}
}

func TestRandomHome(t *testing.T) {
	for shard, lowerHalf := range map[string]string{"-": "-80", "-80": "-40", "80-": "80-c0", "40-41": "40-4080"} {
		whole, _ := vindex.ParseShardName(shard)
		half, _ := vindex.ParseShardName(lowerHalf)
		var inHalf []bool
		for range 100 {
			home, err := RandomHome(shard)
			if err != nil || !whole.Contains(home) {
				t.Fatalf("%s: %x, %v", shard, home, err)
			}
			inHalf = append(inHalf, half.Contains(home))
		}
		if !slices.Contains(inHalf, true) || !slices.Contains(inHalf, false) {
			t.Errorf("a split of %s would not divide its databases", shard)
		}
	}
}
