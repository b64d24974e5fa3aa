package planfence

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// snapshots returns a gateway's view before and after shop.t has got an index table.
func snapshots(t *testing.T, indexTable string) (before, after *discovery.Snapshot) {
	t.Helper()
	v, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {JSON: `{"sharded": true,
		"vindexes": {"h": {"type": "hash"}},
		"tables": {"t": {"column_vindexes": [{"column": "s", "name": "h"}]}}}`}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	newShard := func() *catalog.Shard {
		return catalogtest.Shard(catalogtest.MySQL, "shop", "CREATE TABLE t (id INT PRIMARY KEY, s INT)")
	}
	databases := map[string]*discovery.Database{"shop": {Name: "shop", Shards: []*discovery.Shard{{}, {}}}}
	before = &discovery.Snapshot{
		VSchema: v, Databases: databases, Catalog: catalog.New(1, catalog.Merge("shop", newShard())),
	}
	x := globalindex.Compare(constraint.Schema{VSchema: v, Catalog: before.Catalog}, "shop").Wanted[0]
	shard := newShard()
	shard.Tables[indexTable] = catalogtest.IndexTable(indexTable, catalog.Building, x.Identity)
	after = &discovery.Snapshot{VSchema: v, Databases: databases, Catalog: catalog.New(2, catalog.Merge("shop", shard))}
	return before, after
}

// targets is a discovery.Watcher whose snapshot the test sets.
type targets struct {
	snap atomic.Pointer[discovery.Snapshot]
}

func (x *targets) Current() *discovery.Snapshot { return x.snap.Load() }
func (x *targets) Changed() <-chan struct{}     { return nil }

func planOf(class plan.Class, table string) *plan.Plan {
	return &plan.Plan{Class: class, Tables: []string{table}}
}

func begin(t *testing.T, f *Fence, snap *discovery.Snapshot, p *plan.Plan) *Session {
	t.Helper()
	s := &Session{Fence: f}
	t.Cleanup(s.Close)
	if err := s.Begin(t.Context(), snap, p); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestOldWrites(t *testing.T) {
	names := []string{globalindex.TableName(1)}
	before, after := snapshots(t, names[0])
	current := new(targets)
	current.snap.Store(before)
	f := New(Config{Targets: current, Reload: func(context.Context, string) error {
		current.snap.Store(after)
		return nil
	}})
	expectOld := func(when string, want uint32) {
		t.Helper()
		learnedAt, err := f.learn(t.Context(), "shop", names)
		x := newSelection(after, gatewayfence.Change{Database: "shop", Tables: []string{"t"}})
		x.indexedSince = learnedAt
		if got := f.countOld([]selection{x}); got != want || err != nil {
			t.Errorf("%s: got %d old writes (%v), want %d", when, got, err, want)
		}
	}

	write := planOf(plan.Write, "shop.t")
	old := begin(t, f, before, write)
	begin(t, f, before, planOf(plan.Write, "shop.other"))
	begin(t, f, before, planOf(plan.Read, "shop.t"))
	expectOld("during the statement", 1)
	old.EndTransaction()
	expectOld("after a rollback inside the statement", 1)
	old.EndStatement(true)
	expectOld("in the transaction", 1)
	old.EndTransaction()
	expectOld("after the commit", 0)

	// This session was paused between planning and running its statement.
	if err := old.Begin(t.Context(), before, write); !errors.Is(err, ErrStale) {
		t.Errorf("a plan without the index got %v", err)
	}
	old.EndStatement(false)
	begin(t, f, after, write)
	expectOld("with only new writes", 0)
}

// generations returns a gateway's view before and after shop.t has become sharded.
func generations(t *testing.T) (before, after *discovery.Snapshot) {
	t.Helper()
	snapshot := func(generation uint64, tables string) *discovery.Snapshot {
		text := `{"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {` + tables + `}}`
		v, problems := vschema.NewCluster(map[string]vschema.Input{
			"shop": {JSON: text, Generation: generation}, "blog": {Generation: 1},
		}, "", 0)
		if problems != nil {
			t.Fatal(problems)
		}
		return &discovery.Snapshot{VSchema: v}
	}
	return snapshot(1, ""), snapshot(2, `"t": {"column_vindexes": [{"column": "s", "name": "h"}]}`)
}

func TestOldStatements(t *testing.T) {
	before, after := generations(t)
	current := new(targets)
	current.snap.Store(before)
	f := New(Config{Targets: current})
	expectOld := func(when string, want uint32) {
		t.Helper()
		reply, err := f.Confirm(t.Context(), &busv1.Fence{Databases: []*busv1.Fence_Database{
			{Name: new("shop"), Generation: new(uint64(2)), Tables: []string{"t"}},
		}})
		if got := reply.GetOldStatements(); got != want || err != nil {
			t.Errorf("%s: got %d old statements (%v), want %d", when, got, err, want)
		}
	}
	read := planOf(plan.Read, "shop.t")
	reader := begin(t, f, before, read)
	writer := begin(t, f, before, planOf(plan.Write, "shop.t"))
	unrelated := begin(t, f, before, planOf(plan.Write, "shop.other"))
	current.snap.Store(after)
	expectOld("at first", 2)
	if err := reader.checkVSchemas(t.Context()); !errors.Is(err, ErrStale) {
		t.Errorf("the next connection of an old read got %v", err)
	}
	if err := unrelated.checkVSchemas(t.Context()); err != nil {
		t.Errorf("the next connection of a write to another table got %v", err)
	}
	reader.EndStatement(true)
	writer.EndStatement(true)
	expectOld("in the transactions", 1)
	writer.EndTransaction()
	if err := reader.Begin(t.Context(), before, read); !errors.Is(err, ErrStale) {
		t.Errorf("an old plan got %v", err)
	}
	begin(t, f, before, planOf(plan.Read, "blog.t"))
	begin(t, f, after, read)
	expectOld("with only new plans", 0)

	if n := testing.AllocsPerRun(100, func() {
		_ = reader.Begin(context.Background(), after, read)
		_ = reader.checkVSchemas(context.Background())
		reader.EndStatement(false)
	}); n != 0 {
		t.Errorf("a read allocates %v times", n)
	}
}

func TestRequiredGeneration(t *testing.T) {
	for name, c := range map[string]struct {
		stored uint64
		err    error
		want   errcode.Code
	}{
		"cut off from etcd":          {err: errors.New("no response"), want: errcode.VSchemaOutdated},
		"the watch is late":          {stored: 2, want: errcode.VSchemaOutdated},
		"record of another topology": {stored: 1, want: errcode.VSchemaChanged},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				snap, _ := generations(t)
				current := new(targets)
				current.snap.Store(snap)
				f := New(Config{
					Targets:          current,
					StoredGeneration: func(context.Context, string) (uint64, error) { return c.stored, c.err },
				})
				records := map[gatewayfence.Key]uint64{gatewayfence.KeyOf("shop"): 2}
				f.require(records)
				s := begin(t, f, snap, planOf(plan.Read, "blog.t"))
				read := planOf(plan.Read, "shop.t")
				if err := s.Begin(t.Context(), snap, read); !errcode.Has(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
				f.require(records) // as on the next new connection
				if err := s.Begin(t.Context(), snap, read); (err == nil) != (c.stored == 1) {
					t.Errorf("the second attempt got %v", err)
				}
			})
		})
	}
}
