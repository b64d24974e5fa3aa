package recovery_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"pgregory.net/rapid"
)

const (
	old, one, two = "zone1-101", "zone1-102", "zone2-103"
	uOld          = "00000000-0000-0000-0000-000000000101"
	uOne          = "00000000-0000-0000-0000-000000000102"
)

var versions = map[string]string{"mysql": "8.4.3", "mariadb": "10.11.19-MariaDB"}

var uids = map[string]uint32{old: 101, one: 102, two: 103}

// testShard returns a three-tablet shard at the given positions, with old as the primary of term 7.
func testShard(flavor string, executed map[string]string) recovery.Shard {
	s := recovery.Shard{
		Keyspace: &topov1.Keyspace{Name: new("shop")},
		Record: &topov1.Shard{
			Keyspace: new("shop"), Name: new("0"), Term: proto.Uint64(7), Primary: new(old),
		},
		Tablets: map[string]recovery.Tablet{},
	}
	for alias, uid := range uids {
		cell, _, _ := strings.Cut(alias, "-")
		rec := &topov1.Tablet{
			Alias: &alias, Cell: &cell, Uid: &uid, Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum(),
			Host: new("h"), MysqlPort: &uid, Flavor: &flavor,
		}
		st := &tabletv1.FullStatus{
			Term: proto.Uint64(7), PrimaryTerm: proto.Uint64(7), Fenced: new(false),
			Server: &tabletv1.ServerStatus{
				Responding: new(true), ReadOnly: new(alias != old),
				Executed: new(executed[alias]),
				Flavor:   &flavor, Version: new(versions[flavor]),
				ServerUuid: new("00000000-0000-0000-0000-000000000" + alias[len(alias)-3:]), ServerId: &uid,
			},
			Replication: &tabletv1.ReplicationStatus{Configured: new(false)},
		}
		if alias != old {
			st.Replication = &tabletv1.ReplicationStatus{
				Configured: new(true), Receiver: new("Yes"), Applier: new("Yes"),
				SourceHost: new("h"), SourcePort: proto.Uint32(101),
			}
		}
		s.Tablets[alias] = recovery.Tablet{Record: rec, Status: st}
	}
	return s
}

func received(r, a string) recovery.ReportedPosition {
	return recovery.ReportedPosition{Received: &r, Applied: &a}
}

// restarted returns the report of a MariaDB replica that has not connected to its source since it
// restarted.
func restarted(a string) recovery.ReportedPosition { return recovery.ReportedPosition{Applied: &a} }

// lostRelayLog returns the report of a replica that lost the transactions it had received up to
// required.
func lostRelayLog(a, required string) recovery.ReportedPosition {
	return recovery.ReportedPosition{Applied: &a, Required: &required}
}

func TestOnlyReplicasArePromoted(t *testing.T) {
	s := testShard("mysql", nil)
	for _, alias := range []string{one, two} {
		s.Tablets[alias].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
	}
	ev := recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{one: received("", ""), two: received("", "")}}
	if _, err := recovery.PlanEmergency(s, ev, "", true); !errcode.Has(err, errcode.NoCandidate) {
		t.Errorf("emergency: %v", err)
	}
	if _, err := recovery.PlanEmergency(s, ev, one, true); !errcode.Has(err, errcode.RefusedByState) {
		t.Errorf("emergency, requested: %v", err)
	}
	if _, err := recovery.PlanSwitchover(s, "", false); !errcode.Has(err, errcode.NoCandidate) {
		t.Errorf("planned: %v", err)
	}
}

func TestPlannedOnMariaDB(t *testing.T) {
	s := testShard("mariadb", map[string]string{old: "0-101-9", one: "0-101-9", two: "0-101-8"})
	if plan, err := recovery.PlanSwitchover(s, "", false); err != nil || plan.New != one {
		t.Errorf("got %+v, %v", plan, err)
	}
	s = testShard("mariadb", map[string]string{old: "0-101-9", one: "0-102-9", two: "0-101-8"})
	if _, err := recovery.PlanSwitchover(s, one, false); !errcode.Has(err, errcode.RefusedByState) &&
		!errcode.Has(err, errcode.EvidenceMissing) {
		t.Errorf("a diverged candidate: %v", err)
	}
}

