package logical

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/effort"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// facts are conditions that a row of a join must satisfy to affect the statement's result. All of
// them reject NULL, so they also restrict the inner side of an outer join.
type facts struct {
	classes map[*semantics.Column][]*semantics.Column // columns that are equal
	lists   []valueList
	choices []choice
	meter   *effort.Meter
}

// factBytes estimates the memory for one element of a field of facts.
const factBytes = 64

// choice has the lists of each branch of an OR. Those of at least one branch hold.
type choice [][]valueList

// valueList restricts a column to routable constants.
type valueList struct {
	column *semantics.Column
	values []semantics.Expr
	in     *parse.InExpr // set if values is exactly the list of this conjunct
	rows   parse.Expr    // the left side of the condition, if values has one entry for each of its rows
}

// facts returns the facts of j, including those of the enclosing joins and queries.
func (t *Tree) facts(j *Join) *facts {
	t.Meter.Work(1)
	if j == nil {
		return &facts{classes: map[*semantics.Column][]*semantics.Column{}, meter: t.Meter}
	}
	if j.known != nil {
		return j.known
	}
	// Facts flow only inwards: a LEFT JOIN keeps the outer rows that fail its ON. So the enclosing
	// facts are copied before any are added.
	outer := t.facts(j.parent)
	t.Meter.Allocate((len(outer.classes) + len(outer.lists) + len(outer.choices)) * factBytes)
	f := &facts{maps.Clone(outer.classes), slices.Clip(outer.lists), slices.Clip(outer.choices), t.Meter}
	pairs := slices.Clone(j.links)
	for _, cond := range j.Conds {
		if cond.Node == nil {
			pairs = append(pairs, cond.Pair)
			continue
		}
		derived := t.derive(cond.Unit, cond.Node)
		pairs = append(pairs, derived.pairs...)
		f.lists = append(f.lists, derived.lists...)
		f.choices = append(f.choices, derived.choices...)
	}
	for _, pair := range pairs {
		f.unite(pair[0], pair[1])
	}
	j.known = f
	return f
}

// class returns the columns that are known to equal c, including c.
func (f *facts) class(c *semantics.Column) []*semantics.Column {
	if class := f.classes[c]; class != nil {
		return class
	}
	return []*semantics.Column{c}
}

func (f *facts) equal(x, y *semantics.Column) bool {
	class := f.classes[x]
	f.meter.Scan(len(class))
	return x != nil && (x == y || slices.Contains(class, y))
}

// unite records that two columns are equal, if that equality is transitive.
func (f *facts) unite(x, y *semantics.Column) {
	// '1' = 1 and 1 = '01', but '1' <> '01'. Without definitions, the vschema is trusted.
	transitive := semantics.Comparable(x.Type, y.Type) || Uncataloged(x) && Uncataloged(y)
	if !transitive || f.equal(x, y) {
		return
	}
	class := slices.Concat(f.class(x), f.class(y))
	f.meter.Work(len(class))
	for _, c := range class {
		f.classes[c] = class
	}
}

// Uncataloged reports whether c, which may be nil, is in a table that the catalog lacks.
func Uncataloged(c *semantics.Column) bool {
	if c == nil || !c.Source.Open {
		return false
	}
	// A derived table can be open too, but its columns may be any expressions.
	return c.Source.Stored() || c.Source.Kind == semantics.System
}

