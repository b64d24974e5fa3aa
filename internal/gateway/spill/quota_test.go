package spill

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
)

func TestQuotaLeavesRoomForOthers(t *testing.T) {
	disk := budget.New(1600, 0)
	fill := func(user string, want int64) *Buffer {
		q, b := NewQuota(disk), &Buffer{}
		q.SetUser(user)
		var err error
		for i := 0; i < 20 && err == nil; i++ {
			b.Tail = make([]byte, 100)
			err = b.Spill(&q)
		}
		if b.spilled != want || !errcode.Has(err, errcode.StatementLimit) {
			t.Errorf("%s wrote %d bytes, want %d: %v", user, b.spilled, want, err)
		}
		return b
	}
	buffers := []*Buffer{fill("ann", 800), fill("ann", 600), fill("bob", 100)}
	buffers[0].quota.Close()
	for _, b := range buffers {
		b.Truncate(1)
		b.Reset()
	}
	if used := disk.Stats().Used; used != 0 {
		t.Errorf("%d bytes are still reserved", used)
	}
}
