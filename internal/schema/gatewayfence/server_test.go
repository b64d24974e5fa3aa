package gatewayfence

import (
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

func TestOldConnections(t *testing.T) {
	const confirmed, withOldWrite, silent, busy, agent, closed, later = 1, 2, 3, 4, 5, 6, 7
	idle := process{user: flavor.UserAccountPrefix + "app", command: "Sleep"}
	list := map[uint32]process{
		confirmed: idle, withOldWrite: idle, silent: idle, closed: idle,
		busy:  {user: idle.user, command: "Query"},
		agent: {user: flavor.AccountPrefix + "agent", command: "Sleep"},
	}
	began := time.Now()
	old := newOldConnections(list, began)
	delete(list, closed)
	list[later] = idle
	old.answer([]uint32{confirmed}, false, began)
	if remaining, kill := old.review(list, began, replyDelay); remaining != 3 || len(kill) > 0 {
		t.Errorf("at first %d remain and %v are killed, want 3 and none", remaining, kill)
	}
	now := began.Add(replyDelay)
	old.answer([]uint32{withOldWrite, later}, true, now)
	remaining, kill := old.review(list, now, replyDelay)
	if remaining != 3 || !slices.Equal(kill, []uint32{silent}) {
		t.Errorf("later %d remain and %v are killed, want 3 and the silent one", remaining, kill)
	}
}
