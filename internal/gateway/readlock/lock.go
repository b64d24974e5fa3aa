package readlock

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// MaxAcquireTime limits Acquire. It outlasts the registration of a dead gateway, and the
	// takeover of a log by another control node.
	MaxAcquireTime = 30 * time.Second
	// maxLag is how long the log may take to catch up if commits are to be paused. It must do so
	// twice within MaxPause.
	maxLag = MaxPause / 2
	// restFactor is how much longer than a failed pause commits run before the next one.
	restFactor = 4
	minRest    = 250 * time.Millisecond
)

// Session is what a lock needs from its session. Only Announce is called from another goroutine.
type Session interface {
	// Announce delivers a message to all gateways. It fails unless all have answered.
	Announce(ctx context.Context, m *busv1.ReadLock) error
	// Locate calls binlogv1.LogService.Locate.
	Locate(ctx context.Context, isUrgent bool) (*binlogv1.LocateResponse, error)
	// Snapshot replaces the session's snapshot of the keyspace, on the same connections. It returns
	// the term of each shard's server, and fails if a shard is missing.
	Snapshot() (terms map[string]uint64, _ error)
	// Rollback ends the snapshot and releases its connections.
	Rollback()
}

// Lock is a read lock that a session of this gateway holds. Only that session may use it.
type Lock struct {
	Keyspace string
	// Position has exactly the transactions of the session's snapshot.
	Position *binlogv1.Position

	session  Session
	id, user string
	// pausedAt is when commits were last paused, and pausedUntil when they resume by themselves.
	pausedAt, pausedUntil time.Time
	stopRenewal           func()
}

// Acquire takes a lock for a session of user, which must have no transaction. It tries until ctx
// ends, and then returns the reason for the last failure. On success the session has a snapshot at
// the lock's position, and commits stay paused until Release or for MaxPause.
func Acquire(ctx context.Context, s Session, keyspace, user string) (*Lock, error) {
	l := &Lock{Keyspace: keyspace, session: s, id: rand.Text(), user: user}
	var reason error
	for ctx.Err() == nil {
		l.pausedAt = time.Time{}
		err := l.attempt(ctx)
		if err == nil {
			l.startRenewal(ctx)
			return l, nil
		}
		// An attempt that was cut short says less than the one before it.
		if reason == nil || ctx.Err() == nil {
			reason = err
		}
		l.Position = nil
		l.withdraw(ctx)
		s.Rollback()
		rest := minRest
		if !l.pausedAt.IsZero() {
			rest += restFactor * min(time.Since(l.pausedAt), MaxPause)
		}
		_ = retry.Sleep(ctx, rest) // the loop checks ctx
	}
	if reason == nil {
		reason = context.Cause(ctx)
	}
	return nil, reason
}

func (l *Lock) attempt(ctx context.Context) error {
	// Whatever is down shows here, before any write waits. The snapshot also takes the connections,
	// of which paused transactions could leave none in the pools.
	l.pausedUntil = time.Time{}
	if _, err := l.session.Snapshot(); err != nil {
		return err
	}
	if err := l.awaitLog(ctx); err != nil {
		return err
	}
	if err := l.announce(ctx); err != nil {
		return err
	}

	l.pausedAt = time.Now()
	l.pausedUntil = l.pausedAt.Add(MaxPause)
	paused, cancel := context.WithDeadline(ctx, l.pausedUntil)
	defer cancel()
	if err := l.announce(paused); err != nil {
		return err
	}
	position, err := l.findPosition(paused)
	if err != nil {
		return err
	}

	// The user's other sessions get a pause of their own, in which to take the same snapshot.
	l.Position = position
	l.pausedUntil = time.Now().Add(MaxPause)
	return l.announce(ctx)
}

// awaitLog waits until the log is nearly up to date.
func (l *Lock) awaitLog(ctx context.Context) error {
	for {
		began := time.Now()
		end, err := l.session.Locate(ctx, true)
		switch {
		case err != nil && ctx.Err() != nil:
			return fmt.Errorf("the binlog has not caught up with the shards: %w", err)
		case err != nil:
			return err
		case end.DumpObstacle != nil:
			return errors.New(end.GetDumpObstacle())
		case end.GetHasPendingStatement():
			return errPendingStatement
		case time.Since(began) <= maxLag:
			return nil
		}
	}
}

