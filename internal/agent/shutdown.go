package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// handOverTimeout bounds the whole switchover. The reparent itself gets less, so that the agent
	// is still there for its rollback.
	handOverTimeout, handOverReparentTimeout = 45 * time.Second, 30 * time.Second
	// A refused reparent is repeated, because a replica may just be reconnecting. The attempts are
	// few, because all of them fail when a whole cluster shuts down.
	handOverAttempts, handOverRetryDelay = 3, 500 * time.Millisecond
	controlDialTimeout                   = 2 * time.Second
	// gatewayNoticeTime is how long gateways get to see Tablet.restarting.
	gatewayNoticeTime = 250 * time.Millisecond
	// replicaDrainTime is how long the statements on a replica may take to finish. A primary gets
	// less, because gateways keep sending it new ones.
	replicaDrainTime, primaryDrainTime = 30 * time.Second, 2 * time.Second
	shutdownPollInterval               = 100 * time.Millisecond
)

// awaitExit blocks until the agent must exit, and reports whether its server must stop too. exit is
// the caller's context, and ctx ends when one of the agent's tasks fails.
func (a *Agent) awaitExit(ctx, exit context.Context) (stopServer bool) {
	select {
	case <-a.deps.Stop:
		return true
	case <-exit.Done():
		return a.cfg.StopServer
	case <-ctx.Done():
		return false
	}
}

// leaveService moves the primary role and the clients away from a server that is about to stop.
// started is closed once the agent's other tasks run. Every step is bounded, and none can prevent
// the stop.
func (a *Agent) leaveService(ctx context.Context, started <-chan struct{}) {
	// From here on, no planned reparent selects this tablet. handOver waits for one that has.
	a.stopping.Store(true)
	if a.serverDown() {
		return
	}
	select {
	case <-started:
	case <-time.After(topoTimeout):
		return
	}
	a.log.Info("leaving_service")
	defer a.flushArchive(ctx)
	drainTime := replicaDrainTime
	// The mark comes first, so that a former primary never appears to gateways as a usable replica.
	err := a.publishRestarting(ctx)
	if err == nil {
		err = a.handOver(ctx)
	}
	if err != nil {
		a.log.Warn("stopping the server without a switchover", "primary", a.isPrimary(), "error", err)
		drainTime = primaryDrainTime
	}

	rp, err := a.currentRepl()
	if err != nil || retry.Sleep(ctx, gatewayNoticeTime) != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, drainTime)
	defer cancel()
	if err := rp.AwaitIdleClients(ctx); err != nil {
		a.log.Warn("stopping the server although statements may be running", "error", err)
	}
}

// publishRestarting stores in the tablet record whether the agent is stopping its server.
func (a *Agent) publishRestarting(ctx context.Context) error {
	ctx, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	return a.topo.UpdateTablet(ctx, a.cfg.Alias, func(rec *topov1.Tablet) error {
		// It is read within the compare-and-swap, so a late clearing cannot undo a new mark.
		rec.Restarting = new(a.stopping.Load())
		return nil
	})
}

// clearRestarting removes the mark of the previous agent once the server has its role.
func (a *Agent) clearRestarting(ctx context.Context, view *topo.ShardView) {
	if !view.Tablets[a.cfg.Alias].GetRestarting() || a.stopping.Load() || !a.isReconciled() {
		return
	}
	if err := a.publishRestarting(ctx); err != nil && ctx.Err() == nil {
		a.log.Warn("failed to record the end of the restart in the tablet record", "error", err)
	}
}

// handOver returns nil once this tablet is not the primary and no reparent can make it one.
func (a *Agent) handOver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	var refusal error
	for attempt := 0; ; attempt++ {
		primary, err := a.settledPrimary(ctx)
		if err != nil || primary != a.cfg.Alias {
			return err
		}
		if view, _ := a.shardView(); view != nil && len(view.Tablets) == 1 {
			return errors.New("the shard has no other tablet")
		}
		if attempt == handOverAttempts {
			return cmp.Or(refusal, errors.New("the tablet has become the primary again"))
		}
		if refusal = a.requestReparent(ctx); refusal == nil {
			a.log.Info("primary_handed_over")
		} else if retry.Sleep(ctx, handOverRetryDelay) != nil {
			return refusal
		}
	}
}