// list returns the shortest list of values for c. It has no values if there is none.
func (f *facts) list(c *semantics.Column) (best valueList) {
	for _, l := range f.lists {
		// All lists hold at once, so any is correct. The shortest selects the fewest shards.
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

// SelectsOneRow reports whether the conditions equate a unique key of s with constants.
func (t *Tree) SelectsOneRow(s *semantics.Source) bool {
	return hasUniqueKey(s, func(c *semantics.Column) bool {
		_, fixed := t.Constant(c)
		return fixed
	})
}

// derivation holds the consequences of one condition.
type derivation struct {
	pairs   [][2]*semantics.Column
	lists   []valueList
	choices []choice
}

// derive returns the equalities and lists of constants that hold wherever e is true.
func (t *Tree) derive(u *semantics.Unit, e parse.Expr) (d derivation) {
	for _, conjunct := range operands("AND", e) {
		switch x := conjunct.(type) {
		case *parse.InExpr:
			if !x.Not && x.Query == nil {
				t.deriveLists(&d, u, x.Expr, x.List, x)
			}
		case *parse.Binary:
			if x.Op == "OR" {
				var branches choice
				var common derivation
				for i, operand := range operands("OR", x) {
					branch := t.derive(u, operand)
					branches = append(branches, slices.Clone(branch.lists)) // either appends to them
					if i > 0 {
						branch = t.either(common, branch)
					}
					common = branch
				}
				t.Meter.Allocate((len(common.pairs) + len(common.lists)) * factBytes)
				d.choices = append(d.choices, branches)
				d.pairs = append(d.pairs, common.pairs...)
				d.lists = append(d.lists, common.lists...)
				continue
			}
			// Facts must reject NULL. a <=> 5 does, but a <=> b and a <=> ? may not.
			hasValue := isValue(x.Left) || isValue(x.Right)
			isEquality := x.Op == "=" || x.Op == "<=>" && hasValue
			left, right := members(x.Left), members(x.Right) // (a, b) = (1, c) has two equalities
			if !isEquality || len(left) != len(right) {
				continue
			}
			t.deriveLists(&d, u, x.Left, []parse.Expr{x.Right}, nil)
			t.deriveLists(&d, u, x.Right, []parse.Expr{x.Left}, nil)
			for i := range left {
				if a, b := u.ColumnOf(left[i]), u.ColumnOf(right[i]); a != nil && b != nil {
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

// deriveLists adds the consequences of left IN (rows). in is that condition, or nil for an
// equality.
func (t *Tree) deriveLists(d *derivation, u *semantics.Unit, left parse.Expr, rows []parse.Expr, in *parse.InExpr) {
	columns := members(left)
	// The planner can divide a list among the shards only if it has plain values, and is not in a
	// view or WITH query.
	if len(columns) > 1 || u != t.Unit {
		in = nil
	}
	if !all(rows, func(row parse.Expr) bool { return len(members(row)) == len(columns) }) {
		return // the server reports the error
	}
	for i, e := range columns {
		list := valueList{column: u.ColumnOf(e), in: in, rows: left}
		if list.column == nil {
			continue
		}
		for _, row := range rows {
			list.values = append(list.values, semantics.Expr{Unit: u, Node: members(row)[i]})
		}
		// One other expression, as in id IN (1, a), may match rows on any shard.
		if all(list.values, t.ctx.Routable) {
			d.lists = append(d.lists, list)
		}
	}
}

// either returns the consequences of x OR y.
func (t *Tree) either(x, y derivation) (d derivation) {
	t.Meter.Scan(2*len(x.pairs)*len(y.pairs) + len(x.lists)*len(y.lists))
	// An equality holds only if both branches have it.
	for _, pair := range x.pairs {
		if slices.Contains(y.pairs, pair) || slices.Contains(y.pairs, reversed(pair)) {
			d.pairs = append(d.pairs, pair)
		}
	}
	// id = 1 OR id = 2 is id IN (1, 2).
	for _, list := range x.lists {
		if i := slices.IndexFunc(y.lists, func(other valueList) bool { return other.column == list.column }); i >= 0 {
			t.Meter.Allocate(len(y.lists[i].values) * factBytes)
			d.lists = append(d.lists, valueList{column: list.column, values: append(list.values, y.lists[i].values...)})
		}
	}
	return d
}

func reversed(pair [2]*semantics.Column) [2]*semantics.Column {
	return [2]*semantics.Column{pair[1], pair[0]}
}

// Assume records that a column of an INSERT's target has the value e. It must precede other calls.
func (t *Tree) Assume(c *semantics.Column, e semantics.Expr) {
	if c != nil && t.ctx.Routable(e) {
		f := t.facts(t.home[c.Source])
		f.lists = append(f.lists, valueList{column: c, values: []semantics.Expr{e}})
	}
}
