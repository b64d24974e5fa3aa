package indexfence

import (
	"context"
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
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

func TestOldWrites(t *testing.T) {
	names := []string{globalindex.TableName(1)}
	before, after := snapshots(t, names[0])
	current := before
	f := New(func() *discovery.Snapshot { return current }, func(context.Context, string) error {
		current = after
		return nil
	})
	expectOld := func(when string, want uint32) {
		t.Helper()
		learnedAt, err := f.learn(t.Context(), "shop", names)
		if got := f.countOldWrites("shop", []string{"t"}, learnedAt); got != want || err != nil {
			t.Errorf("%s: got %d old writes (%v), want %d", when, got, err, want)
		}
	}
	begin := func(snap *discovery.Snapshot, table string) *Writer {
		t.Helper()
		w := &Writer{Fence: f}
		t.Cleanup(w.Close)
		if err := w.Begin(snap, []string{table}); err != nil {
			t.Fatal(err)
		}
		return w
	}

	old := begin(before, "shop.t")
	begin(before, "shop.other")
	expectOld("during the statement", 1)
	old.EndTransaction()
	expectOld("after a rollback inside the statement", 1)
	old.EndStatement(true)
	expectOld("in the transaction", 1)
	old.EndTransaction()
	expectOld("after the commit", 0)

	// This session was paused between planning and running its statement.
	if err := old.Begin(before, []string{"shop.t"}); !errors.Is(err, ErrStale) {
		t.Errorf("a plan without the index got %v", err)
	}
	begin(after, "shop.t")
	expectOld("with only new writes", 0)
}
