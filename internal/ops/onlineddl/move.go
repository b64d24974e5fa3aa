package onlineddl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file and the others named move* change the placement of tables. A movement fills the shadow
// tables in place of this package's streams. See docs/design/placement.md.

// Values of factMethod for a change of placement. With methodNone, the table has it already.
const methodMove, methodNone = "move", "none"

const (
	// factRoutes is the routes in JSON. A revert does not exchange their placements.
	factRoutes = "routes"
	// factVerified is the copyVersion that has been verified.
	factVerified = "verified copy"
)

// cleanupAttempts is how often a cleanup step tries a shard before it goes on without it.
const cleanupAttempts = 4

// mover holds the state of one operation of a migration that changes a placement.
type mover struct {
	*job
	statement *ddl.Alter
	database  string
	// reverts is true if the operation moves the table back.
	reverts bool
	// cutsOver is true in the cutover step, whose lock the moves of other tables need too.
	cutsOver bool
	// leaders is the result of shadow.FindLeaders during the cutover step, and otherwise nil.
	leaders []int
	// spreads is true if the check has found a compact database. Only a dry run uses it.
	spreads bool
	// inert is placement.Change.Inert, for a dry run.
	inert []string
}

// movesTable returns the statement of a spec if it changes a placement, and otherwise nil.
func movesTable(spec *migrationv1.Spec) *ddl.Alter {
	statement, err := ddl.ParseAlter(spec.GetSql(), ddl.ModeOf(spec.GetSqlMode(), ""))
	if err != nil || !statement.Moves {
		return nil
	}
	return statement
}

func newMover(j *job, statement *ddl.Alter, operation string) *mover {
	m := &mover{job: j, statement: statement, database: j.spec.GetKeyspace(), reverts: operation == Revert}
	j.Adapter = movement.ShadowAdapter{Job: j.Job, CheckDefinition: m.checkDefinition}
	return m
}

// operation returns an operation that job.operation has found possible in the workflow's stage.
func (m *mover) operation(w *workflowv1.Workflow, name string) run.Operation {
	op := run.Operation{
		Steps: slices.Concat(m.prepareSteps(), m.copySteps(), m.switchSteps()), NextStage: Switched,
		CancelHint: "wait for the cutover to finish, and run `pelorus workflow reverse-traffic " + m.ID + "`",
	}
	switch isPostponed := w.GetStage() == Ready; {
	case name == run.FirstOperation && m.spec.GetPostpone():
		return run.Operation{Steps: slices.Concat(m.prepareSteps(), m.copySteps()), NextStage: Ready}
	case name == CutOver && isPostponed:
		op.Steps = slices.Concat(m.copySteps(), m.switchSteps())
	case name == Revert:
		op.NextStage = Reverted
		op.CancelHint = "wait for the revert to finish"
	case name == run.CancelOperation && isPostponed:
		return run.Operation{Steps: m.cleanupSteps(), Cancels: true}
	case name == Complete, name == run.CancelOperation:
		// The cutover has left nothing but the workflow's claim.
		end := run.Step{
			Step: workflow.Step{Name: "end", Changes: "ends the revert window", ReadOnly: true},
			Do:   func(context.Context, *run.Work) error { return nil },
		}
		return run.Operation{Steps: []run.Step{end}, Cancels: name != Complete}
	}
	return op
}

// stepFunc is the type of run.Step.Do and Undo.
type stepFunc = func(context.Context, *run.Work) error

// ifMoving skips do in a dry run, and if the table has its placement already.
func ifMoving(do stepFunc) stepFunc {
	return func(ctx context.Context, w *run.Work) error {
		if method, _ := w.Facts().Text(factMethod); w.Dry() || method == methodNone {
			return nil
		}
		return do(ctx, w)
	}
}

// keyLocks returns the lock under which foreign keys are converted and cutovers are decided. Each
// of those is planned from the state that the others change. Keys never join two keyspaces.
func (m *mover) keyLocks() []string {
	keyspace, _, _ := strings.Cut(m.ID, ".")
	return []string{"placements/" + keyspace}
}

