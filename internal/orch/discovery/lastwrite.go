package discovery

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// lastWrite is the last write that a primary is known to have acknowledged. The control node keeps
// it, because an agent forgets it when it dies with its server.
type lastWrite struct {
	term uint64
	// at is on this node's clock.
	at time.Time
}

// with returns the last write after a status report that arrived at now.
func (w lastWrite) with(s *tabletv1.FullStatus, now time.Time) lastWrite {
	writes := s.GetAcknowledgedWrites()
	// The heartbeat continues if read_only is set without the agent, but applications cannot write.
	onlyHeartbeats := s.GetServer().GetReadOnly() && !s.GetFenced()
	if writes.GetLastAgo() == nil || onlyHeartbeats {
		return w
	}
	return lastWrite{term: writes.GetTerm(), at: now.Add(-writes.GetLastAgo().AsDuration())}
}

// LastWrite returns when the primary of a term last acknowledged a write, as far as this node has
// been told. It returns zero if that is unknown.
func (f *Fleet) LastWrite(alias string, term uint64) time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	if w := f.reports[alias].lastWrite; w.term == term {
		return w.at
	}
	return time.Time{}
}
