package archiver

import (
	"context"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
)

const (
	// idleAfter is how long a shard keeps uploading after its last change. The rules of a cut need
	// real segments for some seconds after a commit or a DDL statement.
	idleAfter = 20 * time.Second
	// idleFlushInterval is how often an idle shard still uploads its heartbeats, because binlogs
	// are purged only when they are archived.
	idleFlushInterval = 5 * time.Minute
	// idleLease is how long a control node's permission lasts. Without a node that stores the idle
	// reports, an idle shard would hold back the restore point of all others.
	idleLease = 10 * time.Second
)

// idleState decides whether heartbeats are held back. It is safe for concurrent use.
type idleState struct {
	mu                     sync.Mutex
	allowedUntil, activeAt time.Time
	// unstored counts the transactions that the uploader has yet to store.
	unstored int
	// heldUntil is the time of the last held heartbeat in Unix microseconds, or 0.
	heldUntil int64
	// reported is the last time that a control node was told.
	reported int64
}

func (s *idleState) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// wake makes the shard upload everything for idleAfter.
func (s *idleState) wake() { s.update(func() { s.activeAt = time.Now() }) }

// hold reports whether a batch of heartbeats, of which the last has a time, stays in memory.
func (s *idleState) hold(last int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Now().After(s.allowedUntil) || time.Since(s.activeAt) < idleAfter {
		return false
	}
	s.heldUntil = last
	return true
}

// until returns the time up to which only heartbeats follow the stored segments, or 0.
func (s *idleState) until() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unstored > 0 {
		return 0
	}
	return s.heldUntil
}

// lastReported returns the last time that PollIdle has reported. It outlasts the idle period,
// so that the archive does not seem to lag by minutes while the held heartbeats are uploaded.
func (s *idleState) lastReported() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reported
}

// PollIdle renews or withdraws the permission to hold back heartbeats. It returns the statement
// that stands for those held so far, or nil.
func (a *Archiver) PollIdle(ctx context.Context, mayIdle bool) *backupv1.Idle {
	shard, isPrimary := a.cfg.Shard()
	archive, err := a.cfg.Archive()
	until := a.idle.until()
	canReport := mayIdle && isPrimary && err == nil
	// A restore learns of unfinished DDL only from segments.
	if !canReport || (until > 0 && a.mayRunDDL(ctx)) {
		a.idle.wake()
		return nil
	}
	a.idle.update(func() {
		a.idle.allowedUntil = time.Now().Add(idleLease)
		a.idle.reported = max(a.idle.reported, until)
	})
	if until == 0 {
		return nil
	}
	// The head is read after the time. If it has advanced since, the statement is still true.
	var head backup.SegmentRef
	a.update(func() { head = a.head })
	return archive.Log(backup.RefOf(shard)).IdleAfter(head, until)
}

func (a *Archiver) mayRunDDL(ctx context.Context) bool {
	found := false
	err := a.cfg.DB.EachRow(ctx, runningDDLQuery, func(row []string) {
		found = found || len(backup.ChangedObjects(row[1])) > 0
	})
	return found || err != nil
}
