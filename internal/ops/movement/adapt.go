package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// maxObstacles and maxObstacleBytes limit the obstacles in a movement record.
const maxObstacles, maxObstacleBytes = 100, 500

// TableRules holds the decisions of a TableAdapter that depend on the kind of workflow.
type TableRules interface {
	// Joins returns those of the given source tables that should join the movement.
	Joins(ctx context.Context, m *reshardv1.Movement, tables []string) ([]string, error)
	// Admit returns a permanent error if the kind cannot move a table, which is already in m. joins
	// is true if it is new there. conn is a session on the first source.
	Admit(ctx context.Context, m *reshardv1.Movement, conn *client.Conn, t *reshardv1.MovedTable, joins bool) error
	// RouteToSources returns the topology change that routes all queries for the movement's tables
	// to its sources, and stops routing those for the dropped tables.
	RouteToSources(ctx context.Context, m *reshardv1.Movement, dropped []string) (topo.Change, error)
	// Protect keeps applications from writing to a table on a target.
	Protect(ctx context.Context, m *reshardv1.Movement, target int, table string) error
}

// TableAdapter is the Adapter for workflows that move whole tables. It adds new tables, removes
// dropped ones, and recreates a table on the targets if its definition has changed. It routes all
// reads to the sources first, so no query sees an incomplete table.
type TableAdapter struct {
	Job   *Job
	Rules TableRules
}

// tableChange is the plan for one table.
type tableChange struct {
	spec   *reshardv1.MovedTable
	reason string
	// joins is true if the table is new in the movement. replaced is true if it is not, but spec
	// has other placements than the movement.
	joins, replaced bool
	*Definition
	// outdated lists the targets on which the table is dropped and, unless the sources no longer
	// have it, created.
	outdated []int
}

// partChanges is the work for one part of the movement.
type partChanges struct {
	part *reshardv1.Movement
	// source and target place its rows.
	source, target *Database
	tables         []*tableChange
}

// adaptScope limits a pass of the adapter. The zero value has no limits.
type adaptScope struct {
	// further has the further databases that may have new tables.
	further   databaseSet
	skipsMain bool
}

// adaptPass is the result of a pass of the adapter.
type adaptPass struct {
	// obstacles is the value for Movement.Obstacles. deferred is true if work was left for a later
	// pass.
	obstacles map[string]string
	deferred  bool
	// hadNoDatabases is true if the movement neither has nor needs further databases.
	hadNoDatabases bool
}

// unfinished returns why another pass is needed, or nil.
func (p adaptPass) unfinished() error {
	switch {
	case len(p.obstacles) > 0:
		id := sortedNames(p.obstacles)[0]
		return errcode.Refused("%s cannot be moved yet: %s", move.DescribeID(id), p.obstacles[id])
	case p.deferred:
		return errcode.Refused("new databases or tables have yet to join; retry when they have")
	}
	return nil
}

// Outdated implements Adapter.
func (a TableAdapter) Outdated(ctx context.Context, m *reshardv1.Movement) (outdated bool, err error) {
	if m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return false, nil
	}
	// A table that is still preparing was left by an interrupted call, which Adapt continues.
	if isPreparing(m) {
		return true, nil
	}
	err = a.Job.OnPrimary(ctx, m.GetSources()[0], func(_ *shards.Primary, conn *client.Conn) error {
		changes, err := a.mainChanges(ctx, conn, m, nil)
		outdated = len(changes.tables) > 0
		return err
	})
	if outdated || err != nil {
		return outdated, err
	}
	return a.databasesOutdated(ctx, m)
}

// mainChanges lists the tables of the main part that need work. conn is a session on the first
// source, and suspended is that of a Staleness.
func (a TableAdapter) mainChanges(
	ctx context.Context, conn *client.Conn, m *reshardv1.Movement, suspended map[string]string,
) (changes partChanges, _ error) {
	joining, err := UnmovedTables(ctx, conn, m.GetSources()[0].GetDatabase(), m)
	if err == nil && len(joining) > 0 {
		joining, err = a.Rules.Joins(ctx, m, joining)
	}
	if err != nil {
		return changes, err
	}
	changes.part = m
	if changes.source, changes.target, err = a.Job.Databases(ctx, m); err != nil {
		return changes, err
	}
	changes.list(suspended, joining)
	return changes, nil
}

