package gatewayfence

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// process is a row of the process list.
type process struct {
	user, command, statement string
	// isOrphan is the result of isOrphanSQL, if the fence has asked for it.
	isOrphan bool
}

// oldConnections tracks the connections that a server had when the fence began. A
// gateway can use those without having looked for the change. It maps the ID of each to the
// time at which a gateway last answered for it, or at which the fence began.
type oldConnections map[uint32]time.Time

func newOldConnections(list map[uint32]process, now time.Time) oldConnections {
	old := oldConnections{}
	for id := range list {
		old[id] = now
	}
	return old
}

// answer records a gateway's reply. If it has no old statement left, its connections are safe.
func (old oldConnections) answer(ids []uint32, hasOldStatements bool, now time.Time) {
	for _, id := range ids {
		if _, isOld := old[id]; isOld && hasOldStatements {
			old[id] = now
		} else {
			delete(old, id)
		}
	}
}

// review compares the connections with a new process list. It returns how many may still run an
// old plan, and those of them to kill, for which no gateway has answered for killDelay.
func (old oldConnections) review(
	list map[uint32]process, now time.Time, killDelay time.Duration,
) (remaining int, kill []uint32) {
	for id, answeredAt := range old {
		p, exists := list[id]
		isIdle := p.command == "Sleep"
		isUser := strings.HasPrefix(p.user, flavor.UserAccountPrefix)
		// Inside stored code the list can show the definer, and during a change of user anything.
		// The command of a scheduled event is Connect.
		runsForUser := strings.HasPrefix(p.user, flavor.AccountPrefix) && p.command != "Connect"
		switch {
		case p.isOrphan:
			remaining++
		case !exists, isIdle && !isUser:
			delete(old, id)
		case isIdle:
			remaining++
			if now.Sub(answeredAt) >= killDelay {
				kill = append(kill, id)
			}
		// A busy connection is not killed, because it may hold the row locks of a transaction that
		// has been decided. The agent resolves that one, and the connection becomes idle.
		case runsForUser, p.command == "Change user":
			remaining++
		}
	}
	return remaining, kill
}

// server is one primary during a fence.
type server struct {
	shard     *topov1.Shard
	primary   *topov1.Tablet
	databases []*topo.Database
	// indexed names the tables that get a global index.
	indexed []string
	// changed has the tables of the changes.
	changed footprint.Set
	// holdsCode is true if one of the changes has UnknownCode without Redefined.
	holdsCode bool
	// awaitsOrphans is true if one of the changes has Orphans.
	awaitsOrphans bool
	// err is why the server takes no further part.
	err error

	conn *client.Conn
	// startedAt is when the server started, on this process's clock.
	startedAt time.Time
	old       oldConnections
	// remaining is the last result of review. altered is one of indexed on which DDL was then
	// running.
	remaining int
	altered   string
}

func (s *server) path() string { return s.shard.GetKeyspace() + "/" + s.shard.GetName() }

// mayBeReparented reports whether s has failed like a primary that is being replaced. The old one
// ends its connections, and both it and the new one are read-only for a moment.
func (s *server) mayBeReparented() bool {
	// Otherwise the server is down or hangs, and the caller should learn that at once.
	isResponsive := s.conn != nil && !errors.Is(s.err, context.DeadlineExceeded)
	if s.err == nil || !isResponsive {
		return false
	}
	return s.conn.Broken() || errno.Is(s.err, errno.OptionPrevents, errno.ReadOnlyMode, errno.Interrupted,
		errno.MariaDBConnectionKilled)
}

// open records the generations. It fails on a server that is not writable yet, which may lack new
// index tables too.
func (s *server) open(ctx context.Context, f Fence) (err error) {
	if s.conn = f.Idle.take(ctx, s); s.conn == nil {
		if s.conn, err = f.Dial(ctx, s.primary); err != nil {
			return err
		}
	}
	for _, d := range s.databases {
		if err := s.record(ctx, f.Topo, d); err != nil {
			return err
		}
	}
	return nil
}

