package recovery_test

import (
	"strings"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

func TestEmergencyChoice(t *testing.T) {
	silent := recovery.ReportedPosition{Err: "no answer"}
	tests := []struct {
		name, flavor string
		one, two     recovery.ReportedPosition
		demoted      string
		requested    string
		force        bool
		want         string
		code         errcode.Code
	}{
		{
			name: "equal: the old primary's cell", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"),
			two: received(uOld+":1-9", uOld+":1-9"), want: one,
		},
		{
			name: "equal: the requested tablet", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"),
			two: received(uOld+":1-9", uOld+":1-9"), requested: two, want: two,
		},
		{
			name: "received counts, not applied", flavor: "mysql", one: received(uOld+":1-8", uOld+":1-8"),
			two: received(uOld+":5-9", uOld+":1-6"), want: two,
		},
		{
			name: "relay logs that begin later", flavor: "mysql", one: received("", uOld+":1-9"),
			two: received(uOld+":1-8", uOld+":1-8"), want: one,
		},
		{
			name: "requested tablet is behind", flavor: "mysql", one: received(uOld+":1-8", uOld+":1-8"),
			two: received(uOld+":1-9", uOld+":1-9"), requested: one, code: errcode.RefusedByState,
		},
		{
			name: "an acknowledger is silent", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: silent,
			code: errcode.EvidenceMissing,
		},
		{
			name: "silent, forced", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: silent,
			force: true, want: one,
		},
		{
			name: "silent, but the candidate has the final position", flavor: "mysql",
			one: received(uOld+":1-9", uOld+":1-9"), two: silent, demoted: uOld + ":1-9", want: one,
		},
		{
			name: "silent, and the old primary has more", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"),
			two: silent, demoted: uOld + ":1-10", code: errcode.EvidenceMissing,
		},
		{
			name: "no replica responds", flavor: "mysql", one: silent, two: silent, force: true,
			code: errcode.NoCandidate,
		},
		{
			name: "positions not reported", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"),
			two: recovery.ReportedPosition{}, code: errcode.EvidenceMissing,
		},
		{
			name: "position unreadable", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"),
			two: received("rubbish", "rubbish"), code: errcode.EvidenceMissing,
		},
		{
			name: "errant is excluded", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1"),
			two: received(uOld+":1-9", uOld+":1-9"), want: two,
		},
		{
			name: "errant and further", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1"),
			two: received(uOld+":1-8", uOld+":1-8"), code: errcode.EvidenceMissing,
		},
		{
			name: "errant and further, forced", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1"),
			two: received(uOld+":1-8", uOld+":1-8"), force: true, want: two,
		},
		{
			name: "mariadb: errant is excluded", flavor: "mariadb", one: received("0-101-9", "0-102-10"),
			two: received("0-101-9", "0-101-9"), want: two,
		},
		{
			name: "mariadb: errant and further", flavor: "mariadb", one: received("0-101-9", "0-102-9"),
			two: received("0-101-8", "0-101-8"), code: errcode.EvidenceMissing,
		},
		{
			name: "earlier terms are not errant", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1-5"),
			two: received(uOld+":1-8", uOld+":1-8,"+uOne+":1-5"), want: one,
		},
		{
			name: "mariadb: received counts", flavor: "mariadb", one: received("0-101-8", "0-101-8"),
			two: received("0-101-9", "0-101-5"), want: two,
		},
		{
			name: "mariadb: empty received position", flavor: "mariadb", one: received("0-101-8", "0-101-8"),
			two: received("", "0-101-7"), want: one,
		},
		{
			name: "mariadb: restarted, and the source never reached since", flavor: "mariadb",
			one: received("0-101-9", "0-101-9"), two: restarted("0-101-7"), code: errcode.EvidenceMissing,
		},
		{
			name: "mariadb: restarted, another has its required position", flavor: "mariadb",
			one: received("0-101-9", "0-101-9"), two: lostRelayLog("0-101-7", "0-101-9"), want: one,
		},
		{
			name: "mariadb: restarted, no tablet has its required position", flavor: "mariadb",
			one: received("0-101-9", "0-101-9"), two: lostRelayLog("0-101-7", "0-101-10"),
			code: errcode.EvidenceMissing,
		},
		{
			name: "mariadb: all restarted, forced", flavor: "mariadb", one: restarted("0-101-9"),
			two: restarted("0-101-7"), force: true, want: one,
		},
		{
			name: "mariadb: restarted, the candidate has the final position", flavor: "mariadb",
			one: restarted("0-101-9"), two: restarted("0-101-7"), demoted: "0-101-9", want: one,
		},
		{
			name: "the one behind, by force", flavor: "mysql", one: received(uOld+":1-8", uOld+":1-8"),
			two: received(uOld+":1-9", uOld+":1-9"), requested: one, force: true, want: one,
		},
		{
			name: "mariadb: diverged", flavor: "mariadb", one: received("0-101-9", "0-101-9"),
			two: received("0-101-8", "0-999-9"), code: errcode.EvidenceMissing,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := testShard(tt.flavor, nil)
			ev := recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{one: tt.one, two: tt.two}}
			if tt.demoted != "" {
				ev.Demoted = &tt.demoted
			}
			plan, err := recovery.PlanEmergency(s, ev, tt.requested, tt.force)
			if tt.code != 0 {
				if !errcode.Has(err, tt.code) {
					t.Fatalf("got %+v, %v; want PLR%d", plan, err, tt.code)
				}
				return
			}
			if err != nil || plan.New != tt.want || plan.Term != 8 || plan.Old != old || len(plan.Replicas) != 2 ||
				!plan.SemiSync {
				t.Fatalf("got %+v, %v; want %s", plan, err, tt.want)
			}
		})
	}
}

