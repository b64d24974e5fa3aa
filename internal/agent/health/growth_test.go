package health

import (
	"testing"
	"time"
)

func TestDiskTrend(t *testing.T) {
	var steady, oneFile diskTrend
	for minute := range uint64(200) {
		now := time.Unix(int64(minute)*60, 0)
		growth := steady.observe(1e6-10*minute, now)
		step := oneFile.observe(1e6-min(minute/70, 1)*5e5, now)
		if (growth != nil) != (minute >= 60) {
			t.Fatalf("minute %d: the trend is %v", minute, growth)
		}
		if growth != nil && (*growth != 600 || *step != 0) {
			t.Fatalf("minute %d: the trends are %d and %d, want 600 and 0", minute, *growth, *step)
		}
	}
}
