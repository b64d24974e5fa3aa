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

// world is a shard of three under old in term 7 whose servers stand at the given positions.
func world(flavor string, executed map[string]string) recovery.Shard {
	s := recovery.Shard{
		Keyspace: &topov1.Keyspace{Name: proto.String("shop")},
		Record:   &topov1.Shard{Keyspace: proto.String("shop"), Name: proto.String("0"), Term: proto.Uint64(7), Primary: proto.String(old)},
		Tablets:  map[string]recovery.Tablet{},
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
				Responding: proto.Bool(true), ReadOnly: proto.Bool(alias != old), Executed: proto.String(executed[alias]),
				Flavor: &flavor, Version: proto.String(versions[flavor]),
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

func received(r, a string) recovery.Received { return recovery.Received{Received: &r, Applied: &a} }

// restarted is what a replica of MariaDB says that has not reached its source since its server was started.
func restarted(a string) recovery.Received { return recovery.Received{Applied: &a} }

// lacks is what one says that had received up to a position and lost it.
func lacks(a, owed string) recovery.Received { return recovery.Received{Applied: &a, Owed: &owed} }

func TestEmergencyChoice(t *testing.T) {
	silent := recovery.Received{Err: "no answer"}
	tests := []struct {
		name, flavor string
		one, two     recovery.Received
		demoted      string
		asked        string
		force        bool
		want         string
		code         errcode.Code
	}{
		{name: "equal: the old primary's cell", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: received(uOld+":1-9", uOld+":1-9"), want: one},
		{name: "equal: who was asked for", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: received(uOld+":1-9", uOld+":1-9"), asked: two, want: two},
		{name: "received counts, not applied", flavor: "mysql", one: received(uOld+":1-8", uOld+":1-8"), two: received(uOld+":5-9", uOld+":1-6"), want: two},
		{name: "relay logs that begin later", flavor: "mysql", one: received("", uOld+":1-9"), two: received(uOld+":1-8", uOld+":1-8"), want: one},
		{name: "asked for the one behind", flavor: "mysql", one: received(uOld+":1-8", uOld+":1-8"), two: received(uOld+":1-9", uOld+":1-9"), asked: one, code: errcode.RefusedByState},
		{name: "an acknowledger is silent", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: silent, code: errcode.EvidenceMissing},
		{name: "silent, forced", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: silent, force: true, want: one},
		{name: "silent, but the old primary ended here", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: silent, demoted: uOld + ":1-9", want: one},
		{name: "silent, and the old primary has more", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: silent, demoted: uOld + ":1-10", code: errcode.EvidenceMissing},
		{name: "nobody answers", flavor: "mysql", one: silent, two: silent, force: true, code: errcode.NoCandidate},
		{name: "positions not reported", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: recovery.Received{}, code: errcode.EvidenceMissing},
		{name: "position unreadable", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9"), two: received("rubbish", "rubbish"), code: errcode.EvidenceMissing},
		{name: "errant is passed over", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1"), two: received(uOld+":1-9", uOld+":1-9"), want: two},
		{name: "errant and further", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1"), two: received(uOld+":1-8", uOld+":1-8"), code: errcode.EvidenceMissing},
		{name: "errant and further, forced", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1"), two: received(uOld+":1-8", uOld+":1-8"), force: true, want: two},
		{name: "mariadb: errant is passed over", flavor: "mariadb", one: received("0-101-9", "0-102-10"), two: received("0-101-9", "0-101-9"), want: two},
		{name: "mariadb: errant and further", flavor: "mariadb", one: received("0-101-9", "0-102-9"), two: received("0-101-8", "0-101-8"), code: errcode.EvidenceMissing},
		{name: "former reigns are not errant", flavor: "mysql", one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1-5"), two: received(uOld+":1-8", uOld+":1-8,"+uOne+":1-5"), want: one},
		{name: "mariadb: received counts", flavor: "mariadb", one: received("0-101-8", "0-101-8"), two: received("0-101-9", "0-101-5"), want: two},
		{name: "mariadb: nothing said of what was received", flavor: "mariadb", one: received("0-101-8", "0-101-8"), two: received("", "0-101-7"), want: one},
		{name: "mariadb: restarted, and the source never reached since", flavor: "mariadb", one: received("0-101-9", "0-101-9"), two: restarted("0-101-7"), code: errcode.EvidenceMissing},
		{name: "mariadb: restarted, and another has all that it had", flavor: "mariadb", one: received("0-101-9", "0-101-9"), two: lacks("0-101-7", "0-101-9"), want: one},
		{name: "mariadb: restarted, and nobody has all that it had", flavor: "mariadb", one: received("0-101-9", "0-101-9"), two: lacks("0-101-7", "0-101-10"), code: errcode.EvidenceMissing},
		{name: "mariadb: all restarted, forced", flavor: "mariadb", one: restarted("0-101-9"), two: restarted("0-101-7"), force: true, want: one},
		{name: "mariadb: restarted, and the old primary ended there", flavor: "mariadb", one: restarted("0-101-9"), two: restarted("0-101-7"), demoted: "0-101-9", want: one},
		{name: "the one behind, by force", flavor: "mysql", one: received(uOld+":1-8", uOld+":1-8"), two: received(uOld+":1-9", uOld+":1-9"), asked: one, force: true, want: one},
		{name: "mariadb: diverged", flavor: "mariadb", one: received("0-101-9", "0-101-9"), two: received("0-101-8", "0-999-9"), code: errcode.EvidenceMissing},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := world(tt.flavor, nil)
			ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: tt.one, two: tt.two}}
			if tt.demoted != "" {
				ev.Demoted = &tt.demoted
			}
			plan, err := recovery.Emergency(s, ev, tt.asked, tt.force)
			if tt.code != 0 {
				if !errcode.Has(err, tt.code) {
					t.Fatalf("got %+v, %v; want PLR%d", plan, err, tt.code)
				}
				return
			}
			if err != nil || plan.New != tt.want || plan.Term != 8 || plan.Old != old || len(plan.Followers) != 2 || !plan.SemiSync {
				t.Fatalf("got %+v, %v; want %s", plan, err, tt.want)
			}
		})
	}
}

// TestUnbegunReign: a primary that is still applying what it received as a replica is replaced only by one that has that too, though its agent, as
// older ones do, says that its reign ended with what it has applied.
func TestUnbegunReign(t *testing.T) {
	for flavor, upTo := range map[string]string{"mysql": "00000000-0000-0000-0000-000000000999:1-", "mariadb": "0-999-"} {
		applied, most, all := upTo+"5", upTo+"8", upTo+"9"
		s := world(flavor, map[string]string{old: applied, one: applied, two: applied})
		for _, tablet := range s.Tablets {
			tablet.Status.ReignTerm = proto.Uint64(6)
		}
		s.Tablets[old].Status.Replication = &tabletv1.ReplicationStatus{Configured: proto.Bool(true), Received: &all, Applied: &applied}
		ev := recovery.Evidence{Demoted: &applied, Stopped: map[string]recovery.Received{one: received(most, most), two: received(most, most)}}
		if plan, err := recovery.Emergency(s, ev, "", false); !errcode.Has(err, errcode.RefusedByState) {
			t.Errorf("%s: an emergency gives %+v, %v", flavor, plan, err)
		}
		if plan, err := recovery.Planned(s, ""); !errcode.Has(err, errcode.RefusedByState) || !strings.Contains(err.Error(), "has not applied") {
			t.Errorf("%s: a hand-over gives %+v, %v", flavor, plan, err)
		}
		if plan, err := recovery.Emergency(s, ev, "", true); err != nil || !strings.Contains(strings.Join(plan.Notes, ";"), "lacks transactions") {
			t.Errorf("%s: force gives %+v, %v", flavor, plan, err)
		}
		ev.Stopped[two] = received(all, all)
		if plan, err := recovery.Emergency(s, ev, "", false); err != nil || plan.New != two {
			t.Errorf("%s: with one that has all: %+v, %v", flavor, plan, err)
		}
	}
}

// TestInheritance: a primary that is lost is replaced only by one that has what the record says its reign began with.
func TestInheritance(t *testing.T) {
	begun := func(alias string) func(recovery.Shard) {
		return func(s recovery.Shard) { s.Tablets[alias].Status.ReignTerm = proto.Uint64(7) }
	}
	logged := func(state string) func(recovery.Shard) {
		return func(s recovery.Shard) { s.Tablets[one].Status.Server.BinlogState = &state }
	}
	for _, tt := range []struct {
		name, flavor, had, one, two string
		change                      func(recovery.Shard)
		refused                     bool
	}{
		{name: "the former primary has cut it off", flavor: "mariadb", had: "0-102-9", one: "0-102-8", two: "0-102-7", refused: true},
		{name: "it has kept it", flavor: "mariadb", had: "0-102-9", one: "0-102-9", two: "0-102-7"},
		{name: "all are empty", flavor: "mysql", had: uOne + ":1-9", refused: true},
		{name: "one is empty", flavor: "mysql", had: uOne + ":1-9", two: uOne + ":1-9"},
		{name: "further by other transactions", flavor: "mariadb", had: "0-103-9", one: "0-102-15", two: "0-103-7", change: logged("0-102-15"), refused: true},
		{name: "further by later ones", flavor: "mariadb", had: "0-103-9", one: "0-102-15", two: "0-103-7", change: logged("0-103-9,0-102-15")},
		{name: "the primary has opened with less", flavor: "mariadb", had: "0-102-9", one: "0-101-8", two: "0-102-7", change: begun(one)},
		{name: "and another has applied as much", flavor: "mariadb", had: "0-102-9", one: "0-101-8", two: "0-101-8", change: begun(two)},
		{name: "the primary's record is gone", flavor: "mariadb", had: "0-102-9", one: "0-102-8", two: "0-102-7", refused: true, change: func(s recovery.Shard) { delete(s.Tablets, old) }},
		{name: "left from an earlier reign", flavor: "mariadb", had: "0-102-9", one: "0-102-8", two: "0-102-7", change: func(s recovery.Shard) { s.Record.Inheritance.Term = proto.Uint64(6) }},
		{name: "an older release has written none", flavor: "mariadb", one: "0-102-8", two: "0-102-7", change: func(s recovery.Shard) { s.Record.Inheritance = nil }},
		{name: "commits need no acknowledgement", flavor: "mariadb", had: "0-102-9", one: "0-102-8", two: "0-102-7", change: func(s recovery.Shard) {
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := world(tt.flavor, map[string]string{one: tt.one, two: tt.two})
			s.Record.Inheritance = &topov1.Inheritance{Term: s.Record.Term, Position: &tt.had}
			s.Tablets[old] = recovery.Tablet{Record: s.Tablets[old].Record}
			s.Tablets[one].Status.ReignTerm, s.Tablets[two].Status.ReignTerm = proto.Uint64(6), proto.Uint64(6)
			if tt.change != nil {
				tt.change(s)
			}
			ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(tt.one, tt.one), two: received(tt.two, tt.two)}}
			if plan, err := recovery.Emergency(s, ev, "", false); tt.refused != errcode.Has(err, errcode.RefusedByState) || !tt.refused && err != nil {
				t.Errorf("got %+v, %v", plan, err)
			}
			plan, err := recovery.Emergency(s, ev, "", true)
			if err != nil || tt.refused != strings.Contains(strings.Join(plan.Notes, ";"), "before it was chosen") || plan.Inherits.String() != *ev.Stopped[plan.New].Received {
				t.Errorf("force gives %+v, %v", plan, err)
			}
		})
	}
}

// TestFormerPrimary: one that has reigned before is not errant because another replica has not got as far as the present reign; and one that has a transaction that no follower of the present
// reign has is.
func TestFormerPrimary(t *testing.T) {
	for _, tt := range []struct {
		name    string
		reached uint64
		want    string
	}{
		{"another lacks a part of its reign", 5, one},
		{"it has written since", 7, two},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := world("mysql", nil)
			s.Tablets[two].Status.ReignTerm = &tt.reached
			ev := recovery.Evidence{Stopped: map[string]recovery.Received{
				one: received(uOld+":1-9", uOld+":1-9,"+uOne+":1-50"), two: received(uOld+":1-9", uOld+":1-9,"+uOne+":1-20"),
			}}
			if plan, err := recovery.Emergency(s, ev, "", false); err != nil || plan.New != tt.want {
				t.Errorf("got %+v, %v; want %s", plan, err, tt.want)
			}
		})
	}
}

