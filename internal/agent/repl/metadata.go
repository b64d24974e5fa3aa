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
