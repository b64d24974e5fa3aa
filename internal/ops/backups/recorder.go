package backups

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

const (
	// recordInterval is how often the recorder checks for a change. It also exceeds the time that a
	// watch event is in transit.
	recordInterval = 250 * time.Millisecond
	// exportInterval is how often it reads the records that it does not watch.
	exportInterval = 30 * time.Second
	// confirmInterval is how often it confirms the newest snapshot while rows are being moved.
	confirmInterval = 2 * time.Second
	// maxPendingSnapshots bounds the snapshots that wait for the storage.
	maxPendingSnapshots = 64
)

// recorder stores a snapshot of the topology after each change. Every control node runs one.
type recorder struct {
	*Manager
	changed atomic.Bool
	users   userChanges
	// ready is true once the storage has been initialized and read.
	ready bool
	// last is the newest snapshot, which was still current at confirmed.
	last                         backup.SnapshotRef
	confirmed, exported, written time.Time
	pending                      []pendingSnapshot
}

type pendingSnapshot struct {
	ref      backup.SnapshotRef
	snapshot *backupv1.Snapshot
}

func (r *recorder) run(ctx context.Context) {
	for _, prefix := range []string{
		topo.KeyspacesRange, topo.RoutingRulesRange, topo.MovementsRange, topo.SchemaChangesRange, topo.CodeRange,
	} {
		go func() {
			for range r.Topo.WatchRange(ctx, prefix) {
				r.changed.Store(true)
			}
		}()
	}
	go func() {
		for users := range r.Topo.WatchRange(ctx, topo.UsersRange) {
			r.users.observe(users)
			r.changed.Store(true)
		}
	}()
	for delay := time.Duration(0); retry.Sleep(ctx, delay) == nil; {
		err := r.record(ctx)
		r.mu.Lock()
		// Log only the first failure of a series, because the loop repeats during an outage.
		firstFailure := err != nil && r.recorderErr == nil
		if firstFailure && ctx.Err() == nil && r.Cluster() != "" {
			r.Log.Warn("topology_not_archived", "error", err)
		}
		r.recorderErr = err
		r.mu.Unlock()
		delay = recordInterval
	}
}

func (r *recorder) record(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := r.archive()
	if err != nil {
		return err
	}
	if !r.ready {
		if err := r.load(ctx, a); err != nil {
			return err
		}
	}
	if err := r.observe(ctx); err != nil {
		r.changed.Store(true)
		return err
	}
	for ; len(r.pending) > 0; r.pending = r.pending[1:] {
		if err := a.PutSnapshot(ctx, r.pending[0].ref, r.pending[0].snapshot); err != nil {
			return err
		}
	}
	if !r.last.Moving || time.Since(r.written) < confirmInterval {
		return nil
	}
	r.written = time.Now()
	return a.Confirm(ctx, r.confirmed)
}

// load creates the repository if necessary, and finds the newest snapshot in it.
func (r *recorder) load(ctx context.Context, a backup.Archive) error {
	if err := a.Repo.Init(ctx); err != nil {
		return err
	}
	snapshots, err := a.Snapshots(ctx)
	if err != nil {
		return err
	}
	if len(snapshots) > 0 {
		r.last = snapshots[len(snapshots)-1]
	}
	confirmed, _ := a.Confirmed(ctx) // without it, a cutover counts as lasting longer
	r.confirmed = time.UnixMicro(max(confirmed, r.last.Time))
	r.ready = true
	return nil
}

// observe queues a snapshot if the topology has changed, and advances confirmed.
func (r *recorder) observe(ctx context.Context) error {
	now := time.Now()
	if !r.changed.Swap(false) && now.Sub(r.exported) < exportInterval {
		if !r.last.Moving {
			return nil
		}
		err := r.Topo.Confirm(ctx)
		if err == nil && !r.changed.Load() {
			r.confirmed = now.Add(-recordInterval)
		}
		return err
	}
	export, err := archive.Export(ctx, r.Topo.Store)
	if err != nil {
		return err
	}
	ref, snapshot, err := backup.NewSnapshot(export)
	if err != nil {
		return err
	}
	snapshot.UserChanges = r.users.take(export.At)
	// A user who was created and dropped between two exports leaves the contents as they were.
	if ref.Content != r.last.Content || len(snapshot.GetUserChanges()) > 0 {
		snapshot.PreviousUntil = timestamppb.New(r.confirmed)
		if n := len(r.pending); n >= maxPendingSnapshots { // the dropped one counts as part of a cutover
			dropped := r.pending[n-1].snapshot
			snapshot.PreviousUntil = dropped.GetPreviousUntil()
			snapshot.UserChanges = joinUserChanges(dropped, snapshot)
			r.pending = r.pending[:n-1]
		}
		r.demandIdleReports() // a restore to the latest point must include this change
		r.last = ref
		r.pending = append(r.pending, pendingSnapshot{ref, snapshot})
	}
	r.confirmed, r.exported = now, now
	return nil
}
