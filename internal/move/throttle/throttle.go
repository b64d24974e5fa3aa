// Package throttle decides how long a copy pauses so that the server's other workload keeps most of
// its throughput. It measures the baseline throughput during pauses, and occasionally pauses only
// to measure. It also limits how long a backlog of changes may be delayed, and says how much of a
// disk bulk work may use.
//
// The caller supplies all measurements and times.
package throttle

import (
	"math"
	"time"
)

const (
	// TargetShare is the fraction of its baseline throughput that the other workload should keep.
	TargetShare = 0.85
	// sampleInterval is the longest time between pauses. steadySampleInterval applies instead while
	// the workload does not exceed its baseline. samplePause is the length of a pause taken only to
	// measure.
	sampleInterval, steadySampleInterval, samplePause = 5 * time.Second, 20 * time.Second, 100 * time.Millisecond
	// noiseSigmas is the number of standard deviations by which a statement count may vary by
	// chance. For independent arrivals, one standard deviation is the square root of the count.
	noiseSigmas = 2
	// minSampleStatements is the count that determines a rate to within 10%.
	// uncertainSampleInterval is the time between pauses while it is unclear whether the workload
	// is affected.
	minSampleStatements, uncertainSampleInterval = 400, 2 * time.Second
	// minPause and maxPause bound the length of a pause.
	minPause, maxPause = 100 * time.Millisecond, 3 * time.Second
	// maxPauseFraction limits the fraction of time spent paused, so that the copy eventually
	// finishes.
	maxPauseFraction = 0.9
	// decay is the weight that earlier samples keep when a new one is added.
	decay = 0.6
	// minMeasurableRate is the rate, in statements per second, below which the workload is too
	// light to measure.
	minMeasurableRate = 50
)

// rate is an exponentially weighted statement rate.
type rate struct{ statements, seconds float64 }

// add multiplies the earlier samples by weight and adds a new one.
func (r *rate) add(elapsed time.Duration, statements uint64, weight float64) {
	r.statements = r.statements*weight + float64(statements)
	r.seconds = r.seconds*weight + elapsed.Seconds()
}

func (r *rate) perSecond() float64 {
	if r.seconds == 0 {
		return 0
	}
	return r.statements / r.seconds
}

// errorMargin returns the uncertainty of the rate, in statements per second.
func (r *rate) errorMargin() float64 { return noiseSigmas * math.Sqrt(r.statements) / r.seconds }

// Throttler decides when a copy pauses. The zero value is ready to use.
type Throttler struct {
	// loaded is the workload's rate while the copy runs, and baseline its rate while the copy is
	// paused.
	loaded, baseline rate
	// sincePause is how long the copy has run since its last pause.
	sincePause time.Duration
}

// RecordWork records a period of copying and the number of other statements executed in it. It
// returns how long to pause, usually 0.
func (t *Throttler) RecordWork(elapsed time.Duration, statements uint64) time.Duration {
	t.loaded.add(elapsed, statements, decay)
	t.sincePause += elapsed
	pause := time.Duration(float64(t.sincePause) * t.pauseRatio())
	baseline, loaded := t.baseline.perSecond(), t.loaded.perSecond()
	// The workload looks slower, but by so little that it may be chance.
	mayBeAffected := baseline >= minMeasurableRate && loaded < TargetShare*baseline
	// A workload cannot be faster with the copy than without it, so it has grown since the
	// baseline.
	baselineOutdated := loaded > max(minMeasurableRate, baseline+t.baseline.errorMargin())
	switch {
	case pause >= minPause:
		return min(pause, maxPause)
	case t.baseline.seconds == 0, // measure the baseline first
		mayBeAffected && t.sincePause >= uncertainSampleInterval,
		baselineOutdated && t.sincePause >= sampleInterval,
		t.sincePause >= steadySampleInterval:
		return samplePause
	}
	return 0
}

// pauseRatio returns the seconds to pause per second of copying.
func (t *Throttler) pauseRatio() float64 {
	baseline, loaded := t.baseline.perSecond(), t.loaded.perSecond()
	// A slowdown within the error of the measurement is no reason to pause.
	if baseline < minMeasurableRate || loaded >= min(TargetShare*baseline, baseline-t.baseline.errorMargin()) {
		return 0
	}
	// The workload runs at the baseline rate for this fraction of the time, and at the loaded rate
	// otherwise.
	fraction := min(maxPauseFraction, (TargetShare*baseline-loaded)/(baseline-loaded))
	return fraction / (1 - fraction)
}

// RecordPause records a pause and the number of statements executed in it.
func (t *Throttler) RecordPause(elapsed time.Duration, statements uint64) {
	// Accumulate small samples until they are significant, unless the workload has changed.
	weight := decay
	expected := t.baseline.perSecond() * elapsed.Seconds()
	n := float64(statements)
	if t.baseline.statements < minSampleStatements {
		weight = 1
		if math.Abs(n-expected) > noiseSigmas*math.Sqrt(max(n, expected)) {
			weight = 0
		}
	}
	t.baseline.add(elapsed, statements, weight)
	t.sincePause = 0
}
