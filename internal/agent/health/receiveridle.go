package health

import (
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// minIdleObservation is how long a receiver that has never advanced must be observed before its
// idle time is reported. It equals four heartbeat periods.
const minIdleObservation = 2 * time.Second

// idleTracker measures how long a receiver has had no data from its source. The server itself
// reports the receiver as running for up to a minute after the source goes silent. The tracker
// watches the received GTIDs, the heartbeat count and the read position in the source's binlog.
// Only the last advances during a large transaction. It is safe for concurrent use.
type idleTracker struct {
	mu sync.Mutex
	// mark is the last observed progress, and since is when it was first seen. advanced is true if
	// it has ever changed.
	mark     receiverProgress
	since    time.Time
	advanced bool
}

// receiverProgress identifies how much a receiver has read from its source.
type receiverProgress struct {
	source     string
	port       uint32
	received   string
	read       string
	heartbeats uint64
}

// idleTime records the replication status and read position, and returns the time since either last
// advanced. It returns nil if that is unknown.
func (h *idleTracker) idleTime(p *tabletv1.ReplicationStatus, read string, now time.Time) *durationpb.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	mark := receiverProgress{p.GetSourceHost(), p.GetSourcePort(), p.GetReceived(), read, p.GetHeartbeats()}
	switch {
	case p.Received == nil && p.Heartbeats == nil:
		h.mark, h.since, h.advanced = receiverProgress{}, time.Time{}, false
		return nil
	// Progress from another source is not comparable.
	case h.since.IsZero() || mark.source != h.mark.source || mark.port != h.mark.port:
		h.mark, h.since, h.advanced = mark, now, false
	case mark != h.mark:
		h.mark, h.since, h.advanced = mark, now, true
	}
	// A receiver that was never seen to advance may just not have been watched for long enough.
	if silent := now.Sub(h.since); h.advanced || silent >= minIdleObservation {
		return durationpb.New(silent)
	}
	return nil
}
