package movedatabase

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/movement/writeblock"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// replicaTimeout limits the wait for the replicas of the new home.
	replicaTimeout = 30 * time.Second
	// maxListedTables limits the tables that an error names.
	maxListedTables = 5
)

// setMove writes the field move of the database's record. With fenced, it also starts a generation,
// so that a fence can stop the gateways that lack the record.
func (j *job) setMove(ctx context.Context, w *run.Work, detail string, to *topov1.DatabaseMove, fenced bool) error {
	return w.Act(ctx, j.spec.GetDatabase(), detail, func(ctx context.Context) error {
		d, err := j.Topo.Database(ctx, j.spec.GetDatabase())
		if errors.Is(err, topo.ErrNotFound) && !fenced {
			return nil
		}
		if err != nil || proto.Equal(d.Record.GetMove(), to) {
			return err
		}
		edit := topo.DatabaseEdit{Record: proto.CloneOf(d.Record)}
		edit.Record.Move = to
		if fenced {
			edit.VSchema = &d.VSchema
		}
		change, _, err := d.Change(edit)
		if err != nil {
			return err
		}
		_, err = j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
		return err
	})
}

// announceMove makes the gateways refuse the DDL that a move cannot follow.
func (j *job) announceMove(ctx context.Context, w *run.Work) error {
	restrictsDDL := j.spec.GetSpread()
	err := j.setMove(ctx, w, "record the move", &topov1.DatabaseMove{Workflow: &j.ID}, restrictsDDL)
	if err != nil || !restrictsDDL {
		return err
	}
	return j.awaitRunningDDL(ctx, w)
}

func (j *job) endMove(ctx context.Context, w *run.Work) error {
	return j.setMove(ctx, w, "remove the move from the record", nil, false)
}

// copyLastDefinitions brings the new home up to date while DDL is held.
func (j *job) copyLastDefinitions(ctx context.Context, w *run.Work) error {
	if err := j.awaitRunningDDL(ctx, w); err != nil {
		return err
	}
	// The verification may have taken hours, during which no table has joined.
	if err := j.AdaptNow(ctx, w); err != nil {
		return err
	}
	m, _, err := j.Topo.Movement(ctx, j.ID)
	if err != nil {
		return err
	}
	if err := j.checkNoneUnmoved(ctx, m); err != nil {
		return err
	}
	if err := j.Precheck(ctx, w, m); err != nil {
		return err
	}
	return j.copyCollation(ctx, w, m)
}

// awaitRunningDDL returns when no DDL runs that was admitted with an older record.
func (j *job) awaitRunningDDL(ctx context.Context, w *run.Work) error {
	ctx, cancel := context.WithTimeout(ctx, w.Stretch(writeblock.RunningDDLTimeout))
	defer cancel()
	err := j.fence(ctx, w, gatewayfence.Change{Database: j.spec.GetDatabase(), DDL: true})
	if err != nil || !j.spec.GetSpread() || w.Dry() {
		return err
	}
	// DDL on several shards is a workflow, which runs outside the fence.
	wanted := claim.CopiesSchema.On(claim.Path{Keyspace: j.spec.GetKeyspace(), Database: j.spec.GetDatabase()})
	return movement.Await(ctx, func() error { return run.CheckClaims(ctx, j.Topo, j.ID, wanted) })
}

func (j *job) fence(ctx context.Context, w *run.Work, change gatewayfence.Change) error {
	if w.Dry() {
		return nil
	}
	fence := j.deps.Fence
	fence.Act = w.Act
	return fence.Require(ctx, change)
}

// copyCollation repeats an ALTER DATABASE that has run since the copy was created.
func (j *job) copyCollation(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	dbName := m.GetSources()[0].GetDatabase()
	read := func(conn *client.Conn) (string, error) {
		_, rows, err := conn.QueryAll(ctx,
			"SELECT default_collation_name FROM information_schema.schemata WHERE schema_name = "+value.String(dbName))
		if len(rows) == 0 {
			return "", errors.Join(errors.New("read the default collation of "+dbName), err)
		}
		return rows[0][0].String(), nil
	}
	var wanted string
	err := j.OnPrimary(ctx, m.GetSources()[0], func(_ *shards.Primary, conn *client.Conn) (err error) {
		wanted, err = read(conn)
		return err
	})
	if err != nil {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "set the default collation",
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			if present, err := read(conn); err != nil || present == wanted {
				return err
			}
			return movement.ExecAll(ctx, conn, "ALTER DATABASE "+value.Ident(dbName)+" COLLATE "+value.String(wanted))
		})
}

