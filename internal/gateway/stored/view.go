package stored

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// The gateway merges a view into the write that names it, and runs the result as a step:
//
//	CREATE VIEW open AS SELECT title AS label FROM ticket WHERE NOT closed
//	UPDATE open SET label = 'a'
//	UPDATE ticket AS t SET t.title = 'a' WHERE NOT t.closed
//
// The step comes back here if it writes another view. It needs privileges on the view's tables.

// viewMerger rewrites a write for one view.
type viewMerger struct {
	write, query *semantics.Statement
	view         *semantics.Source // in write
	// names has the qualifiers that the tables of the view's query get in the write.
	names map[*semantics.Source]string
	edits parse.Edits
}

func (r *Runner) writeView(st Statement, target *plan.InterpretTarget) (wire.OK, error) {
	tree := props.Body(st.Tree)
	m, err := r.newViewMerger(st.SQL, tree, target)
	if err != nil {
		return wire.OK{}, err
	}
	if obstacle := m.obstacle(); obstacle != "" {
		return wire.OK{}, refuse("a write to view " + target.Def.Name + " with " + obstacle)
	}
	if err := r.checkDefinerWrites(target, m); err != nil {
		return wire.OK{}, err
	}
	switch x := tree.(type) {
	case *parse.InsertStmt:
		m.mergeInsert(x)
	case *parse.UpdateStmt:
		m.mergeSelection(x.Where, x.Set[len(x.Set)-1].Value.Range().End)
	case *parse.DeleteStmt:
		for _, name := range x.Targets {
			if x.Multi && strings.EqualFold(name.Name.Name, m.view.Name) {
				m.edits.Replace(name.Span, " "+m.names[m.tables()[0]]+" ")
			}
		}
		m.mergeSelection(x.Where, x.From[len(x.From)-1].Range().End)
	}
	out := r.run(Step{SQL: m.edits.Apply(nil, st.SQL)[tree.Range().Start:]})
	return out.OK, out.Err
}

// bindingEnv returns the tables and the default database in which the current step was planned.
func (r *Runner) bindingEnv() semantics.Env {
	return semantics.Env{VSchema: r.env.VSchema, Catalog: r.env.Catalog, Database: r.env.Database, Mode: r.env.Mode}
}

func (r *Runner) newViewMerger(sql []byte, tree parse.Statement, target *plan.InterpretTarget) (*viewMerger, error) {
	text, err := r.queryOfView(target.Database.Name, target.Def)
	if err != nil {
		return nil, err
	}
	query, err := r.parseQuery([]byte(text))
	if err != nil {
		return nil, err
	}
	m := &viewMerger{names: map[*semantics.Source]string{}}
	env := r.bindingEnv()
	if m.write, err = semantics.Bind(sql, tree, env); err != nil {
		return nil, err
	}
	env.Database = target.Database.Name
	if m.query, err = semantics.Bind([]byte(text), query, env); err != nil {
		return nil, err
	}
	// In the merged statement, a function could get the user's privileges instead of the definer's.
	callsFunction := false
	m.query.Walk(query, func(_ *semantics.Unit, n parse.Node) bool {
		callsFunction = callsFunction || r.isStoredCall(n)
		return !callsFunction
	})
	if callsFunction {
		return nil, refuse("a write to view " + target.Def.Name + ", which calls a stored function")
	}
	for _, s := range m.write.Root.Block.Sources {
		if s.Name == target.Name && s.Def == target.Def {
			m.view = s
		}
	}
	if m.view == nil {
		return nil, refuse("a write to view " + target.Def.Name + " under a routing rule")
	}
	for i, s := range m.tables() {
		m.names[s] = value.Ident(fmt.Sprintf("pelorus_view%d_%d", r.depth, i))
	}
	return m, nil
}

// definition returns the view's query, which the planner has found to be a single SELECT.
func (m *viewMerger) definition() *semantics.Query { return m.query.Root.Unparen() }

func (m *viewMerger) tables() []*semantics.Source { return m.definition().Block.Sources }

