package diff

import (
	"math"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/testenv"
)

// TestChunkSizer checks that chunks of an idle table grow to the time limit. On a busy table few
// chunks may be read twice, and they must stay reasonably large.
func TestChunkSizer(t *testing.T) {
	for _, c := range []struct {
		name string
		// perRow is the time per row. inFlight is the probability that a row has an unreplicated
		// change.
		perRow           time.Duration
		inFlight         float64
		minRows, maxRows int
		reread           float64
	}{
		{"quiet", time.Microsecond, 0, maxChunkRows * 9 / 10, maxChunkRows, 0},
		{"quiet, with large rows", time.Millisecond, 0, 290, 320, 0},
		{"busy", time.Microsecond, 4e-6, 10_000, 40_000, 0.12},
		{"all rows change constantly", time.Microsecond, 1, initialChunkRows, initialChunkRows, 1},
	} {
		const chunks = 1000
		rnd := testenv.Rand(t, c.name)
		var s chunkSizer
		rows, reread := 0, 0
		for range chunks {
			n := s.next()
			equal := rnd.Float64() < math.Pow(1-c.inFlight, float64(n))
			rows += n
			if !equal {
				reread += n
			}
			s.observe(n, sample{rows: uint64(n), elapsed: time.Duration(n) * c.perRow, equal: equal})
		}
		if mean := rows / chunks; mean < c.minRows || mean > c.maxRows || float64(reread) > c.reread*float64(rows) {
			t.Errorf("%s: chunks of %d rows, %d%% reread", c.name, mean, 100*reread/rows)
		}
	}
}