// settledPrimary waits for the end of a running reparent, which may need this server as its
// candidate or for ACKs. It returns the alias of the shard's primary, or "" if there is none.
func (a *Agent) settledPrimary(ctx context.Context) (primary string, _ error) {
	err := retry.Poll(ctx, shutdownPollInterval, func() (bool, error) {
		ctx, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
		defer cancel()
		busy, err := a.topo.ReparentInProgress(ctx, a.cfg.Keyspace, a.cfg.Shard)
		if err != nil {
			return false, err
		}
		if busy {
			// Without a control node, the reparent would never end.
			_, err := a.controlAddresses(ctx)
			return false, err
		}
		shard, _, err := a.topo.Shard(ctx, a.cfg.Keyspace, a.cfg.Shard)
		primary = shard.GetPrimary()
		return true, err
	})
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return "", fmt.Errorf("wait until the shard has no running reparent: %w", err)
	}
	return primary, nil
}

// controlAddresses returns the HOST:PORT of each registered control node. It fails if there is
// none.
func (a *Agent) controlAddresses(ctx context.Context) (addresses []string, _ error) {
	nodes, err := a.topo.Nodes(ctx)
	if err == nil && len(nodes) == 0 {
		err = errors.New("no control node is running")
	}
	for _, node := range nodes {
		addresses = append(addresses, node.GetAddress())
	}
	return addresses, err
}

// requestReparent asks the first control node that responds to replace this primary.
func (a *Agent) requestReparent(ctx context.Context) error {
	addresses, err := a.controlAddresses(ctx)
	client := transport.Dialer{Node: a.node, Role: certs.Control, Timeout: controlDialTimeout}.Client()
	defer client.CloseIdleConnections()
	for _, address := range addresses {
		shards := controlv1connect.NewShardServiceClient(client, "http://"+address)
		// A refused dry run leaves no failed workflow behind, as each shutdown of a whole cluster
		// otherwise would.
		for _, dryRun := range []bool{true, false} {
			_, err = shards.ReparentPlanned(ctx, connect.NewRequest(&controlv1.ReparentPlannedRequest{
				Keyspace: &a.cfg.Keyspace, Name: &a.cfg.Shard, OldPrimary: &a.cfg.Alias,
				Timeout: durationpb.New(handOverReparentTimeout), DryRun: &dryRun,
			}))
			if err != nil {
				break
			}
		}
		if err == nil || connect.CodeOf(err) != connect.CodeUnavailable {
			break
		}
	}
	return err
}

// stopForExit shuts the server down after the agent's tasks have ended. Unlike StopServer, it
// stores nothing, so the next agent starts the server unless an operator had stopped it.
func (a *Agent) stopForExit(ctx context.Context) error {
	if a.srv == nil {
		return nil
	}
	stallLimit := stopStallLimit
	if a.isPrimary() {
		stallLimit = primaryStopStallLimit
	}
	if !a.serverDown() && !a.srv.ShuttingDown() {
		if err := a.disconnectForExit(ctx); err != nil {
			a.log.Warn("failed to disconnect clients before stopping the server", "error", err)
			if a.isPrimary() {
				a.log.Warn("server_killed", "reason", "its shutdown could acknowledge commits that no replica has")
				return a.srv.Kill()
			}
		}
	}
	ctx, cancel := a.srv.WhileWorking(ctx, stallLimit)
	defer cancel()
	killed, err := a.srv.Stop(ctx)
	if err == nil {
		a.log.Info("server_stopped", "killed", killed)
	}
	return err
}

// disconnectForExit ends the applications' sessions; see repl.Repl.PrepareShutdown.
func (a *Agent) disconnectForExit(ctx context.Context) error {
	rp, err := a.currentRepl()
	if err != nil {
		// This agent has only just started, but the previous one may have left a writable primary.
		rp = repl.New(a.db, a.srv.Binary().Flavor, a.creds, a.log)
	}
	if a.isPrimary() {
		defer a.redo.Drain(ctx)()
		// Gateways buffer a write that a read-only server refuses, while one that is cut off has
		// an unknown outcome.
		bounded, cancel := context.WithTimeout(ctx, primaryDrainTime)
		defer cancel()
		if _, err := rp.Demote(bounded, 0); err != nil {
			a.log.Warn("the primary's last writes did not finish", "error", err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, fastStopTimeout)
	defer cancel()
	return rp.PrepareShutdown(ctx)
}
