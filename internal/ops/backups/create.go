package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// factManifest is the manifest, whose bases name only their shards.
	factManifest = "manifest"
	// factFailed lists the tablet of each failed copy, so that the next attempt prefers another.
	factFailed = "failed_tablets"
)

// backupRequest returns the request for a backup of a keyspace. Its workflow ID is the backup's ID.
// options may be nil.
func backupRequest(keyspace string, options *controlv1.CreateBackupRequest, by string) run.Request {
	id := run.NewID(keyspace, "backup", time.Now())
	return run.Request{
		ID: id, Kind: KindBackup, Title: "back up " + keyspace, By: by,
		Claims: []*claim.Claim{claim.BacksUp.On(claim.Path{Keyspace: keyspace})},
		Spec: &backupv1.BackupSpec{
			Keyspace: &keyspace, Id: &id, Tablets: options.GetTablets(), Limits: options.GetLimits(),
		},
	}
}

func (m *Manager) backupSteps() []run.Step {
	return []run.Step{{
		Step: workflow.Step{
			Name: "check", Changes: "checks the storage and that every shard archives its binlog", ReadOnly: true,
			Tries: maxAttempts,
		},
		Do: withSpec(m.checkBackup), Timeout: stepTimeout,
	}, {
		Step: workflow.Step{Name: "copy", Changes: "copies one server of each shard to the storage",
			Tries: maxAttempts},
		Do: withSpec(m.copyShards), Undo: withSpec(m.discardBackup), Timeout: copyTimeout,
	}, {
		Step: workflow.Step{
			Name: "publish", Changes: "writes the manifest, which makes the backup usable",
			NoReturn: "the backup is complete", Tries: maxAttempts,
		},
		Do: withSpec(m.publishAfterOutage), Done: m.published, Timeout: stepTimeout + outageTimeout,
	}}
}

func (m *Manager) checkBackup(ctx context.Context, w *run.Work, spec *backupv1.BackupSpec) error {
	a, err := m.archive()
	if err != nil {
		return err
	}
	if err := errors.Join(a.Repo.Check(ctx), m.checkTablets(spec.GetKeyspace(), spec.GetTablets())); err != nil {
		return err
	}
	records, err := m.Topo.Shards(ctx, spec.GetKeyspace())
	if err != nil {
		return err
	}
	manifest := &backupv1.Manifest{Id: spec.Id, Keyspace: spec.Keyspace, StartedAt: timestamppb.Now()}
	for _, s := range records {
		if s.Serving != nil && !s.GetServing() {
			continue
		}
		if err := m.checkArchiving(s); err != nil {
			return fmt.Errorf("shard %s: %w", s.GetName(), err)
		}
		manifest.Bases = append(manifest.Bases, &backupv1.Base{Shard: backup.RefOf(s)})
	}
	if len(manifest.Bases) == 0 {
		return refusef("keyspace %s has no serving shard", spec.GetKeyspace())
	}
	return setMessage(w, factManifest, manifest)
}

// checkArchiving fails unless the shard's primary is set up to archive its binlog.
func (m *Manager) checkArchiving(s *topov1.Shard) error {
	for _, c := range m.candidates(s.GetKeyspace(), s.GetName()) {
		if c.primary {
			return c.checkStorage()
		}
	}
	return errors.New("it has no primary")
}

// discardBackup stops the copies and deletes their objects. If the storage is unavailable, the
// objects are left for the next prune. They are never used without a manifest.
func (m *Manager) discardBackup(ctx context.Context, w *run.Work, spec *backupv1.BackupSpec) error {
	m.cancelJobs(ctx, w)
	a, err := m.archive()
	if err == nil {
		err = a.DeleteBackup(ctx, spec.GetKeyspace(), spec.GetId())
	}
	if err != nil && ctx.Err() == nil {
		w.Note(spec.GetId(), "\"pelorus backup prune\" will delete the incomplete backup: "+err.Error())
		return nil
	}
	return err
}

