package indexes

import (
	"context"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/extsort"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

// TestCursor compares one pass over sorted entries with a search for each.
func TestCursor(t *testing.T) {
	random := testenv.Rand(t)
	fields := [][]byte{{}, {0}, {0, 0}, {0, 1}, {1}}
	sample := func(digests [][]byte) (entries []globalindex.Entry) {
		var buffer extsort.Buffer
		for range random.IntN(60) {
			e := globalindex.Entry{KeyspaceID: fields[random.IntN(len(fields))]}
			e.Hash, e.Digest = fields[1+random.IntN(len(fields)-1)], digests[random.IntN(len(digests))]
			key := e.AppendSortKey(nil)
			if parsed, err := globalindex.ParseSortKey(key); err != nil || parsed.Compare(&e) != 0 {
				t.Fatalf("%v has become %v (%v)", e, parsed, err)
			}
			buffer.Add(key)
		}
		for next := extsort.Merge([]extsort.Source{buffer.Take()}); ; {
			key, _ := next(t.Context())
			if key == nil {
				return entries
			}
			e, _ := globalindex.ParseSortKey(key)
			entries = append(entries, e)
		}
	}
	for range 200 {
		stored, needed := sample(fields), sample(fields[1:])
		for i := range stored {
			stored[i].Released = int64(random.IntN(4) / 3)
		}
		fakeRead := func(_ context.Context, after globalindex.Entry) ([]globalindex.Entry, bool, error) {
			isPassed := func(e globalindex.Entry) bool { return e.Compare(&after) <= 0 }
			rest := slices.DeleteFunc(slices.Clone(stored), isPassed)
			return rest[:min(3, len(rest))], len(rest) >= 3, nil
		}
		c := cursor{read: fakeRead}
		for _, e := range needed {
			want := slices.ContainsFunc(stored, func(s globalindex.Entry) bool { return s.Covers(&e) })
			if got, err := c.uncovered(t.Context(), []globalindex.Entry{e}); err != nil || (len(got) == 0) != want {
				t.Fatalf("%v in %v: got %v (%v), want covered = %t", e, stored, got, err, want)
			}
		}
		if err := c.advance(t.Context(), nil); err != nil || c.passed != int64(len(stored)) {
			t.Fatalf("passed %d of %d entries (%v)", c.passed, len(stored), err)
		}
		orphans := slices.DeleteFunc(slices.Clone(stored), func(s globalindex.Entry) bool {
			return slices.ContainsFunc(needed, func(e globalindex.Entry) bool { return s.Covers(&e) })
		})
		if got := c.passed - c.used; got != int64(len(orphans)) {
			t.Fatalf("counted %d orphans, want %v", got, orphans)
		}
	}
}
