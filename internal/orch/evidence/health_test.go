package evidence_test

import (
	"strings"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

var now = time.Unix(1_800_000_000, 0)

func observation(alias string, change func(*tabletv1.FullStatus)) evidence.Observation {
	st := &tabletv1.FullStatus{
		Server: &tabletv1.ServerStatus{Responding: new(true), ReadOnly: new(true)},
		Replication: &tabletv1.ReplicationStatus{
			Configured: new(true), Receiver: new("Yes"), Applier: new("Yes"),
		},
		Lag: &tabletv1.LagStatus{SecondsBehind: proto.Uint64(0)},
	}
	if alias == "a-1" {
		st.Server.ReadOnly, st.Replication, st.Lag = new(false), &tabletv1.ReplicationStatus{
			Configured: new(false),
		}, nil
		st.Server.StuckCommits = proto.Uint32(0)
	}
	if change != nil {
		change(st)
	}
	return evidence.Observation{
		Record: &topov1.Tablet{Alias: &alias, Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum()}, Status: st,
		ReceivedAt: now,
	}
}

var shard = &topov1.Shard{Term: proto.Uint64(3), Primary: new("a-1")}

func TestTabletHealth(t *testing.T) {
	tests := []struct {
		name, alias string
		change      func(*tabletv1.FullStatus)
		want        evidence.Health
		reason      string
	}{
		{"healthy primary", "a-1", nil, evidence.OK, ""},
		{"healthy replica", "a-2", nil, evidence.OK, ""},
		{"dead", "a-2", func(s *tabletv1.FullStatus) { s.Server.Responding = new(false) }, evidence.Down,
			"does not respond"},
		{"not reported", "a-2", func(s *tabletv1.FullStatus) { s.Server.Responding = nil }, evidence.Unknown,
			"not reported"},
		{"no server at all", "a-2", func(s *tabletv1.FullStatus) { s.Server = nil }, evidence.Unknown, "not reported"},
		{"fenced primary", "a-1", func(s *tabletv1.FullStatus) { s.Fenced = new(true) },
			evidence.Down, "fenced"},
		{"read-only primary", "a-1", func(s *tabletv1.FullStatus) { s.Server.ReadOnly = new(true) },
			evidence.Down, "read-only"},
		{"read-only primary with a reason", "a-1", func(s *tabletv1.FullStatus) {
			s.Server.ReadOnly, s.Server.LastError = new(true), new("no room")
		}, evidence.Down, "read-only: no room"},
		{"primary, unknown", "a-1", func(s *tabletv1.FullStatus) { s.Server.ReadOnly = nil }, evidence.Unknown,
			"not reported"},
		{"primary has a source", "a-1", func(s *tabletv1.FullStatus) { s.Replication.Configured = new(true) },
			evidence.Degraded, "source"},
		{"writable replica", "a-2", func(s *tabletv1.FullStatus) { s.Server.ReadOnly = new(false) },
			evidence.Degraded, "is writable"},
		{"primary, stuck commits unknown", "a-1", func(s *tabletv1.FullStatus) { s.Server.StuckCommits = nil },
			evidence.Unknown, "number of commits waiting"},
		{"primary, source unknown", "a-1", func(s *tabletv1.FullStatus) { s.Replication.Configured = nil },
			evidence.Unknown, "source is not reported"},
		{"primary, replication unknown", "a-1", func(s *tabletv1.FullStatus) { s.Replication = nil }, evidence.Unknown,
			"source is not reported"},
		{"replica, read-only unknown", "a-2", func(s *tabletv1.FullStatus) { s.Server.ReadOnly = nil },
			evidence.Unknown, "read_only setting is not reported"},
		{"replica, lag unknown", "a-2", func(s *tabletv1.FullStatus) { s.Lag = nil }, evidence.Unknown,
			"lag is not reported"},
		{"stopped replica, no lag", "a-2",
			func(s *tabletv1.FullStatus) { s.Lag, s.Replication.Applier = nil, new("No") },
			evidence.Degraded, "applier"},
		{"connecting", "a-2", func(s *tabletv1.FullStatus) { s.Replication.Receiver = new("Connecting") },
			evidence.Degraded, "receiver"},
		{"applier stopped", "a-2", func(s *tabletv1.FullStatus) { s.Replication.Applier = new("No") },
			evidence.Degraded, "applier"},
		{"threads unknown", "a-2", func(s *tabletv1.FullStatus) { s.Replication.Receiver = nil },
			evidence.Unknown, "threads"},
		{"replication unknown", "a-2", func(s *tabletv1.FullStatus) { s.Replication = nil }, evidence.Unknown,
			"replication"},
		{"lag", "a-2", func(s *tabletv1.FullStatus) {
			s.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(time.Minute)}
		}, evidence.Degraded, "1m0s behind"},
		{"redo", "a-1", func(s *tabletv1.FullStatus) { s.Redo = &tabletv1.RedoStatus{Undecided: proto.Uint32(2)} },
			evidence.Degraded, "decision"},
		{"redo fails", "a-1", func(s *tabletv1.FullStatus) {
			s.Redo = &tabletv1.RedoStatus{Failing: proto.Uint32(1), LastError: new("no such table")}
		}, evidence.Degraded, "no such table"},
	}
	for _, tt := range tests {
		got := evidence.TabletHealth(observation(tt.alias, tt.change), shard, now)
		if got.Health != tt.want || !strings.Contains(strings.Join(got.Reasons, "; "), tt.reason) {
			t.Errorf("%s: %s, %v", tt.name, got.Health, got.Reasons)
		}
	}
}

