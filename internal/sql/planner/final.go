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
	var derived []*semantics.Query     // subqueries that become derived tables
	var limited []*semantics.Query     // see maySplitLimit
	generated := map[parse.Node]bool{} // already written from the logical tree
	g.b.walk(root, func(n parse.Node) bool {
		if generated[n] {
			return false
		}
		e, _ := n.(parse.Expr)
		if computed := g.computed[semantics.Expr{Unit: u, Node: e}]; computed != "" {
			ed.substitute(n.Range(), plan.FixedText(computed))
			return false
		}
		if g.parts.Omits(u, n) { // every gathered row satisfies this condition
			ed.substitute(n.Range(), plan.FixedText("TRUE"))
			return false
		}
		switch x := n.(type) {
		case parse.Query:
			q := u.Queries[x]
			if q == nil { // finalWith writes the definition of a WITH query once for each use
				return false
			}
			if g.maySplitLimit(q) {
				ed.insert(x.Range().Start, "WITH _pelorus_limited"+g.listedColumns(q)+" AS (")
				limited = append(limited, q)
			}
			g.finalClauses(ed, q)
			if q.Block != nil && q.Block.Select != nil {
				blocks = append(blocks, q.Block)
				g.finalBlock(ed, g.Selects[q.Block], generated)
			}
		case *parse.InExpr, *parse.Subquery:
			if q := u.Queries[comparedQuery(x)]; q != nil && g.needsDerivedTable(q) {
				ed.insert(q.Node.Range().Start, "SELECT * FROM (")
				derived = append(derived, q)
			}
		case *parse.TableRef:
			ed.substitute(x.Span, g.finalTable(u.Tables[x]))
		case *parse.ColumnRef:
			g.finalRef(ed, x, u.Refs[x])
		}
		return true
	})
	// Only now is it known which select items have changed.
	for _, block := range blocks {
		g.keepNames(ed, block)
		if g.losesOuterConditions(g.Selects[block]) { // HAVING rules out the search by an index
			ed.insert(max(block.Select.FromSpan.End, block.Select.WhereSpan.End), " HAVING TRUE")
		}
	}
	// This comes last, so that it encloses what the other edits have appended to a subquery.
	for _, q := range derived {
		ed.insert(q.Node.Range().End, endOfDerivedTable(q))
	}
	for _, q := range limited {
		ed.insert(q.Node.Range().End, ") SELECT * FROM _pelorus_limited"+limitClause(allRows))
	}
	return ed
}

// maySplitLimit reports whether q is a derived table whose LIMIT MariaDB may apply to each group or
// window partition, by its split_materialized optimization. Temporary tables can lead it to that
// plan where the client's tables would not. An enclosing derived table hides the join from q.
func (g *gatherer) maySplitLimit(q *semantics.Query) bool {
	if !g.b.env.Mode.MariaDB {
		return false
	}
	inner, hasLimit := q, q.Limit != nil
	for len(inner.Arms) == 1 { // parentheses
		inner = inner.Arms[0]
		hasLimit = hasLimit || inner.Limit != nil
	}
	if !hasLimit || inner.Block == nil || len(inner.Block.Group)+len(inner.Block.Windows) == 0 {
		return false
	}
	g.Meter.Scan(len(g.Sources))
	return slices.ContainsFunc(g.Sources, func(s *semantics.Source) bool { return s.Query == q })
}

// listedColumns returns the column list of the WITH query that q defines, or "" if there is none.
// With such a list, the select items of q need no distinct names.
func (g *gatherer) listedColumns(q *semantics.Query) string {
	at := slices.IndexFunc(g.Sources, func(s *semantics.Source) bool { return s.Query == q && s.CTE != nil })
	if at < 0 || len(g.Sources[at].CTE.Columns) == 0 {
		return ""
	}
	var names []string
	for _, column := range g.Sources[at].CTE.Columns {
		names = append(names, value.Ident(column.Name))
	}
	return " (" + strings.Join(names, ", ") + ")"
}

