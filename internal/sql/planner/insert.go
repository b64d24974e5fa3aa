package planner

import (
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// insertPlanner contains the state for planning one INSERT or REPLACE.
type insertPlanner struct {
	*analysis
	stmt   *parse.InsertStmt
	target *semantics.Source
	def    *catalog.Table // nil for a temporary table
	op     *plan.Insert
	ed     *editor
	extra  []*plan.Text // select items for Upsert.Sources
}

// insert plans INSERT and REPLACE.
func (b *builder) insert(x *parse.InsertStmt) (*plan.Plan, error) {
	if b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "INSERT")
	}
	a, err := b.analyze(x)
	if err != nil {
		return nil, err
	}
	target := a.Root.Block.Sources[0]
	if target.Table == nil {
		return b.anyShardPlan(plan.Write, "system table"), nil
	}
	events := []string{"INSERT"}
	if x.Replace || len(x.OnDuplicate) > 0 {
		events = nil
	}
	if err := b.checkCopies(target.Table, events...); err != nil {
		return nil, err
	}
	if target.Stored() && target.Kind != semantics.Sharded && plan.Copies(target.Table) == nil &&
		b.env.AutoColumn(target.Table) == "" {
		if v := a.route(); v != nil && v.fast != nil {
			return b.push(plan.Write, v, a.qualify().rewrite(b.statementSpan())), nil
		}
	}
	n := &insertPlanner{analysis: a, stmt: x, target: target, ed: a.qualify(), op: &plan.Insert{
		Replace: x.Replace, Ignore: x.Ignore, Bulk: x.Bulk, Select: x.Query != nil,
	}}
	for _, step := range []func() error{n.findTable, n.splitText, n.planUpsert} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	n.findNeeded()
	if p := n.pushDown(); p != nil {
		return p, nil
	}
	if err := n.planSource(); err != nil {
		return nil, err
	}
	return &plan.Plan{
		Class: plan.Write, Root: n.op, NoCache: len(b.slots) > maxCachedValues || len(b.slots) == 0 || x.Bulk != nil,
		Strategy: "write", Reason: "each row goes to its shard",
	}, nil
}

// maxCachedValues is the maximum number of literals in an INSERT whose plan is cached. Each adds
// about 100 bytes to the plan.
const maxCachedValues = 256

// findTable determines the table and the columns that receive the rows.
func (n *insertPlanner) findTable() error {
	op, s := n.op, n.target
	if s.IsView() {
		var err error
		if s, err = n.viewTable(); err != nil {
			return err
		}
	}
	if op.Table, op.Copies = s.Table, plan.Copies(s.Table); op.Copies != nil {
		op.Table = op.Copies[0]
	}
	for _, t := range op.Copies {
		n.b.recordTable(t.Keyspace.Name, t.Name)
	}
	op.Columns = n.listedColumns()
	for i, name := range op.Columns {
		op.Columns[i] = n.tableColumn(name)
	}
	t := op.Table
	n.def, op.Keys = n.b.env.Catalog.Table(t.Keyspace.Name, t.Name), n.b.env.UniqueKeys(t)
	if n.def == nil && n.b.env.Catalog.Keyspace(t.Keyspace.Name) != nil && t.Keyspace.Sharded {
		return errcode.New(errcode.MissingTable, t.Keyspace.Name, t.Name)
	}
	return nil
}

// listedColumns returns the columns for which the rows have values, as the target names them.
func (n *insertPlanner) listedColumns() (names []string) {
	x := n.stmt
	for _, c := range x.Columns {
		names = append(names, c.Name)
	}
	for _, s := range x.Set {
		names = append(names, s.Column.Name.Name)
	}
	switch def := n.target.Def; {
	case names != nil:
	case len(x.Rows) > 0 && len(x.Rows[0].Values) == 0:
		return []string{}
	case def != nil:
		for i := range def.Columns {
			if !def.Columns[i].Invisible {
				names = append(names, def.Columns[i].Name)
			}
		}
	case n.target.Table.Authoritative:
		for _, c := range n.target.Table.Columns {
			names = append(names, c.Name)
		}
	}
	return names
}