// list fills p.tables with the suspended, the joining and the otherwise placed tables.
func (p *partChanges) list(suspended map[string]string, joining []string) {
	for _, t := range p.part.GetTables() {
		reason := suspended[move.TableID(p.part, t.GetName())]
		replaced := p.followsPlacement(t, reason != "")
		if replaced {
			reason = cmp.Or(reason, "its placement has changed")
		}
		if reason != "" {
			p.tables = append(p.tables, &tableChange{spec: proto.CloneOf(t), reason: reason, replaced: replaced})
		}
	}
	for _, name := range joining {
		spec := &reshardv1.MovedTable{Name: &name}
		p.tables = append(p.tables, &tableChange{spec: spec, reason: "it is new on the source", joins: true})
	}
}

// followsPlacement reports whether a table must be copied again because its placement has changed.
func (p *partChanges) followsPlacement(t *reshardv1.MovedTable, suspended bool) bool {
	// The other kinds exist to change a placement.
	kind := move.KindOf(p.part)
	keepsPlacements := kind == move.KindReshard || kind == move.KindTables || kind == move.KindImport
	if !keepsPlacements || replacedIn(t, p.source, p.target) == nil {
		return false
	}
	// DDL changes the table first and then the vschema, so a table can join before it has its
	// entry. Any other change has bypassed move.CheckVSchemaChange, and a cutover refuses it.
	placements := []*reshardv1.Placement{
		t.GetOnSources(), t.GetOnTargets(), p.source.PlacementOf(t.GetName()), p.target.PlacementOf(t.GetName()),
	}
	// A later DDL statement can also have replaced the table before the previous copy has ended.
	wasReplaced := suspended || t.GetRecopy() != nil
	return wasReplaced || move.IsFurtherPart(p.part) || slices.ContainsFunc(placements, move.IsPinned)
}

// Adapt implements Adapter.
func (a TableAdapter) Adapt(ctx context.Context, fence []topo.Cmp) error {
	_, err := a.adapt(ctx, fence, adaptScope{})
	return err
}

// adapt is Adapt within a scope. It adds the databases that join to the scope.
func (a TableAdapter) adapt(ctx context.Context, fence []topo.Cmp, scope adaptScope) (pass adaptPass, _ error) {
	m, _, err := a.Job.Movement(ctx)
	if m == nil || err != nil {
		return pass, err
	}
	wanted, err := a.Job.FurtherDatabases(ctx, m)
	if err != nil {
		return pass, err
	}
	pass.hadNoDatabases = len(wanted)+len(m.GetDatabases()) == 0
	if m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		pass.deferred = true
		return pass, nil
	}
	if scope.skipsMain && pass.hadNoDatabases {
		return pass, nil
	}
	s, err := a.Job.openSessions(ctx, m, false)
	if err != nil {
		return pass, err
	}
	defer s.Close()
	stale, err := s.Staleness(ctx)
	if err != nil {
		return pass, err
	}
	pass.obstacles = map[string]string{}
	work, err := a.adaptDatabases(ctx, fence, s, stale, wanted, scope.further, &pass)
	if err != nil {
		return pass, err
	}
	if !scope.skipsMain {
		main, err := a.mainChanges(ctx, s.Sources[0], s.Movement, stale.Suspended)
		if err != nil {
			return pass, err
		}
		work = append([]partChanges{main}, work...)
	}
	staleReason := ""
	for _, id := range sortedNames(stale.Suspended) {
		staleReason = cmp.Or(staleReason, "table "+id+" must be copied again")
	}
	for i := range work {
		p := &work[i]
		if err := a.plan(ctx, s.forPart(p.part), p, pass.obstacles); err != nil {
			return pass, err
		}
		for _, c := range p.tables {
			staleReason = cmp.Or(staleReason, "table "+move.TableID(p.part, c.spec.GetName())+" must be copied")
		}
	}
	work = slices.DeleteFunc(work, func(p partChanges) bool { return len(p.tables) == 0 })
	return pass, a.apply(ctx, fence, s, work, staleReason, func(m *reshardv1.Movement) {
		all := pass.obstacles
		// This pass has not looked at everything.
		if scope.skipsMain {
			all = maps.Collect(maps.All(m.GetObstacles()))
			maps.Copy(all, pass.obstacles)
		}
		SetObstacles(m, all)
	}, pass.obstacles)
}

