package deferred

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/move/pause"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// statusTimeout is how long a tablet may take before its disk counts as unknown.
const statusTimeout = 2 * time.Second

// sortBytes returns the least disk space that the sort of a table needs. The placeholders are no
// larger than the indexes that replace them.
func (t Table) sortBytes(ctx context.Context, conn tabledef.Conn) (uint64, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT IFNULL(index_length, 0) FROM information_schema.tables "+
		"WHERE table_schema = "+value.String(t.Database)+" AND table_name = "+value.String(t.Name))
	if err != nil {
		return 0, fmt.Errorf("read the size of table %s: %w", t.Name, err)
	}
	if len(rows) == 0 {
		return 0, nil
	}
	bytes, err := strconv.ParseUint(rows[0][0].String(), 10, 64)
	return estimate.SortBytes(bytes), err
}

// roomGate keeps the sort of one server from filling its disk. A sort cannot pause, so it starts
// only with room to finish, and is stopped if the disk reaches its reserve nevertheless.
type roomGate struct {
	isRunning, isWaiting bool
	// stops counts the sorts that were stopped. Each doubles the room that the next one waits for,
	// because stopping frees the very space that was not enough.
	stops int
}

// observe updates the gate from a status, which may be nil. bytes is the result of sortBytes. It
// reports whether a running sort must be stopped.
func (g *roomGate) observe(status *tabletv1.FullStatus, bytes uint64) (mustStop bool) {
	var wanted uint64
	if !g.isRunning {
		wanted = max(bytes, throttle.TinyBytes) << g.stops
	}
	g.isWaiting = throttle.LacksRoom(status, wanted)
	mustStop = g.isRunning && g.isWaiting
	if mustStop {
		g.stops++
	}
	g.isRunning = !g.isWaiting
	return mustStop
}

// waitsForRoom reports whether the disk of a member holds its sort back.
func (s Shard) waitsForRoom(ctx context.Context, m *member, t Table, bytes uint64) bool {
	status := pause.Statuses(ctx, s.Agent, []*topov1.Tablet{m.tablet}, statusTimeout)[0]
	if m.room.observe(status, bytes) {
		stop := &tabletv1.SortIndexesRequest{Database: &t.Database, Table: &t.Name, Stop: new(true)}
		_, _ = s.call(ctx, m.tablet, stop) // a sort also ends without polls
	}
	return m.room.isWaiting
}

// reportWait passes the first waiting member to OnWait, and returns whether there is one. Builds on
// other shards share the status, so only one that was waiting clears it.
func (s Shard) reportWait(members []*member, wasWaiting bool) (isWaiting bool) {
	if s.OnWait == nil {
		return false
	}
	for _, m := range members {
		if m.room.isWaiting {
			s.OnWait(throttle.DiskReason(m.tablet.GetAlias()))
			return true
		}
	}
	if wasWaiting {
		s.OnWait("")
	}
	return false
}
