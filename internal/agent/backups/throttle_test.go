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
		n, err := limitRate(t.Context(), io.Discard, 1<<20).Write(make([]byte, 3<<20+throttleBurst))
		if took := time.Since(began); err != nil || took != 3*time.Second {
			t.Errorf("%d bytes took %v of simulated time: %v", n, took, err)
		}
	})
}