// TestHeldUp prefers who gets on with applying, among those that have as much; who is not known to be held up is not.
func TestHeldUp(t *testing.T) {
	all := received("0-101-9", "0-101-9")
	tests := []struct {
		name     string
		one, two recovery.Received
		flaw     func(*tabletv1.FullStatus)
		want     string
	}{
		{"the applier stopped with an error", all, all, func(s *tabletv1.FullStatus) {
			s.Replication.Applier, s.Replication.LastSqlErrno = proto.String("No"), proto.Uint32(1146)
		}, two},
		{"somebody stopped the applier", all, all, func(s *tabletv1.FullStatus) {
			s.Replication.Applier, s.Replication.LastSqlErrno = proto.String("No"), proto.Uint32(0)
		}, one},
		{"the applier stopped, why is not reported", all, all, func(s *tabletv1.FullStatus) { s.Replication.Applier = proto.String("No") }, one},
		{"far behind", all, all, func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)}
		}, two},
		{"holds transactions back on purpose", all, all, func(s *tabletv1.FullStatus) { s.Replication.Delay = durationpb.New(time.Hour) }, two},
		{"a backup has locked it", all, all, func(s *tabletv1.FullStatus) { s.Replication.ApplierBlocked = proto.Bool(true) }, two},
		{"holds nothing back", all, all, func(s *tabletv1.FullStatus) { s.Replication.Delay = durationpb.New(0) }, one},
		{"a little behind", all, all, func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Second)}
		}, one},
		{"far behind, and has more than the other", all, received("0-101-8", "0-101-8"), func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)}
		}, one},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := world("mariadb", nil)
			s.Tablets[one].Record.Promotion = topov1.Promotion_PROMOTION_PREFER.Enum()
			tt.flaw(s.Tablets[one].Status)
			plan, err := recovery.Emergency(s, recovery.Evidence{Stopped: map[string]recovery.Received{one: tt.one, two: tt.two}}, "", false)
			if err != nil || plan.New != tt.want {
				t.Fatalf("got %+v, %v; want %s", plan, err, tt.want)
			}
		})
	}
}

