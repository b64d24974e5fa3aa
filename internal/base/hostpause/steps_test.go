package hostpause

import (
	"testing"
	"time"
)

// The steps are suspensions, because no constructed time has a wall clock step.
func TestSteps(t *testing.T) {
	var s Steps
	r := Reading{Now: time.Now()}
	advance := func(elapsed, step time.Duration) {
		r = Reading{Now: r.Now.Add(elapsed), Suspended: r.Suspended + step}
		s.Observe(r)
	}
	expect := func(when string, period, want time.Duration) {
		t.Helper()
		if got := s.within(r, period); got != want {
			t.Errorf("%s, the steps within %v are %v, want %v", when, period, got, want)
		}
	}
	s.Observe(r)
	advance(time.Minute, time.Millisecond)
	expect("without a step", time.Hour, 0)
	advance(time.Minute, 24*time.Hour)
	advance(40*time.Minute, time.Minute)
	expect("after two steps", time.Hour, 24*time.Hour+time.Minute)
	advance(40*time.Minute, 0)
	expect("when the first is older than the period", time.Hour, time.Minute)
	for range 2 * maxSteps {
		advance(time.Second, time.Minute)
	}
	expect("after many steps", 2*time.Hour, 24*time.Hour+(1+2*maxSteps)*time.Minute)
	if len(s.steps) > maxSteps {
		t.Errorf("%d steps are remembered", len(s.steps))
	}
}

func TestDoubt(t *testing.T) {
	var s Steps
	s.Doubt()
	for _, c := range []struct{ elapsed, period, want time.Duration }{
		{time.Minute, time.Hour, Unbounded},
		{2 * time.Hour, time.Hour, 0},
		{maxDoubt, 7 * maxDoubt, Unbounded},
		{maxDoubt + time.Second, 7 * maxDoubt, 0},
	} {
		if got := s.within(Reading{Now: s.doubted.Add(c.elapsed)}, c.period); got != c.want {
			t.Errorf("after %v, the steps within %v are %v, want %v", c.elapsed, c.period, got, c.want)
		}
	}
}
