package throttle

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

func TestReplicaLag(t *testing.T) {
	yes, minute := new("Yes"), durationpb.New(time.Minute)
	for name, tt := range map[string]struct {
		lag   *tabletv1.LagStatus
		delay *durationpb.Duration
		want  time.Duration
	}{
		"heartbeat": {&tabletv1.LagStatus{HeartbeatLag: minute, SecondsBehind: proto.Uint64(1)},
			nil, time.Minute},
		"no heartbeat":    {&tabletv1.LagStatus{SecondsBehind: proto.Uint64(20)}, nil, 20 * time.Second},
		"delayed replica": {&tabletv1.LagStatus{HeartbeatLag: minute}, minute, 0},
		"lag unknown":     {nil, nil, 0},
	} {
		s := &tabletv1.FullStatus{
			Lag: tt.lag, Replication: &tabletv1.ReplicationStatus{Receiver: yes, Applier: yes, Delay: tt.delay},
		}
		if got := ReplicaLag(s); got != tt.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