// awaitReplicas gives the replicas of the next home time to apply the copy, which they would
// otherwise serve in part. One that is down or stays behind does not prevent the cutover, since
// gateways avoid it for its lag.
func (j *job) awaitReplicas(ctx context.Context, w *run.Work) error {
	if w.Dry() {
		return nil
	}
	m, _, err := j.Topo.Movement(ctx, j.ID)
	if err != nil {
		return err
	}
	e := m.GetTargets()[0]
	var primary string
	var position gtid.Position
	err = j.OnPrimary(ctx, e, func(p *shards.Primary, conn *client.Conn) (err error) {
		primary = p.Tablet.GetAlias()
		position, err = shards.ExecutedPosition(ctx, conn, true)
		return err
	})
	if err != nil {
		return err
	}
	tablets, err := j.Topo.Tablets(ctx, e.GetKeyspace(), e.GetShard())
	if err != nil {
		return err
	}
	tablets = slices.DeleteFunc(tablets, func(t *topov1.Tablet) bool {
		servesReads := t.GetType() == topov1.TabletType_TABLET_TYPE_REPLICA ||
			t.GetType() == topov1.TabletType_TABLET_TYPE_RDONLY
		return !servesReads || t.GetAlias() == primary
	})
	waiting, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	for i, err := range shards.ForEach(waiting, len(tablets), func(i int) error {
		return j.awaitPosition(waiting, tablets[i], position)
	}) {
		if err != nil {
			w.Warn(tablets[i].GetAlias() + ": the replica may lack the copy: " + err.Error())
		}
	}
	return context.Cause(ctx)
}

func (j *job) awaitPosition(ctx context.Context, t *topov1.Tablet, position gtid.Position) error {
	conn, err := shards.Dial(ctx, t, j.Login)
	if err != nil {
		return err
	}
	defer conn.Close()
	return movement.Await(ctx, func() error {
		executed, err := shards.ExecutedPosition(ctx, conn, false)
		switch {
		case err != nil:
			return run.Permanent(err)
		case executed.Contains(position) != fact.True:
			return errors.New("it is behind its primary")
		}
		return nil
	})
}

// Precheck implements movement.TrafficSwitcher.
func (j *job) Precheck(ctx context.Context, _ *run.Work, m *reshardv1.Movement) error {
	db, err := j.database(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range movement.TableNames(m) {
		if !moves(db, name) {
			errs = append(errs, preflight.Obstacle("table "+name, "its placement has changed since "+j.ID+" started",
				"restore its entry in the vschema"))
		}
	}
	return preflight.Report(append(errs, j.checkTies(ctx, db, m))...)
}

// checkNoneUnmoved refuses a cutover that would leave a table behind.
func (j *job) checkNoneUnmoved(ctx context.Context, m *reshardv1.Movement) error {
	source := m.GetSources()[0]
	if err := j.OnPrimary(ctx, source, func(_ *shards.Primary, conn *client.Conn) error {
		return preflight.Report(j.CheckStrayTables(ctx, conn, source.GetDatabase()))
	}); err != nil {
		return err
	}
	names, err := j.unmovedTables(ctx, m, source)
	if err != nil || len(names) == 0 {
		return err
	}
	return run.Refused("database %s has new tables that have not joined %s: %s; retry when they have, or drop them",
		j.spec.GetDatabase(), j.ID, prose.List(movement.DescribeObstacles(m, names), maxListedTables))
}

// StopWrites implements movement.TrafficSwitcher.
func (j *job) StopWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if err := j.blocker().Block(ctx, w, m); err != nil || w.Dry() {
		return err
	}
	// Stored code can create a table although the gateways hold DDL.
	if err := j.checkNoneUnmoved(ctx, m); err != nil {
		return err
	}
	// The counter of a table is ahead of its rows if the newest were deleted or rolled back.
	return j.blocker().AdvanceAutoIncrements(ctx, w, m, nil)
}

// ResumeWrites implements movement.TrafficSwitcher.
func (j *job) ResumeWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.blocker().Resume(ctx, w, m)
}