// TestLeastToApply: of those that are alike in all else the one reigns that has least left to apply.
func TestLeastToApply(t *testing.T) {
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received("0-101-9", "0-101-2"), two: received("0-101-9", "0-101-8")}}
	s := world("mariadb", nil)
	s.Tablets[two].Record.Cell = s.Tablets[one].Record.Cell
	if plan, err := recovery.Emergency(s, ev, "", false); err != nil || plan.New != two {
		t.Fatalf("got %+v, %v; want %s", plan, err, two)
	}
}

func TestEmergencyWithoutSemiSync(t *testing.T) {
	s := world("mysql", nil)
	s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(uOld+":1-8", uOld+":1-8"), two: {Err: "no answer"}}}
	plan, err := recovery.Emergency(s, ev, "", false)
	if err != nil || plan.New != one || plan.SemiSync || len(plan.Notes) == 0 {
		t.Fatalf("got %+v, %v", plan, err)
	}
}

// TestEmptiedReplica: one that has lost its disk counts by what it owes, and does not reign without force also where commits need no acknowledgement.
func TestEmptiedReplica(t *testing.T) {
	for flavor, upto := range map[string]string{"mysql": uOld + ":1-", "mariadb": "0-101-"} {
		nothing, little, much := "", upto+"8", upto+"10"
		whole, silent := received(upto+"9", upto+"9"), recovery.Received{Err: "no answer"}
		for _, tt := range []struct {
			other                recovery.Received
			owed, demoted        *string
			has                  string
			none, force, emptied bool
			want                 string
		}{
			{other: whole}, {other: whole, owed: &much}, {other: whole, owed: &little, want: one}, {other: whole, force: true, want: one},
			{other: whole, none: true, want: one}, {other: silent, none: true}, {other: silent, none: true, force: true, want: two},
			{other: silent, none: true, demoted: &nothing},
			{other: silent, none: true, has: little, owed: &much, want: two}, // it was only restarted
			{other: silent, none: true, has: little, owed: &much, emptied: true}, {other: silent, none: true, has: little, emptied: true},
			{other: silent, none: true, has: little, emptied: true, demoted: &little, want: two},
			{other: silent, none: true, has: little, emptied: true, demoted: &little, owed: &much},
		} {
			s := world(flavor, nil)
			if tt.none {
				s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			}
			s.Tablets[two].Status.Replication.Emptied = &tt.emptied
			ev := recovery.Evidence{Demoted: tt.demoted, Stopped: map[string]recovery.Received{one: tt.other, two: {Applied: &tt.has, Owed: tt.owed, Incomplete: true}}}
			if plan, err := recovery.Emergency(s, ev, "", tt.force); plan.New != tt.want || errcode.Has(err, errcode.EvidenceMissing) != (tt.want == "") {
				t.Errorf("%s, %+v: %q, %v", flavor, tt, plan.New, err)
			}
		}
		for emptied, want := range map[string]string{one: two, two: one} {
			s := world(flavor, nil)
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			s.Tablets[emptied].Status.Replication.Emptied = new(true)
			ev := recovery.Evidence{Stopped: map[string]recovery.Received{want: received(little, little), emptied: {Applied: &little, Owed: &much, Incomplete: true}}}
			if plan, err := recovery.Emergency(s, ev, "", false); plan.New != want {
				t.Errorf("%s, beside the emptied %s, which is as far: %q, %v", flavor, emptied, plan.New, err)
			}
		}
	}
}