// TestPlannedSkipsDelayedReplica checks that a delayed replica is selected only with force, and
// then with a warning.
func TestPlannedSkipsDelayedReplica(t *testing.T) {
	s := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
	s.Tablets[one].Status.Replication.Delay = durationpb.New(time.Hour)
	if plan, err := recovery.PlanSwitchover(s, "", false); err != nil || plan.New != two || len(plan.Notes) != 0 {
		t.Errorf("no tablet requested: %+v, %v", plan, err)
	}
	older := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
	older.Tablets[one].Status.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Hour)}
	if plan, err := recovery.PlanSwitchover(older, "", false); err != nil || plan.New != two {
		t.Errorf("an hour of lag without a reported delay: %+v, %v", plan, err)
	}
	plan, err := recovery.PlanSwitchover(s, one, true)
	if err != nil || plan.New != one ||
		!strings.Contains(strings.Join(plan.Notes, "\n"), "configured delay of 1h0m0s") {
		t.Errorf("delayed replica requested: %+v, %v", plan, err)
	}
}

// TestHidingFactsNeverMakesAPlan hides random facts of a random shard. A planned reparent that is
// then allowed must also be allowed with all facts.
func TestHidingFactsNeverMakesAPlan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		positions := []string{"", uOld + ":1-8", uOld + ":1-9", uOld + ":1-9," + uOne + ":1"}
		executed := map[string]string{}
		for _, alias := range []string{old, one, two} {
			executed[alias] = rapid.SampledFrom(positions).Draw(t, "position of "+alias)
		}
		build := func() recovery.Shard { return testShard("mysql", executed) }
		full, hidden := build(), build()
		for _, alias := range []string{old, one, two} {
			version := rapid.SampledFrom([]string{"8.4.3", "8.4.3", "9.7.4"}).Draw(t, "version of "+alias)
			breakage := rapid.IntRange(0, 4).Draw(t, "breakage of "+alias)
			for _, s := range []recovery.Shard{full, hidden} {
				st := s.Tablets[alias].Status
				st.Server.Version = &version
				switch breakage {
				case 1:
					st.Server.Responding = new(false)
				case 2:
					st.Fenced = new(true)
				case 3:
					st.Replication.Applier = new("No")
				}
			}
			st := hidden.Tablets[alias].Status
			for i, hide := range []func(){
				func() { st.Server.Responding = nil }, func() { st.Server.ReadOnly = nil },
				func() { st.Server.Executed = nil },
				func() { st.Fenced = nil }, func() { st.Replication.Receiver = nil },
				func() { st.Replication.Applier = nil },
				func() { st.Replication.SourcePort = nil }, func() { st.Term = nil }, func() { st.Replication = nil },
				func() { st.Server.Version = nil }, func() { st.Server.Flavor = nil },
			} {
				if rapid.IntRange(0, 5).Draw(t, "hide") == i%6 {
					hide()
				}
			}
		}
		requested := rapid.SampledFrom([]string{one, two}).Draw(t, "asked")
		if _, err := recovery.PlanSwitchover(hidden, requested, false); err != nil {
			return
		}
		if _, err := recovery.PlanSwitchover(full, requested, false); err != nil {
			t.Fatalf("%s is promotable with facts hidden but not with all facts: %v", requested, err)
		}
	})
}