// apply carries out the planned work. It adds the statements that a server rejects to obstacles,
// and calls last in the final update of the movement.
func (a TableAdapter) apply(
	ctx context.Context, fence []topo.Cmp, s *Sessions, work []partChanges, staleReason string,
	last func(*reshardv1.Movement), obstacles map[string]string,
) (err error) {
	m := s.Movement
	forAll := func(m *reshardv1.Movement, change func(*tableChange, *reshardv1.Movement)) {
		for _, p := range work {
			editPart(m, move.SourceDatabase(p.part), func(part *reshardv1.Movement) {
				for _, c := range p.tables {
					change(c, part)
				}
			})
		}
	}
	// First take the streams and the reads away from the tables, because prepare drops them.
	if staleReason != "" {
		begin := func(m *reshardv1.Movement) { forAll(m, (*tableChange).begin) }
		if err := a.addStreams(ctx, fence, s, begin); err != nil {
			return err
		}
		if m, err = a.update(ctx, fence, staleReason, nil, begin); err != nil {
			return err
		}
	}
	if err := a.createDatabases(ctx, work); err != nil {
		return err
	}
	var dropped []string
	for i := range work {
		p := &work[i]
		part := m
		if move.IsFurtherPart(p.part) {
			part = move.PartOf(m, move.FindDatabase(m, move.SourceDatabase(p.part)))
		}
		if err := a.prepare(ctx, part, fence, p.tables, obstacles); err != nil {
			return err
		}
		// A table whose DDL a target rejected stays preparing, so the streams keep skipping it.
		p.tables = slices.DeleteFunc(p.tables, func(c *tableChange) bool {
			return obstacles[move.TableID(part, c.spec.GetName())] != ""
		})
		for _, c := range p.tables {
			if c.Table == nil && part == m {
				dropped = append(dropped, c.spec.GetName())
			}
		}
	}
	if len(work) > 0 {
		if err := a.Job.relaxKeys(ctx, m); err != nil {
			return err
		}
	}
	// The tables are ready, so the streams may copy them.
	_, err = a.update(ctx, fence, staleReason, dropped, func(m *reshardv1.Movement) {
		last(m)
		forAll(m, (*tableChange).finish)
	})
	return err
}

// editPart applies edit to the part of m for one of its source databases.
func editPart(m *reshardv1.Movement, database string, edit func(part *reshardv1.Movement)) {
	part := m
	if database != move.SourceDatabase(m) {
		part = move.PartOf(m, move.FindDatabase(m, database))
	}
	edit(part)
	move.StorePart(m, part)
}

// SetObstacles stores a limited number of obstacles in a movement.
func SetObstacles(m *reshardv1.Movement, obstacles map[string]string) {
	m.Obstacles = map[string]string{}
	for _, name := range sortedNames(obstacles)[:min(len(obstacles), maxObstacles)] {
		text := strings.ReplaceAll(obstacles[name], "\n", "; ")
		// The cut can fall inside a character, and protobuf rejects strings with invalid UTF-8.
		m.Obstacles[name] = strings.ToValidUTF8(text[:min(len(text), maxObstacleBytes)], "")
	}
}

// errDroppedWhileJoining is not permanent, because the next pass no longer lists the table.
var errDroppedWhileJoining = errors.New("it was dropped while it was being added")

