// Package archiver uploads a primary's binlog to backup storage every two seconds, and purges a
// server's binlogs only after they are archived. It uploads whole transactions, and only those that
// are visible on the server, which under semi-sync means acknowledged by a replica.
package archiver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sort"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// flushInterval is how long a transaction waits for others before it is uploaded.
	flushInterval = 2 * time.Second
	// pollInterval is how often the role is checked, and how often an idle server sends a
	// heartbeat.
	pollInterval = 100 * time.Millisecond
	// readerID is the server_id of the binlog reader. It is above those of row streams.
	readerID = 4_290_000_001
	// maxOriginAge is the age up to which a shard's log is archived from its first transaction.
	maxOriginAge = 24 * time.Hour
	// setupTimeout bounds finding the end of the archive.
	setupTimeout = 5 * time.Minute
)

// Config configures an Archiver.
type Config struct {
	// Archive returns the cluster's archive, or an error until the cluster's ID is known.
	Archive func() (backup.Archive, error)
	// Shard returns the shard record, which may be nil, and whether this server is its writable
	// primary.
	Shard func() (rec *topov1.Shard, primary bool)
	// Dial opens an administrative connection to the local server.
	Dial func(ctx context.Context) (*client.Conn, error)
	// Acks holds back visible commits that a failover would lose.
	Acks *tailer.AckCheck
	// DB is the agent's pool of such connections.
	DB *dba.DB
	// Retention is the minimum age of binlogs at a purge; 0 keeps them.
	Retention time.Duration
	Log       *slog.Logger
}

// Archiver archives one server's binlog. It is safe for concurrent use.
type Archiver struct {
	cfg  Config
	idle idleState

	mu sync.Mutex
	// since is when the server became primary, or zero. head is the newest known segment.
	since time.Time
	head  backup.SegmentRef
	// archived is the position after head.
	archived gtid.Position
	err      error
	// hurry is the number of callers that wait in Flush.
	hurry int
}

// New returns an Archiver. Call Run to start it.
func New(cfg Config) *Archiver { return &Archiver{cfg: cfg} }

func (a *Archiver) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
}

// Lag returns the age of the newest archived commit. ok is false unless the server is primary.
func (a *Archiver) Lag() (lag time.Duration, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.head.Time == 0 {
		return time.Since(a.since), !a.since.IsZero()
	}
	reached := max(a.head.Time, a.idle.lastReported())
	return max(0, time.Since(time.UnixMicro(reached))), !a.since.IsZero()
}

// Report fills in the status, apart from its URL.
func (a *Archiver) Report(s *tabletv1.ArchiveStatus) {
	if lag, ok := a.Lag(); ok {
		s.Lag = durationpb.New(lag)
	}
	a.update(func() {
		s.Error = new("")
		if a.err != nil {
			s.Error = new(a.err.Error())
		}
		if a.head.Run.Chain != 0 {
			s.Chain = new(a.head.Run.Chain)
		}
	})
}

// Flush waits until the commits so far are archived. It returns at once if the server is not
// primary or archiving fails.
func (a *Archiver) Flush(ctx context.Context) error {
	if _, primary := a.cfg.Shard(); !primary {
		return nil
	}
	conn, err := a.cfg.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	target, err := tailer.Position(ctx, conn)
	if err != nil {
		return err
	}
	a.update(func() { a.hurry++ })
	defer a.update(func() { a.hurry-- })
	return retry.Poll(ctx, pollInterval/5, func() (done bool, err error) {
		a.update(func() { done, err = backup.Covers(a.archived, target), a.err })
		return done, err
	})
}