// finalClauses edits the clauses that any kind of query can have.
func (g *gatherer) finalClauses(ed *editor, q *semantics.Query) {
	if q.With != nil {
		ed.substitute(q.With.Span, g.finalWith(q))
	}
	if g.SkipsOffset(q) {
		ed.replace(logical.OffsetSpan(q.Limit), "")
	}
	if q.Lock != nil { // the routes have locked the real rows
		ed.replace(q.Lock.Span, "")
	}
	if x, ok := q.Node.(*parse.TableStmt); ok { // TABLE t allows no alias
		span := parse.Span{Start: x.Start, End: x.Table.End}
		if q.With != nil {
			// The WITH clause has been replaced above.
			span.Start = q.With.End
		}
		keyword := "SELECT"
		if hints := g.addedHints(g.Selects[q.Block]); hints != "" {
			keyword += " /*+" + hints + " */"
		}
		ed.substitute(span, plan.Wrap(keyword+" * FROM ", g.finalTable(q.Tables[x]), ""))
	}
}

// finalBlock expands stars, because a temporary table may have extra columns. If tables were
// merged, it also writes FROM and WHERE, and adds their nodes to generated.
func (g *gatherer) finalBlock(ed *editor, s *logical.Select, generated map[parse.Node]bool) {
	sel := s.Block.Select
	g.finalHints(ed, s)
	for i := range sel.Items {
		if item := &sel.Items[i]; item.Star {
			g.finalStar(ed, s, item)
		}
	}
	if !s.Merged {
		return
	}

	// The tables of a route need not be adjacent in the text, so edits cannot join them. The
	// temporary table takes the place of the route's first table.
	source := func(src *semantics.Source) *plan.Text {
		if r := g.parts.RouteOf[src]; r != nil && r.Inputs[0] != src {
			return nil
		}
		return g.finalText(s.Unit, src.Node)
	}
	w := joinWriter{source: source, column: g.finalColumn, expr: g.finalText}
	text := plan.Wrap("FROM ", w.from(s.Join), "")
	text.AddClause(" WHERE ", " AND ", w.conditions(s.Join))
	ed.substitute(parse.Span{Start: sel.FromSpan.Start, End: max(sel.FromSpan.End, sel.WhereSpan.End)}, text)
	// The caller's walk must not edit what has just been written.
	generated[sel.Where] = true
	for _, table := range sel.From {
		generated[table] = true
	}
}

// finalStar replaces * or t.* by its columns, unless it selects the right ones as it is.
func (g *gatherer) finalStar(ed *editor, s *logical.Select, item *parse.SelectItem) {
	g.Meter.Scan(len(s.Outputs))
	unchanged := !s.Merged && all(s.Sources, func(src *semantics.Source) bool {
		r := g.parts.RouteOf[src]
		if r == nil {
			return true
		}
		hasComputed := len(r.Matches) > 0 || len(r.Partials) > 0
		// The copy of an invisible column may have to be visible; see define.
		g.Meter.Work(len(src.Columns))
		hasInvisible := slices.ContainsFunc(src.Columns, func(c *semantics.Column) bool {
			return g.names[c] != "" && c.Def.Invisible
		})
		return !hasComputed && !hasInvisible && g.alias(r) == value.Ident(src.Name)
	})
	switch {
	case unchanged || s.Open: // unknown columns cannot be listed
		if item.Table.Schema.Name != "" { // the temporary table may be in another database
			ed.replace(item.Table.Span, value.Ident(item.Table.Name.Name))
		}
	case s.IgnoresStars(): // the routes have not fetched the columns
		ed.substitute(item.Span, plan.FixedText("1"))
	default:
		var columns []*plan.Text
		for _, o := range s.Outputs {
			if o.Item == item {
				columns = append(columns, plan.FixedText(g.finalColumn(o.Column)+" AS "+value.Ident(o.Name)))
			}
		}
		// The aliases restore the names that merging has changed.
		ed.substitute(item.Span, plan.JoinTexts(columns, ", "))
	}
}

// finalColumn returns the qualified name of c in the final query.
func (g *gatherer) finalColumn(c *semantics.Column) string {
	if r := g.parts.RouteOf[c.Source]; r != nil {
		name := g.alias(r) + "." + value.Ident(cmp.Or(g.names[c], c.Name))
		g.Meter.Allocate(len(name))
		return name
	}
	return columnName(c)
}

