package recovery

import (
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// nearLag is a lag at which a replica takes too long to get to where another source is. Heartbeats come every second.
const nearLag = 3 * time.Second

// CapabilityAside is what agents call that they may follow another replica for a while. One without it stops its applier to change the source, and
// MySQL lets that wait a minute for the rest of a transaction that a primary which still takes writes has sent in part.
const CapabilityAside = "set_source_2"

// Near chooses the replica that may follow the next primary before that reigns, so that it is there to acknowledge its first commit: the
// first by alias that will acknowledge, replicates from the present primary, is not held up, and says that it can. It is empty if there is none, or one is there already, if nobody
// has to acknowledge, or if the next primary itself does not acknowledge now, since commits would then be without.
func Near(s Shard, next string) string {
	old, records := s.Record.GetPrimary(), s.records()
	source, ok := s.Tablets[old]
	if !ok || !durability.SemiSync(s.Keyspace, records, next) || !slices.Contains(durability.Ackers(s.Keyspace, records, old), next) {
		return ""
	}
	fit := func(alias string) bool {
		t := s.Tablets[alias]
		lag := t.Status.GetLag().GetHeartbeatLag()
		return t.replicating(source.Record) == fact.True && !t.heldUp() && lag != nil && lag.AsDuration() < nearLag
	}
	if !fit(next) || !s.Tablets[next].Status.GetSemiSync().GetReplicaActive() {
		return ""
	}
	best := ""
	for _, alias := range durability.Ackers(s.Keyspace, records, next) {
		if s.Tablets[alias].replicating(s.Tablets[next].Record) == fact.True {
			return ""
		}
		can := slices.Contains(s.Tablets[alias].Status.GetCapabilities().GetNames(), CapabilityAside)
		if best == "" && alias != old && can && fit(alias) {
			best = alias
		}
	}
	return best
}
