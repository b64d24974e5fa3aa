// Package feed gives the transactions of a server, in order, from a position on, each once it is there to stay: a server's replication stream is ahead of
// what the server has committed, and under semi-synchronous replication of what any replica has. Who acts on a transaction that is lost with its server
// has one too many for ever.
//
// It opens two connections and changes nothing. It does not know what rows are for: whoever wants them says how they are kept.
package feed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// lookEvery is the pause between two looks at what the server has committed, while somebody waits for it. A look takes 0.1 ms on MySQL, 1 ms on MariaDB.
	lookEvery = 5 * time.Millisecond
	// heartbeat is how soon the server says that there is nothing more, which More waits for.
	heartbeat = 10 * time.Millisecond
	// defaultAhead is how much of the stream is kept in memory, in bytes.
	defaultAhead = 32 << 20
	// mostSavepoints is how many savepoints are remembered behind a part of a transaction, which takes up to 10 MB: servers do not log which were released.
	mostSavepoints = 100_000
)

// ErrRolledBack says that the stream has a transaction that was rolled back to a savepoint which it does not have.
var ErrRolledBack = errors.New("the stream has changes that were rolled back to an unknown savepoint, which can't be followed")

// Undone is what a transaction took back: those of its events with rows from one on, up to another and without it, as they are counted from 0.
type Undone struct {
	ID       ID
	From, To int
}

// UndoneError says that a transaction took something back that was handed on in parts. A feed with that in Config.Undone leaves it out.
type UndoneError struct{ Undone []Undone }

func (*UndoneError) Error() string {
	return "the stream has a large transaction that was rolled back, or to a savepoint; what was undone is left out when the stream is read again"
}

// Txn is a committed transaction, or a part of one.
type Txn[T any] struct {
	ID ID
	// More says that the transaction goes on with the next one that comes, which has the same ID.
	More bool
	// Time is when it was committed, by the clock of the server that did.
	Time time.Time
	// Rows is what Config.Keep has made of its changed rows; the zero value if nothing was kept.
	Rows T
	// Statements are changes of definitions, and whatever else is logged as text.
	Statements []Statement
	// Undecided is Config.Undecided for a feed that goes on behind it.
	Undecided Undecided
	// Size is about how much memory it takes, in bytes: its events as they came, and what Config.Keep says.
	Size       int
	savepoints []savepoint[T]
	// end is behind it in the server's files.
	end event.Mark
	// open says that a COMMIT ends it, and not the first statement.
	open bool
	// cut says that parts before this one were handed on.
	cut bool
	// events counts those with rows, in all parts. undone are those that are left out, and again says that some of them were handed on.
	events int
	undone []Undone
	again  bool
	// matters says why its end does, if rows or statements were kept in any part. name is that of an XA transaction, as Undecided has it; prepared says that it is known to end with XA PREPARE.
	matters, name string
	prepared      bool
}

// savepoint is what a transaction had when it was set.
type savepoint[T any] struct {
	name       string
	rows       T
	statements int
	// events is that of the transaction. cut says that a part with later ones was handed on.
	events int
	cut    bool
}

// Statement is a statement, and the default database of its session.
type Statement struct {
	Database, Text string
	// Session is what else the server has logged with it, without Database and Text.
	Session event.Query
}

// Config says what a feed reads.
type Config[T any] struct {
	// Dial opens a connection to the server, as a user who may read its binary log.
	Dial func(ctx context.Context) (*client.Conn, error)
	// From is what the reader has already; it must be known.
	From gtid.Position
	// Undecided is that of the last transaction before From. Without it the commit of an XA transaction that was prepared before ends the feed.
	Undecided Undecided
	// ServerID must be nobody else's; see dump.Config.
	ServerID uint32
	// Hub is that of the server, made by NewHub; nil if the feed is to share nothing with others.
	Hub *dump.Hub
	// Keep adds changed rows to what is kept of their transaction, and says how many bytes of memory these take: 0 only if it has added none. The event is valid only until it returns. What it was given must stay
	// as it is: where a transaction goes back to a savepoint, what was kept until then is used again. Appending to a slice does that.
	Keep func(kept T, rows *event.Rows) (all T, size int, err error)
	// Ahead bounds the memory for what is not taken yet, in bytes as Txn.Size has them; 32 MB if zero. A transaction that is larger comes in parts of about that size.
	Ahead int
	// Undone is left out, see UndoneError. It must come from the log of the same server.
	Undone []Undone
}

