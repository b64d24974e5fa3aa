// Package apply writes changes into a target, each exactly once: rows, and the position of the stream that they came by, in one transaction. Who has lost
// the stream to somebody else, or whose stream was removed, is refused by the target itself.
//
// It decides neither which rows belong to the target nor when to write. It tries nothing again: after an error the position says what was written.
package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"

	"golang.org/x/sync/errgroup"
)

// statementBytes is about how long a statement gets: long enough that its own cost does not matter. Servers take longer ones, and are slower with them.
const statementBytes = 64 << 10

const (
	// aheadRows is from how many rows on it is worth to write them on several sessions.
	aheadRows = 1000
	// tries is how often rows are written that another session or stream has stood in the way of, which the server says with errDeadlock, or with errDuplicate where a REPLACE has
	// found a row that was gone when it was to be replaced.
	tries, errDeadlock, errDuplicate = 10, 1213, 1062
	// errNoTable and errNoDatabase are the servers' answers if what is to be emptied is not there.
	errNoTable, errNoDatabase = 1146, 1049
	// errNoKey is theirs for an index that is not there, errRange for a generated value that does not fit, errCheck and errCheckMariaDB for a row that violates a CHECK constraint.
	errNoKey, errRange, errCheck, errCheckMariaDB = 1176, 1690, 3819, 4025
)

// ErrSuperseded says that the stream belongs to somebody else by now, or is no more.
var ErrSuperseded = errors.New("the stream belongs to somebody else, or was removed")

