package recovery_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

const far, spare = "zone2-104", "zone1-105"

// cloneShard returns testShard with two more tablets and with cloning enabled on all. Tablet one is
// the recipient.
func cloneShard(flavor string) recovery.Shard {
	executed := map[string]map[string]string{
		"mysql":   {old: uOld + ":1-9", one: uOld + ":1-5", two: uOld + ":1-8"},
		"mariadb": {old: "0-101-9", one: "0-101-5", two: "0-101-8"},
	}[flavor]
	s := testShard(flavor, executed)
	for alias, typ := range map[string]topov1.TabletType{
		far: topov1.TabletType_TABLET_TYPE_REPLICA, spare: topov1.TabletType_TABLET_TYPE_SPARE,
	} {
		t := s.Tablets[two]
		t.Record, t.Status = proto.CloneOf(t.Record), proto.CloneOf(t.Status)
		t.Record.Alias, t.Record.Cell, t.Record.Type = &alias, new(alias[:5]), typ.Enum()
		s.Tablets[alias] = t
	}
	return s
}

func TestChooseDonor(t *testing.T) {
	for _, tt := range []struct {
		name, flavor string
		requested    string
		change       func(s recovery.Shard)
		want         string
		code         errcode.Code
	}{
		{name: "spare in the same cell", want: spare},
		{name: "mariadb", flavor: "mariadb", want: spare},
		{name: "requested replica", requested: far, want: far},
		{name: "requested primary", requested: old, want: old},
		{name: "itself", requested: one, code: errcode.RefusedByState},
		{name: "unknown tablet", requested: "zone1-999", code: errcode.RefusedByState},
		{name: "local replica is preferred to a remote spare", change: func(s recovery.Shard) {
			s.Tablets[spare].Record.Cell = new("zone2")
			s.Tablets[two].Record.Cell = new("zone1")
		}, want: two},
		{name: "only the primary", change: func(s recovery.Shard) {
			for _, alias := range []string{two, far, spare} {
				s.Tablets[alias].Status.Replication.Receiver = new("No")
			}
		}, want: old},
		{name: "errant transactions", requested: two, change: func(s recovery.Shard) {
			s.Tablets[two].Status.Server.Executed = new(uOld + ":1-8," + uOne + ":1")
		}, code: errcode.RefusedByState},
		{name: "wrong source", requested: two, change: func(s recovery.Shard) {
			s.Tablets[two].Status.Replication.SourcePort = proto.Uint32(999)
		}, code: errcode.RefusedByState},
		{name: "donor is being restored", requested: two, change: func(s recovery.Shard) {
			s.Tablets[two].Record.Type = topov1.TabletType_TABLET_TYPE_RESTORE.Enum()
		}, code: errcode.RefusedByState},
		{name: "different release series", requested: two, change: func(s recovery.Shard) {
			s.Tablets[two].Status.Server.Version = new("8.0.40")
		}, code: errcode.RefusedByState},
		{
			name: "position not reported", requested: two, change: func(s recovery.Shard) {
				s.Tablets[two].Status.Server.Executed = nil
			}, code: errcode.EvidenceMissing,
		},
		{name: "unreachable", requested: two, change: func(s recovery.Shard) {
			s.Tablets[two] = recovery.Tablet{Record: s.Tablets[two].Record, Unreachable: "no answer"}
		}, code: errcode.EvidenceMissing},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.flavor == "" {
				tt.flavor = "mysql"
			}
			s := cloneShard(tt.flavor)
			if tt.change != nil {
				tt.change(s)
			}
			got, err := recovery.ChooseDonor(s, one, tt.requested)
			if tt.code != 0 {
				if e, ok := errcode.Of(err); !ok || e.Code() != tt.code {
					t.Fatalf("error %v, want code %v", err, tt.code)
				}
				return
			}
			if err != nil || got != tt.want {
				t.Errorf("%s, %v; want %s", got, err, tt.want)
			}
		})
	}
	if _, err := recovery.ChooseDonor(cloneShard("mysql"), old, ""); err == nil {
		t.Error("want an error when the recipient is the primary")
	}
}

