package reconcile

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// The old shards of a completed reshard keep running for a while, because their binlogs and their
// trash are the only way to undo a mistake from before the cutover.

// keepPeriod returns how long after a cutover that ends. seen may be nil.
func keepPeriod(declared *spec.Spec, seen *Keyspace) time.Duration {
	return declared.RetireAfter.Or(trash.OldShardPeriod(cmp.Or(seen, &Keyspace{}).Record))
}

func (k *keyspace) keep(since *timestamppb.Timestamp, shards ...string) {
	if k.state.Kept == nil {
		k.state.Kept = map[string]*timestamppb.Timestamp{}
	}
	for _, name := range shards {
		if k.expired(since, keepPeriod(k.spec, k.seen)) {
			k.state.Retiring = append(k.state.Retiring, name)
		} else {
			k.state.Kept[name] = since
		}
	}
}

// releaseKept retires the old shards whose period has ended.
func (k *keyspace) releaseKept() {
	period := keepPeriod(k.spec, k.seen)
	for _, name := range sortedKeys(k.state.GetKept()) {
		s, since := k.shard(name), k.state.Kept[name]
		// retireShards also deals with a shard that an operator has deleted or put to use.
		if k.expired(since, period) || s.seen.Record == nil || s.serves() {
			delete(k.state.Kept, name)
			k.state.Retiring = append(k.state.Retiring, name)
			continue
		}
		k.note(scheduled, s.path, "the old shard runs until %s, so that mistakes from before the cutover can be "+
			"undone (retire_after)", formatDeadline(since, period))
	}
}

// awaitsKept reports, with a note, whether an old shard still has the key range of a new one.
func (k *keyspace) awaitsKept(targets []string) bool {
	for _, name := range sortedKeys(k.state.GetKept()) {
		if len(without([]string{name}, targets)) == 0 {
			k.note(waiting, k.name, "the reshard needs the name of the old shard %s, which is kept for undo "+
				"until %s; `retire_after: 0s` gives that up", name,
				formatDeadline(k.state.Kept[name], keepPeriod(k.spec, k.seen)))
			return true
		}
	}
	return false
}

// OldShards returns the shards of a declared keyspace that have served and that the spec will have
// deleted, and the earliest time at which that can begin.
func OldShards(
	rec *reconcilev1.Record, c *Cluster, declared *spec.Spec, keyspace string, now time.Time,
) (shards []string, at time.Time) {
	seen, state := cmp.Or(c.Keyspaces[keyspace], &Keyspace{}), rec.GetKeyspaces()[keyspace]
	unwanted := without(sortedKeys(seen.Shards), declared.Keyspace(keyspace).Shards.Ranges)
	cutover := now
	for _, name := range sortedKeys(seen.Shards) {
		record, since := seen.Shards[name].Record, state.GetKept()[name]
		if slices.Contains(state.GetReshard().GetSources(), name) && slices.Contains(unwanted, name) {
			since = state.GetReshard().GetSwitchedAt()
		}
		willBeReplaced := record.GetServing() && record.GetTerm() > 0 && slices.Contains(unwanted, name)
		if since != nil || willBeReplaced {
			shards = append(shards, name)
		}
		if since != nil && since.AsTime().Before(cutover) {
			cutover = since.AsTime()
		}
	}
	return shards, now.Add(max(0, keepPeriod(declared, seen)-now.Sub(cutover)))
}
