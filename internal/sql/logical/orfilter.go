package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// maxOrKeys limits the lists of keys in one OrFilter.
const maxOrKeys = 8

// OrFilter restricts a route by a condition with OR that also reads other routes. Each branch of
// the condition implies either one of Keys or a branch of Own.
type OrFilter struct {
	Keys []KeyFilter // at least one; each has From
	Own  Filter      // may have no branches
}

// readsShards reports whether some keys of f need a query of their own.
func (f KeyFilter) readsShards() bool {
	return f.Or != nil && slices.ContainsFunc(f.Or.Keys, func(k KeyFilter) bool { return k.Where != nil })
}

// part returns e, which is an operand of c, as a condition.
func (c *Cond) part(e parse.Expr) *Cond { return &Cond{Expr: semantics.Expr{Unit: c.Unit, Node: e}} }

// orFilters returns a key filter for each condition with OR whose branches all restrict r.
func (d *Decomposition) orFilters(r *Route) (out []KeyFilter) {
	// The tables of a recursion grow after they have been loaded.
	if !d.acceptsKeys(r) || len(d.Recursions) > 0 || d.Effect != Pure {
		return nil
	}
	if r.Inputs[0].Open {
		return nil
	}
	for _, cond := range r.within.Conds {
		d.Meter.Work(1)
		if cond.Pushed {
			continue
		}
		if or := d.orFilter(r, cond); or != nil {
			filter := KeyFilter{Or: or}
			for _, keys := range or.Keys {
				filter.After = append(filter.After, keys.After...)
			}
			out = append(out, filter)
		}
	}
	return out
}

// orFilter returns the filter that cond implies for r, or nil.
func (d *Decomposition) orFilter(r *Route, cond *Cond) *OrFilter {
	if in, ok := cond.Node.(*parse.InExpr); ok {
		return d.columnListFilter(r, cond, in)
	}
	branches := operands("OR", cond.Node)
	if len(branches) < 2 {
		return nil
	}
	or := &OrFilter{Own: Filter{Unit: cond.Unit}}
	for _, branch := range branches {
		var conjuncts []*Cond
		for _, e := range operands("AND", branch) {
			conjuncts = append(conjuncts, cond.part(e))
		}
		if keys, ok := d.joinedKeys(r, conjuncts); ok {
			or.Keys = append(or.Keys, keys)
		} else if own := d.evaluableBy(r, conjuncts); len(own) > 0 {
			or.Own.Any = append(or.Own.Any, own)
		} else if keys, ok := d.partnerKeys(r, conjuncts); ok {
			or.Keys = append(or.Keys, keys)
		} else { // any row of r may satisfy this branch
			return nil
		}
	}
	// Without keys, pushDisjunction has derived the same condition.
	if len(or.Keys) == 0 || len(or.Keys) > maxOrKeys {
		return nil
	}
	d.Meter.Allocate(len(branches) * 2 * factBytes)
	return or
}

// columnListFilter is orFilter for a IN (x, y), which means a = x OR a = y.
func (d *Decomposition) columnListFilter(r *Route, cond *Cond, in *parse.InExpr) *OrFilter {
	if in.Not || len(in.List) == 0 || len(in.List) > maxOrKeys {
		return nil
	}
	or := &OrFilter{Own: Filter{Unit: cond.Unit}}
	// Every member must be a comparable column. Any other could change the type or the collation
	// in which the server compares the whole list.
	for _, member := range in.List {
		equality := &Cond{Pair: [2]*semantics.Column{cond.ColumnOf(in.Expr), cond.ColumnOf(member)}}
		keys, ok := d.joinedKeys(r, []*Cond{equality})
		if !ok || mayShareBits(keys.Column.Type, keys.From.Type) {
			return nil
		}
		or.Keys = append(or.Keys, keys)
	}
	d.Meter.Allocate(len(in.List) * 2 * factBytes)
	return or
}