func TestOnlyReplicasReign(t *testing.T) {
	s := world("mysql", nil)
	for _, alias := range []string{one, two} {
		s.Tablets[alias].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
	}
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received("", ""), two: received("", "")}}
	if _, err := recovery.Emergency(s, ev, "", true); !errcode.Has(err, errcode.NoCandidate) {
		t.Errorf("emergency: %v", err)
	}
	if _, err := recovery.Emergency(s, ev, one, true); !errcode.Has(err, errcode.RefusedByState) {
		t.Errorf("emergency, asked: %v", err)
	}
	if _, err := recovery.Planned(s, ""); !errcode.Has(err, errcode.NoCandidate) {
		t.Errorf("planned: %v", err)
	}
}

func TestPlannedOnMariaDB(t *testing.T) {
	s := world("mariadb", map[string]string{old: "0-101-9", one: "0-101-9", two: "0-101-8"})
	if plan, err := recovery.Planned(s, ""); err != nil || plan.New != one {
		t.Errorf("got %+v, %v", plan, err)
	}
	s = world("mariadb", map[string]string{old: "0-101-9", one: "0-102-9", two: "0-101-8"})
	if _, err := recovery.Planned(s, one); !errcode.Has(err, errcode.RefusedByState) && !errcode.Has(err, errcode.EvidenceMissing) {
		t.Errorf("a diverged candidate: %v", err)
	}
}