func (m *mover) prepareSteps() []run.Step {
	spread := m.spreadStep()
	spread.Do = ifMoving(spread.Do)
	inert := m.inertStep(m.tablesToHandOver)
	inert.Do = ifMoving(inert.Do)
	return []run.Step{{
		Step: workflow.Step{Name: "check", Changes: "checks that the table can be moved", ReadOnly: true, Tries: 2},
		Do:   m.check, Observes: true,
	}, spread, inert, {
		Step: workflow.Step{
			Name: "convert foreign keys", Tries: maxAttempts,
			Changes: "lets the gateways enforce the foreign keys that the move takes from the servers",
		},
		Locks: m.keyLocks(),
		Do: ifMoving(func(ctx context.Context, w *run.Work) error {
			_, err := m.holdKeys(ctx, w)
			return err
		}),
		Undo: ifMoving(m.releaseKeys),
	}, {
		Step: workflow.Step{Name: "register", Changes: "registers the change in the topology", Tries: maxAttempts},
		Do:   ifMoving(m.register), Undo: ifMoving(m.remove),
	}, {
		Step: workflow.Step{
			Name: "create shadow tables", Changes: "creates an empty copy of the table on each shard",
			Tries: manyAttempts,
		},
		Do: ifMoving(m.createShadows), Undo: undoneByRegister,
	}}
}

func (m *mover) copySteps() []run.Step {
	return []run.Step{{
		Step: workflow.Step{Name: "copy", Changes: "copies each row to its new shard", Tries: manyAttempts},
		Do:   ifMoving(m.copyRows), Undo: undoneByRegister,
	}, {
		Step: workflow.Step{Name: "verify", Changes: "compares all rows with their copies", Tries: manyAttempts},
		Do: ifMoving(func(ctx context.Context, w *run.Work) error {
			return m.verify(ctx, w, !m.args.GetUnverified())
		}),
		Undo: undoneByRegister,
	}}
}

func (m *mover) switchSteps() []run.Step {
	return slices.Concat([]run.Step{{
		// The step is not urgent, because an attempt that is not decided unblocks the table.
		Step: workflow.Step{
			Name: "cut over", Changes: "blocks writes briefly, stores the new vschema and swaps the tables",
			Tries: manyAttempts, NoReturn: "the vschema has the table's other placement",
		},
		Locks: m.keyLocks(), Do: ifMoving(m.cutOver), Done: m.isDecided,
	}, {
		Step: workflow.Step{
			Name: "finish cutover", Changes: "swaps the tables on the shards that the cutover could not reach",
			Tries: manyAttempts, Urgent: true,
		},
		Do: ifMoving(m.finishCutover),
	}}, m.cleanupSteps(), []run.Step{{
		Step: workflow.Step{
			Name: "restore names", Changes: "gives the CHECK constraints their names back", Tries: manyAttempts,
		},
		Do: ifMoving(m.restoreCheckNames),
	}, {
		Step: workflow.Step{
			Name: "replace indexes", Changes: "drops the old global indexes and builds the new ones",
			Tries: manyAttempts,
		},
		Do: ifMoving(m.replaceIndexes),
	}, m.returnStep()}) // also if nothing moves, so that repeating a statement returns the triggers
}

func (m *mover) cleanupSteps() []run.Step {
	return []run.Step{{
		Step: workflow.Step{
			Name: "drop shadow tables", Changes: "stops the streams and drops the table that does not serve",
			Tries: manyAttempts,
		},
		Do: ifMoving(m.remove),
	}, {
		Step: workflow.Step{
			Name: "restore foreign keys", Changes: "returns to the servers the foreign keys that they can enforce",
			Tries: manyAttempts,
		},
		Locks: m.keyLocks(), Do: ifMoving(m.releaseKeys),
	}}
}

// route is what an operation does to one table.
type route struct {
	// Table is spelled as on the servers. SQL is the submitted statement without its other tables.
	Table, SQL string
	From, To   placement.Target
}

// routes has the tables of one cutover. It omits those that had their placement already.
type routes []route

// routesIn returns the routes that the first check has recorded.
func routesIn(facts workflow.Facts) (all routes, _ error) {
	data, _ := facts.Data(factRoutes)
	if err := json.Unmarshal(data, &all); err != nil {
		return nil, run.Permanent(fmt.Errorf("read the placements of the migration: %w", err))
	}
	return all, nil
}

// routesOf is routesIn in the direction of the operation.
func (m *mover) routesOf(w *run.Work) (routes, error) {
	all, err := routesIn(w.Facts())
	for i, r := range all {
		if m.reverts {
			all[i].From, all[i].To = r.To, r.From
		}
	}
	return all, err
}

