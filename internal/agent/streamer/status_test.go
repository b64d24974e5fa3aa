package streamer

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/copier"
)

// The first chunks of a copy are tiny, so their rate does not predict the remaining time.
func TestCopyRate(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var status streamStatus
		status.start(map[string]uint64{"t": 1_000_000})
		rows := uint64(0)
		step := func(more uint64, took time.Duration) float64 {
			t.Helper()
			<-time.After(took)
			rows += more
			if err := status.setProgress(copier.Progress{Table: "t", Rows: rows}); err != nil {
				t.Fatal(err)
			}
			return status.report(&reshardv1.Movement{}, rowdata.Sealer{}).GetRowsPerSecond()
		}
		for _, s := range []struct {
			name string
			more uint64
			took time.Duration
			want float64
		}{
			{"first sample", 4, 0, 0},
			{"too early", 16, 100 * time.Millisecond, 0},
			{"first estimate", 99_984, 900 * time.Millisecond, 100_000},
			{"during first window", 300_000, time.Second, 200_000},
			{"first window complete", 600_000, 3 * time.Second, 200_000},
			{"during second window", 1, time.Second, 200_000},
			{"second window complete", 499_999, 4 * time.Second, 100_000},
		} {
			if got := step(s.more, s.took); got != s.want {
				t.Errorf("%s: %.0f rows/s, want %.0f", s.name, got, s.want)
			}
		}
	})
}