// TestPlannedPassesOverTheDelayed: a replica that holds transactions back on purpose reigns next only if it is asked for, and then it is said.
func TestPlannedPassesOverTheDelayed(t *testing.T) {
	s := world("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
	s.Tablets[one].Status.Replication.Delay = durationpb.New(time.Hour)
	if plan, err := recovery.Planned(s, ""); err != nil || plan.New != two || len(plan.Notes) != 0 {
		t.Errorf("nobody was asked for: %+v, %v", plan, err)
	}
	older := world("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
	older.Tablets[one].Status.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Hour)}
	if plan, err := recovery.Planned(older, ""); err != nil || plan.New != two {
		t.Errorf("one is an hour behind and does not say why: %+v, %v", plan, err)
	}
	plan, err := recovery.Planned(s, one)
	if err != nil || plan.New != one || !strings.Contains(strings.Join(plan.Notes, "\n"), "1h0m0s on purpose") {
		t.Errorf("the delayed one was asked for: %+v, %v", plan, err)
	}
}

// TestHidingFactsNeverMakesAPlan hides random facts of a random world: what is then planned must have been plannable with
// the full picture too, for the same tablet.
func TestHidingFactsNeverMakesAPlan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		positions := []string{"", uOld + ":1-8", uOld + ":1-9", uOld + ":1-9," + uOne + ":1"}
		executed := map[string]string{}
		for _, alias := range []string{old, one, two} {
			executed[alias] = rapid.SampledFrom(positions).Draw(t, "position of "+alias)
		}
		build := func() recovery.Shard { return world("mysql", executed) }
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
				func() { st.Server.Responding = nil }, func() { st.Server.ReadOnly = nil }, func() { st.Server.Executed = nil },
				func() { st.Fenced = nil }, func() { st.Replication.Receiver = nil }, func() { st.Replication.Applier = nil },
				func() { st.Replication.SourcePort = nil }, func() { st.Term = nil }, func() { st.Replication = nil },
				func() { st.Server.Version = nil }, func() { st.Server.Flavor = nil },
			} {
				if rapid.IntRange(0, 5).Draw(t, "hide") == i%6 {
					hide()
				}
			}
		}
		asked := rapid.SampledFrom([]string{one, two}).Draw(t, "asked")
		if _, err := recovery.Planned(hidden, asked); err != nil {
			return
		}
		if _, err := recovery.Planned(full, asked); err != nil {
			t.Fatalf("with facts hidden %s may reign, with all of them it may not: %v", asked, err)
		}
	})
}

