package movetables

import (
	"context"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Job implements movement.AdaptingKind.
func (k kind) Job(w *workflowv1.Workflow) (*movement.Job, error) {
	spec := new(reshardv1.MoveTablesSpec)
	err := w.GetSpec().UnmarshalTo(spec)
	return k.newJob(w, spec).Job, err
}

func (k kind) newJob(w *workflowv1.Workflow, spec *reshardv1.MoveTablesSpec) *job {
	j := &job{
		Job: &movement.Job{
			Deps: k.Deps.Deps, ID: w.GetId(), EarlyIndexes: movement.EarlyIndexes(spec), RequireNewTables: true,
			AllTables: len(spec.GetTables()) == 0,
		}, deps: k.Deps, spec: spec,
	}
	j.Switcher, j.Adapter = j, movement.TableAdapter{Job: j.Job, Rules: j}
	return j
}

// isForward reports whether the streams flow from the workflow's source database.
func (j *job) isForward(m *reshardv1.Movement) bool {
	return move.SourceDatabase(m) == j.spec.GetSource()
}

// Joins implements movement.TableRules. A moved table that was dropped returns when it is created
// again. Other tables join only a move of all tables, and only from the source database, because
// the target database has tables of its own.
func (j *job) Joins(ctx context.Context, m *reshardv1.Movement, tables []string) ([]string, error) {
	if len(j.spec.GetTables()) == 0 && j.isForward(m) {
		return j.excludeSequences(ctx, j.spec.GetSource(), tables)
	}
	return slices.DeleteFunc(tables,
		func(name string) bool { return !slices.Contains(m.GetDroppedTables(), name) }), nil
}

// Admit implements movement.TableRules.
func (j *job) Admit(
	ctx context.Context, m *reshardv1.Movement, conn *client.Conn, t *reshardv1.MovedTable, joins bool,
) error {
	source, list := m.GetSources()[0], []*reshardv1.MovedTable{t}
	if joins && len(m.GetTables()) > MaxTables {
		return run.Refused("a workflow can move at most %d tables", MaxTables)
	}
	if joins {
		if err := j.checkRoutingRules(ctx, &reshardv1.Movement{Tables: list}); err != nil {
			return err
		}
	}
	if !j.isForward(m) {
		return nil
	}
	p, err := shards.FindPrimary(ctx, j.Topo, source.GetKeyspace(), source.GetShard())
	if err != nil {
		return err
	}
	from, err := j.VSchemaDocument(ctx, j.spec.GetSource())
	if err != nil {
		return err
	}
	to, err := j.VSchemaDocument(ctx, j.spec.GetTarget())
	if err != nil {
		return err
	}
	if err := j.checkAutoIncrement(ctx, conn, source.GetDatabase(), list, from, to); err != nil {
		return err
	}
	return preflight.CheckForeignKeysOf(t.GetName(), j.AdminSchema(ctx, p, source.GetDatabase()), m.GetTables(), to)
}

// RouteToSources implements movement.TableRules.
func (j *job) RouteToSources(ctx context.Context, m *reshardv1.Movement, dropped []string) (topo.Change, error) {
	source := j.spec.GetSource()
	target := j.spec.GetTarget()
	to := move.SourceDatabase(m)
	all := &reshardv1.Movement{Tables: slices.Clone(m.GetTables()), Objects: m.GetObjects()}
	for _, name := range dropped {
		all.Tables = append(all.Tables, &reshardv1.MovedTable{Name: &name})
	}
	return j.reroute(ctx, all, func(rules *vschema.Rules, table string) {
		if slices.Contains(dropped, table) {
			removeRules(rules, source, target, table)
			return
		}
		where := routes{vschema.Primary: to, vschema.Replica: to, vschema.ReadOnly: to}
		// setRules moves a table's rules to the end of the list, which would count as a change.
		if !maps.Equal(routesOf(rules, source, table), where) ||
			!slices.ContainsFunc(rules.Rules, func(r vschema.Rule) bool {
				return isRuleFor(r, source, target, table)
			}) {
			setRules(rules, source, target, table, where)
		}
	})
}

// Protect implements movement.TableRules.
func (j *job) Protect(ctx context.Context, m *reshardv1.Movement, target int, table string) error {
	return j.blocker().Protect(ctx, m, target, table)
}