// TestPrimaryStillApplyingRelayLog checks that a primary that is still applying its relay log is
// replaced only by a tablet that has those transactions. This holds even if its agent
// reports only the applied position as final.
func TestPrimaryStillApplyingRelayLog(t *testing.T) {
	for flavor, upTo := range map[string]string{
		"mysql": "00000000-0000-0000-0000-000000000999:1-", "mariadb": "0-999-",
	} {
		applied, most, all := upTo+"5", upTo+"8", upTo+"9"
		s := testShard(flavor, map[string]string{old: applied, one: applied, two: applied})
		for _, tablet := range s.Tablets {
			tablet.Status.PrimaryTerm = proto.Uint64(6)
		}
		s.Tablets[old].Status.Replication = &tabletv1.ReplicationStatus{
			Configured: new(true), Received: &all, Applied: &applied,
		}
		ev := recovery.Evidence{
			Demoted: &applied, Stopped: map[string]recovery.ReportedPosition{
				one: received(most, most), two: received(most, most),
			},
		}
		if plan, err := recovery.PlanEmergency(s, ev, "", false); !errcode.Has(err, errcode.RefusedByState) {
			t.Errorf("%s: emergency: %+v, %v", flavor, plan, err)
		}
		if plan, err := recovery.PlanSwitchover(s, "", false); !errcode.Has(err, errcode.RefusedByState) ||
			!strings.Contains(err.Error(), "has not applied") {
			t.Errorf("%s: planned: %+v, %v", flavor, plan, err)
		}
		if plan, err := recovery.PlanEmergency(s, ev, "", true); err != nil ||
			!strings.Contains(strings.Join(plan.Notes, ";"), "lacks transactions") {
			t.Errorf("%s: force gives %+v, %v", flavor, plan, err)
		}
		ev.Stopped[two] = received(all, all)
		if plan, err := recovery.PlanEmergency(s, ev, "", false); err != nil || plan.New != two {
			t.Errorf("%s: with a complete candidate: %+v, %v", flavor, plan, err)
		}
	}
}