// plan decides what to do with each table of p. It removes those that must wait, and adds the
// reasons to obstacles. s has the sessions of the part.
func (a TableAdapter) plan(
	ctx context.Context, s *Sessions, p *partChanges, obstacles map[string]string,
) error {
	if len(p.tables) == 0 {
		return nil
	}
	if err := p.addChildrenOfRenamedColumns(ctx, s); err != nil {
		return err
	}
	future := proto.CloneOf(s.Movement)
	for _, c := range p.tables {
		future.Tables = append(withoutTable(future.GetTables(), c.spec.GetName()), c.spec)
	}
	// A foreign key can be checked only when both of its tables have their placements.
	for _, stage := range []func(*tableChange) error{
		func(c *tableChange) error { return a.describe(ctx, s, p, c) },
		func(c *tableChange) error { return a.admit(ctx, s, future, c) },
	} {
		var remaining []*tableChange
		for _, c := range p.tables {
			shards.ReportProgress(ctx)
			id := move.TableID(p.part, c.spec.GetName())
			err := stage(c)
			// A client can drop its database at any moment, and with it the stream account's
			// privileges.
			mayBeGone := move.IsFurtherPart(p.part) && (IsRejected(err) || errors.Is(err, errDroppedWhileJoining))
			switch {
			case err == nil:
				remaining = append(remaining, c)
			// A table that cannot be moved yet must not delay the others.
			case run.IsPermanent(err), mayBeGone:
				obstacles[id] = Cause(err)
				if c.joins {
					future.Tables = withoutTable(future.GetTables(), c.spec.GetName())
				}
			default:
				return fmt.Errorf("table %s: %w", id, err)
			}
		}
		p.tables = remaining
	}
	return nil
}

func withoutTable(tables []*reshardv1.MovedTable, name string) []*reshardv1.MovedTable {
	return slices.DeleteFunc(tables, func(t *reshardv1.MovedTable) bool { return t.GetName() == name })
}

// describe reads the definition of a table and, if it joins or is placed anew, sets its placements.
func (a TableAdapter) describe(ctx context.Context, s *Sessions, p *partChanges, c *tableChange) (err error) {
	if c.Definition, err = a.Job.ReadDefinition(ctx, s, c.spec); err != nil || c.Table == nil {
		if err == nil && c.joins {
			err = errDroppedWhileJoining
		}
		return err
	}
	onSources, sourceErr := p.source.Placement(c.Table)
	onTargets, targetErr := p.target.Placement(c.Table)
	if err := cmp.Or(sourceErr, targetErr); err != nil {
		return run.Permanent(err)
	}
	// The rows of any other table were placed by its recorded vindex.
	if c.joins || c.replaced {
		c.spec.OnSources = onSources
		c.spec.OnTargets = onTargets
	}
	return nil
}

// admit checks that a table can be moved as part of future, and finds the targets that need its
// current definition.
func (a TableAdapter) admit(
	ctx context.Context, s *Sessions, future *reshardv1.Movement, c *tableChange,
) (err error) {
	name, from := c.spec.GetName(), future.GetSources()[0]
	var everyTarget []int
	for at := range s.Targets {
		everyTarget = append(everyTarget, at)
	}
	if c.Table == nil {
		c.outdated = everyTarget
		return nil
	}
	// The workflow owns the further databases on the targets.
	if c.joins && !move.IsFurtherPart(s.Movement) {
		if err := a.claimTable(ctx, s, c.spec); err != nil {
			return err
		}
	}
	if err := preflight.CheckTables(ctx, s.Sources[0], from.GetDatabase(), []string{name}); err != nil {
		return err
	}
	if err := a.Rules.Admit(ctx, future, s.Sources[0], c.spec, c.joins); err != nil {
		return err
	}
	c.outdated, err = s.OutdatedTargets(ctx, c.spec, c.Definition)
	// A stream prunes only the rows that the present placement gives to its source. And a call that
	// was interrupted after it had recorded a new placement may not have dropped the table yet.
	if c.replaced || c.spec.GetRecopy().GetEmpties() {
		c.outdated = everyTarget
		c.replaced = true
	}
	return err
}

