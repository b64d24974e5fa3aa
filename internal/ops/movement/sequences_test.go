package movement

import (
	"math"
	"math/big"
	"testing"
)

func TestSkipValues(t *testing.T) {
	for _, tc := range []struct{ next, minimum, maximum, increment, count, want int64 }{
		{50_001, 1, math.MaxInt64 - 1, 50, 10, 50_501},
		{50_001, 1, math.MaxInt64 - 1, 50, 0, 50_001},
		{-5, math.MinInt64 + 1, -1, -2, 10, -25},
		{1001, 1, math.MaxInt64 - 1, 0, 10, 1011},
		{1, 1, 1001, 1, 500, 11},
		{4, 1, 3, 1, 10, 4},
	} {
		n := big.NewInt
		if got := skipValues(n(tc.next), n(tc.minimum), n(tc.maximum), n(tc.increment),
			tc.count); got.Int64() != tc.want {
			t.Errorf("%+v: %v", tc, got)
		}
	}
}