// TestHidingFactsNeverElects checks the same property for emergency reparents.
func TestHidingFactsNeverElects(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		flavor := rapid.SampledFrom([]string{"mysql", "mariadb"}).Draw(t, "flavor")
		positions := map[string][]string{
			"mysql":   {uOld + ":1-8", uOld + ":1-9", uOld + ":1-9," + uOne + ":1", uOld + ":1-8," + uOne + ":1-2"},
			"mariadb": {"0-101-8", "0-101-9", "0-102-9", "0-102-10"},
		}[flavor]
		full, hidden := testShard(flavor, nil), testShard(flavor, nil)
		ev := recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{}}
		for _, alias := range []string{one, two} {
			at := rapid.SampledFrom(positions).Draw(t, "position of "+alias)
			ev.Stopped[alias] = received(at, at)
			reached := rapid.Uint64Range(6, 7).Draw(t, "term of "+alias)
			full.Tablets[alias].Status.PrimaryTerm, hidden.Tablets[alias].Status.PrimaryTerm = &reached, &reached
			rdonly := rapid.IntRange(0, 3).Draw(t, "type of "+alias) == 0
			for _, s := range []recovery.Shard{full, hidden} {
				s.Tablets[alias].Record.ServerVersion = new(versions[flavor])
				if rdonly {
					s.Tablets[alias].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
				}
			}
			st := hidden.Tablets[alias].Status
			switch rapid.IntRange(0, 5).Draw(t, "hide of "+alias) {
			case 0:
				st.PrimaryTerm = nil
			case 1:
				st.Server.ServerUuid, st.Server.ServerId = nil, nil
			case 2:
				hidden.Tablets[alias] = recovery.Tablet{Record: hidden.Tablets[alias].Record}
			case 3:
				st.Server.Version = nil
			}
		}
		if rapid.Bool().Draw(t, "demoted") {
			at := rapid.SampledFrom(positions).Draw(t, "position of "+old)
			ev.Demoted = &at
		}
		plan, err := recovery.PlanEmergency(hidden, ev, "", false)
		if err != nil {
			return
		}
		if _, err := recovery.PlanEmergency(full, ev, plan.New, false); err != nil {
			t.Fatalf("%s is promotable with facts hidden but not with all facts: %v", plan.New, err)
		}
	})
}

