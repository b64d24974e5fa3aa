package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file finds what a write must do for remote foreign keys. See docs/design/foreign-keys.md.

// sharesName reports whether two lists of columns have one in common.
func sharesName(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool {
		return slices.ContainsFunc(b, func(y string) bool { return strings.EqualFold(x, y) })
	})
}

// keysOfUpdate returns the work for an update that can change the given columns of t.
func keysOfUpdate(env plan.Env, t *vschema.Table, columns []string) (work plan.KeyWork) {
	for _, key := range env.ForeignKeys(t) {
		if sharesName(key.Columns, columns) {
			work.Parents = append(work.Parents, key)
		}
	}
	for _, key := range env.Children(t) {
		if sharesName(key.ParentColumns, columns) {
			work.Children = append(work.Children, key)
		}
	}
	return work
}

// reach describes the tables to which the keys of one write lead.
type reach struct {
	// changed has the tables that an action can change, and updated those in which the rows stay.
	changed, updated map[*vschema.Table]bool
	followed         map[keyEvent]bool
}

// keyEvent is a key together with what happens to a parent.
type keyEvent struct {
	key     *vschema.ForeignKey
	deletes bool
}

// followKeys records the tables that a write of t can use because of work.
// deletes is false if the write keeps its rows.
func (b *builder) followKeys(t *vschema.Table, work *plan.KeyWork, deletes bool) *reach {
	r := &reach{
		changed: map[*vschema.Table]bool{}, updated: map[*vschema.Table]bool{},
		followed: map[keyEvent]bool{},
	}
	// An update can use any key, because a row that moves to another shard locks all its parents.
	parents := work.Parents
	if !deletes {
		parents = b.env.ForeignKeys(t)
	}
	for _, key := range parents {
		b.recordRelated(key.Parent)
	}
	b.followChildren(r, work.Children, deletes)
	return r
}

func (b *builder) followChildren(r *reach, keys []*vschema.ForeignKey, deletes bool) {
	for _, key := range keys {
		// Keys can form cycles.
		if r.followed[keyEvent{key, deletes}] {
			continue
		}
		r.followed[keyEvent{key, deletes}] = true
		child := key.Child
		b.recordRelated(child)
		action := key.Action(deletes)
		if action == vschema.Restrict {
			continue
		}
		r.changed[child] = true
		if deletes && action == vschema.Cascade {
			b.followChildren(r, b.env.Children(child), true)
			continue
		}
		r.updated[child] = true
		for _, other := range b.env.ForeignKeys(child) {
			b.recordRelated(other.Parent)
		}
		b.followChildren(r, keysOfUpdate(b.env, child, key.Columns).Children, false)
	}
}

// recordRelated adds a table to plan.Plan.Related, unless the statement itself uses it.
func (b *builder) recordRelated(t *vschema.Table) {
	if t.Database.Err() == nil { // the database of a parent can be missing
		client := b.root()
		client.related = append(client.related, t.String())
	}
}

// addRelated completes p.Tables, so that fences, cutovers and the catalog cover all that p uses.
func (b *builder) addRelated(p *plan.Plan) {
	if len(b.related) == 0 {
		return
	}
	slices.Sort(b.related)
	p.Related = slices.DeleteFunc(slices.Compact(b.related), func(name string) bool { return b.seen[name] })
	p.Tables = slices.Concat(p.Tables, p.Related)
	slices.Sort(p.Tables)
}

// checkOpaqueView refuses a write through a view whose tables are unknown, if one of them could
// have a remote key. The server would change it without the gateway.
func (b *builder) checkOpaqueView(s *semantics.Source) error {
	isUnexpanded := s.Stored() && s.Def != nil && s.Def.View != nil
	if !isUnexpanded || !s.Table.Database.HasForeignKeys || b.env.Conversion.SkipsForeignKeys {
		return nil
	}
	// The binder expands any view that it can parse and that uses a table with a remote key.
	mode := parse.Mode{MariaDB: b.env.Mode.MariaDB, Version: b.env.Mode.Version}
	if _, err := parse.Parse([]byte(s.Def.View.Definition), mode); err == nil {
		return nil
	}
	return errcode.New(errcode.Unsupported,
		"writing through view "+s.Table.String()+", which may use a foreign key that spans shards,",
		"write to its table")
}