// TestHidingFactsNeverElects does the same for a primary that is lost.
func TestHidingFactsNeverElects(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		flavor := rapid.SampledFrom([]string{"mysql", "mariadb"}).Draw(t, "flavor")
		positions := map[string][]string{
			"mysql":   {uOld + ":1-8", uOld + ":1-9", uOld + ":1-9," + uOne + ":1", uOld + ":1-8," + uOne + ":1-2"},
			"mariadb": {"0-101-8", "0-101-9", "0-102-9", "0-102-10"},
		}[flavor]
		full, hidden := world(flavor, nil), world(flavor, nil)
		ev := recovery.Evidence{Stopped: map[string]recovery.Received{}}
		for _, alias := range []string{one, two} {
			at := rapid.SampledFrom(positions).Draw(t, "position of "+alias)
			ev.Stopped[alias] = received(at, at)
			reached := rapid.Uint64Range(6, 7).Draw(t, "reign of "+alias)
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
		plan, err := recovery.Emergency(hidden, ev, "", false)
		if err != nil {
			return
		}
		if _, err := recovery.Emergency(full, ev, plan.New, false); err != nil {
			t.Fatalf("with facts hidden %s reigns, with all of them it may not: %v", plan.New, err)
		}
	})
}

// TestDispensable: a replica is not forgotten while it may be the only one with some commits.
func TestDispensable(t *testing.T) {
	for name, tt := range map[string]struct {
		change  func(recovery.Shard)
		refused bool
	}{
		"another has all":             {func(recovery.Shard) {}, false},
		"the other is behind":         {func(s recovery.Shard) { s.Tablets[two].Status.Server.Executed = proto.String(uOld + ":1-8") }, true},
		"the other is silent":         {func(s recovery.Shard) { s.Tablets[two] = recovery.Tablet{Record: s.Tablets[two].Record} }, true},
		"there is no other":           {func(s recovery.Shard) { delete(s.Tablets, two) }, false},
		"the primary is silent":       {func(s recovery.Shard) { s.Tablets[old] = recovery.Tablet{Record: s.Tablets[old].Record} }, true},
		"the primary takes no writes": {func(s recovery.Shard) { s.Tablets[old].Status.Server.ReadOnly = proto.Bool(true) }, true},
		"commits wait for nobody": {func(s recovery.Shard) {
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			s.Tablets[two].Status.Server.Executed = nil
		}, false},
		"its commits do not count": {func(s recovery.Shard) {
			s.Tablets[one].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
			s.Tablets[old].Status.Server.ReadOnly = proto.Bool(true)
		}, false},
	} {
		s := world("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
		s.Keyspace.Durability = topov1.Durability_DURABILITY_SEMI_SYNC.Enum()
		tt.change(s)
		if err := s.Dispensable(one); (err != nil) != tt.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestOutdated: no reign is ended that tablets have seen the end of, and one tablet of a deleted shard forbids nothing.
func TestOutdated(t *testing.T) {
	for name, tt := range map[string]struct {
		later   []string
		refused bool
	}{"nobody": {nil, false}, "one of three": {[]string{two}, false}, "most": {[]string{one, two}, true}, "all": {[]string{old, one, two}, true}} {
		s := world("mysql", nil)
		for alias, tablet := range s.Tablets {
			tablet.Status.Term, tablet.Status.TermPrimary = s.Record.Term, s.Record.Primary
			if slices.Contains(tt.later, alias) {
				tablet.Status.Term, tablet.Status.TermPrimary = proto.Uint64(s.Record.GetTerm()+1), proto.String(one)
			}
		}
		if err := s.Outdated(); (err != nil) != tt.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestFirstPrimaryOfAnother: what a server replicates from is asked before it reigns first, and that it does not say is no answer.
func TestFirstPrimaryOfAnother(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*tabletv1.FullStatus)
		code   errcode.Code
	}{
		"from nobody": {func(s *tabletv1.FullStatus) {
			s.Replication = &tabletv1.ReplicationStatus{Configured: proto.Bool(false)}
		}, 0},
		"from one of them":    {func(*tabletv1.FullStatus) {}, 0},
		"from another":        {func(s *tabletv1.FullStatus) { s.Replication.SourcePort = proto.Uint32(3306) }, errcode.RefusedByState},
		"it does not say":     {func(s *tabletv1.FullStatus) { s.Replication = nil }, errcode.EvidenceMissing},
		"nor whether":         {func(s *tabletv1.FullStatus) { s.Replication.Configured = nil }, errcode.EvidenceMissing},
		"nor whether it runs": {func(s *tabletv1.FullStatus) { s.Replication.Receiver = nil }, errcode.EvidenceMissing},
		"nor from whom it is": {func(s *tabletv1.FullStatus) { s.Replication.SourceHost = nil }, errcode.EvidenceMissing},
	} {
		s := world("mysql", nil)
		s.Record.Term, s.Record.Primary = nil, nil
		tt.change(s.Tablets[one].Status)
		if _, err := recovery.Initial(s, one, false); tt.code == 0 && err != nil || tt.code != 0 && !errcode.Has(err, tt.code) {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := recovery.Initial(s, one, true); err != nil {
			t.Errorf("%s, forced: %v", name, err)
		}
	}
}

// TestVersions: nobody reigns from whom another replica could not replicate.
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
		s := world("mysql", map[string]string{old: at, one: at, two: at})
		for alias, v := range map[string]string{old: tt.old, one: tt.one, two: tt.two} {
			s.Tablets[alias].Status.Server.Version = &v
		}
		plan, err := recovery.Planned(s, "")
		if plan.New != tt.planned || (err != nil) != (tt.planned == "") {
			t.Errorf("%s: planned %+v, %v", tt.name, plan, err)
		}
		if noted := len(plan.Notes) > 0; noted != (tt.planned != "" && tt.old == older && plan.New != "" && tt.one == newer && tt.two == newer) {
			t.Errorf("%s: that the old primary cannot follow: %v", tt.name, plan.Notes)
		}
		ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(at, at), two: received(at, at)}}
		plan, err = recovery.Emergency(s, ev, "", false)
		if plan.New != tt.emergency || (err != nil) != (tt.emergency == "") {
			t.Errorf("%s: emergency %+v, %v", tt.name, plan, err)
		}
	}
}

