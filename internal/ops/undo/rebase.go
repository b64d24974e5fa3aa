package undo

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
)

// rebase narrows the undo of an updated row to the columns that the transaction has changed. If a
// later write has changed others, both images take those from the current row. The rest of the undo
// can then compare, write and check whole rows.
//
// If tolerates is false, only Before gets the later values. The row is then a conflict, but
// overwriting it still keeps them.
func (t *table) rebase(one *row, tolerates bool) {
	existsThroughout := one.Before != nil && one.After != nil && one.current != nil
	if !existsThroughout || one.MayBeTwoRows {
		return
	}
	before, after, current := decode(one.Before), decode(one.After), decode(one.current)
	// A server sets a column with ON UPDATE CURRENT_TIMESTAMP in every update. Such a column is the
	// mistake only if the transaction has changed nothing else.
	changed := t.differing(before, after)
	mistaken := without(changed, t.automatic)
	if len(mistaken) == 0 {
		mistaken = changed
	}
	hasLaterValues := len(without(t.differing(after, current), mistaken)) > 0
	if !hasLaterValues {
		return
	}
	for _, i := range without(t.compared, mistaken) {
		before[i] = current[i]
		if tolerates {
			after[i] = current[i]
		}
	}
	one.Change = &undo.Change{Key: one.Key, Before: encode(before), After: encode(after)}
	one.isRebased = true
}

// totalsTrigger returns a trigger that rules out later changes of any column of t, or nil. Such a
// trigger may compute a row of the transaction from several columns, such as a total from a price
// and a quantity. The undo would put back the earlier total, which ignores a later quantity.
func (r *reversal) totalsTrigger(t *table) *trigger {
	for _, x := range t.triggers {
		isComputed := func(other *table) bool {
			// The rows of an audit table are only inserted, and the request accepts more.
			isLog := r.keepsChangesIn(other.database, other.name) &&
				!slices.ContainsFunc(other.Changes, func(c *undo.Change) bool { return c.Before != nil })
			return x.mayWrite(other.String()) && !isLog
		}
		if x.Event == onUpdate && slices.ContainsFunc(r.tables, isComputed) {
			return x
		}
	}
	return nil
}

// writesRebased reports whether a pending row has values of a later write.
func (t *table) writesRebased() bool {
	return slices.ContainsFunc(t.rows, func(one *row) bool { return one.pending && one.isRebased })
}

// differing returns the compared columns in which two rows differ.
func (t *table) differing(a, b []rowimage.Value) []int {
	return slices.DeleteFunc(slices.Clone(t.compared), func(i int) bool { return sameValue(t.Columns[i], a[i], b[i]) })
}

func without(columns, others []int) []int {
	return slices.DeleteFunc(slices.Clone(columns), func(i int) bool { return slices.Contains(others, i) })
}

func encode(values []rowimage.Value) (image []byte) {
	for _, v := range values {
		image = rowimage.Append(image, v)
	}
	return image
}
