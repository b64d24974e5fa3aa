package batchdml

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// LossHeader has the result of topo.Topo.LastLoss for which the position of a RunBatch request is
// valid.
const LossHeader = "Pelorus-Last-Loss"

// FailoverWarning returns a warning if an automatic failover would end a statement, or else "".
// verb is Statement.Verb. It fails if the topology cannot be read.
func FailoverWarning(ctx context.Context, t *topo.Topo, keyspace, verb string) (string, error) {
	if verb == "DELETE" {
		return "", nil
	}
	policy, _, err := t.Keyspace(ctx, keyspace)
	if err != nil {
		return "", err
	}
	shards, err := t.Shards(ctx, keyspace)
	if err != nil {
		return "", err
	}
	tablets, err := t.Tablets(ctx, keyspace, "")
	if err != nil {
		return "", err
	}
	for _, s := range shards {
		own := map[string]*topov1.Tablet{}
		for _, tablet := range tablets {
			if tablet.GetShard() == s.GetName() {
				own[tablet.GetAlias()] = tablet
			}
		}
		if canFailOver := len(own) > 1; canFailOver && !durability.SemiSync(policy, own, s.GetPrimary()) {
			return "shard " + s.GetName() + " has no semi-sync, so its failover would end this UPDATE partway", nil
		}
	}
	return "", nil
}
