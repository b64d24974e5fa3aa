package discovery

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/base/hostpause"
)

// toleratedLead is the lead that ClockLead ignores. The transit of a report looks like one.
const toleratedLead = 5 * time.Second

// ClockLead returns by how much this node's clock is ahead of the slowest tablet's, or 0. Adding it
// to a period keeps a wrong clock from expiring data early, even if it was wrong from the start.
// The result is hostpause.Unbounded while the cluster may have tablets and none has reported.
func (f *Fleet) ClockLead() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	mayHaveTablets := f.names == nil || len(f.keyspaces) < len(f.names)
	var lead time.Duration
	isKnown := false
	for _, view := range f.keyspaces {
		for alias := range view.Tablets {
			mayHaveTablets = true
			if r := f.reports[alias]; r.status.GetTakenAt() != nil && r.unreachable == "" {
				// The monotonic age of the report leaves out a jump since it has arrived.
				tabletNow := r.status.GetTakenAt().AsTime().Add(now.Sub(r.at))
				lead = max(lead, now.Sub(tabletNow))
				isKnown = true
			}
		}
	}
	switch {
	case mayHaveTablets && !isKnown:
		return hostpause.Unbounded
	case lead <= toleratedLead:
		return 0
	}
	return min(lead, hostpause.Unbounded)
}
