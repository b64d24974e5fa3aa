package discovery

import (
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// sampleInterval is the minimum time between samples of a primary's position.
const sampleInterval = evidence.MaxLag / 10

// positionHistory holds a primary's recent positions in one term, oldest first. At most one sample
// is more than evidence.MaxLag older than the newest.
type positionHistory struct {
	term    uint64
	samples []positionSample
}

type positionSample struct {
	at       time.Time
	position string
}

// with returns the history after a status report. Only a writable server that has made progress
// adds a sample, so the history stops when the primary fails.
func (h positionHistory) with(s *tabletv1.FullStatus, now time.Time) positionHistory {
	sv := s.GetServer()
	writable := sv != nil && sv.ReadOnly != nil && !sv.GetReadOnly()
	if !writable || sv.GetExecuted() == "" || s.PrimaryTerm == nil {
		return h
	}
	if h.term != s.GetPrimaryTerm() {
		h = positionHistory{term: s.GetPrimaryTerm()}
	}
	if n := len(h.samples); n > 0 &&
		(now.Sub(h.samples[n-1].at) < sampleInterval || h.samples[n-1].position == sv.GetExecuted()) {
		return h
	}
	h.samples = append(h.samples, positionSample{now, sv.GetExecuted()})
	// Keep exactly one sample that is at least MaxLag old. A failover compares candidates with it.
	for len(h.samples) > 1 && now.Sub(h.samples[1].at) >= evidence.MaxLag {
		h.samples = h.samples[1:]
	}
	return h
}

func (h positionHistory) settled(term uint64) *string {
	if n := len(h.samples); h.term != term || n == 0 || h.samples[n-1].at.Sub(h.samples[0].at) < evidence.MaxLag {
		return nil
	}
	return new(h.samples[0].position)
}

// SettledPosition returns a GTID position that the primary of a term had at least evidence.MaxLag
// before its last reported write. It returns nil if this node has not watched it for that long.
func (f *Fleet) SettledPosition(alias string, term uint64) *string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reports[alias].positions.settled(term)
}
