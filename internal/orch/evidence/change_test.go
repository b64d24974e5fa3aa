package evidence_test

import (
	"testing"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestSignificantChange(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*tabletv1.FullStatus)
		want   bool
	}{
		"the time":           {func(s *tabletv1.FullStatus) { s.TakenAt = timestamppb.Now() }, false},
		"the position":       {func(s *tabletv1.FullStatus) { s.Server.Executed = new("x:1-200") }, false},
		"the server is dead": {func(s *tabletv1.FullStatus) { s.Server.Running = new(false) }, true},
		"it does not answer": {func(s *tabletv1.FullStatus) { s.Server.Responding = nil }, true},
		"another process":    {func(s *tabletv1.FullStatus) { s.Server.Pid = proto.Uint32(7) }, true},
		"writable":           {func(s *tabletv1.FullStatus) { s.Server.ReadOnly = new(false) }, true},
		"the receiver": {func(s *tabletv1.FullStatus) { s.Replication.Receiver = new("Connecting") },
			true},
		"the lease": {func(s *tabletv1.FullStatus) { s.Lease.Held = new(true) }, true},
	} {
		before := et.New("mysql").Status(et.Near)
		now := proto.CloneOf(before)
		tt.change(now)
		if got := evidence.SignificantChange(before, now); got != tt.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if s := et.New("mysql").Status(et.Near); !evidence.SignificantChange(nil, s) || evidence.SignificantChange(s, s) ||
		evidence.SignificantChange(nil, nil) {
		t.Error("want the first report to be significant and an identical report not to be")
	}
}
