package backend

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/rowcheck"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Locking reads take no gap locks at these isolation levels.
var (
	peekUncommitted = &pool.Settings{SQL: rowcheck.Uncommitted, Key: "peek uncommitted", Isolation: levelUncommitted}
	peekCommitted   = &pool.Settings{SQL: rowcheck.Committed, Key: "peek committed", Isolation: levelCommitted}
)

// Peek implements dml.Session. It uses a scratch connection, so that the shard does not join the
// transaction.
func (r *Statement) Peek(
	ctx context.Context, ref exec.ShardRef, sql []byte, mode dml.PeekMode, trusted bool,
) (found bool, err error) {
	b := r.b
	sh, err := r.shard(ref)
	if err != nil {
		return false, err
	}
	b.txMu.Lock()
	p := b.Tx.find(sh)
	// The session's own locks would block a scratch connection.
	wantsOwnRows := mode == dml.PeekOwn || mode == dml.PeekAwaitOwn
	seesOwnRows := p != nil && wantsOwnRows && p.mayBeInTxn()
	own := seesOwnRows || p != nil && p.tableLocks
	b.txMu.Unlock()
	// A locking read sees the newest rows instead of a snapshot.
	if own || mode >= dml.PeekSettled {
		sql = append(sql, " /*!80000 FOR SHARE */ /*M! LOCK IN SHARE MODE */"...)
		// A writer that still has its own row must not wait, because two that race for a value
		// would deadlock.
		if mode < dml.PeekAwait {
			sql = append(sql, " NOWAIT"...)
		}
	}
	var rows exec.Rows
	if !own {
		found, err = r.peekScratch(ctx, sh, sql, mode, trusted)
	} else if rows, err = r.Query(ctx, ref, exec.Query{SQL: sql, Lock: true, Internal: true}); err == nil {
		found = rows.Next()
		err = rows.Close()
	}
	// A deadlock on the session's own connection has rolled its transaction back, so it is an
	// error. So is MariaDB's answer to NOWAIT with innodb_rollback_on_timeout.
	b.txMu.Lock()
	isAborted := own && b.abortErr != nil
	b.txMu.Unlock()
	if errno.IsLockConflict(err) && !isAborted {
		return false, dml.ErrLocked
	}
	return found && err == nil, err
}

// TablesLocked implements exec.Locker.
func (r *Statement) TablesLocked() bool { return r.b.Tx.locked }

// Limits of HasAllCommits. A healthy commit has its redo record for a few milliseconds.
const (
	allCommitsTimeout = time.Second
	allCommitsPolls   = 4
	allCommitsDelay   = 5 * time.Millisecond
)

// HasAllCommits implements dml.Session.
func (r *Statement) HasAllCommits(ctx context.Context, ref exec.ShardRef) bool {
	b := r.b
	sh, err := r.shard(ref)
	if err != nil {
		return false
	}
	waitCtx, end := b.waitContextWithin(ctx)
	defer end()
	ctx, cancel := context.WithTimeout(waitCtx, allCommitsTimeout)
	defer cancel()
	ep, err := b.Route.Primary(ctx, sh)
	if err != nil {
		return false
	}
	// The connection is released between the queries, because there are few.
	firstColumn := func(sql string) (values []string, ok bool) {
		// Only the gateway's own account can read redo records.
		c, err := b.connectOutsideTxn(ctx, sh, ep, gatewayIdentity, pool.Request{Use: pool.Scratch})
		if err != nil {
			return nil, false
		}
		defer c.Release()
		_, rows, err := c.QueryAll(ctx, sql)
		if err != nil && isConnBroken(err) {
			c.Discard()
		}
		for _, row := range rows {
			values = append(values, row[0].String())
		}
		return values, err == nil
	}

	// A primary that is being replaced is fenced first.
	readOnly, ok := firstColumn("SELECT @@GLOBAL.read_only LIMIT 1")
	if !ok || !slices.Contains(readOnly, "0") && !slices.Contains(readOnly, "OFF") {
		return false
	}
	// A record is deleted by the transaction that commits its rows. A busy shard always has some,
	// so only those of the first query count.
	pending, ok := firstColumn(redo.SelectCoordinators())
	for range allCommitsPolls {
		if !ok || len(pending) == 0 {
			break
		}
		if retry.Sleep(ctx, allCommitsDelay) != nil {
			return false
		}
		pending, ok = firstColumn(redo.SelectRecords(pending, false))
	}
	// A primary that could not be fenced stays writable, and lacks the rows of its successor.
	return ok && len(pending) == 0 && b.cfg.Targets.ConfirmsTerm(ctx, ep)
}

