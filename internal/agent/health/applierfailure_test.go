package health

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

func TestFailureOutlastsRetries(t *testing.T) {
	const duplicate = errno.DuplicateEntry
	status := func(applier, source, applied, received string, number uint32) *tabletv1.ReplicationStatus {
		return &tabletv1.ReplicationStatus{
			Applier: &applier, SourceHost: &source, Applied: &applied, Received: &received, LastSqlErrno: &number,
		}
	}
	for name, c := range map[string]struct {
		first uint32
		next  *tabletv1.ReplicationStatus
		after time.Duration
		want  uint32
	}{
		"restarted":        {duplicate, status("Yes", "a", "1", "3", 0), 0, duplicate},
		"failing again":    {duplicate, status("Yes", "a", "1", "3", duplicate), 0, duplicate},
		"advanced":         {duplicate, status("Yes", "a", "2", "3", 0), 0, 0},
		"another source":   {duplicate, status("Yes", "b", "1", "3", 0), 0, 0},
		"empty relay log":  {duplicate, status("Yes", "a", "1", "1", 0), 0, 0},
		"long transaction": {duplicate, status("Yes", "a", "1", "3", 0), 2 * maxRetryTime, 0},
		"transient":        {errno.Deadlock, status("Yes", "a", "1", "3", 0), 0, 0},
	} {
		var tracker failureTracker
		start := time.Unix(1, 0)
		tracker.apply(status("No", "a", "1", "3", c.first), start)
		tracker.apply(c.next, start.Add(c.after))
		if c.next.GetLastSqlErrno() != c.want || (c.next.GetApplier() == "No") != (c.want != 0) {
			t.Errorf("%s: got %v", name, c.next)
		}
	}
}
