package movement

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Triggers exist on the targets of a movement only while its streams are stopped. A cutover stops
// the streams and then creates them. Everything that starts the streams drops them first. The
// triggers of the serving side are never touched.

const (
	// maxListedEvents limits the events that an error names.
	maxListedEvents = 4
	// restartTimeout limits the attempt of a rollback to restart the streams, because it holds the
	// shard locks.
	restartTimeout = 5 * time.Second
	// writablePolls limits the wait for a primary that is not writable to about a second.
	writablePolls = 20
)

// hasTriggers reports whether any database of a movement has had a trigger.
func hasTriggers(m *reshardv1.Movement) bool {
	return hasTrigger(m.GetObjects()) || slices.ContainsFunc(m.GetDatabases(), func(d *reshardv1.MovedDatabase) bool {
		return hasTrigger(d.GetObjects())
	})
}

func hasTrigger(objects []*reshardv1.MovedObject) bool {
	return slices.ContainsFunc(objects, func(r *reshardv1.MovedObject) bool { return r.GetKind() == stored.Trigger })
}

// convertsTriggers reports whether the tables get another vschema, under which the servers may be
// able to fire other triggers than before.
func convertsTriggers(m *reshardv1.Movement) bool { return move.Imports(m) || move.AcrossDatabases(m) }

// planTriggers sets plan.triggers and plan.redefines. part must have the objects of the plan. The
// error may have obstacles.
func (r *review) planTriggers(ctx context.Context, part *reshardv1.Movement, plan *objectPlan) error {
	if !convertsTriggers(r.whole) || !hasTrigger(part.GetObjects()) {
		return nil
	}
	database := move.TargetDatabase(part)
	if r.compile != nil && !IsExternal(part.GetTargets()[0]) {
		vschemas, err := r.compile()
		if err != nil {
			return err
		}
		db := vschemas.Database(database)
		plan.redefines = db != nil && db.Sharded
	}
	var inertTables []string
	if plan.redefines {
		schema, _, err := r.targetSchema(ctx, part)
		if err != nil {
			return err
		}
		inertTables = schema.InertTables(database)
	}
	var errs []error
	plan.triggers = map[*stored.Object]*stored.Object{}
	for _, o := range plan.Objects {
		if o.GetKind() != stored.Trigger {
			continue
		}
		converted := stored.WithOriginalBody(o)
		ok := !stored.IsInert(converted)
		if ok && slices.Contains(inertTables, o.GetTable()) {
			converted, ok = stored.WithInertBody(converted)
		}
		if !ok {
			errs = append(errs, preflight.Obstacle(stored.Describe(o),
				"its definition cannot be parsed, or has the reserved label pelorus_gateway", "create it again"))
		}
		plan.triggers[o] = converted
	}
	return errors.Join(errs...)
}

// redefineTargets makes the gateways read the triggers that the targets have just got, before they
// write there. With an older catalog, a gateway would leave an inert trigger to the server.
func (j *Job) redefineTargets(ctx context.Context, w *run.Work, m *reshardv1.Movement, plans objectPlans) error {
	var changes []gatewayfence.Change
	for _, part := range move.Parts(m) {
		plan := plans[move.SourceDatabase(part)]
		if plan == nil || !plan.redefines || w.Dry() {
			continue
		}
		closed := &topov1.Redefinition{Workflow: &j.ID, AllWrites: new(true)}
		hasInert := false
		for _, o := range plan.triggers {
			closed.Tables = append(closed.Tables, o.GetTable())
			hasInert = hasInert || stored.IsInert(o)
		}
		slices.Sort(closed.Tables)
		closed.Tables = slices.Compact(closed.Tables)
		if err := j.Topo.Redefine(ctx, move.TargetDatabase(part), closed, w.Fence()...); err != nil {
			return err
		}
		w.Progress()
		if hasInert {
			changes = append(changes, gatewayfence.Change{Database: move.TargetDatabase(part)})
		}
	}
	if len(changes) == 0 || j.CutoverFence == nil {
		return nil
	}
	// The routing arrives through another watch than the vschema, so a gateway could see it first.
	defer w.Progress()
	fence := *j.CutoverFence
	fence.Act = w.Act
	return fence.Require(ctx, changes...)
}

