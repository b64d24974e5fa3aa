package advisor

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// migrations is a kind whose statement says what it does: "fail", "block", or anything else to
// succeed.
type migrations struct{ blocked chan<- string }

func (migrations) Name() string { return "migration" }

func (k migrations) Operation(w *workflowv1.Workflow, _ string, _ *anypb.Any) (run.Operation, error) {
	spec := new(migrationv1.Spec)
	do := func(ctx context.Context, _ *run.Work) error {
		switch spec.GetSql() {
		case "fail":
			return run.Refused("it has obstacles")
		case "block":
			k.blocked <- w.GetId()
			<-ctx.Done()
		}
		return ctx.Err()
	}
	steps := []run.Step{{Step: workflow.Step{Name: "copy", Changes: "copies", ReadOnly: true}, Do: do}}
	return run.Operation{Steps: steps, NextStage: "switched"}, w.GetSpec().UnmarshalTo(spec)
}

func TestApplier(t *testing.T) {
	for _, c := range []struct {
		statements, started string
		want                workflowv1.State
	}{
		{"a lost b", "a lost b", workflowv1.State_STATE_DONE},
		{"a fail b", "a fail", workflowv1.State_STATE_FAILED},
		{"a block b", "a block", workflowv1.State_STATE_CANCELLED},
	} {
		t.Run(c.statements, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			store := mem.New()
			defer store.Close()
			blocked := make(chan string, 1)
			a := new(Applier)
			runner, err := run.New(run.Config{
				Topo: topo.New(store), Owner: "test", Kinds: []run.Kind{a, migrations{blocked}},
				Log: slog.New(slog.DiscardHandler), PollInterval: 5 * time.Millisecond,
			})
			must(err)
			var started []string
			a.Workflows = runner
			a.CreateMigration = func(
				ctx context.Context, m *controlv1.CreateMigrationRequest,
			) (*workflowv1.Workflow, error) {
				sql := m.GetSpec().GetSql()
				started = append(started, sql)
				w, err := runner.Begin(ctx, run.Request{ID: "shop." + sql, Kind: "migration", Spec: m.GetSpec()})
				if sql == "lost" {
					return nil, errors.New("the answer was lost")
				}
				return w, err
			}
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()
			wg.Go(func() { runner.Run(ctx) })
			finalState := func(id string) workflowv1.State {
				w, err := runner.Journal().Follow(ctx, id, func(*workflowv1.Workflow) bool { return false })
				must(err)
				return w.GetState()
			}

			req := &controlv1.ApplySuggestionRequest{Database: new("shop")}
			for sql := range strings.FieldsSeq(c.statements) {
				req.Statements = append(req.Statements, &controlv1.SuggestedStatement{Sql: &sql, Table: new("t")})
			}
			w, err := runner.Begin(ctx, NewRequest("shop", req, time.Now()))
			must(err)
			if c.want == workflowv1.State_STATE_CANCELLED {
				running := <-blocked
				_, err := runner.Cancel(ctx, w.GetId(), nil, "test")
				must(err)
				if got := finalState(running); got != c.want {
					t.Errorf("the running migration is %v", got)
				}
			}
			if got := finalState(w.GetId()); got != c.want || !slices.Equal(started, strings.Fields(c.started)) {
				t.Errorf("the workflow is %v and has started %q", got, started)
			}
			first, err := runner.Journal().Get(ctx, "shop.a")
			must(err)
			if first.GetState() != workflowv1.State_STATE_IDLE {
				t.Errorf("the first migration is %v", first.GetState())
			}
		})
	}
}

func TestOneLoadIsNoGrowth(t *testing.T) {
	if got := rowsPerDay(1e6, time.Minute, 2*time.Hour); got != 0 {
		t.Errorf("a load of one minute counts as %v rows a day", got)
	}
	if got := rowsPerDay(100, 2*time.Hour, 12*time.Hour); got != 200 {
		t.Errorf("got %v rows a day", got)
	}
}