// claimTable claims a new table. It fails if another workflow uses the table, or its name is taken
// on a target. On a shard that does not serve the table, an empty one does not count.
func (a TableAdapter) claimTable(ctx context.Context, s *Sessions, t *reshardv1.MovedTable) error {
	m := s.Movement
	// The claims of a reshard and of an import cover future tables.
	if !move.Reshards(m) && !move.Imports(m) {
		alone := &reshardv1.Movement{
			Kind: m.Kind, Sources: m.GetSources(), Targets: m.GetTargets(), Tables: []*reshardv1.MovedTable{t},
		}
		if err := run.AddClaims(ctx, a.Job.Topo, m.GetWorkflow(), move.Claims(alone)...); err != nil {
			return err
		}
	}
	for at, e := range m.GetTargets() {
		taken, err := applier.TableExists(ctx, s.Targets[at], e.GetDatabase(), t.GetName())
		if taken && movesWholeDatabases(m) {
			var rows [][]client.Value
			_, rows, err = s.Targets[at].QueryAll(ctx,
				"SELECT 1 FROM "+value.Ident(e.GetDatabase())+"."+value.Ident(t.GetName())+move.NoView+" LIMIT 1")
			taken = len(rows) > 0
		}
		if err != nil {
			return err
		}
		if taken {
			return run.Permanent(fmt.Errorf("%s already has a table with this name; drop or rename one of the two",
				shardPath(e.GetKeyspace(), e.GetShard())))
		}
	}
	return nil
}

// begin keeps the streams away from the table, and adds it to the movement if it is new.
func (c *tableChange) begin(m *reshardv1.Movement) {
	name := c.spec.GetName()
	at := slices.Index(TableNames(m), name)
	if at < 0 {
		at = len(m.Tables)
		m.Tables = append(m.Tables, proto.CloneOf(c.spec))
		m.JoinedTables = append(without(m.JoinedTables, name), name)
		m.DroppedTables = without(m.DroppedTables, name)
	}
	t := m.GetTables()[at]
	t.Recopy = &reshardv1.Recopy{Number: new(t.GetRecopy().GetNumber()), Reason: &c.reason, Preparing: new(true)}
	if c.replaced {
		t.OnSources = c.spec.GetOnSources()
		t.OnTargets = c.spec.GetOnTargets()
		t.Recopy.Empties = new(true)
	}
}

// finish requests the recopy, or removes a dropped table from the movement.
func (c *tableChange) finish(m *reshardv1.Movement) {
	name := c.spec.GetName()
	at := slices.Index(TableNames(m), name)
	if c.Table != nil {
		RequestRecopy(m, m.GetTables()[at], c.Definition)
		// An outdated table has been created again, with all its indexes.
		if len(c.outdated) == len(m.GetTargets()) {
			m.GetTables()[at].Keys = nil
		}
		return
	}
	m.Tables = slices.Delete(m.Tables, at, at+1)
	m.JoinedTables = without(m.JoinedTables, name)
	// A movetables workflow lets a table of this name join again when it is recreated.
	m.DroppedTables = append(m.DroppedTables, name)
	m.DroppedTables = m.DroppedTables[max(0, len(m.DroppedTables)-maxDroppedTables):]
}

// maxDroppedTables limits Movement.DroppedTables, for applications that keep replacing tables.
const maxDroppedTables = 1000

// RequestRecopy ends the preparation of a table and asks the streams to copy it.
func RequestRecopy(m *reshardv1.Movement, t *reshardv1.MovedTable, d *Definition) {
	m.Recopies = new(m.GetRecopies() + 1)
	t.Recopy.Number = new(m.GetRecopies())
	t.Recopy.Preparing = nil
	t.Recopy.Empties = nil
	// A stream compares its source's digest with these, to notice DDL that ran after the check.
	t.Recopy.Definitions = d.Digests
}

func without(names []string, others ...string) []string {
	removed := move.NameSet(others)
	return slices.DeleteFunc(slices.Clone(names), func(n string) bool { return removed[n] })
}

// update applies change to the stored movement and returns the result. If staleReason is not empty,
// the same transaction routes all queries to the sources.
func (a TableAdapter) update(
	ctx context.Context, fence []topo.Cmp, staleReason string, dropped []string, change func(*reshardv1.Movement),
) (*reshardv1.Movement, error) {
	before, rev, err := a.Job.Topo.Movement(ctx, a.Job.ID)
	if err != nil {
		return nil, err
	}
	m := proto.CloneOf(before)
	change(m)
	var reads, routing topo.Change
	if staleReason != "" {
		// The first result is never applied. It only shows whether any reads were switched.
		if reads, err = a.Rules.RouteToSources(ctx, before, nil); err != nil {
			return nil, err
		}
		if routing, err = a.Rules.RouteToSources(ctx, m, dropped); err != nil {
			return nil, err
		}
	}
	// Record for the operator that reads had been switched, and why they are back.
	if len(reads.Do) > 0 {
		m.ReadsRestored = &staleReason
	}
	if proto.Equal(before, m) && len(routing.Do) == 0 {
		return m, nil
	}
	record, err := topo.MovementChange(m, rev)
	if err == nil {
		_, err = a.Job.Topo.Txn(ctx, slices.Concat(record.If, routing.If, fence), slices.Concat(record.Do, routing.Do))
	}
	// Gateways must have seen the new routing before a table is dropped.
	if err == nil && len(routing.Do) > 0 {
		err = retry.Sleep(ctx, routingPropagationDelay)
	}
	return m, err
}

