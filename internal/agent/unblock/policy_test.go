package unblock

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
)

func TestPolicy(t *testing.T) {
	reader := []blockers.Holder{{ID: 7, User: "u", Host: "h", Activity: "idle", Age: time.Minute}}
	backup := []blockers.Holder{{ID: 8, Backup: true}}
	const never = -1
	for _, tt := range []struct {
		name    string
		maxWait time.Duration
		seen    observation
		// endsAt is the first search, of one per second, that ends a session.
		endsAt int
		report string
	}{
		{"reader", 5 * time.Second, observation{holders: reader}, 5, "connection 7 (u@h, idle for 1m0s)"},
		{"reader in a reparent", time.Hour, observation{holders: reader, urgent: true}, 0, ""},
		{"backup", time.Second, observation{holders: backup}, never, "may finish"},
		{"backup in a reparent", time.Second, observation{holders: backup, urgent: true}, 0, ""},
		{"hidden holder", 3 * time.Second, observation{hidden: true}, 3, "may be connection 7"},
		{"hidden holder in a reparent", time.Hour, observation{hidden: true, urgent: true}, 1, "may be"},
		{"prepared transaction", time.Second, observation{}, never, "XA RECOVER"},
		{"disabled", 0, observation{holders: reader, urgent: true}, never, "ends no session"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.seen.lock = "a lock"
			tt.seen.suspects = func(time.Duration, uint64) []blockers.Holder { return reader }
			p, endsAt := policy{maxWait: tt.maxWait}, never
			var v verdict
			for i := 0; i < 20 && endsAt == never; i++ {
				if v = p.decide(tt.seen, time.Unix(int64(i), 0)); len(v.end) > 0 {
					endsAt = i
				}
			}
			if endsAt != tt.endsAt || !strings.Contains(v.report, tt.report) {
				t.Errorf("ended at %d with report %q, want %d and %q", endsAt, v.report, tt.endsAt, tt.report)
			}
		})
	}
}

// Readers that each block the applier for less than the limit must not delay it without limit.
func TestWaitsAddUpUntilTheReplicaCatchesUp(t *testing.T) {
	p := policy{maxWait: 3 * time.Second}
	ends := func(second int) bool {
		seen := observation{lock: "a row lock", applied: strings.Repeat("x", second),
			holders: make([]blockers.Holder, 1)}
		return len(p.decide(seen, time.Unix(int64(second), 0)).end) > 0
	}
	for second, want := range []bool{false, false, false, true, true} {
		if ends(second) != want {
			t.Errorf("second %d: want %t", second, want)
		}
	}
	p.reset()
	if ends(5) {
		t.Error("a reader was ended at once after the replica had caught up")
	}
}

func TestOnlyAHeldUpApplierCausesSearches(t *testing.T) {
	for _, tt := range []struct {
		name, received string
		lag            time.Duration
		want           [2]bool // at first, and two seconds later
	}{
		{"idle", "0-1-5", 0, [2]bool{}},
		{"primary is down", "0-1-5", time.Hour, [2]bool{}},
		{"own writes are ahead", "0-1-3", time.Hour, [2]bool{}},
		{"standing still", "0-1-6", 0, [2]bool{false, true}},
		{"lagging", "0-1-6", time.Minute, [2]bool{true, true}},
	} {
		s := &tabletv1.FullStatus{
			Server: &tabletv1.ServerStatus{Flavor: new("mariadb")},
			Replication: &tabletv1.ReplicationStatus{Applier: new("Yes"), Received: &tt.received,
				Applied: new("0-1-5")},
			Lag: &tabletv1.LagStatus{HeartbeatLag: durationpb.New(tt.lag)},
		}
		var p progress
		for i, want := range tt.want {
			p.observe(s, time.Unix(int64(2*i), 0))
			if p.heldUp != want {
				t.Errorf("%s, status %d: want %t", tt.name, i, want)
			}
		}
	}
}
