package agent

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// This file keeps a server that lacks data from serving as the primary. Its disk may be empty, or
// may have been reverted to a snapshot.

// detectRevertedData records a loss of data if a peer has transactions that this server wrote as
// the primary of term and no longer has. The promotion is then refused. The check runs once after
// each start, so it does not delay a failover. The caller must hold op.
func (a *Agent) detectRevertedData(ctx context.Context, rp *repl.Repl, term uint64) error {
	view, _ := a.shardView()
	if a.hasServedSinceStart || view == nil {
		return nil
	}
	for alias, s := range a.peerTerms(ctx, view) {
		// A peer in an earlier term can have commits that a failover has discarded.
		if s.GetPrimaryTerm() != term {
			continue
		}
		for _, position := range []string{s.GetReplication().GetReceived(), s.GetServer().GetExecuted()} {
			lacks, err := rp.LacksOwnTransactions(ctx, position)
			if err != nil {
				return err
			}
			if !lacks {
				continue
			}
			a.log.Error("data_reverted", "term", term, "peer", alias, "peer_position", position)
			if err := a.stateFile.Update(func(s *statefile.State) {
				s.RequiredPosition, s.RequiredPositionTerm, s.DataLost = position, term, true
			}); err != nil {
				return err
			}
			// The operator may accept the loss, which clears the required position.
			a.hasServedSinceStart = true
			return nil
		}
	}
	return nil
}

// initDataDir creates the data directory if it is missing. The server must be bootstrapped
// afterward. It fails for a primary, because an empty server must not serve in place of the one
// that was elected. A replica may have sent semi-sync ACKs before it lost its data, so the loss is
// persisted first.
func (a *Agent) initDataDir(ctx context.Context, d desiredState, role mysqld.Role) error {
	if a.srv.Initialized() {
		return nil
	}
	if role == mysqld.RolePrimary {
		return fmt.Errorf("the primary's data directory %s is missing; restore it, or promote another tablet with "+
			"\"pelorus reparent emergency\"", a.srv.DataDir())
	}
	// A new tablet has acknowledged nothing, so it must not block a failover to another replica.
	isNew := a.isNewTablet(ctx)
	if d.Primary != "" && (!isNew || !a.hasFilledAcker(ctx, d.Primary)) {
		if err := a.recordEmptyData(d.Term); err != nil {
			return err
		}
	}
	a.resetServerCache()
	return a.srv.Initialize(ctx)
}

// isNewTablet reports whether the tablet had neither a record nor data when this agent started. It
// returns true at most once.
func (a *Agent) isNewTablet(ctx context.Context) bool {
	select {
	case is := <-a.newTablet:
		return is
	case <-ctx.Done():
		return false
	}
}

// recordEmptyData keeps an empty server from being promoted until it has caught up.
func (a *Agent) recordEmptyData(term uint64) error {
	return errors.Join(a.stateFile.RecordTerm(term, ""), repl.RecordDataLoss(a.stateFile),
		a.stateFile.Update(func(s *statefile.State) { s.DataLost = true }))
}

// hasFilledAcker reports whether another replica has the shard's data and must respond in every
// failover. A new tablet can then be promoted only if it has as much as that replica.
func (a *Agent) hasFilledAcker(ctx context.Context, primary string) bool {
	view, keyspace := a.shardView()
	if view == nil || keyspace.GetDurability() == topov1.Durability_DURABILITY_NONE {
		return false
	}
	statuses := a.peerTerms(ctx, view)
	for _, alias := range durability.Ackers(keyspace, view.Tablets, primary) {
		s := statuses[alias]
		r := s.GetReplication()
		keptData := r != nil && r.DataLost != nil && !r.GetDataLost()
		if keptData && s.GetServer().GetExecuted() != "" {
			return true
		}
	}
	return false
}
