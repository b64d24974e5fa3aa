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
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	reportEvery = 500 * time.Millisecond
	lookEvery   = time.Second
	gigabyte    = 1 << 30
)

// contact is what came of an attempt to reach a program.
type contact struct {
	standing tabletv1.Contact
	at       time.Duration
	since    time.Duration
}

// try reaches for a program; it takes up to a second to find out that nothing comes back.
func (w *world) try(p *engine.Proc, before contact, to *engine.Actor) contact {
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
	c := contact{standing: got, at: w.Now(), since: w.Now()}
	if before.standing == got {
		c.since = before.since
	}
	return c
}

// look keeps trying another tablet.
func (a *agent) look(p *engine.Proc, t *tablet) {
	for {
		s := a.seen[t]
		s.agent = a.w.try(p, s.agent, t.agent.Actor)
		s.server = a.w.try(p, s.server, t.server.Actor)
		a.seen[t] = s
		p.Sleep(lookEvery)
	}
}

// report sends the status to all who listen, twice a second.
func (a *agent) report(p *engine.Proc) {
	for {
		if a.view != nil {
			a.tell(a.status())
		}
		p.Sleep(reportEvery)
	}
}

// tell sends a status to the control nodes, without the fields that an older agent would not know.
func (a *agent) tell(st *tabletv1.FullStatus) {
	for _, path := range a.tab.hidden {
		presence.Hide(st, path)
	}
	for _, n := range a.w.nodes {
		if a.w.Linked(a.Host, n.Host) {
			a.w.Send(a.Host, n.Actor, func() { n.heard(a.tab, st) })
		}
	}
}

func (a *agent) status() *tabletv1.FullStatus {
	s, wall := a.server(), a.Host.Wall(a.w.World)
	st := &tabletv1.FullStatus{
		Alias: &a.tab.alias, Keyspace: proto.String(keyspaceName), Shard: proto.String(shardName), AgentVersion: proto.String(release),
		Capabilities: &tabletv1.Capabilities{Names: []string{"full_status_1", recovery.CapabilityAside}}, TakenAt: timestamppb.New(wall),
		AgentStartedAt: timestamppb.New(wall.Add(a.startedAt - a.w.Now())), Term: proto.Uint64(a.disk.term), Fenced: a.fenced, FenceReason: &a.why,
		PrimaryAlias: a.view.shard.Primary, TopoType: a.w.record(a.view, a.tab.alias).GetType().Enum(),
		Server: &tabletv1.ServerStatus{
			Running: proto.Bool(s.Up()), Responding: proto.Bool(s.usable()), Starting: proto.Bool(false),
			DiskFreeBytes: proto.Uint64(50 * gigabyte), DiskTotalBytes: proto.Uint64(100 * gigabyte), DiskReadOnly: proto.Bool(false),
			DiskBlockedFor: durationpb.New(0), CommitBlockedFor: durationpb.New(0),
		},
		Host:  &tabletv1.HostStatus{BootId: proto.String("boot")},
		Lease: a.leaseStatus(),
		Peers: &tabletv1.Peers{},
	}
	if a.own != 0 {
		st.OwnType = a.own.Enum()
	}
	if s.diskFull {
		st.Server.DiskFreeBytes = proto.Uint64(a.w.spec.Seed % 8 << 20) // mostly a little is left, and a hand-over is tried
	}
	for _, t := range a.w.tablets {
		if c, ok := a.seen[t]; ok && c.agent.standing != 0 && c.server.standing != 0 {
			st.Peers.List = append(st.Peers.List, &tabletv1.Peer{
				Alias: &t.alias, Agent: c.agent.standing.Enum(), Server: c.server.standing.Enum(),
				AgentSince: durationpb.New(a.w.Now() - c.agent.since), ServerSince: durationpb.New(a.w.Now() - c.server.since),
			})
		}
	}
	if s.usable() {
		a.describe(s, st)
	}
	return st
}

