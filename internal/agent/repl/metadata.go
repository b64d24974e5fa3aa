package repl

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// hasBrokenMetadata reports whether err means that the server could not load its replication
// metadata. On MySQL, a crash during RESET REPLICA or a source change leaves metadata that names a
// deleted relay log. On MariaDB, the cause is a damaged index of the relay log.
func (r *Repl) hasBrokenMetadata(err error) bool {
	if r.fl.IsMariaDB() {
		return errno.Is(err, errno.ReplicaMetadata)
	}
	return errno.Is(err, errno.ReplicaNotConfigured, errno.ConnectionMetadata, errno.ApplierMetadata)
}

// resetIfDamaged calls resetMetadata if connect has failed because the metadata or the relay log
// is damaged. Otherwise it returns changed and cause, which are the results of connect.
func (r *Repl) resetIfDamaged(ctx context.Context, src Source, changed bool, cause error) (bool, error) {
	if r.hasBrokenMetadata(cause) {
		return r.resetMetadata(ctx, src, cause)
	}
	// A MariaDB replica discards its relay log anyway when it restarts.
	if !r.fl.Has(flavor.KeepsRelayLog) {
		return changed, cause
	}
	rs, configured, err := r.status(ctx)
	if err != nil || !configured || !r.mustRefetch(rs) {
		return changed, cause
	}
	reset, err := r.resetMetadata(ctx, src, cause)
	if reset {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.refetchedAt = rs.Applied
	}
	return changed || reset, err
}

// mustRefetch reports whether a MySQL applier has stopped at a part of the relay log that it cannot
// read. A power loss leaves zeros or half an event at the end of a file. The server continues in a
// new file, and its applier never gets past the damage.
func (r *Repl) mustRefetch(rs flavor.ReplicaStatus) bool {
	number := num(rs.LastSQLErrno)
	isUnreadable := number == errno.ReplicaFatalLogged || number == errno.RelayLogReadFailed
	// Without a connected receiver the source may be down, and asking it would delay a failover.
	canRefetch := text(rs.Receiver) == "Yes"
	r.mu.Lock()
	defer r.mu.Unlock()
	// The fatal error has other causes too. If a fresh copy fails in the same place, it is one of
	// those.
	hasFailedAgain := r.refetchedAt != nil && *r.refetchedAt == text(rs.Applied)
	return isUnreadable && canRefetch && !hasFailedAgain
}

// resetMetadata discards the replication metadata and the relay log, and connects to the primary
// src. The primary must have begun its term, so that it has every acknowledged transaction of that
// log.
func (r *Repl) resetMetadata(ctx context.Context, src Source, cause error) (changed bool, err error) {
	source, addr := r.dialSource(src)
	defer source.Close()
	queryCtx, cancel := context.WithTimeout(ctx, sourcePositionTimeout)
	defer cancel()
	// Until the source has its term marker, this relay log may have the only copy of a transaction.
	if term, err := (&Repl{db: source, fl: r.fl}).lastTermMarker(queryCtx); err != nil || term < src.Term {
		return false, fmt.Errorf("%w; replication is reset once %s has begun term %d", cause, addr, src.Term)
	}
	// The loss is persisted before it happens, so that a crash in between cannot hide it.
	if err := r.setRequiredPosition(unknownMarker); err != nil {
		return false, err
	}
	r.log.Warn("replication_reset", "reason", cause.Error())
	if err := r.db.Exec(ctx, r.fl.StopReplication(), r.fl.ResetReplica()); err != nil {
		return true, fmt.Errorf("reset the replication metadata: %w", err)
	}
	return r.connect(ctx, src, false)
}

// checkNoGlobalLock fails while a global read lock would block MariaDB from storing its replication
// position. That statement would wait with a mutex that every replication status query needs. The
// check itself waits up to timeout, which lets the Unblocker see the conflict.
func (r *Repl) checkNoGlobalLock(ctx context.Context, timeout time.Duration) error {
	if !r.fl.IsMariaDB() {
		return nil
	}
	// This locking read conflicts with a global read lock, but touches no row.
	_, err := r.db.Query(ctx,
		fmt.Sprintf("SELECT 1 FROM %s.term_marker LIMIT 0 FOR UPDATE WAIT %d", flavor.Sidecar, timeout/time.Second))
	if errno.Is(err, errno.LockWaitTimeout) {
		return fmt.Errorf("cannot start replication while a session holds a global read lock; end that session: %w",
			ErrRefused)
	}
	return nil // any other problem shows in the next statement
}
