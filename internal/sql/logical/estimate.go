package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// listedRows estimates from the servers' statistics how many rows of s have the constants that the
// conditions list for the leading columns of an index. ok is false if no statistics apply.
func (d *Decomposition) listedRows(r *Route, s *semantics.Source) (rows float64, ok bool) {
	if s.Def == nil {
		return 0, false
	}
	rows = tableSize(s)
	for _, index := range s.Def.Indexes {
		keys, shards := 1.0, 1.0
		for i, part := range index.Parts {
			c := s.Column(part.Column)
			keys *= float64(len(d.facts(r.within).list(c).values))
			if keys == 0 {
				break
			}
			// Each shard has its own values of a sharding column. Any other may occur on all.
			if s.Kind == semantics.Sharded && s.Table.Primary().Index(c.Name) >= 0 {
				shards = float64(max(len(s.Table.Database.Shards), 1))
			}
			d.Meter.Scan(len(s.Def.Cardinalities))
			if distinct := s.Def.Cardinality(index.Name, i+1); distinct > 0 {
				rows = min(rows, keys*tableSize(s)/(float64(distinct)*shards))
				ok = true
			}
		}
	}
	return rows, ok
}

// ScannedRows estimates how many rows the shards may read in vain before r returns its first few,
// without key filters.
func (d *Decomposition) ScannedRows(r *Route) int64 {
	var tested []*semantics.Column
	areRanges := true
	add := func(cond *Cond) {
		columns := d.inspectCond(cond).columns
		tested = append(tested, columns...)
		areRanges = areRanges && (len(columns) == 0 || d.selectsIndexRanges(cond))
	}
	for _, cond := range r.Conds {
		if cond.Equality()[0] == nil {
			add(cond)
		}
	}
	conditions := len(r.Conds)
	for _, filter := range r.Implied {
		conditions++
		if filter.Column != nil {
			tested = append(tested, filter.Column)
			areRanges = areRanges && Indexed(filter.Column)
			continue
		}
		for _, e := range slices.Concat(filter.Any...) {
			add(&Cond{Expr: semantics.Expr{Unit: filter.Unit, Node: e}})
		}
	}
	// An index then leads to exactly the rows that pass.
	if areRanges && (conditions == 1 || len(slices.Compact(tested)) <= 1) {
		return 0
	}
	rows := r.size()
	for _, s := range r.Inputs {
		if listed, ok := d.listedRows(r, s); ok {
			rows = min(rows, listed)
		}
	}
	return int64(rows)
}

// selectsIndexRanges reports whether each branch of cond compares an indexed column with constants.
func (d *Decomposition) selectsIndexRanges(cond *Cond) bool {
	for _, branch := range operands("OR", cond.Node) {
		column, _ := d.comparison(cond.part(branch))
		if column == nil || !Indexed(column) {
			return false
		}
	}
	return true
}