// output returns the item of the view's query for one of its columns.
func (m *viewMerger) output(c *semantics.Column) *semantics.Output {
	return m.definition().Outputs[slices.Index(m.view.Columns, c)]
}

// obstacle names what the merged statement would lose or wrongly accept, or returns "".
func (m *viewMerger) obstacle() string {
	query := m.definition().Block.Select
	var assignments []parse.Assignment
	var written []*semantics.Column
	needsOneTable, checksRows := true, cmp.Or(m.view.Def.View.CheckOption, "NONE") != "NONE"
	switch x := m.write.Root.Node.(type) {
	case *parse.InsertStmt:
		isMissing := func(name parse.Ident) bool { return m.view.Column(name.Name) == nil }
		if slices.ContainsFunc(x.Columns, isMissing) {
			return "a column that it lacks"
		}
		if x.RowAlias.Name != "" || x.Replace && query.Where != nil {
			return "this form of INSERT or REPLACE"
		}
		if m.reusesTableName(x) {
			return "another use of the name of its table"
		}
		written = m.view.Columns
	case *parse.UpdateStmt:
		assignments, needsOneTable = x.Set, false
	case *parse.DeleteStmt:
		checksRows = false
	}
	for i := range assignments {
		if c := m.write.ColumnOf(&assignments[i].Column); c != nil && c.Source == m.view {
			written = append(written, c)
		}
	}
	for _, c := range written {
		if base := m.output(c).Column; base == nil || base.Source != m.output(written[0]).Column.Source {
			return "computed columns, or columns of several tables"
		}
	}
	isDerived := func(s *semantics.Source) bool { return s.Ref == nil }
	switch {
	case checksRows:
		return "CHECK OPTION"
	case len(m.write.Root.Outputs) > 0:
		return "RETURNING"
	case query.OrderBy != nil, query.With != nil, slices.ContainsFunc(m.tables(), isDerived):
		return "ORDER BY, WITH or a derived table in its query"
	case needsOneTable && len(m.tables()) > 1:
		return "a join in its query"
	case contains(m.write.Root.Node, m.resistsMerge):
		return "a column that it lacks, DEFAULT(column), USING or such an outer join"
	}
	return ""
}

// reusesTableName reports whether an INSERT has a name that would be confused with the view's
// table, which cannot get an alias there.
func (m *viewMerger) reusesTableName(x *parse.InsertStmt) bool {
	ref := m.tables()[0].Ref // nil for a derived table
	isTableName := func(name string) bool { return ref != nil && strings.EqualFold(name, ref.Table.Name.Name) }
	return contains(x, func(n parse.Node) bool {
		if name, ok := n.(*parse.ColumnRef); ok {
			return isTableName(name.Table.Name.Name) && m.write.ColumnOf(name) == nil
		}
		isNamesake := func(s *semantics.Source) bool { return s != m.view && s.Node == n && isTableName(s.Name) }
		return x.OnDuplicate != nil && slices.ContainsFunc(m.write.Sources, isNamesake)
	})
}

// writtenTable returns the table of the view's query that the write changes. The write must have no
// obstacle.
func (m *viewMerger) writtenTable() *semantics.Source {
	if x, isUpdate := m.write.Root.Node.(*parse.UpdateStmt); isUpdate {
		for i := range x.Set {
			if c := m.write.ColumnOf(&x.Set[i].Column); c != nil && c.Source == m.view {
				return m.output(c).Column.Source
			}
		}
	}
	return m.tables()[0]
}

// resistsMerge reports whether a node of the write would change its meaning.
func (m *viewMerger) resistsMerge(n parse.Node) bool {
	isView := func(n parse.Node) bool { return n == m.view.Node }
	switch x := n.(type) {
	case *parse.ColumnRef: // it could name a column that the view hides
		return x.Table.Name.Name == "" && m.write.Refs[x] == semantics.Ref{}
	case *parse.Default:
		return x.Column.Name != ""
	case *parse.JoinExpr:
		// The view's condition goes into WHERE, where it would reject the NULLs of an outer join.
		keepsCondition := x.Kind == "INNER" || x.Kind == "LEFT" && contains(x.Left, isView)
		return contains(x, isView) && (!keepsCondition || x.Using != nil)
	}
	return false
}

