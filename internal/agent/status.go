package agent

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/suspend"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// processPollInterval is how often watchServer checks for the server process while none is running.
const processPollInterval = 250 * time.Millisecond

// statusLoop polls and publishes the status until ctx is done. While the server is slow to respond,
// it publishes the agent's own fields, so missing updates always point to the agent.
func (a *Agent) statusLoop(ctx context.Context) {
	publish := func(s *tabletv1.FullStatus) {
		a.hub.Publish(s)
		a.metrics.Update(s)
	}
	for ctx.Err() == nil {
		begin := time.Now()
		done := make(chan *tabletv1.FullStatus, 1)
		go func() { done <- a.readStatus(ctx) }()
		slow := time.NewTicker(a.cfg.StatusInterval)
		for waiting, died := true, false; waiting; {
			select {
			case s := <-done:
				if !died { // a status read before the exit is stale
					publish(s)
				}
				waiting = false
			case <-a.died:
				died = true
				publish(a.agentStatus())
			case <-slow.C:
				s := a.agentStatus()
				s.Unknowns["server"] = fmt.Sprintf("the server has not responded for %v",
					time.Since(begin).Round(time.Millisecond))
				publish(s)
			}
		}
		slow.Stop()
		select {
		case <-ctx.Done():
		case <-a.died:
			publish(a.agentStatus())
		case <-a.opened: // the shard is reported as down until this status arrives
		case <-retry.NextTick(a.cfg.StatusInterval):
		}
	}
}

// watchServer signals each exit of the server process immediately, so that a failed primary is
// detected without delay. It runs until ctx is done.
func (a *Agent) watchServer(ctx context.Context) {
	for ctx.Err() == nil {
		p, err := a.srv.Find()
		if err != nil || p.Wait(ctx) != nil {
			_ = retry.Sleep(ctx, processPollInterval)
			continue
		}
		select {
		case a.died <- struct{}{}:
		default:
		}
		a.triggerReconcile()
	}
}

// visibleStatus returns the status without the fields in Config.HideStatusFields, which only tests
// set.
func (a *Agent) visibleStatus(s *tabletv1.FullStatus) *tabletv1.FullStatus {
	if len(a.hidden) == 0 {
		return s
	}
	s = proto.CloneOf(s)
	presence.Hide(s, a.hidden...)
	return s
}

// readStatus reads the whole status now.
func (a *Agent) readStatus(ctx context.Context) *tabletv1.FullStatus {
	s := a.agentStatus()
	if a.serverHung() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, hungReadTimeout)
		defer cancel()
	}
	rows := a.reader.Read(ctx, s)
	a.reportFitness(ctx, s, rows)
	s.Server.Stall = a.stall().Enum() // the read may have taken seconds
	if s.Replication != nil {
		st := a.stateFile.State()
		s.Replication.KeptStopped = new(st.KeepsReceiverStopped(st.Term))
		rp, _ := a.currentRepl() // nil until the server has been set up
		repl.ReportRequiredPosition(a.stateFile, rp, s)
		a.reconnector.Observe(s.Replication)
	}
	a.unblocker.Observe(s)
	s.AcknowledgedWrites = a.writes.Report(time.Now()) // its ages must not include the time of the read
	if s.Redo != nil {
		redo := a.redo.State()
		s.Redo.Failing = new(uint32(redo.Failing))
		s.Redo.LastError = &redo.Error
	}
	return s
}

