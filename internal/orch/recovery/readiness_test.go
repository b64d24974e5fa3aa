package recovery_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// TestReadiness checks the choice between the replica one, which is in the old primary's cell and
// otherwise preferred, and the replica two.
func TestReadiness(t *testing.T) {
	const full, low, roomy = 100 << 20, 5 << 30, 50 << 30
	type replica struct {
		received, applied string
		lag               time.Duration
		free              uint64
	}
	for _, tt := range []struct {
		name       string
		one, two   replica
		want, from string
	}{
		{"alike", replica{"9", "9", 0, roomy}, replica{"9", "9", 0, roomy}, one, ""},
		{"small backlog", replica{"9", "8", time.Second, roomy}, replica{"9", "9", 0, roomy}, one, ""},
		{"large backlog", replica{"9", "2", 10 * time.Second, roomy}, replica{"9", "9", 0, roomy}, two, ""},
		{"primary long dead", replica{"9", "2", time.Hour, roomy}, replica{"9", "9", time.Minute, roomy}, two, ""},
		{"skewed clock", replica{"9", "9", 10 * time.Second, roomy}, replica{"9", "9", 0, roomy}, one, ""},
		{"backlog has more", replica{"9", "2", 10 * time.Second, roomy}, replica{"8", "8", 0, roomy}, one, ""},
		{"low disk", replica{"9", "9", 0, low}, replica{"9", "9", 0, roomy}, two, ""},
		{"full disk", replica{"9", "9", 0, full}, replica{"9", "9", 0, low}, two, ""},
		{"both full", replica{"9", "9", 0, full}, replica{"9", "9", 0, full}, one, ""},
		{"full disk has more", replica{"9", "9", 0, full}, replica{"8", "8", 0, roomy}, two, one},
		{"low disk or backlog", replica{"9", "9", 0, low}, replica{"9", "2", 10 * time.Second, roomy}, one, ""},
		{"full disk, the other stalled", replica{"9", "9", 0, full}, replica{"8", "2", time.Hour, roomy}, one, ""},
		{"full disk has more and trails", replica{"9", "2", time.Hour, full}, replica{"8", "8", 0, roomy}, one, ""},
	} {
		for flavor, prefix := range map[string]string{"mysql": uOld + ":1-", "mariadb": "0-101-"} {
			s := testShard(flavor,
				map[string]string{old: prefix + "9", one: prefix + tt.one.applied, two: prefix + tt.two.applied})
			ev := recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{}}
			for alias, r := range map[string]replica{one: tt.one, two: tt.two} {
				status := s.Tablets[alias].Status
				status.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(r.lag)}
				status.Server.DiskFreeBytes = &r.free
				status.Server.DiskTotalBytes = new(uint64(100 << 30))
				ev.Stopped[alias] = received(prefix+r.received, prefix+r.applied)
			}
			plan, err := recovery.PlanEmergency(s, ev, "", false)
			if err != nil || plan.New != tt.want || plan.CatchUp != tt.from {
				t.Errorf("%s on %s: got %+v, %v; want %s from %q", tt.name, flavor, plan, err, tt.want, tt.from)
			}
			if got := plan.PromotionPosition.String(); got != prefix+"9" {
				t.Errorf("%s on %s: the new term starts at %s", tt.name, flavor, got)
			}
			if plan, err := recovery.PlanEmergency(s, ev, one, false); err != nil || plan.New != one {
				t.Errorf("%s on %s, requested: got %+v, %v", tt.name, flavor, plan, err)
			}
			// In a planned reparent, it does not matter which replica has received more.
			if tt.one.received != tt.two.received {
				continue
			}
			if plan, err := recovery.PlanSwitchover(s, "", false); err != nil || plan.New != tt.want {
				t.Errorf("%s on %s, planned: got %+v, %v; want %s", tt.name, flavor, plan, err, tt.want)
			}
		}
	}
}