// mayShareBits reports whether two integers of these types can differ although their 64 bits are
// the same, like -1 and 18446744073709551615. MySQL takes those for equal in a list of columns.
func mayShareBits(a, b *catalog.Type) bool {
	usesSignBit := func(t *catalog.Type) bool { return t.Base == "bigint" && t.Unsigned }
	differInSign := a.Unsigned != b.Unsigned
	return differInSign && (usesSignBit(a) || usesSignBit(b))
}

// evaluableBy returns those of the conditions that depend only on a row of r.
func (d *Decomposition) evaluableBy(r *Route, conds []*Cond) (out []parse.Expr) {
	for _, cond := range conds {
		if d.plain(cond.Unit, cond.Node, r.Sources()) {
			out = append(out, cond.Node)
		}
	}
	return out
}

// joinedKeys returns a filter for r if one of the conjuncts equates a column of r with a column of
// another route: directly, or through IN or EXISTS.
func (d *Decomposition) joinedKeys(r *Route, conjuncts []*Cond) (_ KeyFilter, ok bool) {
	for _, cond := range conjuncts {
		pairs := [][2]*semantics.Column{cond.Equality()}
		if s := d.semijoin(cond); s != nil {
			if in, ok := cond.Node.(*parse.InExpr); ok && len(s.Outputs) == 1 && !s.Open {
				pairs = append(pairs, [2]*semantics.Column{cond.ColumnOf(in.Expr), s.Outputs[0].Column})
			}
			for _, inner := range s.Join.Conds {
				pairs = append(pairs, inner.Equality())
			}
		}
		d.Meter.Work(len(pairs))
		for _, pair := range pairs {
			if pair[0] == nil || pair[1] == nil {
				continue
			}
			if d.RouteOf[pair[1].Source] == r {
				pair = reversed(pair)
			}
			c, from := pair[0], pair[1]
			input := d.RouteOf[from.Source]
			isGathered := input != nil && input != r && slices.Contains(input.Columns, from)
			acceptsKeys := slices.Contains(r.Inputs, c.Source) && filterable(c)
			// An equality that holds outside the OR already has a key filter of its own.
			isNew := semantics.Comparable(c.Type, from.Type) && !d.facts(r.within).equal(c, from)
			if isGathered && acceptsKeys && isNew {
				return KeyFilter{Column: c, Operator: "IN", From: from, Type: from.Type, After: []*Route{input}}, true
			}
		}
	}
	return KeyFilter{}, false
}

// partnerKeys returns a filter for r if some of the conjuncts restrict a route that is joined with
// r. With m.id = t.team, the branch m.org = 7 restricts t.team to the teams of that org.
func (d *Decomposition) partnerKeys(r *Route, conjuncts []*Cond) (_ KeyFilter, ok bool) {
	for _, j := range append(d.matchedJoins(r.within, conjuncts), r.within) {
		for _, source := range j.Inputs {
			partner := d.RouteOf[source]
			if partner == nil || partner == r {
				continue
			}
			restrictions := d.evaluableBy(partner, conjuncts)
			if len(restrictions) == 0 {
				continue
			}
			for _, from := range source.Columns {
				for _, c := range d.facts(j).classes[from] {
					d.Meter.Scan(len(r.Inputs))
					if slices.Contains(r.Inputs, c.Source) && filterable(c) {
						where := &Filter{Unit: conjuncts[0].Unit, Any: [][]parse.Expr{restrictions}}
						return KeyFilter{Column: c, Operator: "IN", From: from, Type: from.Type, Where: where}, true
					}
				}
			}
		}
	}
	return KeyFilter{}, false
}

// matchedJoins returns the outer joins of j whose row of NULLs cannot satisfy all of conds. Their
// ON conditions then hold like those of inner joins.
func (d *Decomposition) matchedJoins(j *Join, conds []*Cond) (out []*Join) {
	if len(j.Outer) == 0 {
		return nil
	}
	for _, cond := range conds {
		d.Meter.Scan(len(j.Outer))
		if column, _ := d.comparison(cond); column != nil {
			if outer := d.home[column.Source]; slices.Contains(j.Outer, outer) && !slices.Contains(out, outer) {
				out = append(out, outer)
			}
		}
	}
	return out
}
