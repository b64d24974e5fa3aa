package backups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

func verifyRequest(spec *backupv1.VerifySpec, by string) run.Request {
	return run.Request{
		ID: run.NewID(spec.GetKeyspace(), "backup-verify", time.Now()), Kind: KindVerify, Spec: spec, By: by,
		Title:  "verify backup " + spec.GetId(),
		Claims: []*claim.Claim{claim.VerifiesBackup.On(claim.Path{Keyspace: spec.GetKeyspace()})},
	}
}

func (m *Manager) verifySteps() []run.Step {
	return []run.Step{{
		Step: workflow.Step{
			Name: "verify", Tries: maxAttempts,
			Changes: "restores each shard into a scratch server, replays its archived binlog and checks every table",
		},
		Do: withSpec(m.verify), Timeout: copyTimeout,
		Undo: func(ctx context.Context, w *run.Work) error { m.cancelJobs(ctx, w); return ctx.Err() },
	}}
}

// verifiers chooses a tablet for each shard of a backup.
func (m *Manager) verifiers(bases []*backupv1.Base, spec *backupv1.VerifySpec) (map[string]*topov1.Tablet, error) {
	flavors, bytes := map[string]string{}, map[string]uint64{}
	for _, b := range bases {
		flavors[b.GetShard().GetName()] = b.GetFlavor()
		bytes[b.GetShard().GetName()] = backup.DiskBytes(b)
	}
	return m.chooseHosts(spec.GetKeyspace(), flavors, bytes, spec.GetTablets())
}

// attestedBases returns the bases of a manifest as the agents of their own shards have stored them.
// Any agent can write a manifest. With a false flavor or size there, it could have itself chosen to
// verify another shard, and would be lent that shard's key.
func attestedBases(ctx context.Context, a backup.Archive, manifest *backupv1.Manifest) ([]*backupv1.Base, error) {
	bases := make([]*backupv1.Base, len(manifest.GetBases()))
	return bases, fanout.UntilError(ctx, storage.Parallelism, manifest.GetBases(),
		func(ctx context.Context, i int, listed *backupv1.Base) (err error) {
			bases[i], err = a.Base(ctx, manifest.GetId(), listed.GetShard())
			if err == nil && bases[i] == nil {
				return errcode.New(errcode.BackupDamaged, a.BaseDir(manifest.GetId(), listed.GetShard()),
					"the description of this shard's copy is missing")
			}
			return err
		})
}

// chooseHosts chooses the tablet whose agent runs the scratch server of each shard. flavors maps
// the shards to their flavors. bytes has their sizes for a verification, and is otherwise nil. It
// prefers a shard's own tablets, which have the right server version, and those with enough disk.
func (m *Manager) chooseHosts(
	keyspace string, flavors map[string]string, bytes map[string]uint64, wanted []string,
) (map[string]*topov1.Tablet, error) {
	var everywhere []candidate
	for _, name := range slices.Sorted(maps.Keys(m.Fleet.Keyspaces())) {
		everywhere = append(everywhere, m.candidates(name, "")...)
	}
	out, load := map[string]*topov1.Tablet{}, map[string]int{}
	for _, shard := range slices.SortedFunc(maps.Keys(flavors), topo.CompareShards) {
		groups := [][]candidate{m.candidates(keyspace, shard), m.candidates(keyspace, ""), everywhere}
		if len(wanted) > 0 {
			groups = groups[2:]
		} else if size, isVerified := bytes[shard]; isVerified {
			// A backup is a data directory, with which its author can act on the host that starts
			// it. Verifications run unattended, so only an operator may send one to another shard's
			// host.
			if len(groups[0]) > 0 {
				groups = groups[:1]
			}
			lacksRoom := func(c candidate) bool { return throttle.LacksRoom(c.status, size) }
			var roomy [][]candidate
			for _, group := range groups {
				roomy = append(roomy, slices.DeleteFunc(slices.Clone(group), lacksRoom))
			}
			groups = append(roomy, groups...)
		}
		var c candidate
		var err error
		for _, group := range groups {
			if c, err = choose(group, wanted, load, func(c candidate) error {
				if c.GetFlavor() != flavors[shard] {
					return fmt.Errorf("%s does not run %s", c.GetAlias(), flavors[shard])
				}
				return c.checkStorage()
			}); err == nil {
				break
			}
		}
		if err != nil {
			return nil, fmt.Errorf("shard %s: %w", shard, err)
		}
		out[shard] = c.Tablet
		load[c.GetAlias()]++
	}
	return out, nil
}

