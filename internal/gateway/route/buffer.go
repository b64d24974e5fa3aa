package route

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const (
	// fencedRetryDelay is the delay before a statement retries a server that rejected it, unless
	// the topology changes first. It is long compared with a statement, so few are in flight when
	// the fenced server kills its connections. It also exceeds the idle time after which the pool
	// checks a connection.
	fencedRetryDelay = 500 * time.Millisecond
	// promotionRetryDelay is the retry delay for a new primary that is not writable yet. One of the
	// waiting statements probes it more often, every probeRetryDelay.
	promotionRetryDelay = 50 * time.Millisecond
	probeRetryDelay     = 5 * time.Millisecond
)

// IsDisconnect reports whether the error means that the server is closing the connection. As with a
// broken connection, the outcome of an in-flight write is unknown.
func IsDisconnect(my *wire.MySQLError) bool {
	switch my.Errno {
	case errno.ServerShutdown, errno.MariaDBConnectionKilled, errno.SessionKilled:
		return true
	case errno.IdleTimeout: // MariaDB uses the number for an unrelated error
		return strings.Contains(my.Message, "disconnected by the server")
	case errno.BinlogImpossible: // binlog_error_action=ABORT_SERVER; crash recovery commits what was logged
		return strings.Contains(strings.ToLower(my.Message), "abort")
	}
	return false
}

// IsCommitInDoubt reports whether err leaves the outcome of a COMMIT unknown. This is true if:
//   - the connection broke or the server is closing it;
//   - the statement was killed, which servers can report after committing;
//   - a file write failed, which can happen after the transaction reached the binlog.
func IsCommitInDoubt(err error) bool {
	var my *wire.MySQLError
	if !errors.As(err, &my) {
		return true
	}
	return IsDisconnect(my) || my.Errno == errno.Interrupted || my.Errno == errno.WriteFailed
}

// IsReparentError reports whether a server error may be caused by a reparent rather than by the
// statement.
func IsReparentError(my *wire.MySQLError) bool {
	return my.Errno == errno.OptionPrevents || my.Errno == errno.ReadOnlyMode || IsDisconnect(my)
}

// BufferState tracks the failover buffering of one statement outside a transaction. The statement
// waits for a writable primary for up to Router.WaitPrimary. The zero value has not been buffered
// yet.
type BufferState struct {
	// Choice says which other shards could run the statement; see Router.Substitute.
	Choice plan.Choice
	// NoWait makes Buffer return at once, for a caller that can do without the shard.
	NoWait bool

	substitute   *discovery.Shard   // the shard that has replaced the first, or nil
	failedShards []*discovery.Shard // those that were replaced
	fullServers  int                // see AvoidFull

	deadline  time.Time
	firstAddr string // the first server that rejected the statement
	stopErr   error  // why buffering stopped early: buffer full, or ErrMoved
	// failedReplicas holds the addresses of the replicas on which the statement has failed.
	failedReplicas []string
}

// ErrOr returns the error for the client after Buffer returned false: the reason why buffering
// stopped early, or else err.
func (h *BufferState) ErrOr(err error) error {
	if h.stopErr != nil {
		return h.stopErr
	}
	return err
}

// IsReadOnly reports whether the server rejected a write because it is read-only.
func IsReadOnly(my *wire.MySQLError) bool {
	return my.Errno == errno.ReadOnlyMode ||
		my.Errno == errno.OptionPrevents && strings.Contains(my.Message, "read-only")
}

// IsUnreachable reports whether a connection attempt failed because the server is down, shutting
// down or not accepting clients.
func IsUnreachable(err error) bool {
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		// The application account is locked while the shard is not serving.
		return my.Errno == errno.OfflineMode || IsDisconnect(my) || errno.IsAccountLocked(err)
	}
	gaveUp := errors.Is(err, context.Canceled) || pool.StallCause(err) != nil
	return !pool.IsBusy(err) && !gaveUp
}

