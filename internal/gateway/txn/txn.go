// Package txn commits multi-shard transactions atomically. It does not use XA, because MariaDB can
// lose prepared XA transactions. Package redo describes the protocol and its records.
//
// The caller owns the connections. The agents resolve transactions left behind by a crashed
// gateway.
package txn

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// Mode is the session's transaction_mode.
type Mode uint8

// Modes of a transaction that writes to more than one shard.
const (
	Atomic Mode = iota // all or nothing
	Multi              // shard by shard, best effort
	Single             // refused
)

// String returns the value of transaction_mode.
func (m Mode) String() string { return [...]string{"atomic", "multi", "single"}[m] }

// Participant is one shard's part of a transaction.
type Participant struct {
	Keyspace, Shard string
	Term            uint64
	// Conn is the connection with the application's open transaction. The caller keeps ownership.
	Conn *pool.Conn
	// Database is the connection's default database.
	Database string
	// Settings is the SET statement for the session's settings, or "". A replay runs it first.
	Settings string
	Redo     []redo.Statement
	// Primary waits until the shard has a primary and returns its pool. It is called only for the
	// first participant, when the response to its COMMIT was lost. If it is nil, the commit stays
	// in doubt.
	Primary func(ctx context.Context) (*pool.Pool, error)
}

func (p *Participant) name() string { return p.Keyspace + "/" + p.Shard }

// ErrInDoubt is wrapped in the error when the transaction's outcome is not known yet. Recovery
// resolves it.
var ErrInDoubt = errors.New("the transaction's outcome is being decided")

// decisionTimeout limits the time from the first redo record to the decision. It is a second line
// of defense, because recovery aborts a transaction with a decision row that is kept for an hour.
// It prevents a gateway that was paused for longer from committing a transaction whose abort has
// been purged.
const decisionTimeout = time.Minute

// Hooks provides failpoints between the steps of a commit, for tests. A nil hook does nothing.
type Hooks struct {
	// At is called with one of Steps. "saved" occurs concurrently, once for each participant except
	// the first. The other steps occur once.
	At func(step string)
}

// Steps returns the steps of a commit in order:
//   - begin: nothing has been written
//   - saved: one redo record is saved
//   - prepared: all redo records are saved and locked
//   - decided: the coordinator has committed
//   - committed: all participants have committed
func Steps() []string {
	return []string{"begin", "saved", "prepared", "decided", "committed"}
}

// Committer runs atomic commits. Safe for concurrent use.
type Committer struct {
	log    *slog.Logger
	hooks  Hooks
	purger *decisionPurger
}

// NewCommitter creates a Committer. Close it before closing the participants' pools.
func NewCommitter(log *slog.Logger, hooks Hooks) *Committer {
	c := &Committer{log: log, hooks: hooks}
	c.purger = newDecisionPurger(c)
	return c
}

// Close deletes the queued decision rows, which takes a few seconds at most. The decisions of later
// commits are left to recovery.
func (c *Committer) Close() { c.purger.close() }

func (c *Committer) failpoint(step string) {
	if c.hooks.At != nil {
		c.hooks.At(step)
	}
}

// Commit atomically commits the participants' open transactions.
//
// A nil error means that the commit decision is recorded. Recovery completes any participant whose
// connection is in broken. An error that does not wrap ErrInDoubt means that nothing was committed,
// and the caller must roll back every connection. The caller must always discard the connections in
// broken.
func (c *Committer) Commit(ctx context.Context, parts []Participant) (broken []*pool.Conn, err error) {
	// A client disconnect must not interrupt the commit.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), decisionTimeout)
	defer cancel()
	id, err := newID()
	if err != nil {
		return nil, err
	}
	start := time.Now()
	c.failpoint("begin")
	if err := c.prepare(ctx, id, parts); err != nil {
		c.abort(ctx, id, parts)
		return nil, err
	}
	c.failpoint("prepared")
	if time.Since(start) > decisionTimeout/2 {
		c.abort(ctx, id, parts)
		return nil, errcode.New(errcode.TxnRolledBack, "the prepare phase timed out")
	}
	if inDoubt, err := c.decide(ctx, id, parts); inDoubt {
		broken = []*pool.Conn{parts[0].Conn}
		decision, resolveErr := c.resolve(ctx, id, parts)
		switch {
		case resolveErr != nil:
			return broken, fmt.Errorf("%w: %s on %s: %w", ErrInDoubt, id, parts[0].name(), errors.Join(err, resolveErr))
		case decision == redo.Abort:
			c.abort(ctx, id, parts)
			return broken, errcode.Wrap(errcode.TxnRolledBack, err,
				"the connection to the server of "+parts[0].name()+" was lost during COMMIT")
		}
	} else if err != nil {
		c.abort(ctx, id, parts)
		if parts[0].Conn.OwnAccount() { // its user may have seen the proof for a commit decision
			broken = []*pool.Conn{parts[0].Conn}
		}
		return broken, err
	}
	c.failpoint("decided")
	broken = append(broken, c.finish(ctx, id, parts[1:])...)
	c.failpoint("committed")
	if len(broken) == 0 {
		c.purger.enqueue(id, parts[0].Conn.Pool())
	}
	return broken, nil
}

