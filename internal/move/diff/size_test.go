package diff

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// TestSize: parts of a table that nobody writes to get as large as their time allows. Of one that is written to few are read twice, and they stay large enough to be worth a statement.
func TestSize(t *testing.T) {
	for _, c := range []struct {
		name string
		// perRow is what a row takes, and late how likely it has a change on its way.
		perRow      time.Duration
		late        float64
		least, most int
		again       float64
	}{
		{"quiet", time.Microsecond, 0, mostPart * 9 / 10, mostPart, 0},
		{"quiet, with large rows", time.Millisecond, 0, 290, 320, 0},
		{"written to", time.Microsecond, 4e-6, 10_000, 40_000, 0.12},
		{"all of it is written to at all times", time.Microsecond, 1, firstPart, firstPart, 1},
	} {
		const parts = 1000
		rnd := rand.New(rand.NewPCG(1, 2))
		var s size
		rows, again := 0, 0
		for range parts {
			n := s.next()
			equal := rnd.Float64() < math.Pow(1-c.late, float64(n))
			if rows += n; !equal {
				again += n
			}
			s.learn(n, look{rows: uint64(n), took: time.Duration(n) * c.perRow, equal: equal})
		}
		if mean := rows / parts; mean < c.least || mean > c.most || float64(again) > c.again*float64(rows) {
			t.Errorf("%s: parts of %d rows, of which %d %% were read again", c.name, mean, 100*again/rows)
		}
	}
}
