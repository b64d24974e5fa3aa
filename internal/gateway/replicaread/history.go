package replicaread

import (
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// sample is a position of the primary that includes all transactions committed before at. The zero
// value is unknown.
type sample struct {
	at       time.Time
	position gtid.Position
}

// in reports whether a server at position p is known to have applied the sample.
func (s sample) in(p gtid.Position) bool { return p.Contains(s.position) == fact.True }

// history lists samples, oldest first.
type history []sample

// add appends a sample. It drops older ones wherever the resulting gap is below a tenth of its age.
// The length is thus logarithmic in the uptime, and lag is overstated by at most a tenth.
func (h history) add(s sample) history {
	kept := h[:0]
	for i, old := range h {
		if i == 0 || i == len(h)-1 || h[i+1].at.Sub(kept[len(kept)-1].at) > s.at.Sub(h[i+1].at)/10 {
			kept = append(kept, old)
		}
	}
	return append(kept, s)
}

// applied returns the newest sample that a replica at position p has applied, or the zero sample.
// previous is its last result, which the history may have dropped.
func (h history) applied(p gtid.Position, previous sample) sample {
	if !previous.in(p) { // the replica's data was replaced or rewound
		previous = sample{}
	}
	for _, s := range slices.Backward(h) {
		if s.at.After(previous.at) && s.in(p) {
			return s
		}
	}
	return previous
}
