package backup

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// This file deletes what the prunes of live keyspaces leave. See docs/design/backups.md.

// historyMargin is how much is kept before the earliest restorable time. A plan looks back by hours
// for the beginning of a schema change, and the clocks of hosts differ.
const historyMargin = 24 * time.Hour

// Expiry has what Expire must know about the running cluster.
type Expiry struct {
	// Live lists the keyspaces that exist.
	Live []string
	// HasPassed reports whether a period has certainly passed since a time.
	HasPassed func(period time.Duration, since time.Time) bool
	// Deleted is told of each deletion.
	Deleted func(what string)
}

// Expire deletes the archives of deleted keyspaces and of the clusters that this one has replaced,
// once their own retention has passed. It then deletes the snapshots that no restore needs. The
// next call completes an interrupted one.
func (a Archive) Expire(ctx context.Context, e Expiry) error {
	c, err := a.fullCatalog(ctx)
	if err != nil {
		return err
	}
	if err := c.expireOrigins(ctx, e); err != nil {
		return err
	}
	var expired []*Inventory
	needed := int64(math.MaxInt64)
	for _, inv := range c.inventories {
		isExpired := false
		if !slices.Contains(e.Live, inv.Keyspace) {
			if isExpired, err = c.isExpired(ctx, inv, e); err != nil {
				return err
			}
		}
		if isExpired {
			expired = append(expired, inv)
		} else {
			needed = min(needed, inv.neededFrom())
		}
	}
	keepFrom := needed
	for _, inv := range expired {
		// A restore of another keyspace to that time reads the decisions in this one's logs.
		if inv.end() >= needed {
			keepFrom = min(keepFrom, inv.neededFrom())
			continue
		}
		if err := c.deleteKeyspace(ctx, inv); err != nil {
			return err
		}
		e.Deleted("the archive of the deleted keyspace " + inv.Keyspace)
	}
	return c.expireSnapshots(ctx, keepFrom, e)
}

// fullCatalog returns a Catalog with the inventories of all keyspaces that have logs.
func (a Archive) fullCatalog(ctx context.Context) (*Catalog, error) {
	c, err := a.Catalog(ctx)
	if err != nil {
		return nil, err
	}
	keyspaces, err := a.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	for _, keyspace := range keyspaces {
		inv, err := c.Inventory(ctx, keyspace)
		if err != nil {
			return nil, err
		}
		if len(inv.shards) == 0 { // a file system keeps the empty directory
			delete(c.inventories, keyspace)
		}
	}
	return c, nil
}

// hasStart reports whether anything could ever be restored. That is not so for a restored copy of a
// keyspace until its first backup.
func (inv *Inventory) hasStart() bool {
	hasStart := func(s *backupv1.ShardRef) bool { return len(inv.starts(s)) > 0 }
	return len(inv.Backups) > 0 || slices.ContainsFunc(inv.shards, hasStart)
}

// neededFrom returns the earliest time that a restore of the keyspace can read about. It depends on
// what prunes have done, and not on the clock.
func (inv *Inventory) neededFrom() int64 {
	if !inv.hasStart() {
		return math.MaxInt64
	}
	return max(inv.horizon, inv.shards[0].GetId()) - historyMargin.Microseconds()
}

// end returns the time of the last thing that the keyspace has stored.
func (inv *Inventory) end() (end int64) {
	for _, s := range inv.shards {
		end = max(end, s.GetId())
		for _, chain := range inv.chains[shardDir(s)] {
			end = max(end, chain.Last().Reaches())
		}
	}
	for _, b := range inv.Backups {
		end = max(end, b.GetFinishedAt().AsTime().UnixMicro())
	}
	return end
}

// isExpired reports whether the last schedule of a keyspace that no longer runs keeps nothing of
// it. That needs a period: --keep, and a schedule without a retention, keep backups for good.
func (c *Catalog) isExpired(ctx context.Context, inv *Inventory, e Expiry) (bool, error) {
	end := time.UnixMicro(inv.end())
	if !inv.hasStart() {
		return e.HasPassed(historyMargin, end), nil
	}
	var schedule *topov1.BackupSchedule
	for _, p := range slices.Backward(c.periods) {
		// A damaged period may have had a later schedule.
		if p.layout != nil && len(p.serving[inv.Keyspace]) == 0 {
			continue
		}
		t, err := c.Topology(ctx, p.snapshots[len(p.snapshots)-1].Name())
		if storage.IsUnavailable(err) {
			return false, err
		}
		if err == nil {
			schedule = t.Keyspaces[inv.Keyspace].GetBackupSchedule()
		}
		break
	}
	period := schedule.GetKeepFor().AsDuration()
	return period > 0 && schedule.GetKeep() == 0 && e.HasPassed(period, end), nil
}

// deleteKeyspace deletes only what the inventory lists, because a new keyspace can take the name
// meanwhile. The logs go last, since Keyspaces finds the rest through them.
func (a Archive) deleteKeyspace(ctx context.Context, inv *Inventory) error {
	horizon := timestamppb.New(time.UnixMicro(max(inv.horizon, inv.end()+1)))
	if err := a.Repo.Replace(ctx, a.horizonKey(inv.Keyspace), horizon); err != nil {
		return err
	}
	ids := slices.Clone(inv.Unfinished)
	for _, b := range inv.Backups {
		ids = append(ids, b.GetId())
	}
	for _, id := range ids {
		if err := a.DeleteBackup(ctx, inv.Keyspace, id); err != nil {
			return err
		}
	}
	for _, s := range inv.shards {
		for _, dir := range []string{a.Log(s).packsDir, a.Log(s).dir} {
			if err := a.Repo.DeleteDir(ctx, dir); err != nil {
				return err
			}
		}
	}
	return nil
}

