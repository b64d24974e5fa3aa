package onlineddl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/ops/sizing"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// check finds the routes, and reports all that prevents them.
func (m *mover) check(ctx context.Context, w *run.Work) error {
	s, err := m.readSchema(ctx)
	if err != nil {
		return err
	}
	// Later operations keep to the first one's placements, whatever the clause would mean by then.
	method, isLater := w.Facts().Text(factMethod)
	var all routes
	var goals []placement.Goal
	switch {
	case method == methodNone:
		return nil
	case isLater:
		all, err = m.routesOf(w)
		goals = all.goals()
	default:
		goals, err = placement.GoalsOf(s, m.database, m.statement.Stmt)
	}
	if err != nil {
		return run.Permanent(err)
	}
	change, err := placement.PlanHold(s, m.database, m.ID, goals...)
	if err != nil {
		return run.Permanent(err)
	}
	switch {
	case isLater:
		err = checkRoutes(all, change)
	case change.Moves == nil:
		for _, g := range goals {
			w.Note(g.Table, "the table has that placement already")
		}
		return w.Set(factMethod, workflow.Text(methodNone))
	default:
		all, err = m.recordRoutes(w, goals, change)
	}
	if err != nil {
		return err
	}

	// The servers' spelling of a table can differ from that of the request.
	keyspace, _, _ := strings.Cut(m.ID, ".")
	path := claim.Path{Keyspace: keyspace, Database: m.database, Tables: all.tables()}
	if err := w.Claim(ctx, claim.Placement(path)...); err != nil {
		return err
	}

	// A table that cannot even be given its new entry has no placement to check the rows against.
	var found error
	lacksEntry := func(moved *placement.Move) bool { return moved.To == nil || moved.To.Err() != nil }
	if !slices.ContainsFunc(change.Moves, lacksEntry) {
		found = m.checkRows(ctx, w, all, change)
		for _, moved := range change.Moves {
			for _, f := range moved.CascadeObstacles(s) {
				found = errors.Join(found, preflight.Obstacle(f.Object, f.Reason, f.Fix))
			}
		}
	}
	if len(change.Spread) > 0 {
		found = errors.Join(found, m.checkSpread(ctx))
	}
	m.spreads = len(change.Spread) > 0
	m.inert = change.Inert
	return reportObstacles(change, found)
}

// describeDryRun makes the steps list what they would do, because a dry run skips them.
func (m *mover) describeDryRun(steps []run.Step) []run.Step {
	for i, step := range steps {
		steps[i].Do = func(ctx context.Context, w *run.Work) error {
			if w.Dry() {
				m.describeStep(w, step.Step)
			}
			return step.Do(ctx, w)
		}
	}
	return steps
}

func (m *mover) describeStep(w *run.Work, step workflow.Step) {
	method, _ := w.Facts().Text(factMethod)
	switch {
	case method == methodNone, step.Name == "check":
	case step.Name == inertStepName:
		if len(m.inert) > 0 {
			w.Note(strings.Join(m.inert, ", "), step.Changes+"; a cancel does not undo that")
		}
	case step.Name != spreadStepName:
		w.Note(strings.Join(m.statement.Tables(), ", "), step.Changes)
	case m.spreads:
		w.Note(m.database, step.Changes+"; no cancel or revert undoes that")
	}
}

// reportObstacles returns one error for the obstacles of a plan and those of package preflight.
func reportObstacles(change *placement.Change, found error) error {
	err := preflight.Report(found)
	report, isReport := errors.AsType[*preflight.ReportError](err)
	// A check can fail because of an obstacle, as for a view.
	if err != nil && !isReport && len(change.Obstacles) == 0 {
		return err
	}
	if isReport {
		for _, o := range report.Report.GetObstacles() {
			change.Obstacles = append(change.Obstacles,
				&constraint.Fault{Object: o.GetObject(), Reason: o.GetProblem(), Fix: o.GetFix()})
		}
	}
	if err := change.CheckOnceInert(nil); err != nil {
		return run.Permanent(err)
	}
	return nil
}

