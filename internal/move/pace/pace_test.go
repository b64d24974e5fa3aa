package pace

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// play lets a copy work in parts on a server whose other work runs at busy or calm statements a second, and returns the share of its speed that this kept, and of its time that
// the copy worked.
func play(busy, calm float64) (kept, worked float64) {
	const part = 300 * time.Millisecond
	var g Governor
	var work, rest time.Duration
	for work+rest < 5*time.Minute {
		work += part
		if d := g.Worked(part, uint64(busy*part.Seconds())); d > 0 {
			rest += d
			g.Rested(d, uint64(calm*d.Seconds()))
		}
	}
	all := (work + rest).Seconds()
	return (busy*work.Seconds() + calm*rest.Seconds()) / (calm * all), work.Seconds() / all
}

func TestGovernor(t *testing.T) {
	for _, c := range []struct {
		name         string
		busy, calm   float64
		kept, worked float64
	}{
		{"nothing else runs", 0, 0, math.NaN(), 0.95},
		{"little else runs", 5, 40, 0, 0.95},
		{"the copy disturbs nobody", 9900, 10_000, 0.97, 0.95},
		{"the copy takes half", 5000, 10_000, 0.82, 0.25},
		{"it takes half of few statements", 30, 60, 0.82, 0.25},
		{"it takes a quarter of some", 150, 200, 0.82, 0.5},
		{"the copy takes nearly all", 500, 10_000, 0.82, 0.09},
	} {
		kept, worked := play(c.busy, c.calm)
		if kept < c.kept || worked < c.worked {
			t.Errorf("%s: others kept %.2f of their speed, want %.2f; the copy worked %.2f of the time, want %.2f", c.name, kept, c.kept, worked, c.worked)
		}
	}
}

// TestGovernorNotices: a load that begins later is found.
func TestGovernorNotices(t *testing.T) {
	var g Governor
	for range 100 {
		if d := g.Worked(time.Second, 0); d > 0 {
			g.Rested(d, 0)
		}
	}
	var work, rest time.Duration
	for range 60 {
		work += time.Second
		if d := g.Worked(time.Second, 1000); d > 0 {
			rest += d
			g.Rested(d, uint64(10_000*d.Seconds()))
		}
	}
	if rest < work {
		t.Errorf("the copy rested %s and worked %s beside a load that it kept from nine tenths of its speed", rest, work)
	}
}

// TestGovernorChance: requests that come at their own pace, whatever the copy does, do not slow it down, although a short rest counts more of them at times.
func TestGovernorChance(t *testing.T) {
	const part, perSecond = 300 * time.Millisecond, 200
	rnd := rand.New(rand.NewPCG(1, 2))
	come := func(d time.Duration) (n uint64) {
		for at := rnd.ExpFloat64(); at < perSecond*d.Seconds(); at += rnd.ExpFloat64() {
			n++
		}
		return n
	}
	var work, rest time.Duration
	for range 200 {
		var g Governor
		for range 50 {
			work += part
			if d := g.Worked(part, come(part)); d > 0 {
				rest += d
				g.Rested(d, come(d))
			}
		}
	}
	if rest > work/30 {
		t.Errorf("copies rested %s and worked %s", rest, work)
	}
}
