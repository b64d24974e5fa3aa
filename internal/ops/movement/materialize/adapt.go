package materialize

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Job implements movement.AdaptingKind.
func (k kind) Job(w *workflowv1.Workflow) (*movement.Job, error) {
	spec := new(reshardv1.MaterializeSpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return nil, err
	}
	v, err := parseView(spec.GetQuery())
	return k.newJob(w, spec, v).Job, err
}

func (k kind) newJob(w *workflowv1.Workflow, spec *reshardv1.MaterializeSpec, v *view) *job {
	j := &job{
		Job:  &movement.Job{Deps: k.Deps, ID: w.GetId(), EarlyIndexes: true, RequireNewTables: true},
		spec: spec, view: v,
	}
	j.CreatedAt = w.GetCreatedAt().AsTime()
	j.Switcher, j.Adapter, j.ExtraCleanupTables = j, j, j.extraCleanupTables
	return j
}

// rebuiltResult and replacedResult return the names of the result while it is rebuilt, and of the
// previous result until it is dropped.
func (j *job) rebuiltResult() string  { return movement.HelperName("result", j.ID) }
func (j *job) replacedResult() string { return movement.HelperName("stale", j.ID) }

// rebuiltCopy takes the place of rebuiltResult for the further copies of a reference table. A
// merged binlog has the rows of rebuiltResult, and its consumers need each row once.
func (j *job) rebuiltCopy() string { return movement.HelperName("trial", j.ID) + "_result" }

// rebuiltOn returns the table in which a target rebuilds the result.
func (j *job) rebuiltOn(target int, t *reshardv1.MovedTable) string {
	if target > 0 && t.GetOnTargets() == nil {
		return j.rebuiltCopy()
	}
	return j.rebuiltResult()
}

// servingEnds returns the serving shards of the database of e.
func (j *job) servingEnds(ctx context.Context, e *reshardv1.MovementEnd) ([]*reshardv1.MovementEnd, error) {
	db, err := j.Resolve(ctx, move.DatabaseOf(e))
	if err != nil {
		return nil, err
	}
	if len(db.Shards) == 0 {
		return nil, fmt.Errorf("database %s has no serving shards", db.Name)
	}
	return db.Ends(db.Shards), nil
}

func sameShards(a, b []*reshardv1.MovementEnd) bool {
	return slices.Equal(slices.Sorted(slices.Values(movement.ShardNames(a))),
		slices.Sorted(slices.Values(movement.ShardNames(b))))
}

// resharded returns the movement with the shards that serve now, or nil if they have not changed.
// The next stream generation keeps the direction. Its table is suspended.
func (j *job) resharded(ctx context.Context, m *reshardv1.Movement) (*reshardv1.Movement, error) {
	sources, err := j.servingEnds(ctx, m.GetSources()[0])
	if err != nil {
		return nil, err
	}
	targets, err := j.servingEnds(ctx, m.GetTargets()[0])
	if err != nil || sameShards(sources, m.GetSources()) && sameShards(targets, m.GetTargets()) {
		return nil, err
	}
	next := proto.CloneOf(m)
	keyspace := sources[0].GetKeyspace()
	newTargets := !sameShards(targets, m.GetTargets())
	if newTargets {
		keyspace = targets[0].GetKeyspace()
	}
	// An even generation would count as reverse replication.
	next.Sources, next.Targets, next.Generation, next.Recopies = sources, targets, new(m.GetGeneration()+2), nil
	next.Tables[0].Recopy = &reshardv1.Recopy{
		Reason: new("keyspace " + keyspace + " was resharded"), Preparing: new(true),
		Rebuilds: new(newTargets || m.GetTables()[0].GetRecopy().GetRebuilds()),
	}
	return next, nil
}

// Outdated implements movement.Adapter.
func (j *job) Outdated(ctx context.Context, m *reshardv1.Movement) (bool, error) {
	next, err := j.resharded(ctx, m)
	recopy := m.GetTables()[0].GetRecopy()
	running := m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING
	recopying := recopy.GetPreparing() || recopy.GetRebuilds()
	return next != nil || running && recopying, err
}

// Adapt implements movement.Adapter. The result stays readable throughout.
//
// If the staging table still fits the source, the streams copy it again in place, and its triggers
// correct the result. Otherwise they fill a new staging table and a second result table, which
// replaces the result at the end.
func (j *job) Adapt(ctx context.Context, fence []topo.Cmp) error {
	m, err := j.followShards(ctx, fence) // also while paused, so that a cancel finds the tables
	if err != nil || m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return err
	}
	s, err := movement.OpenSessions(ctx, j.Topo, j.Login, m, false)
	if err != nil {
		return err
	}
	defer s.Close()
	stale, err := s.Staleness(ctx)
	if err != nil {
		return err
	}
	t := m.GetTables()[0]
	switch reason := stale.Suspended[t.GetName()]; {
	case t.GetRecopy().GetReplacing(), t.GetRecopy().GetRebuilds() && reason == "" && len(stale.Recopying) == 0:
		return j.replaceResult(ctx, s, fence)
	case reason != "":
		// The Supervisor tries again after other errors. These need the operator, who sees the
		// obstacle.
		if err = j.requestRecopy(ctx, s, fence, reason); !run.IsPermanent(err) && !movement.IsRejected(err) {
			return err
		}
		obstacle := map[string]string{t.GetName(): movement.Cause(err)}
		return j.update(ctx, fence, func(m *reshardv1.Movement) { movement.SetObstacles(m, obstacle) })
	}
	return nil
}