// peekScratch reports whether a query returns a row on a connection outside the transaction. The
// query becomes a scalar subquery, so it must have one column and at most one row.
func (r *Statement) peekScratch(
	ctx context.Context, sh *discovery.Shard, sql []byte, mode dml.PeekMode, trusted bool,
) (bool, error) {
	b, settings := r.b, peekUncommitted
	if mode == dml.PeekCommitted {
		settings = peekCommitted
	}
	sql, err := b.ForServer(sh, sql)
	if err != nil {
		return false, err
	}
	waitCtx, end := b.waitContextWithin(ctx)
	defer end()
	// Only the primary has the rows of other open transactions.
	ep, err := b.Route.Primary(waitCtx, sh)
	if err != nil {
		return false, b.orInterrupted(err)
	}
	as := r.identity
	// The check is the gateway's own, so it must not fail for lack of the user's privileges.
	if trusted {
		as = SharedIdentity
	}
	connect := b.connectScratch
	if mode >= dml.PeekAwait {
		connect = b.connectHeld
	}
	c, err := connect(waitCtx, sh, ep, as, b.Class, settings)
	if err != nil {
		return false, b.ConnectError(ep, err)
	}
	b.track(c, true)
	defer b.release(c)
	if mode >= dml.PeekAwait {
		c.Dirty = true
		c.Prepend(fmt.Sprintf("SET innodb_lock_wait_timeout = %d", *r.lockTimeout/time.Second))
		defer b.publishWait(c)()
	}
	_, rows, err := c.QueryAll(ctx, "SELECT "+isWritable+", ("+string(sql)+") LIMIT 1")
	switch {
	case err != nil && (isConnBroken(err) || route.IsUnreachable(err)):
		c.Discard()
	case err != nil:
		return false, err
	case len(rows) != 1:
		return false, wire.ErrMalformed
	case rows[0][0].String() == "1":
		return !rows[0][1].IsNull(), nil
	default:
		// A primary is fenced before it is replaced, and then lacks the rows of its successor.
		err = errors.New("the server is read-only, so it cannot check a unique key")
	}
	// With this code, a statement outside a transaction is buffered and retried.
	return false, b.orInterrupted(errcode.Wrap(errcode.ServerUnreachable, err, ep.Addr))
}

// runContended runs an operator tree, and runs it again for as long as it races with another
// transaction for the value of a unique key.
func (r *Statement) runContended(ctx context.Context, p *plan.Plan, in exec.Input, sink exec.Sink) (wire.OK, error) {
	var began time.Time
	// These effects belong to earlier steps of the statement, which are not repeated.
	earlier := len(r.b.effects.current)
	for attempt := 1; ; attempt++ {
		ok, err := r.runWatched(ctx, p, in, sink)
		err = r.lockDuplicate(ctx, err)
		if errors.Is(err, errDuplicateGone) || errors.Is(err, exec.ErrRowMoved) {
			err = &dml.ContendedError{Key: strings.Join(p.OwnTables(), ", ")}
		}
		contended, is := errors.AsType[*dml.ContendedError](err)
		if !is {
			return ok, r.b.ExplainDenial(err)
		}
		// With innodb_rollback_on_timeout, MariaDB ends the transaction even for a NOWAIT.
		if r.b.abortErr != nil {
			return wire.OK{}, r.b.abortErr
		}
		if p.CallsWriter { // nothing has undone the writes of a query
			return wire.OK{}, errcode.New(errcode.KeyWaitTimeout, contended.Key)
		}
		// The timeouts cover all attempts together.
		if attempt == 1 {
			began = time.Now()
		}
		if contended.Regenerate {
			r.regenerations++
		} else if err := r.awaitKey(ctx, contended, began, attempt); err != nil {
			return wire.OK{}, err
		}
		// The attempt was undone. Unless it regenerates, the next one reuses its generated values.
		r.Warnings, r.stateShards = nil, nil
		r.reads.forgetWrites()
		r.b.effects.repeatFrom(earlier)
	}
}

