// Package deferred builds the secondary indexes of a copied table by sorting, on all servers of a
// shard at once, so that no replica falls behind.
//
// During the copy, a cheap placeholder has the name of each deferred index. Each agent then
// replaces the placeholders without writing to the binlog. Finally the primary logs the same
// replacement, which takes no time on a server that has made it already. The binlog therefore still
// describes the table completely. See docs/design/deferred-indexes.md.
package deferred

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxThreshold applies to large buffer pools. Sorting is faster even for a table that fits.
	maxThreshold = 1 << 30
	// pollInterval is the least time between two calls to an agent, and callTimeout limits one.
	pollInterval, callTimeout = 500 * time.Millisecond, 10 * time.Second
	// absenceLimit is how long a build waits for a tablet that cannot take part. It covers the
	// restart of an agent, and a reparent.
	absenceLimit = 20 * time.Second
	// maxInterruptions is how often one call of Build starts the sort of a server again.
	maxInterruptions = 5
)

// ErrUnwanted is described at Table.IsWanted.
var ErrUnwanted = errors.New("the index build was called off")

// Threshold returns the size in bytes, of data and indexes together, from which a table's indexes
// are worth deferring on the server. It is a quarter of the buffer pool, and at most 1 GiB.
func Threshold(ctx context.Context, conn tabledef.Conn) (uint64, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT @@innodb_buffer_pool_size")
	if err != nil {
		return 0, fmt.Errorf("read the size of the buffer pool: %w", err)
	}
	pool, err := strconv.ParseUint(rows[0][0].String(), 10, 64)
	return min(pool/4, maxThreshold), err
}

// Table is a table that may have deferred indexes.
type Table struct {
	// Database and Name are the names on the server.
	Database, Name string
	// Want is the table's full definition, or the result of Indexes for it.
	Want string
	// Owner is passed to tabledef.Exec with the logged statement.
	Owner string
	// IsWanted, unless it is nil, is called every few seconds during the sorts, and may use the
	// session on the primary. If it returns false, Build stops the sorts and returns ErrUnwanted.
	IsWanted func(context.Context) (bool, error)
}

// String returns the table's qualified name as SQL.
func (t Table) String() string { return value.Ident(t.Database) + "." + value.Ident(t.Name) }

// Have returns the table's current definition, or "" if the table is missing.
func (t Table) Have(ctx context.Context, conn tabledef.Conn) (string, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+t.String())
	if errno.IsMissingTable(err) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("read the definition of table %s: %w", t.Name, err)
	}
	return rows[0][1].String(), nil
}

// Shard gives access to the agents of a shard. The zero value stands for a server without agents,
// on which the logged statement builds the indexes.
type Shard struct {
	Topo           *topo.Topo
	Keyspace, Name string
	Agent          func(*topov1.Tablet) tabletv1connect.TabletServiceClient
	// OnWait, unless it is nil, is told while a sort waits for disk space, and gets "" afterwards.
	OnWait func(reason string)
}

// Build builds the deferred indexes of a table, which can take hours. It does nothing if the table
// is missing or not pending. primary is a session with the settings of move.SessionSQL. Canceling
// ctx stops the sorts. Another call continues on the servers that have not finished.
//
// The servers get a UNIQUE key at different times, and a row that only a replica rejects stops its
// applier. From the first call until one succeeds or fails with errno.DuplicateEntry, no write may
// therefore violate a deferred key, even after a crash or a failover. Other writes are allowed, but
// can make the call fail with errno.OnlineLogTooBig.
func (s Shard) Build(ctx context.Context, primary *client.Conn, t Table) error {
	have, err := t.Have(ctx, primary)
	if err != nil || !IsPending(have) {
		return err
	}
	if s.Topo != nil {
		position, err := tailer.Position(ctx, primary)
		if err != nil {
			return err
		}
		if err := s.sort(ctx, t, position.String(), primary); err != nil {
			return err
		}
		// Another caller may have finished meanwhile.
		if have, err = t.Have(ctx, primary); err != nil || !IsPending(have) {
			return err
		}
	}
	logged := "ALTER TABLE " + t.String() + " " + FinalClauses(t.Want, have)
	if err := tabledef.Exec(ctx, t.Owner, primary, logged); err != nil {
		return fmt.Errorf("build the indexes of table %s: %w", t.Name, err)
	}
	return nil
}

// member is the part of one tablet in a build.
type member struct {
	tablet *topov1.Tablet
	isDone bool
	// seenAt is when the tablet was found, or was last known to take part.
	seenAt        time.Time
	interruptions int
	room          roomGate
}

