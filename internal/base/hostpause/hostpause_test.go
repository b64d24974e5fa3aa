package hostpause

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestPausedSince(t *testing.T) {
	// Wall clock steps are not covered: a constructed time either shifts both clocks or has no
	// monotonic reading.
	now := time.Now()
	for name, tt := range map[string]struct {
		before, after Reading
		want          time.Duration
	}{
		"no earlier reading": {Reading{}, Reading{Now: now, Suspended: time.Hour}, 0},
		"time goes by":       {Reading{Now: now}, Reading{Now: now.Add(time.Minute)}, 0},
		"suspended": {Reading{Now: now, Suspended: time.Hour},
			Reading{Now: now.Add(time.Second), Suspended: time.Hour + time.Minute}, time.Minute},
		"suspended once, long ago": {Reading{Now: now, Suspended: time.Hour},
			Reading{Now: now.Add(time.Second), Suspended: time.Hour}, 0},
		"skew between clock reads": {Reading{Now: now, Suspended: time.Microsecond},
			Reading{Now: now.Add(time.Second)}, 0},
	} {
		if got := tt.after.PausedSince(tt.before); got != tt.want {
			t.Errorf("%s: %v, want %v", name, got, tt.want)
		}
	}
}

// TestRead verifies that consecutive readings show no pause. It assumes that the host is not
// suspended and its clock is not stepped during the test.
func TestRead(t *testing.T) {
	first := Read()
	if second := Read(); second.PausedSince(first) > time.Second || first.Suspended < -time.Second {
		t.Errorf("%+v, then %+v", first, second)
	}
	testenv.Bubble(t, func(t *testing.T) {
		first := Read()
		<-time.After(time.Hour)
		if got := Read().PausedSince(first); got > time.Second {
			t.Errorf("%v of a one-hour wait was reported as a pause", got)
		}
	})
}