// Regenerations implements dml.Session.
func (r *Statement) Regenerations() int { return r.regenerations }

// runUndoable is one attempt of runContended.
func (r *Statement) runUndoable(ctx context.Context, p *plan.Plan, in exec.Input, sink exec.Sink) (wire.OK, error) {
	if p.Class == plan.Write && (r.b.Tx.implicit > 0 || r.depth > 0) { // the plan's EnterTxn would do nothing
		exit, err := r.EnterStep(ctx)
		if err != nil {
			return wire.OK{}, err
		}
		ok, err := dml.Run(ctx, p, in, r, sink)
		return ok, exit(err)
	}
	if r.locksUntilEnd(p) {
		exit, err := r.EnterTxn(ctx)
		if err != nil {
			return wire.OK{}, err
		}
		ok, err := dml.Run(ctx, p, in, r, sink)
		return ok, exit(err)
	}
	autocommit := !r.b.Tx.Active()
	ok, err := dml.Run(ctx, p, in, r, sink)
	// When a writer gives way, those that wait for its row on the same shard can deadlock.
	if errno.Is(err, errno.Deadlock) && autocommit && !p.Effects.Changes() {
		if op, is := p.Root.(*plan.Insert); is && (op.Searches || op.ChecksUniqueness()) {
			return ok, &dml.ContendedError{Key: op.Table.String()}
		}
	}
	return ok, err
}

// locksUntilEnd reports whether p is a locking read in autocommit mode. It needs a transaction, or
// each shard would release its locks before the others have been read.
func (r *Statement) locksUntilEnd(p *plan.Plan) bool {
	b := r.b
	// Under SERIALIZABLE, a plain read inside a transaction takes locks too.
	readsTables := p.Class == plan.Read && len(p.Tables) > 0
	keepsLocksAnyway := r.InTransaction() || b.Tx.locked
	onPrimaries := !r.onReplicas && b.Route.Scope.Primary()
	if !readsTables || keepsLocksAnyway || !onPrimaries {
		return false
	}
	return p.Locks || b.isSerializable()
}

// awaitKey waits until the next attempt can succeed. began is the end of the first.
func (r *Statement) awaitKey(ctx context.Context, c *dml.ContendedError, began time.Time, attempt int) error {
	b := r.b
	// Two writers that see each other both give way, and then find nothing to wait for. A random
	// delay lets one of them win.
	delay := retry.Backoff{Min: 2 * time.Millisecond, Max: 100 * time.Millisecond}.Delay(attempt)
	if err := retry.Sleep(b.WaitContext(), rand.N(delay)); err != nil {
		return b.orInterrupted(err)
	}
	// Reading innodb_lock_wait_timeout costs a query, which a few restarts do without.
	if c.Await == nil && time.Since(began) < time.Second {
		return nil
	}
	if r.lockTimeout == nil {
		timeout, err := b.ReadTimeout("innodb_lock_wait_timeout")
		if err != nil {
			return err
		}
		r.lockTimeout = &timeout
	}
	timedOut := func() error {
		if time.Since(began) < *r.lockTimeout {
			return nil
		}
		return errcode.New(errcode.KeyWaitTimeout, c.Key)
	}
	if err := timedOut(); err != nil || c.Await == nil {
		return err
	}
	// The wait also ends early if the table is locked, or if a server has chosen the wait's own
	// connection as the victim of a deadlock. Another attempt then follows.
	if err := c.Await(ctx); !errors.Is(err, dml.ErrLocked) {
		return err
	}
	return timedOut()
}

// ReadTimeout asks a server for the session's value of a variable that is in seconds.
func (b *Backend) ReadTimeout(variable string) (timeout time.Duration, err error) {
	err = b.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
		// The cast and the LIMIT defeat the session's character_set_results and sql_select_limit.
		_, rows, err := QueryAll(ctx, c, "SELECT CAST(@@"+variable+" AS BINARY) LIMIT 1", 1)
		if err == nil && len(rows) == 1 {
			timeout, err = time.ParseDuration(string(rows[0][0]) + "s")
		}
		return err
	})
	return timeout, err
}