// Run archives while the server is primary, and purges on every server, until ctx is done.
func (a *Archiver) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { a.purgeLoop(ctx) })
	wg.Go(func() { a.compactLoop(ctx) })
	backoff := retry.Backoff{Min: pollInterval, Max: flushInterval}
	failures := 0
	// unreadable is a position from which this server cannot continue.
	var unreadable gtid.Position
	for retry.Sleep(ctx, backoff.Delay(failures+1)) == nil {
		shard, primary := a.cfg.Shard()
		if !primary {
			a.update(func() {
				a.since = time.Time{}
				a.head = backup.SegmentRef{}
				a.archived = gtid.Position{}
				a.err = nil
			})
			failures = 0
			unreadable = gtid.Position{}
			continue
		}
		a.update(func() {
			if a.since.IsZero() {
				a.since = time.Now()
			}
		})
		reached, err := a.session(ctx, shard, unreadable)
		switch {
		case ctx.Err() != nil, errors.Is(err, errDemoted):
		case errors.Is(err, dump.ErrPurged), errors.Is(err, dump.ErrDiverged), errors.Is(err, errIncident):
			unreadable = reached
			failures++
			if !reached.Empty() {
				a.cfg.Log.Error("archive_interrupted", "position", reached.String(), "error", err,
					"effect", "later times are restorable only after the next backup")
			}
		default:
			failures++
			a.fail(err)
		}
	}
}

// fail records an error and logs it when it changes.
func (a *Archiver) fail(err error) {
	a.update(func() {
		if a.err == nil || a.err.Error() != err.Error() {
			a.cfg.Log.Warn("archive_failing", "error", err)
		}
		a.err = err
	})
}

// errDemoted ends a session.
var errDemoted = errors.New("the server is no longer primary in this term")

// session archives as one run until an error occurs. It returns the archived position.
func (a *Archiver) session(
	ctx context.Context, shard *topov1.Shard, unreadable gtid.Position,
) (reached gtid.Position, _ error) {
	archive, err := a.cfg.Archive()
	if err != nil {
		return reached, err
	}
	setup, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	if err := archive.Repo.Check(setup); err != nil {
		return reached, err
	}
	conn, err := a.cfg.Dial(setup)
	if err != nil {
		return reached, err
	}
	defer conn.Close()
	u := &uploader{archiver: a, log: archive.Log(backup.RefOf(shard)), conn: conn, snapshots: tailer.NewSnapshots(conn)}
	if err := u.resume(setup, shard, unreadable); err != nil {
		return reached, fmt.Errorf("find the end of the archive: %w", err)
	}
	source, err := a.cfg.Dial(setup)
	if err != nil {
		return reached, err
	}
	group, ctx := errgroup.WithContext(ctx)
	stream, err := dump.Open(ctx, source,
		dump.Config{From: u.position, ServerID: readerID, Heartbeat: pollInterval, KeepPartial: true})
	if err != nil {
		return u.position, err
	}
	defer stream.Close()
	batches := make(chan *batch, 1)
	r := &reader{stream: stream, out: batches, heartbeat: u.next.Time, idle: &a.idle, bulkShare: bulkShare(shard)}
	r.keys = tailer.NewKeyring(ctx, a.cfg.Dial, stream.Coordinates)
	r.urgent = func() (urgent bool) {
		a.update(func() { urgent = a.hurry > 0 })
		return urgent
	}
	a.idle.wake()
	defer a.idle.update(func() {
		a.idle.unstored = 0
		a.idle.heldUntil = 0
	})
	group.Go(func() error { return r.run(ctx) })
	group.Go(func() error { return u.run(ctx, batches) })
	group.Go(func() error {
		return retry.Poll(ctx, pollInterval, func() (bool, error) {
			// A fenced primary goes on until its term ends, so that a failed reparent costs
			// nothing.
			if now, _ := a.cfg.Shard(); now.GetTerm() != shard.GetTerm() ||
				!backup.SameShard(backup.RefOf(now), u.log.Shard) {
				return false, errDemoted
			}
			return false, nil
		})
	})
	err = group.Wait()
	return u.position, err
}

