package shadow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// coalesceDelay is the pause between batches of changes. Each costs two durable commits.
	coalesceDelay = 20 * time.Millisecond
	// idleInterval is how often an idle stream saves its position and pings its sessions.
	idleInterval = 5 * time.Second
)

var (
	// ErrAltered means that another statement has changed the definition of the table.
	ErrAltered = errors.New("the table was altered during the migration")
	// ErrDiffers means that verification failed.
	ErrDiffers = errors.New("a row differs from its copy although it was copied again")
	// errRestarted ends a run that has saved a new starting position.
	errRestarted = errors.New("the binlog was purged, so the copy starts again")
)

// IsPermanent reports whether a stream will fail with err again unless the data changes.
func IsPermanent(err error) bool {
	if errcode.Has(err, errcode.RowDoesNotFit) || errcode.Has(err, errcode.NotOnline) {
		return true
	}
	if e, ok := errors.AsType[*rewordedError](err); ok && e.bare {
		return true
	}
	// A row that really does not fit is reported as RowDoesNotFit. Other data errors can come from
	// rows that were changing.
	if applier.IsRejection(err) && !isDataError(err) {
		return true
	}
	return slices.ContainsFunc([]error{
		ErrAltered, ErrDiffers, tabledef.ErrNoTable, applier.ErrNoStream, tailer.ErrPrepared,
		tailer.ErrUnknownSavepoint, dump.ErrPurged, dump.ErrDiverged, event.ErrFormat,
	}, func(e error) bool { return errors.Is(err, e) })
}

// Config configures Run.
type Config struct {
	Change
	// Shard is the name of the server's shard.
	Shard string
	// Servers builds the deferred indexes.
	Servers deferred.Shard
	// Dial opens a session that is subject to read_only and initialized with move.SessionSQL.
	// Sessions is the number to use, at least 1.
	Dial     func(ctx context.Context) (*client.Conn, error)
	Sessions int
	// DialBinlog, ServerID, Hub and RolledBack are passed to tailer.Config.
	DialBinlog func(ctx context.Context) (*client.Conn, error)
	ServerID   uint32
	Hub        *dump.Hub
	RolledBack []tailer.RolledBackRange
	// ScoutServerID is the ServerID of a second reader, which some streams need.
	ScoutServerID uint32
	// CheckAllowed is called after the stream is acquired and before its first write.
	CheckAllowed func(ctx context.Context) error
	// Throttle is called between chunks and may block. OnProgress is called after each advance.
	Throttle   func(ctx context.Context) error
	OnProgress func(Progress)
}

// stream holds the state of one call to runOnce.
type stream struct {
	Config
	// conn is the first of conns. The others only process chunks.
	conn     *client.Conn
	conns    []*client.Conn
	epoch    uint64
	progress Progress
	// plan is nil in standby.
	plan     *plan
	parents  []*parent
	ancestry ancestry
	tailer   *tailer.Tailer[[]entry]
	tracker  *tailer.Tracker
	sizer    *chunk.Sizer
	// scout is nil unless the target has values of its own.
	scout *scout
	// hasStagingTable is true once the generation's staging table exists.
	hasStagingTable bool
	// suspects holds differing rows by key. A change to a row removes it.
	suspects map[string]move.Key
	// unsaved is true if the position has passed transactions of other sessions since savedAt.
	unsaved bool
	savedAt time.Time
}

// Run copies the table, verifies the copy and keeps it current until ctx is done or an error
// occurs. It resumes from the saved progress.
func Run(ctx context.Context, cfg Config) error {
	for {
		if err := runOnce(ctx, cfg); !errors.Is(err, errPhaseEnded) {
			return err
		}
	}
}

func runOnce(ctx context.Context, cfg Config) error {
	s := &stream{Config: cfg}
	defer s.ancestry.close()
	defer func() {
		for _, conn := range s.allConns() {
			_ = conn.Close() // uncommitted work is redone
		}
	}()
	from, err := s.acquire(ctx)
	if err != nil {
		return err
	}
	s.tracker = tailer.NewTracker(from)
	if err := s.prepare(ctx); err != nil {
		return err
	}
	if s.progress.Phase == Index {
		return s.buildIndexes(ctx)
	}
	err = s.follow(ctx, from)
	switch {
	case errors.Is(err, dump.ErrPurged):
		return s.restartAfterPurge(ctx, err)
	case s.GetPlain() && errcode.Has(err, errcode.RowDoesNotFit):
		return s.plan.asPlain(ctx, s.conn, s.Change, err)
	}
	return err
}

// allConns returns the sessions of the stream and of its scout.
func (s *stream) allConns() []*client.Conn {
	if s.scout == nil {
		return s.conns
	}
	return append(slices.Clone(s.conns), s.scout.conn)
}

