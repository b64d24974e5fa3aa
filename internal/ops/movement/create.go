package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// createSteps returns the steps that start moving rows.
func (j *Job) createSteps() []run.Step {
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "check", Changes: "checks that the tables can be moved", ReadOnly: true, Tries: 2,
			},
			Do: j.check, Observes: true,
		},
		{
			Step: workflow.Step{
				Name: RegisterStep, Changes: "registers the movement in the topology, with its streams stopped",
				Tries: maxStepAttempts,
			},
			Do: j.registerMovement, Undo: j.finishMovement,
		},
		{
			Step: workflow.Step{
				Name: "create tables", Changes: "creates empty tables on the targets", Tries: maxStepAttempts,
			},
			Do: j.createSchema, Undo: j.dropCreatedTables,
		},
		{
			Step: workflow.Step{
				Name: "create streams", Changes: "creates the streams on the targets at the sources' current positions",
				Tries: maxStepAttempts,
			},
			Do: j.createStreams, Undo: j.dropStreams,
		},
		{
			Step: workflow.Step{
				Name: "start", Changes: "starts copying rows and replicating changes", Tries: maxStepAttempts,
			},
			Do: j.start, Undo: j.stop,
		},
	}
}

// check validates the plan, the DDL policy and the disk space.
func (j *Job) check(ctx context.Context, w *run.Work) error {
	if err := j.awaitIndexDDL(ctx, w); err != nil {
		return err
	}
	m, err := j.Planned(ctx, w)
	if err != nil {
		return err
	}
	if err := j.checkDDLPolicy(ctx, m, m.GetOnDdl()); err != nil {
		return err
	}
	if err := preflight.Report(j.CheckSize(ctx, w, m)); err != nil {
		return err
	}
	return w.WarnOfBlockedReverts(ctx, j.Topo, move.Claims(m)...)
}

// registerMovement stores the movement in the topology before any stream exists, so that its
// streams never look orphaned.
func (j *Job) registerMovement(ctx context.Context, w *run.Work) error {
	m, err := j.Planned(ctx, w)
	if err != nil {
		return err
	}
	if err := w.Claim(ctx, move.Claims(m)...); err != nil {
		return err
	}
	return j.createMovement(ctx, w, m)
}

// createMovement stores m, unless an ended workflow has left something in its way.
func (j *Job) createMovement(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	all, err := j.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	for _, other := range all {
		sameName := other.GetWorkflow() == j.ID
		ended := other.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING
		// The claims are ours, so such a record has lost its workflow.
		if !sameName && !ended && move.ShareRows(m, other) {
			return run.Refused("workflow %s has left streams of these tables behind; see `pelorus workflow doctor`",
				other.GetWorkflow())
		}
		for _, d := range other.GetPendingCleanups() {
			if move.BuildsIndexes(d) && !sameName {
				continue // a pending index build drops no tables
			}
			// The cleanup could drop the tables of the new movement, or occupies its record.
			isOnShard := func(e *reshardv1.MovementEnd) bool { return isCleanupFor(e, d) }
			if sameName || slices.ContainsFunc(slices.Concat(m.GetSources(), m.GetTargets()), isOnShard) {
				return errcode.Refused(
					"%s/%s has a pending cleanup from workflow %s, which its agent performs once it is "+
						"running; see `pelorus workflow doctor`",
					d.GetKeyspace(), d.GetShard(), other.GetWorkflow())
			}
		}
	}
	old, _, err := j.Movement(ctx)
	if err != nil {
		return err
	}
	if old != nil {
		if old.GetGeneration() != 1 || !slices.Equal(ShardNames(old.GetSources()), ShardNames(m.GetSources())) ||
			!slices.Equal(ShardNames(old.GetTargets()), ShardNames(m.GetTargets())) {
			return run.Permanent(errcode.New(errcode.RefusedByState,
				"another movement with this name still exists in the topology; see `pelorus workflow doctor`"))
		}
		return nil // created by an earlier attempt, since names are unique
	}
	first, further := move.CountUserTables(m)
	return w.Act(ctx, j.ID, fmt.Sprintf("register the movement (tables: %d, source shards: %d, target shards: %d)",
		first+further, len(m.GetSources()), len(m.GetTargets())), func(ctx context.Context) error {
		return j.Topo.CreateMovement(ctx, m, w.Fence()...)
	})
}

