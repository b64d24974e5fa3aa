package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fact"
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
		Do: withSpec(m.publish), Done: m.published, Timeout: stepTimeout,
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

func (m *Manager) copyShards(ctx context.Context, w *run.Work, spec *backupv1.BackupSpec) error {
	a, err := m.archive()
	manifest := new(backupv1.Manifest)
	if err := errors.Join(err, getMessage(w, factManifest, manifest)); err != nil {
		return err
	}
	failed, _ := w.Facts().Texts(factFailed)
	failures, sources := map[string]int{}, map[string]*topov1.Tablet{}
	for _, alias := range failed {
		failures[alias]++
	}
	for _, b := range manifest.GetBases() {
		shard := b.GetShard().GetName()
		if done, err := a.Base(ctx, spec.GetId(), b.GetShard()); storage.IsUnavailable(err) {
			return err
		} else if done != nil {
			continue
		}
		c, err := choose(m.candidates(spec.GetKeyspace(), shard), spec.GetTablets(), failures, candidate.checkSource)
		if err != nil {
			return fmt.Errorf("shard %s: %w", shard, err)
		}
		sources[shard] = c.Tablet
		if w.Dry() {
			w.Note(shard, "copy "+c.GetAlias()+" to "+a.Repo.URL())
		}
	}
	if err := recordJobs(ctx, w, sources); err != nil || w.Dry() {
		return err
	}
	p := newProgress(w)
	limits := m.Limits.with(spec.GetLimits())
	failedNow := make(chan string, len(sources))
	err = w.Each(ctx, slices.Sorted(maps.Keys(sources)), run.Quorum{}, "copy to the storage",
		limits.bound(func(ctx context.Context, shard string) error {
			job := &tabletv1.RunJobRequest{Id: jobID(w, shard), Backup: spec.Id, BytesPerSecond: &limits.Bandwidth}
			_, err := m.runJob(ctx, sources[shard], job, p)
			if err != nil && ctx.Err() == nil && codeOf(err) == 0 {
				failedNow <- sources[shard].GetAlias()
			}
			return err
		}))
	for len(failedNow) > 0 {
		failed = append(failed, <-failedNow)
	}
	return errors.Join(err, w.Set(factFailed, workflow.Texts(failed)), w.Set(FactProgress, nil))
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

func (m *Manager) publish(ctx context.Context, w *run.Work, spec *backupv1.BackupSpec) error {
	a, err := m.archive()
	manifest := new(backupv1.Manifest)
	if err := errors.Join(err, getMessage(w, factManifest, manifest)); err != nil || w.Dry() {
		return err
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
		if w.Attempt() == 1 {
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
