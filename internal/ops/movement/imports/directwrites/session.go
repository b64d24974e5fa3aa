package directwrites

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// roundInterval is how often the end of the binlog, the process list and the import are read.
	roundInterval = time.Second
	// idleSaveInterval is how often a record without a new write is saved.
	idleSaveInterval = 2 * time.Second
	// readInterval is the pause between reads of the binlog, which each query the committed
	// position. busyInterval replaces it after direct writes, which also cost a look at the process
	// list.
	readInterval = 50 * time.Millisecond
	busyInterval = 250 * time.Millisecond
	heartbeat    = 250 * time.Millisecond
	// stallTimeout ends a session that makes no progress, such as one on a hung server.
	stallTimeout = 2 * time.Minute
	// maxUnsettled limits the writes that can still turn out to have followed a switch.
	maxUnsettled = 1000
	// Binlog readers have server IDs in this range, far above those of servers.
	firstReaderID, readerIDCount = 4_200_000_000, 90_000_000
)

var (
	// errRestart ends a session that has not failed.
	errRestart = errors.New("the source or the position has changed")
	errStalled = errors.New("the source has stopped answering")
)

// session reads the binlog of one server until something fails.
type session struct {
	Watcher
	workflow   string
	log        *slog.Logger
	rolledBack []tailer.RolledBackRange

	current *topov1.Import
	// final is the parsed Import.final_position, or unknown.
	final  gtid.Position
	record *reshardv1.DirectWrites
	rev    int64
	// hasNews is true if the record has changed, other than in its position, since savedAt.
	hasNews bool
	savedAt time.Time
	// hasCaughtUp is true once the session has reached the end of the binlog.
	hasCaughtUp bool
	// unsettled has the latest writes that were counted while the source served.
	unsettled []write

	scope   scope
	server  *server
	tailer  *tailer.Tailer[changes]
	tracker *tailer.Tracker
	// partial has the changes in the earlier parts of a large transaction.
	partial changes
	stall   *time.Timer
	// pause precedes the next read.
	pause time.Duration
}

// run always returns an error.
func (s *session) run(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s.stall = time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	defer s.stall.Stop()
	err := s.connectAndFollow(ctx)
	if errors.Is(context.Cause(ctx), errStalled) {
		return errStalled
	}
	return err
}

func (s *session) connectAndFollow(ctx context.Context) (err error) {
	if s.record, s.rev, err = s.Topo.DirectWrites(ctx, s.workflow); err != nil {
		return err
	}
	if s.record == nil {
		s.record = new(reshardv1.DirectWrites)
	}
	if err := s.readImport(ctx); err != nil {
		return err
	}
	source := s.current.GetSource()
	dial := func(ctx context.Context) (*client.Conn, error) {
		return external.DialImporter(ctx, source, s.Login, client.Config{InitSQL: move.SessionSQL()})
	}
	conn, err := dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	if s.server, err = newServer(ctx, conn, source.GetUser(), s.current.GetDatabases().GetList()); err != nil {
		return err
	}
	s.scope = s.server.scope
	if s.record.Position == nil {
		if err := s.startAtEnd(ctx, conn); err != nil {
			return err
		}
	}
	err = s.follow(ctx, dial)
	cannotPass := slices.ContainsFunc([]error{
		dump.ErrPurged, dump.ErrDiverged, gtid.ErrSyntax, tailer.ErrPrepared, tailer.ErrUnknownSavepoint,
		event.ErrPartial, event.ErrFormat,
	}, func(cause error) bool { return errors.Is(err, cause) })
	if !cannotPass {
		return err
	}
	s.log.Warn("skipping a part of the source's binlog, which may have direct writes", "error", err)
	s.record.GapAt = timestamppb.Now()
	if err := s.startAtEnd(ctx, conn); err != nil {
		return err
	}
	return errRestart
}

// startAtEnd saves the source's current position.
func (s *session) startAtEnd(ctx context.Context, conn *client.Conn) error {
	position, err := tailer.Position(ctx, conn)
	if err != nil {
		return err
	}
	s.tracker = tailer.NewTracker(position)
	return s.save(ctx)
}

// follow reads the binlog from the record's position. It always returns an error.
func (s *session) follow(ctx context.Context, dial func(context.Context) (*client.Conn, error)) error {
	from, err := gtid.Parse(flavorOf(s.current), s.record.GetPosition())
	if err != nil {
		return err
	}
	// MySQL would serve a reader that has the transactions of a server that it does not know.
	now, err := tailer.Position(ctx, s.server.conn)
	if err != nil {
		return err
	}
	if now.Contains(from).IsFalse() {
		return dump.ErrDiverged
	}
	s.tracker = tailer.NewTracker(from)
	s.tailer, err = tailer.Open(ctx, tailer.Config[changes]{
		Dial: dial, From: from, ServerID: firstReaderID + rand.Uint32N(readerIDCount), Heartbeat: heartbeat,
		Decode: s.scope.addRows, Annotate: annotate, RolledBack: s.rolledBack,
	})
	if err != nil {
		return err
	}
	defer s.tailer.Close()
	for {
		if err := s.round(ctx); err != nil {
			return err
		}
	}
}

// round reads up to the end of the binlog, and then goes on for roundInterval.
func (s *session) round(ctx context.Context) error {
	began := time.Now()
	// The record must not claim to cover a source that was replaced before this moment.
	if err := s.readImport(ctx); err != nil {
		return err
	}
	// A client may have disconnected by the time that its next write is read.
	if err := s.server.readThreads(ctx); err != nil {
		return err
	}
	if err := s.tailer.CatchUp(ctx, s.read); err != nil {
		return err
	}
	s.record.ReadAt = timestamppb.New(began)
	s.hasNews = s.hasNews || !s.hasCaughtUp
	s.hasCaughtUp = true
	if s.hasNews || time.Since(s.savedAt) >= idleSaveInterval {
		if err := s.save(ctx); err != nil {
			return err
		}
	}
	next := time.Now().Add(roundInterval)
	wake := time.AfterFunc(roundInterval, s.tailer.Wake)
	defer wake.Stop()
	for time.Now().Before(next) {
		if err := s.read(ctx); err != nil {
			return err
		}
	}
	return nil
}