// TestPromotionPosition checks that a failed primary is replaced only by a tablet that contains the
// recorded promotion position.
func TestPromotionPosition(t *testing.T) {
	inCurrentTerm := func(alias string) func(recovery.Shard) {
		return func(s recovery.Shard) { s.Tablets[alias].Status.PrimaryTerm = proto.Uint64(7) }
	}
	logged := func(state string) func(recovery.Shard) {
		return func(s recovery.Shard) { s.Tablets[one].Status.Server.BinlogState = &state }
	}
	for _, tt := range []struct {
		name, flavor, promotion, one, two string
		change                            func(recovery.Shard)
		refused                           bool
	}{
		{
			name: "the former primary truncated it", flavor: "mariadb", promotion: "0-102-9", one: "0-102-8",
			two: "0-102-7", refused: true,
		},
		{name: "the former primary kept it", flavor: "mariadb", promotion: "0-102-9", one: "0-102-9", two: "0-102-7"},
		{name: "all are empty", flavor: "mysql", promotion: uOne + ":1-9", refused: true},
		{name: "one is empty", flavor: "mysql", promotion: uOne + ":1-9", two: uOne + ":1-9"},
		{
			name: "ahead with different transactions", flavor: "mariadb", promotion: "0-103-9", one: "0-102-15",
			two: "0-103-7", change: logged("0-102-15"), refused: true,
		},
		{
			name: "ahead with later transactions", flavor: "mariadb", promotion: "0-103-9", one: "0-102-15",
			two: "0-103-7", change: logged("0-103-9,0-102-15"),
		},
		{
			name: "the primary was promoted with less", flavor: "mariadb", promotion: "0-102-9", one: "0-101-8",
			two: "0-102-7", change: inCurrentTerm(one),
		},
		{
			name: "promoted with less, shown by another replica", flavor: "mariadb", promotion: "0-102-9",
			one: "0-101-8", two: "0-101-8", change: inCurrentTerm(two),
		},
		{
			name: "the primary's record is gone", flavor: "mariadb", promotion: "0-102-9", one: "0-102-8",
			two: "0-102-7", refused: true, change: func(s recovery.Shard) { delete(s.Tablets, old) },
		},
		{
			name: "recorded for an earlier term", flavor: "mariadb", promotion: "0-102-9", one: "0-102-8",
			two: "0-102-7", change: func(s recovery.Shard) { s.Record.PromotionPosition.Term = proto.Uint64(6) },
		},
		{
			name: "the record has none", flavor: "mariadb", one: "0-102-8", two: "0-102-7",
			change: func(s recovery.Shard) { s.Record.PromotionPosition = nil },
		},
		{
			name: "commits need no acknowledgement", flavor: "mariadb", promotion: "0-102-9", one: "0-102-8",
			two: "0-102-7", change: func(s recovery.Shard) {
				s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := testShard(tt.flavor, map[string]string{one: tt.one, two: tt.two})
			s.Record.PromotionPosition = &topov1.PromotionPosition{Term: s.Record.Term, Position: &tt.promotion}
			s.Tablets[old] = recovery.Tablet{Record: s.Tablets[old].Record}
			s.Tablets[one].Status.PrimaryTerm, s.Tablets[two].Status.PrimaryTerm = proto.Uint64(6), proto.Uint64(6)
			if tt.change != nil {
				tt.change(s)
			}
			ev := recovery.Evidence{
				Stopped: map[string]recovery.ReportedPosition{
					one: received(tt.one, tt.one), two: received(tt.two, tt.two),
				},
			}
			if plan, err := recovery.PlanEmergency(s, ev, "", false); tt.refused != errcode.Has(err,
				errcode.RefusedByState) || !tt.refused && err != nil {
				t.Errorf("got %+v, %v", plan, err)
			}
			plan, err := recovery.PlanEmergency(s, ev, "", true)
			if err != nil || tt.refused != strings.Contains(strings.Join(plan.Notes, ";"), "before it was elected") ||
				plan.PromotionPosition.String() != *ev.Stopped[plan.New].Received {
				t.Errorf("force gives %+v, %v", plan, err)
			}
		})
	}
}

// TestFormerPrimary checks that a former primary's transactions are errant only if a replica that
// has reached the current term lacks them.
func TestFormerPrimary(t *testing.T) {
	for _, tt := range []struct {
		name    string
		reached uint64
		want    string
	}{
		{"the other replica is in an earlier term", 5, one},
		{"it has written since", 7, two},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := testShard("mysql", nil)
			s.Tablets[two].Status.PrimaryTerm = &tt.reached
			ev := recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{
				one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1-50"),
				two: received(uOld+":1-9", uOld+":1-9,"+uOne+":1-20"),
			}}
			if plan, err := recovery.PlanEmergency(s, ev, "", false); err != nil || plan.New != tt.want {
				t.Errorf("got %+v, %v; want %s", plan, err, tt.want)
			}
		})
	}
}

// TestStalledApplierLosesTie checks that a replica whose applier is known to be stalled loses to
// one at the same position.
func TestStalledApplierLosesTie(t *testing.T) {
	all := received("0-101-9", "0-101-9")
	tests := []struct {
		name     string
		one, two recovery.ReportedPosition
		fault    func(*tabletv1.FullStatus)
		want     string
	}{
		{"the applier stopped with an error", all, all, func(s *tabletv1.FullStatus) {
			s.Replication.Applier, s.Replication.LastSqlErrno = new("No"), proto.Uint32(1146)
		}, two},
		{"the applier was stopped manually", all, all, func(s *tabletv1.FullStatus) {
			s.Replication.Applier, s.Replication.LastSqlErrno = new("No"), proto.Uint32(0)
		}, one},
		{"the applier stopped for an unreported reason", all, all,
			func(s *tabletv1.FullStatus) { s.Replication.Applier = new("No") }, one},
		{"far behind", all, all, func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)}
		}, two},
		{"configured delay", all, all, func(s *tabletv1.FullStatus) { s.Replication.Delay = durationpb.New(time.Hour) },
			two},
		{"a backup has locked it", all, all,
			func(s *tabletv1.FullStatus) { s.Replication.ApplierBlocked = new(true) }, two},
		{"zero delay", all, all, func(s *tabletv1.FullStatus) { s.Replication.Delay = durationpb.New(0) }, one},
		{"a little behind", all, all, func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Second)}
		}, one},
		{"far behind, and has more than the other", all, received("0-101-8", "0-101-8"), func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)}
		}, one},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := testShard("mariadb", nil)
			s.Tablets[one].Record.Promotion = topov1.Promotion_PROMOTION_PREFER.Enum()
			tt.fault(s.Tablets[one].Status)
			plan, err := recovery.PlanEmergency(s,
				recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{one: tt.one, two: tt.two}}, "", false)
			if err != nil || plan.New != tt.want {
				t.Fatalf("got %+v, %v; want %s", plan, err, tt.want)
			}
		})
	}
}

