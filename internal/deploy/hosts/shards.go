package hosts

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
)

// A host gets the secrets of the shards in Host.shards, and its tablets' certificate lists them.
// Only an assignment by the reconciler adds a shard there. See docs/design/tablet-hosts.md.

// ShardOf returns the KEYSPACE/SHARD of an instance, or "" if it is not a tablet.
func ShardOf(instance *specv1.Instance) string {
	if instance.GetRole() != specv1.Role_ROLE_TABLET {
		return ""
	}
	return instance.GetKeyspace() + "/" + instance.GetShard()
}

// omitForeignTablets removes the tablets of shards that the host was never given from its report.
// The reconciler would adopt such a tablet, and its assignment would then give the host the shard.
func omitForeignTablets(h *hostv1.Host, report *specv1.Report) {
	report.Instances = slices.DeleteFunc(report.Instances, func(entry *specv1.InstanceReport) bool {
		shard := ShardOf(entry.GetInstance())
		return shard != "" && !slices.Contains(h.GetShards(), shard)
	})
}

// FollowAssignments gives a host the shards of its assigned tablets, and withdraws those of which
// it has no tablet any more. report must have passed CheckReport.
func (m *Manager) FollowAssignments(ctx context.Context, report *specv1.Report, assigned []*specv1.Instance) error {
	known := Find(m.Store.cached().registry, report.GetProvider())
	if known == nil || slices.Equal(known.GetShards(), neededShards(known, report, assigned)) {
		return nil
	}
	_, err := m.Store.update(ctx, func(r *hostv1.Registry) error {
		if h := Find(r, report.GetProvider()); h != nil {
			h.Shards = neededShards(h, report, assigned)
		}
		return nil
	})
	return err
}

// neededShards returns the next value of Host.shards, in order.
func neededShards(h *hostv1.Host, report *specv1.Report, assigned []*specv1.Instance) []string {
	var shards []string
	for _, instance := range assigned {
		if instance.GetState() == specv1.InstanceState_INSTANCE_STATE_RUNNING {
			shards = append(shards, ShardOf(instance))
		}
	}
	for _, entry := range report.GetInstances() {
		switch instance := entry.GetInstance(); {
		// An instance that is changing reports only its name, so it may need any of the shards.
		case instance.GetRole() == specv1.Role_ROLE_UNSPECIFIED:
			shards = append(shards, h.GetShards()...)
		case instance.GetState() == specv1.InstanceState_INSTANCE_STATE_DELETED:
		case slices.Contains(h.GetShards(), ShardOf(instance)):
			shards = append(shards, ShardOf(instance))
		}
	}
	shards = slices.DeleteFunc(shards, func(shard string) bool { return shard == "" })
	slices.Sort(shards)
	return slices.Compact(shards)
}
