package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// A read is correct if it sees every transaction that the stream has collected, and none that the
// source's binlog lacks afterward. The source meets both conditions by itself. On a replica, the
// copier waits for the first before each read and verifies the second after it. If either fails, it
// discards the rows and reads them elsewhere. See docs/design/replica-copies.md.

const (
	// maxReplicaWait is how long a read waits for a replica to reach the stream's position. The
	// changes of that time are held in memory with the rows.
	maxReplicaWait = 5 * time.Second
	// maxCommitWait is how long the source may take to commit a transaction that a replica has
	// applied. Under semi-sync, the replica can be first.
	maxCommitWait = 2 * time.Second
	// A replica that does not answer a small query within replicaTimeout is hung or unreachable.
	// pingInterval is how often that is tested during a read.
	replicaTimeout, pingInterval = 10 * time.Second, time.Second
	// minSearchDelay and maxSearchDelay bound the time on the source after no replica was usable.
	minSearchDelay, maxSearchDelay = time.Second, time.Minute
)

// Replica is a server that replicates from the source, and may supply the copied rows in its place.
type Replica struct {
	// Name identifies it in Config.OnRead.
	Name string
	// Dial opens a session, initialized with move.SessionSQL.
	Dial func(ctx context.Context) (*client.Conn, error)
	// CheckFit returns an error if its data may differ in a way that GTIDs do not show, as after a
	// replication filter. It is called after each read.
	CheckFit func(ctx context.Context) error
}

// replicaSet selects the server for each read. It tries the candidates in order and stays with the
// first that works. After the last one it uses the source for a while, and then searches again. It
// is not safe for concurrent use.
type replicaSet struct {
	cfg *Config
	// searching is true from a call of Config.Replicas until all its candidates have failed.
	searching bool
	current   *replicaSession
	untried   []Replica
	// reasons explains why the replicas of this search are not used.
	reasons []error
	// failures counts the searches that have ended soon after they began, at searchedAt.
	failures               int
	searchedAt, nextSearch time.Time
}

// acquire returns a replica that has applied the position from. It returns nil if the source must
// be read, which is always the case for an unknown position.
func (s *replicaSet) acquire(ctx context.Context, from gtid.Position) *replicaSession {
	if s.cfg.Replicas == nil || !from.Known() {
		return nil
	}
	if !s.searching {
		if time.Now().Before(s.nextSearch) {
			return nil
		}
		s.searching = true
		s.searchedAt = time.Now()
		s.untried, s.reasons = s.cfg.Replicas(ctx)
	}
	for s.current != nil || len(s.untried) > 0 {
		if s.current == nil {
			s.current = &replicaSession{Replica: s.untried[0]}
			s.untried = s.untried[1:]
		}
		err := s.current.prepare(ctx, s.cfg, from)
		if err == nil {
			s.cfg.OnRead(s.current.Name, nil)
			return s.current
		}
		s.reject(err)
	}
	// The delay starts short, because the replicas are briefly unusable after every reparent. It
	// grows because each search can hold up the copy for seconds.
	if time.Since(s.searchedAt) > maxSearchDelay {
		s.failures = 0
	}
	s.failures++
	s.searching = false
	s.nextSearch = time.Now().Add(retry.Backoff{Min: minSearchDelay, Max: maxSearchDelay}.Delay(s.failures))
	if ctx.Err() == nil { // otherwise the reasons only say that the run has ended
		s.cfg.OnRead("", s.reasons)
	}
	return nil
}

// reject gives up the current replica, if there is one.
func (s *replicaSet) reject(cause error) {
	if s.current != nil {
		s.reasons = append(s.reasons, fmt.Errorf("%s: %w", s.current.Name, cause))
	}
	s.close()
}

// close closes the sessions of the current replica.
func (s *replicaSet) close() {
	if s.current == nil {
		return
	}
	for _, conn := range []*client.Conn{s.current.monitor, s.current.source} {
		if conn != nil {
			_ = conn.Close() // read-only session
		}
	}
	s.current = nil
}

// readPosition returns the position that a replica must have applied for a read that starts now. It
// is unknown if no replica may be used. The stream must have caught up once in this run, because a
// target that started ahead skips changes that an older read would lack.
func (c *copier) readPosition() gtid.Position {
	// The targets have a part of a transaction that the position does not include yet.
	if c.Replicas == nil || c.inTxn {
		return gtid.Position{}
	}
	position, _ := c.tracker.Position() // the next write reports the error
	return position
}

// replicaSession is the use of one replica. It ends at the first error.
type replicaSession struct {
	Replica
	// monitor runs the checks on the replica, and is never reopened. A server that restarts between
	// two checks may have lost transactions, and the broken session reveals the restart.
	monitor *client.Conn
	flavor  *flavor.Flavor
	// source runs the checks on the source.
	source *client.Conn
}

// dial opens a session for reading rows.
func (r *replicaSession) dial(ctx context.Context) (*client.Conn, error) {
	conn, err := r.Dial(ctx)
	if err != nil {
		return nil, err
	}
	// A server for reports may have other defaults. Without autocommit, a session would keep its
	// first snapshot. The lock that a read can wait for is that of an applier which runs DDL.
	if err := conn.ExecAll(ctx,
		"SET SESSION autocommit = 1, lock_wait_timeout = 5, sql_select_limit = 18446744073709551615",
		"SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ"); err != nil {
		_ = conn.Close() // read-only session
		return nil, err
	}
	return conn, nil
}

