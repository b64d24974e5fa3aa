package backend

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// ReplicaReads is a session's read/write splitting state.
type ReplicaReads struct {
	replicaread.Policy
	Default replicaread.Policy // the user's policy
	ByRule  bool               // a query rule splits the running statement even if Mode is Off

	writing atomic.Bool // a write may have run since wroteAt
	wroteAt time.Time   // all earlier writes were committed or rolled back before this time
}

// Reset applies the user's policy. It counts as a write, so that a client that reconnects sees the
// writes of its previous connection.
func (s *ReplicaReads) Reset(user replicaread.Policy) {
	s.Policy, s.Default, s.wroteAt = user, user, time.Now()
}

// noteWrite records that the running statement may write. It is safe for concurrent use.
func (b *Backend) noteWrite(write bool) {
	if write {
		b.ReplicaReads.writing.Store(true)
	}
}

// settleWrites records the time if the session's writes have just ended. It must be called between
// statements.
func (b *Backend) settleWrites() {
	// The writes of an open transaction reach replicas only after its commit.
	if s := &b.ReplicaReads; s.writing.Load() && len(b.Tx.shardSessions) == 0 {
		s.writing.Store(false)
		s.wroteAt = time.Now()
	}
}

// MaySplit reports whether the session and p allow read/write splitting.
func (b *Backend) MaySplit(p *plan.Plan) bool {
	wanted := b.ReplicaReads.Mode != replicaread.Off || b.ReplicaReads.ByRule
	// A target such as ks@primary, or a transaction, has already determined the servers.
	mayChoose := b.Route.Scope.Type == "" && !b.Tx.Active()
	return wanted && mayChoose && p.ReplicaSafe
}

// replicaRequest returns the requirements on a replica that runs p. ok is false if the statement is
// not split.
func (b *Backend) replicaRequest(p *plan.Plan) (req replicaread.Request, ok bool) {
	if !b.MaySplit(p) || b.Route.AvoidsReplicas {
		return req, false
	}
	// An earlier statement of the same command may have written.
	b.settleWrites()
	return b.requirements(), true
}

// requirements returns what the session asks of a replica. It is safe for concurrent use.
func (b *Backend) requirements() replicaread.Request {
	req := replicaread.Request{MaxLag: b.ReplicaReads.MaxLag, Seed: b.Route.ReplicaSeed}
	if b.ReplicaReads.Mode == replicaread.ReadYourWrites {
		req.After = b.ReplicaReads.wroteAt
	}
	return req
}

// freshReplica implements route.Router.FreshReplica.
func (b *Backend) freshReplica(sh *discovery.Shard) *discovery.Endpoint {
	return b.cfg.Replicas.Fresh(sh, b.Route.Scope.Type, b.ReplicaReads.MaxLag, b.Route.ReplicaSeed)
}

// EndpointFor is Endpoint with read/write splitting, for a plan that runs on one shard.
func (b *Backend) EndpointFor(sh *discovery.Shard, p *plan.Plan) (*discovery.Endpoint, error) {
	if req, ok := b.replicaRequest(p); ok && !sh.Keyspace.IsSource() {
		// Without a suitable replica, the primary answers.
		if ep := b.cfg.Replicas.Pick(b.WaitContext(), sh, req); ep != nil {
			return ep, nil
		}
	}
	return b.Endpoint(sh, p.Writes())
}

// Fallback returns the server on which to repeat a read after ep failed. That is the primary for a
// split read, and another replica for a replica target. It returns nil if ep is a primary or there
// is no such server.
func (b *Backend) Fallback(
	ctx context.Context, h *route.BufferState, sh *discovery.Shard, ep *discovery.Endpoint,
) *discovery.Endpoint {
	sh = h.Shard(sh)
	switch {
	case ep.Type == "primary" || ctx.Err() != nil:
		return nil
	// The gateway chose this replica, so the client must not see its failure.
	case b.Route.Scope.Primary():
		b.cfg.Replicas.CountRetry()
		return sh.Primary
	}
	return b.Route.NextReplica(h, sh, ep)
}

// AllowReplicas lets the statement read from replicas, if p and the session allow it. If the
// statement then fails, the caller should consult RetryOnPrimary.
func (r *Statement) AllowReplicas(p *plan.Plan) { r.request, r.onReplicas = r.b.replicaRequest(p) }

// endpoint selects the shard's server for a query outside a transaction.
func (r *Statement) endpoint(ctx context.Context, sh *discovery.Shard, write bool) (*discovery.Endpoint, error) {
	r.b.noteWrite(write)
	if r.onReplicas && !write && !sh.Keyspace.IsSource() {
		if ep := r.b.cfg.Replicas.Pick(ctx, sh, r.request); ep != nil {
			r.usedReplica.Store(true)
			return ep, nil
		}
	}
	return r.b.txnEndpoint(ctx, sh, write)
}

// RetryOnPrimary reports whether a replica may have caused err. If so, it prepares the statement to
// run again without replicas. That attempt gets no connection if the statement may have crashed the
// replica.
func (r *Statement) RetryOnPrimary(err error) bool {
	if err == nil {
		return false
	}
	usedReplica := r.usedReplica.Swap(false)
	if !usedReplica || r.b.Interrupted() != nil || !isServerFailure(err) {
		return false
	}
	// The failed attempt's warnings would be reported twice.
	r.onReplicas, r.Warnings = false, nil
	r.b.cfg.Replicas.CountRetry()
	return true
}

// isServerFailure reports whether err describes a server's condition rather than the statement.
func isServerFailure(err error) bool {
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		return route.IsReadOnly(my) || route.IsUnreachable(my)
	}
	e, coded := errcode.Of(err)
	if !coded { // a network error
		return true
	}
	switch e.Code() {
	case errcode.ServerLost, errcode.ServerUnreachable, errcode.ServerStalled, errcode.AccountNotReady:
		return true
	}
	return false
}
