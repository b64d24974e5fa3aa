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
		Keyspace: &topov1.Keyspace{Name: proto.String("shop")},
		Record: &topov1.Shard{
			Keyspace: proto.String("shop"), Name: proto.String("0"), Term: proto.Uint64(7), Primary: proto.String(old),
		},
		Tablets: map[string]recovery.Tablet{},
	}
	for alias, uid := range uids {
		cell, _, _ := strings.Cut(alias, "-")
		rec := &topov1.Tablet{
			Alias: &alias, Cell: &cell, Uid: &uid, Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum(),
			Host: proto.String("h"), MysqlPort: &uid, Flavor: &flavor,
		}
		st := &tabletv1.FullStatus{
			Term: proto.Uint64(7), ReignTerm: proto.Uint64(7), Fenced: proto.Bool(false),
			Server: &tabletv1.ServerStatus{
				Responding: proto.Bool(true), ReadOnly: proto.Bool(alias != old),
				Executed: proto.String(executed[alias]),
				Flavor:   &flavor, Version: proto.String(versions[flavor]),
				ServerUuid: proto.String("00000000-0000-0000-0000-000000000" + alias[len(alias)-3:]), ServerId: &uid,
			},
			Replication: &tabletv1.ReplicationStatus{Configured: proto.Bool(false)},
		}
		if alias != old {
			st.Replication = &tabletv1.ReplicationStatus{
				Configured: proto.Bool(true), Receiver: proto.String("Yes"), Applier: proto.String("Yes"),
				SourceHost: proto.String("h"), SourcePort: proto.Uint32(101),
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
// replaced only by a tablet that has those transactions. This holds even though an older agent
// reports only the applied position as final.
func TestPrimaryStillApplyingRelayLog(t *testing.T) {
	for flavor, upTo := range map[string]string{
		"mysql": "00000000-0000-0000-0000-000000000999:1-", "mariadb": "0-999-",
	} {
		applied, most, all := upTo+"5", upTo+"8", upTo+"9"
		s := testShard(flavor, map[string]string{old: applied, one: applied, two: applied})
		for _, tablet := range s.Tablets {
			tablet.Status.ReignTerm = proto.Uint64(6)
		}
		s.Tablets[old].Status.Replication = &tabletv1.ReplicationStatus{
			Configured: proto.Bool(true), Received: &all, Applied: &applied,
		}
		ev := recovery.Evidence{
			Demoted: &applied, Stopped: map[string]recovery.ReportedPosition{
				one: received(most, most), two: received(most, most),
			},
		}
		if plan, err := recovery.PlanEmergency(s, ev, "", false); !errcode.Has(err, errcode.RefusedByState) {
			t.Errorf("%s: emergency: %+v, %v", flavor, plan, err)
		}
		if plan, err := recovery.PlanSwitchover(s, ""); !errcode.Has(err, errcode.RefusedByState) ||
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
		return func(s recovery.Shard) { s.Tablets[alias].Status.ReignTerm = proto.Uint64(7) }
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
			name: "an older release has written none", flavor: "mariadb", one: "0-102-8", two: "0-102-7",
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
			s.Tablets[one].Status.ReignTerm, s.Tablets[two].Status.ReignTerm = proto.Uint64(6), proto.Uint64(6)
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
			s.Tablets[two].Status.ReignTerm = &tt.reached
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
			s.Replication.Applier, s.Replication.LastSqlErrno = proto.String("No"), proto.Uint32(1146)
		}, two},
		{"the applier was stopped manually", all, all, func(s *tabletv1.FullStatus) {
			s.Replication.Applier, s.Replication.LastSqlErrno = proto.String("No"), proto.Uint32(0)
		}, one},
		{"the applier stopped for an unreported reason", all, all,
			func(s *tabletv1.FullStatus) { s.Replication.Applier = proto.String("No") }, one},
		{"far behind", all, all, func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)}
		}, two},
		{"configured delay", all, all, func(s *tabletv1.FullStatus) { s.Replication.Delay = durationpb.New(time.Hour) },
			two},
		{"a backup has locked it", all, all,
			func(s *tabletv1.FullStatus) { s.Replication.ApplierBlocked = proto.Bool(true) }, two},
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
	if _, err := recovery.PlanSwitchover(s, ""); !errcode.Has(err, errcode.NoCandidate) {
		t.Errorf("planned: %v", err)
	}
}

