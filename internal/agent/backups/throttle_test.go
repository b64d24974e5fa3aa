package backups

import (
	"io"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestThrottle(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		began := time.Now()
		const saved = 5 << 20
		w := limitRate(t.Context(), io.Discard, 1<<20, func() uint64 { return saved })
		n, err := w.Write(make([]byte, saved+3<<20+throttleBurst))
		n -= saved
		if took := time.Since(began); err != nil || took != 3*time.Second {
			t.Errorf("%d bytes took %v of simulated time: %v", n, took, err)
		}
	})
}