// recordRoutes sets factRoutes from the plan for the statement's goals.
func (m *mover) recordRoutes(w *run.Work, goals []placement.Goal, change *placement.Change) (all routes, _ error) {
	for i, g := range goals {
		if at := slices.Index(change.MovedTables(), g.Table); at >= 0 {
			from := placement.TargetOf(change.Moves[at].From)
			all = append(all, route{Table: g.Table, SQL: m.statement.MoveSQL(i), From: from, To: g.Target})
		}
	}
	data, err := json.Marshal(all)
	if err != nil {
		return nil, err
	}
	return all, w.Set(factRoutes, workflow.Data(data))
}

// checkRoutes refuses a plan that does not start where the routes do.
func checkRoutes(all routes, change *placement.Change) error {
	if !slices.EqualFunc(all, change.Moves, func(r route, moved *placement.Move) bool {
		return placement.TargetOf(moved.From).Equal(r.From)
	}) {
		return run.Refused("something else has changed the placement of table %s; repeat the statement",
			anyOf(all.tables()))
	}
	return nil
}

// readSchema reads the vschemas and the catalogs from which the move is planned.
func (m *mover) readSchema(ctx context.Context) (constraint.Schema, error) {
	s, err := m.deps.Schemas.ReadRelated(ctx, m.database)
	if errcode.Has(err, errcode.NoSuchDatabase) {
		err = run.Permanent(err)
	}
	return s, err
}

// planHold is placement.PlanHold for the steps after the check. It has a Move for each route.
func (m *mover) planHold(s constraint.Schema, all routes) (*placement.Change, error) {
	change, err := placement.PlanHold(s, m.database, m.ID, all.goals()...)
	if err != nil {
		return nil, run.Permanent(err)
	}
	if len(change.Spread) > 0 {
		return nil, run.Refused("database %s is no longer on all shards", m.database)
	}
	if len(change.Inert) > 0 {
		return nil, run.Refused("the triggers of table %s have changed during the move; repeat the statement",
			anyOf(change.Inert))
	}
	return change, cmp.Or(checkRoutes(all, change), reportObstacles(change, nil))
}

// checkRows returns the obstacles to copying the rows, or else the refusal for a lack of space.
func (m *mover) checkRows(ctx context.Context, w *run.Work, all routes, change *placement.Change) error {
	c, planned, found := m.planRecords(ctx, all, change)
	if planned == nil {
		return found
	}
	for i, member := range c.Members() {
		onlyShard := ""
		if p := planned.GetTables()[i].GetOnSources(); move.IsPinned(p) {
			onlyShard = holders(planned.GetSources(), p)[0].GetShard()
		}
		found = errors.Join(found, m.checkTable(ctx, member, onlyShard))
	}
	if found != nil {
		return found
	}
	work, err := m.WorkOf(ctx, move.Parts(planned), false)
	if err != nil {
		return err
	}
	return sizing.Refused(m.Sizer().Check(ctx, w, c.GetKeyspace(), work))
}

// checkTable is checkRows for one table. onlyShard has its rows if it is unsharded, and is
// otherwise empty.
func (m *mover) checkTable(ctx context.Context, c shadow.Change, onlyShard string) error {
	object := "table " + c.GetTable()
	tables := make([]*move.Table, len(c.GetShards()))
	found := make([]error, len(c.GetShards()))
	if err := m.deps.each(ctx, c, func(ctx context.Context, i int, p *shards.Primary, conn *client.Conn) (err error) {
		if tables[i], err = tabledef.LoadOne(ctx, conn, c.GetDatabase(), c.GetTable()); err != nil {
			return err
		}
		errs := []error{
			preflight.CheckGTIDs(ctx, conn), preflight.CheckTables(ctx, conn, c.GetDatabase(), []string{c.GetTable()}),
		}
		reasons, err := shadow.MoveObstacles(ctx, conn, m.admin(p), c)
		if err != nil {
			return err
		}
		for _, reason := range reasons {
			errs = append(errs, preflight.Obstacle(object, reason, "correct or drop the trigger"))
		}
		// No client can see such rows, but the swap would destroy them.
		if shard := c.GetShards()[i]; onlyShard != "" && shard != onlyShard {
			hasRows, err := shadow.HasMoreRows(ctx, conn, c, 0)
			if hasRows {
				err = preflight.Obstacle(object, "it is unsharded, but also has rows on shard "+shard,
					"delete them there")
			}
			errs = append(errs, err)
		}
		found[i] = errors.Join(errs...)
		return nil
	}); err != nil {
		return err
	}
	// Each shard creates its shadow table from its own definition.
	if i := slices.IndexFunc(tables, func(t *move.Table) bool { return !t.SameSchema(tables[0]) }); i >= 0 {
		found = append(found, preflight.Obstacle(object,
			"shards "+c.GetShards()[0]+" and "+c.GetShards()[i]+" have different definitions of it", "make them equal"))
	}
	return errors.Join(found...)
}

