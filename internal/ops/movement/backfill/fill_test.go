package backfill

import (
	"maps"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

// TestCheckpointAdvance checks that rows whose primary key changes during a pass are still found.
// This includes the case where only they lack lookup rows, as after an interrupted backfill.
func TestCheckpointAdvance(t *testing.T) {
	const rows, chunkSize = 100, 10
	for _, c := range []struct{ changes, existing int }{{0, 0}, {1, 0}, {3, 0}, {1, rows - 1}} {
		changes, values, found := c.changes, map[int]string{}, map[string]bool{}
		for pk := range rows {
			values[pk] = strconv.Itoa(pk)
			if pk < c.existing {
				found[values[pk]] = true
			}
		}
		at, steps, seen := checkpoint{}, 0, 0
		for added := false; !at.Done; steps++ {
			after := -rows
			if at.After != nil {
				after, _ = strconv.Atoi(at.After[0])
			}
			var next move.Key
			n := 0
			for _, pk := range slices.Sorted(maps.Keys(values)) {
				if pk <= after || n == chunkSize {
					continue
				}
				n++
				next = move.Key{strconv.Itoa(pk)}
				if v := values[pk]; !found[v] {
					found[v], added = true, true
				}
			}
			if n < chunkSize {
				next = nil
			}
			at = at.advance(next, added)
			if next == nil {
				added = false
			}
			if seen < changes && next != nil && at.Passes == seen { // UPDATE t SET pk = -1 WHERE pk = 99
				seen++
				values[-seen] = values[rows-seen]
				delete(values, rows-seen)
			}
		}
		if len(found) != rows {
			t.Errorf("after %d key changes: found %d of %d rows in %d chunks, %d already present",
				changes, len(found), rows, steps, c.existing)
		}
	}
}
