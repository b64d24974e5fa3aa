package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// planUpsert divides the ON DUPLICATE KEY UPDATE clause at its references to the new row.
func (n *insertPlanner) planUpsert() (err error) {
	x := n.stmt
	if len(x.OnDuplicate) == 0 {
		return nil
	}
	u := &plan.Upsert{Alias: x.RowAlias.Name}
	n.op.Upsert = u
	for _, alias := range x.ColAliases {
		u.ColumnAliases = append(u.ColumnAliases, alias.Name)
	}
	parts := map[parse.Span]plan.UpsertPart{}
	for _, s := range x.OnDuplicate {
		parse.Walk(s.Value, func(node parse.Node) bool {
			part := plan.UpsertPart{Inserted: n.insertedColumn(node), Source: -1}
			ref, isRef := node.(*parse.ColumnRef)
			if isRef && part.Inserted < 0 && err == nil {
				part.Source, err = n.sourceColumn(ref)
			}
			if part.Inserted >= 0 || part.Source >= 0 {
				parts[node.Range()] = part
			}
			if n.valuesArgument(node) != nil {
				u.ValuesCalls++
				return false
			}
			return true
		})
	}
	from := x.OnDuplicate[0].Start
	addText := func(to int) {
		u.Parts = append(u.Parts, plan.UpsertPart{Text: n.ed.compile(parse.Span{Start: from, End: to}), Inserted: -1, Source: -1})
	}
	for _, span := range slices.SortedFunc(maps.Keys(parts), func(a, b parse.Span) int { return a.Start - b.Start }) {
		addText(span.Start)
		part := parts[span]
		part.Text, from = n.ed.compile(span), span.End
		u.Parts = append(u.Parts, part)
	}
	addText(x.OnDupSpan.End)
	u.Sources = len(n.extra)
	n.classifyAssignments(u)
	return err
}

// valuesArgument returns the column of VALUES(column), or nil for any other node.
func (n *insertPlanner) valuesArgument(node parse.Node) *parse.ColumnRef {
	f, ok := node.(*parse.FuncCall)
	if !ok || len(f.Args) != 1 || f.Name != "VALUES" && (f.Name != "VALUE" || !n.b.env.Mode.MariaDB) {
		return nil
	}
	ref, _ := f.Args[0].(*parse.ColumnRef)
	return ref
}

// insertedColumn returns the position of the new row's column that a node reads, or -1.
func (n *insertPlanner) insertedColumn(node parse.Node) int {
	if ref := n.valuesArgument(node); ref != nil {
		return n.def.ColumnIndex(n.tableColumn(ref.Name.Name))
	}
	ref, ok := node.(*parse.ColumnRef)
	alias := n.stmt.RowAlias.Name
	if !ok || alias == "" || n.ColumnOf(ref) != nil || cmp.Or(ref.Table.Name.Name, alias) != alias {
		return -1
	}
	for i, name := range n.op.Columns {
		if i < len(n.stmt.ColAliases) {
			name = n.stmt.ColAliases[i].Name
		}
		if strings.EqualFold(name, ref.Name.Name) {
			return n.def.ColumnIndex(n.op.Columns[i])
		}
	}
	return -1
}

// sourceColumn adds ref to the select list if it names a column of the query's tables, and returns
// its index in n.extra. Otherwise it returns -1. The tables of a grouped query are not visible.
func (n *insertPlanner) sourceColumn(ref *parse.ColumnRef) (int, error) {
	bound := n.ColumnOf(ref)
	if !n.op.Select || bound != nil && bound.Source != n.target {
		return -1, nil
	}
	block := n.Root.Block.Nested[0].Unparen().Block
	if block == nil || block.Grouped() {
		return -1, nil
	}
	for _, s := range block.Sources {
		c := s.Column(ref.Name.Name)
		switch {
		case cmp.Or(ref.Table.Name.Name, s.Name) != s.Name || c == nil && (!s.Open || bound != nil):
			continue
		case bound != nil && !n.target.Open:
			return -1, errcode.New(errcode.InsertAmbiguousColumn, string(ref.Text(n.b.src)))
		case block.Select == nil || block.Distinct() &&
			!slices.ContainsFunc(block.Outputs, func(o *semantics.Output) bool { return o.Column == c }):
			return -1, errcode.New(errcode.Unsupported,
				"ON DUPLICATE KEY UPDATE with a column that the query does not list", "use VALUES(column)")
		}
		n.extra = append(n.extra, plan.FixedText(fmt.Sprintf("%s AS _source%d", ref.Text(n.b.src), len(n.extra))))
		return len(n.extra) - 1, nil
	}
	return -1, nil
}

// classifyAssignments determines whether a shard can run the assignments by itself.
func (n *insertPlanner) classifyAssignments(u *plan.Upsert) {
	x, watched := n.stmt, n.keyColumns(false)
	keys := len(watched)
	for i := 0; i < len(watched); i++ { // a generated column reads only earlier generated columns
		c := &n.def.Columns[watched[i]]
		watched, u.Changes = append(watched, plan.ColumnsIn(n.def, c.Generated)...), u.Changes || c.OnUpdate != ""
	}
	for _, s := range x.OnDuplicate {
		name := n.tableColumn(s.Column.Name.Name)
		at := n.def.ColumnIndex(name)
		u.Remote = u.Remote || n.readsTables(s.Value)
		if c := n.ColumnOf(s.Value); isSelfAssignment(s) || c != nil && c == n.target.Column(s.Column.Name.Name) {
			continue
		}
		u.SetsCounter = u.SetsCounter || at >= 0 && n.def.Columns[at].AutoIncrement
		switch {
		case n.def == nil && isVindexColumn(n.op.Table, name):
			u.Changes = true
		case !slices.Contains(watched, at):
		case slices.Contains(watched[keys:], at) || n.insertedColumn(unparenExpr(s.Value)) != at:
			u.Changes = true
		case !slices.Contains(u.Copied, at):
			u.Copied = append(u.Copied, at)
		}
	}
	u.Remote = u.Remote && !n.subqueriesLocal(*x)
	if n.op.Copies != nil { // each copy would compute its own value
		uses := props.UsesOf(&parse.InsertStmt{OnDuplicate: x.OnDuplicate}, n.b.env.Mode)
		u.Remote = u.Remote || uses&(props.UsesNondeterminism|props.CallsStored|props.SetsUserVars) != 0
	}
}