// Feed is an open feed, for one goroutine at a time.
type Feed[T any] struct {
	cfg    Config[T]
	cancel context.CancelFunc
	done   sync.WaitGroup
	watch  *client.Conn
	// seen is what the server had committed at the last look: on MySQL its position, on MariaDB a place in its log.
	seen     gtid.Position
	seenMark event.Mark

	mu      sync.Mutex
	changed *sync.Cond
	queue   []Txn[T]
	held    int
	// read is up to where the stream was read, with all transactions before it in the queue, or taken.
	read  event.Mark
	woken bool
	err   error
}

// NewHub makes what all feeds of a server share, so that it sends its log once. The arguments are those of dump.HubConfig.
func NewHub(dial func(context.Context) (*client.Conn, error), serverID func() uint32) *dump.Hub {
	return dump.NewHub(dump.HubConfig{Dial: dial, ServerID: serverID, Heartbeat: heartbeat})
}

// Open opens a feed, which must be closed.
func Open[T any](ctx context.Context, cfg Config[T]) (*Feed[T], error) {
	if cfg.Ahead == 0 {
		cfg.Ahead = defaultAhead
	}
	watch, err := cfg.Dial(ctx)
	if err != nil {
		return nil, err
	}
	conn, err := cfg.Dial(ctx)
	if err != nil {
		watch.Close()
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	stream, err := dump.Open(ctx, conn, dump.Config{From: cfg.From, ServerID: cfg.ServerID, Heartbeat: heartbeat, Hub: cfg.Hub})
	if err != nil {
		cancel()
		watch.Close()
		return nil, err
	}
	f := &Feed[T]{cfg: cfg, cancel: cancel, watch: watch}
	f.changed = sync.NewCond(&f.mu)
	f.done.Go(func() {
		defer stream.Close()
		f.fail(f.run(stream))
	})
	f.done.Go(func() {
		<-ctx.Done()
		f.fail(ctx.Err())
	})
	return f, nil
}

// Close ends the feed.
func (f *Feed[T]) Close() {
	f.cancel()
	f.done.Wait()
	f.watch.Close()
}

func (f *Feed[T]) fail(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		f.err = err
	}
	f.changed.Broadcast()
}

// Wake lets the present call of Next, or the next one, return without a transaction if there is none.
func (f *Feed[T]) Wake() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.woken = true
	f.changed.Broadcast()
}

