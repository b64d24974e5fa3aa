package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	reportInterval    = 500 * time.Millisecond
	peerProbeInterval = time.Second
	gigabyte          = 1 << 30
)

// probeResult is the result of an attempt to connect to an actor.
type probeResult struct {
	reachability tabletv1.Contact
	at           time.Duration
	since        time.Duration
}

// probe tries to connect to an actor, with a timeout of one second.
func (w *world) probe(p *engine.Proc, before probeResult, to *engine.Actor) probeResult {
	from := p.Actor.Host
	got := tabletv1.Contact_CONTACT_SILENT
	p.Until(time.Second, 100*time.Millisecond, func() bool {
		switch {
		case !w.Linked(from, to.Host):
			return false
		case !to.Up():
			got = tabletv1.Contact_CONTACT_REFUSED
			return true
		case to.Paused():
			return false
		}
		got = tabletv1.Contact_CONTACT_ANSWERS
		return true
	})
	c := probeResult{reachability: got, at: w.Now(), since: w.Now()}
	if before.reachability == got {
		c.since = before.since
	}
	return c
}

// probePeer periodically probes another tablet's agent and server.
func (a *agent) probePeer(p *engine.Proc, t *tablet) {
	for {
		s := a.peers[t]
		s.agent = a.w.probe(p, s.agent, t.agent.Actor)
		s.server = a.w.probe(p, s.server, t.server.Actor)
		a.peers[t] = s
		p.Sleep(peerProbeInterval)
	}
}

// report sends the status to the control nodes twice per second.
func (a *agent) report(p *engine.Proc) {
	for {
		a.watchServer()
		if a.view != nil {
			a.sendStatus(a.status())
		}
		p.Sleep(reportInterval)
	}
}

// sendStatus sends a status to the control nodes, omitting the fields that are hidden to simulate
// an older agent.
func (a *agent) sendStatus(st *tabletv1.FullStatus) {
	for _, path := range a.tab.hidden {
		if a.w.Now() < a.w.faultsEnd+upgradeDelay {
			presence.Hide(st, path)
		}
	}
	for _, n := range a.w.nodes {
		if a.w.Linked(a.Host, n.Host) {
			a.w.Send(a.Host, n.Actor, func() { n.receiveStatus(a.tab, st) })
		}
	}
}

func (a *agent) status() *tabletv1.FullStatus {
	s, wall := a.server(), a.Host.Wall(a.w.World)
	st := &tabletv1.FullStatus{
		Alias: &a.tab.alias, Keyspace: new(keyspaceName), Shard: new(shardName),
		AgentVersion: new(release),
		Clone:        a.disk.clone.status(), WritesSuspended: new(a.suspendedTerm == a.view.shard.GetTerm()),
		TakenAt:        timestamppb.New(wall),
		AgentStartedAt: timestamppb.New(wall.Add(a.startedAt - a.w.Now())), Term: new(a.disk.term),
		Fenced: a.fenced, FenceReason: &a.fenceReason,
		PrimaryAlias: a.view.shard.Primary, TopoType: a.w.record(a.view, a.tab.alias).GetType().Enum(),
		Server: &tabletv1.ServerStatus{
			Running: new(s.Up()), Responding: new(s.usable()), Starting: new(false),
			DiskFreeBytes: proto.Uint64(50 * gigabyte), DiskTotalBytes: proto.Uint64(100 * gigabyte),
			DiskReadOnly: new(false), DataDamaged: new(a.tab.damaged),
			DiskBlockedFor: durationpb.New(0), CommitBlockedFor: durationpb.New(s.ackWait()), Stall: a.stall().Enum(),
		},
		Host:  &tabletv1.HostStatus{BootId: new("boot")},
		Lease: a.leaseStatus(),
		Peers: &tabletv1.Peers{},
	}
	if a.ownType != 0 {
		st.OwnType = a.ownType.Enum()
	}
	if s.diskFull {
		// Usually nonzero, so that a planned reparent is tried.
		st.Server.DiskFreeBytes = new(a.w.spec.Seed % 8 << 20)
	}
	for _, t := range a.w.tablets {
		if c, ok := a.peers[t]; ok && c.agent.reachability != 0 && c.server.reachability != 0 {
			st.Peers.List = append(st.Peers.List, &tabletv1.Peer{
				Alias: &t.alias, Agent: c.agent.reachability.Enum(), Server: c.server.reachability.Enum(),
				AgentSince:  durationpb.New(a.w.Now() - c.agent.since),
				ServerSince: durationpb.New(a.w.Now() - c.server.since),
			})
		}
	}
	if s.usable() {
		a.addServerStatus(s, st)
	}
	return st
}