// splitText divides the statement into the parts from which the shards' statements are built.
func (n *insertPlanner) splitText() error {
	x, op := n.stmt, n.op
	parse.Walk(x, func(node parse.Node) bool { // the rows can go to a table of another name
		if ref, ok := node.(*parse.ColumnRef); ok && (ref.Table.Name.Name != "" || n.target.IsView()) {
			if c := n.ColumnOf(ref); c != nil && c.Source == n.target && n.renames(ref) {
				n.ed.edits = slices.DeleteFunc(n.ed.edits, func(e edit) bool { return e.span == ref.Table.Span })
				n.ed.replace(ref.Span, value.Ident(n.tableColumn(c.Name)))
			}
		}
		_, isQuery := node.(parse.Query)
		return !isQuery
	})
	op.Head = n.ed.compile(parse.Span{End: x.Table.Start})
	op.Partition, op.Returning = n.ed.compile(x.Partition), n.ed.compile(x.ReturningSpan)
	if x.Bulk != nil {
		return nil
	}
	for i, values := range n.rows() {
		if op.Columns != nil && len(values) != len(op.Columns) {
			return errcode.New(errcode.ColumnCount, i+1)
		}
		row := make([]plan.InsertValue, len(values))
		for j, e := range values {
			if row[j] = n.b.insertValue(e); !row[j].Default && !row[j].Known {
				row[j].Text = n.ed.compile(e.Range())
				op.Staged = op.Staged || op.Copies != nil
			}
		}
		op.Rows = append(op.Rows, row)
	}
	return nil
}

// renames reports whether a reference to the target may be evaluated for a table of another name.
func (n *insertPlanner) renames(ref *parse.ColumnRef) bool {
	x := n.stmt
	inRows := ref.End <= x.RowsSpan.End || len(x.Set) > 0 && ref.End <= x.Set[len(x.Set)-1].End
	return inRows || slices.ContainsFunc(append(slices.Clone(n.op.Copies), n.op.Table), func(t *vschema.Table) bool {
		return t.Name != n.target.Name || ref.Table.Schema.Name != "" && ref.Table.Schema.Name != t.Keyspace.Name
	})
}

// rows returns the expressions of the VALUES or SET clause.
func (n *insertPlanner) rows() (rows [][]parse.Expr) {
	for _, r := range n.stmt.Rows {
		rows = append(rows, r.Values)
	}
	if len(n.stmt.Set) > 0 {
		rows = make([][]parse.Expr, 1)
	}
	for _, s := range n.stmt.Set {
		rows[0] = append(rows[0], s.Value)
	}
	return rows
}

// keyColumns returns the positions of the vindex columns and the columns of the unique keys.
func (n *insertPlanner) keyColumns(withLocalKeys bool) (out []int) {
	for _, cv := range n.op.Table.ColumnVindexes {
		for _, name := range cv.Columns {
			out = append(out, n.def.ColumnIndex(name))
		}
	}
	for _, k := range n.op.Keys {
		if withLocalKeys || k.Scope != plan.LocalKey {
			out = append(out, k.Columns...)
		}
	}
	return slices.DeleteFunc(out, func(i int) bool { return i < 0 })
}

// selfContained reports whether a new row concerns no shard but its own.
func (n *insertPlanner) selfContained() bool {
	return len(n.op.Table.Owned()) == 0 &&
		!slices.ContainsFunc(n.op.Keys, func(k plan.UniqueKey) bool { return k.Scope != plan.LocalKey })
}

