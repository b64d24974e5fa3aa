// Package pace says how long a copy leaves a server to its other work: so long that this keeps most of the speed that it has without the copy. It takes that speed from what the
// server does while the copy rests, which it does now and then for that alone. It also says how long a backlog of changes may be held up.
//
// It knows no server and no clock.
package pace

import (
	"math"
	"time"
)

const (
	// Share is how much of its speed the other work is to keep.
	Share = 0.85
	// probeEvery is how long a copy works at most between two rests, steadyEvery that while the other work is no more than it was in the last ones, and probe how long such a rest is when nothing
	// else wants one.
	probeEvery, steadyEvery, probe = 5 * time.Second, 20 * time.Second, 100 * time.Millisecond
	// chance is by how many standard deviations the statements that are counted in a rest may differ from their mean by chance alone. For requests that come independently one is the root of the count.
	chance = 2
	// enough is how many statements tell a rate to a tenth, and unsureEvery how long a copy works between two rests while it can't tell whether others suffer.
	enough, unsureEvery = 400, 2 * time.Second
	// least and most bound a rest.
	least, most = 100 * time.Millisecond, 3 * time.Second
	// mostRest is how much of its time the copy rests at most, so that it ends at all.
	mostRest = 0.9
	// fade is how much of an earlier measurement counts after the next one.
	fade = 0.6
	// quiet is how many statements in a second are too few to be measured.
	quiet = 50
)

// rate is how fast statements were run, newer ones counting more.
type rate struct{ statements, seconds float64 }

// add notes a measurement, after which so much of the earlier ones counts.
func (r *rate) add(took time.Duration, statements uint64, keep float64) {
	r.statements = r.statements*keep + float64(statements)
	r.seconds = r.seconds*keep + took.Seconds()
}

func (r *rate) perSecond() float64 {
	if r.seconds == 0 {
		return 0
	}
	return r.statements / r.seconds
}

// doubt is by how many statements in a second the rate may be wrong.
func (r *rate) doubt() float64 { return chance * math.Sqrt(r.statements) / r.seconds }

// Governor decides about rests. The zero value is ready.
type Governor struct {
	// busy is the speed of other work while the copy works, calm while it rests.
	busy, calm rate
	// since is how long the copy has worked since its last rest.
	since time.Duration
}

// Worked notes that the copy has worked for so long, while others had so many statements run, and returns how long to rest now: mostly not at all.
func (g *Governor) Worked(took time.Duration, statements uint64) time.Duration {
	g.busy.add(took, statements, fade)
	g.since += took
	rest := time.Duration(float64(g.since) * g.perWork())
	switch {
	case rest >= least:
		return min(rest, most)
	case g.calm.seconds == 0: // before it takes anything from others it must know what they have
		return probe
	case g.since >= unsureEvery && g.calm.perSecond() >= quiet && g.busy.perSecond() < Share*g.calm.perSecond():
		return probe
	case g.since >= steadyEvery, g.since >= probeEvery && g.busy.perSecond() > max(quiet, g.calm.perSecond()+g.calm.doubt()):
		return probe
	}
	return 0
}

// perWork is how long to rest for each second of work.
func (g *Governor) perWork() float64 {
	calm, busy := g.calm.perSecond(), g.busy.perSecond()
	if calm < quiet || busy >= min(Share*calm, calm-g.calm.doubt()) {
		return 0
	}
	// The other work runs at busy for a part of the time and at calm for the rest.
	part := min(mostRest, (Share*calm-busy)/(calm-busy))
	return part / (1 - part)
}

// Rested notes a rest.
func (g *Governor) Rested(took time.Duration, statements uint64) {
	// Few statements are added up until they say something, unless the other work has changed.
	keep, expected := fade, g.calm.perSecond()*took.Seconds()
	if n := float64(statements); g.calm.statements < enough {
		if keep = 1; math.Abs(n-expected) > chance*math.Sqrt(max(n, expected)) {
			keep = 0
		}
	}
	g.calm.add(took, statements, keep)
	g.since = 0
}
