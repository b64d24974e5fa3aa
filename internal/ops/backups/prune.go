package backups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// factDelete lists the backups to delete. factOldest is the oldest one to keep, if older logs
	// are to be deleted too.
	factDelete, factOldest = "delete", "oldest"
	// maxPruned bounds the backups that one workflow deletes.
	maxPruned = 2000
)

func pruneRequest(spec *backupv1.PruneSpec, by string) run.Request {
	title := "prune the backups of " + spec.GetKeyspace()
	if spec.Id != nil {
		title = "delete backup " + spec.GetId()
	}
	return run.Request{
		ID: run.NewID(spec.GetKeyspace(), "backup-prune", time.Now()), Kind: KindPrune, Title: title, Spec: spec,
		By:           by,
		Reservations: []string{"retention of " + spec.GetKeyspace()},
	}
}

func (m *Manager) pruneSteps() []run.Step {
	return []run.Step{{
		Step: workflow.Step{Name: "select", Changes: "selects the backups to delete", ReadOnly: true,
			Tries: maxAttempts},
		Do: withSpec(m.selectPruned), Timeout: stepTimeout,
	}, {
		Step: workflow.Step{
			Name: "delete", Changes: "deletes the backups, and the archived binlogs that only they need",
			NoReturn: "deleted objects cannot be brought back",
		},
		Do: withSpec(m.prune), Timeout: copyTimeout,
		Done: func(context.Context, *run.Work) fact.Truth { return fact.Unknown },
	}}
}

// openWorkflows returns the unfinished workflows that write or read a keyspace's backups.
func (m *Manager) openWorkflows(ctx context.Context, keyspace string) ([]*workflowv1.Workflow, error) {
	all, err := m.Workflows.Journal().List(ctx, run.Filter{})
	return slices.DeleteFunc(all, func(w *workflowv1.Workflow) bool { return !usesBackups(w, keyspace) }), err
}

// usesBackups reports whether a workflow writes or reads a keyspace's backups.
func usesBackups(w *workflowv1.Workflow, keyspace string) bool {
	spec, _ := w.GetSpec().UnmarshalNew() // nil if its type is unknown
	switch s := spec.(type) {
	case *backupv1.RestoreSpec:
		// A restore that names no keyspace reads all of them.
		return len(s.GetKeyspaces()) == 0 || slices.Contains(s.GetKeyspaces(), keyspace)
	case *backupv1.BackupSpec:
		return s.GetKeyspace() == keyspace
	case *backupv1.VerifySpec:
		return s.GetKeyspace() == keyspace
	case *backupv1.PruneSpec:
		return s.GetKeyspace() == keyspace
	case *orchv1.RecoverySpec:
		return s.GetKeyspace() == keyspace && s.GetSource() == backup.Donor
	}
	return false
}

// isClone reports whether a result of openWorkflows fills a tablet from a backup.
func isClone(w *workflowv1.Workflow) bool { return w.GetSpec().MessageIs(new(orchv1.RecoverySpec)) }

func (m *Manager) selectPruned(ctx context.Context, w *run.Work, spec *backupv1.PruneSpec) error {
	a, err := m.archive()
	if err != nil {
		return err
	}
	backups, unfinished, err := a.Backups(ctx, spec.GetKeyspace())
	if err != nil {
		return err
	}
	open, err := m.openWorkflows(ctx, spec.GetKeyspace())
	if err != nil {
		return err
	}
	now := m.clockSteps.Now(spec.GetKeepFor().AsDuration())
	// This node's clock may have been ahead since before it started.
	if spec.KeepFor != nil {
		now = now.Add(-m.Fleet.ClockLead())
	}
	doomed, err := selectBackups(spec, backups, unfinished, open, now)
	if err != nil {
		return err
	}
	if doomed.oldestKept != "" {
		if err := w.Set(factOldest, workflow.Text(doomed.oldestKept)); err != nil {
			return err
		}
	}
	ids := doomed.finished
	for _, id := range doomed.abandoned {
		// The backup may have been published, and its workflow ended, since it was listed.
		if _, err := a.Manifest(ctx, spec.GetKeyspace(), id); errors.Is(err, storage.ErrNotFound) {
			ids = append(ids, id)
		}
	}
	return w.Set(factDelete, workflow.Texts(ids))
}

// selection is what one prune deletes.
type selection struct {
	// finished lists backups that have a manifest, and abandoned those that never got one.
	finished, abandoned []string
	// oldestKept is the backup before which archived binlogs are deleted. If it is empty, all stay.
	oldestKept string
}