// Buffer blocks after ep rejected a statement until a retry may succeed, and returns the endpoint
// to retry on. It returns false if buffering timed out or stopped early, the statement is not for a
// primary, or ctx is done.
func (r *Router) Buffer(
	ctx context.Context, h *BufferState, sh *discovery.Shard, ep *discovery.Endpoint,
) (*discovery.Endpoint, bool) {
	if !r.Scope.Primary() || h.NoWait {
		return nil, false
	}
	sh = h.Shard(sh)
	if !r.Limiter.acquire(r.Bytes) {
		h.stopErr = bufferFullError(sh)
		return nil, false
	}
	defer r.Limiter.release(r.Bytes)
	if h.deadline.IsZero() {
		h.deadline, h.firstAddr = time.Now().Add(r.WaitPrimary), ep.Addr
	}
	ctx, cancel := context.WithDeadline(ctx, h.deadline)
	defer cancel()
	var delay time.Duration
	var writable <-chan struct{}
	// A new primary is about to become writable, whereas a fenced one is about to be replaced.
	promoting := ep.Addr != h.firstAddr || ep.AwaitingWritable()
	if !promoting {
		delay = r.readOnlyRetryDelay()
	} else {
		var isProber bool
		var done func()
		writable, isProber, done = ep.WatchWritable()
		defer done()
		delay = promotionRetryDelay
		if isProber {
			delay = probeRetryDelay
		}
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	for retryDue := false; ; {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := r.Targets.Changed()
		if r.moved(sh) {
			h.stopErr = movedError(sh)
			return nil, false
		}
		current := r.currentPrimary(sh)
		if current != nil && (retryDue || current.Addr != ep.Addr) {
			return current, ctx.Err() == nil
		}
		select {
		case <-changed:
			// The new primary may have become writable even if this topology change did not affect
			// the shard's record.
			retryDue = retryDue || promoting
		case <-writable:
			retryDue = true
		case <-timer.C:
			retryDue = true
		case <-ctx.Done():
			return nil, false
		}
	}
}

// readOnlyRetryDelay returns the delay before retrying a server that rejected a write.
func (r *Router) readOnlyRetryDelay() time.Duration {
	if r.Targets.RulesRecentlyChanged() { // the table's write block is lifted shortly after a cutover
		return promotionRetryDelay
	}
	return fencedRetryDelay
}

// PrimaryAddr returns the address of the shard's current primary. It returns "" if there is none or
// the session does not target primaries.
func (r *Router) PrimaryAddr(sh *discovery.Shard) string {
	if current := r.currentPrimary(sh); current != nil && r.Scope.Primary() {
		return current.Addr
	}
	return ""
}

// currentPrimary returns the shard's current primary, or nil.
func (r *Router) currentPrimary(sh *discovery.Shard) *discovery.Endpoint {
	ks := r.Targets.CurrentKeyspace(sh)
	if ks == nil {
		return nil
	}
	if current := ks.Shard(sh.Name); current != nil {
		return current.Primary
	}
	return nil
}

// BufferPlan is like Buffer for a multi-shard plan that failed with err, and reports whether to
// retry. The failed attempt must not have sent anything to the client or left changes on a server.
// It waits until deadline at most.
func (r *Router) BufferPlan(ctx context.Context, deadline time.Time, err error) bool {
	if !IsTransient(err) || pool.StallCause(err) != nil || !r.Limiter.acquire(r.Bytes) {
		return false
	}
	defer r.Limiter.release(r.Bytes)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	return r.WaitBeforeRetry(ctx)
}

// IsTransient reports whether err was caused by a reparent or cutover rather than by the statement.
func IsTransient(err error) bool {
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	unavailable := fromServer && (IsReadOnly(my) || IsUnreachable(my))
	e, coded := errcode.Of(err)
	if !coded {
		return unavailable
	}
	switch e.Code() {
	case errcode.ServerUnreachable, errcode.TxnRolledBack:
		return true
	case errcode.PrepareFailed:
		return unavailable || !fromServer
	case errcode.SequenceMissing: // sequence values are allocated before any write
		return unavailable || errcode.Has(err, errcode.ServerUnreachable)
	}
	return false
}

// WaitBeforeRetry waits for a topology change or for the read-only retry delay. It returns false if
// ctx is done.
func (r *Router) WaitBeforeRetry(ctx context.Context) bool {
	timer := time.NewTimer(r.readOnlyRetryDelay())
	defer timer.Stop()
	select {
	case <-r.Targets.Changed():
	case <-timer.C:
	case <-ctx.Done():
		return false
	}
	return ctx.Err() == nil
}
