package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// joinWriter writes a logical.Join, for the shards or for the final query.
type joinWriter struct {
	source func(*semantics.Source) *plan.Text // nil omits the source
	column func(*semantics.Column) string
	expr   func(*semantics.Unit, parse.Node) *plan.Text
	pushed bool // include the conditions that routes apply
	// follows, unless it is nil, selects the sources that must be joined after those before them.
	follows func(*semantics.Source) bool
}

// from returns the tables of j as a FROM clause, without the keyword.
func (w joinWriter) from(j *logical.Join) *plan.Text {
	out := new(plan.Text)
	for _, s := range j.Inputs {
		text := w.source(s)
		switch {
		case text == nil:
			continue
		case out.Empty():
		case w.follows != nil && w.follows(s):
			out.AddFixed(" STRAIGHT_JOIN ")
		default:
			// A comma binds more weakly than LEFT JOIN, and would hide these tables from its ON.
			out.AddFixed(" JOIN ")
		}
		out.Add(text)
	}
	for _, outer := range j.Outer {
		inner := w.from(outer)
		if len(outer.Sources()) > 1 {
			inner = plan.Wrap("(", inner, ")")
		}
		on := w.conditions(outer)
		if on == nil { // routes apply them all, but LEFT JOIN needs a condition
			on = []*plan.Text{plan.FixedText("TRUE")}
		}
		out.Add(plan.Wrap(" LEFT JOIN ", inner, "").AddClause(" ON ", " AND ", on))
	}
	return out
}

// conditions returns the conjuncts of j's WHERE or ON clause.
func (w joinWriter) conditions(j *logical.Join) (out []*plan.Text) {
	for _, cond := range j.Conds {
		switch {
		case cond.Pushed && !w.pushed, cond.BeforeSending:
		case cond.Node == nil: // from USING, or implied by other equalities
			out = append(out, plan.FixedText(w.column(cond.Pair[0])+" = "+w.column(cond.Pair[1])))
		default:
			out = append(out, plan.Wrap("(", w.expr(cond.Unit, cond.Node), ")"))
		}
	}
	return out
}

// fetch returns the physical route that selects items from r. If filtered is set, its query has a
// place for the condition of key filters.
func (g *gatherer) fetch(r *logical.Route, items []*plan.Text, filtered bool) *plan.Route {
	return g.fetchFor(layout{}, r, items, filtered)
}

