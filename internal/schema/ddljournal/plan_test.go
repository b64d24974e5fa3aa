package ddljournal

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestNewScanRestartsDefinition(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store := mem.New()
	defer store.Close()
	tp, ctx := topo.New(store), t.Context()
	raise := func(b vschema.Barrier) { must(tp.StoreBarriers(ctx, "shop", vschema.Barriers{b})) }
	must(tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("shop")}))
	must(tp.CreateShard(ctx, &topov1.Shard{Keyspace: new("shop"), Name: new("0"), Serving: new(true)}))
	raise(vschema.Barrier{Workflow: "shop.known", Class: vschema.KeyBarrier, Table: "a"})
	known, err := tp.CompileVSchemas(ctx)
	must(err)
	j := newJob(tp, nil, quiet)
	j.first = &firstOwner{
		execution: &execution{Statement: &Statement{Guarded: known}, runner: &Runner{Topo: tp}},
		planned:   &decision{keyspace: "shop"},
	}

	raise(vschema.Barrier{Workflow: "shop.other", Class: vschema.NameBarrier, Table: "b"})
	must(j.first.checkScans(ctx))
	raise(vschema.Barrier{Workflow: "shop.late", Class: vschema.KeyBarrier, Table: "c"})
	if err := j.check(ctx, nil); !errors.Is(err, errStale) {
		t.Errorf("the first step returns %v, want %v", err, errStale)
	}
}