// TestCheckRemovable checks that a replica cannot be removed while it may be the only one with some
// commits.
func TestCheckRemovable(t *testing.T) {
	for name, tt := range map[string]struct {
		change  func(recovery.Shard)
		refused bool
	}{
		"another has all": {func(recovery.Shard) {}, false},
		"the other is behind": {func(s recovery.Shard) {
			s.Tablets[two].Status.Server.Executed = new(uOld + ":1-8")
		}, true},
		"the other is silent": {func(s recovery.Shard) {
			s.Tablets[two] = recovery.Tablet{Record: s.Tablets[two].Record}
		}, true},
		"there is no other": {func(s recovery.Shard) { delete(s.Tablets, two) }, false},
		"the primary is silent": {func(s recovery.Shard) {
			s.Tablets[old] = recovery.Tablet{Record: s.Tablets[old].Record}
		}, true},
		"the primary takes no writes": {func(s recovery.Shard) {
			s.Tablets[old].Status.Server.ReadOnly = new(true)
		}, true},
		"semi-sync disabled": {func(s recovery.Shard) {
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			s.Tablets[two].Status.Server.Executed = nil
		}, false},
		"its ACKs do not count": {func(s recovery.Shard) {
			s.Tablets[one].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
			s.Tablets[old].Status.Server.ReadOnly = new(true)
		}, false},
	} {
		s := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
		s.Keyspace.Durability = topov1.Durability_DURABILITY_SEMI_SYNC.Enum()
		tt.change(s)
		if err := s.CheckRemovable(one); (err != nil) != tt.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestCheckRecordCurrent checks that an outdated shard record is rejected, but not because of a
// single tablet from a deleted shard.
func TestCheckRecordCurrent(t *testing.T) {
	for name, tt := range map[string]struct {
		later   []string
		refused bool
	}{
		"none": {nil, false}, "one of three": {[]string{two}, false}, "most": {[]string{one, two}, true},
		"all": {[]string{old, one, two}, true},
	} {
		s := testShard("mysql", nil)
		for alias, tablet := range s.Tablets {
			tablet.Status.Term, tablet.Status.TermPrimary = s.Record.Term, s.Record.Primary
			if slices.Contains(tt.later, alias) {
				tablet.Status.Term, tablet.Status.TermPrimary = new(s.Record.GetTerm()+1), new(one)
			}
		}
		if err := s.CheckRecordCurrent(); (err != nil) != tt.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestInitialWithExternalSource checks that the first primary must be known not to replicate from
// outside the shard.
func TestInitialWithExternalSource(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*tabletv1.FullStatus)
		code   errcode.Code
	}{
		"no source": {func(s *tabletv1.FullStatus) {
			s.Replication = &tabletv1.ReplicationStatus{Configured: new(false)}
		}, 0},
		"source in the shard": {func(*tabletv1.FullStatus) {}, 0},
		"external source": {func(s *tabletv1.FullStatus) { s.Replication.SourcePort = proto.Uint32(3306) },
			errcode.RefusedByState},
		"replication unknown": {func(s *tabletv1.FullStatus) { s.Replication = nil }, errcode.EvidenceMissing},
		"configured unknown": {func(s *tabletv1.FullStatus) { s.Replication.Configured = nil },
			errcode.EvidenceMissing},
		"receiver unknown": {func(s *tabletv1.FullStatus) { s.Replication.Receiver = nil }, errcode.EvidenceMissing},
		"source host unknown": {func(s *tabletv1.FullStatus) { s.Replication.SourceHost = nil },
			errcode.EvidenceMissing},
	} {
		s := testShard("mysql", nil)
		s.Record.Term, s.Record.Primary = nil, nil
		tt.change(s.Tablets[one].Status)
		if _, err := recovery.PlanInitial(s, one, false); tt.code == 0 && err != nil ||
			tt.code != 0 && !errcode.Has(err, tt.code) {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := recovery.PlanInitial(s, one, true); err != nil {
			t.Errorf("%s, forced: %v", name, err)
		}
	}
}

// TestVersions checks that a tablet is not promoted if its version is too new for another replica.
func TestVersions(t *testing.T) {
	const older, newer = "8.4.3", "9.7.4"
	at := uOld + ":1-9"
	tests := []struct {
		name               string
		old, one, two      string
		planned, emergency string
	}{
		{"all the same", older, older, older, one, one},
		{"one is upgraded", older, newer, older, two, two},
		{"all but the old primary are upgraded", older, newer, newer, one, one},
		{"the version of a candidate is not known", older, "", older, "", ""},
		{"not a version", older, "rubbish", older, "", ""},
	}
	for _, tt := range tests {
		s := testShard("mysql", map[string]string{old: at, one: at, two: at})
		for alias, v := range map[string]string{old: tt.old, one: tt.one, two: tt.two} {
			s.Tablets[alias].Status.Server.Version = &v
		}
		plan, err := recovery.PlanSwitchover(s, "", false)
		if plan.New != tt.planned || (err != nil) != (tt.planned == "") {
			t.Errorf("%s: planned %+v, %v", tt.name, plan, err)
		}
		if noted := len(plan.Notes) > 0; noted != (tt.planned != "" && tt.old == older && plan.New != "" &&
			tt.one == newer && tt.two == newer) {
			t.Errorf("%s: wrong notes on the old primary's version: %v", tt.name, plan.Notes)
		}
		ev := recovery.Evidence{
			Stopped: map[string]recovery.ReportedPosition{one: received(at, at), two: received(at, at)},
		}
		plan, err = recovery.PlanEmergency(s, ev, "", false)
		if plan.New != tt.emergency || (err != nil) != (tt.emergency == "") {
			t.Errorf("%s: emergency %+v, %v", tt.name, plan, err)
		}
	}
}

// TestForceRespectsKnownVersionConflict checks that one replica's unknown version does not hide
// that another is too old, even with force.
func TestForceRespectsKnownVersionConflict(t *testing.T) {
	const newest = "zone2-104"
	at := uOld + ":1-9"
	s := testShard("mysql", map[string]string{old: at, one: at, two: at})
	s.Tablets[newest] = recovery.Tablet{
		Record: proto.Clone(s.Tablets[two].Record).(*topov1.Tablet),
		Status: proto.Clone(s.Tablets[two].Status).(*tabletv1.FullStatus),
	}
	s.Tablets[newest].Record.Alias = proto.String(newest)
	for alias, version := range map[string]string{one: "", two: "8.4.3", newest: "9.7.4"} {
		s.Tablets[alias].Status.Server.Version = &version
	}
	ev := recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{
			one: received(at, at), two: received(at, at), newest: received(at, at),
		},
	}
	if plan, err := recovery.PlanEmergency(s, ev, newest, true); err == nil {
		t.Errorf("selected %s, but %s cannot replicate from it: %v", plan.New, two, plan.Notes)
	}
}

// TestDeadReplicaDoesNotBlockReparent checks that the unreported version of a dead replica does not
// block a reparent.
func TestDeadReplicaDoesNotBlockReparent(t *testing.T) {
	at := uOld + ":1-9"
	s := testShard("mysql", map[string]string{old: at, one: at, two: at})
	s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
	s.Tablets[two].Record.ServerVersion = new("8.4.3")
	s.Tablets[two].Status.Server = &tabletv1.ServerStatus{Responding: new(false)}
	if plan, err := recovery.PlanSwitchover(s, "", false); err != nil || plan.New != one {
		t.Errorf("planned: %+v, %v", plan, err)
	}
	ev := recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{one: received(at, at), two: {Err: "the server is dead"}},
	}
	if plan, err := recovery.PlanEmergency(s, ev, "", false); err != nil || plan.New != one {
		t.Errorf("emergency: %+v, %v", plan, err)
	}
}

// TestPromotionRules checks that promotion rules only break ties, except for must_not, which always
// applies.
func TestPromotionRules(t *testing.T) {
	at := uOld + ":1-9"
	tests := []struct {
		one, two topov1.Promotion
		want     string
	}{
		{topov1.Promotion_PROMOTION_UNSPECIFIED, topov1.Promotion_PROMOTION_UNSPECIFIED, one},
		{topov1.Promotion_PROMOTION_NEUTRAL, topov1.Promotion_PROMOTION_PREFER, two},
		{topov1.Promotion_PROMOTION_PREFER_NOT, topov1.Promotion_PROMOTION_UNSPECIFIED, two},
		{topov1.Promotion_PROMOTION_MUST_NOT, topov1.Promotion_PROMOTION_PREFER_NOT, two},
		{topov1.Promotion_PROMOTION_MUST_NOT, topov1.Promotion_PROMOTION_MUST_NOT, ""},
	}
	for _, tt := range tests {
		s := testShard("mysql", map[string]string{old: at, one: at, two: at})
		s.Tablets[one].Record.Promotion, s.Tablets[two].Record.Promotion = tt.one.Enum(), tt.two.Enum()
		if plan, err := recovery.PlanSwitchover(s, "", false); plan.New != tt.want || (err != nil) != (tt.want == "") {
			t.Errorf("%+v: planned %+v, %v", tt, plan, err)
		}
		ev := recovery.Evidence{
			Stopped: map[string]recovery.ReportedPosition{one: received(at, at), two: received(at, at)},
		}
		if plan, err := recovery.PlanEmergency(s, ev, "", false); plan.New != tt.want ||
			(err != nil) != (tt.want == "") {
			t.Errorf("%+v: emergency %+v, %v", tt, plan, err)
		}
		if _, err := recovery.PlanSwitchover(s, one,
			false); (err != nil) != (tt.one == topov1.Promotion_PROMOTION_MUST_NOT) {
			t.Errorf("%+v: requested: %v", tt, err)
		}
	}
	s := testShard("mysql", nil)
	s.Tablets[two].Record.Promotion = topov1.Promotion_PROMOTION_PREFER.Enum()
	ev := recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{one: received(at, at), two: received(uOld+":1-8", uOld+":1-8")},
	}
	if plan, err := recovery.PlanEmergency(s, ev, "", false); plan.New != one {
		t.Errorf("a preferred replica that is behind was taken: %+v, %v", plan, err)
	}
}