// publishAfterOutage waits for the storage, because a failure would discard all uploads.
func (m *Manager) publishAfterOutage(ctx context.Context, w *run.Work, spec *backupv1.BackupSpec) error {
	began := time.Now()
	return retry.Poll(ctx, resumeInterval, func() (bool, error) {
		err := m.publish(ctx, w, spec)
		if storage.IsUnavailable(err) && time.Since(began) < outageTimeout {
			return false, nil
		}
		return true, err
	})
}

func (m *Manager) publish(ctx context.Context, w *run.Work, spec *backupv1.BackupSpec) error {
	a, err := m.archive()
	manifest := new(backupv1.Manifest)
	if err := errors.Join(err, getMessage(w, factManifest, manifest)); err != nil || w.Dry() {
		return err
	}
	// An existing manifest may name other streams than the bases do now.
	_, err = a.Manifest(ctx, spec.GetKeyspace(), spec.GetId())
	if storage.IsUnavailable(err) {
		return err
	}
	isNew := errors.Is(err, storage.ErrNotFound)
	// An agent that was given up may have returned, and must not upload behind the cleanup.
	if jobs, _ := w.Facts().Texts(factJobs); len(jobs) > len(manifest.GetBases()) {
		m.cancelJobs(ctx, w)
	}
	for i, b := range manifest.GetBases() {
		base, err := a.Base(ctx, spec.GetId(), b.GetShard())
		if err != nil {
			return err
		}
		if base == nil {
			return refusef("the copy of shard %s is not in %s; give agents and control nodes the same storage",
				b.GetShard().GetName(), a.Repo.URL())
		}
		manifest.Bases[i] = base
		if isNew {
			if err := a.DeleteAttempts(ctx, spec.GetId(), base); err != nil {
				return err
			}
		}
	}
	manifest.FinishedAt = timestamppb.Now()
	if err := a.Publish(ctx, manifest); err != nil {
		return err
	}
	if err := a.Summarize(ctx, spec.GetKeyspace()); err != nil {
		w.Note(spec.GetKeyspace(), "listings are slower until the next backup: "+err.Error())
	}
	m.invalidate(spec.GetKeyspace())
	return setBackupResult(w, manifest)
}

func setBackupResult(w *run.Work, manifest *backupv1.Manifest) error {
	bytes, stored := sizes(manifest)
	var tablets []string
	for _, b := range manifest.GetBases() {
		tablets = append(tablets, b.GetTablet())
	}
	const shown = 8
	if len(tablets) > shown {
		tablets = []string{fmt.Sprintf("%d tablets", len(tablets))}
	}
	state := cmp.Or(backup.DescribeIncomplete(manifest.GetBases()...), "is complete")
	return w.Set(FactResult, workflow.Text(fmt.Sprintf("backup %s %s: %s from %s, stored as %s",
		manifest.GetId(), state, humanize.IBytes(bytes), strings.Join(tablets, ", "), humanize.IBytes(stored))))
}

// sizes returns the size of a backup before and after compression.
func sizes(m *backupv1.Manifest) (bytes, stored uint64) {
	for _, b := range m.GetBases() {
		bytes = bytes + b.GetStream().GetBytes()
		stored = stored + b.GetStream().GetStoredBytes()
	}
	return bytes, stored
}

func (m *Manager) published(ctx context.Context, w *run.Work) fact.Truth {
	spec := new(backupv1.BackupSpec)
	a, err := m.archive()
	if err != nil || w.Spec(spec) != nil {
		return fact.Unknown
	}
	manifest, err := a.Manifest(ctx, spec.GetKeyspace(), spec.GetId())
	switch {
	case errors.Is(err, storage.ErrNotFound):
		return fact.False
	case err != nil || setBackupResult(w, manifest) != nil:
		return fact.Unknown
	}
	return fact.True
}