// update applies change to the stored movement.
func (j *job) update(ctx context.Context, fence []topo.Cmp, change func(*reshardv1.Movement)) error {
	return j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
		before := proto.CloneOf(m)
		change(m)
		return !proto.Equal(before, m), nil
	}, fence...)
}

// followShards moves the streams to the serving shards after a reshard, and returns the movement.
// The agents remove the streams of the previous generation.
func (j *job) followShards(ctx context.Context, fence []topo.Cmp) (*reshardv1.Movement, error) {
	m, rev, err := j.Movement(ctx)
	if m == nil || err != nil {
		return nil, err
	}
	next, err := j.resharded(ctx, m)
	if next == nil || err != nil {
		return m, err
	}
	s, err := movement.OpenSessions(ctx, j.Topo, j.Login, next, false)
	if err != nil {
		return nil, err
	}
	defer s.Close()
	// The streams exist before the record names them, so that no agent finds one missing. They skip
	// the copy phase, because the suspended table is copied again.
	for source, from := range s.Sources {
		position, err := tailer.Position(ctx, from)
		if err != nil {
			return nil, err
		}
		id := move.StreamID(next, source)
		for _, to := range s.Targets { // an interrupted call may have left an older position
			if err := movement.ExecAll(ctx, to, move.DropStreamSQL(id),
				move.CreateStreamSQL(id, 0, position.String(), copier.CopiedProgress)); err != nil {
				return nil, err
			}
		}
	}
	if _, err := j.Topo.PutMovement(ctx, next, rev, fence...); err != nil {
		return nil, err
	}
	for at, e := range m.GetTargets() {
		if !slices.Contains(movement.ShardNames(next.GetTargets()), e.GetShard()) {
			// The shard may be gone. Otherwise `workflow doctor` reports what remains.
			_ = j.AlterTarget(ctx, m, at, fence, func(conn *client.Conn) error {
				return applier.RemoveTables(ctx, conn, e.GetDatabase(), j.helperTables(), nil)
			})
		}
	}
	return next, nil
}

// helperTables returns all tables of the workflow except the result.
func (j *job) helperTables() []string {
	return []string{
		reserved.StagingTablePrefix + j.spec.GetInto(), j.rebuiltResult(), j.rebuiltCopy(), j.replacedResult(),
	}
}

// requestRecopy prepares the targets for the current definition of the source table and asks the
// streams to copy it. A permanent error is an obstacle.
func (j *job) requestRecopy(ctx context.Context, s *movement.Sessions, fence []topo.Cmp, reason string) error {
	m, old := s.Movement, s.Movement.GetTables()[0]
	d, err := j.ReadDefinition(ctx, s, old)
	if err != nil {
		return err
	}
	if d.Table == nil {
		return run.Permanent(errors.New("the source has no such table"))
	}
	source, err := shards.FindPrimary(ctx, j.Topo, m.GetSources()[0].GetKeyspace(), m.GetSources()[0].GetShard())
	if err != nil {
		return err
	}
	moved, err := j.movedTable(ctx, source, m)
	if err != nil {
		return err
	}
	outdated, err := s.OutdatedTargets(ctx, old, d)
	if err != nil {
		return err
	}
	moved.Recopy = &reshardv1.Recopy{
		Reason: &reason, Preparing: new(true), Rebuilds: new(len(outdated) > 0 || old.GetRecopy().GetRebuilds()),
	}
	// The record keeps the streams away from the staging table before AlterTarget drops it.
	if err := j.update(ctx, fence, func(m *reshardv1.Movement) { m.Tables[0] = moved }); err != nil {
		return err
	}
	for at, e := range m.GetTargets() {
		// An in-place recopy needs only the fence, against the streams from previous shards.
		if err := j.AlterTarget(ctx, m, at, fence, func(conn *client.Conn) error {
			if !moved.GetRecopy().GetRebuilds() {
				return nil
			}
			return j.createEmptyResult(ctx, conn, e.GetDatabase(), j.rebuiltOn(at, moved), d, moved)
		}); err != nil {
			return err
		}
	}
	if moved.GetRecopy().GetRebuilds() {
		if err := j.logEmptyResult(ctx, m); err != nil {
			return err
		}
	}
	return j.update(ctx, fence, func(m *reshardv1.Movement) {
		m.Obstacles = nil
		movement.RequestRecopy(m, m.GetTables()[0], d)
	})
}

