package backup

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup/cut"
)

// Retain applies a retention to backups that are sorted oldest first. It keeps the newest keep
// usable backups, at least one, and all that are needed to restore to any time after since. It
// returns the index of the oldest backup to keep. ok is false if nothing may be deleted yet.
func Retain(backups []Backup, keep int, since time.Time) (oldest int, ok bool) {
	for i, b := range slices.Backward(backups) {
		// A damaged backup must not take the place of one that can be restored.
		if !b.Usable() {
			continue
		}
		keep--
		// A restore replays forward, so reaching since needs a backup that had finished by then.
		if keep <= 0 && !b.GetFinishedAt().AsTime().After(since) {
			return i, true
		}
	}
	return 0, false
}

// DeleteBackup deletes a backup, or the objects of an unfinished one. The manifest goes first, so
// an interruption leaves an unfinished backup.
func (a Archive) DeleteBackup(ctx context.Context, keyspace, id string) error {
	if err := a.forgetBackup(ctx, keyspace, id); err != nil {
		return err
	}
	if err := a.Repo.Delete(ctx, a.manifestKey(keyspace, id)); err != nil {
		return err
	}
	return a.Repo.DeleteDir(ctx, a.BackupDir(keyspace, id))
}

// RaiseHorizon makes the times before a backup unrestorable, so that their logs can be deleted.
func (a Archive) RaiseHorizon(ctx context.Context, oldest *backupv1.Manifest) error {
	horizon, err := a.horizon(ctx, oldest.GetKeyspace())
	if err != nil {
		return err
	}
	// A keyspace is restorable only from the time at which the last of its bases is ready.
	for _, b := range oldest.GetBases() {
		horizon = max(horizon, b.GetReadyAt().AsTime().UnixMicro())
	}
	return a.Repo.Replace(ctx, a.horizonKey(oldest.GetKeyspace()), timestamppb.New(time.UnixMicro(horizon)))
}

// Trim selects the segments of a chain whose numbers are below Before.
type Trim struct {
	Shard  *backupv1.ShardRef
	Chain  int64
	Before uint64
	// Segments is how many these are.
	Segments int
	whole    bool
}

// Trims returns the logs that no restore from the kept backups needs. kept is sorted oldest first
// and not empty. live reports whether a shard still exists, and so may extend its log.
func (a Archive) Trims(
	ctx context.Context, inv *Inventory, kept []Backup, live func(*backupv1.ShardRef) bool,
) (out []Trim, _ error) {
	// A cut reads the logs for some time before its target.
	needed := kept[0].GetStartedAt().AsTime().Add(-cut.Window).UnixMicro()
	for _, s := range inv.shards {
		chains := inv.chains[shardDir(s)]
		trims := map[int64]Trim{} // the branches of a chain share their first segments
		for i, c := range chains {
			c, err := a.Log(s).unpackBetween(ctx, c, needed, needed)
			if err != nil {
				return nil, err
			}
			before := c.between(needed, needed)[0].Seq
			// The archiver continues from the last segment of this chain, however old that is.
			mayGrow := i == len(chains)-1 && live(s)
			switch {
			case c.Last().Time < needed && !mayGrow:
				before = c.Last().Seq + 1
			case BaseOf(kept[0].Manifest, s) == nil:
				before = 0 // a later reshard's target, which is restored from its origin
			}
			// A kept base needs its own segments, even those that are older than the window.
			for _, b := range kept {
				if base := BaseOf(b.Manifest, s); base != nil && c.Has(base.GetEnd()) {
					before = min(before, base.GetFirstSeq())
				}
			}
			// A branch that is deleted completely does not limit the others.
			t, planned := trims[c.ID()]
			keepsMore := planned && before < t.Before && before <= c.Last().Seq
			if !planned || t.whole || keepsMore {
				n, _ := c.index(before)
				trims[c.ID()] = Trim{
					Shard: s, Chain: c.ID(), Before: before, Segments: c[:n].Count(), whole: n == len(c),
				}
			}
		}
		for _, id := range slices.Sorted(maps.Keys(trims)) {
			if trims[id].Segments > 0 {
				out = append(out, trims[id])
			}
		}
	}
	return out, nil
}

// Trim deletes segments, including superseded ones and the events of unfinished ones. A pack or a
// block stays until its last segment goes. The log's floor hides the earlier ones from readers.
func (a Archive) Trim(ctx context.Context, t Trim) error {
	l := a.Log(t.Shard)
	floors := map[int64]uint64{}
	stored, err := l.floors(ctx)
	if err != nil {
		return err
	}
	maps.Copy(floors, stored)
	floors[t.Chain] = max(floors[t.Chain], t.Before)
	if err := a.Repo.Replace(ctx, l.floorsKey(), &backupv1.Floors{FirstSeq: floors}); err != nil {
		return err
	}
	for _, dir := range []string{l.dir, l.packsDir} {
		names, err := a.Repo.List(ctx, dir, true)
		if err != nil {
			return err
		}
		var keys []string
		for _, name := range names {
			if s, ok := parseStem(name); ok && s.Run.Chain == t.Chain && s.Seq < t.Before {
				keys = append(keys, dir+"/"+name)
			}
		}
		if err := a.Repo.Delete(ctx, keys...); err != nil {
			return err
		}
	}
	return nil
}

// DeleteAttempts deletes what interrupted attempts have left next to a shard's base, unless the
// base needs it.
func (a Archive) DeleteAttempts(ctx context.Context, id string, b *backupv1.Base) error {
	return a.Repo.DeleteUnused(ctx, a.BaseDir(id, b.GetShard()), b.GetStream(), baseName)
}
