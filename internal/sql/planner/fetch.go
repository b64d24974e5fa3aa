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

// columnName returns the name of c, qualified by its table.
func columnName(c *semantics.Column) string {
	return value.Ident(c.Source.Name) + "." + value.Ident(c.Name)
}

// joinWriter writes a logical.Join, for the shards or for the final query.
type joinWriter struct {
	source func(*semantics.Source) *plan.Text // nil omits the source
	column func(*semantics.Column) string
	expr   func(*semantics.Unit, parse.Node) *plan.Text
	pushed bool // include the conditions that routes apply
}

func (w joinWriter) from(j *logical.Join) *plan.Text {
	var inputs []*plan.Text
	for _, s := range j.Inputs {
		if t := w.source(s); t != nil {
			inputs = append(inputs, t)
		}
	}
	out := plan.JoinTexts(inputs, " JOIN ")
	for _, o := range j.Outer {
		right, on := w.from(o), w.conditions(o)
		if len(o.Sources()) > 1 {
			right = plan.Wrap("(", right, ")")
		}
		if on == nil {
			on = []*plan.Text{plan.FixedText("TRUE")}
		}
		out.Add(plan.Wrap(" LEFT JOIN ", right, "").AddClause(" ON ", " AND ", on))
	}
	return out
}

func (w joinWriter) conditions(j *logical.Join) (out []*plan.Text) {
	for _, c := range j.Conds {
		switch {
		case c.Pushed && !w.pushed:
		case c.Node == nil:
			out = append(out, plan.FixedText(w.column(c.Pair[0])+" = "+w.column(c.Pair[1])))
		default:
			out = append(out, plan.Wrap("(", w.expr(c.Unit, c.Node), ")"))
		}
	}
	return out
}

// fetch returns the physical route that selects items from r. If probed is set, its query has a
// place for Bindings.Filter.
func (g *gatherer) fetch(r *logical.Route, items []*plan.Text, probed bool) *plan.Route {
	v := g.routeTo(&r.Target)
	if r.Inputs[0].Kind == semantics.System {
		v = g.routeEachKeyspace()
	}
	if v.dest.Kind == plan.DestValue && len(v.dest.Values) == 1 {
		v.dest.Kind = plan.DestIn // a value that the vindex cannot map then selects all shards
	}
	text := func(u *semantics.Unit, n parse.Node) *plan.Text { return g.shardText(r, u, n) }
	w := joinWriter{source: g.shardTable, column: columnName, expr: text, pushed: true}
	where := w.conditions(&r.Join)
	for _, f := range r.Implied {
		where = append(where, g.implied(r, f))
	}
	if probed {
		where = append(where, plan.FilterText())
	}
	query := new(plan.Text).AddClause("SELECT ", ", ", items)
	query.Add(plan.Wrap(" FROM ", w.from(&r.Join), "").AddClause(" WHERE ", " AND ", where))
	if r.Grouped {
		query.Add(g.grouping(r))
	}
	var order []*plan.Text
	for _, t := range r.Order {
		key := new(plan.Text)
		if t.Column != nil {
			key = plan.FixedText(columnName(t.Column))
		} else {
			key.Add(text(r.Select.Unit, t.Expr))
		}
		if t.Desc {
			key = plan.Wrap("", key, " DESC")
		}
		order = append(order, key)
	}
	limit, lock := g.b.noLimit(), g.lockClause(r)
	if r.Limit > 0 {
		limit = limitClause(uint64(r.Limit))
	}
	query.AddClause(" ORDER BY ", ", ", order).Add(plan.FixedText(limit + lock))
	return &plan.Route{Keyspace: v.keyspace, Dest: v.dest, Text: query, Lock: props.TakesRowLocks(g.Root.Node)}
}

func (g *gatherer) grouping(r *logical.Route) *plan.Text {
	if len(r.Columns) == 0 { // a shard without rows must not contribute one
		return plan.FixedText(" HAVING COUNT(*) > 0")
	}
	var keys []*plan.Text
	for _, c := range r.Columns {
		keys = append(keys, plan.FixedText(columnName(c)))
		if c.Type.Collation != "" && c.Type.Values == nil { // the final query may distinguish 'a' from 'A'
			keys = append(keys, plan.FixedText("CAST("+columnName(c)+" AS BINARY)"))
		}
	}
	out := new(plan.Text).AddClause(" GROUP BY ", ", ", keys)
	if r.Having {
		out.Add(plan.Wrap(" HAVING ", g.shardText(r, r.Select.Unit, r.Select.Having()), ""))
	}
	return out
}

func (g *gatherer) shardTable(s *semantics.Source) *plan.Text {
	ed := &editor{b: g.owner(s.Block.Unit)}
	if _, ok := s.Node.(*parse.TableStmt); ok && s.Table != nil {
		return plan.FixedText(value.Ident(s.Table.Name) + " AS " + value.Ident(s.Name))
	}
	if s.Kind == semantics.System {
		ed.filterDatabases(s, plan.SchemasText())
	} else {
		ed.qualifyTable(s)
	}
	return ed.compile(s.Ref.Span)
}

// shardText returns an expression for r's query. It qualifies the columns of r, whose names may
// have depended on USING, on an alias or on the scope of an ON clause.
func (g *gatherer) shardText(r *logical.Route, u *semantics.Unit, root parse.Node) *plan.Text {
	ed := &editor{b: g.owner(u)}
	parse.Walk(root, func(n parse.Node) bool {
		if s := u.Tables[n]; s != nil {
			ed.qualifyTable(s)
		}
		if ref, ok := n.(*parse.ColumnRef); ok {
			if c := u.Refs[ref].Column; c != nil && (g.split.RouteOf[c.Source] == r || ref.Table.Schema.Name != "") {
				ed.replace(ref.Span, columnName(c))
			}
		}
		return true
	})
	return ed.compile(root.Range())
}

func (g *gatherer) implied(r *logical.Route, f logical.Filter) *plan.Text {
	if f.Column != nil {
		ed, e := &editor{b: g.owner(f.Unit)}, f.Any[0][0]
		parse.Walk(e, func(n parse.Node) bool {
			if _, ok := n.(*parse.ColumnRef); ok {
				ed.replace(n.Range(), columnName(f.Column))
			}
			return true
		})
		return plan.Wrap("(", ed.compile(e.Range()), ")")
	}
	var branches []*plan.Text
	for _, branch := range f.Any {
		var parts []*plan.Text
		for _, e := range branch {
			parts = append(parts, plan.Wrap("(", g.shardText(r, f.Unit, e), ")"))
		}
		branches = append(branches, plan.JoinTexts(parts, " AND "))
	}
	return plan.Wrap("(", plan.JoinTexts(branches, " OR "), ")")
}

// lockClause returns the locking clauses that apply to the tables of r.
func (g *gatherer) lockClause(r *logical.Route) (out string) {
	if r.Select.Locking == nil {
		return ""
	}
	for _, part := range r.Select.Locking.Parts {
		var names []string
		for _, s := range r.Sources() {
			named := s
			for named.Block.View != nil {
				named = named.Block.View
			}
			if slices.ContainsFunc(part.Of, func(t parse.TableName) bool { return t.Name.Name == named.Name }) {
				names = append(names, value.Ident(s.Name))
			}
		}
		if len(part.Of) == 0 {
			out += " " + part.Strength + part.Wait
		} else if len(names) > 0 {
			out += " " + part.Strength + " OF " + strings.Join(names, ", ") + part.Wait
		}
	}
	g.b.guard(r.Select.Locking.Span)
	return out
}
