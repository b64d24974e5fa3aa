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
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// finalText returns a part of the statement as it appears in the final query of a Gather.
func (g *gatherer) finalText(u *semantics.Unit, n parse.Node) *plan.Text {
	return g.finalEdits(u, n).compile(n.Range())
}

// finalEdits replaces tables by temporary tables and removes the work that the routes have done.
func (g *gatherer) finalEdits(u *semantics.Unit, root parse.Node) *editor {
	ed := &editor{b: g.owner(u)}
	var blocks []*semantics.Block
	generated := map[parse.Node]bool{} // already written from the logical tree
	parse.Walk(root, func(n parse.Node) bool {
		e, _ := n.(parse.Expr)
		switch computed := g.computed[semantics.Expr{Unit: u, Node: e}]; {
		case generated[n]:
			return false
		case computed != "" || g.split.Omits(u, n):
			ed.substitute(n.Range(), plan.FixedText(cmp.Or(computed, "TRUE")))
			return false
		}
		switch x := n.(type) {
		case parse.Query:
			q := u.Queries[x]
			if q == nil { // the definition of a common table expression
				return false
			}
			g.finalClauses(ed, q)
			if q.Block != nil && q.Block.Select != nil {
				blocks = append(blocks, q.Block)
				g.finalBlock(ed, g.Selects[q.Block], generated)
			}
		case *parse.TableRef:
			ed.substitute(x.Span, g.finalTable(u.Tables[x]))
		case *parse.ColumnRef:
			g.finalRef(ed, x, u.Refs[x])
		}
		return true
	})
	for _, b := range blocks {
		g.keepNames(ed, b)
	}
	return ed
}

// substitute replaces a span, and separates the new text from adjacent tokens.
func (e *editor) substitute(s parse.Span, t *plan.Text) {
	gap := func(at int) string {
		if at < 0 || at >= len(e.b.src) || strings.IndexByte(" \n(),", e.b.src[at]) >= 0 {
			return ""
		}
		return " "
	}
	e.put(s, plan.Wrap(gap(s.Start-1), t, gap(s.End)))
}

func (g *gatherer) finalClauses(ed *editor, q *semantics.Query) {
	if q.With != nil {
		ed.substitute(q.With.Span, g.finalWith(q))
	}
	if q.Lock != nil {
		ed.replace(q.Lock.Span, "")
	}
	if x, ok := q.Node.(*parse.TableStmt); ok {
		span := parse.Span{Start: x.Start, End: x.Table.End}
		if q.With != nil {
			span.Start = q.With.End
		}
		ed.substitute(span, plan.Wrap("SELECT * FROM ", g.finalTable(q.Tables[x]), ""))
	}
}

// finalBlock expands stars, because a temporary table may have extra columns. If tables were
// merged, it also writes FROM and WHERE, and adds their nodes to generated.
func (g *gatherer) finalBlock(ed *editor, s *logical.Select, generated map[parse.Node]bool) {
	sel := s.Block.Select
	// As a semijoin over tables without indexes, MySQL can repeat the rows that have no match.
	if text := sel.Text(s.Src); s.FiltersOuterJoin() && !g.b.env.Mode.MariaDB && sel.With == nil &&
		!bytes.Contains(text, []byte("/*")) {
		ed.insert(sel.Start+len("SELECT"), " /*+ SUBQUERY(MATERIALIZATION) */")
	}
	for i := range sel.Items {
		if item := &sel.Items[i]; item.Star {
			g.finalStar(ed, s, item)
		}
	}
	if !s.Merged {
		return
	}
	w := joinWriter{column: g.finalColumn, expr: g.finalText, source: func(src *semantics.Source) *plan.Text {
		if r := g.split.RouteOf[src]; r != nil && r.Inputs[0] != src {
			return nil
		}
		return g.finalText(s.Unit, src.Node)
	}}
	ed.substitute(parse.Span{Start: sel.FromSpan.Start, End: max(sel.FromSpan.End, sel.WhereSpan.End)},
		plan.Wrap("FROM ", w.from(s.Join), "").AddClause(" WHERE ", " AND ", w.conditions(s.Join)))
	generated[sel.Where] = true
	for _, t := range sel.From {
		generated[t] = true
	}
}

func (g *gatherer) finalStar(ed *editor, s *logical.Select, item *parse.SelectItem) {
	var columns []*plan.Text
	exact := !s.Merged // the star selects the right columns as it is
	for _, o := range s.Outputs {
		if o.Item != item {
			continue
		}
		columns = append(columns, plan.FixedText(g.finalColumn(o.Column)+" AS "+value.Ident(o.Name)))
	}
	for _, src := range s.Sources {
		if r := g.split.RouteOf[src]; r != nil {
			exact = exact && len(r.Matches)+len(r.Partials) == 0 && g.alias(r) == value.Ident(src.Name) &&
				!slices.ContainsFunc(src.Columns, func(c *semantics.Column) bool {
					return g.names[c] != "" && c.Def.Invisible
				})
		}
	}
	switch {
	case exact || s.Open:
		if item.Table.Schema.Name != "" {
			ed.replace(item.Table.Span, value.Ident(item.Table.Name.Name))
		}
	case s.IgnoresStars():
		ed.substitute(item.Span, plan.FixedText("1"))
	default:
		ed.substitute(item.Span, plan.JoinTexts(columns, ", "))
	}
}

func (g *gatherer) finalColumn(c *semantics.Column) string {
	if r := g.split.RouteOf[c.Source]; r != nil {
		return g.alias(r) + "." + value.Ident(cmp.Or(g.names[c], c.Name))
	}
	return columnName(c)
}

