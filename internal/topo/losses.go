package topo

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// NoLoss is the result of LastLoss for a keyspace without a recorded loss.
const NoLoss = "none"

// lossKey belongs to the keyspace, so that it outlasts the shard. Only control nodes write it.
func lossKey(keyspace string) string { return lossesPrefix + keyspace }

// LossChange returns the Change that records an event in which a keyspace may lose acknowledged
// commits. It must be committed with the event or before it. event is a phrase such as "a failover
// of shard -80".
func LossChange(keyspace, event string) Change {
	// The time makes the value unique. A revision would not survive a copy of the topology.
	value := event + " at " + time.Now().UTC().Format(time.RFC3339Nano)
	return Change{Do: []Op{{Key: lossKey(keyspace), Value: []byte(value)}}}
}

// LastLoss describes a keyspace's latest LossChange, or returns NoLoss. If two calls have the same
// result, none was committed between them.
func (t *Topo) LastLoss(ctx context.Context, keyspace string) (string, error) {
	kv, err := t.Get(ctx, lossKey(keyspace))
	if errors.Is(err, ErrNotFound) {
		return NoLoss, nil
	}
	if err != nil {
		return "", fmt.Errorf("read whether keyspace %s has lost commits: %w", keyspace, err)
	}
	return string(kv.Value), nil
}