// describe adds what only a server that answers can tell.
func (a *agent) describe(s *server, st *tabletv1.FullStatus) {
	name, version := string(a.w.spec.Flavor), a.w.version()
	st.ReignTerm = proto.Uint64(s.lastReign())
	st.Server.Flavor, st.Server.Version = &name, &version
	st.Server.ServerId, st.Server.ServerUuid = &a.tab.id, proto.String(uuid(a.tab.id))
	st.Server.ReadOnly, st.Server.SuperReadOnly, st.Server.OfflineMode = proto.Bool(s.readOnly), proto.Bool(s.readOnly), proto.Bool(s.offline)
	st.Server.Executed, st.Server.Purged = proto.String(s.position()), proto.String("")
	if s.mariadb {
		st.Server.BinlogState = proto.String(s.binlogState())
	}
	st.Server.StuckCommits = proto.Uint32(uint32(len(s.waiting)))
	active := s.replicaSide && s.receiver.stream != nil && s.receiver.stream.semi
	st.SemiSync = &tabletv1.SemiSyncStatus{
		Available: proto.Bool(true), SourceEnabled: proto.Bool(s.sourceSide), ReplicaEnabled: proto.Bool(s.replicaSide), ReplicaActive: &active,
		Clients: proto.Uint32(uint32(s.clients())), WaitPoint: proto.String("AFTER_SYNC"), TimeoutMs: proto.Uint64(flavor.MinAckTimeoutMS),
		NoTx: &s.noTx, YesTx: &s.yesTx, WaitNoReplica: proto.Bool(true),
	}
	st.Replication = &tabletv1.ReplicationStatus{Configured: proto.Bool(s.source != nil)}
	if s.source == nil {
		return
	}
	r := s.receiver
	applier := "No"
	if s.applier {
		applier = "Yes"
	}
	st.Replication = &tabletv1.ReplicationStatus{
		Configured: proto.Bool(true), SourceHost: &s.source.alias, SourcePort: proto.Uint32(mysqlPort), SourceServerId: &s.source.id,
		Receiver: proto.String(r.state()), Applier: &applier, LastIoErrno: &r.errno, LastIoError: &r.text,
		LastSqlErrno: proto.Uint32(0), LastSqlError: proto.String(""), Received: s.receivedText(), Applied: proto.String(s.position()),
		AutoPosition: proto.Bool(true), HeartbeatPeriod: durationpb.New(heartbeat), SilentFor: durationpb.New(a.w.Now() - r.heard),
		Held: proto.Bool(a.disk.held(a.view.shard.GetTerm())),
	}
	st.Lag = &tabletv1.LagStatus{SecondsBehind: proto.Uint64(0), HeartbeatLag: durationpb.New(0)}
}

// binlogState is the last transaction of each server in the binlog.
func (s *server) binlogState() string {
	last := map[uint32]uint64{}
	for _, t := range s.log {
		last[t.server] = t.seq
	}
	var out []string
	for id, seq := range last {
		out = append(out, gtid.Triple{Server: id, Seq: seq}.String())
	}
	slices.Sort(out)
	return strings.Join(out, ",")
}

// clients is how many replicas are connected that acknowledge.
func (s *server) clients() int {
	n := 0
	for _, d := range s.dumps {
		if d.semi {
			n++
		}
	}
	return n
}

func (a *agent) leaseStatus() *tabletv1.LeaseStatus {
	v, now := a.core.View(), a.boot()
	l := &tabletv1.LeaseStatus{TopologyReachable: v.Reachable, Held: proto.Bool(v.Leased && now < v.LeaseEnd)}
	if v.Phase != lease.Idle {
		l.Term = &v.Term
	}
	if v.Phase == lease.Reigning && now < v.Until {
		l.ReignLeft = durationpb.New(v.Until.Sub(now))
	}
	if a.disk.revoked > 0 {
		l.RevokedTerm = &a.disk.revoked
	}
	return l
}

// String is one line for a run's log.
func (a *agent) String() string {
	if !a.Up() {
		return "agent dead"
	}
	v := a.core.View()
	return fmt.Sprintf("agent term %d phase %d fenced %v", a.disk.term, v.Phase, a.fenced != nil && *a.fenced)
}
