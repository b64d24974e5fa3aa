package movetables

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/movement/writeblock"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// tabletTypes maps tablet types to their names in routing rules.
var tabletTypes = map[topov1.TabletType]string{
	topov1.TabletType_TABLET_TYPE_PRIMARY: vschema.Primary, topov1.TabletType_TABLET_TYPE_REPLICA: vschema.Replica,
	topov1.TabletType_TABLET_TYPE_RDONLY: vschema.ReadOnly,
}

// rules returns the current routing rules and their revision.
func (j *job) rules(ctx context.Context) (*vschema.Rules, int64, error) {
	rec, rev, err := j.Topo.RoutingRules(ctx)
	if err != nil {
		return nil, 0, err
	}
	rules, err := vschema.ParseRules(rec.GetJson())
	if err != nil {
		return nil, 0, run.Refused("cannot parse the routing rules: %v", err)
	}
	return rules, rev, nil
}

// reroute applies change to the rules for each table of a movement and returns the topology change.
// The result is empty if the rules are unchanged.
func (j *job) reroute(
	ctx context.Context, m *reshardv1.Movement, change func(rules *vschema.Rules, table string),
) (topo.Change, error) {
	rules, rev, err := j.rules(ctx)
	if err != nil {
		return topo.Change{}, err
	}
	before := rules.Encode()
	routed, unrouted := objectRuleNames(m)
	for _, name := range append(movement.TableNames(m), routed...) {
		change(rules, name)
	}
	for _, name := range unrouted {
		removeRules(rules, j.spec.GetSource(), j.spec.GetTarget(), name)
	}
	if rules.Encode() == before {
		return topo.Change{}, nil
	}
	return topo.RoutingRulesChange(&topov1.RoutingRules{Json: new(rules.Encode())}, rev)
}

// RoutingChange implements movement.TrafficSwitcher with routing rules.
func (j *job) RoutingChange(
	ctx context.Context, _ *run.Work, m *reshardv1.Movement, types []topov1.TabletType, targets bool,
) (topo.Change, error) {
	to := move.SourceDatabase(m)
	if targets {
		to = move.TargetDatabase(m)
	}
	return j.reroute(ctx, m, func(rules *vschema.Rules, table string) {
		where := routesOf(rules, j.spec.GetSource(), table)
		// A new view or routine has no rule yet.
		if !slices.Contains(movement.TableNames(m), table) && len(m.GetTables()) > 0 {
			where = routesOf(rules, j.spec.GetSource(), m.GetTables()[0].GetName())
		}
		for _, t := range types {
			where[tabletTypes[t]] = to
		}
		setRules(rules, j.spec.GetSource(), j.spec.GetTarget(), table, where)
	})
}

// commitRules writes a change of the rules to the topology.
func (j *job) commitRules(ctx context.Context, w *run.Work, detail string, change topo.Change) error {
	if len(change.Do) == 0 {
		return nil
	}
	return w.Act(ctx, "routing rules", detail, func(ctx context.Context) error {
		_, err := j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
		return err
	})
}

// factRules holds the rules that the tables had before the workflow.
const factRules = "rules"

// routeToSource routes all queries for the tables to the source. It runs before the tables are
// created on the target.
func (j *job) routeToSource(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil && err == nil {
		m, err = j.Planned(ctx, w)
	}
	if err != nil {
		return err
	}
	source, target := j.spec.GetSource(), j.spec.GetTarget()
	var before vschema.Rules
	change, err := j.reroute(ctx, m, func(rules *vschema.Rules, table string) {
		before.Rules = append(before.Rules, removeRules(rules, source, target, table)...)
		setRules(rules, source, target, table, routes{
			vschema.Primary: source, vschema.Replica: source, vschema.ReadOnly: source,
		})
	})
	if err != nil {
		return err
	}
	if _, known := w.Facts().Text(factRules); !known { // an earlier attempt may have changed them already
		if err := errors.Join(w.Set(factRules, workflow.Text(before.Encode())), w.Save(ctx)); err != nil {
			return err
		}
	}
	return j.commitRules(ctx, w, "route queries for these tables to "+source, change)
}

// restoreRules restores the rules from before the workflow.
func (j *job) restoreRules(ctx context.Context, w *run.Work) error {
	text, known := w.Facts().Text(factRules)
	if !known { // nothing was changed yet
		return nil
	}
	before, err := vschema.ParseRules(text)
	if err != nil {
		return run.Permanent(fmt.Errorf("parse the saved routing rules: %w", err))
	}
	return j.replaceRules(ctx, w, before)
}

// replaceRules replaces the workflow's rules with the matching rules from others.
func (j *job) replaceRules(ctx context.Context, w *run.Work, others *vschema.Rules) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	change, err := j.reroute(ctx, m, func(rules *vschema.Rules, table string) {
		removeRules(rules, j.spec.GetSource(), j.spec.GetTarget(), table)
		for _, r := range others.Rules {
			if isRuleFor(r, j.spec.GetSource(), j.spec.GetTarget(), table) {
				rules.Rules = append(rules.Rules, r)
			}
		}
	})
	if err != nil {
		return err
	}
	return j.commitRules(ctx, w, "remove the workflow's routing rules", change)
}