// stopsStreamsEarly reports whether a cutover must stop the streams before it changes the routing.
func stopsStreamsEarly(m *reshardv1.Movement) bool {
	// Only a reshard makes its sources read-only. Any other source can still run a TRUNCATE, which
	// a stream would repeat on a target that already takes the application's writes.
	mayGetLateDDL := move.MovesObjects(m) && !move.Reshards(m)
	// A stream would fire the triggers for rows that already include their effects.
	return mayGetLateDDL || hasTriggers(m)
}

// mayHaveTargetTriggers reports whether a movement's targets may have the triggers of its tables.
func mayHaveTargetTriggers(m *reshardv1.Movement) bool {
	return hasTriggers(m) && m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_STOPPED
}

// catchUpAndInstall runs catchUp, and reads the objects of the sources meanwhile. It then installs
// them. Reverse replication ignores the statements that this adds to the targets' binlogs.
// Of the further databases, it reads only those in changed.
func (j *Job) catchUpAndInstall(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, changed databaseSet, catchUp func() error,
) error {
	if !move.MovesObjects(m) {
		return catchUp()
	}
	var plan *objectPlan
	var g errgroup.Group
	g.Go(func() (err error) {
		plan, err = j.newReview(ctx, m).planObjects(ctx, m)
		return err
	})
	if err := errors.Join(catchUp(), g.Wait()); err != nil {
		return err
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	revision := j.stopRevision
	err := j.installTriggers(ctx, w, m, plan, changed)
	if err == nil && j.stopRevision != revision { // it may have recorded new sequences
		m, _, err = j.Movement(ctx)
	}
	if err != nil {
		return err
	}
	// This comes last, so that the sources have the least time to hand out further values.
	if err := j.advanceServerSequences(ctx, m); err != nil {
		j.stoppedWrites = false // another attempt must start over, with the streams running
		return err
	}
	return nil
}

// installTriggers prepares the targets for application writes. Writes on the sources must be
// stopped, and the streams must have caught up. It also copies the other objects, if they have
// changed since copyObjects.
func (j *Job) installTriggers(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, plan *objectPlan, changed databaseSet,
) error {
	main := move.SourceDatabase(m)
	copied := j.copiedObjects[main]
	sameObjects := copied != nil &&
		slices.EqualFunc(copied.Objects, plan.Objects, func(a, b *stored.Object) bool { return proto.Equal(a, b) })
	unchanged := sameObjects && len(plan.Obstacles) == 0
	changed = j.withExpiringEvents(m, j.withUncopied(m, changed))
	if unchanged && changed.isEmpty() && !stopsStreamsEarly(m) {
		return nil
	}
	m = proto.CloneOf(m)
	r := j.newReview(ctx, m)
	further := changed.furtherParts(m)
	reviewed, errs, err := r.all(ctx, further, nil)
	if err != nil {
		return err
	}
	if !unchanged {
		errs = append(errs, r.checkObjects(ctx, m, plan))
		reviewed[main] = plan
	}
	if err := preflight.Report(errs...); err != nil {
		return err
	}
	plans := objectPlans{}
	maps.Copy(plans, j.copiedObjects)
	maps.Copy(plans, reviewed)
	if stopsStreamsEarly(m) {
		m.State = reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum()
	}
	stopped := j.stoppedWrites
	j.stoppedWrites = false // another attempt must start over, with the streams running
	// The write is conditional on stopRevision, so it fails if an agent has removed a write block.
	revision, err := j.saveObjects(ctx, w, m, j.stopRevision)
	if err != nil {
		return err
	}
	j.stopRevision = revision
	if err := j.syncDatabases(ctx, m, revision, further); err != nil {
		return err
	}
	write, err := j.objectWriter(ctx, m, revision, plans, func(part *reshardv1.Movement, kind string) bool {
		if kind == stored.Trigger {
			return hasTrigger(part.GetObjects())
		}
		return reviewed[move.SourceDatabase(part)] != nil
	})
	if err != nil {
		return err
	}
	err = j.Each(ctx, w, m.GetTargets(), "stop the streams and create triggers",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			// The agents may not have seen the new state yet.
			if stopsStreamsEarly(m) {
				if err := forEachStream(ctx, conn, m, applier.StopStream); err != nil {
					return err
				}
			}
			return write(ctx, at, p, conn)
		})
	if err != nil {
		return err
	}
	if err := j.redefineTargets(ctx, w, m, plans); err != nil {
		return err
	}
	j.stoppedWrites = stopped
	return w.Point("triggers created")
}