// isCleanupFor reports whether a pending cleanup applies to a shard.
func isCleanupFor(e *reshardv1.MovementEnd, d *reshardv1.PendingCleanup) bool {
	return e.GetKeyspace() == d.GetKeyspace() && e.GetShard() == d.GetShard()
}

// deleteMovement removes the movement from the topology. It is the last action of a workflow.
func (j *Job) deleteMovement(ctx context.Context, w *run.Work) error {
	m, rev, err := j.Movement(ctx)
	if m == nil || err != nil || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
		// Left by an earlier workflow with this name.
		return err
	}
	return w.Act(ctx, j.ID, "delete the movement", func(ctx context.Context) error {
		return j.Topo.DeleteMovement(ctx, j.ID, rev, w.Fence()...)
	})
}

// start marks the movement as running.
func (j *Job) start(ctx context.Context, w *run.Work) error {
	if err := j.dropTargetIndexes(ctx, w); err != nil {
		return err
	}
	if err := j.relaxKeysBeforeStart(ctx, w); err != nil {
		return err
	}
	return w.Act(ctx, j.ID, "start the streams", func(ctx context.Context) error {
		return j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
			m.State = reshardv1.MovementState_MOVEMENT_STATE_RUNNING.Enum()
			return true, nil
		}, w.Fence()...)
	})
}

func (j *Job) startStreams(ctx context.Context, w *run.Work) error {
	return j.setState(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_RUNNING)
}

// setState sets the state of the movement, which the agents act on. Stopping a deleted movement
// succeeds.
func (j *Job) setState(ctx context.Context, w *run.Work, state reshardv1.MovementState) error {
	detail := "stop the streams"
	if state == reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		detail = "start the streams"
		// A stream would fire the triggers that an unfinished cutover has left on the targets.
		if err := j.dropTargetTriggers(ctx, w); err != nil {
			return err
		}
	}
	return w.Act(ctx, j.ID, detail, func(ctx context.Context) error {
		err := j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
			if m.GetState() == state {
				return false, nil
			}
			m.State = state.Enum()
			return true, nil
		}, w.Fence()...)
		if errors.Is(err, topo.ErrNotFound) && state == reshardv1.MovementState_MOVEMENT_STATE_STOPPED {
			return nil
		}
		return err
	})
}

// createTables creates the missing tables on each target. It saves their names first, so that a
// rollback or cancel can find them.
func (j *Job) createTables(ctx context.Context, w *run.Work, large deferrals) error {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || len(m.GetTables()) == 0 {
		return err
	}
	source, err := shards.FindPrimary(ctx, j.Topo, m.GetSources()[0].GetKeyspace(), m.GetSources()[0].GetShard())
	if err != nil {
		return err
	}
	from, err := shards.Dial(ctx, source.Tablet, j.Login)
	if err != nil {
		return err
	}
	defer from.Close()
	tables, err := tabledef.Load(ctx, from, m.GetSources()[0].GetDatabase(), TableNames(m))
	if err != nil {
		return err
	}
	specs := tablesByName(m)
	onTarget := make([]*move.Table, len(tables)) // under their target names
	for i, t := range tables {
		onTarget[i] = t.WithName("", specs[t.Name].GetInto())
	}
	toCreate, err := j.missingTables(ctx, w, m, from, tables, onTarget)
	if err != nil {
		return err
	}
	if w.Dry() {
		for at, e := range m.GetTargets() {
			w.Note(e.GetShard(), "create "+prose.Count(len(toCreate[at]), "table"))
		}
		return nil
	}
	// After a crash, a table that is not on record could not be told from one of the application.
	if err := w.Save(ctx); err != nil {
		return err
	}
	if err := w.Point("tables recorded"); err != nil {
		return err
	}
	definitions, err := readDefinitions(shards.WithProgress(ctx, w.Progress), from, tables, onTarget)
	if err != nil {
		return err
	}
	for i, t := range tables {
		name := onTarget[i].Name
		definitions[name] = large.apply(t.Name, definitions[name])
	}
	return j.Each(ctx, w, m.GetTargets(),
		"create tables", func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			if err := prepareForDDL(ctx, conn, m.GetTargets()[at].GetDatabase()); err != nil {
				return err
			}
			for _, name := range toCreate[at] {
				w.Progress()
				if err := createPlaceholders(ctx, conn, definitions[name]); err != nil {
					return err
				}
				if _, err := conn.Exec(ctx, definitions[name]); err != nil {
					return fmt.Errorf("create table %s: %w", name, err)
				}
				// The server chooses which keys to hash, and it may be older than the source.
				err := preflight.CheckTarget(ctx, conn, m.GetTargets()[at].GetDatabase(), []string{name})
				if err != nil {
					return err
				}
			}
			return nil
		})
}

