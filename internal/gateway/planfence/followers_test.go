package planfence

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func snapshotOf(t *testing.T, shard *catalog.Shard) *discovery.Snapshot {
	t.Helper()
	v, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {JSON: `{"sharded": true,
		"vindexes": {"h": {"type": "hash"},
			"m": {"type": "lookup_unique", "owner": "mail", "params": {"table": "lookup", "from": "a", "to": "k"}}},
		"tables": {
			"account": {"column_vindexes": [{"column": "s", "name": "h"}]},
			"mail": {"column_vindexes": [{"column": "s", "name": "h"}, {"column": "a", "name": "m"}]},
			"visit": {"column_vindexes": [{"column": "a", "name": "m"}]},
			"lookup": {"column_vindexes": [{"column": "a", "name": "h"}]}}}`}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	return &discovery.Snapshot{VSchema: v, Catalog: catalog.New(1, catalog.Merge("shop", shard))}
}

func TestWithFollowers(t *testing.T) {
	shard := catalogtest.Shard(catalogtest.MySQL, "shop", "account (s primary key)", "mail (s, a)", "visit (a)")
	shard.Tables["mail"].ForeignKeys = []catalog.ForeignKey{
		{Columns: []string{"s"}, ParentTable: "account", ParentColumns: []string{"s"}, OnUpdate: "CASCADE"},
	}
	snap := snapshotOf(t, shard)
	for table, want := range map[string][]string{"account": {"account", "mail", "visit"}, "visit": {"visit"}} {
		if got := withFollowers(snap, "shop", table); !slices.Equal(got, want) {
			t.Errorf("a write to %s claims entries of %v, want %v", table, got, want)
		}
	}
}

func TestWriteForDroppedTableIsStale(t *testing.T) {
	planned := snapshotOf(t, catalogtest.Shard(catalogtest.MySQL, "shop", "account (s primary key)"))
	shard := catalogtest.Shard(catalogtest.MySQL, "shop")
	index := catalogtest.IndexTable(reserved.IndexTablePrefix+"1", catalog.Building,
		catalog.IndexIdentity{Table: "account", Key: "0123456789abcdef"})
	shard.Tables[index.Name] = index
	creating := snapshotOf(t, shard)
	if !hasNewIndex(planned, creating, "shop", "account") {
		t.Error("a write for the old table could reach the one that is being created")
	}
	if hasNewIndex(creating, creating, "shop", "account") {
		t.Error("a write would be planned again without end")
	}
}