// TestForceSeesWhoIsTooOld: that the version of one replica is not known hides from nobody, force or not, that another is too old.
func TestForceSeesWhoIsTooOld(t *testing.T) {
	const newest = "zone2-104"
	at := uOld + ":1-9"
	s := world("mysql", map[string]string{old: at, one: at, two: at})
	s.Tablets[newest] = recovery.Tablet{
		Record: proto.Clone(s.Tablets[two].Record).(*topov1.Tablet), Status: proto.Clone(s.Tablets[two].Status).(*tabletv1.FullStatus),
	}
	s.Tablets[newest].Record.Alias = proto.String(newest)
	for alias, version := range map[string]string{one: "", two: "8.4.3", newest: "9.7.4"} {
		s.Tablets[alias].Status.Server.Version = &version
	}
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(at, at), two: received(at, at), newest: received(at, at)}}
	if plan, err := recovery.Emergency(s, ev, newest, true); err == nil {
		t.Errorf("%s reigns, and %s cannot follow it: %v", plan.New, two, plan.Notes)
	}
}

// TestBrokenReplicaHoldsUpNobody: a replica whose server is dead does not tell its version, and that forbids nothing.
func TestBrokenReplicaHoldsUpNobody(t *testing.T) {
	at := uOld + ":1-9"
	s := world("mysql", map[string]string{old: at, one: at, two: at})
	s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
	s.Tablets[two].Record.ServerVersion = proto.String("8.4.3")
	s.Tablets[two].Status.Server = &tabletv1.ServerStatus{Responding: proto.Bool(false)}
	if plan, err := recovery.Planned(s, ""); err != nil || plan.New != one {
		t.Errorf("planned: %+v, %v", plan, err)
	}
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(at, at), two: {Err: "the server is dead"}}}
	if plan, err := recovery.Emergency(s, ev, "", false); err != nil || plan.New != one {
		t.Errorf("emergency: %+v, %v", plan, err)
	}
}

// TestPromotionRules: they decide between equals, and one of them always.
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
		s := world("mysql", map[string]string{old: at, one: at, two: at})
		s.Tablets[one].Record.Promotion, s.Tablets[two].Record.Promotion = tt.one.Enum(), tt.two.Enum()
		if plan, err := recovery.Planned(s, ""); plan.New != tt.want || (err != nil) != (tt.want == "") {
			t.Errorf("%+v: planned %+v, %v", tt, plan, err)
		}
		ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(at, at), two: received(at, at)}}
		if plan, err := recovery.Emergency(s, ev, "", false); plan.New != tt.want || (err != nil) != (tt.want == "") {
			t.Errorf("%+v: emergency %+v, %v", tt, plan, err)
		}
		if _, err := recovery.Planned(s, one); (err != nil) != (tt.one == topov1.Promotion_PROMOTION_MUST_NOT) {
			t.Errorf("%+v: asked for: %v", tt, err)
		}
	}
	s := world("mysql", nil)
	s.Tablets[two].Record.Promotion = topov1.Promotion_PROMOTION_PREFER.Enum()
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(at, at), two: received(uOld+":1-8", uOld+":1-8")}}
	if plan, err := recovery.Emergency(s, ev, "", false); plan.New != one {
		t.Errorf("a preferred replica that is behind was taken: %+v, %v", plan, err)
	}
}

