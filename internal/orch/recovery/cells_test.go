package recovery_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// misplacedShard returns a shard whose only tablet in a primary cell is the replica two. Every
// other criterion prefers the replica one.
func misplacedShard(flavor, position string) recovery.Shard {
	s := testShard(flavor, map[string]string{old: position, one: position, two: position})
	s.Keyspace.PrimaryCells = &topov1.NameList{Names: []string{"zone2"}}
	s.Tablets[one].Record.Promotion = topov1.Promotion_PROMOTION_PREFER.Enum()
	return s
}

func TestFailoverPrefersPrimaryCells(t *testing.T) {
	healthy := func(recovery.Shard) {}
	freeBytes := func(n uint64) func(recovery.Shard) {
		return func(s recovery.Shard) {
			s.Tablets[two].Status.Server.DiskFreeBytes = &n
			s.Tablets[two].Status.Server.DiskTotalBytes = new(uint64(100 << 30))
		}
	}
	stalled := func(alias string) func(recovery.Shard) {
		return func(s recovery.Shard) { s.Tablets[alias].Status.Replication.ApplierBlocked = new(true) }
	}
	cutOff := func(s recovery.Shard) {
		s.Tablets[two].Status.Peers = &tabletv1.Peers{
			List: []*tabletv1.Peer{{Alias: new(one), Server: tabletv1.Contact_CONTACT_SILENT.Enum()}},
		}
	}
	forbidden := func(s recovery.Shard) { s.Tablets[two].Record.Promotion = topov1.Promotion_PROMOTION_MUST_NOT.Enum() }
	for _, tt := range []struct {
		name string
		// inside is the last transaction of two. The replica one has 9.
		inside     string
		change     func(recovery.Shard)
		want, from string
	}{
		{"alike", "9", healthy, two, ""},
		{"behind", "8", healthy, two, one},
		{"low disk", "8", freeBytes(5 << 30), two, one},
		{"full disk", "9", freeBytes(100 << 20), one, ""},
		{"stalled", "9", stalled(two), one, ""},
		{"stalled source", "8", stalled(one), one, ""},
		{"cut off from the source", "8", cutOff, one, ""},
		{"cut off but complete", "9", cutOff, two, ""},
		{"forbidden", "9", forbidden, one, ""},
	} {
		for flavor, prefix := range map[string]string{"mysql": uOld + ":1-", "mariadb": "0-101-"} {
			s := misplacedShard(flavor, prefix+"8")
			tt.change(s)
			ev := recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{
				one: received(prefix+"9", prefix+"9"), two: received(prefix+tt.inside, prefix+tt.inside),
			}}
			plan, err := recovery.PlanEmergency(s, ev, "", false)
			if err != nil || plan.New != tt.want || plan.CatchUp != tt.from {
				t.Errorf("%s on %s: got %+v, %v; want %s from %q", tt.name, flavor, plan, err, tt.want, tt.from)
			}
			if got := plan.PromotionPosition.String(); got != prefix+"9" {
				t.Errorf("%s on %s: the new term starts at %s", tt.name, flavor, got)
			}
			warns := strings.Contains(strings.Join(plan.Notes, "\n"), "outside the primary cells")
			if warns != (tt.want == one) {
				t.Errorf("%s on %s: the notes are %q", tt.name, flavor, plan.Notes)
			}
		}
	}
}

func TestPlansPreferPrimaryCells(t *testing.T) {
	s := misplacedShard("mysql", uOld+":1-9")
	if plan, err := recovery.PlanSwitchover(s, "", false); err != nil || plan.New != two {
		t.Errorf("planned: %+v, %v", plan, err)
	}
	if plan, err := recovery.PlanSwitchover(s, one, false); err != nil || plan.New != one {
		t.Errorf("requested: %+v, %v", plan, err)
	}
	if plan, err := recovery.PlanReturn(s); err != nil || plan.New != two {
		t.Errorf("return: %+v, %v", plan, err)
	}
	s.Keyspace.VacatingTablets = &topov1.NameList{Names: []string{two}}
	if plan, err := recovery.PlanReturn(s); !errcode.Has(err, errcode.NoCandidate) {
		t.Errorf("return to a vacating tablet: %+v, %v", plan, err)
	}

	s = misplacedShard("mysql", uOld+":1-9")
	s.Tablets[two].Status.Replication.Delay = durationpb.New(time.Hour)
	if plan, err := recovery.PlanSwitchover(s, "", false); err != nil || plan.New != one {
		t.Errorf("planned, without a candidate inside: %+v, %v", plan, err)
	}
	if plan, err := recovery.PlanReturn(s); !errcode.Has(err, errcode.NoCandidate) {
		t.Errorf("return, without a candidate inside: %+v, %v", plan, err)
	}

	s = misplacedShard("mysql", "")
	s.Record.Term = nil
	s.Record.Primary = nil
	if plan, err := recovery.PlanInitial(s, "", false); err != nil || plan.New != two {
		t.Errorf("initial: %+v, %v", plan, err)
	}
}

// TestReturnsBackOff checks that each recent return doubles the wait, whichever tablet was primary.
func TestReturnsBackOff(t *testing.T) {
	w := et.New("mysql").Build()
	f := analysis.Finding{
		Code: analysis.PrimaryMisplaced, Tablet: et.Primary, Status: analysis.Repair, Action: analysis.PlannedReparent,
	}
	decide := func(ages ...time.Duration) recovery.Decision {
		var past []recovery.Attempt
		for i, age := range ages {
			past = append(past, recovery.Attempt{
				Cause: f.Code, Action: f.Action, Tablet: et.Near, Order: int64(-i), ObservedEnd: w.Now.Add(-age),
			})
		}
		return recovery.Decide(f, w.Now, w, recovery.History{
			Policy: fact.Known(recovery.Policy{}, w.Now, ""), Running: fact.Known("", w.Now, ""),
			Past: fact.Known(past, w.Now, ""),
		})
	}
	if d := decide(time.Minute, 5*time.Minute, 10*time.Minute); d.Run || !d.Until.Equal(w.Now.Add(time.Minute)) {
		t.Errorf("after three recent returns: %+v", d)
	}
	if d := decide(time.Minute, 24*time.Hour, 48*time.Hour); !d.Run {
		t.Errorf("after one recent return: %+v", d)
	}
}