func TestPlannedOnMariaDB(t *testing.T) {
	s := testShard("mariadb", map[string]string{old: "0-101-9", one: "0-101-9", two: "0-101-8"})
	if plan, err := recovery.PlanSwitchover(s, ""); err != nil || plan.New != one {
		t.Errorf("got %+v, %v", plan, err)
	}
	s = testShard("mariadb", map[string]string{old: "0-101-9", one: "0-102-9", two: "0-101-8"})
	if _, err := recovery.PlanSwitchover(s, one); !errcode.Has(err, errcode.RefusedByState) &&
		!errcode.Has(err, errcode.EvidenceMissing) {
		t.Errorf("a diverged candidate: %v", err)
	}
}

// TestPlannedSkipsDelayedReplica checks that a delayed replica is selected only on request, and
// then with a warning.
func TestPlannedSkipsDelayedReplica(t *testing.T) {
	s := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
	s.Tablets[one].Status.Replication.Delay = durationpb.New(time.Hour)
	if plan, err := recovery.PlanSwitchover(s, ""); err != nil || plan.New != two || len(plan.Notes) != 0 {
		t.Errorf("no tablet requested: %+v, %v", plan, err)
	}
	older := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
	older.Tablets[one].Status.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Hour)}
	if plan, err := recovery.PlanSwitchover(older, ""); err != nil || plan.New != two {
		t.Errorf("an hour of lag without a reported delay: %+v, %v", plan, err)
	}
	plan, err := recovery.PlanSwitchover(s, one)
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
					st.Server.Responding = proto.Bool(false)
				case 2:
					st.Fenced = proto.Bool(true)
				case 3:
					st.Replication.Applier = proto.String("No")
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
		if _, err := recovery.PlanSwitchover(hidden, requested); err != nil {
			return
		}
		if _, err := recovery.PlanSwitchover(full, requested); err != nil {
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
			full.Tablets[alias].Status.ReignTerm, hidden.Tablets[alias].Status.ReignTerm = &reached, &reached
			rdonly := rapid.IntRange(0, 3).Draw(t, "type of "+alias) == 0
			for _, s := range []recovery.Shard{full, hidden} {
				s.Tablets[alias].Record.ServerVersion = proto.String(versions[flavor])
				if rdonly {
					s.Tablets[alias].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
				}
			}
			st := hidden.Tablets[alias].Status
			switch rapid.IntRange(0, 5).Draw(t, "hide of "+alias) {
			case 0:
				st.ReignTerm = nil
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
			s.Tablets[two].Status.Server.Executed = proto.String(uOld + ":1-8")
		}, true},
		"the other is silent": {func(s recovery.Shard) {
			s.Tablets[two] = recovery.Tablet{Record: s.Tablets[two].Record}
		}, true},
		"there is no other": {func(s recovery.Shard) { delete(s.Tablets, two) }, false},
		"the primary is silent": {func(s recovery.Shard) {
			s.Tablets[old] = recovery.Tablet{Record: s.Tablets[old].Record}
		}, true},
		"the primary takes no writes": {func(s recovery.Shard) {
			s.Tablets[old].Status.Server.ReadOnly = proto.Bool(true)
		}, true},
		"semi-sync disabled": {func(s recovery.Shard) {
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			s.Tablets[two].Status.Server.Executed = nil
		}, false},
		"its ACKs do not count": {func(s recovery.Shard) {
			s.Tablets[one].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
			s.Tablets[old].Status.Server.ReadOnly = proto.Bool(true)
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
				tablet.Status.Term, tablet.Status.TermPrimary = proto.Uint64(s.Record.GetTerm()+1), proto.String(one)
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
			s.Replication = &tabletv1.ReplicationStatus{Configured: proto.Bool(false)}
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
		plan, err := recovery.PlanSwitchover(s, "")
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
	s.Tablets[two].Record.ServerVersion = proto.String("8.4.3")
	s.Tablets[two].Status.Server = &tabletv1.ServerStatus{Responding: proto.Bool(false)}
	if plan, err := recovery.PlanSwitchover(s, ""); err != nil || plan.New != one {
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
		if plan, err := recovery.PlanSwitchover(s, ""); plan.New != tt.want || (err != nil) != (tt.want == "") {
			t.Errorf("%+v: planned %+v, %v", tt, plan, err)
		}
		ev := recovery.Evidence{
			Stopped: map[string]recovery.ReportedPosition{one: received(at, at), two: received(at, at)},
		}
		if plan, err := recovery.PlanEmergency(s, ev, "", false); plan.New != tt.want ||
			(err != nil) != (tt.want == "") {
			t.Errorf("%+v: emergency %+v, %v", tt, plan, err)
		}
		if _, err := recovery.PlanSwitchover(s, one); (err != nil) != (tt.one == topov1.Promotion_PROMOTION_MUST_NOT) {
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
	s.Tablets[one].Status.Server.Version = proto.String("8.4.3")
	s.Tablets[two].Status.Server.Version = proto.String("9.7.4")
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
