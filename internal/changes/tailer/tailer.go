// Package tailer reads the committed transactions of a server in binlog order, starting at a GTID
// position, or at a file position on MySQL without GTIDs.
//
// The server sends a transaction to binlog readers before it commits and, under semi-sync, before
// any replica has acknowledged it. A consumer that applied such a transaction would diverge
// permanently if a failover lost it. The tailer therefore delivers a transaction only after it is
// visible on the server, and passes Config.Acks.
//
// A tailer uses two connections and changes nothing. The caller supplies the function that decodes
// rows.
package tailer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	// commitPollInterval is how often the committed position is polled while a caller is waiting.
	// One poll takes 0.1 ms on MySQL and 1 ms on MariaDB.
	commitPollInterval = 5 * time.Millisecond
	// heartbeatInterval is how soon an idle server signals the end of its binlog. More waits for
	// this signal.
	heartbeatInterval = 10 * time.Millisecond
	// defaultReadAhead is the default for Config.ReadAhead, in bytes.
	defaultReadAhead = 32 << 20
	// maxSavepoints limits the savepoints carried into the next part of a transaction to about 10
	// MB. Servers do not log RELEASE SAVEPOINT.
	maxSavepoints = 100_000
)

// ErrUnknownSavepoint indicates that a transaction in the binlog rolls back to a savepoint that the
// tailer has no record of.
var ErrUnknownSavepoint = errors.New("cannot replicate a transaction that rolls back to an unknown savepoint")

// RolledBackRange identifies the row events [From, To) that a transaction rolled back. Events are
// counted from 0.
type RolledBackRange struct {
	ID       ID
	From, To int
}

// RollbackError indicates that a large transaction rolled back events that were already delivered.
// Reopen the tailer with Ranges in Config.RolledBack to skip them.
type RollbackError struct{ Ranges []RolledBackRange }

func (*RollbackError) Error() string {
	return "a large transaction in the binlog was fully or partly rolled back; the stream skips those changes when " +
		"it restarts"
}

// Origin is what the binlog tells about the session that made a transaction.
type Origin struct {
	// Server is the ID of the originating server, and Thread the connection ID there. MariaDB
	// before 11.5 logs the latter only with statements, so it may be 0.
	Server, Thread uint32
	// TimeNames is described at event.Query, and SkipsParallel at event.MariaDBGTID.
	TimeNames     uint16
	SkipsParallel bool
}

// Txn is a committed transaction, or a part of one. A tailer that starts at a file position also
// delivers an empty Txn for each new binlog file, so that its consumer's position gets there.
type Txn[T any] struct {
	ID     ID
	Origin Origin
	// More is true if the transaction continues in the next Txn, which has the same ID but
	// for ID.End.
	More bool
	// Time is the commit time, by the clock of the originating server.
	Time time.Time
	// Rows is the result of Config.Decode, or the zero value if it kept no rows.
	Rows T
	// Statements holds DDL and any other statements that are logged as text.
	Statements []Statement
	// PendingXA is the Config.PendingXA with which to resume after this transaction.
	PendingXA PendingXA
	// Size estimates the memory used, in bytes: the raw events plus the sizes that Config.Decode
	// reported.
	Size       int
	savepoints []savepoint[T]
	// end is the binlog file position after the transaction.
	end event.Coordinates
	// open is true if the transaction ends with a COMMIT and not with its first statement.
	open bool
	// altersNothing is described at event.MariaDBGTID.
	altersNothing bool
	// continued is true if earlier parts were already delivered.
	continued bool
	// events counts the row events in all parts. rolledBack lists the events to skip. needsReread
	// is true if some of them were already delivered.
	events      int
	rolledBack  []RolledBackRange
	needsReread bool
	// relevance explains why the outcome of the transaction matters. It is set if any part kept
	// rows or statements. xid is the digest of the XID, as stored in PendingXA. prepared is true if
	// the transaction is known to end with XA PREPARE.
	relevance, xid string
	prepared       bool
}

// End returns the place in the server's binlog after the transaction, or after this part of it.
func (t *Txn[T]) End() event.Coordinates { return t.end }

