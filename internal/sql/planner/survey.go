package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file finds the keys through which the order of a deletion's rows can show. See "Deleting in
// batches" in docs/design/foreign-keys.md.

// planDeletion sets the Survey of a target of DELETE, and the Shortfall of the statement.
func (m *modifier) planDeletion(t *dmlTarget, out *plan.ModifyTarget) {
	hasRemoteChildren := len(out.KeyWork.Children) > 0
	if m.b.env.Conversion.SkipsForeignKeys || (!hasRemoteChildren && m.Root.Limit == nil) {
		return
	}
	d := newDeletion(m.b.env, t.Table)
	if m.Root.Limit != nil && d.cascadesInto(t.Table) {
		m.op.Shortfall = plan.RefuseShortfall
		if m.canSelectAgain(t, d) {
			m.op.Shortfall = plan.SelectAgain
		}
	}
	if !hasRemoteChildren {
		return
	}
	usesTables := func(x catalog.Trigger) bool {
		db, anyTable := m.b.env.Catalog.Database(t.Table.Database.Name), func(*catalog.Table) bool { return true }
		return x.Event == "DELETE" && x.Timing == "BEFORE" && m.b.env.Props().TriggerMayUse(db, x, anyTable)
	}
	out.CannotSkip = m.op.Ignore && slices.ContainsFunc(t.Def.Triggers, usesTables)
	// If only local keys are active, the shards do as one server would, provided that they get the
	// rows in order. A survey then only saves a statement for each row.
	if len(m.Root.OrderBy) > 0 && slices.ContainsFunc(d.keys, isActive) {
		out.Stepwise = true
	}
	canBatch := !m.observesRows(t, out) && hasRowKey(t.Def)
	if d.needsSurvey() || (out.Stepwise && canBatch) {
		d.setSurvey(&out.KeyWork, t.Table)
		out.Stepwise = true
		out.SurveysTogether = canBatch
	}
}

// canSelectAgain reports whether a second run of Select would continue where the first has stopped.
func (m *modifier) canSelectAgain(t *dmlTarget, d *deletion) bool {
	// The rows that IGNORE has skipped would be selected again.
	if m.op.Ignore || m.Effect != logical.Pure || m.changesState() {
		return false
	}
	mayChange := func(s *semantics.Source) bool {
		isOtherTable := s != t.Source && s.Def != nil
		mayBeWritten := d.tables[s.Def] != nil || len(t.Def.Triggers) > 0
		return isOtherTable && (s.IsView() || mayBeWritten)
	}
	var names []string
	m.b.walk(m.Root.Node, func(n parse.Node) bool {
		if column, ok := n.(*parse.ColumnRef); ok {
			names = append(names, column.Name.Name)
		}
		return true
	})
	clearsColumn := func(key *plan.SurveyKey) bool {
		return key.Child == t.Table && key.Action(true) == vschema.SetNull && d.affects(key, names)
	}
	return !slices.ContainsFunc(m.Sources, mayChange) && !slices.ContainsFunc(d.keys, clearsColumn)
}

// deletion has the keys, local or remote, that a server can follow when it deletes from a table.
type deletion struct {
	env    plan.Env
	survey plan.Survey       // has an entry for each table that can lose rows
	keys   []*plan.SurveyKey // all those of survey
	// tables gives each table one pointer, also if the vschema does not declare it.
	tables       map[*catalog.Table]*vschema.Table
	isClassified map[*plan.SurveyKey]bool
}

func newDeletion(env plan.Env, root *vschema.Table) *deletion {
	d := &deletion{env: env, survey: plan.Survey{}, isClassified: map[*plan.SurveyKey]bool{}}
	d.tables = map[*catalog.Table]*vschema.Table{d.def(root): root}
	d.add(root)
	for _, key := range d.keys {
		d.classify(key)
	}
	return d
}