// read waits for transactions and counts the direct ones.
func (s *session) read(ctx context.Context) error {
	if err := retry.Sleep(ctx, s.pause); err != nil {
		return err
	}
	s.pause = readInterval
	txns, err := s.tailer.Next(ctx)
	if err != nil {
		return err
	}
	s.stall.Reset(stallTimeout)
	// Both are read after the transactions, so they know each thread that is still there, and a
	// reversal that has allowed the writes.
	refreshServer := sync.OnceValue(func() error { return s.server.refresh(ctx) })
	refreshImport := sync.OnceValue(func() error { return s.readImport(ctx) })
	for _, txn := range txns {
		s.partial = s.partial.merge(txn.Rows)
		if txn.More {
			continue
		}
		changed := s.scope.addStatements(s.partial, txn.Statements)
		s.partial = changes{}
		isOwn := len(changed.tables) == 0 || isMarked(txn.Origin, s.server.conn.IsMariaDB())
		// Any client of the source can set the mark, so the account of its thread overrules it.
		if isOwn && len(changed.tables) > 0 && txn.Origin.Thread != 0 {
			if !s.server.knows(txn.Origin) {
				if err := refreshServer(); err != nil {
					return err
				}
			}
			isOwn = !s.server.isOtherAccount(txn.Origin, txn.Time)
		}
		if !isOwn {
			err := refreshImport()
			if err == nil && !s.server.knows(txn.Origin) {
				err = refreshServer()
			}
			if err != nil {
				return err
			}
			s.pause = busyInterval
			s.count(&txn, changed)
		}
		s.tracker.Add(txn.ID)
	}
	// A long backlog must not be read again after a restart.
	if time.Since(s.savedAt) >= 2*idleSaveInterval {
		return s.save(ctx)
	}
	return nil
}

// count adds a transaction without the mark to the record, unless a gateway has made it after all.
func (s *session) count(txn *tailer.Txn[changes], changed changes) {
	w, isDirect := s.server.attribute(txn.Origin, txn.Time, changed)
	if !isDirect {
		return
	}
	w.id = txn.ID
	// The binlog has the second in which a statement began. It ended after the previous round.
	if readAt := s.record.GetReadAt().AsTime(); s.hasCaughtUp && w.at.Before(readAt) {
		w.at = readAt
	}
	afterSwitch := s.final.Known() && !w.id.In(s.final)
	add(s.record, w, afterSwitch)
	s.hasNews = true
	if !s.final.Known() {
		s.unsettled = append(s.unsettled[max(0, len(s.unsettled)+1-maxUnsettled):], w)
	}
}

// readImport reads the import again. It returns errRestart if the source has changed.
func (s *session) readImport(ctx context.Context) error {
	rec, err := s.Topo.Import(ctx, s.workflow)
	if err != nil {
		return err
	}
	if s.current != nil && !proto.Equal(rec.GetSource(), s.current.GetSource()) {
		return errRestart
	}
	s.current = rec
	s.final = gtid.Position{}
	if rec.GetSourceServes() || rec.FinalPosition == nil {
		// A reversal has discarded these writes, so they must not count against the next switch.
		before := len(s.record.GetWriters())
		s.record.Writers = slices.DeleteFunc(s.record.Writers, (*reshardv1.DirectWriter).GetAfterSwitch)
		s.hasNews = s.hasNews || len(s.record.GetWriters()) < before
		return nil
	}
	if s.final, err = gtid.Parse(flavorOf(rec), rec.GetFinalPosition()); err != nil {
		return err
	}
	// A cutover takes the final position a moment before it stores it.
	for _, w := range s.unsettled {
		if !w.id.In(s.final) {
			moveAfterSwitch(s.record, w)
			s.hasNews = true
		}
	}
	s.unsettled = nil
	return nil
}

// save writes the record with the position of the last transaction that it counts.
func (s *session) save(ctx context.Context) error {
	position, err := s.tracker.Position()
	if err != nil {
		return err
	}
	s.record.Position = new(position.String())
	s.record.Error = nil
	rev, err := s.Topo.PutDirectWrites(ctx, s.workflow, s.record, s.rev)
	if err != nil {
		return err
	}
	s.rev = rev
	s.hasNews = false
	s.savedAt = time.Now()
	return nil
}

// reportFailure stores why the binlog is not being read. The next session reads the unsaved part
// again.
func (s *session) reportFailure(ctx context.Context, cause error) {
	text := prose.Clip(prose.OneLine(rowdata.Sealer{}.Seal(cause)), maxErrorText)
	rec, rev, err := s.Topo.DirectWrites(ctx, s.workflow)
	if err == nil && rec.GetError() == text {
		return
	}
	s.log.Warn("cannot look for direct writes to the source", "error", cause)
	if err != nil {
		return
	}
	if rec == nil {
		rec = new(reshardv1.DirectWrites)
	}
	rec.Error = &text
	_, err = s.Topo.PutDirectWrites(ctx, s.workflow, rec, rev)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		s.log.Warn("cannot record the failure", "error", err)
	}
}

func flavorOf(rec *topov1.Import) gtid.Flavor {
	if rec.GetSource().GetFlavor() == gtid.MariaDB.String() {
		return gtid.MariaDB
	}
	return gtid.MySQL
}