// readDefinitions returns the CREATE TABLE statements by target table name.
func readDefinitions(
	ctx context.Context, from *client.Conn, tables, onTarget []*move.Table,
) (map[string]string, error) {
	definitions := map[string]string{}
	for i, t := range tables {
		text, err := readSettledDefinition(ctx, from, t.Database, t.Name)
		if err != nil {
			return nil, err
		}
		shards.ReportProgress(ctx)
		// The target may have other default collations than the source.
		text = tabledef.Rename(tabledef.WithExplicitCollations(text), onTarget[i].Name)
		if onTarget[i].Name != t.Name { // a staging table needs no constraints
			text = tabledef.StripConstraints(text)
		}
		definitions[onTarget[i].Name] = text
	}
	return definitions, nil
}

// TableNames returns the names of the moved tables.
func TableNames(m *reshardv1.Movement) []string {
	out := make([]string, len(m.GetTables()))
	for i, t := range m.GetTables() {
		out[i] = t.GetName()
	}
	return out
}

// missingTables returns the tables in want that each target lacks, and records them as created.
// Tables that already exist must be empty and match the source.
func (j *Job) missingTables(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, from *client.Conn, tables, want []*move.Table,
) ([][]string, error) {
	shorten := mayShortenLists(m)
	all := make([]string, len(want))
	for i, t := range want {
		all[i] = t.Name
	}
	facts := w.Facts()
	out := make([][]string, len(m.GetTargets()))
	// The checks of all targets share the session on the source.
	var fromMu sync.Mutex
	checkTarget := func(target int, p *shards.Primary, conn *client.Conn) error {
		e := m.GetTargets()[target]
		loaded, err := tabledef.Load(ctx, conn, e.GetDatabase(), nil)
		if err != nil {
			return err
		}
		onTarget := make(map[string]*move.Table, len(loaded))
		for _, t := range loaded {
			onTarget[t.Name] = t
		}
		created := tableList(facts, m, factCreated+e.GetShard())
		createdBefore := move.NameSet(created)
		var missing, preexisting []string
		for at, t := range want {
			existing := onTarget[t.Name]
			switch {
			case existing == nil:
				missing = append(missing, t.Name)
			case createdBefore[t.Name]: // created by an earlier attempt, or concurrently by another client
				err := checkReusableTable(ctx, conn, p.Path(), existing, t)
				if run.IsPermanent(err) { // not this workflow's table, so a cancel must keep it
					created = without(created, t.Name)
					err = errors.Join(err, setTableList(w, m, factCreated+e.GetShard(), created, shorten))
				}
				if err != nil {
					return err
				}
			case j.RequireNewTables:
				return TableExistsError(p, t.Name)
			default:
				if err := checkReusableTable(ctx, conn, p.Path(), existing, t); err != nil {
					return err
				}
				fromMu.Lock()
				err := checkSameMembers(ctx, from, tables[at], conn, existing)
				if err == nil {
					err = checkStaysEncrypted(ctx, from, tables[at], conn, existing)
				}
				fromMu.Unlock()
				if err != nil {
					return fmt.Errorf("%s: %w", p.Path(), err)
				}
				preexisting = append(preexisting, t.Name)
			}
			w.Progress()
		}
		// The names are recorded before the tables exist, and an earlier attempt's names are kept.
		for _, name := range missing {
			if !createdBefore[name] {
				created = append(created, name)
			}
		}
		out[target] = missing
		if len(missing) == len(all) {
			out[target] = all // one list for all targets
		}
		return errors.Join(setTableList(w, m, factCreated+e.GetShard(), created, shorten),
			setTableList(w, m, factPreexisting+e.GetShard(), preexisting, shorten))
	}
	find := j.Finder(len(out))
	return out, cmp.Or(shards.ForEach(ctx, len(out), func(target int) error {
		return j.onPrimary(ctx, find, m.GetTargets()[target], func(p *shards.Primary, conn *client.Conn) error {
			return checkTarget(target, p, conn)
		})
	})...)
}