// sharesFinalName reports whether s is a view that becomes a derived table of the final query, in
// which another table has the same name. Only temporary tables get names of their own there.
func (g *gatherer) sharesFinalName(s *semantics.Source) bool {
	if !s.IsView() || g.parts.RouteOf[s] != nil {
		return false
	}
	isRenamed := func(other *semantics.Source) bool {
		r := g.parts.RouteOf[other]
		return r != nil && g.alias(r) != value.Ident(other.Name)
	}
	g.Meter.Scan(len(g.Sources))
	return hasNamesake(s, g.Sources) && hasNamesake(s, slices.DeleteFunc(slices.Clone(g.Sources), isRenamed))
}

// finalRef rewrites a column reference that would no longer find its column.
func (g *gatherer) finalRef(ed *editor, x *parse.ColumnRef, ref semantics.Ref) {
	// The server resolves unknown names, or reports them. An alias stays valid.
	if ref.Column == nil || ref.Output != nil {
		return
	}
	name := g.finalColumn(ref.Column)
	merged := g.Selects[ref.Column.Source.Block].Merged // its columns may have new names
	namesDatabase := x.Table.Schema.Name != ""
	if namesDatabase && g.sharesFinalName(ref.Column.Source) {
		g.err = errcode.New(errcode.Unsupported, "a view beside a table of the same name, in a query across shards,",
			"give one of them an alias")
	}
	namesOldAlias := x.Table.Name.Name != "" && name != columnName(ref.Column)
	if merged || namesDatabase || namesOldAlias {
		ed.substitute(x.Span, plan.FixedText(name))
	}
}

// keepNames adds an alias to each select item whose name the edits would change.
func (g *gatherer) keepNames(ed *editor, block *semantics.Block) {
	first := g.Root // its select list names the columns of the result
	for len(first.Arms) > 0 {
		first = first.Arms[0]
	}
	for _, o := range block.Outputs {
		if o.Expr == nil || o.Item.End > o.Expr.Range().End { // a star, or an item with an alias
			continue
		}
		// Only the statement's result can have names that are invalid for a table.
		if block != first.Block && utf8.RuneCountInString(o.Name) > maxName {
			continue
		}
		// MySQL reports the columns of information_schema in upper case.
		if !g.b.env.Mode.MariaDB && isMetadataColumn(block, o.Expr) {
			ed.insert(o.Item.End, " AS "+value.Ident(strings.ToUpper(o.Name)))
			continue
		}
		g.Meter.Scan(len(ed.edits))
		edited := slices.ContainsFunc(ed.edits, func(e edit) bool {
			return e.span.Start >= o.Item.Start && e.span.End <= o.Item.End
		})
		if edited {
			ed.insert(o.Item.End, " AS "+value.Ident(o.Name))
			ed.b.guard(o.Item.Span) // the name of SUM(a) + 1 contains its literal
		}
	}
}

// isMetadataColumn reports whether e names a column of a gathered information_schema table.
func isMetadataColumn(block *semantics.Block, e parse.Expr) bool {
	ref, ok := e.(*parse.ColumnRef)
	if !ok {
		return false
	}
	if c := block.Unit.Refs[ref].Column; c != nil {
		return databaseColumn(c.Source) != ""
	}
	// The columns of these tables are unknown, so a bare name in a join of two stays unresolved.
	return len(block.Sources) > 0 && databaseColumn(block.Sources[0]) != ""
}

// finalTable returns what takes the place of a named table in the final query.
func (g *gatherer) finalTable(s *semantics.Source) *plan.Text {
	as := " AS " + value.Ident(s.Name)
	switch r := g.parts.RouteOf[s]; {
	case r != nil:
		// The alias lets the client's qualified columns stay as they are.
		return plan.Wrap("", g.tableName(r), " AS "+g.alias(r))
	case s.CTE != nil: // a recursive reference names the use that is being defined
		return plan.FixedText(g.cteName(cmp.Or(s.Target, s)) + as)
	case s.IsView(): // the server's own copy of the view would read only its shard
		return plan.Wrap("(", g.finalView(s), ")"+as)
	}
	// The server reads this table itself; see chooseServer.
	ed := &editor{b: g.owner(s.Block.Unit)}
	ed.qualifyTable(s)
	return ed.compile(s.Ref.Span)
}