// selectBackups decides what a prune deletes. backups are the keyspace's finished backups, oldest
// first, unfinished the IDs of the others, and open the result of openWorkflows.
func selectBackups(
	spec *backupv1.PruneSpec, backups []backup.Backup, unfinished []string, open []*workflowv1.Workflow, now time.Time,
) (s selection, err error) {
	running := map[string]bool{}
	for _, other := range open {
		// Every other kind reads a backup and its binlogs.
		if other.GetKind() != KindBackup && other.GetKind() != KindPrune {
			return s, refusef("workflow %s is reading the backups of %s; wait for it or cancel it",
				other.GetId(), spec.GetKeyspace())
		}
		running[other.GetId()] = true // a backup has the ID of its workflow
	}
	// Deleting one backup by name leaves the binlogs, which older backups may still need.
	if spec.Id != nil {
		s.finished, err = selectOne(backups, spec)
		return s, err
	}
	for _, id := range unfinished {
		if !running[id] && len(s.abandoned) < maxPruned {
			s.abandoned = append(s.abandoned, id)
		}
	}
	hasPolicy := spec.Keep != nil || spec.KeepFor != nil
	oldest, ok := backup.Retain(backups, int(spec.GetKeep()), now.Add(-spec.GetKeepFor().AsDuration()))
	if !hasPolicy || !ok {
		return s, nil
	}
	oldest = min(oldest, maxPruned)
	for _, b := range backups[:oldest] {
		s.finished = append(s.finished, b.GetId())
	}
	// The limit may have stopped at a damaged backup, from which nothing can be restored.
	if backups[oldest].Usable() {
		s.oldestKept = backups[oldest].GetId()
	}
	return s, nil
}

// selectOne returns the backup that a spec names.
func selectOne(backups []backup.Backup, spec *backupv1.PruneSpec) ([]string, error) {
	i := slices.IndexFunc(backups, func(b backup.Backup) bool { return b.GetId() == spec.GetId() })
	if i < 0 {
		return nil, refusef("there is no backup %s; see \"pelorus backup list\"", spec.GetId())
	}
	others := slices.Concat(backups[:i], backups[i+1:])
	lastUsable := backups[i].Usable() && !slices.ContainsFunc(others, backup.Backup.Usable)
	if lastUsable && !spec.GetForce() {
		return nil, refusef("%s is the only usable backup of %s; create another one first, or use --force",
			spec.GetId(), spec.GetKeyspace())
	}
	return []string{spec.GetId()}, nil
}

// prune first ends the restorable times that it is about to break, so that an interruption leaves
// nothing that is listed but cannot be restored.
func (m *Manager) prune(ctx context.Context, w *run.Work, spec *backupv1.PruneSpec) error {
	a, err := m.archive()
	if err != nil {
		return err
	}
	defer m.invalidate(spec.GetKeyspace())
	inv, err := a.LogCatalog().Inventory(ctx, spec.GetKeyspace())
	if err != nil {
		return err
	}
	var trims []backup.Trim
	oldest, _ := w.Facts().Text(factOldest)
	// Binlogs are deleted only if the backup that replaces them still exists and is usable.
	i := slices.IndexFunc(inv.Backups, func(b backup.Backup) bool { return b.GetId() == oldest && b.Usable() })
	if i >= 0 {
		live, err := m.Topo.Shards(ctx, spec.GetKeyspace())
		if err != nil {
			return err
		}
		trims, err = a.Trims(ctx, inv, inv.Backups[i:], func(ref *backupv1.ShardRef) bool {
			return slices.ContainsFunc(live,
				func(s *topov1.Shard) bool { return backup.SameShard(backup.RefOf(s), ref) })
		})
		if err != nil {
			return err
		}
		if err := w.Act(ctx, spec.GetKeyspace(), "times before "+oldest+" stop being restorable",
			func(ctx context.Context) error { return a.RaiseHorizon(ctx, inv.Backups[i].Manifest) }); err != nil {
			return err
		}
	}
	ids, _ := w.Facts().Texts(factDelete)
	for _, id := range ids {
		if err := w.Act(ctx, id, "delete the backup",
			func(ctx context.Context) error { return a.DeleteBackup(ctx, spec.GetKeyspace(), id) }); err != nil {
			return err
		}
	}
	segments := 0
	for _, t := range trims {
		if err := w.Act(ctx, backup.Path(t.Shard), fmt.Sprintf("delete %s", prose.Count(t.Segments, "binlog segment")),
			func(ctx context.Context) error { return a.Trim(ctx, t) }); err != nil {
			return err
		}
		segments += t.Segments
	}
	return w.Set(FactResult,
		workflow.Text(fmt.Sprintf("deleted %s and %s", prose.Count(len(ids), "backup"),
			prose.Count(segments, "binlog segment"))))
}