// removeBlocksAndRules removes the write blocks on the non-serving tables and, unless they are
// kept, the routing rules and the source's vschema entries.
func (j *job) removeBlocksAndRules(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.blocker().UnblockTargets(ctx, w, m); err != nil {
		return err
	}
	if err := j.removeSourceEntries(ctx, w, m); err != nil {
		return err
	}
	switch keep, cancels, err := j.keepsRules(w); {
	case err != nil || keep:
		return err
	case cancels:
		return j.restoreRules(ctx, w)
	}
	return j.replaceRules(ctx, w, &vschema.Rules{})
}

// keepsRules reports whether the routing rules outlive the workflow, and whether it is being
// canceled.
func (j *job) keepsRules(w *run.Work) (keep, cancels bool, err error) {
	cancel := new(reshardv1.CancelArgs)
	if canceling, err := w.CancelArgs(cancel); canceling || err != nil {
		return cancel.GetKeepRoutingRules(), true, err
	}
	complete := new(reshardv1.CompleteArgs)
	if err := w.Args(complete); err != nil {
		return false, false, err
	}
	if complete.KeepRoutingRules != nil {
		return complete.GetKeepRoutingRules(), false, nil
	}
	// By default the rules stay while the old tables may keep their names, so that no query reads
	// them.
	return complete.GetKeepData() && (!complete.GetRenameTables() || complete.GetForceUnreachable()), false, nil
}

// Precheck implements movement.TrafficSwitcher.
func (j *job) Precheck(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if w.Dry() {
		return nil
	}
	// Only a workflow that moves all tables promises to leave none behind.
	if len(j.spec.GetTables()) == 0 && j.isForward(m) {
		err := j.Each(ctx, w, m.GetSources()[:1], "check for new tables",
			func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
				others, err := movement.UnmovedTables(ctx, conn, m.GetSources()[at].GetDatabase(), m)
				if err != nil {
					return err
				}
				if others, err = j.excludeSequences(ctx, j.spec.GetSource(), others); err != nil ||
					len(others) == 0 {
					return err
				}
				return run.Refused("%s has new tables that have not joined %s: %s; retry when they have, or drop them",
					p.Path(), j.ID, strings.Join(movement.DescribeObstacles(m, others), ", "))
			})
		if err != nil {
			return err
		}
	}
	if err := preflight.Report(j.checkShards(ctx, m), j.checkLookupVindexes(ctx, m),
		j.recheckSchema(ctx, m)); err != nil {
		return err
	}
	sequences, err := j.sequenceTables(ctx, m)
	if err != nil {
		return err
	}
	return j.advanceSequences(ctx, w, m, sequences, false)
}

// recheckSchema repeats the checks of create that a later change to the schema or the vschema can
// break. Streams ignore foreign keys, so a child table outside the workflow would get orphans on
// either side.
func (j *job) recheckSchema(ctx context.Context, m *reshardv1.Movement) error {
	from, err := j.VSchemaDocument(ctx, j.spec.GetSource())
	if err != nil {
		return err
	}
	to, err := j.VSchemaDocument(ctx, j.spec.GetTarget())
	if err != nil {
		return err
	}
	source, target := m.GetSources()[0], m.GetTargets()[0]
	return errors.Join(j.OnPrimary(ctx, source, func(p *shards.Primary, conn *client.Conn) error {
		if !j.isForward(m) {
			return preflight.CheckForeignKeys(j.AdminSchema(ctx, p, source.GetDatabase()), m.GetTables(), nil)
		}
		return errors.Join(j.checkAutoIncrement(ctx, conn, source.GetDatabase(), m.GetTables(), from, to),
			preflight.CheckForeignKeys(j.AdminSchema(ctx, p, source.GetDatabase()), m.GetTables(), to))
	}), j.OnPrimary(ctx, target, func(p *shards.Primary, _ *client.Conn) error {
		return preflight.CheckForeignKeys(j.AdminSchema(ctx, p, target.GetDatabase()), m.GetTables(), nil)
	}))
}

func (j *job) excludeSequences(ctx context.Context, database string, names []string) ([]string, error) {
	doc, err := j.VSchemaDocument(ctx, database)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(names, func(n string) bool { return doc.Tables[n].Type == vschema.TypeSequence }), nil
}

// StopWrites implements movement.TrafficSwitcher. Triggers on the source servers reject writes to
// the tables.
func (j *job) StopWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	// This takes several requests to etcd, for which writes should not wait.
	sequences, err := j.sequenceTables(ctx, m)
	if err != nil {
		return err
	}
	err = j.blocker().Block(ctx, w, m)
	if err != nil || w.Dry() {
		return err
	}
	// Only now have the sources used their last IDs.
	return j.advanceSequences(ctx, w, m, sequences, true)
}

// ResumeWrites implements movement.TrafficSwitcher.
func (j *job) ResumeWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.blocker().Resume(ctx, w, m)
}

// WaitWritable implements movement.TrafficSwitcher. It removes write blocks that an earlier cutover
// left on the newly serving tables.
func (j *job) WaitWritable(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.blocker().UnblockSources(ctx, w, m)
}

func (j *job) blocker() writeblock.Blocker {
	return writeblock.Blocker{
		Job: j.Job, Trusted: j.deps.Trusted, Fence: j.deps.Fence,
		Databases: []string{j.spec.GetSource(), j.spec.GetTarget()}, SidesShareShards: true,
	}
}
