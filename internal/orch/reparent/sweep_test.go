package reparent_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
)

// TestSweep crashes the control node at the failpoints of each kind of reparent, including during
// rollback. The shard must end up fully reparented or unchanged. The gate tests a sample of the
// failpoints, the full tier every third one, and the long tier all of them.
func TestSweep(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	opts := workflowtest.Options{Every: 20, Random: 3, Synctest: true}
	if testenv.AtLeast(testenv.Full) {
		opts.Every, opts.Random = 3, 20
	}
	if testenv.AtLeast(testenv.Long) {
		opts.Every = 1
	}
	for _, tt := range []struct {
		name, kind string
		fresh      bool
		setup      func(*fixture)
	}{
		{"planned", reparent.Planned, false, func(*fixture) {}},
		{"initial", reparent.Initial, true, func(*fixture) {}},
		{"emergency, the server is dead", reparent.Emergency, false,
			func(f *fixture) { f.Do(a, (*orchtest.Server).Kill) }},
		{"emergency, the primary is alive", reparent.Emergency, false, func(*fixture) {}},
		{"emergency, catches up", reparent.Emergency, false, func(f *fixture) {
			f.readOnlyTablet(c)
			f.Do(b, (*orchtest.Server).Lag)
			f.Do(a, (*orchtest.Server).Write)
			f.Do(a, (*orchtest.Server).Kill)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			workflowtest.Sweep(t, opts,
				func(t *testing.T) workflowtest.Trial {
					f := newIdleFixture(t, tt.fresh)
					tt.setup(f)
					kinds := map[string]run.Kind{}
					for _, k := range reparent.Kinds(f.deps) {
						kinds[k.Name()] = k
					}
					return workflowtest.Trial{
						Topo: f.topo,
						Kind: func() run.Kind { return kinds[tt.kind] },
						Start: func(ctx context.Context, r *run.Runner) (string, error) {
							w, err := r.Begin(ctx, f.request(tt.kind, nil))
							return w.GetId(), err
						},
						DryRun: func(ctx context.Context, r *run.Runner) error {
							_, err := r.DryRun(ctx, f.request(tt.kind, nil))
							return err
						},
						State: f.state,
					}
				})
		})
	}
}

// state formats everything that a reparent may change.
func (f *fixture) state(t *testing.T) string {
	t.Helper()
	rec := f.record()
	text := fmt.Sprintf("%s in term %d", rec.GetPrimary(), rec.GetTerm())
	for _, alias := range []string{a, b, c} {
		v := f.Inspect(alias)
		tablet, _, err := f.topo.TabletByAlias(t.Context(), alias)
		must(t, err)
		text += fmt.Sprintf("\n%s %s: read-only %v, receives %v from %q, demoted %v",
			alias, tablet.GetType(), v.ReadOnly, v.Receiver, v.Source, v.Demoted)
	}
	return text
}
