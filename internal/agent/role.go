package agent

import (
	"cmp"
	"context"
	"errors"
	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// roleState is what the topology asks of this tablet, and how far the server has followed. The
// reconcile loop, RPCs and status reports share it. mu guards all other fields, and is never held
// during I/O; Agent.op serializes the operations on the server.
type roleState struct {
	mu sync.Mutex
	// voter tracks the lease grants that this tablet has given to the shard's primary.
	voter *lease.Voter
	// repl is nil until the server first responds.
	repl *repl.Repl
	// grantedDB is the database on which the accounts have been granted privileges, if any.
	grantedDB string
	// reconciled is the desired state applied by the last successful reconcile pass.
	reconciled desiredState
	view       *topo.ShardView
	keyspace   *topov1.Keyspace
	// latestShard is the shard record that was fetched when a request carried a newer term than
	// view.
	latestShard *topov1.Shard
	// ownType is the tablet type according to the agent itself.
	ownType topov1.TabletType
	// known is true once ownType and fenceReason are valid.
	known bool
	// fenceReason explains why the server is fenced. It is empty if the server is not fenced.
	fenceReason string
	// down is true if the server was asked to stay down for the lifetime of this agent process.
	down    bool
	primary string
	// tempSource is the source that the server replicates from instead of the primary, or nil.
	tempSource *tempSource
	withheld   withheldAcks
	// ready is true if the server has the role that the topology assigns to it.
	ready     bool
	lastError string
	// heartbeatDone is closed when the latest heartbeat write finishes. It is nil before the first
	// heartbeat.
	heartbeatDone chan struct{}
}

// watchTopology caches the latest shard view and keyspace record. The cached values stay in use
// while the topology is unreachable.
func (a *Agent) watchTopology(ctx context.Context) {
	shards, keyspaces := a.topo.WatchShard(ctx, a.cfg.Keyspace, a.cfg.Shard),
		a.topo.WatchKeyspaceRecord(ctx, a.cfg.Keyspace)
	for shards != nil || keyspaces != nil {
		select {
		case view, ok := <-shards:
			if !ok {
				shards = nil
				continue
			}
			a.updateShardView(ctx, view)
		case rec, ok := <-keyspaces:
			if !ok {
				keyspaces = nil
			}
			a.updateKeyspace(rec)
		}
		if !a.isReconciled() {
			a.triggerReconcile()
		}
	}
}

// isReconciled reports whether the last reconcile pass applied the current desired state.
func (a *Agent) isReconciled() bool {
	r := &a.role
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.ready || r.view == nil {
		return false
	}
	typeIsCurrent := r.view.Tablets[a.cfg.Alias].GetType() == r.ownType
	desired := computeDesiredState(a.cfg.Alias, r.view, r.keyspace, a.stateFile.State())
	return typeIsCurrent && r.reconciled == desired.WithTempSource(r.tempSource, time.Now())
}

// updateShardView stores a new shard view. If the keyspace record is not cached yet, it first tries
// to read it, so that the agent does not act without the keyspace's policy.
func (a *Agent) updateShardView(ctx context.Context, view *topo.ShardView) {
	_ = a.loadKeyspace(ctx) // on failure, the watch delivers it later
	a.role.mu.Lock()
	if a.role.view == nil {
		a.termCheck.update(func() { a.termCheck.resumed = viewTerm(view) })
	}
	a.role.view = view
	a.role.mu.Unlock()
	others := peerTablets(a.cfg.Alias, view)
	a.lease.SetPeers(slices.Sorted(maps.Keys(others)))
	a.peers.Set(others)
}

// loadKeyspace reads the keyspace record unless it is cached.
func (a *Agent) loadKeyspace(ctx context.Context) error {
	if _, keyspace := a.shardView(); keyspace != nil {
		return nil
	}
	ctx, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	keyspace, _, err := a.topo.Keyspace(ctx, a.cfg.Keyspace)
	if err != nil {
		return err
	}
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	a.role.keyspace = cmp.Or(a.role.keyspace, keyspace) // the watch may have delivered a newer one
	return nil
}

// updateKeyspace stores the keyspace record unless it is nil.
func (a *Agent) updateKeyspace(rec *topov1.Keyspace) {
	if rec != nil {
		a.role.mu.Lock()
		defer a.role.mu.Unlock()
		a.role.keyspace = rec
	}
}

func (a *Agent) currentRepl() (*repl.Repl, error) {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	if a.role.repl == nil {
		return nil, errors.New("the server has not responded yet")
	}
	return a.role.repl, nil
}

// setStopped records whether the server must stay down, and whether that persists across agent
// restarts.
func (a *Agent) setStopped(down, persist bool) error {
	a.role.mu.Lock()
	a.role.down = down
	a.role.mu.Unlock()
	return a.stateFile.Update(func(st *statefile.State) { st.Stopped = persist })
}
