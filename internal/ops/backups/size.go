package backups

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/ops/sizing"
)

func (m *Manager) sizer() sizing.Sizer { return sizing.Sizer{Topo: m.Topo, Agent: m.Agents.Agent} }

// restoreWork describes the restore of cuts. onto returns the shard whose tablets restore one.
func restoreWork(
	ctx context.Context, a backup.Archive, cuts []*backupv1.Cut, onto func(*backupv1.Cut) estimate.Shard,
) (*estimate.Work, error) {
	work := new(estimate.Work)
	read := map[string]backup.Backup{}
	for _, c := range cuts {
		if c.GetBackup() == "" { // all rows come from the binlog
			work.LacksRows = true
			continue
		}
		b, isRead := read[c.GetBackup()]
		if !isRead {
			var err error
			if b, err = a.ReadBackup(ctx, c.GetShard().GetKeyspace(), c.GetBackup()); err != nil {
				return nil, err
			}
			read[c.GetBackup()] = b
			// Only a verification counts the rows of a backup.
			work.Rows += b.Verification.GetRows()
			work.LacksRows = work.LacksRows || b.Verification.GetRows() == 0
		}
		took := b.GetFinishedAt().AsTime().Sub(b.GetStartedAt().AsTime())
		var bytes, largest uint64
		for _, base := range b.GetBases() {
			largest = max(largest, backup.DiskBytes(base))
			if base.GetShard().GetName() == c.GetShard().GetName() {
				bytes = backup.DiskBytes(base)
			}
		}
		var rate float64
		if took > 0 {
			rate = float64(largest) / took.Seconds()
		}
		work.AddRestore(onto(c), bytes, rate)
	}
	return work, nil
}

// checkSize notes the estimate of the restore, and refuses it if the tablets that exist already
// have no room. Each agent checks its own disk again before it downloads anything.
func (r *restore) checkSize(ctx context.Context) error {
	a, err := r.sourceArchive()
	if err != nil || len(r.cuts) == 0 {
		return err
	}
	cuts := slices.Collect(maps.Values(r.cuts))
	work, err := restoreWork(ctx, a, cuts, func(c *backupv1.Cut) estimate.Shard {
		original := c.GetShard()
		return estimate.Shard{Keyspace: cmp.Or(r.spec.GetInto(), original.GetKeyspace()), Name: original.GetName()}
	})
	if err != nil {
		return err
	}
	// The new keyspace has no record yet, so the setting of the original applies.
	return sizing.Refused(r.sizer().Check(ctx, r.work, cuts[0].GetShard().GetKeyspace(), work))
}

// checkSize is restore.checkSize for the scratch servers, whose tablets hosts has by shard name.
func (r *partRestore) checkSize(ctx context.Context, cuts []*backupv1.Cut, hosts map[string]*topov1.Tablet) error {
	repo, err := r.sourceRepo(r.spec.GetSource())
	if err != nil {
		return err
	}
	// An agent runs one scratch server at a time, so one cut stands for all on its shard.
	used := map[estimate.Shard]*topov1.Tablet{}
	onto := func(c *backupv1.Cut) estimate.Shard { return sizing.ShardOf(hosts[c.GetShard().GetName()]) }
	var concurrent []*backupv1.Cut
	for _, c := range cuts {
		if used[onto(c)] == nil {
			used[onto(c)] = hosts[c.GetShard().GetName()]
			concurrent = append(concurrent, c)
		}
	}
	work, err := restoreWork(ctx, backup.Archive{Repo: repo, Cluster: r.plan.GetCluster()}, concurrent, onto)
	if err != nil {
		return err
	}
	work.LacksRows = true
	r.work.Note(r.copy(), "a backup does not record its size, so these figures cover only the scratch servers")
	e := r.sizer().EstimateOn(ctx, work, slices.Collect(maps.Values(used)))
	return sizing.Refused(r.sizer().Judge(ctx, r.work, r.keyspace, e))
}
