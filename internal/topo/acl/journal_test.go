package acl_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/acl"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// emptyKind is a kind of workflow whose one step does nothing.
type emptyKind string

func (k emptyKind) Name() string { return string(k) }

func (emptyKind) Operation(*workflowv1.Workflow, string, *anypb.Any) (run.Operation, error) {
	nothing := func(context.Context, *run.Work) error { return nil }
	step := run.Step{Step: workflow.Step{Name: "step", Changes: "nothing"}, Do: nothing, Undo: nothing}
	return run.Operation{Steps: []run.Step{step}}, nil
}

// A gateway may run DDL workflows, and no others.
func TestJournal(t *testing.T) { testenv.Bubble(t, testJournal) }

func testJournal(t *testing.T) {
	// A refused write is repeated until the deadline, on the bubble's clock.
	limited := func() context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		t.Cleanup(cancel)
		return ctx
	}
	store := mem.New()
	defer store.Close()
	runner := func(role certs.Role) *run.Runner {
		r, err := run.New(run.Config{
			Topo: topo.New(checkedStore{store, role}), Owner: "gateway a", Log: slog.New(slog.DiscardHandler),
			Kinds: []run.Kind{emptyKind(topo.DDLKind), emptyKind("reshard")},
		})
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	gateway := runner(certs.Gateway)
	allowed := run.Request{
		ID: topo.DDLWorkflowID("k", "a"), Kind: topo.DDLKind, Title: "drop table k.t", Spec: &ddlv1.Spec{},
		Claims: claim.Statement(claim.Path{Keyspace: "k", Database: "k", Tables: []string{"t"}}),
	}

	for what, change := range map[string]func(*run.Request){
		"another kind":  func(r *run.Request) { r.Kind = "reshard" },
		"another ID":    func(r *run.Request) { r.ID = "k.split" },
		"another claim": func(r *run.Request) { r.Claims = claim.Import("k", nil, []string{"k"}) },
		"a reservation": func(r *run.Request) { r.Reservations = []string{"primary of k/-"} },
	} {
		request := allowed
		change(&request)
		if _, err := gateway.Create(limited(), request); !errors.Is(err, errDenied) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := runner(certs.Tablet).Create(limited(), allowed); !errors.Is(err, errDenied) {
		t.Errorf("an agent: %v", err)
	}
	created, err := gateway.Create(limited(), allowed)
	if err != nil {
		t.Fatal(err)
	}
	if w := gateway.Execute(limited(), created); w.GetState() != workflowv1.State_STATE_DONE {
		t.Errorf("the gateway has left %v", w)
	}
}

// A restricted gateway may record a redefinition, but no other vschema along with it.
func TestRedefinition(t *testing.T) {
	encode := func(document string, generation uint64) []byte {
		value, err := proto.Marshal(&topov1.VSchema{
			Json: &document, Generation: &generation, Redefinitions: &topov1.Redefinitions{Forgotten: &generation},
		})
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
	w := acl.Writer{Role: certs.Gateway, Restricted: true, Get: func(string) []byte { return encode("{}", 5) }}
	for _, c := range []struct {
		document   string
		generation uint64
		want       bool
	}{{"{}", 6, true}, {"{}", 4, false}, {`{"sharded": true}`, 6, false}} {
		op := topo.Op{Key: topo.VSchemaKey("k", "k"), Value: encode(c.document, c.generation)}
		if got := w.Allows(op, []topo.Op{op}); got != c.want {
			t.Errorf("%v: got %t", c, got)
		}
	}
}

// A restricted gateway may neither raise nor lower a barrier along with a redefinition.
func TestBarriers(t *testing.T) {
	encode := func(generation uint64, hasBarrier bool) []byte {
		rec := &topov1.VSchema{Generation: &generation, Redefinitions: new(topov1.Redefinitions)}
		if hasBarrier {
			rec.Barriers = []*topov1.Barrier{{Workflow: new("k.move")}}
		}
		value, err := proto.Marshal(rec)
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
	for _, before := range []bool{false, true} {
		w := acl.Writer{Role: certs.Gateway, Restricted: true, Get: func(string) []byte { return encode(5, before) }}
		for _, after := range []bool{false, true} {
			op := topo.Op{Key: topo.VSchemaKey("k", "k"), Value: encode(6, after)}
			if got := w.Allows(op, []topo.Op{op}); got != (before == after) {
				t.Errorf("a barrier before: %t, after: %t; allowed: %t", before, after, got)
			}
		}
	}
}
