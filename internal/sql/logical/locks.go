package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Covers reports whether a part of the locking clause of s's block applies to s.
func Covers(part parse.LockPart, s *semantics.Source) bool {
	named := s // the client names the outermost view around the table
	for named.Block.View != nil {
		named = named.Block.View
	}
	isNamed := slices.ContainsFunc(part.Of, func(t parse.TableName) bool { return t.Name.Name == named.Name })
	return isNamed || len(part.Of) == 0
}

// Locked reports whether a locking clause applies to s.
func Locked(s *semantics.Source) bool {
	clause := s.Block.Locking
	return clause != nil && slices.ContainsFunc(clause.Parts, func(part parse.LockPart) bool { return Covers(part, s) })
}

// needsFirstCopy reports whether one of the sources is in FirstCopies.
func (t *Tree) needsFirstCopy(sources []*semantics.Source) bool {
	return slices.ContainsFunc(t.FirstCopies, func(s *semantics.Source) bool { return slices.Contains(sources, s) })
}

// HasOneRow reports whether the conditions fix a unique key of s.
func (t *Tree) HasOneRow(s *semantics.Source) bool {
	return hasUniqueKey(s, func(c *semantics.Column) bool {
		_, fixed := t.Constant(c)
		return fixed
	})
}

// ListedKey returns the column of a table for which the conditions list several keys, as in
// id IN (1, 4), or nil. A server visits the rows in the order of that column. It is the first
// column without a constant in a unique index, or in an index on a vindex column.
func (t *Tree) ListedKey(s *semantics.Source) *semantics.Column {
	for _, index := range s.Def.Indexes {
		for _, part := range index.Parts {
			c := s.Column(part.Column)
			if c == nil { // the part is an expression
				break
			}
			values := t.facts(t.home[s]).list(c).values
			if len(values) == 1 {
				continue
			}
			vindex, _ := t.VindexOn(c)
			if len(values) > 1 && (index.Unique || vindex != nil) {
				return c
			}
			break
		}
	}
	return nil
}

// RangedKey returns the columns in whose order a server reads s if the conditions limit its primary
// key to ranges, as in id BETWEEN 4 AND 9. Otherwise it returns nil.
func (t *Tree) RangedKey(s *semantics.Source) (order []*semantics.Column) {
	primary := s.Def.PrimaryKey()
	if primary == nil {
		return nil
	}
	conds := t.home[s].Conds
	for _, part := range primary.Parts {
		c := s.Column(part.Column)
		// Constant does not know id = @last, which selects no shard.
		equates := func(cond *Cond) bool {
			x, ok := semantics.Unparen(cond.Node).(*parse.Binary)
			return ok && x.Op == "=" && t.limits(cond.Unit, x, c)
		}
		_, fixed := t.Constant(c)
		if c != nil && !fixed && !slices.ContainsFunc(conds, equates) {
			order = append(order, c)
		}
	}
	limitsFirst := func(cond *Cond) bool { return cond.Node != nil && t.limits(cond.Unit, cond.Node, order[0]) }
	if len(order) == 0 || !slices.ContainsFunc(conds, limitsFirst) {
		return nil
	}
	return order
}

// limits reports whether a condition restricts c to ranges between constants.
func (t *Tree) limits(u *semantics.Unit, cond parse.Expr, c *semantics.Column) bool {
	compares := func(column parse.Expr, values ...parse.Expr) bool {
		isConstant := func(e parse.Expr) bool { return t.IsConstant(semantics.Expr{Unit: u, Node: e}) }
		return u.ColumnOf(column) == c && all(values, isConstant)
	}
	switch x := semantics.Unparen(cond).(type) {
	case *parse.Between:
		return compares(x.Expr, x.Low, x.High)
	case *parse.InExpr:
		return !x.Not && x.Query == nil && compares(x.Expr, x.List...)
	case *parse.Binary:
		switch x.Op {
		case "AND":
			return t.limits(u, x.Left, c) || t.limits(u, x.Right, c)
		case "OR":
			return t.limits(u, x.Left, c) && t.limits(u, x.Right, c)
		case "=", "<", "<=", ">", ">=":
			return compares(x.Left, x.Right) || compares(x.Right, x.Left)
		}
	}
	return false
}

// leadsLocks reports whether r has the first sort key of a locking block with LIMIT.
func (r *Route) leadsLocks() bool {
	s := r.Select
	if s.Locking == nil || s.Limit == nil || len(s.Order) == 0 {
		return false
	}
	return s.Order[0].Column != nil && slices.Contains(r.Inputs, s.Order[0].Column.Source)
}