func TestCheckDiscardData(t *testing.T) {
	received := func(s recovery.Shard, alias, pos string) { s.Tablets[alias].Status.Replication.Received = &pos }
	// down takes the recipient out of service at the primary's position pos.
	down := func(s recovery.Shard, pos string) {
		t := s.Tablets[one]
		t.Status.Server = &tabletv1.ServerStatus{Running: new(false), Responding: new(false)}
		t.Status.Replication = nil
		t.Record.Restore = &topov1.Restore{PreviousType: t.Record.Type, Term: s.Record.Term, Position: &pos}
		t.Record.Type = topov1.TabletType_TABLET_TYPE_RESTORE.Enum()
	}
	for _, tt := range []struct {
		name, flavor string
		change       func(s recovery.Shard)
		want         errcode.Code
	}{
		{name: "others have more", flavor: "mysql"},
		{name: "others have more", flavor: "mariadb"},
		{
			name: "it has received more than all others", flavor: "mysql", change: func(s recovery.Shard) {
				received(s, one, uOld+":1-9")
			}, want: errcode.EvidenceMissing,
		},
		{
			name: "it has received more than all others", flavor: "mariadb", change: func(s recovery.Shard) {
				received(s, one, "0-101-9")
			}, want: errcode.EvidenceMissing,
		},
		{name: "another has received as much", flavor: "mysql", change: func(s recovery.Shard) {
			received(s, one, uOld+":1-9")
			received(s, two, uOld+":1-9")
		}},
		{
			name: "errant transactions are ignored", flavor: "mysql", change: func(s recovery.Shard) {
				received(s, one, uOld+":1-5,"+uOne+":1-3")
			},
		},
		{name: "no other semi-sync replica", flavor: "mysql", change: func(s recovery.Shard) {
			received(s, one, uOld+":1-9")
			for _, alias := range []string{two, far} {
				s.Tablets[alias].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
			}
		}},
		{name: "a spare does not count", flavor: "mysql", change: func(s recovery.Shard) {
			received(s, one, uOld+":1-9")
			received(s, spare, uOld+":1-9")
		}, want: errcode.EvidenceMissing},
		{
			name: "the primary is fenced", flavor: "mysql", change: func(s recovery.Shard) {
				s.Tablets[old].Status.Fenced = new(true)
			}, want: errcode.RefusedByState,
		},
		{name: "the primary is silent", flavor: "mysql", change: func(s recovery.Shard) {
			s.Tablets[old] = recovery.Tablet{Record: s.Tablets[old].Record}
		}, want: errcode.EvidenceMissing},
		{name: "it is down, and others have what the primary had", flavor: "mariadb", change: func(s recovery.Shard) {
			down(s, "0-101-5")
		}},
		{name: "it is down, and only the primary may have its ACKs", flavor: "mysql", change: func(s recovery.Shard) {
			down(s, uOld+":1-9")
			s.Tablets[old].Status.Server.Executed = new(uOld + ":1-9")
		}, want: errcode.EvidenceMissing},
		{name: "it is down, and the primary is fenced", flavor: "mysql", change: func(s recovery.Shard) {
			down(s, uOld+":1-5")
			s.Tablets[old].Status.Fenced = new(true)
		}, want: errcode.RefusedByState},
		{name: "the recipient has no status", flavor: "mysql", change: func(s recovery.Shard) {
			s.Tablets[one] = recovery.Tablet{Record: s.Tablets[one].Record}
		}, want: errcode.EvidenceMissing},
	} {
		t.Run(tt.flavor+" "+tt.name, func(t *testing.T) {
			s := cloneShard(tt.flavor)
			if tt.change != nil {
				tt.change(s)
			}
			err := recovery.CheckDiscardData(s, one)
			if e, ok := errcode.Of(err); (tt.want == 0) != (err == nil) || ok && e.Code() != tt.want {
				t.Errorf("error %v, want code %v", err, tt.want)
			}
		})
	}
}