// TestLeastToApply checks that the smallest apply backlog decides between otherwise equal
// candidates.
func TestLeastToApply(t *testing.T) {
	ev := recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{
			one: received("0-101-9", "0-101-2"), two: received("0-101-9", "0-101-8"),
		},
	}
	s := testShard("mariadb", nil)
	s.Tablets[two].Record.Cell = s.Tablets[one].Record.Cell
	if plan, err := recovery.PlanEmergency(s, ev, "", false); err != nil || plan.New != two {
		t.Fatalf("got %+v, %v; want %s", plan, err, two)
	}
}

func TestEmergencyWithoutSemiSync(t *testing.T) {
	s := testShard("mysql", nil)
	s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
	ev := recovery.Evidence{
		Stopped: map[string]recovery.ReportedPosition{one: received(uOld+":1-8", uOld+":1-8"), two: {Err: "no answer"}},
	}
	plan, err := recovery.PlanEmergency(s, ev, "", false)
	if err != nil || plan.New != one || plan.SemiSync || len(plan.Notes) == 0 {
		t.Fatalf("got %+v, %v", plan, err)
	}
}

// TestEmptiedReplica checks that a replica that lost its disk is accounted for by its required
// position. It is not promoted without force, even without semi-sync.
func TestEmptiedReplica(t *testing.T) {
	for flavor, upto := range map[string]string{"mysql": uOld + ":1-", "mariadb": "0-101-"} {
		nothing, little, much := "", upto+"8", upto+"10"
		whole, silent := received(upto+"9", upto+"9"), recovery.ReportedPosition{Err: "no answer"}
		for _, tt := range []struct {
			other                recovery.ReportedPosition
			required, demoted    *string
			has                  string
			none, force, emptied bool
			want                 string
		}{
			{other: whole}, {other: whole, required: &much}, {other: whole, required: &little, want: one},
			{other: whole, force: true, want: one},
			{other: whole, none: true, want: one}, {other: silent, none: true},
			{other: silent, none: true, force: true, want: two},
			{other: silent, none: true, demoted: &nothing},
			{other: silent, none: true, has: little, required: &much, want: two}, // it was only restarted
			{other: silent, none: true, has: little, required: &much, emptied: true},
			{other: silent, none: true, has: little, emptied: true},
			{other: silent, none: true, has: little, emptied: true, demoted: &little, want: two},
			{other: silent, none: true, has: little, emptied: true, demoted: &little, required: &much},
		} {
			s := testShard(flavor, nil)
			if tt.none {
				s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			}
			s.Tablets[two].Status.Replication.DataLost = &tt.emptied
			ev := recovery.Evidence{
				Demoted: tt.demoted, Stopped: map[string]recovery.ReportedPosition{
					one: tt.other, two: {Applied: &tt.has, Required: tt.required, Incomplete: true},
				},
			}
			if plan, err := recovery.PlanEmergency(s, ev, "", tt.force); plan.New != tt.want ||
				errcode.Has(err, errcode.EvidenceMissing) != (tt.want == "") {
				t.Errorf("%s, %+v: %q, %v", flavor, tt, plan.New, err)
			}
		}
		for emptied, want := range map[string]string{one: two, two: one} {
			s := testShard(flavor, nil)
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			s.Tablets[emptied].Status.Replication.DataLost = new(true)
			ev := recovery.Evidence{
				Stopped: map[string]recovery.ReportedPosition{
					want: received(little, little), emptied: {Applied: &little, Required: &much, Incomplete: true},
				},
			}
			if plan, err := recovery.PlanEmergency(s, ev, "", false); plan.New != want {
				t.Errorf("%s, with the emptied %s at the same position: %q, %v", flavor, emptied, plan.New, err)
			}
		}
	}
}
