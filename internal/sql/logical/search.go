package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file has the proofs on which routing by a global index rests. The planner chooses the index.

// Tuples returns constants for columns of one source, such that every row that affects the result
// equals one of the tuples. It returns nil if a column is unrestricted or there are more than
// limit.
func (t *Tree) Tuples(columns []*semantics.Column, limit int) [][]semantics.Expr {
	return t.facts(t.home[columns[0].Source]).tuples(columns, limit)
}

// Branch is one operand of an OR, together with the conditions outside it.
type Branch struct{ facts *facts }

// Tuples is like Tree.Tuples for the rows that satisfy the branch.
func (b Branch) Tuples(columns []*semantics.Column, limit int) [][]semantics.Expr {
	return b.facts.tuples(columns, limit)
}

// Disjunctions returns the branches of each OR with at most limit operands. Every row of s that
// affects the result satisfies a branch of each.
func (t *Tree) Disjunctions(s *semantics.Source, limit int) (out [][]Branch) {
	f := t.facts(t.home[s])
	for _, c := range f.choices {
		if len(c) > limit {
			continue
		}
		var branches []Branch
		for _, lists := range c {
			t.Meter.Allocate((len(lists) + len(f.lists)) * factBytes)
			lists = slices.Concat(lists, f.lists)
			branches = append(branches, Branch{&facts{classes: f.classes, lists: lists, meter: t.Meter}})
		}
		out = append(out, branches)
	}
	return out
}

func (f *facts) tuples(columns []*semantics.Column, limit int) [][]semantics.Expr {
	lists := make([]valueList, len(columns))
	for i, c := range columns {
		lists[i] = f.list(c)
		if lists[i].values == nil || len(lists[i].values) > limit {
			return nil
		}
	}
	// (a, b) IN ((1, 2), (3, 4)) has two tuples, and not the four of a IN (1, 3) AND b IN (2, 4).
	if first := lists[0]; first.rows != nil && all(lists, func(l valueList) bool { return l.rows == first.rows }) {
		tuples := make([][]semantics.Expr, len(first.values))
		for i := range tuples {
			for _, l := range lists {
				tuples[i] = append(tuples[i], l.values[i])
			}
		}
		return tuples
	}
	tuples := [][]semantics.Expr{nil}
	for _, l := range lists {
		if len(tuples)*len(l.values) > limit {
			return nil
		}
		var longer [][]semantics.Expr
		for _, tuple := range tuples {
			for _, v := range l.values {
				longer = append(longer, append(slices.Clip(tuple), v))
			}
		}
		tuples = longer
	}
	return tuples
}

// Leads reports whether a shard that has all relevant rows of s can run the whole statement, and no
// vindex says which shard that is.
func (t *Tree) Leads(s *semantics.Source) bool {
	if s.Kind != semantics.Sharded || t.home[s] == nil {
		return false
	}
	drivers := []*semantics.Source{s}
	return t.target(drivers).Key == nil && t.colocate(drivers, t.Sources) != nil
}

// Evidence says what the rows that a statement returns or matches prove about a table.
type Evidence uint8

// Kinds of evidence.
const (
	NoEvidence Evidence = iota
	AnyRow              // if there is one, the table has a row that satisfies the conditions
	EachRow             // the table has at least as many such rows
)

// EvidenceOf returns what the statement's rows prove about those of s.
func (t *Tree) EvidenceOf(s *semantics.Source) Evidence {
	evidence := EachRow
	for {
		block := t.Selects[s.Block]
		// An outer join, a total and COUNT(*) all yield a row where the table has none.
		inventsRows := !slices.Contains(block.Join.Inputs, s) || block.Rollup() || block.Scalar()
		if inventsRows {
			return NoEvidence
		}
		if len(block.Sources) > 1 { // a join can repeat a row
			evidence = AnyRow
		}
		if s.Block == t.Root.Unparen().Block {
			return evidence
		}
		// The rows of a view or derived table pass on to the enclosing block. Those of a subquery
		// or of an arm of UNION need not.
		at := slices.IndexFunc(t.Sources, func(derived *semantics.Source) bool {
			return derived.Query != nil && derived.Query.Unparen().Block == s.Block
		})
		if at < 0 {
			return NoEvidence
		}
		s = t.Sources[at]
	}
}