// fetchFor is fetch for a temporary table with the given layout.
func (g *gatherer) fetchFor(stored layout, r *logical.Route, items []*plan.Text, filtered bool) *plan.Route {
	shards := g.routeTo(&r.Target)
	if r.Inputs[0].Kind == semantics.System {
		// information_schema is divided by database, and not by shard.
		databases := g.metadata[r.Inputs[0]]
		if len(databases) == 0 && g.op.Database != "" { // a system schema may still match
			databases = []string{g.op.Database}
		}
		shards = routeEachDatabase(databases)
	}
	if shards.dest.Kind == plan.DestValue && len(shards.dest.Values) == 1 {
		shards.dest.Kind = plan.DestIn // a value that the vindex cannot map then selects all shards
	}

	expr := func(u *semantics.Unit, n parse.Node) *plan.Text { return g.shardText(r, u, n) }
	source := func(s *semantics.Source) *plan.Text { return g.shardTable(r, s) }
	// A server takes a sent table for tiny, and would look the large one up for each of its rows.
	w := joinWriter{source: source, column: columnName, expr: expr, pushed: true, follows: g.IsSent}
	where := w.conditions(&r.Join)
	// The final query still evaluates the conditions from which these follow.
	for _, filter := range r.Implied {
		where = append(where, g.implied(r, filter))
	}
	if slices.Contains(r.Inputs, g.Located) {
		where = append(where, plan.LocatedText())
	}
	if g.drivesPage(r) {
		items = slices.Concat(items, g.sortItems[r])
	}
	if filtered {
		// The keys are known only when the earlier routes have run.
		where = append(where, plan.FilterText())
	}
	query := plan.FixedText("SELECT " + g.routeHints(r))
	// With a sort, an attempt of a Page would read all rows to return its first few.
	if stored.sortsGroups {
		query.Add(plan.UnlimitedText("SQL_BIG_RESULT "))
	}
	query.AddClause("", ", ", items)
	query.Add(plan.Wrap(" FROM ", w.from(&r.Join), ""))
	query.AddClause(" WHERE ", " AND ", where)
	if !filtered && len(r.SpareFilters) > 0 {
		keyword := " AND "
		if len(where) == 0 {
			keyword = " WHERE "
		}
		query.Add(plan.OptionalFilterText(keyword))
	}
	if r.Grouped {
		query.Add(g.grouping(r, stored.order))
	}
	if len(stored.order) > 0 {
		var names []string
		for _, c := range stored.order {
			names = append(names, columnName(c))
		}
		query.Add(plan.UnlimitedText(" ORDER BY " + strings.Join(names, ", ")))
	}

	// The order only decides which rows are within the limit. The final query sorts again.
	var order []*plan.Text
	for _, term := range r.Order {
		var key *plan.Text
		if term.Column != nil {
			key = plan.FixedText(columnName(term.Column))
		} else {
			key = expr(r.Select.Unit, term.Expr)
		}
		if term.Desc {
			key.AddFixed(" DESC")
		}
		order = append(order, key)
	}
	query.AddClause(" ORDER BY ", ", ", order)
	if stored.enclose != nil { // before the limit, because a cap counts the rows that are returned
		query = stored.enclose(query)
	}
	if r.Limit > 0 && !g.drivesPage(r) {
		query.AddFixed(limitClause(uint64(r.Limit)))
	} else {
		// sql_select_limit applies to the final result only.
		query.Add(plan.LimitText(g.b.noLimit()))
	}
	lockClause := g.lockClause(r)
	query.AddFixed(lockClause)
	g.b.countText(query.Size())
	return &plan.Route{
		Database: shards.database, Dest: shards.dest, Text: query, Lock: props.TakesRowLocks(g.Root.Node),
		HasLockClause: lockClause != "",
	}
}

// grouping returns the GROUP BY and HAVING clauses of a grouped route. The columns of its ORDER BY
// come first, so that one sort serves both.
func (g *gatherer) grouping(r *logical.Route, order []*semantics.Column) *plan.Text {
	// An aggregate without GROUP BY returns a row even on a shard that has none, and the final
	// query would join that row.
	if len(r.Columns) == 0 {
		return plan.FixedText(" HAVING COUNT(*) > 0")
	}
	var keys []*plan.Text
	others := slices.DeleteFunc(slices.Clone(r.Columns), func(c *semantics.Column) bool {
		return slices.Contains(order, c)
	})
	for _, c := range slices.Concat(order, others) {
		keys = append(keys, plan.FixedText(columnName(c)))
		// The final query may distinguish 'a' from 'A'. An ENUM has only one spelling.
		if c.Type.Collation != "" && c.Type.Values == nil && !r.CountsDistinct() {
			keys = append(keys, plan.FixedText("CAST("+columnName(c)+" AS BINARY)"))
		}
	}
	out := new(plan.Text).AddClause(" GROUP BY ", ", ", keys)
	if r.Having {
		out.Add(plan.Wrap(" HAVING ", g.shardText(r, r.Select.Unit, r.Select.Having()), ""))
	}
	return out
}

// shardTable returns a table for the FROM clause of a route, with its alias and index hints.
func (g *gatherer) shardTable(r *logical.Route, s *semantics.Source) *plan.Text {
	if n := sentPosition(r, s); n >= 0 {
		return g.sentText(r, n)
	}
	// TABLE t cannot have an alias, but the route's columns need one after a routing rule.
	if _, ok := s.Node.(*parse.TableStmt); ok && s.Table != nil {
		name := value.Ident(s.Table.Name)
		if s.Table.Database != r.Target.Database {
			name = value.Ident(s.Table.Database.Name) + "." + name
		}
		return plan.FixedText(name + " AS " + value.Ident(s.Name))
	}
	ed := &editor{b: g.owner(s.Block.Unit), defaultDatabase: r.Target.Database}
	if s.Kind == semantics.System {
		// Each server must report only the databases that it serves; see routeSystem.
		ed.filterDatabases(s, plan.SchemasText(), g.b.remoteKeyRows(s, g.metadata[s]))
	} else {
		ed.qualifyTable(s)
	}
	return ed.compile(s.Ref.Span)
}

