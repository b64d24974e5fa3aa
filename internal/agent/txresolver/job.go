package txresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// job resolves one transaction on this server, on a dedicated connection.
type job struct {
	r      *Resolver
	header header
	// login reads the record. The replay runs under a less privileged account; see dialReplay.
	login  credentials.Login
	cancel context.CancelFunc
	// proxy replaces the usual account of the replay, unless it is nil; see withProxyIfNeeded.
	proxy *credentials.Login
	// inScratch is true for a job of CommitInScratch.
	inScratch bool
	// opening is true for a job started by BeforeOpen. It ignores read_only and takes the row
	// locks before it queries the coordinator.
	opening bool
	// takeover is what the job reports its progress to. It may be nil.
	takeover *takeover
	// hasWaitSlot is true if the job has one of the maxWaiting slots. It is guarded by Resolver.mu.
	hasWaitSlot bool
	// ready is closed when the transaction's row locks are held or cannot be taken. done is closed
	// when the job ends.
	ready, done chan struct{}
	readyOnce   sync.Once
	// lockErr is the error of a job that ended before it had the row locks. Read it after ready.
	lockErr error
	// deferred is true if the replay must wait until the server is writable. The record has no
	// valid signature, or the server refused a write as read-only.
	deferred bool
	// acceptsDifference is true if an operator has asked for a replay without checks.
	acceptsDifference bool
	// decision is set once it has been signaled to the hold step.
	decision redo.Decision
}

// markReady releases the callers that wait for the job's row locks.
func (j *job) markReady() { j.readyOnce.Do(func() { close(j.ready) }) }

// errBusy means that the original transaction or another replay has the redo record locked.
var errBusy = errors.New("the redo record is locked by another session")

// startJob starts a job for a redo record. It returns nil if one is running, the retry is not due,
// the phase does not match or no slot is free. owner is nil except for a job of BeforeOpen.
func (r *Resolver) startJob(h header, owner *takeover) *job {
	r.mu.Lock()
	defer r.mu.Unlock()
	opening := owner != nil
	if opening && owner != r.takeover { // it was interrupted
		return nil
	}
	t := r.retries[h.txnID]
	backingOff := t != nil && time.Now().Before(t.next)
	if r.jobs[h.txnID] != nil || backingOff {
		return nil
	}
	if r.base.Err() != nil || !r.phase.allowsJob(opening) {
		return nil
	}
	j := &job{
		r: r, header: h, login: r.cfg.App, opening: opening, takeover: owner,
		acceptsDifference: t != nil && t.acceptsDifference,
		ready:             make(chan struct{}), done: make(chan struct{}),
	}
	if opening {
		j.login = r.cfg.Admin
	}
	if !r.admit(j) {
		return nil
	}
	ctx, cancel := context.WithCancel(r.base)
	j.cancel = cancel
	r.jobs[h.txnID] = j
	r.wg.Go(func() {
		defer cancel()
		v, err := j.run(ctx)
		r.finishJob(j, v, err, ctx.Err() != nil)
		j.readyOnce.Do(func() {
			j.lockErr = err
			close(j.ready)
		})
		close(j.done)
	})
	return j
}

// finishJob records a job's result and schedules a retry if necessary.
func (r *Resolver) finishJob(j *job, v redo.Decision, err error, canceled bool) {
	id := j.header.txnID
	r.mu.Lock()
	delete(r.jobs, id)
	var t retryState
	switch {
	case err == nil:
		delete(r.retries, id)
	case !canceled && r.phase != phaseIdle:
		if r.retries[id] != nil {
			t = *r.retries[id]
		}
		t = t.after(err, time.Now())
		r.retries[id] = &t
	}
	r.mu.Unlock()
	log := r.cfg.Log.With("txn", id, "shard", j.header.participant, "coordinator", j.header.coordinator,
		"decision", string(v))
	switch {
	case err == nil && v != "":
		r.metrics.finished(v)
		log.Info("txn_resolved", "age", j.header.ageNow().Round(time.Millisecond))
	case err == nil, canceled, errors.Is(err, errBusy):
	case t.replayFailed:
		r.metrics.failed()
		if errors.Is(err, errDiffers) {
			r.metrics.changed.Inc()
		}
		log.Error("txn_replay_failed", "error", err, "attempts", t.attempts,
			"hint", "the record stays in _pelorus.redo; see docs/runbooks/unresolved-transaction.md")
	default:
		r.metrics.failed()
		log.Warn("txn_not_resolved_yet", "error", err, "attempts", t.attempts)
	}
}

