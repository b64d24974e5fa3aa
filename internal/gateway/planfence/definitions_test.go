package planfence

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// redefining is a gateway whose snapshot has a redefinition of shop.t.
type redefining struct {
	*Fence
	targets
	reloads     []string
	isAbandoned bool
}

func newRedefining(t *testing.T, open bool) *redefining {
	g := new(redefining)
	_, snap := generations(t)
	r := &topov1.Redefinition{Tables: []string{"t"}, Open: &open, Generation: new(uint64(2))}
	snap.Databases = map[string]*discovery.Database{
		"shop": {
			Name: "shop", Keyspace: &discovery.Keyspace{Name: "shop"},
			Redefinitions: &topov1.Redefinitions{List: []*topov1.Redefinition{r}},
		},
	}
	g.snap.Store(snap)
	g.Fence = New(Config{
		Targets: &g.targets,
		ReloadTables: func(_ context.Context, _ string, tables []string) error {
			g.reloads = append(g.reloads, tables...)
			g.snap.Store(&discovery.Snapshot{VSchema: snap.VSchema, Databases: snap.Databases, Catalog: catalog.New(7)})
			return nil
		},
		IsAbandoned: func(context.Context, *discovery.Database, *topov1.Redefinition) bool { return g.isAbandoned },
	})
	return g
}

func TestClosedRedefinition(t *testing.T) {
	g := newRedefining(t, false)
	write := planOf(plan.Write, "shop.t")
	old := g.Current()
	for range 2 {
		if err := g.CheckDefinitions(t.Context(), old, write); !errors.Is(err, ErrStale) {
			t.Errorf("a plan from the old catalog got %v", err)
		}
	}
	if n := testing.AllocsPerRun(100, func() {
		if err := g.CheckDefinitions(context.Background(), g.Current(), write); err != nil {
			t.Errorf("a plan from the new catalog got %v", err)
		}
	}); n != 0 {
		t.Errorf("a write allocates %v times", n)
	}
	if !slices.Equal(g.reloads, []string{"t"}) {
		t.Errorf("the gateway has read %v, want table t once", g.reloads)
	}
	// This is the question for a running write that takes another connection.
	if !isRedefinedSince(g.Current(), "shop", 1, write) || isRedefinedSince(g.Current(), "shop", 2, write) {
		t.Error("only a write from before the redefinition must start again")
	}
}

func TestOpenRedefinition(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		g := newRedefining(t, true)
		forwarded := planOf(plan.Write, "shop.t")
		forwarded.Fast = &plan.Fast{Kind: plan.Pinned}
		for _, p := range []*plan.Plan{planOf(plan.Read, "shop.t"), planOf(plan.Write, "shop.other"), forwarded} {
			if err := g.CheckDefinitions(t.Context(), g.Current(), p); err != nil {
				t.Errorf("%+v got %v", p, err)
			}
		}
		write := planOf(plan.Write, "shop.t")
		open, mustWait := errors.AsType[*RedefinitionError](g.CheckDefinitions(t.Context(), g.Current(), write))
		if !mustWait {
			t.Fatal("a write need not wait")
		}
		// No length of time ends a redefinition.
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour+time.Millisecond)
		defer cancel()
		if err := g.AwaitRedefinition(ctx, open); !errors.Is(err, open) {
			t.Errorf("the wait has ended with %v", err)
		}

		g.isAbandoned = true
		if err := g.AwaitRedefinition(t.Context(), open); !errors.Is(err, ErrStale) || len(g.reloads) != 1 {
			t.Errorf("without an owner, the wait has ended with %v after reading %v", err, g.reloads)
		}
		if err := g.CheckDefinitions(t.Context(), g.Current(), write); err != nil {
			t.Errorf("the next plan got %v", err)
		}
	})
}

// TestNewCodeWaitsForStoppedWrites covers an event that would delete the parents of a table while
// that is in the trash.
func TestNewCodeWaitsForStoppedWrites(t *testing.T) {
	for _, stopsAll := range []bool{false, true} {
		g := newRedefining(t, true)
		g.Current().Databases["shop"].Redefinitions.List[0].AllWrites = &stopsAll
		for _, database := range []string{"shop", "crm"} {
			event := &plan.Plan{Class: plan.DDL, CodeReaches: []string{"other", database}}
			err := g.CheckDefinitions(t.Context(), g.Current(), event)
			if mustWait := stopsAll && database == "shop"; mustWait != (err != nil) {
				t.Errorf("code for %s got %v; all writes are stopped: %v", database, err, stopsAll)
			}
		}
	}
}