// Next waits for the next transactions and returns those that are there to stay, at least one unless it was woken. After an error the feed can only be closed; errors wrap
// those of package dump, ErrPrepared, Keep's, or the context's.
func (f *Feed[T]) Next(ctx context.Context) ([]Txn[T], error) {
	stop := context.AfterFunc(ctx, func() { f.fail(ctx.Err()) })
	defer stop()
	for {
		if some, err := f.waitForOne(); err != nil || !some {
			return nil, err
		}
		if out := f.take(); len(out) > 0 {
			return out, nil
		}
		if err := f.look(ctx); err != nil {
			return nil, fmt.Errorf("ask what the server has committed: %w", err)
		}
		if out := f.take(); len(out) > 0 {
			return out, nil
		}
		select {
		case <-time.After(lookEvery):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// End asks where the server's binary log ends now. Whatever can be read on the server is before it.
func (f *Feed[T]) End(ctx context.Context) (event.Mark, error) {
	return dump.End(ctx, f.watch)
}

// More says whether there are transactions up to a place that were not taken, once that is known. For errors see Next.
func (f *Feed[T]) More(ctx context.Context, end event.Mark) (bool, error) {
	stop := context.AfterFunc(ctx, func() { f.fail(ctx.Err()) })
	defer stop()
	f.mu.Lock()
	defer f.mu.Unlock()
	for f.read.Before(end) && len(f.queue) == 0 && f.err == nil {
		f.changed.Wait()
	}
	if len(f.queue) > 0 { // what was read before a failure comes first
		return !end.Before(f.queue[0].end), nil
	}
	return false, f.err
}

// waitForOne waits until something was read; false if it was woken before.
func (f *Feed[T]) waitForOne() (bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for len(f.queue) == 0 && f.err == nil && !f.woken {
		f.changed.Wait()
	}
	if len(f.queue) > 0 {
		return true, nil
	}
	f.woken = false
	return false, f.err
}

// take takes the transactions that were committed at the last look, up to the first part of one that comes in parts: what is before that need not wait for its end.
func (f *Feed[T]) take() []Txn[T] {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for n < len(f.queue) && f.stays(&f.queue[n]) && (n == 0 || f.queue[n].cut || !f.queue[n].More) {
		f.held -= f.queue[n].Size
		n++
	}
	out := slices.Clone(f.queue[:n])
	clear(f.queue[:n]) // the rest of the queue keeps it in memory
	f.queue = f.queue[n:]
	if n > 0 {
		f.changed.Broadcast()
	}
	return out
}

func (f *Feed[T]) stays(t *Txn[T]) bool {
	if t.ID.Number == 0 {
		return !f.seenMark.Before(t.end)
	}
	return t.ID.In(f.seen)
}

// look asks the server what is committed: what others can read. MariaDB's own position has transactions that nobody can read yet; that of a snapshot has not.
func (f *Feed[T]) look(ctx context.Context) error {
	if !f.watch.IsMariaDB() {
		_, rows, err := f.watch.QueryAll(ctx, "SELECT @@GLOBAL.gtid_executed")
		if err != nil {
			return err
		}
		f.seen, err = gtid.Parse(gtid.MySQL, rows[0][0].String())
		return err
	}
	at, err := snapshot(ctx, f.watch)
	f.seenMark = at
	return err
}

// snapshot reads the place in MariaDB's binary log up to which everybody can read what is in it.
func snapshot(ctx context.Context, conn *client.Conn) (event.Mark, error) {
	if _, err := conn.Exec(ctx, "START TRANSACTION WITH CONSISTENT SNAPSHOT"); err != nil {
		return event.Mark{}, err
	}
	_, rows, err := conn.QueryAll(ctx, "SHOW STATUS LIKE 'binlog\\_snapshot\\_%'")
	if err != nil {
		return event.Mark{}, err
	}
	at := map[string]string{}
	for _, r := range rows {
		at[strings.ToLower(r[0].String())] = r[1].String()
	}
	n, err := strconv.ParseUint(at["binlog_snapshot_position"], 10, 64)
	if err != nil {
		return event.Mark{}, fmt.Errorf("the place of a snapshot in the binary log: %w", err)
	}
	_, err = conn.Exec(ctx, "COMMIT")
	return event.Mark{File: at["binlog_snapshot_file"], At: n}, err
}

// put adds a transaction, when there is room.
func (f *Feed[T]) put(t Txn[T]) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for f.held > f.cfg.Ahead && f.err == nil {
		f.changed.Wait()
	}
	t.savepoints = nil // they may have rows that were taken back
	f.queue = append(f.queue, t)
	f.held += t.Size
	f.changed.Broadcast()
	return f.err
}

// reached notes up to where the stream was read.
func (f *Feed[T]) reached(at event.Mark) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.read = at
	f.changed.Broadcast()
}

// run reads the stream until it ends.
func (f *Feed[T]) run(stream *dump.Stream) error {
	now := Txn[T]{Undecided: f.cfg.Undecided}
	for {
		e, err := stream.Next()
		if err != nil {
			return err
		}
		at := stream.Mark()
		now.Size += int(e.Size)
		end := false
		switch b := e.Body.(type) {
		case *event.Heartbeat:
			if now.ID == (ID{}) {
				f.reached(at)
			}
		case *event.GTID:
			now = f.begin(Txn[T]{ID: ID{SID: b.SID, Number: b.Number}, Undecided: now.Undecided, Size: int(e.Size)})
		case *event.MariaDBGTID:
			now = f.begin(Txn[T]{ID: ID{Triple: b.GTID}, Undecided: now.Undecided, Size: int(e.Size), open: !b.Standalone, prepared: b.Prepared})
		case *event.Rows:
			if err := f.keep(&now, b); err != nil {
				return err
			}
			if now.Size > f.cfg.Ahead {
				part := now
				part.More, part.Time, part.end = true, time.Unix(int64(e.Time), 0), at
				if now = now.rest(); now.again {
					continue
				}
				if err := f.put(part); err != nil {
					return err
				}
			}
		case *event.XAPrepare:
			if !b.OnePhase {
				if err := now.prepare(); err != nil {
					return err
				}
			}
			end = true
		case *event.XID:
			end = true
		case *event.Query:
			if end, err = now.statement(b); err != nil {
				return err
			}
		case *event.Unknown:
			if !b.Skip {
				return fmt.Errorf("the stream has an event of the unknown type %d: %w", e.Type, event.ErrFormat)
			}
		}
		if !end || now.ID == (ID{}) {
			continue
		}
		if now.again {
			return &UndoneError{now.undone}
		}
		now.Time, now.end = time.Unix(int64(e.Time), 0), at
		if err := f.put(now); err != nil {
			return err
		}
		f.reached(at)
		now = Txn[T]{Undecided: now.Undecided}
	}
}

// keep adds an event with rows to a transaction.
func (f *Feed[T]) keep(t *Txn[T], rows *event.Rows) error {
	all, size, err := f.cfg.Keep(t.Rows, rows)
	if err != nil {
		return err
	}
	if !t.leavesOut(t.events, t.events+1) {
		t.Rows = all
	}
	t.events++
	t.Size += size // what is left out counts too, so that the parts are the same when the stream is read again
	if size > 0 && t.matters == "" {
		t.matters = "it changes table " + rows.Table.Name
		if t.prepared { // before any part of it is handed on
			return t.prepare()
		}
	}
	return nil
}

// begin is a transaction of which nothing was read yet.
func (f *Feed[T]) begin(t Txn[T]) Txn[T] {
	for _, u := range f.cfg.Undone {
		if u.ID == t.ID {
			t.undone = append(t.undone, u)
		}
	}
	return t
}

// rest is the transaction behind a part.
func (t *Txn[T]) rest() Txn[T] {
	out := Txn[T]{ID: t.ID, Undecided: t.Undecided, open: t.open, cut: true, events: t.events, undone: t.undone, again: t.again, matters: t.matters, prepared: t.prepared}
	for _, s := range t.savepoints[max(0, len(t.savepoints)-mostSavepoints):] {
		out.savepoints = append(out.savepoints, savepoint[T]{name: s.name, events: s.events, cut: true})
	}
	return out
}

// leavesOut says whether the events from one on up to another are left out.
func (t *Txn[T]) leavesOut(from, to int) bool {
	return slices.ContainsFunc(t.undone, func(u Undone) bool { return u.From <= from && to <= u.To })
}

// statement notes a statement, and says whether the transaction ends with it.
func (t *Txn[T]) statement(q *event.Query) (end bool, err error) {
	text := strings.TrimSpace(string(q.Text))
	word, rest, _ := strings.Cut(text, " ")
	switch strings.TrimRight(strings.ToUpper(word), ";") {
	case "BEGIN":
		t.open = true
		return false, nil
	case "SAVEPOINT":
		t.savepoints = append(t.savepoints, savepoint[T]{name: rest, rows: t.Rows, statements: len(t.Statements), events: t.events})
		return false, nil
	case "XA":
		return t.xa(rest)
	case "COMMIT":
		return true, nil
	case "ROLLBACK":
		return t.back(rest)
	}
	t.matters = "it is logged as statements"
	session := *q
	session.Database, session.Text, session.TimeZone = nil, nil, slices.Clone(q.TimeZone)
	t.Statements = append(t.Statements, Statement{Database: string(q.Database), Text: text, Session: session})
	return !t.open, nil
}

// back forgets what was rolled back: all, which ends the transaction, or what came behind a savepoint. Servers log that where a transaction did something else too that stays, such
// as making a temporary table; what it changed in tables without transactions they log as one of its own.
func (t *Txn[T]) back(rest string) (end bool, err error) {
	const to = "TO "
	if len(rest) < len(to) || !strings.EqualFold(rest[:len(to)], to) {
		t.undo(savepoint[T]{cut: t.cut})
		return true, nil
	}
	for i, s := range slices.Backward(t.savepoints) { // of several with one name the last one counts
		if strings.EqualFold(s.name, rest[len(to):]) {
			t.undo(s)
			t.savepoints = t.savepoints[:i+1]
			return false, nil
		}
	}
	return false, ErrRolledBack
}

// undo forgets what came behind a savepoint. If some of that was handed on, all of it must be left out when the stream is read again. The transaction is read to
// its end first, to know what else.
func (t *Txn[T]) undo(s savepoint[T]) {
	t.Rows, t.Statements = s.rows, t.Statements[:s.statements]
	if s.cut && !t.leavesOut(s.events, t.events) {
		t.undone = slices.DeleteFunc(slices.Clone(t.undone), func(u Undone) bool { return u.From >= s.events })
		t.undone, t.again = append(t.undone, Undone{t.ID, s.events, t.events}), true
	}
}
