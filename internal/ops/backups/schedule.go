package backups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	scheduleInterval = time.Second
	// listInterval is how often the backups of a keyspace are listed, and inventoryInterval its
	// logs, unless something is known to have changed.
	listInterval, inventoryInterval = time.Minute, time.Hour
	// scheduler is the requester of scheduled workflows.
	scheduler = "the backup schedule"
)

// keyspaceState is what a control node last read about a keyspace's backups. It is immutable.
type keyspaceState struct {
	backups []backup.Backup
	// unrestorable lists the serving shards whose newest archived commits cannot be restored.
	// withoutBase also lists those that would be restored from an empty server.
	unrestorable, withoutBase []string
	// key summarizes the inputs from which these lists were computed.
	key                 string
	listed, inventoried time.Time
	err                 error
}

// newest returns the newest usable backup. Its Manifest is nil if there is none.
func (s *keyspaceState) newest() backup.Backup {
	for _, b := range slices.Backward(s.backups) {
		if b.Usable() {
			return b
		}
	}
	return backup.Backup{}
}

// ParseSchedule parses BackupSchedule.when.
func ParseSchedule(when string) (cron.Schedule, error) {
	if strings.Contains(when, "TZ=") {
		return nil, errors.New("a schedule cannot have a time zone; its times are in UTC")
	}
	s, err := cron.ParseStandard("CRON_TZ=UTC " + when)
	if err == nil && s.Next(time.Unix(0, 0)).IsZero() {
		err = errors.New("it names no existing date")
	}
	if err != nil {
		return nil, fmt.Errorf("invalid schedule %q: %w", when, err)
	}
	return s, nil
}

// nextBackup returns when the schedule's next backup is due, and when it is overdue. Both are zero
// without a valid schedule. The first backup is due at now.
func nextBackup(s *topov1.BackupSchedule, newest backup.Backup, now time.Time) (due, overdue time.Time) {
	times, err := ParseSchedule(s.GetWhen())
	if err != nil {
		return due, overdue
	}
	due = now
	if newest.Manifest != nil {
		due = times.Next(newest.GetStartedAt().AsTime())
	}
	// Allow for a backup that takes twice as long as the last one.
	took := newest.GetFinishedAt().AsTime().Sub(newest.GetStartedAt().AsTime())
	return due, due.Add(max(2*took, times.Next(due).Sub(due)/4, 30*time.Second))
}

// invalidate makes the next use of a keyspace's state read the storage.
func (m *Manager) invalidate(keyspace string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.states[keyspace]; s != nil {
		stale := *s
		stale.listed = time.Time{}
		m.states[keyspace] = &stale
	}
}

