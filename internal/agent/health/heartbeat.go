package health

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// WriteHeartbeat writes the primary's heartbeat row. Each server has its own row, so the writes
// never conflict. Like any commit, it waits for a semi-sync ACK.
func (r *Reader) WriteHeartbeat(ctx context.Context, uid uint32, alias string, term uint64) error {
	return r.db.Exec(ctx, fmt.Sprintf(heartbeatPrefix+"VALUES (%d, UTC_TIMESTAMP(6), %d, '%s')"+
		" ON DUPLICATE KEY UPDATE ts = VALUES(ts), term = VALUES(term), alias = VALUES(alias)", uid, term, alias))
}

const heartbeatPrefix = "INSERT INTO " + flavor.Sidecar + ".heartbeat (id, ts, term, alias) "

// killHeartbeats kills the sessions that are writing a heartbeat and returns their number.
func (r *Reader) killHeartbeats(ctx context.Context) (running int, err error) {
	list, err := r.db.Query(ctx, "SHOW FULL PROCESSLIST")
	if err != nil {
		return 0, fmt.Errorf("find the heartbeat session: %w", err)
	}
	for i := range list.Rows {
		session := list.Map(i)
		if !strings.HasPrefix(session["Info"], heartbeatPrefix) {
			continue
		}
		running++
		if err := r.db.Exec(ctx, "KILL "+session["Id"]); err != nil && !errno.Is(err, errno.NoSuchThread) {
			return running, fmt.Errorf("kill the heartbeat session: %w", err)
		}
	}
	return running, nil
}

// heartbeatGracePeriod is how long a running heartbeat gets to finish. heartbeatKillInterval is the
// delay between kill attempts after that.
const (
	heartbeatGracePeriod  = 200 * time.Millisecond
	heartbeatKillInterval = 20 * time.Millisecond
)

// StopHeartbeat waits for the running heartbeat write, and kills it if it is blocked. Heartbeats
// use the DBA account, which read_only does not stop. One that committed after the term's final
// position would be an errant transaction.
//
// The caller must ensure that no new heartbeat starts. done is closed when WriteHeartbeat returns,
// and is nil before the first call. waited is false if no heartbeat was running.
func (r *Reader) StopHeartbeat(ctx context.Context, done <-chan struct{}) (waited bool, err error) {
	select {
	case <-done:
		return false, nil
	default:
		if done == nil {
			return false, nil
		}
	}
	if closedWithin(ctx, done, heartbeatGracePeriod) {
		return true, nil
	}
	for {
		running, err := r.killHeartbeats(ctx)
		if err != nil {
			return true, err
		}
		// The call can return while the server's session is still committing, so both must have
		// ended.
		if closedWithin(ctx, done, heartbeatKillInterval) && running == 0 {
			return true, nil
		}
		if ctx.Err() != nil {
			return true, fmt.Errorf("stop the running heartbeat: %w", ctx.Err())
		}
	}
}

// closedWithin reports whether c is closed within limit.
func closedWithin(ctx context.Context, c <-chan struct{}, limit time.Duration) bool {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-c:
		return true
	case <-timer.C:
	case <-ctx.Done():
	}
	return false
}

// HeartbeatStuck reports whether a fault in the server keeps the heartbeat from committing. It is
// false if the cause is a lock, a missing semi-sync ACK or a full disk, which have their own
// remedies. failing is Writes.CommitFailing. The process list is read through db.
func (r *Reader) HeartbeatStuck(ctx context.Context, db *dba.DB, failing bool) (bool, error) {
	list, err := db.Query(ctx, "SHOW PROCESSLIST")
	if err != nil {
		return false, fmt.Errorf("find the heartbeat session: %w", err)
	}
	r.mu.Lock()
	fl := r.fl
	r.mu.Unlock()
	// A truncated list may omit the session that waits for an ACK.
	if fl == nil || list.Truncated || r.diskFull.Load() {
		return false, nil
	}
	stuck := failing
	for i := range list.Rows {
		session := list.Map(i)
		// The heartbeat may be queued behind that session's commit group, in an ordinary commit
		// state.
		if fl.AwaitsAck(session["State"]) {
			return false, nil
		}
		stuck = stuck || strings.HasPrefix(session["Info"], heartbeatPrefix) && fl.IsStuckCommit(session["State"])
	}
	return stuck, nil
}

// fullDiskBytes is the free space below which a full disk may be what blocks commits.
const fullDiskBytes = 32 << 20

// isStorageError reports whether the server failed to write its binlog or its data.
func isStorageError(err error) bool {
	return errno.Is(err, errno.WriteFailed, errno.EngineError, errno.CommitFailed, errno.BinlogImpossible)
}