// dropTargetTriggers must precede every start of the streams. It first rewrites the movement, which
// makes the agents refuse delayed requests to create triggers.
func (j *Job) dropTargetTriggers(ctx context.Context, w *run.Work) error {
	m, revision, err := j.Movement(ctx)
	if !mayHaveTargetTriggers(m) || err != nil || w.Dry() {
		return err
	}
	if revision, err = j.Topo.PutMovement(ctx, m, revision, w.Fence()...); err != nil {
		return err
	}
	parts := partsWithTriggers(m)
	dropAll := func(part *reshardv1.Movement) *tabletv1.ApplyObjectsRequest {
		return &tabletv1.ApplyObjectsRequest{TriggerTables: TableNames(part)}
	}
	return j.Each(shards.WithProgress(ctx, w.Progress), w, m.GetTargets(),
		"drop the triggers on the shards that receive the streams",
		func(ctx context.Context, at int, p *shards.Primary, _ *client.Conn) error {
			requests := requestsFor(parts, (*reshardv1.Movement).GetTargets, m.GetTargets()[at], dropAll)
			for attempt := 1; ; attempt++ { // a reshard's old primary is about to become writable
				err := j.applyObjects(ctx, p, revision, requests)
				if connect.CodeOf(err) != connect.CodeUnavailable || attempt == writablePolls ||
					retry.Sleep(ctx, 10*pollInterval) != nil {
					return err
				}
			}
		})
}

func partsWithTriggers(m *reshardv1.Movement) []*reshardv1.Movement {
	return slices.DeleteFunc(move.Parts(m),
		func(part *reshardv1.Movement) bool { return !hasTrigger(part.GetObjects()) })
}

// restartStreams undoes installTriggers, if it has stopped the streams.
func (j *Job) restartStreams(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	wereStopped := m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_STOPPED && stopsStreamsEarly(m)
	if !wereStopped || err != nil || w.Dry() {
		return err
	}
	return j.startStreams(ctx, w)
}

// restartAfterRollback is restartStreams for a rollback, which must not wait for a target. The
// streams then stay stopped until they are resumed.
func (j *Job) restartAfterRollback(ctx context.Context, w *run.Work) error {
	limited, cancel := j.Topo.WithTimeout(ctx, restartTimeout, 12)
	defer cancel()
	if err := j.restartStreams(limited, w); err != nil {
		w.Warn("the streams are stopped until they are resumed: " + err.Error())
	}
	return context.Cause(ctx)
}