// prepare waits until the replica has applied the position from. The first call also connects and
// checks the replica.
func (r *replicaSession) prepare(ctx context.Context, cfg *Config, from gtid.Position) error {
	if r.monitor != nil {
		return r.waitFor(ctx, from)
	}
	var err error
	if r.monitor, err = r.Dial(ctx); err != nil {
		return err
	}
	if r.flavor, _, err = flavor.Detect(r.monitor.ServerVersion()); err != nil {
		return err
	}
	if r.source, err = cfg.Dial(ctx); err != nil {
		return fmt.Errorf("connect to the primary: %w", err)
	}
	if r.source.IsMariaDB() != r.monitor.IsMariaDB() {
		return errors.New("it runs another flavor than the primary")
	}
	// An errant transaction stops MariaDB's applier, so waiting first would report only lag.
	if err := r.verify(ctx); err != nil {
		return err
	}
	if err := r.waitFor(ctx, from); err != nil {
		return err
	}
	return r.supervise(ctx, func(ctx context.Context) error { return r.compareDefinitions(ctx, cfg.Tables) })
}

func (r *replicaSession) waitFor(ctx context.Context, position gtid.Position) error {
	reached, err := r.hasApplied(ctx, r.monitor, position, maxReplicaWait)
	if err == nil && !reached {
		return fmt.Errorf("it is more than %v behind the stream", maxReplicaWait)
	}
	return err
}

// hasApplied waits until a server has applied a position, and reports whether it has in time.
func (r *replicaSession) hasApplied(
	ctx context.Context, conn *client.Conn, position gtid.Position, limit time.Duration,
) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, limit+replicaTimeout)
	defer cancel()
	_, rows, err := conn.QueryAll(ctx, r.flavor.WaitPosition(position.String(), limit))
	if err != nil {
		return false, fmt.Errorf("wait for a position: %w", err)
	}
	return r.flavor.ParseWaitResult(rows[0][0].String())
}

// verify returns an error unless everything that the replica has shown so far came from the
// source's binlog, unchanged.
func (r *replicaSession) verify(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	if err := r.CheckFit(ctx); err != nil {
		return err
	}
	errant, err := r.hasErrantTransactions(ctx)
	if err == nil && errant {
		return errors.New("it has transactions that the primary has not committed")
	}
	return err
}

// hasErrantTransactions reads the replica first, so that the source has had time for the same
// transactions.
func (r *replicaSession) hasErrantTransactions(ctx context.Context) (bool, error) {
	if !r.flavor.IsMariaDB() {
		executed, err := tailer.Position(ctx, r.monitor)
		if err != nil {
			return false, err
		}
		committed, err := r.hasApplied(ctx, r.source, executed, maxCommitWait)
		return !committed, err
	}
	// A MariaDB position names only the last transaction, which hides an earlier local write. The
	// binlog state has the last one of each server, and includes those that are not visible yet.
	onReplica, err := r.binlogState(ctx, r.monitor)
	if err != nil {
		return false, err
	}
	onSource, err := r.binlogState(ctx, r.source)
	if err != nil {
		return false, err
	}
	return !gtid.StateContains(onSource, onReplica), nil
}

func (r *replicaSession) binlogState(ctx context.Context, conn *client.Conn) ([]gtid.Triple, error) {
	_, rows, err := conn.QueryAll(ctx, r.flavor.BinlogStateQuery())
	if err != nil {
		return nil, fmt.Errorf("read the binlog state: %w", err)
	}
	return gtid.ParseTriples(rows[0][0].String())
}

// compareDefinitions returns an error if a table was altered on only one of the two servers, as in
// a rolling schema change. With another collation of its key, for example, a chunk from each server
// could leave a gap between them. Secondary indexes may differ.
func (r *replicaSession) compareDefinitions(ctx context.Context, tables []Table) error {
	byDatabase := map[string][]string{}
	for _, t := range tables {
		byDatabase[t.Database] = append(byDatabase[t.Database], t.Name)
	}
	conn, err := r.dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	for database, names := range byDatabase {
		if err := r.compareDatabase(ctx, conn, database, names); err != nil {
			return err
		}
	}
	return nil
}

// compareDatabase is compareDefinitions for the named tables of one database. conn is a session on
// the replica.
func (r *replicaSession) compareDatabase(
	ctx context.Context, conn *client.Conn, database string, names []string,
) error {
	onReplica, err := tabledef.Load(ctx, conn, database, names)
	if err != nil {
		return err
	}
	// The definitions in tables will not do, because they may come from a target.
	onSource, err := tabledef.Load(ctx, r.source, database, names)
	if err != nil {
		return fmt.Errorf("read the primary's tables: %w", err)
	}
	for _, t := range onSource {
		i, found := slices.BinarySearchFunc(onReplica, t.Name, func(o *move.Table, name string) int {
			return strings.Compare(o.Name, name)
		})
		if !found || !t.SameSchema(onReplica[i]) || t.KeyDigest() != onReplica[i].KeyDigest() {
			return fmt.Errorf("its table %s has other columns or another key than the primary's", t.Name)
		}
	}
	return nil
}

// supervise runs read, and cancels it if the replica stops responding. A read has no time limit of
// its own, because it may have to scan a whole table.
func (r *replicaSession) supervise(ctx context.Context, read func(ctx context.Context) error) error {
	readCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	pinged := make(chan error, 1)
	go func() {
		var err error
		for err == nil && retry.Sleep(readCtx, pingInterval) == nil {
			// The end of the read must not cancel a ping, which would close the session.
			pingCtx, stop := context.WithTimeout(ctx, replicaTimeout)
			if err = r.monitor.Ping(pingCtx); err != nil {
				err = fmt.Errorf("it does not respond: %w", err)
			}
			stop()
		}
		cancel()
		pinged <- err
	}()
	err := read(readCtx)
	cancel()
	return cmp.Or(<-pinged, err)
}