func (all routes) goals() (goals []placement.Goal) {
	for _, r := range all {
		goals = append(goals, placement.Goal{Table: r.Table, Target: r.To})
	}
	return goals
}

func (all routes) tables() (names []string) {
	for _, r := range all {
		names = append(names, r.Table)
	}
	return names
}

// addTables makes c, which has the ID of a workflow's change, move the tables of some routes.
func addTables(c shadow.Change, all routes) {
	c.Table = &all[0].Table
	c.Sql = &all[0].SQL
	c.Move = new(migrationv1.Move)
	for _, r := range all[1:] {
		c.Move.Further = append(c.Move.Further,
			&migrationv1.FurtherTable{Id: new(changeID(c.GetId() + r.Table)), Table: &r.Table, Sql: &r.SQL})
	}
}

// register stores the change and its movement. The streams do not exist yet.
func (m *mover) register(ctx context.Context, w *run.Work) error {
	all, err := m.routesOf(w)
	if err != nil {
		return err
	}
	s, err := m.readSchema(ctx)
	if err != nil {
		return err
	}
	change, err := m.planHold(s, all)
	if err != nil {
		return err
	}
	for i, moved := range change.Moves {
		if m.reverts { // change feeds report this statement
			clause := cmp.Or(placement.Clause(s.Catalog, moved.To), "SHARD BY NONE")
			all[i].SQL = "ALTER TABLE " + value.Ident(all[i].Table) + " " + clause
		}
	}
	c, planned, err := m.planRecords(ctx, all, change)
	if err != nil {
		return preflight.Report(err)
	}
	current, _, err := m.Topo.Workflow(ctx, m.ID)
	if err != nil {
		return err
	}
	// No stream of an earlier operation may pass for one of these. An even generation would stand
	// for reverse replication.
	planned.Generation = new(2*uint32(current.GetOperation().GetNumber()) - 1)

	// An earlier attempt may have created either record.
	if _, _, err = m.Topo.SchemaChange(ctx, m.ID); errors.Is(err, topo.ErrNotFound) {
		err = m.Topo.CreateSchemaChange(ctx, c.SchemaChange, w.Fence()...)
	}
	if err != nil {
		return err
	}
	if _, _, err = m.Topo.Movement(ctx, m.ID); errors.Is(err, topo.ErrNotFound) {
		err = m.Topo.CreateMovement(ctx, planned, w.Fence()...)
	}
	return err
}

// records reads the change and its movement.
func (m *mover) records(ctx context.Context) (c shadow.Change, _ *reshardv1.Movement, revision int64, err error) {
	if c, err = m.change(ctx); err != nil {
		return c, nil, 0, err
	}
	stored, revision, err := m.Topo.Movement(ctx, m.ID)
	if errors.Is(err, topo.ErrNotFound) {
		err = run.Permanent(err)
	}
	return c, stored, revision, err
}

// eachLocked calls fn for all shards concurrently, each with the locks of the change.
func (j *job) eachLocked(ctx context.Context, c shadow.Change, fn func(shadow.Group) error) error {
	return forEach(c.GetShards(), func(_ int, shard string) error {
		server, _, err := j.lock(ctx, c, shard)
		if err != nil {
			return onShard(shard, err)
		}
		defer server.Conn.Close()
		group, err := server.LockGroup(ctx, agentTimeout, nil, nil)
		if err == nil {
			err = permanent(fn(group))
		}
		return onShard(shard, err)
	})
}

// createShadows creates the shadow tables. A shard that will have no rows gets one too, because
// swapping it in is what removes the shard's old rows.
func (m *mover) createShadows(ctx context.Context, w *run.Work) error {
	c, stored, _, err := m.records(ctx)
	if err != nil {
		return err
	}
	if c.GetMove().GetDigest() == "" {
		// It is read first, so that a change during the creation fails the cutover.
		digest, err := m.digest(ctx, c, stored)
		if err != nil {
			return err
		}
		if err := m.eachLocked(ctx, c, func(group shadow.Group) error {
			// A shard that was down at the end of the previous operation still has its streams.
			if err := m.DropStreams(ctx, group[0].Conn); err != nil {
				return err
			}
			return group.Each(ctx, (*shadow.Cutover).CreateCopy)
		}); err != nil {
			return err
		}
		if err := m.update(ctx, w, func(record *migrationv1.SchemaChange) error {
			record.Move.Digest = &digest
			return nil
		}); err != nil {
			return err
		}
	}
	if err := m.recordCheckNames(ctx, w, c, stored); err != nil {
		return err
	}
	return w.Set(factMethod, workflow.Text(methodMove))
}