// TestCatchUp checks that the candidate catches up from a more advanced non-promotable replica,
// unless that replica has errant transactions.
func TestCatchUp(t *testing.T) {
	behind, ahead := uOld+":1-8", uOld+":1-9"
	ev := recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{one: received(behind, behind), two: received(ahead, behind)},
	}
	mustNot := func(s recovery.Shard) recovery.Shard {
		s.Tablets[two].Record.Promotion = topov1.Promotion_PROMOTION_MUST_NOT.Enum()
		return s
	}
	s := mustNot(testShard("mysql", nil))
	if plan, err := recovery.PlanEmergency(s, ev, "", false); err != nil || plan.New != one || plan.CatchUp != two ||
		len(plan.Notes) == 0 {
		t.Errorf("non-promotable replica is ahead: %+v, %v", plan, err)
	}
	s.Tablets[one].Status.Server.Version = new("8.4.3")
	s.Tablets[two].Status.Server.Version = new("9.7.4")
	if plan, err := recovery.PlanEmergency(s, ev, "", false); !errcode.Has(err, errcode.EvidenceMissing) {
		t.Errorf("want no catch-up from a newer server version, got %+v, %v", plan, err)
	}
	s = mustNot(testShard("mysql", nil))
	own := ahead + "," + s.Tablets[two].Status.Server.GetServerUuid() + ":1"
	ev.Stopped[two] = received(own, own)
	if plan, err := recovery.PlanEmergency(s, ev, "", false); plan.CatchUp != "" {
		t.Errorf("the plan fetches errant transactions: %+v, %v", plan, err)
	}
	ev.Stopped[two] = received(behind, behind)
	if plan, err := recovery.PlanEmergency(s, ev, "", false); err != nil || plan.New != one || plan.CatchUp != "" {
		t.Errorf("non-promotable replica is not ahead: %+v, %v", plan, err)
	}
}