// needsKeyWork reports whether an INSERT into t can need the gateway because of a remote key. A new
// parent does not.
func needsKeyWork(env plan.Env, x *parse.InsertStmt, t *vschema.Table) bool {
	if len(env.ForeignKeys(t)) > 0 {
		return true
	}
	if x.Replace {
		return len(env.Children(t)) > 0
	}
	return len(keysOfUpdate(env, t, upsertColumns(x)).Children) > 0
}

// upsertColumns returns the columns that ON DUPLICATE KEY UPDATE can change, as x names them.
func upsertColumns(x *parse.InsertStmt) (names []string) {
	for _, set := range x.OnDuplicate {
		if !isSelfAssignment(set) {
			names = append(names, set.Column.Name.Name)
		}
	}
	return names
}

// planKeys sets the work for the rows that the statement inserts or replaces.
func (ins *insertPlanner) planKeys() {
	op, b := ins.op, ins.b
	op.KeyWork.Parents = b.env.ForeignKeys(op.Table)
	if op.Replace {
		op.KeyWork.Children = b.env.Children(op.Table)
	}
	b.followKeys(op.Table, &op.KeyWork, true)
	if len(op.KeyWork.Children) > 0 {
		if d := newDeletion(b.env, op.Table); d.needsSurvey() {
			d.setSurvey(&op.KeyWork, op.Table)
		}
	}

	// An upsert that changes a key becomes an UPDATE, which is planned only when it is needed.
	assigned := upsertColumns(ins.stmt)
	for i, name := range assigned {
		assigned[i] = ins.tableColumn(name)
	}
	update := keysOfUpdate(b.env, op.Table, assigned)
	b.followKeys(op.Table, &update, false)
}

// remoteColumns returns the positions of the table's columns that are part of a remote key, on
// either side. Positions may repeat.
func (ins *insertPlanner) remoteColumns() []int {
	env, table := ins.b.env, ins.op.Table
	return ins.columnsOfKeys(env.ForeignKeys(table), env.Children(table))
}

// columnsOfKeys returns the positions of the columns of the table's own keys, and of those to which
// the keys of children refer.
func (ins *insertPlanner) columnsOfKeys(own, children []*vschema.ForeignKey) (out []int) {
	var names []string
	for _, key := range own {
		names = append(names, key.Columns...)
	}
	for _, key := range children {
		names = append(names, key.ParentColumns...)
	}
	for _, name := range names {
		if at := ins.def.ColumnIndex(name); at >= 0 { // DDL may be about to add the column
			out = append(out, at)
		}
	}
	return out
}

// neededForKeys returns the positions of the columns whose values the executor needs for remote
// keys.
func (ins *insertPlanner) neededForKeys() []int {
	work := &ins.op.KeyWork
	// A row of a table that refers to itself can be the parent of a later one.
	referring := slices.Clone(work.Children)
	for _, key := range work.Parents {
		if key.Parent == key.Child {
			referring = append(referring, key)
		}
	}
	return ins.columnsOfKeys(work.Parents, referring)
}

// copiesRemoteKey reports whether an assignment such as a = VALUES(a) can change a value on which a
// remote key depends, if all unique keys are local.
func (ins *insertPlanner) copiesRemoteKey() bool {
	table := ins.op.Table
	remote := ins.remoteColumns()
	// After this opt-out, a duplicate can be any row of the shard.
	hasSameKey := table.Placement() == vschema.Sharded && !table.ShardLocal(vschema.UniqueKeys)
	return slices.ContainsFunc(ins.op.Upsert.Copied, func(at int) bool {
		// Equal strings can differ in their spelling, which a cascade passes on.
		column := &ins.def.Columns[at]
		staysSame := hasSameKey && isVindexColumn(table, column.Name) && strings.HasSuffix(column.Base, "int")
		return slices.Contains(remote, at) && !staysSame
	})
}

