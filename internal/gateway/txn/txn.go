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
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/clock"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/tracing"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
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
	// Database is the default database of the statements in Redo that name none.
	Database string
	// Settings is the SET statement for the session's settings, or "". A replay runs it first.
	Settings string
	Redo     []redo.Statement
	// Stream replaces Redo if the statements must be saved in parts; see redo.AppendStatement.
	// Reserve then becomes redo.Manifest.Reserve.
	Stream  io.Reader
	Reserve []redo.Statement
	// Written has the rows that it may have changed. Nil means any.
	Written footprint.Set
	// BeforeDecision is a statement for the gateway's own account, or "". It is committed on the
	// shard's server when all redo records exist, and before any shard commits.
	BeforeDecision string
	// Confirm, unless it is nil, is called when all redo records exist. Its error rolls the
	// transaction back.
	Confirm func() error
	// Vacates is true if another participant may get a unique value that this one gives up. The
	// commit must then have the mark redo.MovesRows.
	Vacates bool
	// Primary waits until the shard has a primary and returns its pool. It is called only after the
	// shard has failed to confirm its commit. If it is nil, the commit stays in doubt.
	Primary func(ctx context.Context) (*pool.Pool, error)
	// Trace gets a child for each step of the commit on this shard. It may be nil.
	Trace *tracing.Span

	manifest  *redo.Manifest // of the parts that have been sent
	hold      *hold          // set while the connection waits for the decision
	finishing traces.Span
}

func (p *Participant) name() string { return p.Keyspace + "/" + p.Shard }

func (p *Participant) startSpan(step string) traces.Span {
	return p.Trace.On(step, p.Keyspace, p.Shard)
}

// ErrInDoubt is wrapped in the error when the transaction's outcome is not known yet. Recovery
// resolves it.
var ErrInDoubt = errors.New("the transaction's outcome is being decided")

// ErrNotApplied is wrapped in the error when the transaction is committed, but a participant has
// not confirmed its part. Recovery applies it.
var ErrNotApplied = errors.New("the transaction is committed, so do not repeat it, but it may not be visible yet")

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
	// Active reports whether a fault is injected.
	Active func(Fault) bool
}

// Fault is a defect that a test injects, to show that it would notice it.
type Fault string

// The faults.
const (
	NoHold           Fault = "no-hold"           // participants wait for the decision on idle connections
	NoWait           Fault = "no-wait"           // COMMIT does not wait for failed participants
	NoGate           Fault = "no-gate"           // snapshots ignore the commits in progress
	NoPosition       Fault = "no-position"       // a batch commits without its position
	LoseParticipants Fault = "lose-participants" // their connections break after the decision
)

func (h Hooks) has(f Fault) bool { return h.Active != nil && h.Active(f) }

// Steps returns the steps of a commit in order:
//   - begin: nothing has been written
//   - saved: one redo record is saved
//   - prepared: all redo records are saved and locked
//   - decided: the coordinator has committed
//   - committed: all participants have committed
func Steps() []string {
	return []string{"begin", "saved", "prepared", "decided", "committed"}
}

// StepLost follows the step "decided" only if a participant has failed to commit.
const StepLost = "lost"

// Committer runs atomic commits. Safe for concurrent use.
type Committer struct {
	// Clock supplies the time in the IDs, by which a merged binlog orders the transactions. It may
	// be nil, and must be set before the first call.
	Clock *clock.Clock

	log    *slog.Logger
	hooks  Hooks
	purger *decisionPurger
	saver  saver
	links  links
	gate   gate
	peers  peers
}

// NewCommitter creates a Committer. Close it before closing the participants' pools.
func NewCommitter(log *slog.Logger, hooks Hooks) *Committer {
	c := &Committer{log: log, hooks: hooks}
	c.purger = newDecisionPurger(c)
	return c
}

// Close deletes the queued decision rows, which takes a few seconds at most. The decisions of later
// commits are left to recovery.
func (c *Committer) Close() {
	c.purger.close()
	c.links.close()
	c.gate.wg.Wait()
}

func (c *Committer) failpoint(step string) {
	if c.hooks.At != nil {
		c.hooks.At(step)
	}
}