// restoreTriggers gives the old tables their triggers back, for a complete that keeps them. The
// streams must be stopped.
func (j *Job) restoreTriggers(ctx context.Context, w *run.Work) error {
	m, revision, err := j.Movement(ctx)
	if !mayHaveTargetTriggers(m) || err != nil {
		return err
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	r := j.newReview(ctx, m)
	plans := objectPlans{}
	for _, part := range partsWithTriggers(m) {
		plan, err := r.planObjects(ctx, part)
		if err != nil {
			return err
		}
		isOther := func(o *stored.Object) bool { return o.GetKind() != stored.Trigger }
		triggers := slices.DeleteFunc(slices.Clone(plan.Objects), isOther)
		err = preflight.Report(r.vouchFor(ctx, part, triggers), r.planTriggers(ctx, part, plan))
		if err != nil {
			return err
		}
		plans[move.SourceDatabase(part)] = plan
		w.Progress()
	}
	write, err := j.objectWriter(ctx, m, revision, plans,
		func(_ *reshardv1.Movement, kind string) bool { return kind == stored.Trigger })
	if err != nil {
		return err
	}
	if err := j.Cleanup(ctx, w, m.GetTargets(), "restore the triggers of the old tables", write); err != nil {
		return err
	}
	return j.redefineTargets(ctx, w, m, plans)
}

// CheckEvents refuses a cutover with write blocks while an event may run DDL on the sources. The
// events run there until HandEventsOver. A write block would not stop their DDL, and a table that
// they create anew would take writes that no stream carries.
func (j *Job) CheckEvents(ctx context.Context, w *run.Work) error {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil {
		return err
	}
	for _, part := range move.Parts(m) {
		plan, err := j.newReview(ctx, m).planObjects(ctx, part)
		if err != nil {
			return err
		}
		names := stored.EventsWithDDL(plan.Objects, part.GetSources()[0].GetDatabase())
		if err := refuseEvents(names, move.SourceDatabase(part)); err != nil {
			return err
		}
		if err := j.checkStayingEvents(ctx, part); err != nil {
			return err
		}
		w.Progress()
	}
	return nil
}

// checkStayingEvents is CheckEvents for the events of a part's servers that do not move with it.
func (j *Job) checkStayingEvents(ctx context.Context, part *reshardv1.Movement) error {
	sources := part.GetSources()
	// The import's account need not see other databases. Their events count as direct clients.
	if IsExternal(sources[0]) {
		return nil
	}
	moved := sources[0].GetDatabase()
	candidates, err := j.queryEach(ctx, sources, databasesWithEventsSQL(moved))
	if err != nil {
		return err
	}
	find := j.Finder(len(sources))
	return cmp.Or(shards.ForEach(ctx, len(sources), func(i int) error {
		for _, row := range candidates[i] {
			database := row[0]
			e := &reshardv1.MovementEnd{Keyspace: sources[i].Keyspace, Shard: sources[i].Shard, Database: &database}
			all, err := j.readAllObjects(ctx, find, e)
			if err != nil {
				return err
			}
			names := stored.EventsWithDDLOn(all.GetObjects(), database, moved, TableNames(part))
			if err := refuseEvents(names, database); err != nil {
				return err
			}
		}
		return nil
	})...)
}

// databasesWithEventsSQL lists the databases whose events may reach the given one. A server can
// have thousands of others with events, which would take too long to read.
func databasesWithEventsSQL(database string) string {
	has := func(column string) string {
		return "LOCATE(CAST(" + value.String(strings.ToLower(database)) + " AS BINARY), CAST(LOWER(" + column +
			") AS BINARY))"
	}
	return "SELECT event_schema FROM information_schema.events WHERE event_schema = " + value.String(database) +
		" OR " + has("event_definition") + " UNION SELECT routine_schema FROM information_schema.routines WHERE " +
		has("routine_definition") + " AND routine_schema IN (SELECT event_schema FROM information_schema.events)" +
		" ORDER BY 1"
}

// refuseEvents returns nil if there are no names.
func refuseEvents(names []string, database string) error {
	if len(names) == 0 {
		return nil
	}
	return run.Refused("event %s of database %s may run DDL or dynamic SQL during the switch, which would "+
		"lose its effect; run ALTER EVENT ... DISABLE, let a running execution end, switch traffic, and "+
		"enable the event again", prose.List(names, maxListedEvents), database)
}
