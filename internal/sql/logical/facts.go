package logical

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// facts are conditions that a row of a join must satisfy to affect the statement's result. All of
// them reject NULL, so they also restrict the inner side of an outer join.
type facts struct {
	classes map[*semantics.Column][]*semantics.Column // columns that are equal
	lists   []valueList
}

// valueList restricts a column to routable constants.
type valueList struct {
	column *semantics.Column
	values []semantics.Expr
	in     *parse.InExpr // set if values is exactly the list of this conjunct
}

// facts returns the facts of j, including those of the enclosing joins and queries.
func (t *Tree) facts(j *Join) *facts {
	if j == nil {
		return &facts{classes: map[*semantics.Column][]*semantics.Column{}}
	}
	if j.known != nil {
		return j.known
	}
	outer := t.facts(j.parent)
	f := &facts{maps.Clone(outer.classes), slices.Clip(outer.lists)}
	pairs := slices.Clone(j.links)
	for _, c := range j.Conds {
		if c.Node == nil {
			pairs = append(pairs, c.Pair)
			continue
		}
		d := t.derive(c.Unit, c.Node)
		pairs, f.lists = append(pairs, d.pairs...), append(f.lists, d.lists...)
	}
	for _, p := range pairs {
		f.unite(p[0], p[1])
	}
	j.known = f
	return f
}

func (f *facts) class(c *semantics.Column) []*semantics.Column {
	if class := f.classes[c]; class != nil {
		return class
	}
	return []*semantics.Column{c}
}

func (f *facts) equal(x, y *semantics.Column) bool {
	return x != nil && (x == y || slices.Contains(f.classes[x], y))
}

func (f *facts) unite(x, y *semantics.Column) {
	if f.equal(x, y) || !semantics.Comparable(x.Type, y.Type) && (!Uncataloged(x) || !Uncataloged(y)) {
		return
	}
	class := slices.Concat(f.class(x), f.class(y))
	for _, c := range class {
		f.classes[c] = class
	}
}

// Uncataloged reports whether c, which may be nil, is in a table that the catalog lacks.
func Uncataloged(c *semantics.Column) bool {
	return c != nil && c.Source.Open && (c.Source.Stored() || c.Source.Kind == semantics.System)
}

// list returns the shortest list of values for c. It has no values if there is none.
func (f *facts) list(c *semantics.Column) (best valueList) {
	for _, l := range f.lists {
		if f.equal(c, l.column) && (best.values == nil || len(l.values) < len(best.values)) {
			best = l
		}
	}
	return best
}

// Constant returns the routable constant that the conditions equate with c, which may be nil.
func (t *Tree) Constant(c *semantics.Column) (semantics.Expr, bool) {
	if c != nil {
		if l := t.facts(t.home[c.Source]).list(c); len(l.values) == 1 {
			return l.values[0], true
		}
	}
	return semantics.Expr{}, false
}

// derivation holds the consequences of one condition.
type derivation struct {
	pairs [][2]*semantics.Column
	lists []valueList
}

func (t *Tree) derive(u *semantics.Unit, e parse.Expr) (d derivation) {
	for _, conjunct := range operands("AND", e) {
		switch x := conjunct.(type) {
		case *parse.InExpr:
			if !x.Not && x.Query == nil {
				t.deriveLists(&d, u, x.Expr, x.List, x)
			}
		case *parse.Binary:
			if x.Op == "OR" {
				common := either(t.derive(u, x.Left), t.derive(u, x.Right))
				d.pairs, d.lists = append(d.pairs, common.pairs...), append(d.lists, common.lists...)
			}
			l, r := members(x.Left), members(x.Right)
			if len(l) != len(r) || x.Op != "=" && (x.Op != "<=>" || !isValue(x.Left) && !isValue(x.Right)) {
				continue
			}
			t.deriveLists(&d, u, x.Left, []parse.Expr{x.Right}, nil)
			t.deriveLists(&d, u, x.Right, []parse.Expr{x.Left}, nil)
			for i := range l {
				if a, b := u.ColumnOf(l[i]), u.ColumnOf(r[i]); a != nil && b != nil {
					d.pairs = append(d.pairs, [2]*semantics.Column{a, b})
				}
			}
		}
	}
	return d
}

func isValue(e parse.Expr) bool {
	lit, ok := semantics.Unparen(e).(*parse.Literal)
	return ok && lit.Kind != parse.LitNull
}

// deriveLists adds the consequences of left IN (rows).
func (t *Tree) deriveLists(d *derivation, u *semantics.Unit, left parse.Expr, rows []parse.Expr, in *parse.InExpr) {
	columns := members(left)
	if len(columns) > 1 || u != t.Unit {
		in = nil
	}
	for i, e := range columns {
		l := valueList{column: u.ColumnOf(e), in: in}
		if l.column != nil && all(rows, func(row parse.Expr) bool {
			items := members(row)
			if len(items) != len(columns) {
				return false
			}
			l.values = append(l.values, semantics.Expr{Unit: u, Node: items[i]})
			return t.ctx.Routable(l.values[len(l.values)-1])
		}) {
			d.lists = append(d.lists, l)
		}
	}
}

// either returns the consequences of x OR y.
func either(x, y derivation) (d derivation) {
	for _, p := range x.pairs {
		if slices.Contains(y.pairs, p) || slices.Contains(y.pairs, [2]*semantics.Column{p[1], p[0]}) {
			d.pairs = append(d.pairs, p)
		}
	}
	for _, l := range x.lists {
		if i := slices.IndexFunc(y.lists, func(o valueList) bool { return o.column == l.column }); i >= 0 {
			d.lists = append(d.lists, valueList{column: l.column, values: append(l.values, y.lists[i].values...)})
		}
	}
	return d
}

// Assume records that a column of an INSERT's target has the value e. It must precede other calls.
func (t *Tree) Assume(c *semantics.Column, e semantics.Expr) {
	if c != nil && t.ctx.Routable(e) {
		f := t.facts(t.home[c.Source])
		f.lists = append(f.lists, valueList{column: c, values: []semantics.Expr{e}})
	}
}