// Commit atomically commits the participants' open transactions. The marks become part of the
// transaction's ID.
//
// A nil error means that every participant has committed. An error that wraps neither ErrInDoubt
// nor ErrNotApplied means that nothing was committed, and the caller must roll back every
// connection. The caller must always discard the connections in broken.
func (c *Committer) Commit(
	ctx context.Context, parts []Participant, marks ...redo.Mark,
) (broken []*pool.Conn, err error) {
	ctx = context.WithoutCancel(ctx) // a client disconnect must not interrupt the commit
	id, err := newID(c.Clock.Now())
	if err != nil {
		return nil, err
	}
	for _, mark := range marks {
		id += string(mark)
	}
	if err := c.peers.mark(ctx, parts); err != nil {
		return nil, err
	}
	// This takes time in proportion to the transaction, so it precedes the timer.
	if err := saveParts(ctx, id, parts[1:]); err != nil {
		return c.abort(ctx, id, parts), err
	}
	// One timer is cheaper than a context that every statement must watch.
	timeout := time.AfterFunc(decisionTimeout, func() {
		for i := range parts {
			_ = parts[i].Conn.Kill() // it may be closed already
		}
	})
	defer timeout.Stop()
	start := time.Now()
	c.failpoint("begin")
	if err := c.prepare(ctx, id, parts, slices.Contains(marks, redo.AddsChildren)); err != nil {
		return c.abort(ctx, id, parts), err
	}
	if err := confirm(parts); err != nil {
		return c.abort(ctx, id, parts), err
	}
	if err := runBeforeDecision(ctx, parts); err != nil {
		return c.abort(ctx, id, parts), err
	}
	if err := c.awaitReadLeases(ctx, parts); err != nil {
		return c.abort(ctx, id, parts), err
	}
	c.failpoint("prepared")
	// The decision must have time to finish before the timer closes the connections.
	if time.Since(start) > decisionTimeout/2 {
		return c.abort(ctx, id, parts), errcode.New(errcode.TxnRolledBack, "the prepare phase timed out")
	}
	// A participant that has lost its row locks can still be rolled back now, but not after the
	// decision.
	if err := checkHolds(parts[1:]); err != nil {
		return c.abort(ctx, id, parts), err
	}
	if inDoubt, err := c.decide(ctx, id, parts); inDoubt {
		broken = []*pool.Conn{parts[0].Conn}
		decision, resolveErr := c.resolve(ctx, id, parts)
		switch {
		// The coordinator may have committed, so the participants must neither commit nor roll
		// back.
		case resolveErr != nil:
			return append(broken, abandon(parts[1:])...),
				fmt.Errorf("%w: %s on %s: %w", ErrInDoubt, id, parts[0].name(), errors.Join(err, resolveErr))
		case decision == redo.Abort:
			return append(broken, c.abort(ctx, id, parts)...), errcode.Wrap(errcode.TxnRolledBack, err,
				"the connection to the server of "+parts[0].name()+" was lost during COMMIT")
		}
	} else if err != nil {
		// The user may have seen the proof for a commit decision, which stays valid on this
		// connection.
		return append(c.abort(ctx, id, parts), parts[0].Conn), err
	}
	c.failpoint("decided")
	failed := c.finish(ctx, id, parts[1:])
	for _, p := range failed {
		broken = append(broken, p.Conn)
	}
	if len(failed) > 0 && !c.hooks.has(NoWait) {
		// The decision is made, and the wait for recovery has its own limit.
		timeout.Stop()
		c.failpoint(StepLost)
		if err := awaitApplied(ctx, id, failed); err != nil {
			return broken, fmt.Errorf("%w: %s on %w", ErrNotApplied, id, err)
		}
	}
	c.failpoint("committed")
	// Recovery may still need the decision of a transaction that has lost a connection.
	if len(broken) == 0 {
		c.purger.enqueue(id, parts[0].Conn.Pool())
		timeout.Stop() // deleting many parts can outlast it
		for i := range parts {
			c.deleteParts(ctx, id, &parts[i])
		}
	}
	return broken, nil
}

// Advance stores the position of a batched statement in the open transaction on conn, which must
// then be the only writer or the coordinator.
func (c *Committer) Advance(ctx context.Context, conn *pool.Conn, position redo.BatchPosition) error {
	if c.hooks.has(NoPosition) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout)
	defer cancel()
	_, err := conn.Exec(ctx, steps(conn).Advance(position))
	return err
}

func newID(now int64) (string, error) {
	var b [12]byte
	if _, err := rand.Read(b[:]); err != nil {
		return "", fmt.Errorf("generate transaction ID: %w", err)
	}
	return idPrefix(now) + hex.EncodeToString(b[:]), nil
}

// idPrefix returns the start of the IDs from a time in microseconds, which orders them.
func idPrefix(at int64) string { return fmt.Sprintf("%012x-", at) }