// keyWork returns the work for the rows of a target.
func (d *dmlPlanner) keyWork(t *dmlTarget) plan.KeyWork {
	if d.verb != "DELETE" {
		return keysOfUpdate(d.b.env, t.Table, t.changed)
	}
	if d.history { // no row refers to a history row
		return plan.KeyWork{}
	}
	return plan.KeyWork{Children: d.b.env.Children(t.Table)}
}

// planKeys sets the work for remote keys in all targets of the Modify.
func (m *modifier) planKeys() {
	for i, t := range m.targets {
		out := m.op.Targets[i]
		out.KeyWork = m.keyWork(t)
		reached := m.b.followKeys(t.Table, &out.KeyWork, m.op.Delete)

		// A row that a cascade has deleted does not count as affected, so it matters which comes
		// first. In an update, each row has its own new values to pass on.
		returnsToTable := reached.changed[t.Table]
		passesValues := !m.op.Delete && len(out.KeyWork.Children) > 0
		if returnsToTable || passesValues {
			out.Stepwise = true
		}
		if m.op.Delete {
			m.planDeletion(t, out)
		}
		for n, other := range m.targets {
			if other.Table != t.Table && reached.updated[other.Table] {
				m.op.Targets[n].Early = true
			}
			// A child that the cascade has deleted no longer counts, so the order of a server's
			// join decides. MySQL deletes a parent that it has found by a unique key last.
			deletesChildren := m.op.Delete && other.Table != t.Table && reached.changed[other.Table]
			if deletesChildren && !m.b.env.Mode.MariaDB && m.SelectsOneRow(t.Source) {
				m.op.Targets[n].Early = true
			}
		}
	}
}

// deletedKey returns plan.Modify.DeletedKey. The work for remote keys must have been planned.
func (m *modifier) deletedKey() *plan.ValueRef {
	t, out := m.targets[0], m.op.Targets[0]
	deletesParent := m.op.Delete && len(out.KeyWork.Children) > 0
	if !deletesParent || !m.op.Simple || out.Stepwise {
		return nil
	}
	needsLookup := func(cv vschema.ColumnVindex) bool { return cv.Vindex.NeedsLookup() }
	hasOtherRows := hasCopies(t.Source) || slices.ContainsFunc(t.Table.ColumnVindexes, needsLookup)
	// PARTITION (p0) is a further condition, and an index hint can be an error.
	hasClauses := t.Ref.Extra.End > t.Ref.Extra.Start || t.Ref.Hints.End > t.Ref.Hints.Start
	key, _ := plan.RowKey(t.Def)
	if hasOtherRows || hasClauses || len(key) != 1 {
		return nil
	}
	column := t.Columns[key[0]]
	refersToKey := func(child *vschema.ForeignKey) bool {
		return len(child.ParentColumns) == 1 && strings.EqualFold(child.ParentColumns[0], column.Name)
	}
	if !strings.HasSuffix(column.Type.Base, "int") || !all(out.KeyWork.Children, refersToKey) {
		return nil
	}
	var operand parse.Expr
	switch x := semantics.Unparen(m.Root.Block.Where).(type) {
	case *parse.Binary:
		if x.Op == "=" && m.ColumnOf(x.Left) == column {
			operand = x.Right
		}
	case *parse.InExpr: // some ORMs delete even one row by a list
		if !x.Not && len(x.List) == 1 && m.ColumnOf(x.Expr) == column {
			operand = x.List[0]
		}
	}
	if ref, ok := m.b.valueOf(operand); ok && m.b.client == nil {
		return &ref
	}
	return nil
}

