package reparent

import (
	"context"
	"errors"
	"sync"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// rollbackTimeout limits the retries against unresponsive agents during a rollback. The shard is
// then released, because it may need another recovery, and those agents recover by themselves.
const rollbackTimeout = 5 * time.Second

// maxClockSkew is the tolerated clock difference between the control node that fenced a server and
// the one that unfences it.
const maxClockSkew = 5 * time.Second

// undoDemote reinstates the old primary.
func (j *job) undoDemote(ctx context.Context, w *run.Work) error { return j.rollBack(ctx, w, false) }

// undoRevoke reinstates the old primary and restarts the replicas' receivers. This includes
// replicas that did not respond to StopReceiver, because only the response may have been lost.
func (j *job) undoRevoke(ctx context.Context, w *run.Work) error { return j.rollBack(ctx, w, true) }

// shardForRollback reads the shard's records. It returns nil if there is nothing left to roll back.
func (j *job) shardForRollback(ctx context.Context) (*discovery.Shard, error) {
	shard, err := j.refresher().Records(ctx, j.spec.GetKeyspace(), j.spec.GetShard())
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil // the shard was deleted
	}
	if err == nil && shard.Record.GetTerm() != j.spec.GetTerm() {
		return nil, nil // a new term has started, and the agents converge on it
	}
	return shard, err
}

func (j *job) rollBack(ctx context.Context, w *run.Work, receivers bool) error {
	shard, err := j.shardForRollback(ctx)
	if shard == nil || err != nil {
		return err
	}
	bounded, cancel := j.Topo.WithTimeout(ctx, rollbackTimeout, 1)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { // concurrently, so that a slow topology does not delay the agents
		if err := j.Topo.UnblockLease(bounded, j.spec.GetKeyspace(), j.spec.GetShard(), j.spec.GetTerm()); err != nil {
			w.Note(shard.Record.GetPrimary(),
				"could not unblock the lease; if it was revoked, it can be reacquired after "+
					EmergencyTimeout(shard.Tablets[shard.Record.GetPrimary()].Record).String()+": "+err.Error())
		}
	})
	err = j.rollBackTablets(bounded, w, shard, receivers)
	wg.Wait()
	// Only an interrupted rollback is repeated. Agents that missed the call learn of it from the
	// topology.
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return nil
}

// rollBackTablets rolls back all affected tablets concurrently and retries until ctx is done.
func (j *job) rollBackTablets(ctx context.Context, w *run.Work, shard *discovery.Shard, receivers bool) error {
	old := shard.Record.GetPrimary()
	var aliases []string
	for alias := range shard.Tablets {
		if alias == old || receivers {
			aliases = append(aliases, alias)
		}
	}
	return w.Each(ctx, aliases, run.Quorum{}, "reinstate "+old+" as primary",
		func(ctx context.Context, alias string) error {
			for {
				err := rollBackTablet(ctx, shard, alias)
				at, wasFenced := w.Facts().Time(factFencedAt)
				// A server that was fenced remotely has no agent to make it writable again.
				agentUnreachable := err != nil && !connect.IsWireError(err)
				if alias == old && wasFenced && agentUnreachable {
					err = j.unfence(ctx, w, shard, at)
				}
				if err == nil || retry.Sleep(ctx, retryDelay) != nil {
					return err
				}
			}
		})
}

// unfence makes the old primary writable again if it was fenced remotely and its agent is still
// unreachable. Otherwise it would stay read-only until the agent restarts. This is done only under
// semi-sync: if the call is delayed until after another tablet is promoted, no commit can be
// acknowledged.
func (j *job) unfence(ctx context.Context, w *run.Work, shard *discovery.Shard, fencedAt time.Time) error {
	old := shard.Record.GetPrimary()
	if j.Unfence == nil || !durability.SemiSync(shard.Keyspace, records(shard), old) {
		w.Note(old, "the server stays fenced until its agent is restarted")
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	// Do not unfence a server that has restarted since, because semi-sync may no longer be enabled
	// on it.
	if err := j.Unfence(ctx, shard.Tablets[old].Record, max(0, time.Since(fencedAt))+maxClockSkew); err != nil {
		return err
	}
	w.Note(old, "this control node has unfenced the server")
	return nil
}

// rollBackTablet undoes the demotion of the primary or restarts the receiver of a replica.
func rollBackTablet(ctx context.Context, shard *discovery.Shard, alias string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var err error
	if alias == shard.Record.GetPrimary() {
		_, err = shard.Agent(alias).UndoDemote(ctx,
			connect.NewRequest(&tabletv1.UndoDemoteRequest{Term: shard.Record.Term}))
	} else {
		_, err = shard.Agent(alias).StartReceiver(ctx,
			connect.NewRequest(&tabletv1.StartReceiverRequest{Term: shard.Record.Term}))
	}
	if connect.CodeOf(err) == connect.CodeFailedPrecondition || err != nil && requestPersisted(err) {
		return nil // it has a newer term, or persisted the request while its server is down
	}
	return err
}
