package exec

import (
	"bytes"
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// readOrFilter is readKeys for a filter with plan.KeyFilter.Any. The result has the keys of all
// branches, which count toward the limits, and the finished condition.
func (g *Gathering) readOrFilter(ctx context.Context, filter *plan.KeyFilter, room keyRoom) (*keyList, error) {
	out := &keyList{KeyFilter: filter}
	var branches [][]byte
	for i := range filter.Any {
		// Without one of its branches, the filter would reject rows that satisfy only that one.
		keys, err := g.readKeys(ctx, &filter.Any[i], room)
		if keys == nil {
			return nil, err
		}
		room.take(keys)
		for _, key := range keys.all() {
			out.add(keys.at(key))
		}
		branch, err := keys.appendCondition(nil, keys.all(), out.count())
		if err != nil {
			return nil, err
		}
		branches = append(branches, branch)
	}
	if filter.Otherwise != nil {
		branches = append(branches, g.Fill(filter.Otherwise))
	}
	out.condition = fmt.Appendf(nil, "(%s)", bytes.Join(branches, []byte(" OR ")))
	return out, nil
}

// sampleKeys calls f for each key that a sample returns. ok is false, and f is not called, unless
// the sample has fewer than limit rows.
func (e *Executor) sampleKeys(
	ctx context.Context, sample *plan.Sample, limit int64, f func([]byte),
) (ok bool, _ error) {
	if !isAffordable(sample, limit) {
		return false, nil
	}
	// A branch that selects most rows would send the whole limit in vain.
	if limit > e.smallInputRows() {
		count, err := e.countSample(ctx, sample.Counted(NoLimit), nil, limit)
		if err != nil || count >= limit {
			return false, err
		}
	}
	rows, ok, err := e.readSample(ctx, sample, nil, limit)
	if !ok || int64(len(rows)) >= limit {
		return false, err
	}
	forEachDistinct(rows, 0, f)
	return true, nil
}
