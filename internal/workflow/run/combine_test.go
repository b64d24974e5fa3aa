package run_test

import (
	"context"
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
)

const combinedKey = "world/record"

// topoStep returns a step that writes a topology key through either Do or Write. Only Do adds to
// the step log.
func topoStep(d *stepLog, store topo.Store, write func(context.Context, *run.Work) (topo.Change, error)) run.Step {
	op := topo.Op{Key: combinedKey, Value: []byte("new")}
	s := d.step("swap")
	s.NoReturn, s.Undo, s.Urgent = "it is written", nil, true
	s.Do = func(ctx context.Context, w *run.Work) error {
		d.add("swap")
		_, err := store.Txn(ctx, w.Fence(), []topo.Op{op})
		return err
	}
	s.Done = func(ctx context.Context, _ *run.Work) fact.Truth {
		_, err := store.Get(ctx, combinedKey)
		return fact.Of(err == nil)
	}
	s.Write = write
	return s
}

// A step's topology change is committed together with its journal entry, with Do as the fallback.
func TestCombinedWrite(t *testing.T) {
	change := topo.Change{Do: []topo.Op{{Key: combinedKey, Value: []byte("new")}}}
	for _, tt := range []struct {
		name  string
		write func(context.Context, *run.Work) (topo.Change, error)
		want  string
	}{
		{"together", func(_ context.Context, w *run.Work) (topo.Change, error) {
			w.Note("it", "noted")
			return change, nil
		}, "[a c]"},
		{"refused", func(context.Context, *run.Work) (topo.Change, error) {
			return topo.Change{}, errors.New("not now")
		}, "[a swap c]"},
		{"panics", func(context.Context, *run.Work) (topo.Change, error) { panic("a fault") }, "[a swap c]"},
		{"something has changed", func(context.Context, *run.Work) (topo.Change, error) {
			return topo.Change{If: []topo.Cmp{{Key: "world/other", Revision: 1 << 40}}, Do: change.Do}, nil
		}, "[a swap c]"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			store := mem.New()
			defer store.Close()
			d := &stepLog{}
			r, stop := node(t, topo.New(store).WithLogger(quiet), "n1",
				singleOp(d.step("a"), topoStep(d, store, tt.write), d.step("c")))
			defer stop()
			begin(t, r)
			w := awaitState(t, r, done)
			wantSteps(t, d, tt.want)
			if w.GetOperation().GetSteps()[1].GetAttempts() != 1 {
				t.Errorf("the record is %v", w)
			}
			if parts := w.GetOperation().GetSteps()[1].GetParts(); tt.name == "together" &&
				(len(parts) != 1 || parts[0].GetDetail() != "noted") {
				t.Errorf("the step's parts are %v", parts)
			}
		})
	}
}

// A crash around a combined write leaves the step both performed and recorded, or neither.
func TestCombinedWriteSweep(t *testing.T) {
	workflowtest.Sweep(t, workflowtest.Options{Random: 10}, func(t *testing.T) workflowtest.Trial {
		store := mem.New()
		t.Cleanup(func() { store.Close() })
		return swapTrial(t, store, func(swap *run.Step) {
			swap.Write = func(context.Context, *run.Work) (topo.Change, error) {
				return topo.Change{Do: []topo.Op{{Key: combinedKey, Value: []byte("new")}}}, nil
			}
		})
	})
}