func TestPromotionWaitReason(t *testing.T) {
	const waiting = "the primary becomes writable once it has applied its relay log"
	for _, tt := range []struct {
		name   string
		change func(*tabletv1.FullStatus)
		want   string // suffix of the reason
	}{
		{"applying", func(*tabletv1.FullStatus) {}, waiting},
		{"locked", func(s *tabletv1.FullStatus) { s.Replication.ApplierBlocked = new(true) },
			"a lock of another session"},
		{"named", func(s *tabletv1.FullStatus) { s.Replication.BlockedBy = new("connection 7") }, "connection 7"},
		{"delayed", func(s *tabletv1.FullStatus) { s.Replication.Delay = durationpb.New(time.Hour) },
			"configured delay of 1h0m0s"},
		{"fully applied", func(s *tabletv1.FullStatus) { s.Replication.Applied = s.Replication.Received },
			"fenced: reason"},
		{"demoted", func(s *tabletv1.FullStatus) { s.OwnType = topov1.TabletType_TABLET_TYPE_SPARE.Enum() },
			"fenced: reason"},
		{"still receiving", func(s *tabletv1.FullStatus) { s.Replication.Receiver = new("Yes") },
			"fenced: reason"},
		{"the applier has stopped", func(s *tabletv1.FullStatus) { s.Replication.Applier = new("No") },
			"fenced: reason"},
		{"applied is not reported", func(s *tabletv1.FullStatus) { s.Replication.Applied = nil }, "fenced: reason"},
		{"the flavor is not reported", func(s *tabletv1.FullStatus) { s.Server.Flavor = nil }, "fenced: reason"},
	} {
		got := evidence.TabletHealth(observation("a-1", func(s *tabletv1.FullStatus) {
			s.Fenced, s.FenceReason, s.Server.ReadOnly, s.Server.Flavor = new(true), new("reason"),
				new(true), new("mariadb")
			s.Replication = &tabletv1.ReplicationStatus{
				Receiver: new("No"), Applier: new("Yes"), Received: new("0-1-9"),
				Applied: new("0-1-5"),
			}
			tt.change(s)
		}), shard, now)
		if got.Health != evidence.Down || len(got.Reasons) != 1 || !strings.HasSuffix(got.Reasons[0], tt.want) {
			t.Errorf("%s: %s, %v", tt.name, got.Health, got.Reasons)
		}
	}
}

func TestStaleIsUnknown(t *testing.T) {
	o := observation("a-1", nil)
	if got := evidence.TabletHealth(o, shard, now.Add(evidence.MaxAge)); got.Health != evidence.OK {
		t.Errorf("at the limit: %+v", got)
	}
	if got := evidence.TabletHealth(o, shard, now.Add(evidence.MaxAge+1)); got.Health != evidence.Unknown {
		t.Errorf("past the limit: %+v", got)
	}
}

func TestShardHealth(t *testing.T) {
	healthy := func() map[string]evidence.Observation {
		acknowledged := func(s *tabletv1.FullStatus) { s.SemiSync = &tabletv1.SemiSyncStatus{Clients: proto.Uint32(2)} }
		return map[string]evidence.Observation{
			"a-1": observation("a-1", acknowledged), "a-2": observation("a-2", nil), "a-3": observation("a-3", nil),
		}
	}
	tests := []struct {
		name   string
		change func(map[string]evidence.Observation)
		rec    *topov1.Shard
		want   evidence.Health
	}{
		{"healthy", func(map[string]evidence.Observation) {}, shard, evidence.OK},
		{"new", func(map[string]evidence.Observation) {}, &topov1.Shard{}, evidence.Down},
		{"primary gone", func(m map[string]evidence.Observation) { delete(m, "a-1") }, shard, evidence.Down},
		{"primary silent", func(m map[string]evidence.Observation) {
			m["a-1"] = evidence.Observation{Record: m["a-1"].Record}
		}, shard, evidence.Unknown},
		{"replica silent", func(m map[string]evidence.Observation) {
			m["a-2"] = evidence.Observation{Record: m["a-2"].Record}
		}, shard, evidence.Degraded},
		{"no semi-sync replica", func(m map[string]evidence.Observation) {
			m["a-1"].Status.SemiSync = &tabletv1.SemiSyncStatus{Clients: proto.Uint32(0)}
		}, shard, evidence.Degraded},
		{"acknowledgers unknown", func(m map[string]evidence.Observation) {
			m["a-1"].Status.SemiSync = &tabletv1.SemiSyncStatus{}
		}, shard, evidence.Unknown},
		{"semi-sync unknown", func(m map[string]evidence.Observation) { m["a-1"].Status.SemiSync = nil }, shard,
			evidence.Unknown},
		{"a server without semi-sync", func(m map[string]evidence.Observation) {
			m["a-1"].Status.SemiSync = &tabletv1.SemiSyncStatus{Available: new(false)}
		}, shard, evidence.Degraded},
	}
	for _, tt := range tests {
		tablets := healthy()
		tt.change(tablets)
		if got := evidence.ShardHealth(tt.rec, &topov1.Keyspace{}, tablets, evidence.Probe{},
			now); got.Health != tt.want {
			t.Errorf("%s: %s, %v", tt.name, got.Health, got.Reasons)
		}
	}
}
