package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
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
	*Definition
	// outdated lists the targets on which the table is dropped and, unless the sources no longer
	// have it, created.
	outdated []int
}

// Outdated implements Adapter.
func (a TableAdapter) Outdated(ctx context.Context, m *reshardv1.Movement) (outdated bool, err error) {
	if m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return false, nil
	}
	err = a.Job.OnPrimary(ctx, m.GetSources()[0], func(_ *Primary, conn *client.Conn) error {
		joining, err := a.joiningTables(ctx, conn, m)
		outdated = len(joining) > 0
		return err
	})
	// A table that is still preparing was left by an interrupted call, which Adapt continues.
	return outdated || slices.ContainsFunc(m.GetTables(), func(t *reshardv1.MovedTable) bool {
		return t.GetRecopy().GetPreparing()
	}), err
}

// joiningTables returns the tables of the first source that should join the movement.
func (a TableAdapter) joiningTables(ctx context.Context, conn *client.Conn, m *reshardv1.Movement) ([]string, error) {
	names, err := UnmovedTables(ctx, conn, m.GetSources()[0].GetDatabase(), m)
	if err != nil || len(names) == 0 {
		return nil, err
	}
	return a.Rules.Joins(ctx, m, names)
}

// Adapt implements Adapter.
func (a TableAdapter) Adapt(ctx context.Context, fence []topo.Cmp) error {
	m, _, err := a.Job.Movement(ctx)
	if err != nil || m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING {
		return err
	}
	s, err := a.Job.openSessions(ctx, m, false)
	if err != nil {
		return err
	}
	defer s.Close()
	stale, err := s.Staleness(ctx)
	if err != nil {
		return err
	}
	changes, obstacles, err := a.plan(ctx, s, stale)
	if err != nil {
		return err
	}
	staleReason := ""
	for _, name := range sortedNames(stale.Suspended) {
		staleReason = cmp.Or(staleReason, "table "+name+" must be copied again")
	}
	for _, c := range changes {
		staleReason = cmp.Or(staleReason, "table "+c.spec.GetName()+" must be copied")
	}
	// First take the streams and the reads away from the tables, because prepare drops them.
	if staleReason != "" {
		if m, err = a.update(ctx, fence, staleReason, nil, func(m *reshardv1.Movement) {
			for _, c := range changes {
				c.begin(m)
			}
		}); err != nil {
			return err
		}
	}
	if err := a.prepare(ctx, m, fence, changes, obstacles); err != nil {
		return err
	}
	// A table whose DDL a target rejected stays preparing, so the streams keep skipping it.
	changes = slices.DeleteFunc(changes, func(c *tableChange) bool { return obstacles[c.spec.GetName()] != "" })
	var dropped []string
	for _, c := range changes {
		if c.Table == nil {
			dropped = append(dropped, c.spec.GetName())
		}
	}
	// The tables are ready, so the streams may copy them.
	_, err = a.update(ctx, fence, staleReason, dropped, func(m *reshardv1.Movement) {
		SetObstacles(m, obstacles)
		for _, c := range changes {
			c.finish(m)
		}
	})
	return err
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

// plan decides what to do with each suspended or new table. It maps the tables that must wait to
// the reasons.
func (a TableAdapter) plan(
	ctx context.Context, s *Sessions, stale Staleness,
) (changes []*tableChange, obstacles map[string]string, err error) {
	joining, err := a.joiningTables(ctx, s.Sources[0], s.Movement)
	if err != nil {
		return nil, nil, err
	}
	reasons := maps.Clone(stale.Suspended)
	future := proto.CloneOf(s.Movement)
	for _, name := range joining {
		reasons[name] = "it is new on the source"
		future.Tables = append(future.Tables,
			&reshardv1.MovedTable{Name: &name})
	}
	obstacles = map[string]string{}
	for _, t := range future.GetTables() {
		if reason := reasons[t.GetName()]; reason != "" {
			changes = append(changes, &tableChange{spec: t, reason: reason})
		}
	}
	// A foreign key can be checked only when both of its tables have their placements.
	for _, stage := range []func(*tableChange) error{
		func(c *tableChange) error { return a.describe(ctx, s, c, slices.Contains(joining, c.spec.GetName())) },
		func(c *tableChange) error { return a.admit(ctx, s, future, c, stale.Copying) },
	} {
		for _, c := range changes {
			// A table that cannot be moved yet must not delay the others.
			if err := stage(c); run.IsPermanent(err) {
				obstacles[c.spec.GetName()] = Cause(err)
			} else if err != nil {
				return nil, nil, fmt.Errorf("table %s: %w", c.spec.GetName(), err)
			}
		}
		changes = slices.DeleteFunc(changes, func(c *tableChange) bool { return obstacles[c.spec.GetName()] != "" })
		future.Tables = slices.DeleteFunc(future.Tables, func(t *reshardv1.MovedTable) bool {
			return obstacles[t.GetName()] != "" && slices.Contains(joining, t.GetName())
		})
	}
	return changes, obstacles, nil
}

// describe reads the definition of a table and, if it joins the movement, sets its placements.
func (a TableAdapter) describe(ctx context.Context, s *Sessions, c *tableChange, joins bool) (err error) {
	if c.Definition, err = a.Job.ReadDefinition(ctx, s, c.spec); err != nil || c.Table == nil {
		// The error is not permanent, because the next pass no longer lists the table.
		if err == nil && joins {
			err = errors.New("it was dropped while it was being added")
		}
		return err
	}
	source, target, err := a.Job.Databases(ctx, s.Movement)
	if err != nil {
		return err
	}
	onSources, sourceErr := source.Placement(c.Table)
	onTargets, targetErr := target.Placement(c.Table)
	if err := cmp.Or(sourceErr, targetErr); err != nil {
		return run.Permanent(err)
	}
	// The rows of a table that is already moved were placed by its recorded vindex.
	if joins {
		c.spec.OnSources = onSources
		c.spec.OnTargets = onTargets
	}
	return nil
}

// admit checks that a table can be moved as part of future, and finds the targets that need its
// current definition.
func (a TableAdapter) admit(
	ctx context.Context, s *Sessions, future *reshardv1.Movement, c *tableChange, copying bool,
) (err error) {
	name, from := c.spec.GetName(), future.GetSources()[0]
	if c.Table == nil {
		for at := range s.Targets {
			c.outdated = append(c.outdated, at)
		}
		return nil
	}
	joins := !slices.Contains(TableNames(s.Movement), name)
	if joins {
		if err := a.checkUnclaimed(ctx, s, c.spec); err != nil {
			return err
		}
	}
	if err := preflight.CheckTables(ctx, s.Sources[0], from.GetDatabase(), []string{name}); err != nil {
		return err
	}
	if err := a.Rules.Admit(ctx, future, s.Sources[0], c.spec, joins); err != nil {
		return err
	}
	c.outdated, err = s.OutdatedTargets(ctx, c.spec, c.Definition, copying)
	return err
}

// checkUnclaimed rejects a new table that another workflow uses or whose name is taken on a target.
// On a shard that does not serve the table, an empty one does not count.
func (a TableAdapter) checkUnclaimed(ctx context.Context, s *Sessions, t *reshardv1.MovedTable) error {
	m := s.Movement
	all, err := a.Job.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	alone := &reshardv1.Movement{
		Kind: m.Kind, Sources: m.GetSources(), Targets: m.GetTargets(), Tables: []*reshardv1.MovedTable{t},
	}
	for _, other := range all {
		if other.GetWorkflow() != m.GetWorkflow() && move.Conflict(alone, other) != "" &&
			other.GetState() != reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
			return run.Permanent(fmt.Errorf("workflow %s is using it", other.GetWorkflow()))
		}
	}
	for at, e := range m.GetTargets() {
		taken, err := applier.TableExists(ctx, s.Targets[at], e.GetDatabase(), t.GetName())
		if taken && movesWholeDatabases(m) {
			var rows [][]client.Value
			_, rows, err = s.Targets[at].QueryAll(ctx,
				"SELECT 1 FROM "+value.Ident(e.GetDatabase())+"."+value.Ident(t.GetName())+" LIMIT 1")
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
	for _, at := range c.outdated { // the table gets its indexes at once
		move.ForgetCreatedTable(m, m.Targets[at], name)
		t.Keys = new("")
	}
}

// finish requests the recopy, or removes a dropped table from the movement.
func (c *tableChange) finish(m *reshardv1.Movement) {
	name := c.spec.GetName()
	at := slices.Index(TableNames(m), name)
	if c.Table != nil {
		RequestRecopy(m, m.GetTables()[at], c.Definition)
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

// prepare drops and creates the outdated tables on the targets. It adds the statements that a
// server rejects to obstacles.
func (a TableAdapter) prepare(
	ctx context.Context, m *reshardv1.Movement, fence []topo.Cmp, changes []*tableChange, obstacles map[string]string,
) error {
	rejected := make([]map[string]string, len(m.GetTargets()))
	errs := ForEach(ctx, len(rejected), func(at int) (err error) {
		rejected[at], err = a.prepareTarget(ctx, m, at, fence, changes)
		return err
	})
	for _, ofTarget := range rejected {
		for name, cause := range ofTarget {
			obstacles[name] = cmp.Or(obstacles[name], cause)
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
				if err := ExecAll(ctx, conn, statement); IsRejected(err) {
					rejected[name] = cmp.Or(rejected[name], shardPath(e.GetKeyspace(), e.GetShard())+": "+err.Error())
				} else if err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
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
