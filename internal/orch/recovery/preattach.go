package recovery

import (
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// maxPreattachLag is the lag at which a replica would take too long to catch up with a new source.
// Heartbeats are written every second.
const maxPreattachLag = 3 * time.Second

// ChoosePreattach selects a replica to attach to the next primary before the promotion, so that it
// can acknowledge the first commit. It returns the first replica, by alias, that will send ACKs
// and replicates from the current primary without stalling.
//
// It returns "" if no replica qualifies, one is already attached, or semi-sync is not used. It also
// returns "" if the next primary is not sending ACKs now, because the current primary could then be
// left without any.
func ChoosePreattach(s Shard, next string) string {
	old, records := s.Record.GetPrimary(), s.records()
	source, ok := s.Tablets[old]
	if !ok || !durability.SemiSync(s.Keyspace, records, next) ||
		!slices.Contains(durability.Ackers(s.Keyspace, records, old), next) {
		return ""
	}
	eligible := func(alias string) bool {
		t := s.Tablets[alias]
		lag := t.Status.GetLag().GetHeartbeatLag()
		replicates := t.replicating(source.Record) == fact.True && !t.applierStalled()
		// Unknown lag disqualifies, because the reparent also works without this step.
		current := lag != nil && lag.AsDuration() < maxPreattachLag
		return replicates && current && !t.unfit().known()
	}
	if !eligible(next) || !s.Tablets[next].Status.GetSemiSync().GetReplicaActive() {
		return ""
	}
	best := ""
	for _, alias := range durability.Ackers(s.Keyspace, records, next) {
		if s.Tablets[alias].replicating(s.Tablets[next].Record) == fact.True {
			return ""
		}
		if best == "" && alias != old && eligible(alias) {
			best = alias
		}
	}
	return best
}