// findOld lists the connections that may not have read the generations that open has recorded.
func (s *server) findOld(ctx context.Context) error {
	_, rows, err := s.conn.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Uptime'")
	if err == nil && len(rows) != 1 {
		err = fmt.Errorf("got %d rows, expected one", len(rows))
	}
	if err != nil {
		return fmt.Errorf("read the uptime: %w", err)
	}
	uptime, _ := strconv.ParseInt(rows[0][1].String(), 10, 64) // with 0, no connection is confirmed
	s.startedAt = time.Now().Add(-time.Duration(uptime) * time.Second)
	list, err := s.list(ctx)
	s.old = newOldConnections(list, time.Now())
	return err
}

// record makes the server require the generation of d, or a later one.
func (s *server) record(ctx context.Context, t *topo.Topo, d *topo.Database) error {
	stored, err := write(ctx, s.conn, d.Name, d.Generation, 0)
	if err != nil || stored == d.Generation {
		return err
	}
	// A fence records only what the topology has had, so a concurrent one explains a higher value.
	// Any other was restored from elsewhere or has outlived its topology. Gateways disregard it, so
	// it would hide this change from them.
	current, err := t.Database(ctx, d.Name)
	if err == nil && stored > current.Generation {
		_, err = write(ctx, s.conn, d.Name, current.Generation, stored)
	}
	return err
}

func (s *server) close() {
	if s.conn != nil {
		_ = s.conn.Close() // it has no transaction
	}
}

// list returns the process list by connection ID.
func (s *server) list(ctx context.Context) (map[uint32]process, error) {
	isOrphan := "0"
	if s.awaitsOrphans {
		isOrphan = isOrphanSQL
	}
	_, rows, err := s.conn.QueryAll(ctx,
		"SELECT id, user, command, LEFT(info, 4096), "+isOrphan+" FROM information_schema.processlist")
	if err != nil {
		return nil, fmt.Errorf("read the process list: %w", err)
	}
	list := map[uint32]process{}
	for _, row := range rows {
		id, err := strconv.ParseUint(row[0].String(), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("read the process list: %w", err)
		}
		// Clients know only 32 bits of their connection ID.
		list[uint32(id)] = process{
			user: row[1].String(), command: row[2].String(), statement: row[3].String(),
			isOrphan: row[4].String() == "1",
		}
	}
	return list, nil
}

// review kills the connections that no gateway answers for, and updates remaining and altered.
func (s *server) review(ctx context.Context, f Fence, killDelay time.Duration) error {
	list, err := s.list(ctx)
	if err != nil {
		return err
	}
	// DDL drops the indexes whose values it changes before it starts. It has not dropped this one,
	// so the scan must see its result.
	s.altered = ""
	for _, p := range list {
		if len(s.indexed) == 0 {
			break
		}
		for _, name := range backup.ChangedObjects(p.statement) {
			if slices.ContainsFunc(s.indexed, func(table string) bool { return strings.EqualFold(table, name) }) {
				s.altered = name
			}
		}
	}
	var kill []uint32
	s.remaining, kill = s.old.review(list, time.Now(), killDelay)
	if len(kill) == 0 {
		return nil
	}
	killAll := func(ctx context.Context) error {
		var errs []error
		for _, id := range kill {
			errs = append(errs, s.conn.KillSession(ctx, uint64(id), true))
		}
		return errors.Join(errs...)
	}
	if f.Act == nil {
		return killAll(ctx)
	}
	detail := fmt.Sprintf("kill %s for which no gateway answers", prose.Count(len(kill), "connection"))
	return f.Act(ctx, s.shard.GetName(), detail, killAll)
}

// awaitRedoRecords waits until the cross-shard transactions that are committing now are resolved.
func (s *server) awaitRedoRecords(ctx context.Context) error {
	var awaited map[string]bool
	for round := 1; ; round++ {
		_, rows, err := s.conn.QueryAll(ctx, redo.SelectAwaited(s.changed))
		if err != nil {
			return fmt.Errorf("list the redo records: %w", err)
		}
		present := map[string]bool{}
		for _, row := range rows {
			present[row[0].String()] = true
		}
		if round == 1 {
			awaited = present
		}
		maps.DeleteFunc(awaited, func(id string, _ bool) bool { return !present[id] })
		if len(awaited) == 0 {
			return nil
		}
		if err := retry.Sleep(ctx, roundDelay(round)); err != nil {
			return fmt.Errorf("%s unresolved; see `pelorus queries transaction list`: %w",
				prose.Count(len(awaited), "transaction"), context.Cause(ctx))
		}
	}
}
