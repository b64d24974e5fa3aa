package recovery_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

func TestEmergencyWithUnfitReplica(t *testing.T) {
	const at8, at9, at10 = uOld + ":1-8", uOld + ":1-9", uOld + ":1-10"
	const foreign = at9 + ",99999999-0000-0000-0000-000000000000:1"
	filtered := func(position string, acknowledged *string) recovery.ReportedPosition {
		r := received(position, position)
		r.Fitness, r.Acknowledged = &tabletv1.FitnessStatus{Settings: new("replicate_do_db=x")}, acknowledged
		return r
	}
	fit := received(at9, at9)
	for name, tt := range map[string]struct {
		one, two  recovery.ReportedPosition
		delay     time.Duration
		settled   *string // implies durability none
		requested string
		// want is the new primary or a part of the refusal. forced is the new primary with force.
		want, forced string
	}{
		"tie": {one: filtered(at9, nil), two: fit, want: two, forced: two},
		"requested": {
			one: filtered(at9, nil), two: fit, requested: one, want: "replicate_do_db=x", forced: one,
		},
		"all unfit":              {one: filtered(at9, nil), two: filtered(at9, nil), want: "--force", forced: one},
		"ahead":                  {one: filtered(at10, nil), two: fit, want: "may have been acknowledged", forced: two},
		"ahead, ACKs withheld":   {one: filtered(at10, new(at8)), two: fit, want: two, forced: two},
		"ACKs withheld too late": {one: filtered(at10, new(at10)), two: fit, want: "acknowledged", forced: two},
		"delayed": {
			one: received(at10, at8), two: fit, delay: time.Hour, want: "delay of 1h", forced: two,
		},
		"delay has passed":     {one: received(at10, at10), two: fit, delay: time.Hour, want: one, forced: one},
		"applier backlog":      {one: received(at10, at8), two: fit, want: one, forced: one},
		"foreign GTID":         {one: received(foreign, foreign), two: fit, want: two, forced: two},
		"far out of date":      {one: fit, two: fit, settled: new(at10), want: "more than 30s", forced: one},
		"slightly out of date": {one: fit, two: fit, settled: new(at8), want: one, forced: one},
	} {
		s := testShard("mysql", map[string]string{old: at10, one: at8, two: at8})
		s.Tablets[one].Status.Replication.Delay = durationpb.New(tt.delay)
		s.Tablets[two].Status.Replication.SourceUuid = new(uOld)
		if tt.settled != nil {
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
		}
		ev := recovery.Evidence{
			Stopped: map[string]recovery.ReportedPosition{one: tt.one, two: tt.two}, Settled: tt.settled,
		}
		for force, want := range map[bool]string{false: tt.want, true: tt.forced} {
			plan, err := recovery.PlanEmergency(s, ev, tt.requested, force)
			refused := uids[want] == 0 && strings.Contains(fmt.Sprint(err), want)
			if plan.New != want && !refused || plan.CatchUp != "" {
				t.Errorf("%s, force %v: got %+v, %v; want %s", name, force, plan, err, want)
			}
		}
	}
}

func TestInitialSkipsUnfitAndForbidden(t *testing.T) {
	s := testShard("mysql", nil)
	s.Record.Term, s.Record.Primary = nil, nil
	s.Tablets[old].Record.Promotion = topov1.Promotion_PROMOTION_MUST_NOT.Enum()
	s.Tablets[one].Status.Fitness = &tabletv1.FitnessStatus{Settings: new("binlog_do_db=x")}
	if plan, err := recovery.PlanInitial(s, "", false); err != nil || plan.New != two {
		t.Errorf("got %+v, %v", plan, err)
	}
	for _, force := range []bool{false, true} {
		if _, err := recovery.PlanInitial(s, one, force); (err == nil) != force {
			t.Errorf("unfit tablet requested, force %v: %v", force, err)
		}
	}
}

func TestPlannedAvoidsStoppingReplica(t *testing.T) {
	s := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-8"})
	s.Tablets[one].Status.Server.Stopping = new(true)
	if plan, err := recovery.PlanSwitchover(s, "", false); err != nil || plan.New != two {
		t.Errorf("got %+v, %v; want %s", plan, err, two)
	}
	if _, err := recovery.PlanSwitchover(s, one, true); err == nil {
		t.Error("a tablet that is shutting down was promoted on request")
	}
}

func TestPlannedRefusesLaggingReplica(t *testing.T) {
	s := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-2", two: uOld + ":1-9"})
	s.Tablets[one].Status.Lag = &tabletv1.LagStatus{
		HeartbeatLag: durationpb.New(time.Hour), SecondsBehind: new(uint64(3600)),
	}
	for _, force := range []bool{false, true} {
		if _, err := recovery.PlanSwitchover(s, one, force); (err == nil) != force {
			t.Errorf("force %v: %v", force, err)
		}
	}
}