func (m *Manager) verify(ctx context.Context, w *run.Work, spec *backupv1.VerifySpec) error {
	a, err := m.archive()
	if err != nil {
		return err
	}
	manifest, err := a.Manifest(ctx, spec.GetKeyspace(), spec.GetId())
	if err := errors.Join(err, m.checkTablets("", spec.GetTablets())); err != nil {
		return err
	}
	bases, err := attestedBases(ctx, a, manifest)
	if codeOf(err) == errcode.BackupDamaged && !w.Dry() {
		// Without a result, the schedule would repeat this verification and take no further backup.
		defer m.invalidate(spec.GetKeyspace())
		failure := &backupv1.Verification{At: timestamppb.Now(), Error: new(err.Error())}
		return errors.Join(err, a.PutVerification(ctx, spec.GetKeyspace(), spec.GetId(), failure))
	}
	if err != nil {
		return err
	}
	tablets, err := m.verifiers(bases, spec)
	if err != nil {
		return err
	}
	shards := map[string]*backupv1.ShardRef{}
	for _, b := range bases {
		name := b.GetShard().GetName()
		shards[name] = b.GetShard()
		if w.Dry() {
			w.Note(name, "restore into a scratch server on the host of "+tablets[name].GetAlias())
		}
	}
	if err := recordJobs(ctx, w, tablets); err != nil || w.Dry() {
		return err
	}
	var tables, rows atomic.Uint64
	var damaged atomic.Bool
	p := newProgress(w)
	err = w.Each(ctx, slices.Sorted(maps.Keys(shards)), run.Quorum{}, "restore and check",
		m.Limits.bound(func(ctx context.Context, shard string) error {
			keys, err := a.Repo.KeysOfShards(backup.Path(shards[shard]))
			if err != nil {
				return err
			}
			res, err := m.runJob(ctx, tablets[shard], &tabletv1.RunJobRequest{
				Id: jobID(w, shard), Backup: spec.Id, Verify: shards[shard], BackupKeys: keys,
			}, p)
			if res.GetBackupDamaged() {
				damaged.Store(true)
			}
			if err != nil {
				return err
			}
			tables.Add(res.GetTables())
			rows.Add(res.GetRows())
			return nil
		}))
	if ctx.Err() != nil || codeOf(err) == errcode.BackupUnavailable {
		return errors.Join(err, ctx.Err())
	}
	v := &backupv1.Verification{At: timestamppb.Now(), Tables: new(tables.Load()), Rows: new(rows.Load())}
	if err != nil {
		// With a damaged log, the backup is still good for earlier times.
		v.Error = new(err.Error())
		v.Damaged = new(damaged.Load())
	} else {
		err = w.Set(FactResult, workflow.Text(fmt.Sprintf(
			"backup %s passed: it was restored, and %s with %s %s checked%s", spec.GetId(),
			prose.Count(v.GetTables(), "table"), prose.Count(v.GetRows(), "row"),
			prose.Pick(v.GetTables(), "was", "were"), describeLatest(ctx, w, a, spec))))
	}
	defer m.invalidate(spec.GetKeyspace())
	return errors.Join(err, a.PutVerification(ctx, spec.GetKeyspace(), spec.GetId(), v), w.Set(FactProgress, nil))
}

// describeLatest plans a restore from a backup to the latest point, and returns a clause for the
// result of its verification. The shards are verified one by one, which does not show whether they
// fit together. A plan that fails is no fault of the backup: a reshard may have replaced its
// shards.
func describeLatest(ctx context.Context, w *run.Work, a backup.Archive, spec *backupv1.VerifySpec) string {
	plan, err := a.Plan(ctx, &backupv1.RestoreSpec{Keyspaces: []string{spec.GetKeyspace()}, Backup: spec.Id})
	if err != nil {
		return "; but " + prose.Clip(err.Error(), maxReportBytes)
	}
	for _, note := range plan.GetNotes() {
		w.Note("restore", note)
	}
	clause := "; a restore from it reaches " + backup.FormatTime(plan.GetPoint().AsTime())
	if notes := plan.GetNotes(); len(notes) > 0 {
		clause += " (" + prose.Clip(strings.Join(notes, "; "), maxReportBytes) + ")"
	}
	return clause
}