func newID() (string, error) {
	var b [12]byte
	if _, err := rand.Read(b[:]); err != nil {
		return "", fmt.Errorf("generate transaction ID: %w", err)
	}
	return fmt.Sprintf("%012x-%s", time.Now().UnixMicro(), hex.EncodeToString(b[:])), nil
}

// prepare saves a redo record for each participant except the first, in a separate transaction. It
// then deletes the record inside the participant's transaction. This proves that the transaction is
// still open, and locks the record so that recovery cannot replay it before it ends.
func (c *Committer) prepare(ctx context.Context, id string, parts []Participant) error {
	return forEachParticipant(parts[1:], func(p *Participant) error {
		r := redo.Record{
			TxnID: id, Participant: p.name(), Coordinator: parts[0].name(), Term: p.Term,
			ConnID: uint64(p.Conn.ConnectionID()), CoordConnID: uint64(parts[0].Conn.ConnectionID()),
			Database: p.Database, Settings: p.Settings, Statements: p.Redo, Key: p.Conn.Pool().RecordKey(),
		}
		if err := execAutocommit(ctx, p.Conn.Pool(), redo.InsertRecord(&r)); err != nil {
			return prepareError(p, err)
		}
		c.failpoint("saved")
		ok, err := deleteRecord(ctx, p.Conn, id)
		if err != nil {
			return prepareError(p, err)
		}
		if ok.Affected != 1 {
			return errcode.New(errcode.TxnRolledBack, "recovery aborted it as abandoned")
		}
		if ok.Status&wire.StatusInTrans == 0 {
			return errcode.New(errcode.TxnRolledBack, "the server of "+p.name()+" rolled it back")
		}
		return nil
	})
}

// prepareError returns the client error for a participant that could not be prepared. A write
// rejected because of a planned reparent or cutover is reported as an ordinary rollback.
func prepareError(p *Participant, err error) error {
	if my, ok := errors.AsType[*wire.MySQLError](err); ok && route.IsReadOnly(my) {
		return errcode.Wrap(errcode.TxnRolledBack, err, "the server of "+p.name()+" no longer accepts writes")
	}
	return errcode.Wrap(errcode.PrepareFailed, err, p.name())
}

// decide inserts the commit decision in the first participant's transaction and commits it. inDoubt
// is true if the outcome is unknown.
func (c *Committer) decide(ctx context.Context, id string, parts []Participant) (inDoubt bool, err error) {
	conn := parts[0].Conn
	if _, err := conn.Exec(ctx, decideSQL(conn, id, participantNames(parts))); err != nil {
		var my *wire.MySQLError
		if errors.As(err, &my) && my.Errno == errnoDuplicate {
			return false, errcode.New(errcode.TxnRolledBack, "recovery aborted it as abandoned")
		}
		return false, err // not in doubt: without COMMIT the server rolls back
	}
	if _, err := conn.Exec(ctx, "COMMIT"); err != nil {
		return route.IsCommitInDoubt(err), err
	}
	return false, nil
}

// finish commits the remaining participants. Recovery completes those that fail.
func (c *Committer) finish(ctx context.Context, id string, parts []Participant) (broken []*pool.Conn) {
	var mu sync.Mutex
	_ = forEachParticipant(parts, func(p *Participant) error {
		if _, err := p.Conn.Exec(ctx, "COMMIT"); err != nil {
			c.log.Warn("participant failed to commit after the commit decision; leaving it to recovery", "txn", id,
				"shard", p.name(), "error", err)
			mu.Lock()
			broken = append(broken, p.Conn)
			mu.Unlock()
		}
		return nil
	})
	return broken
}

// abort rolls back all participants except the first, which unlocks their redo records, and then
// deletes the records. Recovery cleans up after any failure.
func (c *Committer) abort(ctx context.Context, id string, parts []Participant) {
	_ = forEachParticipant(parts[1:], func(p *Participant) error {
		_, err := p.Conn.Exec(ctx, "ROLLBACK")
		if err == nil {
			err = execAutocommit(ctx, p.Conn.Pool(), []byte(redo.DeleteRecord(id)))
		}
		if err != nil {
			c.log.Warn("cannot delete the redo record of an aborted transaction; leaving it to recovery", "txn", id,
				"shard", p.name(), "error", err)
		}
		return nil
	})
}

// execAutocommit runs a statement in its own transaction on an overflow connection.
func execAutocommit(ctx context.Context, p *pool.Pool, sql []byte) error {
	_, err := p.ExecOverflow(ctx, sql)
	return err
}

// forEachParticipant runs f for all participants concurrently and joins their errors.
func forEachParticipant(parts []Participant, f func(*Participant) error) error {
	var wg sync.WaitGroup
	errs := make([]error, len(parts))
	for i := range parts {
		wg.Go(func() { errs[i] = f(&parts[i]) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