// savepoint is the state of a transaction at a SAVEPOINT statement.
type savepoint[T any] struct {
	name       string
	rows       T
	statements int
	// events is the transaction's event count at the savepoint. delivered is true if a part with
	// later events was delivered.
	events    int
	delivered bool
}

// Statement is a statement, and the default database of its session.
type Statement struct {
	Database, Text string
	// Note is what Pelorus has said about the statement, or zero. The tailer has verified it, and
	// any comment of Pelorus with which Text starts; see ddlnote.Opened.
	Note ddlnote.Note
	// Session holds the session settings logged with the statement. Its Database and Text are
	// cleared.
	Session event.Query
	MariaDB bool // the flavor of the server
}

// These sql_mode bits are the same in MySQL and MariaDB.
const (
	ansiQuotes         = 1 << 2
	noBackslashEscapes = 1 << 20
	// QuotingModes has the bits of Session.SQLMode that decide how a statement is tokenized.
	QuotingModes = ansiQuotes | noBackslashEscapes
)

// Mode returns the mode in which the server parsed the statement.
func (s Statement) Mode() parse.Mode {
	return parse.Mode{
		MariaDB: s.MariaDB, Version: parse.AnyVersion,
		ANSIQuotes: s.Session.SQLMode&ansiQuotes != 0, NoBackslashEscapes: s.Session.SQLMode&noBackslashEscapes != 0,
	}
}

// Config configures a Tailer.
type Config[T any] struct {
	// Dial opens a connection to the server, as a user who may read its binary log.
	Dial func(ctx context.Context) (*client.Conn, error)
	// From is the position that the caller has already processed. It must be known.
	From gtid.Position
	// StartAt is described at dump.Config.
	StartAt event.Coordinates
	// PendingXA is the Txn.PendingXA of the last transaction in From. Without it, the commit of an
	// XA transaction prepared before From stops the tailer.
	PendingXA PendingXA
	// ServerID must be unique among the readers of the server. See dump.Config.
	ServerID uint32
	// Hub is the server's shared reader from NewHub. If it is nil, the tailer reads the binlog on
	// its own.
	Hub *dump.Hub
	// Heartbeat, if not zero, replaces the default of 10 ms for a tailer without a Hub. A longer
	// one lets an idle server rest, but can delay More by as much.
	Heartbeat time.Duration
	// Linger is described at dump.Config.
	Linger time.Duration
	// Acks holds back visible commits that a failover would lose. It is nil for a consumer that
	// writes to the same server, and so shares their fate.
	Acks *AckCheck
	// Decode adds the rows of an event to the decoded rows of its transaction. It returns the
	// memory added, which must be 0 only if it added no rows. The event is valid only during the
	// call. Decode must leave its first argument intact, because a rollback to a savepoint restores
	// an earlier value. Appending to a slice is safe.
	Decode func(decoded T, rows *event.Rows) (all T, size int, err error)
	// Wanted, if not nil, selects the transactions for which Decode is called.
	Wanted func(ID) bool
	// OnlyDDL is for a consumer that needs no rows. Decode is not called, and XA transactions and
	// rollbacks cause no error, because they cannot concern DDL.
	OnlyDDL bool
	// Annotate, if not nil, receives the text of each statement before its rows, if the server has
	// logged it. keys verifies the markers in the text. The rules of Decode apply.
	Annotate func(decoded T, statement []byte, keys marker.Keyring) T
	// Savepoint, if not nil, receives the name of each savepoint as it is logged, with its quotes.
	// The rules of Annotate apply.
	Savepoint func(decoded T, name string, keys marker.Keyring) T
	// NeedsKeys makes a marker an error if the server has no keys to verify it. Otherwise all its
	// markers count as imitations.
	NeedsKeys bool
	// NextPart, if not nil, returns the value with which a transaction continues after one of its
	// parts. A part can end within a statement.
	NextPart func(part T) T
	// ReadAhead limits the memory of undelivered transactions, as measured by Txn.Size. Zero means
	// 32 MB. A larger transaction is delivered in parts of about this size.
	ReadAhead int
	// RolledBack lists the events to skip (see RollbackError). The ranges must come from the binlog
	// of the same server.
	RolledBack []RolledBackRange
}