// addServerStatus adds the status fields that require a responsive server.
func (a *agent) addServerStatus(s *server, st *tabletv1.FullStatus) {
	name, version := string(a.w.spec.Flavor), a.w.version()
	st.PrimaryTerm = new(s.lastTerm())
	st.Server.Flavor, st.Server.Version = &name, &version
	st.Server.ServerId, st.Server.ServerUuid = new(s.id), new(uuid(s.id))
	st.Server.ReadOnly, st.Server.SuperReadOnly, st.Server.OfflineMode = new(s.readOnly), new(s.readOnly),
		new(s.offline)
	st.Server.Executed, st.Server.Purged = new(s.position()), new("")
	if s.mariadb {
		st.Server.BinlogState = new(s.binlogState())
	}
	st.Server.StuckCommits = new(uint32(len(s.waiting)))
	active := s.semiSyncReplica && s.receiver.stream != nil && s.receiver.stream.semi
	st.SemiSync = &tabletv1.SemiSyncStatus{
		Available: new(true), SourceEnabled: new(s.semiSyncSource),
		ReplicaEnabled: new(s.semiSyncReplica), ReplicaActive: &active,
		Clients: new(uint32(s.clients())), WaitPoint: new("AFTER_SYNC"),
		TimeoutMs: proto.Uint64(flavor.MinAckTimeoutMS),
		NoTx:      &s.noTx, YesTx: &s.yesTx, WaitNoReplica: new(true),
		WaitingForAck: new(s.ackWait() >= time.Second),
	}
	st.Replication = &tabletv1.ReplicationStatus{
		Configured: new(s.source != nil), RequiredPosition: a.unmetPosition(),
	}
	st.Fitness = &tabletv1.FitnessStatus{Settings: new(""), Divergence: new(""), AcksWithheld: new(false)}
	if s.source == nil {
		return
	}
	r := s.receiver
	applier := "No"
	if s.applier {
		applier = "Yes"
	}
	st.Replication = &tabletv1.ReplicationStatus{
		Configured: new(true), SourceHost: &s.source.alias, SourcePort: proto.Uint32(mysqlPort),
		SourceServerId: new(s.sourceID), SourceUuid: new(uuid(s.sourceID)),
		RequiredPosition: st.Replication.RequiredPosition, Delay: durationpb.New(0),
		Receiver: new(r.state()), Applier: &applier, LastIoErrno: &r.errno, LastIoError: &r.text,
		LastSqlErrno: new(s.applierErrno), LastSqlError: new(""), Received: new(s.receivedText()),
		Applied:      new(s.position()),
		AutoPosition: new(true), HeartbeatPeriod: durationpb.New(heartbeat),
		SilentFor:      durationpb.New(a.w.Now() - r.lastEventAt),
		ApplierBlocked: new(false), BlockedBy: new(""), // simulated replicas have no readers
		KeptStopped: new(a.disk.keepsReceiverStopped(a.view.shard.GetTerm())),
	}
	st.Lag = &tabletv1.LagStatus{SecondsBehind: proto.Uint64(0), HeartbeatLag: durationpb.New(0)}
}

// binlogState returns the last GTID of each server in the binlog.
func (s *server) binlogState() string {
	last := map[uint32]uint64{}
	for i, t := range s.binlog {
		if i+1 == len(s.binlog) || s.binlog[i+1].server != t.server {
			last[t.server] = t.seq
		}
	}
	var out []string
	for id, seq := range last {
		out = append(out, gtid.Triple{Server: id, Seq: seq}.String())
	}
	slices.Sort(out)
	return strings.Join(out, ",")
}

// clients returns the number of connected semi-sync replicas.
func (s *server) clients() int {
	n := 0
	for r, d := range s.dumps {
		closed := r.receiver.stream != d && d.live && s.w.Linked(s.Host, r.Host)
		if d.semi && r.Up() && !closed {
			n++
		}
	}
	return n
}

func (a *agent) leaseStatus() *tabletv1.LeaseStatus {
	v, now := a.core.View(), a.boot()
	l := &tabletv1.LeaseStatus{TopologyReachable: v.Reachable, Held: new(v.Leased && now < v.LeaseEnd)}
	if v.Phase != lease.Idle {
		l.Term = &v.Term
	}
	if v.Phase == lease.Leading && now < v.Until {
		l.LeadershipLeft = durationpb.New(v.Until.Sub(now))
	}
	if a.disk.revoked > 0 {
		l.RevokedTerm = &a.disk.revoked
	}
	return l
}

// String returns a one-line summary for the run log.
func (a *agent) String() string {
	if !a.Up() {
		return "agent dead"
	}
	v := a.core.View()
	return fmt.Sprintf("agent term %d phase %d fenced %v", a.disk.term, v.Phase, a.fenced != nil && *a.fenced)
}
