package throttle

import (
	"math"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// simulate runs a copy against a workload with the given loaded and baseline rates. It returns the
// fraction of throughput that the workload kept and the fraction of time that the copy ran.
func simulate(loaded, baseline float64) (kept, worked float64) {
	const batch = 300 * time.Millisecond
	var g Throttler
	var work, paused time.Duration
	for work+paused < 5*time.Minute {
		work += batch
		if d := g.RecordWork(batch, uint64(loaded*batch.Seconds())); d > 0 {
			paused += d
			g.RecordPause(d, uint64(baseline*d.Seconds()))
		}
	}
	all := (work + paused).Seconds()
	return (loaded*work.Seconds() + baseline*paused.Seconds()) / (baseline * all), work.Seconds() / all
}

func TestThrottler(t *testing.T) {
	for _, c := range []struct {
		name             string
		loaded, baseline float64
		kept, worked     float64
	}{
		{"nothing else runs", 0, 0, math.NaN(), 0.95},
		{"little else runs", 5, 40, 0, 0.95},
		{"the copy has no impact", 9900, 10_000, 0.97, 0.95},
		{"the copy takes half", 5000, 10_000, 0.82, 0.25},
		{"the copy takes half of a light load", 30, 60, 0.82, 0.25},
		{"the copy takes a quarter of a moderate load", 150, 200, 0.82, 0.5},
		{"the copy takes nearly all", 500, 10_000, 0.82, 0.09},
	} {
		kept, worked := simulate(c.loaded, c.baseline)
		if kept < c.kept || worked < c.worked {
			t.Errorf("%s: others kept %.2f of their speed, want %.2f; the copy worked %.2f of the time, want %.2f",
				c.name, kept, c.kept, worked, c.worked)
		}
	}
}

// TestThrottlerDetectsNewLoad checks that a workload that starts during the copy is detected.
func TestThrottlerDetectsNewLoad(t *testing.T) {
	var g Throttler
	for range 100 {
		if d := g.RecordWork(time.Second, 0); d > 0 {
			g.RecordPause(d, 0)
		}
	}
	var work, paused time.Duration
	for range 60 {
		work += time.Second
		if d := g.RecordWork(time.Second, 1000); d > 0 {
			paused += d
			g.RecordPause(d, uint64(10_000*d.Seconds()))
		}
	}
	if paused < work {
		t.Errorf("the copy paused for %s and ran for %s although it cut the workload to a tenth", paused, work)
	}
}

// TestThrottlerIgnoresNoise checks that random arrivals that are unaffected by the copy do not slow
// it down, even though short pauses sometimes measure a higher rate.
func TestThrottlerIgnoresNoise(t *testing.T) {
	const batch, perSecond = 300 * time.Millisecond, 200
	rnd := testenv.Rand(t)
	arrivals := func(d time.Duration) (n uint64) {
		for at := rnd.ExpFloat64(); at < perSecond*d.Seconds(); at += rnd.ExpFloat64() {
			n++
		}
		return n
	}
	var work, paused time.Duration
	for range 200 {
		var g Throttler
		for range 50 {
			work += batch
			if d := g.RecordWork(batch, arrivals(batch)); d > 0 {
				paused += d
				g.RecordPause(d, arrivals(d))
			}
		}
	}
	if paused > work/30 {
		t.Errorf("copies paused for %s and ran for %s", paused, work)
	}
}