// replayError is a non-transient failure to replay a redo record.
type replayError struct{ err error }

func (e *replayError) Error() string { return e.err.Error() }
func (e *replayError) Unwrap() error { return e.err }

// run resolves the transaction. It returns an empty decision and no error if the transaction was
// already resolved.
func (j *job) run(ctx context.Context) (redo.Decision, error) {
	if j.header.abandonedInHold(j.r.cfg.Timings) {
		return j.endHold(ctx)
	}
	var decision redo.Decision
	err := j.withProxyIfNeeded(ctx, func() (err error) {
		decision, err = j.replayOrDrop(ctx)
		return err
	})
	if _, isPermanent := errors.AsType[*replayError](err); isPermanent && !j.opening {
		err = errors.Join(err, j.markFailing(ctx))
	}
	return decision, err
}

// replayOrDrop is run for a transaction that no longer exists on the server.
func (j *job) replayOrDrop(ctx context.Context) (redo.Decision, error) {
	c, rec, err := j.lock(ctx)
	if _, ok := errors.AsType[*replayError](err); ok {
		return j.dropUnreadable(ctx, err)
	}
	if err != nil || c == nil {
		return "", err
	}
	defer c.Close()
	v := j.decision
	if v == "" && !j.opening {
		// Query the decision first to avoid replaying an aborted transaction. If the coordinator is
		// unreachable, replay anyway to lock the rows.
		if v, err = j.r.resolveDecision(ctx, &j.header); err != nil {
			if !j.r.acquireWaitSlot(j) {
				return "",
					fmt.Errorf("the transaction's rows are not locked because %d others are already waiting for "+
						"their coordinators: %w", maxWaiting, err)
			}
			j.r.cfg.Log.Info("txn_waits_for_coordinator", "txn", j.header.txnID,
				"coordinator", j.header.coordinator, "error", err)
		}
	}
	if v != redo.Abort {
		if err := j.replay(ctx, c, rec.database, j.r.statements(ctx, j.login, rec)); err != nil {
			// The server is still read-only for this account.
			j.deferred = errno.Is(err, errno.OptionPrevents)
			_, isPermanent := errors.AsType[*replayError](err)
			// The next attempt must find the record unlocked, however long the rollback takes.
			if isPermanent || needsProxy(err) {
				_, _ = c.Exec(ctx, "ROLLBACK") // closing the connection has the same effect, later
			}
			// A transaction that was rolled back can leave its record, and others can change its
			// rows.
			if isPermanent && !needsProxy(err) && v == "" {
				return j.dropUnreadable(ctx, err)
			}
			return v, err
		}
		j.markLostLocks(ctx, c)
	}
	if v == "" {
		return j.holdReplay(ctx, c)
	}
	j.markReady()
	if v == redo.Commit {
		return v, j.commit(ctx, c)
	}
	return v, j.drop(ctx, c)
}

// mayFollowWrites reports whether this server has accepted writes since the original transaction
// lost its locks.
func (j *job) mayFollowWrites() bool {
	if j.takeover == nil {
		return true
	}
	select {
	case <-j.takeover.done: // the server has opened without waiting for this replay
		return true
	default:
		return false
	}
}

// markLostLocks tells a merged binlog if other sessions could write before the replay on c had its
// row locks.
func (j *job) markLostLocks(ctx context.Context, c *client.Conn) {
	if !j.mayFollowWrites() {
		return
	}
	// The transaction must commit even without the mark, and a broken connection fails that anyway.
	_, _ = c.Exec(ctx, stamp.Savepoint{Kind: stamp.LostLocks}.SQL(marker.KeyOf(j.r.cfg.Peer.Secret())))
}