// expireSnapshots deletes the snapshots that no restore to a time after keepFrom reads.
func (c *Catalog) expireSnapshots(ctx context.Context, keepFrom int64, e Expiry) error {
	if keepFrom == math.MaxInt64 { // the first backup has yet to come
		return nil
	}
	var earlier []SnapshotRef
	for _, p := range c.periods {
		for _, s := range p.snapshots {
			if s.Time <= keepFrom {
				earlier = append(earlier, s)
			}
		}
	}
	// The last of these was current at keepFrom, and a plan also reads the one before it. The first
	// one that stays must be readable, because it describes its whole period.
	for first := len(earlier) - 2; first > max(0, len(earlier)-maxSnapshotSearch); first-- {
		t, err := c.Topology(ctx, earlier[first].Name())
		if storage.IsUnavailable(err) {
			return err
		}
		if err != nil || t.needsEarlierSnapshots() {
			continue
		}
		var keys []string
		for _, s := range earlier[:first] {
			keys = append(keys, c.topologyDir()+"/"+s.Name())
		}
		if err := c.Repo.Delete(ctx, keys...); err != nil {
			return err
		}
		e.Deleted(prose.Count(len(keys), "topology snapshot"))
		break
	}
	return nil
}

// needsEarlierSnapshots reports whether planner.hasStarted or planner.createdAfter would search
// beyond this snapshot.
func (t *Topology) needsEarlierSnapshots() bool {
	looksNew := func(m *reshardv1.Movement) bool { return !hasRun(m) }
	return len(t.SchemaChanges) > 0 || slices.ContainsFunc(t.Movements, looksNew)
}

func (a Archive) originsDir() string { return a.Cluster + "/origins" }

// PutOrigin records that the whole cluster was restored from another one at a time. It takes over
// the origins of that one.
func (a Archive) PutOrigin(ctx context.Context, source Archive, at time.Time) error {
	origins, err := source.origins(ctx)
	if err != nil {
		return err
	}
	origins[source.Cluster] = at
	delete(origins, a.Cluster) // it can restore its own deleted keyspaces
	for cluster, at := range origins {
		if err := a.Repo.Replace(ctx, a.originsDir()+"/"+cluster, timestamppb.New(at)); err != nil {
			return err
		}
	}
	return nil
}

// origins returns the times at which earlier clusters were replaced, by their IDs.
func (a Archive) origins(ctx context.Context) (map[string]time.Time, error) {
	clusters, err := a.Repo.List(ctx, a.originsDir(), false)
	if err != nil {
		return nil, err
	}
	out := map[string]time.Time{}
	for _, cluster := range clusters {
		at := new(timestamppb.Timestamp)
		if err := a.getOptional(ctx, a.originsDir()+"/"+cluster, at); err != nil {
			return nil, err
		}
		out[cluster] = at.AsTime() // if it is damaged, the cluster seems to have run later
	}
	return out, nil
}

// expireOrigins deletes the archives of earlier clusters. It leaves those of unrelated clusters in
// the same storage, which may only be stopped.
func (c *Catalog) expireOrigins(ctx context.Context, e Expiry) error {
	origins, err := c.origins(ctx)
	if err != nil {
		return err
	}
	for _, cluster := range slices.Sorted(maps.Keys(origins)) {
		origin, err := Archive{Repo: c.Repo, Cluster: cluster}.fullCatalog(ctx)
		isReplaced := false
		if err == nil {
			isReplaced, err = c.hasReplaced(ctx, origin, origins[cluster], e)
		}
		if storage.IsUnavailable(err) {
			return err
		}
		if err != nil || !isReplaced { // a damaged archive is left to the operator
			continue
		}
		for _, inv := range origin.inventories {
			if err := origin.deleteKeyspace(ctx, inv); err != nil {
				return err
			}
		}
		for _, dir := range []string{"summaries", "horizons", "origins", "topology"} {
			if err := c.Repo.DeleteDir(ctx, cluster+"/"+dir); err != nil {
				return err
			}
		}
		if err := c.Repo.Delete(ctx, origin.idleKey(), c.originsDir()+"/"+cluster); err != nil {
			return err
		}
		e.Deleted("the archive of the earlier cluster " + cluster)
	}
	return nil
}

// hasReplaced reports whether nothing of an origin is needed any more.
func (c *Catalog) hasReplaced(ctx context.Context, origin *Catalog, restoredAt time.Time, e Expiry) (bool, error) {
	for keyspace, inv := range origin.inventories {
		// After a drill, the original goes on, and has rows that this cluster lacks.
		if inv.end() > restoredAt.UnixMicro() {
			return false, nil
		}
		// A restore can leave keyspaces out. Those have no other backups.
		servedLast := len(origin.periods) > 0 && len(origin.servingIn(len(origin.periods)-1, keyspace)) > 0
		own := c.inventories[keyspace]
		hasOwnBackup := own != nil && slices.ContainsFunc(own.Backups, Backup.Usable)
		if servedLast && !hasOwnBackup {
			return false, nil
		}
		if isExpired, err := origin.isExpired(ctx, inv, e); !isExpired {
			return false, err
		}
	}
	return true, nil
}
