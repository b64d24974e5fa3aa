package diff

import "time"

const (
	// partTime is how long a server should work on one part: a statement that reads for long keeps old versions of rows.
	partTime = 300 * time.Millisecond
	// firstPart, leastPart and mostPart are numbers of rows. Beyond that a statement's own cost is nothing, and a part that is read again costs the more.
	firstPart, leastPart, mostPart = 2000, 100, 40_000
	// slowPart is how many a part has where servers read through the table for each.
	slowPart = 200_000
	// wary is by how much parts grow once one was not equal at the first look, which halves them. So one in fifteen is not, whatever is written meanwhile.
	wary = 1.05
)

// look is what came of reading the sums of a part for the first time.
type look struct {
	rows  uint64
	took  time.Duration
	equal bool
}

// size says how many rows parts have. A part with a change that is still on its way to the copy must be read again, so that a table which is written to is compared faster in smaller
// ones. It falls fast and grows slowly, like the window of TCP.
type size struct {
	// rows is that of the next part; 0 before the first.
	rows int
	// disturbed says that a part was not equal at the first look.
	disturbed bool
}

func (s *size) next() int {
	if s.rows == 0 {
		return firstPart
	}
	return s.rows
}

// learn notes the first look at a part that was to have n rows.
func (s *size) learn(n int, l look) {
	next := float64(s.next())
	switch {
	case !l.equal:
		s.disturbed, next = true, max(min(next, firstPart), min(next, float64(n)/2))
	case s.disturbed:
		next *= wary
	default:
		next *= 2
	}
	next = min(next, float64(n)*float64(partTime)/float64(max(l.took, time.Microsecond)))
	s.rows = max(leastPart, min(mostPart, int(next)))
}