// Tailer reads committed transactions. It is not safe for concurrent use.
type Tailer[T any] struct {
	cfg      Config[T]
	cancel   context.CancelFunc
	done     sync.WaitGroup
	pollConn *client.Conn
	// snapshots uses pollConn, on MariaDB.
	snapshots *Snapshots
	// files is set if the tailer has started at a file position.
	files *dump.Files
	// committed (MySQL's GTIDs) and committedMark (otherwise) hold the server's committed position
	// at the last poll.
	committed     gtid.Position
	committedMark event.Coordinates
	// inTxn is true if the last delivered Txn is continued by another.
	inTxn bool

	mu          sync.Mutex
	changed     *sync.Cond
	queue       []Txn[T]
	queuedBytes int
	// readMark is the position up to which the binlog was read. All earlier transactions are queued
	// or delivered.
	readMark event.Coordinates
	woken    bool
	// stopAt is set by StopAt, and stopOutside by StopOutside.
	stopAt      *event.Coordinates
	stopOutside gtid.Position
	err         error
}

// NewHub creates a reader that all tailers of a server can share, so that the server sends its
// binlog once. See dump.HubConfig for the arguments.
func NewHub(dial func(context.Context) (*client.Conn, error), serverID func() uint32) *dump.Hub {
	return dump.NewHub(dump.HubConfig{Dial: dial, ServerID: serverID, Heartbeat: heartbeatInterval})
}

// Open starts a Tailer. The caller must close it.
func Open[T any](ctx context.Context, cfg Config[T]) (*Tailer[T], error) {
	if cfg.ReadAhead == 0 {
		cfg.ReadAhead = defaultReadAhead
	}
	// A connection that streams the binlog cannot run queries, so polling needs another.
	pollConn, err := cfg.Dial(ctx)
	if err != nil {
		return nil, err
	}
	var files *dump.Files
	if dump.IsFilePosition(cfg.From) {
		if files, _, err = dump.ReadFiles(ctx, pollConn); err != nil {
			pollConn.Close()
			return nil, err
		}
	}
	conn, err := cfg.Dial(ctx)
	if err != nil {
		pollConn.Close()
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	stream, err := dump.Open(ctx, conn, dump.Config{
		From: cfg.From, ServerID: cfg.ServerID, Heartbeat: cmp.Or(cfg.Heartbeat, heartbeatInterval), Hub: cfg.Hub,
		StartAt: cfg.StartAt, Linger: cfg.Linger,
	})
	if err != nil {
		cancel()
		pollConn.Close()
		return nil, err
	}
	tl := &Tailer[T]{cfg: cfg, cancel: cancel, pollConn: pollConn, snapshots: NewSnapshots(pollConn), files: files}
	tl.changed = sync.NewCond(&tl.mu)
	tl.done.Go(func() {
		defer stream.Close()
		keys := NewKeyring(ctx, cfg.Dial, stream.Coordinates)
		keys.needsKeys = cfg.NeedsKeys
		tl.fail(tl.run(stream, keys))
	})
	// A condition variable cannot wait for a context, so this wakes the waiters when it ends.
	tl.done.Go(func() {
		<-ctx.Done()
		tl.fail(ctx.Err())
	})
	return tl, nil
}

// Close stops the tailer and closes its connections.
func (tl *Tailer[T]) Close() {
	tl.cancel()
	tl.done.Wait()
	tl.pollConn.Close()
}

func (tl *Tailer[T]) fail(err error) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	if tl.err == nil {
		tl.err = err
	}
	tl.changed.Broadcast()
}

// StopAt pauses the delivery of transactions after end, until it is called with nil. Call Next only
// while More reports transactions up to end.
func (tl *Tailer[T]) StopAt(end *event.Coordinates) { tl.stopAt = end }