var (
	errPendingStatement = errors.New("only some shards have run a DDL statement")
	errWritesContinue   = errors.New("transactions have kept committing while the gateways paused their writes")
)

// findPosition takes snapshots until nothing commits around one, or ctx ends.
//
// The log has only transactions that are visible on all their shards, so the snapshot has all that
// precede the first end. Any transaction of which the snapshot has even a part precedes the second.
func (l *Lock) findPosition(ctx context.Context) (*binlogv1.Position, error) {
	before, err := l.session.Locate(ctx, true)
	if err != nil {
		return nil, fmt.Errorf("wait for the binlog during the pause: %w", err)
	}
	for repeats := false; ; repeats = true {
		terms, err := l.session.Snapshot()
		if err != nil {
			return nil, err
		}
		after, err := l.session.Locate(ctx, true)
		switch {
		case err != nil && repeats && ctx.Err() != nil:
			return nil, errWritesContinue
		case err != nil:
			return nil, fmt.Errorf("wait for the binlog during the pause: %w", err)
		}
		err = Verify(before.GetPosition().GetTransactions(), terms, after)
		if !errors.Is(err, errLaterCommit) {
			return after.GetPosition(), err
		}
		before = after
	}
}

var errLaterCommit = errors.New("a later transaction has committed")

// Verify returns nil if a snapshot has exactly the first transactions of the log. The log must have
// had that many before the snapshot, and after must be from a call of Locate that began after it.
// terms is as returned by Session.Snapshot.
func Verify(transactions uint64, terms map[string]uint64, after *binlogv1.LocateResponse) error {
	switch {
	// A former primary, or a shard that has been replaced, lacks the latest transactions.
	case !maps.Equal(terms, after.GetTerms()):
		return errors.New("the shards or their primaries have changed")
	case after.DumpObstacle != nil:
		return errors.New(after.GetDumpObstacle())
	case after.GetHasPendingStatement():
		return errPendingStatement
	case after.GetPosition().GetTransactions() != transactions:
		return errLaterCommit
	}
	return nil
}

// announce sends the lock's current state to all gateways.
func (l *Lock) announce(ctx context.Context) error {
	m := &busv1.ReadLock{
		Id: &l.id, Keyspace: &l.Keyspace, User: &l.user, Ttl: durationpb.New(lockTTL),
		Pause: durationpb.New(max(time.Until(l.pausedUntil), 0)),
	}
	if l.Position != nil {
		m.Transactions = new(l.Position.GetTransactions())
	}
	return l.session.Announce(ctx, m)
}

// startRenewal keeps the gateways from forgetting the lock. It outlasts ctx.
func (l *Lock) startRenewal(ctx context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	go func() {
		defer close(done)
		for retry.Sleep(ctx, lockTTL/3) == nil {
			_ = l.announce(ctx) // the holder's snapshot stays valid in any case
		}
	}()
	l.stopRenewal = func() {
		cancel()
		<-done
	}
}

// withdraw has the gateways forget the lock, even if ctx has ended.
func (l *Lock) withdraw(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), MaxPause)
	defer cancel()
	_ = l.session.Announce(ctx, &busv1.ReadLock{Id: &l.id}) // otherwise it expires
}

// Release ends the lock, but not the session's snapshot. It returns for how long commits were
// paused, and whether they had already resumed.
func (l *Lock) Release(ctx context.Context) (paused time.Duration, hadResumed bool) {
	hadResumed = time.Now().After(l.pausedUntil)
	l.stopRenewal()
	l.withdraw(ctx)
	return min(time.Since(l.pausedAt), l.pausedUntil.Sub(l.pausedAt)), hadResumed
}

// DelayTransactions has all gateways delay the new transactions of some databases, until resume is
// called or for MaxPause. The running ones go on, and release their tables. A gateway that misses
// the announcement only makes the caller's attempt less likely to succeed.
func DelayTransactions(ctx context.Context, s Session, databases []string) (resume func()) {
	l := &Lock{session: s, id: rand.Text()}
	announcing, cancel := context.WithTimeout(ctx, MaxPause/2)
	defer cancel()
	pause := durationpb.New(MaxPause)
	_ = s.Announce(announcing, &busv1.ReadLock{Id: &l.id, Databases: databases, Ttl: pause, Pause: pause})
	return func() { l.withdraw(ctx) }
}
