package planfence

import (
	"context"
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestUnknownCode(t *testing.T) {
	for database, isBesideShop := range map[string]bool{"jobs": true, "": true, "far": false} {
		for _, isOpen := range []bool{false, true} {
			g := newRedefining(t, isOpen)
			snap, main := g.Current(), &discovery.Keyspace{Name: "main"}
			snap.Binlogs = map[string]*topov1.MergedBinlog{"main": {}}
			snap.Databases["shop"].Keyspace = main
			snap.Databases["shop"].Redefinitions.List[0].UnknownCode = new(true)
			snap.Databases["jobs"] = &discovery.Database{Name: "jobs", Keyspace: main}
			snap.Databases["far"] = &discovery.Database{Name: "far", Keyspace: &discovery.Keyspace{Name: "far"}}

			s := &Session{Fence: g.Fence}
			err := s.BeginUnknownCode(t.Context(), snap, &plan.Plan{Fast: &plan.Fast{Database: database}})
			if _, isHeld := errors.AsType[*RedefinitionError](err); isHeld != (isOpen && isBesideShop) {
				t.Errorf("code in %q got %v; the redefinition is open: %v", database, err, isOpen)
			}
			fence := []selection{newSelection(snap, gatewayfence.Change{Database: "shop", UnknownCode: true})}
			wantAwaited := func(when string, want bool) {
				if got := g.countOld(fence) > 0; got != want {
					t.Errorf("a fence waits for code in %q %s: got %v, want %v", database, when, got, want)
				}
			}
			s.EndStatement(false)
			wantAwaited("while the journal runs it", isBesideShop && !isOpen)
			s.EndUnknownCode(true)
			wantAwaited("before its commit", isBesideShop && !isOpen)
			s.EndTransaction()
			wantAwaited("after its commit", false)
		}
	}
}

// TestCodeOfOldCatalog has a gateway that has missed DDL in jobs, and then a hold in shop.
func TestCodeOfOldCatalog(t *testing.T) {
	g := newRedefining(t, false)
	old, main := g.Current(), &discovery.Keyspace{Name: "main"}
	old.Binlogs = map[string]*topov1.MergedBinlog{"main": {}}
	old.Databases["shop"].Keyspace = main
	old.Databases["jobs"] = &discovery.Database{Name: "jobs", Keyspace: main}
	g.cfg.Reload = func(_ context.Context, database string) error { // a fake that always finds a change
		g.reloads = append(g.reloads, database)
		g.snap.Store(&discovery.Snapshot{
			VSchema: old.VSchema, Databases: old.Databases, Binlogs: old.Binlogs,
			Catalog: catalog.New(g.Current().Catalog.Version()+1, &catalog.Database{Name: database}),
		})
		return nil
	}
	call := &plan.Plan{Class: plan.Other, Databases: []string{"jobs"}}
	call.IsCall = true
	s := begin(t, g.Fence, old, call)
	if err := s.BeginKnownCode(t.Context(), old, call); err != nil || len(g.reloads) > 0 {
		t.Fatalf("without a hold, the call got %v and has read %v", err, g.reloads)
	}

	fence := newSelection(old, gatewayfence.Change{Database: "shop", UnknownCode: true})
	fence.generation = 9
	if !s.hasOld(fence) {
		t.Error("the fence does not wait for a call from before the hold")
	}
	g.require(map[gatewayfence.Key]uint64{gatewayfence.KeyOf("shop"): fence.generation})
	if err := s.recheckUnknownCode(t.Context()); !IsRefusal(err) {
		t.Errorf("the running call got %v for a new connection", err)
	}
	if err := s.BeginKnownCode(t.Context(), old, call); !errors.Is(err, ErrStale) {
		t.Errorf("a plan from the old catalog got %v", err)
	}
	if err := s.BeginKnownCode(t.Context(), g.Current(), call); err != nil || len(g.reloads) != 1 {
		t.Errorf("a plan from the new catalog got %v, after reads of %v", err, g.reloads)
	}
}

func TestDefinitionBeforeScan(t *testing.T) {
	snapshot := func(generation uint64, barriers ...vschema.Barrier) *discovery.Snapshot {
		inputs := map[string]vschema.Input{"shop": {JSON: "{}", Generation: generation, Barriers: barriers}}
		v, problems := vschema.NewCluster(inputs, "", 0)
		if problems != nil {
			t.Fatal(problems)
		}
		return &discovery.Snapshot{VSchema: v, Databases: map[string]*discovery.Database{"shop": {Name: "shop"}}}
	}
	before, after := snapshot(1), snapshot(2, vschema.Barrier{Workflow: "w", Class: vschema.KeyBarrier, Table: "t"})
	current := new(targets)
	current.snap.Store(before)
	s := &Session{Fence: New(Config{Targets: current})}
	create := &plan.Plan{Class: plan.DDL, Databases: []string{"jobs"}, UnknownCode: true}
	if err := s.BeginDefinition(t.Context(), before, create); err != nil {
		t.Fatal(err)
	}

	current.snap.Store(after)
	fence := newSelection(after, gatewayfence.Swapping("shop"))
	fence.generation = 2
	if !s.hasOld(fence) {
		t.Error("the fence does not wait for the definition")
	}
	if err := s.recheckDefinition(t.Context()); !IsRefusal(err) {
		t.Errorf("a gateway that has missed the fence got %v for a new connection", err)
	}
	if err := s.BeginDefinition(t.Context(), before, create); !errors.Is(err, ErrStale) {
		t.Errorf("a plan from before the barrier got %v", err)
	}
	if err := s.BeginDefinition(t.Context(), after, create); err != nil {
		t.Errorf("a plan from after the barrier got %v", err)
	}
}