// TestCatchUp: who may not reign and has most is fetched from, unless what it has is its own.
func TestCatchUp(t *testing.T) {
	behind, ahead := uOld+":1-8", uOld+":1-9"
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: received(behind, behind), two: received(ahead, behind)}}
	mustNot := func(s recovery.Shard) recovery.Shard {
		s.Tablets[two].Record.Promotion = topov1.Promotion_PROMOTION_MUST_NOT.Enum()
		return s
	}
	s := mustNot(world("mysql", nil))
	if plan, err := recovery.Emergency(s, ev, "", false); err != nil || plan.New != one || plan.CatchUp != two || len(plan.Notes) == 0 {
		t.Errorf("it may not reign and has more: %+v, %v", plan, err)
	}
	s.Tablets[one].Status.Server.Version = proto.String("8.4.3")
	s.Tablets[two].Status.Server.Version = proto.String("9.7.4")
	if plan, err := recovery.Emergency(s, ev, "", false); !errcode.Has(err, errcode.EvidenceMissing) {
		t.Errorf("nobody can fetch from a newer server: %+v, %v", plan, err)
	}
	s = mustNot(world("mysql", nil))
	own := ahead + "," + s.Tablets[two].Status.Server.GetServerUuid() + ":1"
	ev.Stopped[two] = received(own, own)
	if plan, err := recovery.Emergency(s, ev, "", false); plan.CatchUp != "" {
		t.Errorf("transactions of its own were to be fetched: %+v, %v", plan, err)
	}
	ev.Stopped[two] = received(behind, behind)
	if plan, err := recovery.Emergency(s, ev, "", false); err != nil || plan.New != one || plan.CatchUp != "" {
		t.Errorf("it has nothing more: %+v, %v", plan, err)
	}
}

// TestCrossCell: only acknowledgements from other cells count, so only the replicas there have to be heard.
func TestCrossCell(t *testing.T) {
	at := uOld + ":1-9"
	s := world("mysql", map[string]string{old: at, one: at, two: at})
	s.Keyspace.Durability = topov1.Durability_DURABILITY_CROSS_CELL.Enum()
	ev := recovery.Evidence{Stopped: map[string]recovery.Received{one: {Err: "no answer"}, two: received(at, at)}}
	if plan, err := recovery.Emergency(s, ev, "", false); err != nil || plan.New != two {
		t.Errorf("the silent one did not acknowledge: %+v, %v", plan, err)
	}
	ev = recovery.Evidence{Stopped: map[string]recovery.Received{one: received(at, at), two: {Err: "no answer"}}}
	if plan, err := recovery.Emergency(s, ev, "", false); !errcode.Has(err, errcode.EvidenceMissing) {
		t.Errorf("the silent one may have acknowledged: %+v, %v", plan, err)
	}
}

func TestUnderway(t *testing.T) {
	tests := []struct {
		name, flavor string
		executed     map[string]string
		want         []string
	}{
		{"all have the same", "mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-8"}, nil},
		{"the primary has begun it", "mysql", map[string]string{old: uOld + ":1-8", one: uOld + ":1-9", two: uOld + ":1-8"}, []string{one}},
		{"a replica has written it", "mysql", map[string]string{old: uOld + ":1-8", one: uOld + ":1-8," + uOne + ":1", two: uOld + ":1-8"}, nil},
		{"the primary has begun it, tagged", "mysql", map[string]string{old: uOld + ":1-8", one: uOld + ":1-8:bulk:1", two: uOld + ":1-8"}, []string{one}},
		{"the primary's position is not known", "mysql", map[string]string{old: "?", one: uOld + ":1-9", two: uOld + ":1-9"}, nil},
		{"MariaDB", "mariadb", map[string]string{old: "0-101-8", one: "0-101-9", two: "0-101-8"}, nil},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := recovery.Underway(world(tt.flavor, tt.executed)); !slices.Equal(got, tt.want) {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}
