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

// leadsLocks reports whether r has the first sort key of a locking block with LIMIT.
func (r *Route) leadsLocks() bool {
	s := r.Select
	if s.Locking == nil || s.Limit == nil || len(s.Order) == 0 {
		return false
	}
	return s.Order[0].Column != nil && slices.Contains(r.Inputs, s.Order[0].Column.Source)
}