// state returns a keyspace's state, which is at most maxAge old.
func (m *Manager) state(ctx context.Context, view *topo.KeyspaceView, maxAge time.Duration) *keyspaceState {
	keyspace := view.Record.GetName()
	shards := servingShards(view)
	m.mu.Lock()
	s := keyspaceState{}
	if cached := m.states[keyspace]; cached != nil {
		s = *cached
	}
	m.mu.Unlock()
	a, err := m.archive()
	retryIsDue := s.err != nil && time.Since(s.listed) > callTimeout
	if err == nil && (time.Since(s.listed) >= maxAge || retryIsDue) {
		var backups []backup.Backup
		if backups, _, s.err = a.Backups(ctx, keyspace); s.err == nil {
			s.backups = backups
		}
		s.listed = time.Now()
	}
	// A shard whose primary has not found the end of its archive yet cannot be judged.
	key := ""
	shards = slices.DeleteFunc(shards, func(shard *topov1.Shard) bool {
		status, _ := m.archiveStatus(shard)
		key += fmt.Sprintln(backup.RefOf(shard), shard.GetTerm(), status.GetChain())
		return status.GetChain() == 0
	})
	for _, b := range s.backups {
		key += fmt.Sprintln(b.GetId(), b.Usable())
	}
	// An inventory lists every shard's log, so it is repeated only when its inputs change.
	outdated := key != s.key || time.Since(s.inventoried) >= inventoryInterval
	if err == nil && s.err == nil && outdated {
		var inv *backup.Inventory
		if inv, s.err = a.LogCatalog().Inventory(ctx, keyspace); s.err == nil {
			s.key = key
			s.inventoried = time.Now()
			s.unrestorable = nil
			s.withoutBase = nil
			for _, shard := range shards {
				start := inv.Current(backup.RefOf(shard))
				if start == nil {
					s.unrestorable = append(s.unrestorable, shard.GetName())
				}
				if start == nil || start.Base == nil {
					s.withoutBase = append(s.withoutBase, shard.GetName())
				}
			}
		}
	}
	if err != nil {
		s.err = err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.states[keyspace] = &s
	return &s
}

// attempts tracks the automatic workflows of one keyspace.
type attempts struct {
	// goal identifies the work that was last started, and count how often in a row.
	goal  string
	count int
	next  time.Time
	// pruned is the newest backup at the time of the last prune.
	pruned string
	// busy is true if a workflow was open at the last check.
	busy bool
}

// backingOff reports whether it is too early for another attempt at a goal.
func (t *attempts) backingOff(goal string, now time.Time) bool {
	return goal == t.goal && now.Before(t.next)
}

// record counts an attempt. A goal that comes up again has failed, so its delay grows.
func (t *attempts) record(goal string, now time.Time) {
	if goal != t.goal {
		t.goal = goal
		t.count = 0
	}
	t.count++
	t.next = now.Add(retry.Backoff{Min: 30 * time.Second, Max: 30 * time.Minute}.Delay(t.count))
}

// schedule starts the workflows that are due until ctx is done.
func (m *Manager) schedule(ctx context.Context) {
	tracked := map[string]*attempts{}
	for retry.Sleep(ctx, scheduleInterval) == nil {
		views := m.Fleet.Keyspaces()
		maps.DeleteFunc(tracked, func(name string, _ *attempts) bool { return views[name] == nil })
		m.mu.Lock()
		maps.DeleteFunc(m.states, func(name string, _ *keyspaceState) bool { return views[name] == nil })
		m.mu.Unlock()
		for name, view := range views {
			if len(servingShards(view)) == 0 {
				continue
			}
			if tracked[name] == nil {
				tracked[name] = new(attempts)
			}
			if err := m.startDue(ctx, view, tracked[name]); err != nil && ctx.Err() == nil {
				m.Log.Warn("scheduled_backup_not_started", "keyspace", name, "error", err)
			}
		}
	}
}

// dueWork returns the workflow that a keyspace needs next. goal is empty if there is none, and
// stays the same while the workflow fails.
func dueWork(rec *topov1.Keyspace, s *keyspaceState, pruned string, now time.Time) (req run.Request, goal string) {
	schedule := rec.GetBackupSchedule()
	newest := s.newest()
	keyspace := rec.GetName()
	due, _ := nextBackup(schedule, newest, now)
	exists := newest.Manifest != nil
	hasRetention := schedule.GetKeep() > 0 || schedule.GetKeepFor() != nil
	// Older backups are deleted only in favor of one that has passed its verification.
	failed := schedule.GetVerify() && newest.Verification.GetError() != ""
	mayPrune := exists && hasRetention && !failed
	switch {
	case exists && schedule.GetVerify() && newest.Verification == nil:
		req = verifyRequest(&backupv1.VerifySpec{Keyspace: &keyspace, Id: newest.Id}, scheduler)
	case mayPrune && pruned != newest.GetId():
		req = pruneRequest(&backupv1.PruneSpec{Keyspace: &keyspace, Keep: schedule.Keep, KeepFor: schedule.KeepFor},
			scheduler)
	case !due.IsZero() && !due.After(now):
		req = backupRequest(keyspace, nil, scheduler)
	case len(s.backups) > 0 && len(s.withoutBase) > 0: // after a reshard, or a gap in the archive
		req = backupRequest(keyspace, nil, "control, because shard "+s.withoutBase[0]+" has no usable backup")
	default:
		return req, ""
	}
	req.Reservations = append(req.Reservations, "automatic backups of "+keyspace)
	return req, req.Kind + " " + newest.GetId()
}

func (m *Manager) startDue(ctx context.Context, view *topo.KeyspaceView, t *attempts) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	keyspace := view.Record.GetName()
	s := m.state(ctx, view, listInterval)
	due, goal := dueWork(view.Record, s, t.pruned, time.Now())
	if goal == "" || s.err != nil || !m.Owns("backups of "+keyspace) {
		return nil
	}
	open, err := m.openWorkflows(ctx, keyspace)
	if due.Kind != KindPrune { // a clone can take hours, and only a prune would harm it
		open = slices.DeleteFunc(open, isClone)
	}
	if err != nil || len(open) > 0 {
		t.busy = true
		return nil // doctor reports an unreachable topology
	}
	if !t.busy && t.backingOff(goal, time.Now()) {
		return nil
	}
	// Another node, or the workflow that has just ended, may have done the work.
	t.busy = false
	s = m.state(ctx, view, 0)
	req, goal := dueWork(view.Record, s, t.pruned, time.Now())
	if goal == "" || s.err != nil || t.backingOff(goal, time.Now()) {
		return nil
	}
	t.record(goal, time.Now())
	if _, err = m.Workflows.Begin(ctx, req); err == nil && req.Kind == KindPrune {
		t.pruned = s.newest().GetId()
	}
	return err
}
