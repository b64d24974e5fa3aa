package visibility

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/redo"
)

func TestLeaseFollowsDemand(t *testing.T) {
	const reads = 1000
	for _, tt := range []struct {
		name                  string
		interval              time.Duration
		isGranted             bool
		maxQueries, uncovered int
	}{
		{"rare reads", redo.LeaseTerm / 2, true, 0, reads},
		{"frequent reads", redo.LeaseTerm / 20, true, reads / 13, minLeaseReads},
		{"refused", redo.LeaseTerm / 20, false, reads / 13, reads},
	} {
		var l lease
		queries, uncovered := 0, 0
		now := time.Unix(1, 0)
		for range reads {
			now = now.Add(tt.interval)
			if !now.Before(l.ends) {
				uncovered++
			}
			if l.countRead(now) {
				queries++
				l.endRenewal(tt.isGranted)
			}
		}
		if queries > tt.maxQueries || uncovered != tt.uncovered {
			t.Errorf("%s: %d queries and %d reads without a lease, want at most %d and exactly %d",
				tt.name, queries, uncovered, tt.maxQueries, tt.uncovered)
		}
	}
}

func TestLateResponseGivesNoLease(t *testing.T) {
	var l lease
	asked := time.Unix(1, 0)
	for range minLeaseReads {
		l.countRead(asked)
	}
	answered := asked.Add(redo.LeaseTerm)
	for range minLeaseReads {
		if l.countRead(answered) {
			t.Fatal("a second query began before the first had ended")
		}
	}
	l.endRenewal(true)
	if !l.ends.Equal(answered) {
		t.Errorf("the lease ends at %v, want %v", l.ends, answered)
	}
}