// StopOutside is like StopAt, but pauses at the first transaction that p does not contain. More
// does not report that transaction. An unknown position ends the pause.
func (tl *Tailer[T]) StopOutside(p gtid.Position) { tl.stopOutside = p }

func (tl *Tailer[T]) isOutside(t *Txn[T]) bool {
	return tl.stopOutside.Known() && !t.ID.In(tl.stopOutside)
}

// Wake causes the current or next call of Next to return even if no transaction is available.
func (tl *Tailer[T]) Wake() {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	tl.woken = true
	tl.changed.Broadcast()
}

// Next waits for committed transactions and returns at least one, unless Wake was called. After an
// error the tailer can only be closed. The error wraps ErrPrepared or an error from package dump,
// Config.Decode or ctx.
func (tl *Tailer[T]) Next(ctx context.Context) ([]Txn[T], error) {
	stop := context.AfterFunc(ctx, func() { tl.fail(ctx.Err()) })
	defer stop()
	for {
		if ready, err := tl.waitForOne(); err != nil || !ready {
			return nil, err
		}
		if out := tl.takeCommitted(); len(out) > 0 {
			return out, nil
		}
		// The server sends a transaction before it commits, so the last poll may predate the
		// commit.
		if err := tl.pollCommitted(ctx); err != nil {
			return nil, fmt.Errorf("read committed position: %w", err)
		}
		if out := tl.takeCommitted(); len(out) > 0 {
			return out, nil
		}
		if err := retry.Sleep(ctx, commitPollInterval); err != nil {
			return nil, err
		}
	}
}

// End returns the current end of the server's binlog. All visible transactions precede it.
func (tl *Tailer[T]) End(ctx context.Context) (event.Coordinates, error) {
	return dump.End(ctx, tl.pollConn)
}

// More reports whether there are undelivered transactions up to end. It blocks until that is known.
// See Next for errors.
func (tl *Tailer[T]) More(ctx context.Context, end event.Coordinates) (bool, error) {
	stop := context.AfterFunc(ctx, func() { tl.fail(ctx.Err()) })
	defer stop()
	tl.mu.Lock()
	defer tl.mu.Unlock()
	for tl.readMark.Before(end) && len(tl.queue) == 0 && tl.err == nil {
		tl.changed.Wait()
	}
	if len(tl.queue) > 0 { // deliver queued transactions before an error
		return !end.Before(tl.queue[0].end) && !tl.isOutside(&tl.queue[0]), nil
	}
	return false, tl.err
}

// CatchUp calls consume until all transactions up to the current end of the binlog are delivered.
// Each call of consume must call Next. CatchUp stops at the first error.
func (tl *Tailer[T]) CatchUp(ctx context.Context, consume func(context.Context) error) error {
	end, err := tl.End(ctx)
	if err != nil {
		return err
	}
	return tl.CatchUpTo(ctx, end, consume)
}

// CatchUpTo is like CatchUp for a given end. It never stops between the parts of a transaction.
func (tl *Tailer[T]) CatchUpTo(ctx context.Context, end event.Coordinates, consume func(context.Context) error) error {
	for {
		more, err := tl.More(ctx, end)
		if err != nil {
			return err
		}
		if !more && !tl.inTxn {
			return nil
		}
		if err := consume(ctx); err != nil {
			return err
		}
	}
}

// waitForOne waits until the queue is not empty. It returns false if Wake was called first.
func (tl *Tailer[T]) waitForOne() (bool, error) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	for len(tl.queue) == 0 && tl.err == nil && !tl.woken {
		tl.changed.Wait()
	}
	// Queued transactions are delivered before an error, so that the consumer gets as far as it
	// can.
	if len(tl.queue) > 0 {
		return true, nil
	}
	tl.woken = false
	return false, tl.err
}

