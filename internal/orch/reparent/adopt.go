package reparent

import (
	"context"
	"errors"
	"log/slog"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// adoptInterval is how often a control node checks for reparents that a release 0.1 node left
	// unfinished.
	adoptInterval = 5 * time.Second
	// adoptTimeout limits the rollback of one such reparent. Unreachable agents are retried at the
	// next check.
	adoptTimeout = 15 * time.Second
	// adoptLockTimeout limits the wait for the shard lock. If the lock is held, the shard is
	// skipped.
	adoptLockTimeout = 500 * time.Millisecond
)

// Adopter rolls back reparents that control nodes of release 0.1 left unfinished. Those nodes keep
// no journal, but write a marker to the topology before they change a shard's servers.
type Adopter struct {
	Topo   *topo.Topo
	Agents discovery.Agents
	// Owner identifies this node as the lock holder.
	Owner string
	Log   *slog.Logger
}

// Run calls Adopt periodically until ctx is done.
func (a *Adopter) Run(ctx context.Context) {
	tick := time.NewTicker(adoptInterval)
	defer tick.Stop()
	for {
		if err := a.Adopt(ctx); err != nil && ctx.Err() == nil {
			a.Log.LogAttrs(ctx, slog.LevelDebug, "failed to roll back interrupted reparents of an older release",
				slog.Any("error", err))
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// Adopt cleans up every marked reparent whose control node is gone. A reparent that is still
// running holds the shard lock and is skipped.
func (a *Adopter) Adopt(ctx context.Context) error {
	marks, err := a.Topo.Reparents(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, m := range marks {
		errs = append(errs, a.adopt(ctx, m.GetKeyspace(), m.GetShard()))
	}
	return errors.Join(errs...)
}

func (a *Adopter) adopt(ctx context.Context, keyspace, shard string) error {
	wait, cancelWait := context.WithTimeout(ctx, adoptLockTimeout)
	defer cancelWait()
	lock, err := a.Topo.Lock(wait, topo.ShardLock(keyspace, shard), a.Owner, lockTTL)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil // another operation holds the lock
	}
	if err != nil {
		return err
	}
	defer lock.Unlock()
	held, done := lock.Context(ctx)
	defer done()
	work, cancel := context.WithTimeout(held, adoptTimeout)
	defer cancel()
	mark, err := a.marked(work, keyspace, shard)
	if mark == nil {
		return err // it finished before the lock was acquired
	}
	state, err := discovery.Refresher{Topo: a.Topo, Agents: a.Agents}.Records(work, keyspace, shard)
	switch {
	case errors.Is(err, topo.ErrNotFound): // the shard was deleted
	case err != nil:
		return err
	case state.Record.GetTerm() == mark.GetTerm():
		a.Log.Warn("rolling back an interrupted reparent of an older release; the old primary remains",
			"shard", keyspace+"/"+shard,
			"term", mark.GetTerm(), "started_by", mark.GetOwner(), "started_at", mark.GetStartedAt().AsTime())
		var errs []error
		for alias := range state.Tablets {
			errs = append(errs, rollBackTablet(work, state, alias))
		}
		if err := errors.Join(errs...); err != nil {
			return err
		}
	}
	return a.Topo.UnmarkReparent(work, keyspace, shard, lock.Cmp())
}

// marked returns the shard's current marker, or nil if there is none.
func (a *Adopter) marked(ctx context.Context, keyspace, shard string) (*topov1.Reparent, error) {
	marks, err := a.Topo.Reparents(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range marks {
		if m.GetKeyspace() == keyspace && m.GetShard() == shard {
			return m, nil
		}
	}
	return nil, nil
}