// text returns a part of the view's query, with the new names of its tables.
func (m *viewMerger) text(root parse.Node) string {
	var edits parse.Edits
	start := root.Range().Start
	parse.Walk(root, func(n parse.Node) bool {
		span := parse.Span{Start: n.Range().Start - start, End: n.Range().End - start}
		switch x := n.(type) {
		case *parse.ColumnRef:
			if c := m.query.ColumnOf(x); c != nil && m.names[c.Source] != "" {
				edits.Replace(span, m.names[c.Source]+"."+value.Ident(c.Name))
			}
		case *parse.TableRef:
			if s := m.query.Tables[x]; m.names[s] != "" {
				edits.Replace(span, m.tableSQL(s)+" AS "+m.names[s])
			}
		}
		return true
	})
	return string(edits.Apply(nil, root.Range().Text(m.query.Src)))
}

// tableSQL returns the name of one of the view's tables, with any PARTITION clause.
func (m *viewMerger) tableSQL(s *semantics.Source) string {
	name := value.Ident(s.Schema) + "." + value.Ident(s.Ref.Table.Name.Name)
	return name + " " + string(s.Ref.Extra.Text(m.query.Src))
}

// replaceColumns replaces the view's columns with their definitions. It qualifies those of the
// write's other tables, because the view's tables may have columns with the same names.
func (m *viewMerger) replaceColumns() {
	for name, ref := range m.write.Refs {
		switch c := ref.Column; {
		case c == nil:
		case c.Source == m.view && m.output(c).Column != nil:
			m.edits.Replace(name.Span, " "+m.text(m.output(c).Expr))
		case c.Source == m.view:
			m.edits.Replace(name.Span, " ("+m.text(m.output(c).Expr)+")")
		case c.Source.Block == m.view.Block && name.Table.Name.Name == "":
			m.edits.Replace(name.Span, " "+value.Ident(c.Source.Name)+"."+value.Ident(c.Name))
		}
	}
}

func (m *viewMerger) mergeInsert(x *parse.InsertStmt) {
	table := m.tables()[0]
	m.names[table] = value.Ident(table.Ref.Table.Name.Name) // INSERT has no alias for its table
	m.replaceColumns()
	m.edits.Replace(x.Table.Span, " "+m.tableSQL(table))
	var names []string
	for _, name := range x.Columns {
		names = append(names, m.output(m.view.Column(name.Name)).Column.Name)
	}
	hasOnlyDefaults := len(x.Rows) > 0 && len(x.Rows[0].Values) == 0
	if names == nil && !hasOnlyDefaults {
		for _, c := range m.view.Columns {
			names = append(names, m.output(c).Column.Name)
		}
	}
	if x.Set == nil {
		m.edits.Replace(x.ColumnsSpan, " ("+catalog.Idents(names)+") ")
	}
}

// mergeSelection edits an UPDATE or DELETE. If where is nil, at is the place for that clause.
func (m *viewMerger) mergeSelection(where parse.Expr, at int) {
	query := m.definition().Block.Select
	if query.Where != nil && where != nil {
		m.edits.Insert(where.Range().Start, " ("+m.text(query.Where)+") AND (")
	}
	m.replaceColumns()
	var tables []string
	for _, t := range query.From {
		tables = append(tables, m.text(t))
	}
	from := strings.Join(tables, ", ")
	if len(m.tables()) > 1 {
		from = "(" + from + ")"
	}
	m.edits.Replace(m.view.Ref.Span, " "+from+" ")
	switch {
	case query.Where == nil:
	case where == nil:
		m.edits.Insert(at, " WHERE "+m.text(query.Where)+" ")
	default:
		m.edits.Insert(where.Range().End, ")")
	}
}