// prepare saves a redo record for each participant except the first, in a separate transaction. It
// then deletes the record inside the participant's transaction. This proves that the transaction is
// still open, and locks the record so that recovery cannot replay it before it ends.
//
// If savesFirst is true, every proof follows all saves. The lock on a parent must be known to have
// lasted until its child has a record, for which a deletion waits.
func (c *Committer) prepare(ctx context.Context, id string, parts []Participant, savesFirst bool) error {
	written := footprintOf(parts)
	save := func(p *Participant) error {
		r := redo.Record{
			TxnID: id, Participant: p.name(), Coordinator: parts[0].name(), Term: p.Term,
			ConnID: uint64(p.Conn.ConnectionID()), CoordConnID: uint64(parts[0].Conn.ConnectionID()),
			Database: p.Database, Settings: p.Settings, Statements: p.Redo, Manifest: p.manifest,
			Key: p.Conn.Pool().RecordKey(), Footprint: written,
		}
		if id := p.Conn.Identity(); id != nil {
			r.Account = id.Account
		}
		if p.Keyspace != parts[0].Keyspace {
			for i := range parts {
				if parts[i].Keyspace == p.Keyspace {
					r.Branches++
				}
			}
		}
		span := p.startSpan("save record")
		err := c.saver.save(ctx, p.Conn.Pool(), &r)
		span.End(err != nil)
		if err != nil {
			return prepareError(p, err)
		}
		c.failpoint("saved")
		return nil
	}
	if savesFirst {
		if err := forEachParticipant(parts[1:], save); err != nil {
			return err
		}
	}
	return forEachParticipant(parts[1:], func(p *Participant) error {
		if !savesFirst {
			if err := save(p); err != nil {
				return err
			}
		}
		span := p.startSpan("prepare")
		ok, err := c.lockRecord(ctx, p, id)
		span.End(err != nil)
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

// footprintOf returns redo.Record.Footprint.
func footprintOf(parts []Participant) string {
	// Each record has the rows of all shards, so with many shards it names only their tables.
	const maxShardsWithKeys = 8
	f := footprint.Footprint{}
	for i := range parts {
		switch p := &parts[i]; {
		case p.Written == nil:
			f[p.name()] = footprint.Everything()
		case len(parts) > maxShardsWithKeys:
			f[p.name()] = p.Written.Tables()
		default:
			f[p.name()] = p.Written
		}
	}
	return f.String()
}

// confirm calls each Participant.Confirm.
func confirm(parts []Participant) error {
	for i := range parts {
		if parts[i].Confirm == nil {
			continue
		}
		if err := parts[i].Confirm(); err != nil {
			return err
		}
	}
	return nil
}

// runBeforeDecision runs each Participant.BeforeDecision.
func runBeforeDecision(ctx context.Context, parts []Participant) error {
	if !slices.ContainsFunc(parts, func(p Participant) bool { return p.BeforeDecision != "" }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout/2)
	defer cancel()
	return forEachParticipant(parts, func(p *Participant) error {
		if p.BeforeDecision == "" {
			return nil
		}
		if _, err := p.Conn.Pool().ExecOverflow(ctx, []byte(p.BeforeDecision)); err != nil {
			return prepareError(p, err)
		}
		return nil
	})
}

// awaitReadLeases waits until no gateway has a read lease for a shard on which a moved value can
// outlast the decision. The redo records, which must exist by now, prevent new leases.
func (c *Committer) awaitReadLeases(ctx context.Context, parts []Participant) error {
	// The coordinator commits first, so its values are gone before they appear elsewhere.
	mayShowTwice := slices.ContainsFunc(parts[1:], func(p Participant) bool { return p.Vacates })
	if !mayShowTwice {
		return nil
	}
	return retry.Sleep(ctx, redo.LeaseWait)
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
	// A COMMIT sent on a closed connection would have an unknown outcome.
	if err := conn.Wire().CheckIdle(); err != nil {
		return false, err
	}
	span := parts[0].startSpan("decide")
	_, err = conn.Exec(ctx, steps(conn).Commit(id, participantNames(parts)))
	span.End(err != nil)
	return err != nil && route.IsCommitInDoubt(err), decideError(err)
}

func decideError(err error) error {
	// Only a resolver's abort can occupy the transaction's key in the decision table.
	if errno.Is(err, errno.DuplicateEntry) {
		return errcode.New(errcode.TxnRolledBack, "recovery aborted it as abandoned")
	}
	return err
}

// finish commits the remaining participants and returns those that fail. Recovery completes them.
func (c *Committer) finish(ctx context.Context, id string, parts []Participant) (failed []*Participant) {
	if c.hooks.has(LoseParticipants) {
		abandon(parts)
	}
	for i := range parts {
		parts[i].finishing = parts[i].startSpan("finish")
	}
	for i, err := range end(ctx, id, parts, redo.Commit) {
		p := &parts[i]
		p.finishing.End(err != nil)
		if err != nil {
			c.log.Warn("participant failed to commit after the commit decision; leaving it to recovery", "txn", id,
				"shard", p.name(), "error", err)
			_ = p.Conn.Kill() // recovery cannot replay a transaction that is still open
			failed = append(failed, p)
		}
	}
	return failed
}

// abort rolls back all participants except the first, which unlocks their redo records, and then
// deletes the records. Recovery cleans up after any failure.
func (c *Committer) abort(ctx context.Context, id string, parts []Participant) (broken []*pool.Conn) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	for i, err := range end(ctx, id, parts[1:], redo.Abort) {
		p := &parts[i+1]
		if err == nil {
			_, err = p.Conn.Pool().ExecOverflow(ctx, []byte(redo.DeleteRecord(id)))
		} else {
			broken = append(broken, p.Conn)
		}
		if err != nil {
			c.log.Warn("cannot delete the redo record of an aborted transaction; leaving it to recovery", "txn", id,
				"shard", p.name(), "error", err)
			continue
		}
		c.deleteParts(ctx, id, p)
	}
	return broken
}

// forEachParticipant runs f for all participants concurrently and joins their errors.
func forEachParticipant(parts []Participant, f func(*Participant) error) error {
	if len(parts) == 1 {
		return f(&parts[0])
	}
	var wg sync.WaitGroup
	errs := make([]error, len(parts))
	for i := range parts {
		wg.Go(func() { errs[i] = f(&parts[i]) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