// setSurvey makes the deletion of rows from root use a survey.
func (d *deletion) setSurvey(work *plan.KeyWork, root *vschema.Table) {
	work.Survey = d.survey
	def, db := d.def(root), d.env.Catalog.Database(root.Database.Name)
	isInvolved := func(t *catalog.Table) bool { return d.tables[t] != nil }
	work.TriggerSeesCascade = def != nil && slices.ContainsFunc(def.Triggers, func(x catalog.Trigger) bool {
		return x.Event == "DELETE" && x.Timing == "BEFORE" && d.env.Props().TriggerMayUse(db, x, isInvolved)
	})
}

func (d *deletion) def(t *vschema.Table) *catalog.Table {
	return d.env.Catalog.Table(t.Database.Name, t.Name)
}

func (d *deletion) losesRows(t *vschema.Table) bool {
	_, found := d.survey[t]
	return found
}

func (d *deletion) cascadesInto(t *vschema.Table) bool { return d.isChildUnder(t, vschema.Cascade) }

func (d *deletion) isChildUnder(t *vschema.Table, action vschema.Action) bool {
	return slices.ContainsFunc(d.keys, func(k *plan.SurveyKey) bool { return k.Child == t && k.Action(true) == action })
}

func isActive(key *plan.SurveyKey) bool { return !key.IsPassive }

// needsSurvey reports whether the order can matter within the cascade of a single row.
func (d *deletion) needsSurvey() bool {
	return slices.ContainsFunc(d.keys, func(key *plan.SurveyKey) bool {
		return !key.IsLocal && (isActive(key) || d.mayRemoveDeepRows(key, map[*vschema.Table]bool{}))
	})
}

// mayRemoveDeepRows reports whether a key can delete rows that local keys would otherwise reach too
// deep. seen has the tables that the caller has examined.
func (d *deletion) mayRemoveDeepRows(key *plan.SurveyKey, seen map[*vschema.Table]bool) bool {
	if key.Action(true) != vschema.Cascade || seen[key.Child] {
		return false
	}
	seen[key.Child] = true
	leadsToDeepRows := func(next *plan.SurveyKey) bool { return d.mayRemoveDeepRows(next, seen) }
	reachesChildTooDeep := func(other *plan.SurveyKey) bool {
		changesChild := other.IsLocal && other.Child == key.Child && other.Action(true) != vschema.Restrict
		return changesChild && d.localDepth(other.Parent, map[*vschema.Table]int{})+1 >= plan.MaxCascadeDepth
	}
	return slices.ContainsFunc(d.keys, reachesChildTooDeep) ||
		slices.ContainsFunc(d.survey[key.Child], leadsToDeepRows)
}

// localDepth returns the length of the longest chain of local cascades that ends at t. It is at
// least plan.MaxCascadeDepth if the chain includes a cycle.
func (d *deletion) localDepth(t *vschema.Table, known map[*vschema.Table]int) (depth int) {
	if depth, found := known[t]; found {
		return depth
	}
	known[t] = plan.MaxCascadeDepth // for a cycle that returns here
	for _, key := range d.keys {
		if key.IsLocal && key.Child == t && key.Action(true) == vschema.Cascade {
			depth = max(depth, d.localDepth(key.Parent, known)+1)
		}
	}
	known[t] = depth
	return depth
}

// add adds a table that can lose rows, and all that it cascades into.
func (d *deletion) add(t *vschema.Table) {
	keys := d.keysTo(t)
	d.survey[t] = keys
	d.keys = append(d.keys, keys...)
	for _, key := range keys {
		if key.Action(true) == vschema.Cascade && !d.losesRows(key.Child) {
			d.add(key.Child)
		}
	}
}