// checkSameMembers rejects a target table whose ENUM or SET members print like the source's but
// differ. See package tabledef.
func checkSameMembers(
	ctx context.Context, from *client.Conn, t *move.Table, to *client.Conn, onTarget *move.Table,
) error {
	want, err := tabledef.ExactMembers(ctx, from, t.Database, t.Name)
	if err != nil {
		return err
	}
	got, err := tabledef.ExactMembers(ctx, to, onTarget.Database, onTarget.Name)
	if err != nil || slices.Equal(got, want) {
		return err
	}
	return run.Refused(
		"table %s already exists with different ENUM or SET members, which the server prints as ?: %s on the target "+
			"and %s on the sources; drop the table on the target", onTarget.Name, got, want)
}

// TableExistsError returns the permanent error for a target that already has a table.
func TableExistsError(p *shards.Primary, name string) error {
	return run.Refused(
		"%s already has a table %s; drop it or rename one of the two", p.Path(), name)
}

// checkReusableTable rejects an existing target table that differs from the source's or is not
// empty.
func checkReusableTable(ctx context.Context, conn *client.Conn, where string, onTarget, want *move.Table) error {
	if err := preflight.CheckTables(ctx, conn, onTarget.Database, []string{onTarget.Name}); err != nil {
		return fmt.Errorf("%s already has table %s: %w", where, want.Name, err)
	}
	if !onTarget.SameSchema(want) {
		return run.Refused(
			"%s has a table %s whose definition differs from the sources; drop it there",
			where, want.Name)
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT 1 FROM "+onTarget.String()+move.NoView+" LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 {
		return run.Refused(
			"table %s on %s already has rows; a target must be empty", want.Name, where)
	}
	return nil
}

// dropCreatedTables drops the tables that this workflow created and truncates those that it found
// empty.
func (j *Job) dropCreatedTables(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.dropObjects(ctx, w, createdByWorkflow); err != nil {
		return err
	}
	if err := j.dropFurtherDatabases(ctx, w); err != nil {
		return err
	}
	facts := w.Facts()
	return j.Cleanup(ctx, w, m.GetTargets(), "drop the created tables",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			created := createdTables(facts, m, p.Shard)
			preexisting := tableList(facts, m, factPreexisting+p.Shard)
			return applier.RemoveTables(ctx, conn, m.GetTargets()[at].GetDatabase(), created, preexisting)
		})
}

// createStreams creates the streams on each target. They start at the sources' current positions,
// since no rows have been copied yet, or at those of recordFirstPositions.
func (j *Job) createStreams(ctx context.Context, w *run.Work) error {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	positions, err := j.readPositions(ctx, w, m)
	if err != nil {
		return err
	}
	progress := make([]string, len(positions))
	facts := w.Facts()
	for i, e := range m.GetSources() {
		begin, known := facts.Text(factBegin + e.GetShard())
		if !known {
			continue
		}
		if progress[i], err = copier.InitialProgress(positions[i]); err != nil {
			return err
		}
		if positions[i], err = gtid.Parse(positions[i].Flavor(), begin); err != nil {
			return err
		}
	}
	return j.insertStreams(ctx, w, m, positions, progress)
}

// readPositions returns the current position of each source.
func (j *Job) readPositions(ctx context.Context, w *run.Work, m *reshardv1.Movement) ([]gtid.Position, error) {
	positions := make([]gtid.Position, len(m.GetSources()))
	return positions, j.Each(ctx, w, m.GetSources(), "read the GTID position",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) (err error) {
			positions[at], err = currentPosition(ctx, conn, m.GetSources()[at])
			return err
		})
}

// insertStreams inserts the stream rows of a movement, with a position and a progress for each
// source. Existing rows are unchanged.
func (j *Job) insertStreams(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, positions []gtid.Position, progress []string,
) error {
	into, err := move.StreamsInto(m)
	if err != nil {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(),
		"create streams", func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			for _, source := range into[at] {
				if _, err := conn.Exec(ctx,
					move.CreateStreamSQL(move.StreamID(m, source), 0, positions[source].String(),
						progress[source])); err != nil {
					return err
				}
			}
			return nil
		})
}

// MaxAdminRows limits the rows that AdminQuery returns. Use PagedAdminQuery to read more.
const MaxAdminRows = 1000

