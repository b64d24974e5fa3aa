package gatewayfence

import (
	"context"
	"log/slog"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestLifeOfBarriers(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		store := mem.New()
		defer store.Close()
		tp, ctx := topo.New(store), t.Context()
		must(tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("shop")}))
		_, err := tp.CreateWorkflow(ctx, &workflowv1.Workflow{Id: new("shop.open")})
		must(err)
		lasting := vschema.Barriers{
			{Workflow: "shop.open", Class: vschema.DDLBarrier},
			{Workflow: "shop.open", Class: vschema.NameBarrier, Table: "held"},
			{Workflow: "shop.gone", Class: vschema.RowsBarrier, Table: "abandoned"},
		}
		must(tp.StoreBarriers(ctx, "shop", lasting))
		must(Fence{Topo: tp}.Raise(ctx, vschema.Barrier{Workflow: "shop.gone", Class: vschema.DDLBarrier},
			[]string{"shop"}))

		// A file from the time when these were fields of the document loads, and changes nothing.
		const file = `{"changing": {"a": "w"}, "spreading": "w", "moving": {"b": {"switching": true}}}`
		_, err = vschema.Parse(file)
		must(err)
		_, revision, err := tp.VSchema(ctx, "shop")
		must(err)
		_, err = tp.PutVSchema(ctx, "shop", &topov1.VSchema{Json: new(file)}, revision)
		must(err)
		must(tp.Redefine(ctx, "shop", &topov1.Redefinition{Tables: []string{"t"}}))

		sweeping, cancel := context.WithTimeout(ctx, 3*orphanInterval)
		defer cancel()
		LowerOrphans(sweeping, tp, slog.New(slog.DiscardHandler))
		stored, _, err := tp.VSchema(ctx, "shop")
		must(err)
		if got := topo.BarriersOf(stored); !slices.Equal(got, lasting) {
			t.Errorf("the barriers are %v, want %v", got, lasting)
		}
		for table, isRefused := range map[string]bool{"held": true, "abandoned": false, "other": false} {
			next := &vschema.Document{Tables: map[string]vschema.TableDoc{table: {Pinned: "80"}}}
			if err := CheckEntries(ctx, tp, "shop", stored, next); (err != nil) != isRefused {
				t.Errorf("a new entry of table %s: %v", table, err)
			}
		}
	})
}