// acquire fences earlier runs and reads the saved state.
func (s *stream) acquire(ctx context.Context) (from gtid.Position, err error) {
	for range s.Sessions {
		conn, err := s.Dial(ctx)
		if err != nil {
			return from, err
		}
		s.conns = append(s.conns, conn)
	}
	s.conn = s.conns[0]
	if s.epoch, err = applier.CurrentEpoch(ctx, s.conn, s.StreamID()); err != nil {
		return from, err
	}
	s.epoch++
	_, position, progress, err := applier.Acquire(ctx, s.conn, s.StreamID(), s.epoch)
	if err == nil {
		s.progress, err = parseProgress(progress)
	}
	if err == nil {
		err = s.CheckAllowed(ctx)
	}
	if err != nil {
		return from, err
	}
	if s.conn.IsMariaDB() {
		return gtid.Parse(gtid.MariaDB, position)
	}
	return gtid.Parse(gtid.MySQL, position)
}

// prepare applies a new request to the progress, and initializes the sessions.
func (s *stream) prepare(ctx context.Context) (err error) {
	switch p := &s.progress; {
	// An instant change keeps no copy of the table, so a revert must first fill one.
	case p.Phase == Standby && s.GetGeneration() > 1 && s.GetRequest() > p.Request:
		p.enter(Copy)
	case p.Phase == Copy, p.Phase == Index: // these lead to a verification
	case p.Phase != Standby && s.GetVerifyRequest() > p.Request:
		p.enter(Verify)
	}
	if s.progress.Phase == Standby {
		return nil
	}
	if err := s.prepareStaging(ctx); err != nil {
		return err
	}
	if s.plan, err = loadPlan(ctx, s.conn, s.Change); err != nil {
		return err
	}
	if err := s.plan.follow(); err != nil {
		return err
	}
	if s.parents, err = loadParents(ctx, s.conn, s.plan); err != nil {
		return err
	}
	if err := s.prepareAncestry(ctx); err != nil {
		return err
	}
	statements := s.plan.createKeptSQL()
	if _, columns := s.plan.converted(); len(columns) > 0 {
		statements = append(statements, s.plan.createTemporarySQL(convertedTable, "t", columns))
	}
	// The shards generate values at the same time, so each takes every nth one.
	if s.GetNumbering() == migrationv1.Numbering_NUMBERING_DISTINCT && s.Forward() {
		statements = append(statements, fmt.Sprintf("SET auto_increment_increment = %d, auto_increment_offset = %d",
			len(s.GetShards()), slices.Index(s.GetShards(), s.Shard)+1))
	}
	if s.plan.keep {
		conn, err := s.Dial(ctx)
		if err != nil {
			return err
		}
		s.scout = &scout{conn: conn}
	}
	for _, conn := range s.allConns() {
		if err := conn.ExecAll(ctx, append(statements, s.plan.sessionSQL(s.Change)...)...); err != nil {
			return fmt.Errorf("initialize a session: %w", err)
		}
		if err := s.plan.fillClockTable(ctx, conn, s.Change); err != nil {
			return fmt.Errorf("evaluate the defaults of the new columns: %w", err)
		}
	}
	return nil
}

// follow alternates between chunks and the changes in the binlog.
func (s *stream) follow(ctx context.Context, from gtid.Position) (err error) {
	if s.tailer, err = s.openTailer(ctx, from, s.ServerID); err != nil {
		return err
	}
	defer s.tailer.Close()
	if err := s.renewSnapshot(ctx, true); err != nil {
		return err
	}
	if s.scout != nil {
		if s.scout.tailer, err = s.openTailer(ctx, from, s.ScoutServerID); err != nil {
			return err
		}
		defer s.scout.tailer.Close()
	}
	if err = s.lookAhead(ctx); errors.Is(err, errDeparture) {
		err = s.applyBacklog(ctx, from)
	}
	if err != nil {
		return err
	}
	if err := s.tailer.CatchUp(ctx, s.applyAndSave); err != nil {
		return err
	}
	s.progress.Request = s.GetRequest()
	for err = s.save(ctx); err == nil; {
		switch s.progress.Phase {
		case Ready, Standby:
			err = s.awaitChanges(ctx)
		case Index:
			err = errPhaseEnded
		default:
			err = s.step(ctx)
		}
	}
	return err
}

// step processes one chunk per session and the changes that have arrived meanwhile.
func (s *stream) step(ctx context.Context) error {
	if err := s.Throttle(ctx); err != nil {
		return err
	}
	// The stream's own rows fill much of the read-ahead buffer, so one read may not empty it.
	for more, reads := true, 0; more && reads < 4; reads++ {
		s.tailer.Wake()
		n, err := s.applyNext(ctx)
		more = n > 0
		if err != nil {
			return err
		}
	}
	work := s.verifyChunks
	switch s.progress.Phase {
	case Copy:
		work = s.copyChunks
	case Stage:
		work = s.stageChunk
	}
	if err := work(ctx); err != nil {
		return err
	}
	s.stageIfNeeded()
	return s.save(ctx)
}

