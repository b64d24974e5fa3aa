package backups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has the step of a backup in which agents upload their servers.

const (
	// outageTimeout is how long a backup waits for the storage before the attempt fails.
	outageTimeout = time.Hour
	// restartTimeout is how long it waits for a tablet that has begun its upload. The files of
	// another tablet differ, so that one would have to upload nearly everything.
	restartTimeout = 2 * time.Minute
	resumeInterval = 2 * time.Second
)

func (m *Manager) copyShards(ctx context.Context, w *run.Work, spec *backupv1.BackupSpec) error {
	a, err := m.archive()
	manifest := new(backupv1.Manifest)
	if err := errors.Join(err, getMessage(w, factManifest, manifest)); err != nil {
		return err
	}
	jobs, _ := w.Facts().Texts(factJobs)
	failed, _ := w.Facts().Texts(factFailed)
	failures, sources := map[string]int{}, map[string]*topov1.Tablet{}
	for _, alias := range failed {
		failures[alias]++
	}
	p := newProgress(w)
	uploads := map[string]*upload{}
	deadline := time.Now().Add(restartTimeout)
	for _, b := range manifest.GetBases() {
		shard := b.GetShard().GetName()
		u := &upload{Manager: m, archive: a, id: spec.GetId(), shard: b.GetShard(), progress: p}
		if isDone, err := u.isDone(ctx); err != nil {
			return err
		} else if isDone {
			continue
		}
		c, resumes := u.awaitTablet(ctx, deadline, func(alias string) bool {
			return failures[alias] == 0 && slices.Contains(jobs, alias+" "+shard)
		})
		if !resumes {
			c, err = choose(m.candidates(spec.GetKeyspace(), shard), spec.GetTablets(), failures, candidate.checkSource)
			if err != nil {
				return fmt.Errorf("shard %s: %w", shard, err)
			}
		}
		sources[shard], uploads[shard] = c.Tablet, u
		if w.Dry() {
			w.Note(shard, "copy "+c.GetAlias()+" to "+a.Repo.URL())
		}
	}
	if err := recordJobs(ctx, w, sources); err != nil || w.Dry() {
		return err
	}
	limits := m.Limits.with(spec.GetLimits())
	failedNow := make(chan string, len(sources))
	err = w.Each(ctx, slices.Sorted(maps.Keys(sources)), run.Quorum{}, "copy to the storage",
		limits.bound(func(ctx context.Context, shard string) error {
			err := uploads[shard].run(ctx, sources[shard], &tabletv1.RunJobRequest{
				Id: jobID(w, shard), Backup: spec.Id, BytesPerSecond: &limits.Bandwidth,
				NoLocalCopy: new(spec.GetLimits().GetNoLocalCopy()),
			})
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

// upload is one shard's part of the backup with an ID.
type upload struct {
	*Manager
	archive  backup.Archive
	id       string
	shard    *backupv1.ShardRef
	progress *progress
}

// isDone reports whether the shard's base is stored. It waits for the end of an outage.
func (u *upload) isDone(ctx context.Context) (isDone bool, _ error) {
	began := time.Now()
	err := retry.Poll(ctx, resumeInterval, func() (bool, error) {
		base, err := u.archive.Base(ctx, u.id, u.shard)
		isDone = base != nil
		switch {
		case !storage.IsUnavailable(err): // a damaged base is replaced
			return true, nil
		case time.Since(began) > outageTimeout || u.progress.work.Dry():
			return false, err
		}
		u.progress.stall(ctx, "the storage: "+err.Error())
		return false, nil
	})
	return isDone, err
}

// hasBegun reports whether an agent may have stored something.
func (u *upload) hasBegun(ctx context.Context) bool {
	names, err := u.archive.Repo.List(ctx, u.archive.BaseDir(u.id, u.shard), false)
	return len(names) > 0 || err != nil
}

// awaitTablet returns a selected tablet of the shard as soon as it can be copied. It returns false
// at the deadline, and at once if there is no such tablet or nothing for it to resume.
func (u *upload) awaitTablet(ctx context.Context, deadline time.Time, selects func(string) bool) (candidate, bool) {
	for {
		all := u.candidates(u.shard.GetKeyspace(), u.shard.GetName())
		mayReturn := len(all) == 0 // this node has just started
		for _, c := range all {
			if !selects(c.GetAlias()) {
				continue
			}
			if c.checkSource() == nil {
				return c, true
			}
			mayReturn = true
		}
		if !mayReturn || time.Now().After(deadline) || !u.hasBegun(ctx) {
			return candidate{}, false
		}
		u.progress.stall(ctx, "the tablet that has begun to upload "+backup.Path(u.shard))
		if retry.Sleep(ctx, resumeInterval) != nil {
			return candidate{}, false
		}
	}
}

// run runs the job on a tablet, and again after an outage of the storage or the agent. The agent
// then uploads only what the storage lacks.
func (u *upload) run(ctx context.Context, t *topov1.Tablet, job *tabletv1.RunJobRequest) error {
	var furthest uint64
	var stalledAt time.Time
	// A restart of the server ends the copy with any error, so the first choice gets further
	// chances.
	chances := 0
	if u.progress.work.Attempt() == 1 {
		chances = maxAttempts - 1
	}
	for {
		res, err := u.runJob(ctx, t, job, u.progress)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if stalledAt.IsZero() || res.GetBytes() > furthest {
			furthest, stalledAt = res.GetBytes(), time.Now()
		}
		var limit time.Duration
		switch code := connect.CodeOf(err); {
		case codeOf(err) == errcode.BackupUnavailable:
			limit = outageTimeout
		case code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded:
			limit = restartTimeout
		case codeOf(err) == 0 && chances > 0:
			chances--
			limit = restartTimeout
		}
		// An agent that has never reached a working storage is set up wrongly, and waiting is no
		// use.
		if time.Since(stalledAt) >= limit || !u.hasBegun(ctx) {
			return err
		}
		u.progress.stall(ctx, "the upload to resume after: "+err.Error())
		if retry.Sleep(ctx, resumeInterval) != nil {
			return err
		}
		if isDone, err := u.isDone(ctx); isDone || err != nil {
			return err
		}
		isSame := func(alias string) bool { return alias == t.GetAlias() }
		c, isUsable := u.awaitTablet(ctx, time.Now().Add(restartTimeout), isSame)
		if !isUsable {
			return fmt.Errorf("tablet %s cannot continue its upload, which had ended with: %v", t.GetAlias(), err)
		}
		t = c.Tablet // its address may have changed
	}
}
