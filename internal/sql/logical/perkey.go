package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// maxPartitionLength limits the characters of a string in LimitPerKey.Key. A window compares only
// the first max_sort_length bytes of its weights.
const maxPartitionLength = 64

// LimitPerKey says that a correlated block needs only the first rows, in its order, among those
// with the same key. See docs/design/join-order.md.
type LimitPerKey struct {
	Key  []*semantics.Column
	Rows int64 // LIMIT plus OFFSET
}

// LimitPerKeyOf returns the limit that the shards may apply to r, or nil. If there is one, all
// terms of the block's order are columns of r.
func (d *Decomposition) LimitPerKeyOf(r *Route) *LimitPerKey {
	s := r.Select
	if s.Limit == nil || len(s.Order) == 0 || len(s.Sources) != 1 {
		return nil
	}
	isPlainStatement := d.Effect == Pure && len(d.Unresolved) == 0 && len(d.Recursions) == 0
	combinesRows := r.Grouped || s.Grouped() || s.Distinct()
	seesLaterRows := len(s.Windows) > 0 || s.Having() != nil
	if !isPlainStatement || combinesRows || seesLaterRows {
		return nil
	}
	sortsExactly := func(term semantics.Term) bool {
		if term.Column == nil || term.Column.Source != r.Inputs[0] {
			return false
		}
		class := semantics.Classify(term.Column.Type).Class
		return class == semantics.Exact || class == semantics.Temporal
	}
	key := d.correlationKey(r)
	isKey := func(c *semantics.Column) bool { return slices.Contains(key, c) }
	if key == nil || hasUniqueKey(r.head, isKey) || !all(s.Order, sortsExactly) {
		return nil
	}
	count, offset, ok := d.Bounds(s.Query)
	if !ok || count+offset > maxPageEnd {
		return nil
	}
	return &LimitPerKey{Key: key, Rows: count + offset}
}

// correlationKey returns the columns of r, the only route of its block, that are equated with
// columns of enclosing blocks. It returns nil if the final query has any other condition, which
// could reject the first rows of a key and accept later ones.
func (d *Decomposition) correlationKey(r *Route) (key []*semantics.Column) {
	isOwn := func(c *semantics.Column) bool { return c != nil && c.Source == r.Inputs[0] }
	for _, cond := range r.within.Conds {
		d.Meter.Scan(len(r.Conds) + len(key))
		if slices.Contains(r.Conds, cond) && !d.inspectCond(cond).subquery {
			continue
		}
		pair := cond.Equality()
		if isOwn(pair[1]) {
			pair = reversed(pair)
		}
		own, outer := pair[0], pair[1]
		if !isOwn(own) || isOwn(outer) || !semantics.Comparable(own.Type, outer.Type) {
			return nil
		}
		class := semantics.Classify(own.Type).Class
		isShortString := class == semantics.Text && groupable(own) && own.Type.Length <= maxPartitionLength
		if class != semantics.Exact && !isShortString {
			return nil
		}
		if !slices.Contains(key, own) {
			key = append(key, own)
		}
	}
	return key
}
