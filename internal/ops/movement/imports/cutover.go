package imports

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// quietPeriod is how long no client may have bypassed the gateways before a switch.
const quietPeriod = 10 * time.Second

func (j *job) extendCutover(operation string, steps []run.Step) []run.Step {
	steps = j.blocker().ExtendCutover(steps, j.AdaptNow)
	if operation == movement.Switch {
		return slices.Insert(steps, movement.StepIndex(steps, "hold DDL"),
			// The precheck has looked too, but the verification may have taken hours.
			run.Step{
				Step: workflow.Step{
					Name: "check clients", Changes: "checks that all writes to the source come through gateways",
					ReadOnly: true, Tries: 2,
				},
				Do: j.checkNoDirectWrites,
			},
			run.Step{
				Step: workflow.Step{
					Name: "prepare source", Changes: "creates the tables of reverse replication on the source",
					Tries: maxStepAttempts,
				},
				Do: j.createSidecar, Undo: j.dropSidecar,
			})
	}
	// A gateway that has missed the switch would read the shards, which are now behind. The source
	// has no fence, so the other direction relies on the gateways' registration.
	return append(steps, run.Step{
		Step: workflow.Step{Name: "fence gateways", Changes: "waits until no gateway reads the shards"},
		Do:   j.fenceGateways,
	})
}

func (j *job) fenceGateways(ctx context.Context, w *run.Work) error {
	for _, d := range j.spec.GetDatabases() {
		keepsVSchema := &reshardv1.ImportedDatabase{Name: d.Name}
		fence := func(ctx context.Context) error { return j.storeVSchema(ctx, w, keepsVSchema) }
		if err := w.Act(ctx, d.GetName(), "wait for the gateways", fence); err != nil {
			return err
		}
	}
	return nil
}

// Precheck implements movement.TrafficSwitcher.
func (j *job) Precheck(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	source, err := j.currentSource(ctx)
	if err != nil {
		return err
	}
	checked, ofServer := j.checkSource(ctx, source)
	if checked.Flavor == "" {
		return ofServer
	}
	if checked.IsReplica { // its primary would go on taking writes
		return run.Refused("the source %s is a replica or read-only; name its primary with `pelorus import "+
			"set-source %s`", external.Addr(source), j.ID)
	}
	if move.IsReverse(m) {
		return nil
	}
	if err := preflight.Report(ofServer, j.checkForeignKeys(ctx, m, "")); err != nil {
		return err
	}
	if !w.Dry() {
		if err := j.deps.Fence.GuardSwaps(ctx, m.GetTargets()[0].GetKeyspace()); err != nil {
			return err
		}
	}
	return j.checkNoDirectWrites(ctx, w)
}

// checkNoDirectWrites refuses a switch while a client writes to the source without a gateway. If
// one has done so lately, it waits to see whether that was the last time.
func (j *job) checkNoDirectWrites(ctx context.Context, w *run.Work) error {
	if j.Switching.GetAllowDirectWrites() {
		return nil
	}
	var first *reshardv1.DirectWrites
	for began := time.Now(); ; w.Progress() {
		current, err := j.AwaitDirectWrites(ctx)
		if err != nil {
			return err
		}
		first = cmp.Or(first, current)
		active, last := activeWriters(first, current)
		if len(active) > 0 {
			return run.Refused("clients still write to the source without a gateway: %s. Connect them to a gateway, "+
				"or pass --allow-direct-writes to let their writes fail", strings.Join(active, "; "))
		}
		if time.Since(last) >= quietPeriod || time.Since(began) >= quietPeriod {
			return nil
		}
		if err := retry.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
}

// activeWriters describes the clients that have written between two records, and returns the time
// of the last write by any client. Scheduled events move with their databases, and do not count.
func activeWriters(before, after *reshardv1.DirectWrites) (active []string, last time.Time) {
	var recent []string
	hasNewWrites := false
	for _, writer := range after.GetWriters() {
		if writer.GetIsEvent() {
			continue
		}
		at := writer.GetLastAt().AsTime()
		if at.After(last) {
			last = at
		}
		isUnchanged := func(earlier *reshardv1.DirectWriter) bool {
			return earlier.GetClient() == writer.GetClient() && earlier.GetTransactions() == writer.GetTransactions()
		}
		isNew := !slices.ContainsFunc(before.GetWriters(), isUnchanged)
		hasNewWrites = hasNewWrites || isNew
		// A slower client must be named too, although the first new write ends the wait.
		if isNew || after.GetReadAt().AsTime().Sub(at) < quietPeriod {
			recent = append(recent, directwrites.Describe(writer))
		}
	}
	if !hasNewWrites {
		return nil, last
	}
	return recent, last
}

// StopWrites implements movement.TrafficSwitcher.
func (j *job) StopWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if err := j.blocker().Block(ctx, w, m); err != nil || w.Dry() {
		return err
	}
	for _, part := range move.Parts(m) {
		// A direct client or stored code can create a table although the gateways hold DDL.
		if err := j.checkNoneUnmoved(ctx, m, part); err != nil {
			return err
		}
		// The counter of a table is ahead of its rows if the newest were deleted or rolled back.
		if err := j.blocker().AdvanceAutoIncrements(ctx, w, part, nil); err != nil {
			return err
		}
	}
	return nil
}

// checkNoneUnmoved refuses a cutover that would leave a table of a part of m behind.
func (j *job) checkNoneUnmoved(ctx context.Context, m, part *reshardv1.Movement) error {
	source := part.GetSources()[0]
	return j.OnPrimary(ctx, source, func(_ *shards.Primary, conn *client.Conn) error {
		if err := preflight.Report(j.CheckStrayTables(ctx, conn, source.GetDatabase())); err != nil {
			return err
		}
		ofImport := &reshardv1.Movement{Kind: m.Kind, Tables: part.GetTables()}
		names, err := movement.UnmovedTables(ctx, conn, source.GetDatabase(), ofImport)
		if err != nil || len(names) == 0 {
			return err
		}
		return run.Refused("database %s has new tables that have not joined %s: %s; retry when they have, or drop them",
			source.GetDatabase(), j.ID, prose.List(movement.DescribeObstacles(m, names), maxListed))
	})
}

// ResumeWrites implements movement.TrafficSwitcher.
func (j *job) ResumeWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.blocker().Resume(ctx, w, m)
}

// WaitWritable implements movement.TrafficSwitcher.
func (j *job) WaitWritable(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.blocker().UnblockSources(ctx, w, m)
}

// RoutingChange implements movement.TrafficSwitcher. All tablet types follow the writes.
func (j *job) RoutingChange(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, types []topov1.TabletType, targets bool,
) (topo.Change, error) {
	if !targets || !slices.Contains(types, topov1.TabletType_TABLET_TYPE_PRIMARY) {
		return topo.Change{}, nil
	}
	return j.Topo.ImportChange(ctx, j.ID, func(rec *topov1.Import) error {
		rec.SourceServes = new(move.IsReverse(m))
		rec.FinalPosition = nil
		if position, known := movement.FinalPosition(w, topo.SourceShard); known && !rec.GetSourceServes() {
			rec.FinalPosition = &position
		}
		return nil
	})
}
