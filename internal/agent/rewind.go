package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/rewind"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// The first three limits count from when the agent notices the crash of a primary.
const (
	// failoverStartWait is how long the server stays down so that a failover can begin.
	failoverStartWait = 2 * time.Second
	// failoverEndWait is how long it stays down while a failover is running.
	failoverEndWait = 10 * time.Second
	// newPrimaryWait is how long it stays down while the new primary's position is unknown.
	newPrimaryWait = 15 * time.Second
	// primaryQueryTimeout bounds one attempt to read that position, which blocks other operations.
	primaryQueryTimeout = 2 * time.Second
)

// newRewinder returns nil for an adopted server, whose files the agent does not manage.
func (a *Agent) newRewinder() *rewind.Rewinder {
	if a.srv == nil {
		return nil
	}
	labels := prometheus.Labels{"tablet": a.cfg.Alias, "keyspace": a.cfg.Keyspace, "shard": a.cfg.Shard}
	return rewind.New(rewind.Config{
		Server: a.srv, DB: a.db, Save: a.rejoin.SaveTrimmed, Log: a.log,
		Metrics: prometheus.WrapRegistererWith(labels, a.registry),
	})
}

// armRewind allows a rewind of the primary of term. A failure only makes a clone more likely.
func (a *Agent) armRewind(ctx context.Context, term uint64) {
	if a.rewinder == nil {
		return
	}
	if err := a.rewinder.Arm(ctx, term); err != nil {
		a.log.Warn("rewind_unavailable", "error", err, "effect", "this server may need a clone after a crash")
	}
}

// awaitFailover returns an error while a crashed primary should stay down because it is about to be
// replaced. If it started as the primary, crash recovery would commit its unacknowledged
// transactions. The wait is short if another server is down, because the shard may then need this
// one.
func (a *Agent) awaitFailover(ctx context.Context, d desiredState) error {
	elapsed, crashed := a.rewinder.CrashedFor()
	if !crashed || d.Primary != a.cfg.Alias || elapsed >= failoverEndWait {
		return nil
	}
	wait := d.Role == roleFenced || a.mayBeReplaced(ctx, d.Term)
	if elapsed < failoverStartWait {
		wait = wait || d.SemiSync
	} else if slices.ContainsFunc(a.peers.Report(map[string]string{}).GetList(), func(p *tabletv1.Peer) bool {
		return p.GetServer() == tabletv1.Contact_CONTACT_REFUSED
	}) {
		wait = false
	}
	if wait {
		return fmt.Errorf("the server is down; it restarts after the failover, or within %s", failoverEndWait)
	}
	return nil
}

// mayBeReplaced reports whether a reparent is known to be running or to have ended term.
func (a *Agent) mayBeReplaced(ctx context.Context, term uint64) bool {
	ctx, cancel := a.topo.WithTimeout(ctx, reparentCheckTimeout, reparentCheckRequests)
	defer cancel()
	busy, err := a.topo.ReparentInProgress(ctx, a.cfg.Keyspace, a.cfg.Shard)
	view, _ := a.shardView()
	return err == nil && busy || viewTerm(view) > term
}

// trimBinlog prepares the rewind of a crashed primary that has been replaced. The server must stay
// down if it returns an error.
func (a *Agent) trimBinlog(ctx context.Context, d desiredState) error {
	elapsed, crashed := a.rewinder.CrashedFor()
	if !crashed || d.Primary == a.cfg.Alias || !a.rewinder.Deposed(d.Term) {
		return nil
	}
	keep, err := a.survivingTransactions(ctx, d)
	switch {
	case err == nil:
		a.resetServerCache() // no operation runs until ensureSetup has verified the rewind
		return a.rewinder.Trim(ctx, d.Term, keep)
	case elapsed < newPrimaryWait:
		return fmt.Errorf("the server is down; its rewind waits up to %s for the new primary: %w", newPrimaryWait, err)
	}
	a.rewinder.Abandon(err)
	return nil
}

// survivingTransactions returns a MySQL GTID set with all transactions of earlier terms that are
// part of d.Term. It asks the primary. If that fails under semi-sync, it uses the promotion
// position, which contains every acknowledged transaction.
func (a *Agent) survivingTransactions(ctx context.Context, d desiredState) (gtid.Set, error) {
	var promotion gtid.Set
	view, keyspace := a.shardView()
	if viewTerm(view) == d.Term && view.Shard.GetPromotionPosition().GetTerm() == d.Term &&
		durability.SemiSync(keyspace, view.Tablets, d.Primary) {
		var err error
		if promotion, err = gtid.ParseSet(view.Shard.GetPromotionPosition().GetPosition()); err != nil {
			return gtid.Set{}, fmt.Errorf("parse the promotion position: %w", err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, primaryQueryTimeout)
	defer cancel()
	executed, err := a.rejoin.PrimaryExecuted(ctx,
		rejoin.Primary{Alias: d.Primary, Host: d.Host, Port: d.Port, Term: d.Term})
	if err != nil && promotion.Empty() {
		return gtid.Set{}, err
	}
	return executed.Union(promotion), nil
}

// rewindDeposed kills a running former primary if that allows a rewind, and then returns
// rewind.ErrRestart. Call it before making the server a replica, which commits the transactions
// that wait for an ACK.
func (a *Agent) rewindDeposed(ctx context.Context, d desiredState) error {
	if a.rewinder == nil {
		return nil
	}
	err := a.rewinder.KillIfRewindable(ctx, d.Term, func() (gtid.Set, error) { return a.survivingTransactions(ctx, d) })
	if errors.Is(err, rewind.ErrRestart) {
		a.triggerReconcile()
	}
	return err
}
