package deferred

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
)

func TestRoomGate(t *testing.T) {
	const total = 1 << 40
	var g roomGate
	for i, step := range []struct {
		roomGiB      uint64
		waits, stops bool
	}{
		{9, true, false}, {11, false, false}, {1, false, false}, {0, true, true}, {11, true, false}, {21, false, false},
	} {
		status := &tabletv1.FullStatus{Server: &tabletv1.ServerStatus{
			DiskFreeBytes: new(throttle.DiskReserve(total) + step.roomGiB<<30), DiskTotalBytes: new(uint64(total)),
		}}
		if stops := g.observe(status, 10<<30); stops != step.stops || g.isWaiting != step.waits {
			t.Fatalf("step %d: got %+v and stop %v, want %+v", i, g, stops, step)
		}
	}
	if g.observe(nil, 10<<30) || g.isWaiting {
		t.Error("an unknown disk holds a sort back")
	}
}
