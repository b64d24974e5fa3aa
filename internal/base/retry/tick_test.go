package retry

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestTicksCoincide(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		_ = Tick(t.Context(), time.Second)
		begin := time.Now()
		for range 4 {
			_ = Sleep(t.Context(), 30*time.Millisecond) // the work of a loop must not shift its phase
			_ = Tick(t.Context(), 250*time.Millisecond)
		}
		if took := time.Since(begin); took != time.Second || UntilTick(time.Second) != time.Second {
			t.Errorf("four ticks took %v and end %v before the next second", took, UntilTick(time.Second))
		}
	})
}

func TestSettler(t *testing.T) {
	s := Settler[int]{Settle: 2 * time.Second, Rest: 5 * time.Second}
	now := time.Now()
	checks := func(inputs, seconds int) (got string) {
		for range seconds {
			now = now.Add(time.Second)
			if s.Due(inputs, now) {
				got += "x"
			} else {
				got += "."
			}
		}
		return got
	}
	if got := checks(0, 10); got != "xxx....x.." {
		t.Errorf("from the start: %s", got)
	}
	if got := checks(1, 4); got != "xxx." {
		t.Errorf("after a change: %s", got)
	}
	s.Disturb()
	if got := checks(1, 4); got != "xxx." {
		t.Errorf("after a failure: %s", got)
	}
}
