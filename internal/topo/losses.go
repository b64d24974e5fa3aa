package topo

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// NoLoss is the result of LastLoss for a keyspace without a recorded loss.
const NoLoss = "none"

// lossKey belongs to the keyspace, so that it outlasts the shard. Only control nodes write it.
func lossKey(keyspace string) string { return lossesPrefix + keyspace }

// LossChange is ShardChange for an event in which the shard may lose acknowledged commits. It must
// be committed with the event or before it. event is a phrase such as "a failover of shard -80".
//
// If the shard serves, it sets rec.CommitsLost, which stays until the global indexes have been
// dropped. LastLoss changes for any shard, because a cutover may be about to use it.
func LossChange(rec *topov1.Shard, rev int64, event string) (Change, error) {
	if rec.GetServing() {
		rec.CommitsLost = new(true)
	}
	change, err := ShardChange(rec, rev)
	if err != nil {
		return Change{}, err
	}
	change.Do = append(change.Do, lossOp(rec.GetKeyspace(), event))
	return change, nil
}

func lossOp(keyspace, event string) Op {
	// The time makes the value unique. A revision would not survive a copy of the topology.
	value := event + " at " + time.Now().UTC().Format(time.RFC3339Nano)
	return Op{Key: lossKey(keyspace), Value: []byte(value)}
}

// RecordLostPart must precede an event in which an operator gives up a shard's part of one
// transaction. It changes LastLoss, but keeps the global indexes.
func (t *Topo) RecordLostPart(ctx context.Context, keyspace, event string) error {
	return t.Commit(ctx, Change{Do: []Op{lossOp(keyspace, event)}})
}

// RecordLoss commits a LossChange for an event that keeps the shard's term. It does nothing if the
// shard has no record.
func (t *Topo) RecordLoss(ctx context.Context, keyspace, shard, event string) error {
	return retryOnConflict(ctx, "shard "+keyspace+"/"+shard, func() error {
		rec, rev, err := t.Shard(ctx, keyspace, shard)
		if errors.Is(err, ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		change, err := LossChange(rec, rev, event)
		if err != nil {
			return err
		}
		return t.Commit(ctx, change)
	})
}

// LastLoss describes a keyspace's latest loss, or returns NoLoss. If two calls have the same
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