// finalView returns the query of a view, with the view's column names.
func (g *gatherer) finalView(view *semantics.Source) *plan.Text {
	q := view.Query
	if err := g.b.checkViewText(view, "reading"); err != nil {
		g.err = err
	}
	text := g.finalText(q.Unit, q.Node)
	// MariaDB ignores ORDER BY without LIMIT in a derived table, but not in a view.
	if g.b.env.Mode.MariaDB && len(q.OrderBy) > 0 && q.Limit == nil {
		text.AddFixed(limitClause(allRows))
	}
	sameName := func(c *semantics.Column, o *semantics.Output) bool { return c.Name == o.Name }
	if slices.EqualFunc(view.Columns, q.Outputs, sameName) {
		return text
	}
	// WITH can rename the columns on both flavors, without touching aliases that the query uses.
	names := make([]string, len(view.Columns))
	for i, c := range view.Columns {
		names[i] = value.Ident(c.Name)
	}
	return plan.Wrap("WITH _view ("+strings.Join(names, ", ")+") AS (", text, ") SELECT * FROM _view")
}

// checkViewText refuses to copy the definition of a view into a statement if the session would read
// it differently. The catalog has definitions in UTF-8, with backslash escapes.
func (b *builder) checkViewText(view *semantics.Source, verb string) error {
	definition := view.Query.Src
	misreadsEscapes := b.env.Mode.NoBackslashEscapes && bytes.ContainsRune(definition, '\\')
	usesUTF8 := strings.HasPrefix(cmp.Or(b.env.Conversion.Charset, "utf8"), "utf8")
	// Fewer characters than bytes means that the text is not ASCII.
	misreadsLetters := !usesUTF8 && utf8.RuneCount(definition) < len(definition)
	if !misreadsEscapes && !misreadsLetters {
		return nil
	}
	return errcode.New(errcode.Unsupported, verb+" view "+view.Table.String()+" with these session settings",
		"use SET NAMES utf8mb4 and an sql_mode without NO_BACKSLASH_ESCAPES")
}

// cteName returns the name of one use of a common table expression. Each use that reads temporary
// tables gets its own definition, because MySQL cannot open such a table twice.
func (g *gatherer) cteName(use *semantics.Source) string {
	readsGathered := false
	use.Query.Walk(use.Query.Node, func(u *semantics.Unit, n parse.Node) bool {
		readsGathered = readsGathered || g.parts.RouteOf[u.Tables[n]] != nil
		return !readsGathered
	})
	firstUse := slices.IndexFunc(g.Sources, func(s *semantics.Source) bool { return s.CTE == use.CTE })
	// The first use keeps the client's name. So do all uses that open no temporary table.
	if !readsGathered || g.Sources[firstUse] == use {
		return value.Ident(use.CTE.Name.Name)
	}
	return "_cte" + strconv.Itoa(slices.Index(g.Sources, use)+1)
}

// finalWith returns the WITH clause of q, with one definition for each name that cteName assigns.
func (g *gatherer) finalWith(q *semantics.Query) *plan.Text {
	var definitions []*plan.Text
	for i := range q.With.CTEs {
		cte := &q.With.CTEs[i]
		if len(q.Uses[cte]) == 0 { // the server may lack its tables, but must still check its name
			definitions = append(definitions, plan.FixedText(value.Ident(cte.Name.Name)+" AS (SELECT 1)"))
		}
		previous := ""
		for _, use := range q.Uses[cte] {
			name := g.cteName(use)
			// These uses share one definition.
			if name == previous {
				continue
			}
			// MySQL evaluates a definition once for all uses, so two copies of RAND() would differ
			// where the original does not. MariaDB evaluates it once for each use.
			isCopy := previous != ""
			if isCopy && !g.b.env.Mode.MariaDB && g.EffectOf(use.Query.Unit, cte.Query) != logical.Pure {
				g.err = errcode.New(errcode.Unsupported,
					"using the nondeterministic WITH query "+cte.Name.Name+" twice", "store its rows in a table first")
			}
			definitions = append(definitions, g.finalDefinition(use, name))
			previous = name
		}
	}
	keyword := "WITH "
	if q.With.Recursive {
		keyword = "WITH RECURSIVE "
	}
	return new(plan.Text).AddClause(keyword, ", ", definitions)
}

// finalDefinition returns the definition of one use of a WITH query, under its name from cteName.
func (g *gatherer) finalDefinition(use *semantics.Source, name string) *plan.Text {
	ed := g.finalEdits(use.Query.Unit, use.CTE.Query)
	ed.substitute(use.CTE.Name.Span, plan.FixedText(name))
	return ed.compile(use.CTE.Span)
}