// unchangedRoute returns plan.Modify.Unchanged for an UPDATE that the gateway must see only because
// it assigns columns of remote keys, or nil. ORMs assign all columns of a row, and most values are
// those that it already has. shards may be nil.
func (d *dmlPlanner) unchangedRoute(shards *routing) *plan.Route {
	namesOneTable := len(d.Sources) == 1 && len(d.Blocks) == 1 && len(d.targets) == 1
	if d.verb != "UPDATE" || !namesOneTable || !shards.singleShard() {
		return nil
	}
	// The statement may run in addition to the Modify, and a replay repeats it as it is.
	hasClauses := d.Root.Limit != nil || len(d.returns) > 0 || len(d.b.uncommented().edits) > 0
	if hasClauses || d.Effect != logical.Pure || d.changesState() {
		return nil
	}
	t := d.targets[0]
	where := d.Root.Block.Where
	needsRowsAnyway := d.tracksPlacement(t) || d.raisesCounter(t)
	if where == nil || needsRowsAnyway || !d.selectsOneRow(t) {
		return nil
	}

	condition := plan.FixedText(")")
	for _, column := range t.Columns {
		work := keysOfUpdate(d.b.env, t.Table, []string{column.Name})
		if work.Empty() || !t.changes(column.Name) {
			continue
		}
		literal := d.assignedLiteral(t, column)
		if literal == nil {
			return nil
		}
		// A child that changes only its spelling keeps its parent. A parent would have to pass the
		// new spelling on.
		isNumber := literal.Kind == parse.LitInt && strings.HasSuffix(column.Type.Base, "int")
		isText := literal.Kind == parse.LitString && column.Type.Kind == value.KindString
		isTextOfChild := isText && len(work.Children) == 0
		keepsValueIfEqual := isNumber || isTextOfChild || literal.Kind == parse.LitNull
		if !keepsValueIfEqual {
			return nil
		}
		text := (&editor{b: d.b}).compile(literal.Range())
		condition.Add(plan.Wrap(" AND "+value.Ident(column.Name)+" <=> ", text, " "))
	}
	ed := d.qualify()
	span := where.Range()
	ed.insert(span.Start, " (")
	ed.put(parse.Span{Start: span.End, End: span.End}, condition)
	return &plan.Route{
		Database: shards.database, Dest: destOf(shards.fast), Write: true, Text: ed.compile(d.b.statementSpan()),
	}
}

// selectsOneRow reports whether the conditions fix a unique key of t.
func (d *dmlPlanner) selectsOneRow(t *dmlTarget) bool {
	key, unique := plan.RowKey(t.Def)
	return unique && all(key, func(at int) bool {
		// With a conversion, as in code = 0, one constant can equal many values.
		constant, fixed := d.Constant(t.Columns[at])
		return fixed && constant.TypeOf(constant.Node).Class == semantics.Classify(t.Columns[at].Type).Class
	})
}

// assignedLiteral returns the literal that is certain to be the new value of a column, or nil.
func (d *dmlPlanner) assignedLiteral(t *dmlTarget, column *semantics.Column) (literal *parse.Literal) {
	for _, a := range t.set {
		if a.column == column { // the last assignment wins
			literal, _ = a.value.(*parse.Literal)
		}
	}
	if column.Def.Generated != "" || d.b.env.Props().TriggerAssigns(t.Def, column.Name) {
		return nil
	}
	return literal
}

// applyKeyChecks makes the plan follow the foreign_key_checks of MariaDB's SET STATEMENT.
func (b *builder) applyKeyChecks(x *parse.SetStmt) {
	for _, item := range x.Items {
		if item.Value == nil || !strings.EqualFold(item.Var.Name, "foreign_key_checks") {
			continue
		}
		span := item.Value.Range()
		b.guard(span)
		setting := strings.ToUpper(strings.Trim(string(span.Text(b.src)), `'"`))
		b.env.Conversion.SkipsForeignKeys = slices.Contains([]string{"0", "OFF", "FALSE"}, setting)
	}
}
