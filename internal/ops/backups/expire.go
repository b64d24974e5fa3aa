package backups

import (
	"context"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// expiryInterval is also the time limit of one pass. The next one continues its work.
const expiryInterval = time.Hour

// runExpiry deletes what no retention needs any more, until ctx is done.
func (m *Manager) runExpiry(ctx context.Context) {
	// Unlike a prune, this deletes last copies. It therefore distrusts the clock for a day after
	// the start, in case all hosts have come up with the same wrong time.
	var steps hostpause.Steps
	steps.Observe(hostpause.Read())
	steps.Doubt()
	for retry.Sleep(ctx, expiryInterval) == nil {
		if !m.Owns("expiry of archives") {
			continue
		}
		if err := m.expire(ctx, &steps); err != nil && ctx.Err() == nil {
			m.Log.Warn("archive_not_pruned", "error", err)
		}
	}
}

func (m *Manager) expire(ctx context.Context, steps *hostpause.Steps) error {
	ctx, cancel := context.WithTimeout(ctx, expiryInterval)
	defer cancel()
	a, err := m.archive()
	if err != nil {
		return err
	}
	// These can read a deleted keyspace, or an earlier cluster.
	readsArchive := func(w *workflowv1.Workflow) bool {
		return w.GetSpec().MessageIs(new(backupv1.RestoreSpec)) || w.GetKind() == KindVerify
	}
	open, err := m.Workflows.Journal().List(ctx, run.Filter{})
	if err != nil || slices.ContainsFunc(open, readsArchive) {
		return err
	}
	live, err := m.Topo.Keyspaces(ctx)
	// Without any keyspace, etcd may have lost its data, and no tablet confirms the time.
	if err != nil || len(live) == 0 {
		return err
	}
	return a.Expire(ctx, backup.Expiry{
		Live: live,
		HasPassed: func(period time.Duration, since time.Time) bool {
			return steps.Now(period).Add(-m.Fleet.ClockLead()).Sub(since) > period
		},
		Deleted: func(what string) { m.Log.Info("archive_pruned", "deleted", what) },
	})
}

// recordOrigin lets this cluster delete the archive of the one that it replaces.
func (r *restore) recordOrigin(ctx context.Context) {
	if r.repo == nil || r.work.Dry() {
		return
	}
	own, err := r.archive()
	var source backup.Archive
	if err == nil {
		source, err = r.sourceArchive()
	}
	if err == nil && source.Repo.URL() == own.Repo.URL() {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		err = own.PutOrigin(ctx, source, r.createdAt().AsTime())
	}
	if err != nil { // this must not fail the recovery from a disaster
		r.work.Note("cluster", "the archive of the earlier cluster will not be deleted automatically: "+err.Error())
	}
}
