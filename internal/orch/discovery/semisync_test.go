package discovery

import (
	"cmp"
	"fmt"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestSemiSyncSince(t *testing.T) {
	f := NewFleet(nil, nil, nil)
	for i, step := range []struct {
		term                     uint64
		waits, readOnly, offline bool
		want                     string
	}{
		{term: 1},
		{term: 1, waits: true},
		{term: 1, waits: true, want: "0-1-2"},
		{term: 1, waits: true, want: "0-1-2"},
		{term: 1, offline: true, want: "0-1-2"},
		{term: 1, readOnly: true, want: "0-1-2"},
		{term: 1},
		{term: 1, waits: true},
		{term: 3, waits: true},
		{term: 3, waits: true, want: "0-1-9"},
	} {
		f.recordStatus(&topov1.Tablet{Alias: new("a")}, &tabletv1.FullStatus{
			PrimaryTerm: &step.term, TakenAt: &timestamppb.Timestamp{Seconds: int64(i)},
			Server: &tabletv1.ServerStatus{
				ReadOnly: &step.readOnly, OfflineMode: &step.offline, Executed: new(fmt.Sprint("0-1-", i)),
			},
			SemiSync: &tabletv1.SemiSyncStatus{
				SourceEnabled: &step.waits, WaitPoint: new("AFTER_SYNC"), TimeoutMs: new(uint64(1 << 62)),
				WaitNoReplica: new(true),
			},
		})
		if got := *cmp.Or(f.SemiSyncSince("a", step.term), new("")); got != step.want {
			t.Errorf("report %d: got %q, want %q", i, got, step.want)
		}
	}
	f.forgetSemiSync(&topo.KeyspaceView{Shards: map[string]*topov1.Shard{"0": {Primary: new("a")}}})
	if f.SemiSyncSince("a", 3) != nil {
		t.Error("the position has outlasted a policy without semi-sync")
	}
}