// TestCrossCell checks that under cross-cell durability only replicas in other cells must respond,
// because only their ACKs count.
func TestCrossCell(t *testing.T) {
	at := uOld + ":1-9"
	s := testShard("mysql", map[string]string{old: at, one: at, two: at})
	s.Keyspace.Durability = topov1.Durability_DURABILITY_CROSS_CELL.Enum()
	ev := recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{one: {Err: "no answer"}, two: received(at, at)},
	}
	if plan, err := recovery.PlanEmergency(s, ev, "", false); err != nil || plan.New != two {
		t.Errorf("the silent one did not acknowledge: %+v, %v", plan, err)
	}
	ev = recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{one: received(at, at), two: {Err: "no answer"}},
	}
	if plan, err := recovery.PlanEmergency(s, ev, "", false); !errcode.Has(err, errcode.EvidenceMissing) {
		t.Errorf("the silent one may have acknowledged: %+v, %v", plan, err)
	}
}

func TestAheadOfPrimary(t *testing.T) {
	tests := []struct {
		name, flavor string
		executed     map[string]string
		want         []string
	}{
		{"all have the same", "mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-8"},
			nil},
		{"commit in progress on the primary", "mysql",
			map[string]string{old: uOld + ":1-8", one: uOld + ":1-9", two: uOld + ":1-8"}, []string{one}},
		{"a replica has written it", "mysql", map[string]string{
			old: uOld + ":1-8", one: uOld + ":1-8," + uOne + ":1", two: uOld + ":1-8",
		}, nil},
		{"commit in progress on the primary, tagged", "mysql",
			map[string]string{old: uOld + ":1-8", one: uOld + ":1-8:bulk:1", two: uOld + ":1-8"}, []string{one}},
		{"the primary's position is not known", "mysql",
			map[string]string{old: "?", one: uOld + ":1-9", two: uOld + ":1-9"}, nil},
		{"MariaDB", "mariadb", map[string]string{old: "0-101-8", one: "0-101-9", two: "0-101-8"}, nil},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := recovery.AheadOfPrimary(testShard(tt.flavor, tt.executed)); !slices.Equal(got, tt.want) {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}
