package recovery_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// TestChoosePreattach checks that a replica is moved before the promotion only if that is safe for
// the current primary and for the replica's own data.
func TestChoosePreattach(t *testing.T) {
	const third = "zone1-104"
	for name, c := range map[string]struct {
		change func(s recovery.Shard)
		want   string
	}{
		"all healthy": {func(recovery.Shard) {}, two},
		"semi-sync disabled": {func(s recovery.Shard) {
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
		}, ""},
		"next primary sends no ACKs": {func(s recovery.Shard) {
			s.Tablets[one].Status.SemiSync.ReplicaActive = new(false)
		}, ""},
		"next primary's semi-sync unknown": {func(s recovery.Shard) { s.Tablets[one].Status.SemiSync = nil }, ""},
		"the next primary receives nothing": {func(s recovery.Shard) {
			s.Tablets[one].Status.Replication.Receiver = new("Connecting")
		}, ""},
		"the replica may not acknowledge": {func(s recovery.Shard) {
			s.Tablets[two].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
		}, ""},
		"its agent does not answer": {func(s recovery.Shard) { silence(s, two) }, ""},
		"its applier is stopped": {func(s recovery.Shard) {
			s.Tablets[two].Status.Replication.Applier = new("No")
		}, ""},
		"delayed replica": {func(s recovery.Shard) {
			s.Tablets[two].Status.Replication.Delay = durationpb.New(time.Second)
		}, ""},
		"it is behind":             {func(s recovery.Shard) { lag(s, two, 5*time.Second) }, ""},
		"lag within one heartbeat": {func(s recovery.Shard) { lag(s, two, time.Second) }, two},
		"lag unknown":              {func(s recovery.Shard) { s.Tablets[two].Status.Lag = nil }, ""},
		"wrong source": {func(s recovery.Shard) {
			s.Tablets[two].Status.Replication.SourcePort = proto.Uint32(9)
		}, ""},
		"the old primary has no record": {func(s recovery.Shard) { delete(s.Tablets, old) }, ""},
		"another is already attached":   {func(s recovery.Shard) { addReplica(s, third, 102) }, ""},
		"another is as good":            {func(s recovery.Shard) { s.Tablets[third] = s.Tablets[two] }, third},
		"next primary's type sends no ACKs": {func(s recovery.Shard) {
			s.Tablets[one].Record.Type = topov1.TabletType_TABLET_TYPE_RDONLY.Enum()
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := testShard("mysql", map[string]string{old: uOld + ":1-9", one: uOld + ":1-9", two: uOld + ":1-9"})
			s.Keyspace.Durability = topov1.Durability_DURABILITY_SEMI_SYNC.Enum()
			for _, alias := range []string{one, two} {
				s.Tablets[alias].Status.SemiSync = &tabletv1.SemiSyncStatus{ReplicaActive: new(true)}
				lag(s, alias, 0)
			}
			c.change(s)
			if got := recovery.ChoosePreattach(s, one); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func silence(s recovery.Shard, alias string) {
	t := s.Tablets[alias]
	t.Status = nil
	s.Tablets[alias] = t
}

func lag(s recovery.Shard, alias string, by time.Duration) {
	s.Tablets[alias].Status.Lag = &tabletv1.LagStatus{HeartbeatLag: durationpb.New(by)}
}

// addReplica adds a tablet that replicates from the given port.
func addReplica(s recovery.Shard, alias string, port uint32) {
	s.Tablets[alias] = recovery.Tablet{
		Record: s.Tablets[two].Record, Status: &tabletv1.FullStatus{Replication: &tabletv1.ReplicationStatus{
			Receiver: new("Yes"), Applier: new("Yes"), SourceHost: new("h"),
			SourcePort: &port,
		}},
	}
}