// takeCommitted dequeues the transactions that were committed at the last poll. It stops before the
// first part of a large transaction, so that the caller can commit the earlier ones without waiting
// for its end.
func (tl *Tailer[T]) takeCommitted() []Txn[T] {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	n := 0
	for n < len(tl.queue) {
		t := &tl.queue[n]
		beginsLargeTxn := n > 0 && t.More && !t.continued
		paused := tl.stopAt != nil && tl.stopAt.Before(t.end) || tl.isOutside(t)
		if !tl.isCommitted(t) || beginsLargeTxn || paused {
			break
		}
		tl.queuedBytes -= t.Size
		n++
	}
	out := slices.Clone(tl.queue[:n])
	clear(tl.queue[:n]) // the backing array would keep them alive
	tl.queue = tl.queue[n:]
	if n > 0 {
		tl.inTxn = out[n-1].More
		tl.changed.Broadcast()
	}
	return out
}

func (tl *Tailer[T]) isCommitted(t *Txn[T]) bool {
	// Only MySQL transactions have a number. See pollCommitted for MariaDB.
	if t.ID.Number == 0 || tl.files != nil {
		return !tl.committedMark.Before(t.end)
	}
	return t.ID.In(tl.committed)
}

// pollCommitted reads the position up to which transactions are visible to other sessions.
// MariaDB's GTID position includes transactions that are not visible yet, so it uses a snapshot
// position there.
func (tl *Tailer[T]) pollCommitted(ctx context.Context) error {
	if tl.files != nil {
		return tl.pollVisibleEnd(ctx)
	}
	if !tl.pollConn.IsMariaDB() {
		executed, ok, err := tl.cfg.Acks.Executed(ctx, tl.pollConn)
		if ok {
			tl.committed = executed
		}
		return err
	}
	at, err := tl.cfg.Acks.Mark(ctx, tl.snapshots)
	tl.committedMark = at
	return err
}

// enqueue adds a transaction to the queue, waiting for space if necessary.
func (tl *Tailer[T]) enqueue(t Txn[T]) error {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	// The limit is tested before t is added, so a transaction of any size can enter an empty queue.
	for tl.queuedBytes > tl.cfg.ReadAhead && tl.err == nil {
		tl.changed.Wait()
	}
	t.savepoints = nil // they can reference rolled-back rows
	tl.queue = append(tl.queue, t)
	tl.queuedBytes += t.Size
	tl.changed.Broadcast()
	return tl.err
}

// setReadMark records how far the binlog has been read.
func (tl *Tailer[T]) setReadMark(at event.Coordinates) {
	tl.mu.Lock()
	defer tl.mu.Unlock()
	tl.readMark = at
	tl.changed.Broadcast()
}