// dropUnreadable deletes a redo record that cannot be replayed, provided that the decision is
// abort.
func (j *job) dropUnreadable(ctx context.Context, cause error) (redo.Decision, error) {
	j.markReady() // there are no locks to wait for
	v, err := j.r.resolveDecision(ctx, &j.header)
	if err != nil || v != redo.Abort {
		return v, errors.Join(cause, err)
	}
	c, err := j.dialReplay(ctx)
	if err != nil {
		return v, err
	}
	defer c.Close()
	return v, j.drop(ctx, c)
}

// lock recreates the transaction's session, begins a transaction and locks the redo record. It
// returns a nil connection and no error if the record does not exist. During BeforeOpen it retries
// briefly, because a canceled replay may still hold the lock.
func (j *job) lock(ctx context.Context) (*client.Conn, *record, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*localTimeout)
	defer cancel()
	row, err := j.read(ctx)
	if err != nil || row == nil {
		return nil, nil, err
	}
	limit := time.Now().Add(busyTimeout)
	for {
		c, err := j.dialReplay(ctx)
		if err != nil {
			return nil, nil, err
		}
		rec, err := j.begin(ctx, c, row)
		if err == nil && rec != nil {
			return c, rec, nil
		}
		if errors.Is(err, errBusy) && j.header.overdue(j.r.cfg.Timings) {
			j.r.cfg.Log.Warn("txn_connection_killed", "txn", j.header.txnID, "age",
				j.header.age.Round(time.Millisecond),
				"conn", j.header.connID)
			err = errors.Join(err, j.killHolder(ctx))
		}
		_ = c.Close() // nothing was done on it
		// A replay with a proxy follows the job's own first attempt, which the server may still be
		// rolling back. Any other job is simply started again by a later poll.
		mustWait := (j.opening || j.proxy != nil) && errors.Is(err, errBusy)
		if !mustWait || time.Now().After(limit) || retry.Sleep(ctx, busyRetryDelay) != nil {
			return nil, nil, err
		}
	}
}

const (
	// busyTimeout is how long a disconnected session may keep a record locked. The server normally
	// notices the disconnect within milliseconds.
	busyTimeout    = time.Second
	busyRetryDelay = 20 * time.Millisecond
)

// errUnsigned means that the origin of a redo record cannot be verified. The record is replayed
// with application privileges once the server is writable.
var errUnsigned = errors.New("the redo record has no valid gateway signature, so its replay is deferred until the " +
	"server is writable")

// read returns the columns of redo.SelectRecord, or nil if there is no record. Records never
// change. A record needs a signature to be replayed on a fenced server.
func (j *job) read(ctx context.Context) ([]string, error) {
	rows, err := j.queryAsLogin(ctx, redo.SelectRecord(j.header.txnID))
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	h := &j.header
	r := rows[0]
	if j.opening && !slices.ContainsFunc(j.r.cfg.App.Accepted(), func(password string) bool {
		return redo.VerifySignature(redo.Key(password), h.txnID, h.participant, h.coordinator, r[0], r[1], []byte(r[2]))
	}) {
		j.deferred = true
		return nil, errUnsigned
	}
	if manifest, _ := redo.UnpackManifest(r[2]); manifest != nil { // the replay reports a damaged one
		j.r.noteFullySaved(h.txnID)
	}
	return r, nil
}

// dialReplay connects with an account that is limited to the keyspace.
func (j *job) dialReplay(ctx context.Context) (*client.Conn, error) {
	if j.proxy != nil {
		return dial(ctx, j.r.cfg.Network, j.r.cfg.Addr, *j.proxy, lockWaitSeconds*time.Second)
	}
	return j.dialKeyspace(ctx)
}