// digest returns the current value of Move.digest.
func (m *mover) digest(ctx context.Context, c shadow.Change, stored *reshardv1.Movement) (digest string, err error) {
	err = m.OnPrimary(ctx, stored.GetSources()[0], func(_ *shards.Primary, conn *client.Conn) (err error) {
		digest, err = shadow.StructureDigest(ctx, conn, c)
		return err
	})
	return digest, err
}

// checkDefinition returns a permanent error if the table has been altered since its shadow tables
// were created.
func (m *mover) checkDefinition(ctx context.Context) error {
	c, stored, _, err := m.records(ctx)
	if err != nil {
		return err
	}
	digest, err := m.digest(ctx, c, stored)
	return checkDigest(c, digest, err)
}

// checkDigest judges the results of shadow.StructureDigest.
func checkDigest(c shadow.Change, digest string, readErr error) error {
	isDropped := errno.Is(readErr, errno.NoSuchTable)
	if isDropped || readErr == nil && digest != c.GetMove().GetDigest() {
		return run.Refused("table %s was altered or dropped during its move; repeat the statement", anyOf(c.Tables()))
	}
	return readErr
}

// anyOf names tables in an error that concerns at least one of them.
func anyOf(tables []string) string { return strings.Join(tables, " or ") }

// copyRows returns when the shadow tables have all rows. Empty tables get no streams.
func (m *mover) copyRows(ctx context.Context, w *run.Work) error {
	c, stored, _, err := m.records(ctx)
	if err != nil {
		return err
	}
	if !c.GetMove().GetStreaming() {
		// The tables may have been emptied since an earlier attempt has deferred their indexes.
		var needsStreams atomic.Bool
		needsStreams.Store(move.DefersIndexes(stored))
		if err := m.Each(ctx, w, stored.GetSources(), "look for rows",
			func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
				found, err := shadow.HasRows(ctx, conn, c)
				needsStreams.CompareAndSwap(false, found)
				return err
			}); err != nil || !needsStreams.Load() {
			return err
		}
		if err := m.DeferShadowIndexes(ctx, w, stored); err != nil {
			return err
		}
		if err := m.startStreams(ctx, w); err != nil {
			return err
		}
	}
	return m.awaitCopy(ctx, w)
}

func (m *mover) startStreams(ctx context.Context, w *run.Work) error {
	if err := m.StartCopy(ctx, w); err != nil {
		return err
	}
	return m.update(ctx, w, func(record *migrationv1.SchemaChange) error {
		record.Move.Streaming = new(true)
		return nil
	})
}

// awaitCopy waits until the streams have copied all rows, or one has failed. It outlasts failovers
// and pauses.
func (m *mover) awaitCopy(ctx context.Context, w *run.Work) error {
	for start := time.Now(); ; {
		isRunning, err := m.deps.syncStreams(ctx, m.ID, w.Fence()...)
		if err != nil {
			return err
		}
		if !isRunning && m.cutsOver {
			return errPaused // the lock is free until the next attempt
		}
		if isRunning {
			// Other errors are part of the workflow's condition, as is a stream that does not
			// advance.
			if copied, err := m.IsCopied(ctx, w); copied || run.IsPermanent(err) {
				return m.explainRows(err)
			}
		}
		w.Progress()
		// A client may be waiting, so the pause is a small part of the time so far.
		if err := retry.Sleep(ctx, min(max(time.Since(start)/8, minPollInterval), 2*maxPollInterval)); err != nil {
			return err
		}
	}
}

// syncStreams gives a migration's movement the state that its record asks for.
func (d Deps) syncStreams(ctx context.Context, id string, conds ...topo.Cmp) (isRunning bool, _ error) {
	err := d.Topo.UpdateMovement(ctx, id, func(stored *reshardv1.Movement) (bool, error) {
		// The decision writes the movement too, so it cannot come between this read and the write.
		c, _, err := d.Topo.SchemaChange(ctx, id)
		if err != nil {
			return false, err
		}
		isRunning = c.GetMove().GetStreaming() && !c.GetPaused() && !c.GetDecided()
		state := reshardv1.MovementState_MOVEMENT_STATE_STOPPED
		if isRunning {
			state = reshardv1.MovementState_MOVEMENT_STATE_RUNNING
		}
		changes := stored.GetState() != state
		stored.State = &state
		return changes, nil
	}, conds...)
	return isRunning, err
}