// logEmptyResult gives the consumers of a merged binlog the second result table. The statements of
// createEmptyResult are hidden from them, because one target can repeat those without the others.
func (j *job) logEmptyResult(ctx context.Context, m *reshardv1.Movement) error {
	first := m.GetTargets()[0]
	return j.OnPrimary(ctx, first, func(_ *shards.Primary, conn *client.Conn) error {
		create, err := tabledef.ReadDefinition(ctx, conn, first.GetDatabase(), j.rebuiltResult())
		if err != nil {
			return err
		}
		return j.LogNote(ctx, m.GetTargets(), j.rebuiltResult(), ddlnote.Note{
			ID:  j.NoteID(m.GetGeneration(), m.GetRecopies(), create),
			SQL: [][]byte{[]byte("DROP TABLE IF EXISTS " + value.Ident(j.rebuiltResult())), []byte(create)},
		})
	})
}

// createEmptyResult recreates the staging table and connects it to a second, empty result table.
func (j *job) createEmptyResult(
	ctx context.Context, conn *client.Conn, database, name string, d *movement.Definition, t *reshardv1.MovedTable,
) error {
	ddlnote.Hide(conn)
	staging := reserved.StagingTablePrefix + j.spec.GetInto()
	key := d.Table.KeyColumns()
	createSQL, err := j.view.createTableSQL(value.Ident(name), value.Ident(staging), d.Table,
		t.GetOnTargets().GetColumns(), tabledef.IsEncrypted(d.CreateSQL))
	if err != nil {
		return run.Refused("%v", err)
	}
	if err := cmp.Or(applier.RemoveTables(ctx, conn, database, j.helperTables(), nil),
		movement.ExecAll(ctx, conn, d.CreateSQL, createSQL)); err != nil {
		return err
	}
	// Keep the indexes that users have added, unless they no longer fit.
	current, err := tabledef.Normalized(ctx, conn, database, j.spec.GetInto())
	if err != nil {
		return err
	}
	for _, index := range tabledef.PlainIndexes(current) {
		err := movement.ExecAll(ctx, conn, "ALTER TABLE "+value.Ident(name)+" ADD "+index)
		if err != nil && !movement.IsRejected(err) {
			return err
		}
	}
	return movement.ExecAll(ctx, conn, j.view.triggers(database, staging, name, key)...)
}

// replaceResult replaces the result with the rebuilt one on each target. Triggers name their table,
// so they are recreated, and no stream runs meanwhile.
func (j *job) replaceResult(ctx context.Context, s *movement.Sessions, fence []topo.Cmp) error {
	if err := j.update(ctx, fence,
		func(m *reshardv1.Movement) { m.Tables[0].Recopy.Replacing = new(true) }); err != nil {
		return err
	}
	for at := range s.Movement.GetTargets() {
		if err := j.AlterTarget(ctx, s.Movement, at, fence, func(conn *client.Conn) error {
			return j.swapResult(ctx, conn, s.Movement, at)
		}); err != nil {
			return err
		}
	}
	return j.update(ctx, fence, func(m *reshardv1.Movement) {
		m.Tables[0].Recopy.Replacing, m.Tables[0].Recopy.Rebuilds = nil, nil
	})
}

// swapResult performs replaceResult on one target. It is idempotent.
func (j *job) swapResult(ctx context.Context, conn *client.Conn, m *reshardv1.Movement, target int) error {
	ddlnote.Hide(conn)
	database := m.GetTargets()[target].GetDatabase()
	name := j.rebuiltOn(target, m.GetTables()[0])
	staging := reserved.StagingTablePrefix + j.spec.GetInto()
	into := j.spec.GetInto()
	tables, err := tabledef.Load(ctx, conn, database, []string{staging})
	if err != nil {
		return err
	}
	// Without the rebuilt table, an interrupted call has already renamed it.
	pending, err := applier.TableExists(ctx, conn, database, name)
	if err != nil {
		return err
	}
	var statements []string
	result := value.Ident(into)
	rebuilt := value.Ident(name)
	if pending {
		note := ddlnote.Note{
			Scope: ddlnote.ScopeOf(len(m.GetTargets())), ID: j.NoteID(m.GetGeneration(), m.GetRecopies(), "swap"),
			Subject: &ddlnote.Subject{Database: database, Table: into}, Database: move.TargetDatabase(m),
			SQL: [][]byte{
				[]byte("DROP TABLE IF EXISTS " + result),
				[]byte("RENAME TABLE " + value.Ident(j.rebuiltResult()) + " TO " + result),
			},
		}
		statements = append(statements, "CREATE TABLE IF NOT EXISTS "+result+" LIKE "+rebuilt,
			note.On("RENAME TABLE "+result+" TO "+value.Ident(j.replacedResult())+", "+rebuilt+" TO "+result))
	}
	for _, s := range j.view.triggers(database, staging, into, tables[0].KeyColumns()) {
		statements = append(statements, "DROP TRIGGER IF EXISTS "+triggerName(s), s)
	}
	return movement.ExecAll(ctx, conn, append(statements, "DROP TABLE IF EXISTS "+value.Ident(j.replacedResult()))...)
}