// resume chooses the run and the position with which to continue the shard's log.
func (u *uploader) resume(ctx context.Context, shard *topov1.Shard, unreadable gtid.Position) error {
	head, exists, err := u.log.Head(ctx)
	if err != nil {
		return err
	}
	if head.Run.Term > shard.GetTerm() {
		return fmt.Errorf("the archive has term %d, which is newer than this primary's term %d",
			head.Run.Term, shard.GetTerm())
	}
	run := backup.Run{Term: shard.GetTerm(), ID: max(time.Now().UnixMicro(), head.Run.ID+1)}
	if exists {
		last, position, err := u.lastShared(ctx, head)
		if err != nil {
			return err
		}
		// Continue the chain, unless an earlier session could not read the binlog from there.
		if position.Known() && gtid.Compare(position, unreadable) != gtid.Equal {
			run.Chain, run.Parent, run.Fork = last.Run.Chain, last.Run.ID, last != head
			u.next = backup.SegmentRef{Run: run, Seq: last.Seq + 1, Time: last.Time}
			u.position = position
			u.archiver.update(func() { u.archiver.head, u.archiver.archived = last, position })
			return nil
		}
	}
	// A new chain has a gap before it, and is restorable only from a later backup.
	run.Chain = run.ID
	u.next = backup.SegmentRef{Run: run}
	if !exists && !unreadable.Known() && time.Since(shard.GetCreatedAt().AsTime()) < maxOriginAge {
		// A server that has its first binlog needs no base backup. Any other fails with ErrPurged.
		u.next.Origin = true
		u.position, err = backup.ParsePosition(u.flavor(), "")
		return err
	}
	u.position, err = tailer.Position(ctx, u.conn)
	return err
}

// lastShared returns the newest segment whose transactions the server has, and the position after
// it. That is head unless a failover lost commits. The position is unknown if there is none.
func (u *uploader) lastShared(
	ctx context.Context, head backup.SegmentRef,
) (last backup.SegmentRef, position gtid.Position, err error) {
	has, err := u.history(ctx)
	if err != nil {
		return last, position, err
	}
	var outage error
	end := func(ref backup.SegmentRef) gtid.Position {
		s, err := u.log.Read(ctx, ref)
		if storage.IsUnavailable(err) {
			outage = err
		}
		if p, parseErr := backup.ParsePosition(s.GetFlavor(), s.GetTo()); err == nil && parseErr == nil && has(p) {
			return p
		}
		return gtid.Position{} // a damaged segment is archived again too
	}
	if position = end(head); position.Known() || outage != nil {
		return head, position, outage
	}
	chains, err := u.log.Chains(ctx)
	if err != nil || len(chains) == 0 {
		return last, position, err
	}
	n := 0 // the entries that the server has completely
	tail, err := u.log.Unpack(ctx, chains[len(chains)-1].Tail(), func(c backup.Chain) backup.Chain {
		n = sort.Search(len(c), func(i int) bool { return !end(c[i]).Known() })
		return c[n:min(n+1, len(c))]
	})
	if storage.IsUnavailable(err) {
		return last, position, err
	}
	if err == nil && n > 0 {
		last = tail[n-1]
		position = end(tail[n-1])
	}
	u.archiver.cfg.Log.Warn("archive_diverged", "shared", position.String(),
		"effect", "the archive keeps the transactions that this primary lacks as a separate branch")
	return last, position, outage
}

// history returns a function that reports whether the server has the transactions of a position.
func (u *uploader) history(ctx context.Context) (func(gtid.Position) bool, error) {
	if !u.conn.IsMariaDB() {
		executed, err := tailer.Position(ctx, u.conn)
		return func(p gtid.Position) bool { return backup.Covers(executed, p) }, err
	}
	_, rows, err := u.conn.QueryAll(ctx, "SELECT @@GLOBAL.gtid_binlog_state")
	if err != nil {
		return nil, err
	}
	state, err := gtid.ParseTriples(rows[0][0].String())
	return func(p gtid.Position) bool { return inBinlogState(state, p) }, err
}

// inBinlogState reports whether a MariaDB server with this gtid_binlog_state has the transactions
// of a position.
func inBinlogState(state []gtid.Triple, p gtid.Position) bool {
	domains, ok := p.Domains()
	return ok && gtid.StateContains(state, domains)
}