// copyVersion identifies the rows of the shadow tables. It changes when they are copied again.
func copyVersion(stored *reshardv1.Movement) string {
	return fmt.Sprintf("%d.%d", stored.GetGeneration(), stored.GetRecopies())
}

// verify compares the shadow tables with the table. Unless again is true, it trusts an earlier
// comparison of the same copy.
func (m *mover) verify(ctx context.Context, w *run.Work, again bool) error {
	c, err := m.change(ctx)
	if err != nil || !c.GetMove().GetStreaming() {
		return err
	}
	if err := m.awaitCopy(ctx, w); err != nil {
		return err
	}
	_, stored, _, err := m.records(ctx)
	if verified, _ := w.Facts().Text(factVerified); err != nil || verified == copyVersion(stored) && !again {
		return err
	}
	if err := w.Set(factVerified, workflow.Text("")); err != nil {
		return err
	}
	failure := m.VerifyCopy(ctx, w)
	if c, stored, _, err = m.records(ctx); err != nil {
		return err
	}
	switch {
	case failure != nil && c.GetPaused(): // stopped streams are no reason to give up
		return errPaused
	case run.IsPermanent(failure) && errcode.Has(failure, errcode.RefusedByState):
		return run.Permanent(errcode.Wrap(errcode.RowsDoNotFit, failure, anyOf(c.Tables())))
	case failure != nil:
		return m.explainRows(failure)
	}
	return w.Set(factVerified, workflow.Text(copyVersion(stored)))
}

// explainRows makes an error permanent if it shows that two rows cannot be on one shard.
func (m *mover) explainRows(err error) error {
	if !errno.Is(err, errno.DuplicateEntry) {
		return err
	}
	return run.Permanent(errcode.Wrap(errcode.RowsDoNotFit, err, anyOf(m.statement.Tables())))
}

// remove deletes the records, which stops the streams, and then all that the move has left on the
// servers.
func (m *mover) remove(ctx context.Context, w *run.Work) error {
	if err := m.CompleteKeptShadows(ctx, w); err != nil {
		return err
	}
	stored, revision, err := m.Movement(ctx)
	if err == nil && stored != nil {
		err = m.Topo.DeleteMovement(ctx, m.ID, revision, w.Fence()...)
	}
	if err != nil {
		return err
	}
	all, err := m.routesOf(w)
	if err != nil {
		return err
	}
	return m.removeWith(ctx, w, func(ctx context.Context, server *shadow.Cutover) error {
		if err := m.DropStreams(ctx, server.Conn); err != nil {
			return err
		}
		// The record is gone, so the routes must tell which helper tables there are.
		first := *server
		first.Change = m.helperTables(server.GetKeyspace(), server.GetDatabase())
		addTables(first.Change, all)
		group, err := first.LockGroup(ctx, agentTimeout, nil, nil)
		if err != nil {
			return err
		}
		return group[1:].Each(ctx, (*shadow.Cutover).Remove)
	})
}

// replaceIndexes drops the global indexes that point to the old shards, and has new ones built.
// Gateways have used neither since the cutover, and check unique keys on all shards meanwhile.
func (m *mover) replaceIndexes(ctx context.Context, w *run.Work) error {
	all, err := m.routesOf(w)
	if err != nil {
		return err
	}
	// This must not be left for later: after a revert, they would be used with entries missing.
	for _, r := range all {
		if len(r.From.Columns) == 0 {
			continue
		}
		if err := m.deps.Schemas.DropSurplusIndexes(ctx, m.database, r.Table); err != nil {
			return err
		}
	}
	for _, r := range all {
		if d, err := m.deps.resolve(ctx, m.database); err == nil && len(r.To.Columns) > 0 {
			m.buildIndexes(ctx, w, m.database, r.Table, shardNames(d))
		}
		m.deps.awaitReplicas(ctx, m.database, r.Table)
	}
	return nil
}
