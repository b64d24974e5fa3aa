package overload

import "time"

const (
	// These are the limits before any sample. They are low, because statements that have started
	// cannot be stopped, whereas raising a limit takes only a sample.
	initialLimit       = 8
	initialCheapLimit  = 64
	initialSharedLimit = 8
	// cautionTime is how long after a cut a limit rises slowly.
	cautionTime = 2 * time.Second
	// decayInterval is how often a limit that is far from being reached is lowered.
	decayInterval = 5 * time.Second
)

// limit is an adaptive limit on running statements.
type limit struct {
	size, running   int
	peak            int // of running, since decayedAt
	decayedAt       time.Time
	raisedAt, cutAt time.Time
}

func (l *limit) add(n int) {
	l.running += n
	l.peak = max(l.peak, l.running)
}

// decay moves the limit back towards its initial size. A limit that stayed high after a burst would
// let the next flood in, and one that stayed low would delay the next burst.
func (l *limit) decay(initial int, now time.Time) {
	elapsed := now.Sub(l.decayedAt)
	if elapsed < decayInterval {
		return
	}
	if elapsed > 2*decayInterval { // the peak is from before a pause
		l.peak = l.running
	}
	if now.Sub(l.cutAt) > decayInterval {
		l.size = max(initial, min(l.size, 2*l.peak))
	}
	l.peak = l.running
	l.decayedAt = now
}

// cut lowers the limit to n below the number of running statements. While long statements are still
// ending, repeating the cut therefore has no further effect.
func (l *limit) cut(n int, now time.Time) {
	l.size = max(1, min(l.size, l.running-n))
	l.cutAt = now
}

// raise lets more statements start, if the limit is reached. busy is how many of the running ones
// the server is working on, and room is how many more it could work on.
func (l *limit) raise(busy, room int, now time.Time) {
	if l.running < l.size {
		return
	}
	// The limit of statements that only wait doubles. No chain of waits can thus stay stuck behind
	// it.
	step := min(l.running, max(l.running-2*busy, room))
	if now.Sub(l.cutAt) < cautionTime {
		step = l.running / 8
	}
	l.size = l.running + max(1, step)
	l.raisedAt = now
}