// dialKeyspace connects with the account of a replay that needs no proxy.
func (j *job) dialKeyspace(ctx context.Context) (*client.Conn, error) {
	account := flavor.OwnerAccount
	if j.opening {
		account = flavor.RecoveryAccount
	}
	return dial(ctx, j.r.cfg.Network, j.r.cfg.Addr, j.r.cfg.Admin.Derive(account, ""), lockWaitSeconds*time.Second)
}

func (j *job) steps(c *client.Conn) redo.Steps {
	s := redo.Steps{Procedure: redo.CommitProcedure, Key: redo.Key(j.r.cfg.App.Secret()), ConnID: c.ConnectionID()}
	if j.opening {
		s.Procedure = redo.RecoveryProcedure
	}
	return s
}

// killHolder kills the connection of the original transaction.
func (j *job) killHolder(ctx context.Context) error {
	c, err := dial(ctx, j.r.cfg.Network, j.r.cfg.Addr, j.login, time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	return kill(ctx, c, j.header.connID)
}

// startTransaction gives a session the settings of a redo record, and starts a transaction.
func (j *job) startTransaction(ctx context.Context, c *client.Conn, settings string) error {
	setup := []string{"SET NAMES utf8mb4 COLLATE utf8mb4_general_ci, time_zone = DEFAULT"}
	if settings != "" {
		setup = append(setup, settings)
	}
	setup = append(setup, fmt.Sprintf("SET SESSION innodb_lock_wait_timeout = %d", lockWaitSeconds))
	if c.Has(flavor.SnapshotIsolation) {
		// The lock step reads the keys and so starts a snapshot. A row that changes afterward must
		// not fail the replay of a transaction that is already decided.
		setup = append(setup, "SET SESSION "+redo.NoSnapshotIsolation)
	}
	// Two replays can run in another order than their originals, and must not wait for each other's
	// gap locks. The session's access mode may have been overridden by START TRANSACTION.
	setup = append(setup, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
	for _, sql := range setup {
		if _, err := c.Exec(ctx, sql); err != nil {
			return &replayError{fmt.Errorf("prepare the session of %s: %w", j.header.txnID, err)}
		}
	}
	if _, err := c.Exec(ctx, "START TRANSACTION"); err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	return nil
}

// begin starts the replay's transaction and locks the record, whose columns are in row. It returns
// nil and no error if the record no longer exists.
func (j *job) begin(ctx context.Context, c *client.Conn, row []string) (*record, error) {
	if err := j.startTransaction(ctx, c, row[1]); err != nil {
		return nil, err
	}
	_, err := c.Exec(ctx, j.steps(c).Lock(j.header.txnID))
	if errno.Is(err, errno.LockNoWait, errno.LockWaitTimeout) {
		return nil, errBusy
	}
	if errno.Is(err, redo.NoRecord) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	rec, err := parseRecord(j.header.txnID, row)
	if err != nil {
		return nil, &replayError{fmt.Errorf("read the redo record of %s: %w", j.header.txnID, err)}
	}
	return rec, nil
}

// transientErrnos lists the retryable errors: lock wait timeouts, deadlocks, and errors from a
// server that is being fenced or shut down.
func transientErrnos() []uint16 {
	return []uint16{
		errno.LockWaitTimeout, errno.Deadlock, errno.OptionPrevents, errno.OfflineMode, errno.ServerShutdown,
		errno.Interrupted,
	}
}

// replay executes the statements, by default in recordDatabase. If their effect is not the original
// one, the error wraps errDiffers.
func (j *job) replay(
	ctx context.Context, c *client.Conn, recordDatabase string, statements iter.Seq2[redo.Statement, error],
) error {
	var used *mentions // nil under a proxy, which may use any view
	if j.proxy == nil {
		var err error
		if used, err = newMentions(ctx, c); err != nil {
			return err
		}
	}
	checks := checker{job: j, replay: c}
	defer checks.close()
	database := "" // the last one selected here
	for st, err := range statements {
		if errors.Is(err, redo.ErrInvalidEncoding) {
			return &replayError{err}
		}
		if err != nil {
			return err
		}
		if j.takeover != nil {
			j.takeover.statements.Add(1)
		}
		st.Database = cmp.Or(st.Database, recordDatabase)
		if st.Kind.IsCheck() {
			if err := checks.run(ctx, &st); err != nil {
				return err
			}
			continue
		}
		if err := j.replayStatement(ctx, c, &st, st.Database != database); err != nil {
			return err
		}
		database = st.Database
		if used != nil {
			used.add(&st)
		}
	}
	if used != nil {
		return used.check(ctx, c)
	}
	return nil
}

// replayStatement is replay for one statement.
func (j *job) replayStatement(ctx context.Context, c *client.Conn, st *redo.Statement, selectDatabase bool) error {
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	if selectDatabase {
		if err := c.InitDBUTF8(ctx, st.Database); err != nil {
			return classifyReplayError("USE "+value.Ident(st.Database), err)
		}
	}
	if st.Kind == redo.RemoveNewRows {
		if err := j.removeNewRows(ctx, c, st); err != nil {
			return classifyReplayError(string(st.SQL), err)
		}
		return nil
	}
	for _, sql := range st.SetupSQL() {
		if _, err := c.Exec(ctx, sql); err != nil {
			return classifyReplayError(sql, err)
		}
	}
	ok, err := c.Exec(ctx, string(st.SQL))
	if err != nil {
		return classifyReplayError(string(st.SQL), err)
	}
	if j.acceptsDifference || st.MatchesReplay(ok.Affected, ok.Info) {
		return nil
	}
	return &replayError{rowdata.Errorf("%w: %q affected %d rows instead of %d",
		errDiffers, abbreviate(string(st.SQL)), ok.Affected, st.Affected)}
}

// classifyReplayError wraps err in a replayError unless it is transient.
func classifyReplayError(sql string, err error) error {
	err = rowdata.Errorf("replay %q: %w", abbreviate(sql), err)
	if n := errno.Of(err); n == 0 || slices.Contains(transientErrnos(), n) {
		return err
	}
	return &replayError{err}
}

// abbreviate shortens a statement for logs and errors.
func abbreviate(sql string) rowdata.Text {
	const shown = 60
	return rowdata.Statement(sql, shown)
}

// waitForDecision retries until the coordinator returns a decision.
func (j *job) waitForDecision(ctx context.Context) (redo.Decision, error) {
	for attempt := 1; ; attempt++ {
		v, err := j.r.resolveDecision(ctx, &j.header)
		if err == nil {
			return v, nil
		}
		if attempt == 1 || attempt%10 == 0 {
			j.r.cfg.Log.Warn("txn_waits_for_coordinator", "txn", j.header.txnID, "coordinator", j.header.coordinator,
				"attempt", attempt, "error", err)
		}
		j.r.metrics.failed()
		if retry.Sleep(ctx, retryDelay(attempt)) != nil {
			return "", ctx.Err()
		}
	}
}

// commit deletes the redo record and commits the replayed transaction. It does not start after
// Stop. If the semi-sync ACK times out, the commit continues on the server, and the presence of the
// record later shows the outcome.
func (j *job) commit(ctx context.Context, c *client.Conn) error {
	j.r.commits.RLock()
	defer j.r.commits.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	_, err := c.Exec(ctx, j.steps(c).Delete(j.header.txnID))
	if err != nil && !errno.Is(err, redo.NoRecord) {
		return fmt.Errorf("delete the redo record before the commit: %w", err)
	}
	if err != nil {
		return fmt.Errorf("the redo record locked by this session no longer exists: %w", errBusy)
	}
	if _, err := c.Exec(ctx, "COMMIT"); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	return nil
}

// drop rolls back the replay and deletes the redo record.
func (j *job) drop(ctx context.Context, c *client.Conn) error {
	j.r.commits.RLock()
	defer j.r.commits.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	for _, sql := range []string{"ROLLBACK", "SET autocommit = 1", j.steps(c).Delete(j.header.txnID)} {
		if _, err := c.Exec(ctx, sql); err != nil && !errno.Is(err, redo.NoRecord) {
			return fmt.Errorf("delete the redo record: %w", err)
		}
	}
	return nil
}