func (g *gatherer) finalRef(ed *editor, x *parse.ColumnRef, ref semantics.Ref) {
	if ref.Column == nil || ref.Output != nil {
		return
	}
	name := g.finalColumn(ref.Column)
	if g.Selects[ref.Column.Source.Block].Merged || x.Table.Schema.Name != "" ||
		x.Table.Name.Name != "" && name != columnName(ref.Column) {
		ed.substitute(x.Span, plan.FixedText(name))
	}
}

// keepNames adds an alias to each select item whose name the edits would change.
func (g *gatherer) keepNames(ed *editor, b *semantics.Block) {
	first := g.Root
	for len(first.Arms) > 0 {
		first = first.Arms[0]
	}
	for _, o := range b.Outputs {
		// Only the statement's result can have names that are invalid for a table.
		if o.Expr == nil || o.Item.End > o.Expr.Range().End ||
			b != first.Block && utf8.RuneCountInString(o.Name) > maxName {
			continue
		}
		if x, ok := o.Expr.(*parse.ColumnRef); ok && !g.b.env.Mode.MariaDB {
			// MySQL reports the columns of information_schema in upper case.
			if c := b.Unit.Refs[x].Column; c != nil && databaseColumn(c.Source) != "" ||
				c == nil && len(b.Sources) > 0 && databaseColumn(b.Sources[0]) != "" {
				ed.insert(o.Item.End, " AS "+value.Ident(strings.ToUpper(o.Name)))
				continue
			}
		}
		if slices.ContainsFunc(ed.edits, func(e edit) bool {
			return e.span.Start >= o.Item.Start && e.span.End <= o.Item.End
		}) {
			ed.insert(o.Item.End, " AS "+value.Ident(o.Name))
			ed.b.guard(o.Item.Span)
		}
	}
}

func (g *gatherer) finalTable(s *semantics.Source) *plan.Text {
	as := " AS " + value.Ident(s.Name)
	switch r := g.split.RouteOf[s]; {
	case r != nil:
		return plan.Wrap("", g.tableName(r), " AS "+g.alias(r))
	case s.CTE != nil:
		return plan.FixedText(g.cteName(cmp.Or(s.Target, s)) + as)
	case s.IsView():
		return plan.Wrap("(", g.finalView(s), ")"+as)
	}
	ed := &editor{b: g.owner(s.Block.Unit)}
	ed.qualifyTable(s)
	return ed.compile(s.Ref.Span)
}

// finalView returns the query of a view, with the view's column names.
func (g *gatherer) finalView(s *semantics.Source) *plan.Text {
	q, env := s.Query, &g.b.env
	if env.Mode.NoBackslashEscapes && bytes.ContainsRune(q.Src, '\\') ||
		utf8.RuneCount(q.Src) < len(q.Src) && !strings.HasPrefix(cmp.Or(env.Conversion.Charset, "utf8"), "utf8") {
		g.err = errcode.New(errcode.Unsupported, "reading view "+s.Table.String()+" with these session settings",
			"use SET NAMES utf8mb4 and an sql_mode without NO_BACKSLASH_ESCAPES")
	}
	text := g.finalText(q.Unit, q.Node)
	if env.Mode.MariaDB && len(q.OrderBy) > 0 && q.Limit == nil { // it ignores a bare ORDER BY in a derived table
		text = plan.Wrap("", text, limitClause(allRows))
	}
	if slices.EqualFunc(s.Columns, q.Outputs, func(c *semantics.Column, o *semantics.Output) bool {
		return c.Name == o.Name
	}) {
		return text
	}
	names := make([]string, len(s.Columns))
	for i, c := range s.Columns {
		names[i] = value.Ident(c.Name)
	}
	return plan.Wrap("WITH _view ("+strings.Join(names, ", ")+") AS (", text, ") SELECT * FROM _view")
}

// cteName returns the name of one use of a common table expression. Each use that reads temporary
// tables gets its own definition, because MySQL cannot open such a table twice.
func (g *gatherer) cteName(s *semantics.Source) string {
	gathers := false
	s.Query.Walk(s.Query.Node, func(u *semantics.Unit, n parse.Node) bool {
		gathers = gathers || g.split.RouteOf[u.Tables[n]] != nil
		return !gathers
	})
	first := slices.IndexFunc(g.Sources, func(o *semantics.Source) bool { return o.CTE == s.CTE })
	if !gathers || g.Sources[first] == s {
		return value.Ident(s.CTE.Name.Name)
	}
	return "_cte" + strconv.Itoa(slices.Index(g.Sources, s)+1)
}

func (g *gatherer) finalWith(q *semantics.Query) *plan.Text {
	var definitions []*plan.Text
	for i := range q.With.CTEs {
		c, previous := &q.With.CTEs[i], ""
		if len(q.Uses[c]) == 0 { // the server may lack its tables, but must still check its name
			definitions = append(definitions, plan.FixedText(value.Ident(c.Name.Name)+" AS (SELECT 1)"))
		}
		for _, s := range q.Uses[c] {
			name := g.cteName(s)
			if name == previous {
				continue
			}
			// MySQL evaluates such a definition once for all uses, and MariaDB once for each.
			if previous != "" && !g.b.env.Mode.MariaDB && g.EffectOf(s.Query.Unit, c.Query) != logical.Pure {
				g.err = errcode.New(errcode.Unsupported, "using the nondeterministic WITH query "+c.Name.Name+" twice",
					"store its rows in a table first")
			}
			ed := g.finalEdits(s.Query.Unit, c.Query)
			ed.substitute(c.Name.Span, plan.FixedText(name))
			definitions, previous = append(definitions, ed.compile(c.Span)), name
		}
	}
	if q.With.Recursive {
		return new(plan.Text).AddClause("WITH RECURSIVE ", ", ", definitions)
	}
	return new(plan.Text).AddClause("WITH ", ", ", definitions)
}