// Session are the statements that prepare a session for writing: what the source has accepted is accepted, also in another order. Foreign keys do nothing here, so what they did
// on the source must come by the stream: before MySQL 9.6, and with MariaDB, ON DELETE CASCADE and its like are not in it, and such tables can't be followed.
func Session() []string {
	return append(move.Session(), "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', foreign_key_checks = 0, unique_checks = 1",
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
}

// Writer writes one stream into one target, for one goroutine at a time; only Ping may be called besides. The connection must have FoundRows and Session.
type Writer struct {
	// Lanes are further sessions on the same server, prepared alike, for WriteAll. And with them the rows that were read from the source are written ahead, in transactions of their own: after a
	// failure the target has rows of which its position does not know, and which the same stream, or its successor, writes again, as they are by then.
	Lanes []*client.Conn
	// Unnoted says that nobody will ask which rows are in doubt.
	Unnoted bool

	conn  *client.Conn
	id    string
	epoch uint64
	// open says that Part has left a transaction open.
	open bool
	// writing and leading are locked while conn and the lanes are in use.
	writing, leading sync.Mutex
	// gaveUp is when a run has last waited in vain for its turn, by the timer that after gives.
	gaveUp atomic.Pointer[time.Time]
	after  func(time.Duration) <-chan time.Time
}

// Newest returns the epoch of a stream's owner. ErrSuperseded says that the stream is no more.
func Newest(ctx context.Context, conn *client.Conn, id string) (uint64, error) {
	_, rows, err := conn.QueryAll(ctx, move.ReadStream(id))
	if err != nil {
		return 0, fmt.Errorf("read the epoch of the stream %s: %w", id, err)
	}
	if len(rows) != 1 {
		return 0, fmt.Errorf("read the epoch of the stream %s: %w", id, ErrSuperseded)
	}
	return strconv.ParseUint(rows[0][0].String(), 10, 64)
}

// Take takes a stream over in an epoch, which must be newer than that of its owner, and returns the position and the progress that were written last.
func Take(ctx context.Context, conn *client.Conn, id string, epoch uint64) (w *Writer, position, progress string, err error) {
	ok, err := conn.Exec(ctx, move.TakeStream(id, epoch))
	if err != nil {
		return nil, "", "", fmt.Errorf("take over the stream %s: %w", id, err)
	}
	if ok.Affected != 1 {
		return nil, "", "", fmt.Errorf("take over the stream %s in epoch %d: %w", id, epoch, ErrSuperseded)
	}
	_, rows, err := conn.QueryAll(ctx, move.ReadStream(id))
	if err != nil {
		return nil, "", "", fmt.Errorf("read the position of the stream %s: %w", id, err)
	}
	if len(rows) != 1 || rows[0][0].String() != strconv.FormatUint(epoch, 10) {
		return nil, "", "", fmt.Errorf("read the position of the stream %s: %w", id, ErrSuperseded)
	}
	return &Writer{conn: conn, id: id, epoch: epoch, after: time.After}, rows[0][1].String(), rows[0][2].String(), nil
}

// Drop removes a stream, so that whoever still runs it is refused.
func Drop(ctx context.Context, conn *client.Conn, id string) error {
	for left := true; left; { // there may be many: not all in one transaction
		ok, err := conn.Exec(ctx, move.DropDoubts(id))
		if err != nil {
			return fmt.Errorf("remove the stream %s: %w", id, err)
		}
		left = ok.Affected > 0
	}
	if _, err := conn.Exec(ctx, move.DropStream(id)); err != nil {
		return fmt.Errorf("remove the stream %s: %w", id, err)
	}
	return nil
}

// Stop takes a stream from whoever has it, without giving it to anybody.
func Stop(ctx context.Context, conn *client.Conn, id string) error {
	if _, err := conn.Exec(ctx, move.StopStream(id)); err != nil {
		return fmt.Errorf("stop the stream %s: %w", id, err)
	}
	return nil
}

// Remove takes tables away from a database, those in drop, and the rows of those in empty. What is not there is no error, so that it may be done again.
func Remove(ctx context.Context, conn *client.Conn, database string, drop, empty []string) error {
	for _, sql := range move.Remove(database, drop, empty) {
		_, err := conn.Exec(ctx, sql)
		if answer, ok := errors.AsType[*wire.MySQLError](err); ok && (answer.Errno == errNoTable || answer.Errno == errNoDatabase) {
			continue
		}
		if err != nil {
			return fmt.Errorf("%.100s: %w", sql, err)
		}
	}
	return nil
}

// Retire gives tables of a database the names that move.Retired has for them, and opens them if they were closed. What is not there is no error, so that it may be done again.
func Retire(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	for _, table := range tables {
		there, err := Has(ctx, conn, database, table)
		if err == nil && there {
			_, err = conn.Exec(ctx, move.Retire(database, table))
		}
		if err == nil {
			err = Open(ctx, conn, database, table) // triggers keep their names
		}
		if err != nil {
			return fmt.Errorf("rename table %s: %w", table, err)
		}
	}
	return nil
}

// Has says whether a database has a table or a view of a name.
func Has(ctx context.Context, conn *client.Conn, database, table string) (bool, error) {
	_, err := conn.Exec(ctx, move.Touch(database, table))
	if answer, ok := errors.AsType[*wire.MySQLError](err); ok && (answer.Errno == errNoTable || answer.Errno == errNoDatabase) {
		return false, nil
	}
	return err == nil, err
}

// Open lets a table be written to again that gate.Close has closed. One that is open, or gone, is no error.
func Open(ctx context.Context, conn *client.Conn, database, table string) error {
	// Whoever waits for the table's lock makes all others wait who want to use the table.
	for _, sql := range append([]string{"SET SESSION lock_wait_timeout = 1"}, gate.Open(database, table)...) {
		_, err := conn.Exec(ctx, sql)
		if answer, ok := errors.AsType[*wire.MySQLError](err); ok && (answer.Errno == errNoTable || answer.Errno == errNoDatabase) {
			continue
		}
		if err != nil {
			return fmt.Errorf("open table %s: %w", table, err)
		}
	}
	return nil
}

// Write writes what batches come to, the position behind them, and the progress, all or nothing, but for rows that were written ahead. After an error that is not the server's own about a
// statement the connection is broken, and nobody knows which of the two: Take says it.
func (w *Writer) Write(ctx context.Context, batches []*move.Batch, position, progress string) error {
	return w.write(ctx, batches, position, progress, false)
}

// Alone waits until no other stream of the movement writes a transaction in parts to this target, and keeps them from it until the Write that ends this writer's own. Who writes to several
// targets calls it for all before the first Part, in the same order as others: else each of two streams may lock on one target what the other waits for on another one, which no server sees.
func (w *Writer) Alone(ctx context.Context) error {
	w.writing.Lock()
	defer w.writing.Unlock()
	_, rows, err := w.conn.QueryAll(ctx, move.AloneStream(w.id))
	if err == nil && rows[0][0].String() != "1" {
		err = errors.New("the server did not give the lock")
	}
	if err != nil {
		return fmt.Errorf("wait for large transactions of other streams than %s: %w", w.id, err)
	}
	return nil
}

// Part is Write without the commit: what it has written stays when the next Write succeeds, and after an error all of it is gone. It is for what is too large for one call.
func (w *Writer) Part(ctx context.Context, batches []*move.Batch, position, progress string) error {
	return w.write(ctx, batches, position, progress, true)
}

func (w *Writer) write(ctx context.Context, batches []*move.Batch, position, progress string, part bool) error {
	w.writing.Lock()
	defer w.writing.Unlock()
	err := w.ahead(ctx, batches)
	if err == nil {
		err = w.txn(ctx, w.conn, batches, part, w.moved(ctx, w.conn, position, progress))
	}
	if err == nil && w.open && !part {
		_, err = w.conn.Exec(ctx, move.LeaveStreams(w.id))
	}
	w.open = part && err == nil
	if err != nil {
		return fmt.Errorf("write to the stream %s: %w", w.id, err)
	}
	return nil
}

// moved is what writes a position, if the stream is still this writer's. It locks the stream's row: nobody takes it over while the rest is written.
func (w *Writer) moved(ctx context.Context, conn *client.Conn, position, progress string) func() (mine bool, err error) {
	return func() (bool, error) {
		ok, err := conn.Exec(ctx, move.MoveStream(w.id, w.epoch, position, progress))
		return ok.Affected == 1, err
	}
}

// Ping keeps those sessions that have nothing to do: all if nothing happens on the stream, and the lanes while a large transaction is written.
func (w *Writer) Ping(ctx context.Context) error {
	return cmp.Or(w.ping(ctx, &w.writing, w.conn), w.ping(ctx, &w.leading, w.Lanes...))
}

func (w *Writer) ping(ctx context.Context, used *sync.Mutex, conns ...*client.Conn) error {
	if !used.TryLock() {
		return nil
	}
	defer used.Unlock()
	for _, c := range conns {
		if _, err := c.Exec(ctx, "DO 0"); err != nil {
			return fmt.Errorf("keep a session of the stream %s: %w", w.id, err)
		}
	}
	return nil
}

// ahead writes the rows that were read, if they are worth it.
func (w *Writer) ahead(ctx context.Context, batches []*move.Batch) error {
	rows := 0
	for _, b := range batches {
		rows += b.Filled()
	}
	if len(w.Lanes) == 0 || rows < aheadRows || w.open { // the open transaction has locked the stream's row
		return nil
	}
	w.leading.Lock()
	defer w.leading.Unlock()
	conns := append([]*client.Conn{w.conn}, w.Lanes...)
	shares := make([][]*move.Batch, len(conns))
	for _, b := range batches {
		for i, s := range b.Share(len(conns)) {
			shares[i] = append(shares[i], s)
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	for i, conn := range conns {
		g.Go(func() error {
			return w.txn(ctx, conn, shares[i], false, func() (bool, error) {
				_, rows, err := conn.QueryAll(ctx, move.HoldStream(w.id, w.epoch))
				return len(rows) == 1, err
			})
		})
	}
	return g.Wait()
}

// txn writes batches in one transaction, or a part of one, which begins with what makes sure that the stream is still this writer's. Where others have stood in the way it is written
// again, unless earlier parts are lost with it.
func (w *Writer) txn(ctx context.Context, conn *client.Conn, batches []*move.Batch, part bool, mine func() (bool, error)) error {
	for try := 1; ; try++ {
		if !w.open {
			if _, err := conn.Exec(ctx, "BEGIN"); err != nil {
				return err
			}
		}
		if err := w.finish(ctx, conn, batches, part, mine); !hindered(err) || try == tries || w.open {
			return err
		}
	}
}

// hindered says that another session has stood in the way.
func hindered(err error) bool {
	answer, ok := errors.AsType[*wire.MySQLError](err)
	return ok && (answer.Errno == errDeadlock || answer.Errno == errDuplicate)
}

// finish is one attempt of txn, in a transaction that has begun. After an error that is rolled back.
func (w *Writer) finish(ctx context.Context, conn *client.Conn, batches []*move.Batch, part bool, mine func() (bool, error)) (err error) {
	defer func() {
		if err == nil {
			return
		}
		if _, undone := conn.Exec(ctx, "ROLLBACK"); undone != nil && !errors.Is(err, ErrSuperseded) {
			err = errors.Join(err, undone)
		}
	}()
	if ok, err := mine(); err != nil || !ok {
		return cmp.Or(err, ErrSuperseded)
	}
	var doubts []move.Doubt
	for _, b := range batches {
		for s, claim := range b.Statements(statementBytes) {
			lost, err := put(ctx, conn, s, claim)
			if err != nil {
				return err
			}
			if lost != nil && !w.Unnoted {
				doubts = append(doubts, lost.Doubts()...)
			}
		}
		if s, rows, ok := b.File(); ok {
			if _, err := conn.Load(ctx, s, rows); err != nil {
				return err
			}
		}
	}
	noted, err := move.AddDoubts(w.id, doubts, statementBytes)
	if err != nil {
		return err
	}
	for s := range noted {
		if _, err := conn.Exec(ctx, s); err != nil {
			return err
		}
	}
	if !part {
		_, err = conn.Exec(ctx, "COMMIT")
	}
	return err
}

// put runs a statement of a batch and sees to its claim, if it has one. It returns the rows that stay in doubt, which only Shared tables have.
func put(ctx context.Context, conn *client.Conn, statement string, claim *move.Claim) (lost *move.Claim, err error) {
	ok, err := conn.Exec(ctx, statement)
	if claim == nil || err == nil && ok.Affected >= uint64(claim.Rows()) {
		return nil, err
	}
	whole, tried := claim.Instead(statementBytes)
	if err != nil && !(tried && misfit(err)) {
		return nil, err
	}
	if !tried {
		return contest(ctx, conn, claim)
	}
	for _, s := range whole {
		if _, err := conn.Exec(ctx, s); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// misfit says that a statement, and no more, was undone because the target's table or row is not what the source's was, which need not stand in the way of whole rows.
func misfit(err error) bool {
	answer, ok := errors.AsType[*wire.MySQLError](err)
	return ok && slices.Contains([]uint16{errDuplicate, errNoKey, errRange, errCheck, errCheckMariaDB}, answer.Errno)
}

// contest does with the rows of a claim that were not written what is right mostly, and returns which those are.
func contest(ctx context.Context, conn *client.Conn, claim *move.Claim) (lost *move.Claim, err error) {
	_, rows, err := conn.QueryAll(ctx, claim.Standing())
	if err != nil {
		return nil, err
	}
	lost = claim.Lost(func(yield func([][]byte) bool) {
		for _, row := range rows {
			if !yield(client.Raw(row)) {
				return
			}
		}
	})
	for s := range lost.Insist(statementBytes) {
		if _, err := conn.Exec(ctx, s); err != nil {
			return nil, err
		}
	}
	return lost, nil
}