// schemaPageRows is the size of the pages of AdminSchema. It is the most that an agent returns,
// because a server reads the skipped rows again for each page.
const schemaPageRows = 10_000

// AdminQuery runs a statement through the agent of a primary, for statements that the stream
// account is not allowed to run.
func (j *Job) AdminQuery(ctx context.Context, p *shards.Primary, sql string) ([][]string, error) {
	return j.adminQuery(ctx, p, sql, MaxAdminRows)
}

func (j *Job) adminQuery(ctx context.Context, p *shards.Primary, sql string, maxRows int) ([][]string, error) {
	resp, err := j.Agents.Agent(p.Tablet).ExecuteSql(ctx,
		connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: &sql, MaxRows: new(uint32(maxRows))}))
	if err != nil {
		return nil, err
	}
	out := make([][]string, len(resp.Msg.GetRows()))
	for i, r := range resp.Msg.GetRows() {
		for _, v := range r.GetValues() {
			out[i] = append(out[i], string(v.GetText()))
		}
	}
	return out, nil
}

// PagedAdminQuery returns a function that runs AdminQuery page by page. The query must end with an
// ORDER BY that defines a total order.
func (j *Job) PagedAdminQuery(ctx context.Context, p *shards.Primary) func(query string) ([][]string, error) {
	return j.pagedAdminQuery(ctx, p, MaxAdminRows)
}

func (j *Job) pagedAdminQuery(
	ctx context.Context, p *shards.Primary, pageRows int,
) func(query string) ([][]string, error) {
	return func(query string) (out [][]string, err error) {
		for {
			rows, err := j.adminQuery(ctx, p, fmt.Sprintf("%s LIMIT %d, %d", query, len(out), pageRows), pageRows)
			out = append(out, rows...)
			if err != nil || len(rows) < pageRows {
				return out, err
			}
		}
	}
}

// AdminSchema returns a reader of a database's schema that uses AdminQuery. Unlike the stream
// account, it sees other databases and the bodies of stored code.
func (j *Job) AdminSchema(ctx context.Context, p *shards.Primary, database string) infoschema.Reader {
	return infoschema.Reader{DBName: database, Paged: true, Query: func(sql string, row func([]string)) error {
		shards.ReportProgress(ctx)
		query := j.pagedAdminQuery(ctx, p, schemaPageRows)
		if !strings.HasPrefix(sql, "SELECT") { // SHOW and CALL have no LIMIT
			query = func(sql string) ([][]string, error) { return j.AdminQuery(ctx, p, sql) }
		}
		rows, err := query(sql)
		for _, fields := range rows {
			row(fields)
		}
		return err
	}}
}

// stop marks the movement as stopped and then fences its streams on the targets, which stops agents
// that have not seen the change.
func (j *Job) stop(ctx context.Context, w *run.Work) error {
	if err := j.setState(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_STOPPED); err != nil {
		return err
	}
	return j.onStreams(ctx, w, "fence streams", applier.StopStream)
}

func (j *Job) stopStreams(ctx context.Context, w *run.Work) error {
	if err := j.setState(ctx, w, reshardv1.MovementState_MOVEMENT_STATE_STOPPED); err != nil {
		return err
	}
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(),
		"fence streams", func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			return forEachStream(ctx, conn, m, applier.StopStream)
		})
}

// dropStreams removes the stream state from the targets.
func (j *Job) dropStreams(ctx context.Context, w *run.Work) error {
	return j.onStreams(ctx, w, "remove streams", applier.DropStream)
}

func (j *Job) onStreams(
	ctx context.Context, w *run.Work, detail string, do func(ctx context.Context, conn *client.Conn, id string) error,
) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(),
		detail, func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			return forEachStream(ctx, conn, m, do)
		})
}

// forEachStream calls do for each of the movement's streams into a server, of any generation.
func forEachStream(
	ctx context.Context, conn *client.Conn, m *reshardv1.Movement,
	do func(ctx context.Context, conn *client.Conn, id string) error,
) error {
	_, rows, err := conn.QueryAll(ctx, move.ListWorkflowStreamsSQL(m.GetWorkflow()))
	if err != nil {
		return err
	}
	for _, r := range rows {
		if err := do(ctx, conn, r[0].String()); err != nil {
			return err
		}
	}
	return nil
}

// RegisterStep names the step that is refused while another movement uses the same rows.
const RegisterStep = "register movement"