// observe records the outcome of a call. It returns an error if the build must fail.
func (m *member) observe(isDone bool, err error, now time.Time) error {
	switch code := connect.CodeOf(err); {
	case err == nil:
		m.isDone = isDone
		m.seenAt = now
	case code == connect.CodeAborted && m.interruptions < maxInterruptions:
		m.interruptions++
		m.seenAt = now
	// The logged statement would fail on this server too, and stop its applier.
	case code == connect.CodeAborted, code == connect.CodeFailedPrecondition:
		return err
	}
	return nil
}

// mayLog reports whether a build has waited long enough for all its members.
func mayLog(members []*member, began, now time.Time) bool {
	var done []*member
	for _, m := range members {
		if m.isDone {
			done = append(done, m)
		} else if now.Sub(m.seenAt) < absenceLimit {
			return false
		}
	}
	// If only the primary is done, no replica will be current for as long as a sort takes. They get
	// that much time to return.
	if len(done) == 1 && len(members) > 1 {
		return now.Sub(done[0].seenAt) >= done[0].seenAt.Sub(began)
	}
	return true
}

// sort returns once each server has built the indexes or has been absent for too long.
func (s Shard) sort(ctx context.Context, t Table, position string, primary *client.Conn) error {
	bytes, err := t.sortBytes(ctx, primary)
	if err != nil {
		return err
	}
	isWaiting := false
	defer func() { s.reportWait(nil, isWaiting) }()
	request := &tabletv1.SortIndexesRequest{
		Database: &t.Database, Table: &t.Name, Definition: []byte(t.Want), Position: &position,
	}
	var members []*member
	var failure error
	isObsolete := false
	began := time.Now()
	err = retry.Poll(ctx, pollInterval, func() (bool, error) {
		// A tablet may join at any time. Hours of work must not depend on etcd, though.
		if current, err := s.listMembers(ctx, members); err == nil {
			members = current
		} else if members == nil {
			return false, err
		}
		failure = fanout.All(len(members), members, func(_ int, m *member) error {
			if m.isDone {
				return nil
			}
			if s.waitsForRoom(ctx, m, t, bytes) {
				m.seenAt = time.Now() // the logged statement would fill its disk too
				return nil
			}
			isDone, err := s.call(ctx, m.tablet, request)
			if err = m.observe(isDone, err, time.Now()); err != nil {
				return fmt.Errorf("build the indexes of table %s on %s: %w", t.Name, m.tablet.GetAlias(), err)
			}
			return nil
		})
		if failure != nil {
			return false, failure
		}
		isWaiting = s.reportWait(members, isWaiting)
		if t.IsWanted != nil {
			if isWanted, err := t.IsWanted(ctx); err != nil {
				return false, err
			} else if !isWanted {
				failure = ErrUnwanted
				return false, failure
			}
		}
		// A sort that waits behind another caller's logged statement would put the marks back.
		have, err := t.Have(ctx, primary)
		isObsolete = err == nil && !IsPending(have)
		return isObsolete || mayLog(members, began, time.Now()), err
	})
	// If only the primary is lost, the sorts go on for the caller that follows the failover.
	if failure != nil || isObsolete || ctx.Err() != nil {
		stop := &tabletv1.SortIndexesRequest{Database: &t.Database, Table: &t.Name, Stop: new(true)}
		fanout.Do(len(members), members, func(_ int, m *member) {
			_, _ = s.call(context.WithoutCancel(ctx), m.tablet, stop) // a sort also ends without polls
		})
	}
	return err
}

// listMembers returns a member for each tablet of the shard, taken from known if possible.
func (s Shard) listMembers(ctx context.Context, known []*member) (members []*member, _ error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	tablets, err := s.Topo.Tablets(ctx, s.Keyspace, s.Name)
	if err != nil {
		return nil, fmt.Errorf("list the tablets of %s/%s: %w", s.Keyspace, s.Name, err)
	}
	for _, t := range tablets {
		m := &member{seenAt: time.Now()}
		if i := slices.IndexFunc(known, func(k *member) bool { return k.tablet.GetAlias() == t.GetAlias() }); i >= 0 {
			m = known[i]
		}
		m.tablet = t
		members = append(members, m)
	}
	return members, nil
}

func (s Shard) call(ctx context.Context, t *topov1.Tablet, r *tabletv1.SortIndexesRequest) (isDone bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := s.Agent(t).SortIndexes(ctx, connect.NewRequest(r))
	return err == nil && resp.Msg.GetDone(), err
}
