package health

import (
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// maxRetryTime is how long a restarted applier can work on one transaction and still be reported as
// failed. It has then probably got past the cause.
const maxRetryTime = 30 * time.Second

// failureTracker keeps the failure of an applier in the status while the agent retries it. Each
// restart clears the server's error until the same transaction fails again. Findings would flap
// with that, and their grace periods would start again. It is safe for concurrent use.
type failureTracker struct {
	mu sync.Mutex
	// failed is the last status with a failure, which was read at seenAt, or nil.
	failed *tabletv1.ReplicationStatus
	seenAt time.Time
}

// apply takes note of a status, and gives it the last failure if the applier has not got past that.
func (t *failureTracker) apply(p *tabletv1.ReplicationStatus, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch flavor.ApplierFailure(p.GetLastSqlErrno()) {
	case flavor.Diverged, flavor.OtherFailure:
		// The threads of an applier end some time after one has reported its error.
		if t.isRetry(p, now) {
			p.Applier = t.failed.Applier
		}
		if p.GetApplier() == "No" {
			t.failed = proto.CloneOf(p)
			t.seenAt = now
		}
	case flavor.NoFailure:
		if t.isRetry(p, now) {
			p.Applier = t.failed.Applier
			p.LastSqlErrno = t.failed.LastSqlErrno
			p.LastSqlError = t.failed.LastSqlError
		}
	}
}

func (t *failureTracker) isRetry(p *tabletv1.ReplicationStatus, now time.Time) bool {
	if t.failed == nil || p.Applied == nil || now.Sub(t.seenAt) > maxRetryTime {
		return false
	}
	hasSameSource := p.GetSourceHost() == t.failed.GetSourceHost() && p.GetSourcePort() == t.failed.GetSourcePort()
	hasWork := p.GetReceived() != p.GetApplied()
	return hasSameSource && hasWork && p.GetApplied() == t.failed.GetApplied()
}
