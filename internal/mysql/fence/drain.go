package fence

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// settleTime gives busy clients time to have their next write rejected, so that none is in
	// flight when they are disconnected. Gateways leave a server that rejects writes, and the wait
	// ends early once all have left.
	//
	// drainTimeout is how long to wait for in-flight statements to be rejected. It is shorter than
	// the gateways' delay before retrying a rejected statement.
	settleTime   = 25 * time.Millisecond
	drainTimeout = 300 * time.Millisecond
	// minDrainPolls extends drainTimeout until this many polls have run, because statements make no
	// progress while the host is paused.
	minDrainPolls = 30
	// maxIdleSessions limits the idle sessions that a demotion reports, to 20 KB in the shard
	// record. The state of an unlisted session is unknown.
	maxIdleSessions = 4096
	// drainPollInterval is the interval between polls of the process list. Applications are waiting
	// meanwhile.
	drainPollInterval = 5 * time.Millisecond
)

// Drain waits on a read-only server until all application sessions have disconnected, all are idle
// after settleTime, or drainTimeout expires. It returns the sorted IDs of the sessions that were
// idle in any poll. Such a session had sent the responses to all earlier statements and cannot have
// written since.
func (s Server) Drain(ctx context.Context, c Conn) ([]uint32, error) {
	settled, end := time.Now().Add(settleTime), time.Now().Add(drainTimeout)
	query, idle := s.Flavor.SessionCommandsQuery(s.Apps), make(map[uint32]bool)
	for polls := 1; ; polls++ {
		// The time is taken before the query, so that a slow poll does not count as settled.
		now := time.Now()
		commands, err := c.States(ctx, query)
		if err != nil {
			return nil, fmt.Errorf("list in-flight statements: %w", err)
		}
		busy := false
		for session, command := range commands {
			if command != "Sleep" {
				busy = true
				continue
			}
			// Clients know only 32 bits of their connection ID.
			if id, err := strconv.ParseUint(session, 10, 32); err == nil && len(idle) < maxIdleSessions {
				idle[uint32(id)] = true
			}
		}
		drained := len(commands) == 0 || !busy && now.After(settled)
		// Few polls mean that the host was paused, and the statements with it. They get more time,
		// up to three times the timeout.
		polledEnough := polls >= minDrainPolls || now.After(end.Add(2*drainTimeout))
		if drained || now.After(end) && polledEnough {
			return slices.Sorted(maps.Keys(idle)), nil
		}
		if err := retry.Sleep(ctx, drainPollInterval); err != nil {
			return nil, fmt.Errorf("wait for in-flight statements: %w", err)
		}
	}
}