// run reads the stream until it ends.
func (tl *Tailer[T]) run(stream *dump.Stream, keys *Keyring) error {
	txn := Txn[T]{PendingXA: tl.cfg.PendingXA}
	for {
		e, err := stream.Next()
		if err != nil {
			return err
		}
		at := stream.Coordinates()
		txn.Size += int(e.Size)
		end := false
		switch b := e.Body.(type) {
		case *event.Heartbeat:
			// Within a transaction, the mark must not pass events that are not queued yet.
			if txn.ID == (ID{}) {
				tl.setReadMark(at)
			}
		case *event.GTID:
			id, err := tl.identify(b, at)
			if err != nil {
				return err
			}
			txn = tl.begin(Txn[T]{
				ID: id, Origin: Origin{Server: e.Server}, PendingXA: txn.PendingXA, Size: int(e.Size),
			})
		case *event.PreviousGTIDs:
			// This event ends the header of a file, where the binlog of an idle server ends too.
			if tl.files != nil {
				id, err := tl.identify(&event.GTID{}, at)
				if err != nil {
					return err
				}
				txn = Txn[T]{ID: id, PendingXA: txn.PendingXA}
				end = true
			}
		case *event.MariaDBGTID:
			txn = tl.begin(Txn[T]{
				ID: ID{Triple: b.GTID}, PendingXA: txn.PendingXA, Size: int(e.Size), open: !b.Standalone,
				prepared: b.Prepared, altersNothing: b.AltersNothing,
				Origin: Origin{Server: e.Server, Thread: b.Thread, SkipsParallel: b.SkipsParallel},
			})
		case *event.Annotation:
			if tl.cfg.Annotate != nil {
				txn.Rows = tl.cfg.Annotate(txn.Rows, b.Text, keys)
			}
		case *event.Rows:
			if tl.cfg.OnlyDDL {
				continue
			}
			if err := tl.addRows(&txn, b); err != nil {
				return err
			}
			// A transaction that does not fit in memory is delivered in parts.
			if txn.Size > tl.cfg.ReadAhead {
				part := txn
				part.More = true
				part.Time = time.Unix(int64(e.Time), 0)
				part.end = at
				// The transaction will be read again, so its further parts are of no use to the
				// consumer.
				if txn = txn.nextPart(); txn.needsReread {
					continue
				}
				if tl.cfg.NextPart != nil {
					txn.Rows = tl.cfg.NextPart(part.Rows)
				}
				if err := tl.enqueue(part); err != nil {
					return err
				}
			}
		case *event.XAPrepare:
			// XA COMMIT ... ONE PHASE is logged as this event too, and is an ordinary commit.
			if !b.OnePhase && !tl.cfg.OnlyDDL {
				if err := txn.prepare(); err != nil {
					return err
				}
			}
			end = true
		case *event.XID:
			end = true
		case *event.Query:
			end, err = txn.addStatement(b, keys, tl.cfg.Savepoint)
			switch {
			case tl.cfg.OnlyDDL && errors.Is(err, ErrPrepared): // XA COMMIT
				end = true
			case tl.cfg.OnlyDDL && errors.Is(err, ErrUnknownSavepoint):
			case err != nil:
				return err
			}
		case *event.Unknown:
			if !b.Skip {
				return fmt.Errorf("the binlog contains an event of unknown type %d: %w", e.Type, event.ErrFormat)
			}
		}
		if err := keys.Err(); err != nil {
			return err
		}
		if !end || txn.ID == (ID{}) {
			continue
		}
		if txn.needsReread {
			// The consumer has already received events that were rolled back. Only now are all such
			// ranges known.
			return &RollbackError{txn.rolledBack}
		}
		txn.Time, txn.end = time.Unix(int64(e.Time), 0), at
		if tl.files != nil {
			if txn.ID.End, err = tl.files.Number(at); err != nil {
				return err
			}
		}
		if err := tl.enqueue(txn); err != nil {
			return err
		}
		tl.setReadMark(at)
		txn = Txn[T]{PendingXA: txn.PendingXA}
	}
}

// addRows adds a row event to a transaction.
func (tl *Tailer[T]) addRows(t *Txn[T], rows *event.Rows) error {
	if tl.cfg.Wanted != nil && !tl.cfg.Wanted(t.ID) {
		t.events++
		return nil
	}
	all, size, err := tl.cfg.Decode(t.Rows, rows)
	if err != nil {
		return err
	}
	if !t.skips(t.events, t.events+1) {
		t.Rows = all
	}
	t.events++
	t.Size += size // count skipped events too, so that a reread yields the same parts
	if size > 0 && t.relevance == "" {
		t.relevance = "it changes table " + rows.Table.Name
		if t.prepared { // fail before any part is delivered
			return t.prepare()
		}
	}
	return nil
}

// begin initializes a new transaction with its ranges from Config.RolledBack.
func (tl *Tailer[T]) begin(t Txn[T]) Txn[T] {
	for _, u := range tl.cfg.RolledBack {
		if u.ID == t.ID {
			t.rolledBack = append(t.rolledBack, u)
		}
	}
	return t
}

// nextPart returns the empty part that follows t.
func (t *Txn[T]) nextPart() Txn[T] {
	out := Txn[T]{
		ID: t.ID, PendingXA: t.PendingXA, open: t.open, continued: true, events: t.events, rolledBack: t.rolledBack,
		needsReread: t.needsReread, relevance: t.relevance, prepared: t.prepared, Origin: t.Origin,
	}
	for _, s := range t.savepoints[max(0, len(t.savepoints)-maxSavepoints):] {
		out.savepoints = append(out.savepoints, savepoint[T]{name: s.name, events: s.events, delivered: true})
	}
	return out
}

