package planner

import (
	"bytes"
	"cmp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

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
	b := s.Query.Unparen().Block
	return b != nil && b.Select != nil && !b.Grouped() && !b.Distinct() && b.Limit == nil &&
		len(b.Outputs) == len(s.Columns)
}

// baseColumn follows a column through updatable views. It returns nil if a view computes it.
func baseColumn(c *semantics.Column) *semantics.Column {
	for c != nil && updatable(c.Source) {
		c = c.Source.Query.Outputs[slices.Index(c.Source.Columns, c)].Column
	}
	return c
}

// expose returns the name of a target's column in Modify.Select. It adds the column to the views
// around the target, which may hide it.
func (m *modifier) expose(c *semantics.Column) string {
	name := columnName(c)
	for view := c.Source.Block.View; view != nil; view = view.Block.View {
		alias := "_v" + strconv.Itoa(slices.Index(m.Sources, view)) + "_" + strconv.Itoa(len(m.exposed[view]))
		m.exposed[view] = append(m.exposed[view], name+" AS "+alias)
		name = value.Ident(view.Name) + "." + alias
	}
	return name
}

// readTargets replaces the views that contain targets with their queries. It also replaces a copy
// of a reference table with its source, where all writers take their first lock.
func (m *modifier) readTargets() {
	replaced := map[string]bool{}
	for _, s := range m.Root.Block.Sources {
		if text := m.targetText(s); text != nil {
			m.ed.substitute(s.Ref.Span, text)
			replaced[s.Name] = true
		}
	}
	m.ed.dropSchemas(m.Root.Node, func(t parse.TableName) bool { return replaced[t.Name.Name] })
}

// targetText returns the replacement for a table in FROM, or nil.
func (m *modifier) targetText(s *semantics.Source) *plan.Text {
	if m.exposed[s] != nil {
		return plan.Wrap("(", m.viewQuery(s), ") AS "+value.Ident(s.Name))
	}
	if !slices.ContainsFunc(m.targets, func(t *dmlTarget) bool { return t.Source == s && s.Table.Source != nil }) {
		return nil
	}
	return plan.FixedText(value.Ident(s.Table.Source.Keyspace.Name) + "." + value.Ident(s.Table.Source.Name) + " " +
		string(s.Ref.Extra.Text(s.Block.Src)) + " AS " + value.Ident(s.Name))
}

// viewQuery returns the definition of a view as a locking read with the exposed columns.
func (m *modifier) viewQuery(view *semantics.Source) *plan.Text {
	q, env := view.Query.Unparen(), &m.b.env
	if env.Mode.NoBackslashEscapes && bytes.ContainsRune(q.Src, '\\') ||
		utf8.RuneCount(q.Src) < len(q.Src) && !strings.HasPrefix(cmp.Or(env.Conversion.Charset, "utf8"), "utf8") {
		m.err = errcode.New(errcode.Unsupported, "writing view "+view.Table.String()+" with these session settings",
			"use SET NAMES utf8mb4 and an sql_mode without NO_BACKSLASH_ESCAPES")
	}
	ed := &editor{b: m.owner(q.Unit)}
	for i, o := range q.Outputs {
		if o.Expr != nil {
			ed.replace(parse.Span{Start: o.Expr.Range().End, End: o.Item.End}, " AS "+value.Ident(view.Columns[i].Name))
		}
	}
	ed.insert(q.Block.Select.ItemsEnd, ", "+strings.Join(m.exposed[view], ", "))
	for _, s := range m.Sources {
		if s.Block.View != view || s.Table == nil {
			continue
		}
		if text := m.targetText(s); text != nil {
			ed.substitute(s.Ref.Span, text)
		} else {
			ed.replace(s.Ref.Table.Span, value.Ident(view.Table.Keyspace.Name)+"."+value.Ident(s.Ref.Table.Name.Name))
		}
	}
	ed.dropSchemas(q.Node, func(parse.TableName) bool { return true })
	lockNested(ed, q.Node)
	return plan.Wrap("", ed.compile(q.Node.Range()), " FOR UPDATE")
}

func checksRows(view *semantics.Source) bool {
	return cmp.Or(view.Def.View.CheckOption, "NONE") != "NONE"
}

// checkingView returns ModifyTarget.View. The view must read only the target, contain its key, and
// rename none of its columns.
func (m *modifier) checkingView(t *dmlTarget) string {
	view, checks := t.Source, false
	for view.Block.View != nil {
		if slices.ContainsFunc(m.Sources, func(s *semantics.Source) bool {
			return s != view && s.Block.View == view.Block.View
		}) {
			return ""
		}
		view = view.Block.View
		checks = checks || checksRows(view)
	}
	key, _ := plan.RowKey(t.Def)
	if !checks || m.op.Delete || view.Table.Keyspace != t.Table.Keyspace || hasCopies(t.Source) ||
		slices.ContainsFunc(key, func(i int) bool {
			return baseColumn(view.Column(t.Columns[i].Name)) != t.Columns[i]
		}) ||
		slices.ContainsFunc(view.Columns, func(c *semantics.Column) bool {
			return baseColumn(c) != nil && baseColumn(c).Name != c.Name
		}) {
		return ""
	}
	return view.Table.Name
}

// hidesKeys reports whether the statement reaches t through a view that lacks a column of its key.
func (m *modifier) hidesKeys(t *dmlTarget) bool {
	key, _ := plan.RowKey(t.Def)
	return t.Block.View != nil && slices.ContainsFunc(key, func(i int) bool {
		return !slices.ContainsFunc(m.Root.Block.Sources[0].Columns, func(c *semantics.Column) bool {
			return baseColumn(c) == t.Columns[i]
		})
	})
}