// agentStatus returns the status fields that require no query to the server.
func (a *Agent) agentStatus() *tabletv1.FullStatus {
	s := &tabletv1.FullStatus{
		Alias: &a.cfg.Alias, Keyspace: &a.cfg.Keyspace, Shard: &a.cfg.Shard,
		AgentVersion: proto.String(version.Version),
		Capabilities: &tabletv1.Capabilities{}, AgentStartedAt: timestamppb.New(a.started),
		TakenAt: timestamppb.Now(), Unknowns: map[string]string{}, Server: &tabletv1.ServerStatus{},
	}
	a.hostMonitor.Fill(s, a.srv != nil, time.Now())
	if s.Server.CommitBlockedFor == nil {
		s.Unknowns["server.commit_blocked_for"] = "the agent is not writing heartbeats"
	}
	s.AcknowledgedWrites = a.writes.Report(time.Now())
	s.Lease = a.lease.Report(s.Unknowns)
	s.Peers = a.peers.Report(s.Unknowns)
	a.rejoin.Report(s)
	a.reportStreams(s)
	a.reportArchive(s)
	a.reportAccounts(s)
	a.deployment.report(s)
	a.reportSettings(s)
	s.EventsError = new(a.events.Problem())
	a.role.mu.Lock()
	a.reportLeaseGrants(s.Lease)
	known := a.stateFile.State()
	s.Term = &known.Term
	s.WritesSuspended = new(a.role.fenceReason == suspend.Reason)
	if s.TermPrimary = known.PrimaryOf(a.cfg.Keyspace, a.cfg.Shard); s.TermPrimary == nil {
		s.Unknowns["term_primary"] = "the shard record has not been read since this term began"
	}
	if a.role.known {
		own := a.role.ownType
		s.OwnType = &own
		s.Fenced = new(a.role.fenceReason != "")
		s.FenceReason = new(a.role.fenceReason)
	} else {
		for _, f := range []string{"own_type", "fenced", "fence_reason"} {
			s.Unknowns[f] = "the agent has not determined its role yet"
		}
	}
	if a.role.view != nil {
		if t, ok := a.role.view.Tablets[a.cfg.Alias]; ok && t.Type != nil {
			s.TopoType = t.Type
		}
		if p := a.role.view.Shard.GetPrimary(); p != "" {
			s.PrimaryAlias = new(p)
		}
	}
	s.Server.LastError = new(a.role.lastError)
	a.role.mu.Unlock()
	s.Server.Stopping = new(a.stopping.Load())
	if s.Server.OldSystemTables = a.oldSystemTables.Load(); s.Server.OldSystemTables == nil {
		s.Unknowns["server.old_system_tables"] = "the server was adopted, or has not been set up yet"
	}
	s.Server.AwaitsTopology = new(a.awaitsRebuild())
	if s.TopoType == nil {
		s.Unknowns["topo_type"] = "the topology has not been read, or has no record of this tablet"
	}
	if s.PrimaryAlias == nil {
		s.Unknowns["primary_alias"] = "the topology has not been read, or the shard has no primary"
	}
	s.Server.Stall = a.stall().Enum()
	if a.serverHung() {
		s.Server.Responding = new(false)
	}
	if a.srv == nil {
		for _, f := range []string{"running", "pid", "starting", "disk_blocked_for", "data_damaged", "error_log_tail"} {
			s.Unknowns["server."+f] = "the server was adopted"
		}
		return s
	}
	a.damage.Report(s.Server)
	if p, err := a.srv.Find(); err == nil {
		s.Server.Running, s.Server.Pid = new(!a.srv.Dying()), new(uint32(p.Pid))
	} else {
		s.Server.Running, s.Server.Responding = new(false), new(false)
		s.Unknowns["server.pid"] = err.Error()
	}
	return s
}

// heartbeatLoop writes heartbeats while the server is primary, until ctx is done. A write that is
// blocked on a semi-sync ACK has no timeout, because each abandoned write would leave another
// blocked session on the server.
func (a *Agent) heartbeatLoop(ctx context.Context) {
	_, uid, err := topo.ParseAlias(a.cfg.Alias)
	if err != nil {
		return // the configuration was validated
	}
	failing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-retry.NextTick(a.cfg.HeartbeatInterval):
		case <-a.beat:
		}
		isPrimary := a.isWritablePrimary()
		a.role.mu.Lock()
		term := a.stateFile.State().Term
		ended := make(chan struct{})
		if isPrimary {
			a.role.heartbeatDone = ended
		}
		a.role.mu.Unlock()
		if !isPrimary {
			a.hostMonitor.ResetCommit()
			continue
		}
		done := a.hostMonitor.BeginCommit()
		err := a.reader.WriteHeartbeat(ctx, uid, a.cfg.Alias, term)
		done(err)
		close(ended)
		// A fence can release a commit that has no ACK, and a deposed primary learns of the next
		// term before it is fenced.
		acknowledged := err == nil && a.isWritablePrimary() && a.lease.Holds(term)
		if acknowledged {
			if first := a.writes.Record(term, time.Now()); first {
				a.signalOpened() // a recovery waits for this status
			}
		}
		if (err != nil) != failing && ctx.Err() == nil {
			failing = err != nil
			a.log.Warn("heartbeat", "failing", failing, "error", err)
		}
	}
}

// requestHeartbeat makes a primary write a heartbeat now. A recovery is done only when that write
// has been acknowledged.
func (a *Agent) requestHeartbeat() {
	select {
	case a.beat <- struct{}{}:
	default:
	}
}

// lastHeartbeat returns a channel that is closed when the latest heartbeat write finishes, or nil
// before the first heartbeat.
func (a *Agent) lastHeartbeat() <-chan struct{} {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	return a.role.heartbeatDone
}