// shardText returns an expression for r's query. It qualifies the columns of r, whose names may
// have depended on USING, on an alias or on the scope of an ON clause.
func (g *gatherer) shardText(r *logical.Route, u *semantics.Unit, root parse.Node) *plan.Text {
	ed := &editor{b: g.owner(u), defaultDatabase: r.Target.Database}
	g.b.walk(root, func(n parse.Node) bool {
		if s := u.Tables[n]; s != nil { // of a subquery
			ed.qualifyTable(s)
		}
		ref, ok := n.(*parse.ColumnRef)
		if !ok || u.Refs[ref].Column == nil {
			return true
		}
		// A subquery keeps its own scope, but a database name may be stale after a routing rule.
		c, namesDatabase := u.Refs[ref].Column, ref.Table.Schema.Name != ""
		switch {
		case namesDatabase && c.Source.Table != nil && hasNamesake(c.Source, g.Sources):
			ed.replace(ref.Span, value.Ident(c.Source.Table.Database.Name)+"."+columnName(c))
		case g.parts.RouteOf[c.Source] == r || namesDatabase:
			ed.replace(ref.Span, columnName(c))
		}
		return true
	})
	if g.LocksAll { // the clause of the route does not reach its subqueries
		lockNested(ed, root)
	}
	return ed.compile(root.Range())
}

// implied returns the text of a condition that the statement implies for r.
func (g *gatherer) implied(r *logical.Route, filter logical.Filter) *plan.Text {
	if filter.Column != nil {
		// With a.x = b.y, the comparison a.x > 5 becomes b.y > 5. It names no other column.
		comparison := filter.Any[0][0]
		ed := &editor{b: g.owner(filter.Unit)}
		g.b.walk(comparison, func(n parse.Node) bool {
			if _, ok := n.(*parse.ColumnRef); ok {
				ed.replace(n.Range(), columnName(filter.Column))
			}
			return true
		})
		return plan.Wrap("(", ed.compile(comparison.Range()), ")")
	}
	// Otherwise it is r's share of each branch of an OR; see pushDisjunction.
	var branches []*plan.Text
	for _, branch := range filter.Any {
		var conjuncts []*plan.Text
		for _, e := range branch {
			conjuncts = append(conjuncts, plan.Wrap("(", g.shardText(r, filter.Unit, e), ")"))
		}
		branches = append(branches, plan.JoinTexts(conjuncts, " AND "))
	}
	return plan.Wrap("(", plan.JoinTexts(branches, " OR "), ")")
}

// lockClause returns the locking clauses that apply to the tables of r.
func (g *gatherer) lockClause(r *logical.Route) (out string) {
	// MySQL rejects a clause on information_schema, and the client has not written this one.
	isSystem := r.Inputs[0].Kind == semantics.System
	if r.Select.Locking == nil || isSystem && g.LocksAll {
		return ""
	}
	if g.onlyReadsForWrite(r) {
		return " LOCK IN SHARE MODE"
	}
	for _, part := range r.Select.Locking.Parts {
		if len(part.Of) == 0 {
			out += " " + part.Strength + part.Wait
			continue
		}
		// A server rejects FOR UPDATE OF a table that is not in its query.
		var names []string
		for _, s := range r.Sources() {
			if logical.Covers(part, s) {
				names = append(names, value.Ident(s.Name))
			}
		}
		if len(names) > 0 {
			out += " " + part.Strength + " OF " + strings.Join(names, ", ") + part.Wait
		}
	}
	g.b.guard(r.Select.Locking.Span) // the number in WAIT 5 has become fixed text
	return out
}
