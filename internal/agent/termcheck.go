package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

const (
	// peerTermTimeout bounds asking the peers for their terms.
	peerTermTimeout = 500 * time.Millisecond
	// registrationOutlived is how long a control node must stay registered to count as running. A
	// registration that was restored with a snapshot expires within 2 s plus an election timeout,
	// unless it states a longer TTL.
	registrationOutlived = 5 * time.Second
)

// termCheck keeps a returning primary from trusting a shard record that was restored from a
// snapshot. If the tablet was down during the failover that the snapshot lacks, the store looks
// intact to it, and the processes that could suspend the store may not have started yet.
type termCheck struct {
	mu sync.Mutex
	// resumed is the term that the shard was in when this process first read it. It is reset to 0
	// once the term is known to be current.
	resumed uint64
	// controlSince is when a suitable control node was first seen, or zero.
	controlSince time.Time
	// refusal is the result of the last check.
	refusal error
}

func (c *termCheck) update(edit func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	edit()
}

// lastRefusal returns why the last check failed, or nil.
func (c *termCheck) lastRefusal() (err error) {
	c.update(func() { err = c.refusal })
	return err
}

// checkTermCurrent returns an error if the lease of term must not be acquired yet. It returns at
// once for a new term and for uninterrupted leadership, so it never delays a failover.
func (a *Agent) checkTermCurrent(ctx context.Context, term uint64) (err error) {
	c := &a.termCheck
	restarted := false
	c.update(func() { restarted = c.resumed == term })
	defer c.update(func() {
		c.refusal = err
		if err == nil {
			c.resumed = 0
		}
	})
	view, keyspace := a.shardView()
	if view == nil || a.guard.Checkpoint().Cluster == "" {
		return nil
	}
	// Another tablet can have become primary only while this one was not confirming its term.
	interrupted := restarted || a.lease.Lapsed(term)
	if a.lease.Holds(term) || !interrupted {
		return nil
	}
	statuses := a.peerTerms(ctx, view)
	for alias, s := range statuses {
		if s.GetTerm() > term && s.GetTermPrimary() != "" {
			return fmt.Errorf("%s reports that %s is primary in the newer term %d",
				alias, s.GetTermPrimary(), s.GetTerm())
		}
	}
	missing := missingTermVoters(keyspace, view.Tablets, a.cfg.Alias, term, statuses)
	if !restarted || len(missing) == 0 || a.controlWatchedTerm(ctx, view.Shard) {
		return nil
	}
	return fmt.Errorf("a newer primary cannot be ruled out without %s; start a missing agent, or run "+
		"\"pelorus tablet delete --force\" for a tablet that is lost", strings.Join(missing, ", "))
}

// missingTermVoters returns the tablets that must still respond to show that no failover has ended
// term. Only the successor is certain to know. Under semi-sync, one tablet may stay silent all the
// same, because a successor would have needed another tablet to acknowledge its commits.
func missingTermVoters(
	keyspace *topov1.Keyspace, tablets map[string]*topov1.Tablet, primary string, term uint64,
	statuses map[string]*tabletv1.FullStatus,
) []string {
	silent := slices.DeleteFunc(slices.Sorted(maps.Keys(tablets)), func(alias string) bool {
		return alias == primary || statuses[alias] != nil || !durability.Acknowledges(tablets[alias])
	})
	hasWitness := slices.ContainsFunc(durability.Ackers(keyspace, tablets, primary), func(alias string) bool {
		return statuses[alias].GetTerm() == term && statuses[alias].GetLease().GetRevokedTerm() < term
	})
	// A witness alone proves nothing. A failover goes on without it if a control node has fenced
	// the old primary's server, and neither of the two agents then knows.
	if durability.SemiSync(keyspace, tablets, primary) && hasWitness && len(silent) <= durability.Acks {
		return nil
	}
	return silent
}

// peerTerms returns the latest status of each peer that responds in time. It reads the status
// stream, which does not wait for the peer's server.
func (a *Agent) peerTerms(ctx context.Context, view *topo.ShardView) map[string]*tabletv1.FullStatus {
	ctx, cancel := context.WithTimeout(ctx, peerTermTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	statuses := map[string]*tabletv1.FullStatus{}
	for alias, t := range peerTablets(a.cfg.Alias, view) {
		wg.Go(func() {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			stream, err := a.peers.Client(t).WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
			if err != nil {
				return
			}
			if stream.Receive() && stream.Msg().GetStatus().GetAlias() == alias {
				mu.Lock()
				statuses[alias] = stream.Msg().GetStatus()
				mu.Unlock()
			}
			cancel()
			_ = stream.Close() // reports only the cancellation
		})
	}
	wg.Wait()
	return statuses
}

// controlWatchedTerm reports whether a control node has been running since before the shard's term
// began. That node would have suspended a store that lost a later term.
func (a *Agent) controlWatchedTerm(ctx context.Context, shard *topov1.Shard) (watched bool) {
	ctx, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	nodes, err := a.topo.Nodes(ctx)
	found := err == nil && slices.ContainsFunc(nodes, func(n *orchv1.ControlNode) bool {
		return n.GetStartedAt().AsTime().Before(shard.GetPrimarySince().AsTime())
	})
	var longestTTL time.Duration
	for _, n := range nodes {
		longestTTL = max(longestTTL, time.Duration(n.GetTtlSeconds())*time.Second)
	}
	c := &a.termCheck
	c.update(func() {
		if !found {
			c.controlSince = time.Time{}
		} else if c.controlSince.IsZero() {
			c.controlSince = time.Now()
		}
		watched = found && time.Since(c.controlSince) >= registrationOutlived+longestTTL
	})
	return watched
}
