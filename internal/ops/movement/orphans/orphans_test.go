package orphans

import (
	"log/slog"
	"slices"
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

// TestCheckRoutingRules checks that hidden tables and dangling rules are reported, unless a
// workflow is moving the table or a shard is unreachable.
func TestCheckRoutingRules(t *testing.T) {
	store := mem.New()
	defer store.Close()
	tp := topo.New(store).WithLogger(slog.New(slog.DiscardHandler))
	_, err := tp.PutRoutingRules(t.Context(), &topov1.RoutingRules{Json: new(`{"rules": [
		{"from_table": "item", "to_tables": ["shop.item"]}, {"from_table": "main.item", "to_tables": ["shop.item"]},
		{"from_table": "main.other", "to_tables": ["shop.item"]},
		{"from_table": "main.other@replica", "to_tables": ["main.other"]},
		{"from_table": "old", "to_tables": ["main.old"]}, {"from_table": "far", "to_tables": ["away.far"]},
		{"from_table": "lost", "to_tables": ["gone.lost"]},
		{"from_table": "view:other", "to_tables": ["main.view:other"]},
		{"from_table": "function:f", "to_tables": ["main.function:f"]},
		{"from_table": "shut", "to_tables": []}, {"from_keyspace": "a", "to_keyspace": "main"}]}`)}, 0)
	if err != nil {
		t.Fatal(err)
	}
	find := func() (out []string) {
		t.Helper()
		f := &finder{
			Deps: movement.Deps{Topo: tp}, unknown: []string{"away/80-: unreachable"},
			tables: map[string][]string{
				"main": {"item", "other"}, "shop": {"item", "_rows_of_sums", "item", "_rows_of_sums"}, "away": {"near"},
			},
		}
		if err := f.checkRoutingRules(t.Context(), []string{"away", "main", "shop"}); err != nil {
			t.Fatal(err)
		}
		for _, l := range f.found {
			out = append(out, l.Where+" "+l.Kind+": "+l.What)
		}
		return out
	}
	dangling := []string{
		"topology routing_rule: the routing rule for old points to main.old, which does not exist",
		"topology routing_rule: the routing rule for lost points to gone.lost, which does not exist",
	}
	all := []string{
		"main kept_tables: table item exists, but a routing rule sends its queries to shop.item",
		dangling[0], dangling[1],
		"shop kept_tables: staging table _rows_of_sums belongs to no materialize workflow",
	}
	if got := find(); !slices.Equal(got, all) {
		t.Errorf("found %q\nwant %q", got, all)
	}
	err = tp.CreateMovement(t.Context(), &reshardv1.Movement{
		Workflow: new("shop.in"), Tables: []*reshardv1.MovedTable{
			{Name: new("item")}, {Name: new("n"), Into: new("_rows_of_sums")},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := find(); !slices.Equal(got, dangling) {
		t.Errorf("during a movement: found %q\nwant %q", got, dangling)
	}
}