// planRecords returns the change and the movement that carry out a plan. If the error has only
// obstacles, they are complete enough for further checks.
func (m *mover) planRecords(
	ctx context.Context, all routes, plan *placement.Change,
) (c shadow.Change, _ *reshardv1.Movement, _ error) {
	source, err := m.Resolve(ctx, m.database)
	if err != nil {
		return c, nil, err
	}
	home := move.ShardOf(source.Ends(source.Shards), source.Home())
	if home < 0 {
		return c, nil, run.Refused("no serving shard has the home of database %s", m.database)
	}
	c.SchemaChange = &migrationv1.SchemaChange{
		Workflow: &m.ID, Id: new(changeID(m.ID)), Keyspace: &source.Keyspace, Database: &source.DBName,
		Shards: source.Shards, SqlMode: m.spec.SqlMode,
	}
	addTables(c, all)
	if source.Name != source.Keyspace {
		c.DatabaseName = &source.Name
	}

	_, conn, err := m.deps.connect(ctx, source.Keyspace, source.Shards[home])
	if err != nil {
		return c, nil, err
	}
	defer conn.Close()
	target := *source
	target.Doc = plan.Moves[0].To.Database.Document() // plan.After still has the old placements
	target.Spread = true
	// Only a check plans for a compact database. It must see the shards that will get the rows.
	if !source.Spread {
		if target.Shards, err = m.servingShards(ctx, source.Keyspace); err != nil {
			return c, nil, err
		}
	}
	planned := &reshardv1.Movement{
		Workflow: &m.ID, Kind: move.KindPlacement.Enum(), State: reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(),
		Generation: new(uint32(1)), NoThrottle: m.spec.NoThrottle,
	}
	from, to := source.Ends(source.Shards), target.Ends(target.Shards)
	isUsed := map[*reshardv1.MovementEnd]bool{}
	var obstacles error
	for _, member := range c.Members() {
		t, err := tabledef.LoadOne(ctx, conn, source.DBName, member.GetTable())
		if err != nil {
			return c, nil, err
		}
		onSources, sourceErr := source.Placement(t)
		onTargets, targetErr := target.Placement(t)
		obstacles = errors.Join(obstacles, sourceErr, targetErr)
		planned.Tables = append(planned.Tables, &reshardv1.MovedTable{
			Name: member.Table, Into: new(member.Target()), OnSources: onSources, OnTargets: onTargets,
		})
		sources := holders(from, onSources)
		if onSources == nil { // any shard has all rows
			sources = from[home : home+1]
		}
		for _, e := range slices.Concat(sources, holders(to, onTargets)) {
			isUsed[e] = true
		}
	}
	isUnused := func(e *reshardv1.MovementEnd) bool { return !isUsed[e] }
	planned.Sources = slices.DeleteFunc(from, isUnused)
	planned.Targets = slices.DeleteFunc(to, isUnused)
	return c, planned, obstacles
}

// holders returns those of the shards that have rows under a placement.
func holders(all []*reshardv1.MovementEnd, p *reshardv1.Placement) []*reshardv1.MovementEnd {
	if i := move.ShardOf(all, move.PinnedID(p)); move.IsPinned(p) && i >= 0 {
		return all[i : i+1]
	}
	return all
}