// skips reports whether the events in [from, to) are skipped.
func (t *Txn[T]) skips(from, to int) bool {
	return slices.ContainsFunc(t.rolledBack, func(u RolledBackRange) bool { return u.From <= from && to <= u.To })
}

// addStatement processes a query event and reports whether it ends the transaction.
func (t *Txn[T]) addStatement(
	q *event.Query, keys marker.Keyring, onSavepoint func(T, string, marker.Keyring) T,
) (end bool, err error) {
	if t.Origin.Thread == 0 {
		t.Origin.Thread = q.Thread
		t.Origin.TimeNames = q.TimeNames
	}
	text := strings.TrimSpace(string(q.Text))
	word, rest, _ := strings.Cut(text, " ")
	switch strings.TrimRight(strings.ToUpper(word), ";") {
	case "BEGIN":
		t.open = true
		return false, nil
	case "SAVEPOINT":
		if onSavepoint != nil {
			t.Rows = onSavepoint(t.Rows, rest, keys)
		}
		t.savepoints = append(t.savepoints, savepoint[T]{
			name: rest, rows: t.Rows, statements: len(t.Statements), events: t.events,
		})
		return false, nil
	case "XA":
		return t.handleXA(rest)
	case "COMMIT":
		return true, nil
	case "ROLLBACK":
		return t.rollback(rest)
	}
	// Any client of MariaDB can turn binlog_alter_two_phase on for its session.
	if t.altersNothing {
		return true, nil
	}
	t.relevance = "it is logged as statements"
	// The bytes of an event are valid only until the next one is read.
	session := *q
	session.Database = nil
	session.Text = nil
	session.TimeZone = slices.Clone(q.TimeZone)
	session.InvokerUser = slices.Clone(q.InvokerUser)
	session.StatusVariables = slices.Clone(q.StatusVariables)
	s := Statement{Database: string(q.Database), Session: session, MariaDB: t.ID.Number == 0}
	opened := ddlnote.Open(keys, q, s.Mode())
	s.Text = string(opened.Text)
	s.Note = opened.Note
	if opened.IsMarked {
		s.Session.StatusVariables = event.SettingsEdit{DefaultAutoIncrement: true}.Apply(q.StatusVariables)
	}
	t.Statements = append(t.Statements, s)
	// A statement outside BEGIN and COMMIT, such as DDL, is a transaction of its own.
	return !t.open, nil
}

// rollback handles ROLLBACK, which ends the transaction, and ROLLBACK TO a savepoint. Servers log
// these if the transaction also had an effect that cannot be undone, such as creating a temporary
// table. Changes to nontransactional tables are logged as a separate transaction.
func (t *Txn[T]) rollback(rest string) (end bool, err error) {
	const to = "TO "
	if len(rest) < len(to) || !strings.EqualFold(rest[:len(to)], to) {
		t.rollbackTo(savepoint[T]{delivered: t.continued})
		return true, nil
	}
	for i, s := range slices.Backward(t.savepoints) { // the latest savepoint with the name wins
		if strings.EqualFold(s.name, rest[len(to):]) {
			t.rollbackTo(s)
			t.savepoints = t.savepoints[:i+1]
			return false, nil
		}
	}
	return false, ErrUnknownSavepoint
}

// rollbackTo discards everything after a savepoint. If some of it was already delivered, the whole
// range must be skipped on a reread. The tailer first reads the transaction to its end to find all
// such ranges.
func (t *Txn[T]) rollbackTo(s savepoint[T]) {
	t.Rows, t.Statements = s.rows, t.Statements[:s.statements]
	if s.delivered && !t.skips(s.events, t.events) {
		// The new range includes those of rollbacks to later savepoints.
		t.rolledBack = slices.DeleteFunc(slices.Clone(t.rolledBack), func(u RolledBackRange) bool {
			return u.From >= s.events
		})
		t.rolledBack = append(t.rolledBack, RolledBackRange{t.ID, s.events, t.events})
		t.needsReread = true
	}
}