// prepare drops and creates the outdated tables of a part on its targets. It adds the statements
// that a server rejects to obstacles.
func (a TableAdapter) prepare(
	ctx context.Context, m *reshardv1.Movement, fence []topo.Cmp, changes []*tableChange, obstacles map[string]string,
) error {
	rejected := make([]map[string]string, len(m.GetTargets()))
	errs := shards.ForEach(ctx, len(rejected), func(at int) (err error) {
		rejected[at], err = a.prepareTarget(ctx, m, at, fence, changes)
		return err
	})
	for _, ofTarget := range rejected {
		for name, cause := range ofTarget {
			id := move.TableID(m, name)
			obstacles[id] = cmp.Or(obstacles[id], cause)
		}
	}
	return cmp.Or(errs...)
}

// prepareTarget is prepare for one target. It maps the tables whose statements the server rejects
// to the causes.
func (a TableAdapter) prepareTarget(
	ctx context.Context, m *reshardv1.Movement, at int, fence []topo.Cmp, changes []*tableChange,
) (rejected map[string]string, _ error) {
	e := m.GetTargets()[at]
	rejected = map[string]string{}
	// Drop all tables first, because their foreign keys may have changed together.
	var drops, creates []*tableChange
	for _, c := range changes {
		if slices.Contains(c.outdated, at) {
			drops = append(drops, c)
			if c.Table != nil {
				creates = append(creates, c)
			}
		}
	}
	if len(drops) > 0 {
		if err := a.Job.AlterTarget(ctx, m, at, fence, func(conn *client.Conn) error {
			for i, c := range slices.Concat(drops, creates) {
				name, statement := c.spec.GetName(), c.CreateSQL
				if i < len(drops) {
					statement = "DROP TABLE IF EXISTS " + value.Ident(name)
				}
				if err := ExecAll(ctx, conn, append(placeholderSQL(statement), statement)...); IsRejected(err) {
					rejected[name] = cmp.Or(rejected[name], shardPath(e.GetKeyspace(), e.GetShard())+": "+err.Error())
				} else if err != nil {
					return err
				}
			}
			return nil
		}); IsRejected(err) && move.IsFurtherPart(m) { // the agent may have yet to grant the database
			for _, c := range drops {
				rejected[c.spec.GetName()] = shardPath(e.GetKeyspace(), e.GetShard()) + ": " + err.Error()
			}
		} else if err != nil {
			return rejected, err
		}
	}
	for _, c := range changes { // also those that an interrupted call created
		if c.Table != nil && rejected[c.spec.GetName()] == "" {
			if err := a.Rules.Protect(ctx, m, at, c.spec.GetName()); err != nil {
				return rejected, err
			}
		}
	}
	return rejected, nil
}

// createdTables returns the tables of a movement that its workflow created on a target.
func createdTables(facts workflow.Facts, m *reshardv1.Movement, shard string) []string {
	created := tableList(facts, m, factCreated+shard)
	if move.Materializes(m) && m.GetGeneration() > 1 { // the targets may have changed
		created = []string{m.GetTables()[0].GetInto()}
	}
	created = without(slices.Concat(created, m.GetJoinedTables()), m.GetDroppedTables()...)
	return slices.Compact(slices.Sorted(slices.Values(created)))
}

// Cause returns the text of an error for Movement.Obstacles, without the code of a refusal.
func Cause(err error) string {
	return strings.ReplaceAll(err.Error(), errcode.New(errcode.RefusedByState, "").Error(), "")
}