// awaitChanges waits for changes and applies them.
func (s *stream) awaitChanges(ctx context.Context) error {
	timer := time.AfterFunc(idleInterval, s.tailer.Wake)
	defer timer.Stop()
	if _, err := s.applyNext(ctx); err != nil {
		return err
	}
	if time.Since(s.savedAt) >= idleInterval {
		s.savedAt = time.Now()
		for _, conn := range s.allConns() {
			if err := conn.Ping(ctx); err != nil {
				return err
			}
		}
		if s.unsaved {
			return s.save(ctx)
		}
	}
	return retry.Sleep(ctx, coalesceDelay)
}

// applyAndSave is one step of catching up, which can take long enough to be worth saving.
func (s *stream) applyAndSave(ctx context.Context) error {
	if _, err := s.applyNext(ctx); err != nil || time.Since(s.savedAt) < idleInterval {
		return err
	}
	return s.save(ctx)
}

// applyNext applies the available transactions and returns their number.
func (s *stream) applyNext(ctx context.Context) (int, error) {
	b := newBatch()
	txns, err := s.collectNext(ctx, b)
	switch {
	case err != nil:
	// The binlog only tells which rows have changed. Their current values come from the table, so
	// that the server converts them.
	case len(b.keys) > 0:
		err = s.recopy(ctx, b.keys, s.copied(), b.lineage.vacated)
	// Otherwise the scout would fall behind while only other tables change.
	case len(txns) > 0:
		err = s.lookAhead(ctx)
	}
	if err != nil {
		return 0, err
	}
	s.progress.PendingXA = advance(s.tracker, s.progress.PendingXA, txns)
	if s.ancestry.isOutdated {
		return 0, cmp.Or(s.save(ctx), errAncestorAltered)
	}
	// A later run would have no snapshot for these deletes, and would search the whole target.
	if b.cascades {
		if err := s.save(ctx); err != nil {
			return 0, err
		}
	}
	return len(txns), s.answerDrains(ctx, b.drains)
}

// advance adds transactions to a position, and returns the pending XA transactions after them.
func advance(position *tailer.Tracker, pending tailer.PendingXA, txns []tailer.Txn[[]entry]) tailer.PendingXA {
	for _, txn := range txns {
		// The position must not include a transaction whose last part is still to come.
		if !txn.More {
			position.Add(txn.ID)
			pending = txn.PendingXA
		}
	}
	return pending
}

// answerDrains gives the next generation's stream row its starting position. See Cutover.Drain.
func (s *stream) answerDrains(ctx context.Context, epochs []uint64) error {
	// An incomplete target must not be swapped in. Without an answer, Drain times out.
	if len(epochs) == 0 || s.progress.Phase != Ready && s.progress.Phase != Standby {
		return nil
	}
	position, err := s.tracker.Position()
	if err != nil {
		return err
	}
	next := Progress{Phase: s.progress.Phase, Request: s.GetRequest(), PendingXA: s.progress.PendingXA}
	for _, epoch := range epochs {
		if _, err := s.conn.Exec(ctx,
			move.AdvanceStreamSQL(s.streamID(s.GetGeneration()+1), epoch, position.String(),
				next.encode())); err != nil {
			return err
		}
	}
	return nil
}

// save stores the position and progress. Copying a row is idempotent, so this need not be atomic
// with the rows.
func (s *stream) save(ctx context.Context) error {
	position, err := s.tracker.Position()
	if err != nil {
		return err
	}
	ok, err := s.conn.Exec(ctx, move.AdvanceStreamSQL(s.StreamID(), s.epoch, position.String(), s.progress.encode()))
	if err != nil {
		return fmt.Errorf("save the progress: %w", err)
	}
	if ok.Affected != 1 {
		return applier.ErrSuperseded
	}
	s.unsaved, s.savedAt = false, time.Now()
	s.OnProgress(s.progress)
	return nil
}

// restart empties the target and returns to the copy phase. It saves that first, so that an empty
// target never counts as ready.
func (s *stream) restart(ctx context.Context) error {
	s.progress.enter(Copy)
	s.progress.Staged = false
	clear(s.suspects)
	if err := s.save(ctx); err != nil {
		return err
	}
	_, err := s.conn.Exec(ctx, s.tag()+"TRUNCATE TABLE "+s.qualified(s.Target()))
	return err
}

// restartAfterPurge starts the first copy again if the table's definition is unchanged. Later
// generations cannot tell, and would lose the values of unmapped columns.
func (s *stream) restartAfterPurge(ctx context.Context, cause error) error {
	// The position is read first, so that DDL after the digest is ahead of the stream in the
	// binlog.
	position, err := tailer.Position(ctx, s.conn)
	if err != nil {
		return err
	}
	current, err := Digest(ctx, s.conn, s.Change)
	if err != nil {
		return err
	}
	if current != s.progress.Digest {
		return cause
	}
	if s.progress.Phase != Standby {
		if err := s.restart(ctx); err != nil {
			return err
		}
	}
	s.tracker = tailer.NewTracker(position)
	s.progress.PendingXA = nil
	return cmp.Or(s.save(ctx), errRestarted)
}