// WaitWritable implements movement.TrafficSwitcher.
func (j *job) WaitWritable(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.blocker().UnblockSources(ctx, w, m)
}

// RoutingChange implements movement.TrafficSwitcher. All tablet types follow the home.
func (j *job) RoutingChange(
	ctx context.Context, _ *run.Work, m *reshardv1.Movement, types []topov1.TabletType, targets bool,
) (topo.Change, error) {
	if !targets || !slices.Contains(types, topov1.TabletType_TABLET_TYPE_PRIMARY) {
		return topo.Change{}, nil
	}
	return j.homeChange(ctx, j.nextHome(m), &topov1.DatabaseMove{Workflow: &j.ID})
}

// maxFormerHomes limits Database.former_homes, and thus the moves that an undo can reach across.
const maxFormerHomes = 16

// homeChange returns the change that sets the database's home and the field move of its record.
func (j *job) homeChange(ctx context.Context, home []byte, to *topov1.DatabaseMove) (topo.Change, error) {
	db, err := j.database(ctx)
	if err != nil {
		return topo.Change{}, err
	}
	rec := proto.CloneOf(db.Record)
	if !bytes.Equal(rec.GetHome(), home) {
		rec.MovedAt = timestamppb.Now()
		rec.FormerHomes = append(rec.FormerHomes[max(len(rec.FormerHomes)+1-maxFormerHomes, 0):], db.Home())
	}
	rec.Home = home
	rec.Move = to
	change, _, err := db.Change(topo.DatabaseEdit{Record: rec})
	return change, err
}

// fenceStep returns the step after which no gateway uses the previous home. Until then, a gateway
// that has missed the change reads the old copy, which rejects its writes.
func (j *job) fenceStep() run.Step {
	return run.Step{
		Step: workflow.Step{Name: "fence gateways", Changes: "waits until no gateway uses the previous home"},
		Do: func(ctx context.Context, w *run.Work) error {
			change := gatewayfence.Change{Database: j.spec.GetDatabase(), AllTables: true}
			m, _, err := j.Movement(ctx)
			if err != nil {
				return err
			}
			switch {
			case m == nil:
			case j.spec.GetSpread():
				change.AllTables = false
				change.Tables = movement.TableNames(m)
			case m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING:
				// Otherwise the operator has given the old shard up, and it may never answer.
				change.OldShards = movement.ShardNames(m.GetTargets())
			}
			return j.fence(ctx, w, change)
		},
	}
}

// rehomeSteps returns the steps for a new home on the same shard.
func (j *job) rehomeSteps() []run.Step {
	hasNewHome := func(ctx context.Context, _ *run.Work) fact.Truth {
		d, err := j.Topo.Database(ctx, j.spec.GetDatabase())
		if err != nil {
			return fact.Unknown
		}
		return fact.Of(bytes.Equal(d.Home(), j.spec.GetNewHome()))
	}
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "check", Changes: "checks that the database can get the home", ReadOnly: true, Tries: 2,
			},
			Do: j.checkRehome, Observes: true,
		},
		{
			Step: workflow.Step{
				Name: "change home", Changes: "changes the home within its shard; no row moves",
				NoReturn: "the database has its new home; move it again instead", Tries: maxStepAttempts,
			},
			Do: j.rehome, Done: hasNewHome,
		},
		j.fenceStep(),
	}
}

func (j *job) checkRehome(ctx context.Context, _ *run.Work) error {
	return preflight.Report(j.checkBeside(ctx, j.spec.GetNewHome()), j.checkHome(ctx, j.spec.GetNewHome()))
}

func (j *job) rehome(ctx context.Context, w *run.Work) error {
	db, err := j.database(ctx)
	if err != nil {
		return err
	}
	// A reshard or another move may have ended just before this workflow took its claims.
	if !db.IsHome(j.spec.GetTargetShard()) || !slices.Contains(db.Shards, j.spec.GetTargetShard()) {
		return run.Refused("database %s has left shard %s since %s was requested", db.Name,
			j.spec.GetTargetShard(), j.ID)
	}
	change, err := j.homeChange(ctx, j.spec.GetNewHome(), nil)
	if err != nil {
		return err
	}
	return w.Act(ctx, db.Name, "change the home", func(ctx context.Context) error {
		_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
		return err
	})
}