// keysTo returns the keys that refer to t. It omits those whose child is invalid or missing from
// the catalog. The ordinary action of such a key fails if it finds a row.
func (d *deletion) keysTo(t *vschema.Table) (keys []*plan.SurveyKey) {
	isUsable := func(child *vschema.Table) bool { return child != nil && child.Err() == nil && d.def(child) != nil }
	for _, key := range d.env.Children(t) {
		if isUsable(key.Child) {
			d.tables[d.def(key.Child)] = key.Child
			keys = append(keys, &plan.SurveyKey{ForeignKey: key})
		}
	}
	for _, local := range d.env.Catalog.Database(t.Database.Name).Children(t.Name) {
		child := t.Database.Resolve(local.Table)
		if !isUsable(child) {
			continue
		}
		if known := d.tables[d.def(child)]; known != nil {
			child = known
		}
		d.tables[d.def(child)] = child
		// During DDL, a key can be both local and remote, or be in two versions of its table.
		isSame := func(k *plan.SurveyKey) bool { return k.Child == child && strings.EqualFold(k.Name, local.Key.Name) }
		if !slices.ContainsFunc(keys, isSame) {
			key := &vschema.ForeignKey{ForeignKey: *local.Key, Child: child, Parent: t}
			keys = append(keys, &plan.SurveyKey{ForeignKey: key, IsLocal: true})
		}
	}
	return keys
}

// classify sets IsPassive and Height. A key is active until its call ends, so a cycle is active.
func (d *deletion) classify(key *plan.SurveyKey) {
	if d.isClassified[key] {
		return
	}
	d.isClassified[key] = true
	isPassive := !slices.ContainsFunc(d.keys, func(other *plan.SurveyKey) bool {
		return d.hidesChildren(key, other) || d.hidesChildren(other, key)
	})
	switch key.Action(true) {
	case vschema.Restrict:
		isPassive = isPassive && !d.losesRows(key.Child)
	case vschema.SetNull:
		key.Height = 1
		// The NULL is an update for the keys that refer to these columns.
		for _, next := range d.keysAfterUpdate(key) {
			key.Height = 2
			isInvolved := func(k *plan.SurveyKey) bool { return k.Child == next.Child || k.Parent == next.Child }
			isPassive = isPassive && !slices.ContainsFunc(d.keys, isInvolved) && len(d.keysAfterUpdate(next)) == 0
		}
	case vschema.Cascade:
		key.Height = 1
		for _, next := range d.survey[key.Child] {
			d.classify(next)
			key.Height = max(key.Height, next.Height+1)
			isPassive = isPassive && next.IsPassive
		}
		isPassive = isPassive && !d.isChildUnder(key.Child, vschema.Restrict)
	}
	key.IsPassive = isPassive && key.Height < plan.MaxCascadeDepth
}

// hidesChildren reports whether the SET NULL of key can spare a row the action of another key.
func (d *deletion) hidesChildren(key, other *plan.SurveyKey) bool {
	if key.Child != other.Child || key.Action(true) != vschema.SetNull {
		return false
	}
	hasSameEffect := other.Action(true) == vschema.SetNull && slices.Equal(key.Columns, other.Columns)
	return !hasSameEffect && d.affects(key, other.Columns)
}

// keysAfterUpdate returns the keys that an update of the child's columns of key sets off.
func (d *deletion) keysAfterUpdate(key *plan.SurveyKey) []*plan.SurveyKey {
	isUnaffected := func(next *plan.SurveyKey) bool { return !d.affects(key, next.ParentColumns) }
	return slices.DeleteFunc(d.keysTo(key.Child), isUnaffected)
}

// affects reports whether an update of the child's columns of key can change the named columns.
func (d *deletion) affects(key *plan.SurveyKey, names []string) bool {
	def := d.def(key.Child)
	changed := slices.Clone(key.Columns)
	isChanged := func(at int) bool { return sharesName(changed, []string{def.Columns[at].Name}) }
	// A generated column reads only earlier generated columns, so one pass finds them all.
	for _, column := range def.Columns {
		if column.Generated != "" && slices.ContainsFunc(def.ColumnsIn(column.Generated), isChanged) {
			changed = append(changed, column.Name)
		}
	}
	return sharesName(changed, names)
}
