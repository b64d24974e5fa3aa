package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// updatable reports whether s is a view whose rows correspond to rows of its tables.
func updatable(s *semantics.Source) bool {
	if !s.IsView() || !s.Def.View.Updatable {
		return false
	}
	// The callers follow the definition, so the server's flag alone is not enough.
	block := s.Query.Unparen().Block
	if block == nil || block.Select == nil || len(block.Outputs) != len(s.Columns) {
		return false
	}
	return !block.Grouped() && !block.Distinct() && block.Limit == nil
}

// baseColumn follows a column through updatable views. It returns nil if a view computes it.
func baseColumn(c *semantics.Column) *semantics.Column {
	for c != nil && updatable(c.Source) {
		c = viewColumn(c)
	}
	return c
}

// expose returns the name of a target's column in Modify.Select. It adds the column to the views
// around the target, which may hide it.
func (m *modifier) expose(c *semantics.Column) string {
	// Each view, from the innermost outwards, passes the column on under a name of its own.
	name := columnName(c)
	for view := c.Source.Block.View; view != nil; view = view.Block.View {
		alias := fmt.Sprintf("_v%d_%d", slices.Index(m.Sources, view), len(m.exposed[view]))
		m.exposed[view] = append(m.exposed[view], name+" AS "+alias)
		name = value.Ident(view.Name) + "." + alias
	}
	return name
}

// readTargets replaces the views that contain targets with their queries. It also replaces a copy
// of a reference table with its source, where all writers take their first lock.
func (m *modifier) readTargets() {
	// Columns such as shop.v.a would not match the derived table that replaces the view.
	replaced := map[string]bool{}
	for _, s := range m.Root.Block.Sources {
		if text := m.targetText(s); text != nil {
			m.ed.substitute(s.Ref.Span, text)
			replaced[s.Name] = true
			m.checkUnqualified(s)
		}
	}
	m.ed.dropSchemas(m.Root.Node, func(t parse.TableName) bool { return replaced[t.Name.Name] })
}

// checkUnqualified refuses the statement if the columns of s, once they have lost the name of its
// database, could mean another table.
func (m *modifier) checkUnqualified(s *semantics.Source) {
	if m.needsDatabaseToName(s) {
		m.err = refuseNamesakes()
	}
}

func refuseNamesakes() error {
	return errcode.New(errcode.Unsupported, "this write with tables of the same name in two databases",
		"give one of them an alias")
}

// targetText returns the replacement for a table in FROM, or nil.
func (m *modifier) targetText(s *semantics.Source) *plan.Text {
	as := " AS " + value.Ident(s.Name)
	if m.exposed[s] != nil { // a view around a target
		return plan.Wrap("(", m.viewQuery(s), ")"+as)
	}
	isTarget := slices.ContainsFunc(m.targets, func(t *dmlTarget) bool { return t.Source == s })
	if !isTarget || s.Table.Source == nil {
		return nil
	}
	// The target is a copy of a reference table. Its source is read instead, with any PARTITION.
	source := s.Table.Source
	name := value.Ident(source.Database.Name) + "." + value.Ident(source.Name)
	return plan.FixedText(name + " " + string(s.Ref.Extra.Text(s.Block.Src)) + as)
}

// viewQuery returns the definition of a view as a locking read with the exposed columns.
func (m *modifier) viewQuery(view *semantics.Source) *plan.Text {
	if err := m.b.checkViewText(view, "writing"); err != nil {
		m.err = err
	}
	q := view.Query.Unparen()
	ed := &editor{b: m.owner(q.Unit)}
	// CREATE VIEW v (a, b) can give the columns other names than the query does.
	for i, o := range q.Outputs {
		if o.Expr != nil {
			alias := parse.Span{Start: o.Expr.Range().End, End: o.Item.End}
			ed.replace(alias, " AS "+value.Ident(view.Columns[i].Name))
		}
	}
	ed.insert(q.Block.Select.ItemsEnd, ", "+strings.Join(m.exposed[view], ", "))

	// The result is planned like a client's query. That names databases, whereas the definition
	// names the servers' database.
	for _, s := range m.Sources {
		if s.Block.View != view || s.Table == nil {
			continue
		}
		m.checkUnqualified(s)
		if text := m.targetText(s); text != nil {
			ed.substitute(s.Ref.Span, text)
		} else {
			ed.replace(s.Ref.Table.Span, value.Ident(view.Table.Database.Name)+"."+value.Ident(s.Ref.Table.Name.Name))
		}
	}
	ed.dropSchemas(q.Node, func(parse.TableName) bool { return true })
	// The locking clause of the outer query does not reach into a derived table.
	lockNested(ed, q.Node)
	whole, where := q.Node.Range(), q.Block.Where
	if where == nil {
		return plan.Wrap("", ed.compile(whole), " FOR UPDATE")
	}
	return plan.JoinTexts([]*plan.Text{
		ed.compile(parse.Span{Start: whole.Start, End: where.Range().Start}),
		m.filter(semantics.Expr{Unit: q.Unit, Node: where}, ed),
		ed.compile(parse.Span{Start: where.Range().End, End: whole.End}),
		plan.FixedText(" FOR UPDATE"),
	}, "")
}

// checksRows reports whether a view has WITH CHECK OPTION.
func checksRows(view *semantics.Source) bool {
	return cmp.Or(view.Def.View.CheckOption, "NONE") != "NONE"
}

// checkingView returns ModifyTarget.View: the outermost view around t, if an UPDATE by key must go
// through it to enforce CHECK OPTION. It returns "" if that is unnecessary or impossible.
func (m *modifier) checkingView(t *dmlTarget) string {
	view := t.Source
	checks := false
	for view.Block.View != nil {
		// The shard could not evaluate a condition that uses other tables.
		hasSibling := slices.ContainsFunc(m.Sources, func(s *semantics.Source) bool {
			return s != view && s.Block.View == view.Block.View
		})
		if hasSibling {
			return ""
		}
		view = view.Block.View
		checks = checks || checksRows(view)
	}
	if !checks || m.op.Delete {
		return ""
	}
	// Every server that stores the rows must have the view.
	if view.Table.Database != t.Table.Database || hasCopies(t.Source) {
		return ""
	}
	// The write names the key and the assigned columns as the table does.
	key, _ := plan.RowKey(t.Def)
	showsKey := all(key, func(i int) bool { return baseColumn(view.Column(t.Columns[i].Name)) == t.Columns[i] })
	keepsNames := all(view.Columns, func(c *semantics.Column) bool {
		return baseColumn(c) == nil || baseColumn(c).Name == c.Name
	})
	if !showsKey || !keepsNames {
		return ""
	}
	return view.Table.Name
}

// hidesKeys reports whether the statement reaches t through a view that lacks a column of its key.
func (m *modifier) hidesKeys(t *dmlTarget) bool {
	if t.Block.View == nil {
		return false
	}
	// Only a statement with LIMIT asks, and that names one table.
	view := m.Root.Block.Sources[0]
	key, _ := plan.RowKey(t.Def)
	return !all(key, func(i int) bool {
		shows := func(c *semantics.Column) bool { return baseColumn(c) == t.Columns[i] }
		return slices.ContainsFunc(view.Columns, shows)
	})
}