// findNeeded determines what the gateway must know about each row.
func (n *insertPlanner) findNeeded() {
	op, u := n.op, n.op.Upsert
	if u != nil && n.selfContained() && len(u.Copied) == len(n.keyColumns(false)) {
		u.Copied = nil // the existing row is on the shard of the new row's whole key
	}
	op.Searches = op.Resolves() && !n.selfContained() || u != nil && (u.Remote || u.Changes || len(u.Copied) > 0)
	op.Searches = op.Searches || u != nil && !op.Returning.Empty() && n.b.env.AutoColumn(op.Table) != ""
	op.Needed, op.Defaults = n.keyColumns(op.Searches), map[int]plan.ValueRef{}
	if at := n.def.ColumnIndex(n.b.env.AutoColumn(op.Table)); at >= 0 {
		op.Needed = append(op.Needed, at)
	}
	if c := n.def.AutoIncrement(); c != nil {
		op.Needed = append(op.Needed, n.def.ColumnIndex(c.Name))
	}
	slices.Sort(op.Needed)
	op.Needed = slices.Compact(op.Needed)
	for _, at := range op.Needed {
		if v, ok := constantDefault(&n.def.Columns[at]); ok {
			op.Defaults[at] = v
		}
	}
	if op.Copies != nil && n.def != nil {
		op.Staged = op.Staged || slices.ContainsFunc(n.def.Columns, func(c catalog.Column) bool {
			return c.DefaultIsExpr
		})
	}
}

// constantDefault returns the value that a column has if a row omits it.
func constantDefault(c *catalog.Column) (plan.ValueRef, bool) {
	if c.Generated != "" || c.DefaultIsExpr || c.Default == "" && !c.Nullable {
		return plan.ValueRef{}, false
	}
	src := []byte("(" + cmp.Or(c.Default, "NULL") + ")")
	rows, err := BulkRows(src, parse.Span{End: len(src)}, parse.Mode{})
	if err != nil || rows[0][0].Value.Const == nil {
		return plan.ValueRef{}, false
	}
	v := rows[0][0].Value
	v.Const.UTF8 = utf8.RuneCount(v.Const.Raw) < len(v.Const.Raw)
	return v, true
}

// BulkRows returns the rows of one batch from Insert.Bulk. The values are copied and do not refer
// to slots in src.
func BulkRows(src []byte, batch parse.Span, mode parse.Mode) ([][]plan.InsertValue, error) {
	list, err := parse.Rows(src, batch, mode)
	if err != nil {
		return nil, err
	}
	b := &builder{src: src, env: plan.Env{Mode: mode}}
	rows := make([][]plan.InsertValue, len(list))
	for i, r := range list {
		rows[i] = make([]plan.InsertValue, 0, len(r.Values))
		for _, e := range r.Values {
			v := b.insertValue(e)
			if !v.Default && !v.Known && containsQuery(e) {
				return nil, errcode.New(errcode.Unsupported, "a subquery in the rows of a very long INSERT",
					"insert fewer rows at a time")
			}
			rows[i] = append(rows[i], v)
		}
	}
	return rows, nil
}

// insertValue describes one value of a row.
func (b *builder) insertValue(e parse.Expr) plan.InsertValue {
	if d, ok := e.(*parse.Default); ok && d.Column.Name == "" {
		return plan.InsertValue{Default: true}
	}
	v := plan.InsertValue{Text: &plan.Text{}}
	b.addSource(v.Text, e.Range().Start, e.Range().End)
	v.Value, v.Known = b.valueOf(e)
	return v
}

// isSelfAssignment reports whether an assignment leaves the column unchanged. The forms are id = id
// and id = LAST_INSERT_ID(id), which an upsert uses to return the ID of the existing row.
func isSelfAssignment(s parse.Assignment) bool {
	e := unparenExpr(s.Value)
	if f, ok := e.(*parse.FuncCall); ok && f.Name == "LAST_INSERT_ID" && f.Schema.Name == "" && len(f.Args) == 1 {
		e = unparenExpr(f.Args[0])
	}
	c, ok := e.(*parse.ColumnRef)
	return ok && strings.EqualFold(c.Name.Name, s.Column.Name.Name) && c.Table.Name.Name == ""
}

// isVindexColumn reports whether a vindex of the table reads the column.
func isVindexColumn(t *vschema.Table, name string) bool {
	for _, cv := range t.ColumnVindexes {
		for _, c := range cv.Columns {
			if strings.EqualFold(c, name) {
				return true
			}
		}
	}
	return false
}
