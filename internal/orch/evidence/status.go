package evidence

import (
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
)

// Status mirrors FullStatus with one fact per field.
type Status struct {
	Alias, Keyspace, Shard fact.Fact[string]
	AgentVersion           fact.Fact[string]
	AgentStartedAt         fact.Fact[time.Time]
	TakenAt                fact.Fact[time.Time]
	TopoType, OwnType      fact.Fact[topov1.TabletType]
	Term, PrimaryTerm      fact.Fact[uint64]
	Fenced                 fact.Fact[bool]
	WritesSuspended        fact.Fact[bool]
	FenceReason            fact.Fact[string]
	PrimaryAlias           fact.Fact[string]
	TermPrimary            fact.Fact[string]
	Server                 Server
	Replication            Replication
	SemiSync               SemiSync
	SecondsBehind          fact.Fact[uint64]
	HeartbeatLag           fact.Fact[time.Duration]
	Redo                   Redo
	BootID                 fact.Fact[string]
	PausedFor              fact.Fact[time.Duration]
	PausedUntil            fact.Fact[time.Time]
	Lease                  AgentLease
	Peers                  []Peer
	Clone                  Clone
	ErrantFiles            fact.Fact[uint32]
	Fitness                Fitness
	EventsError            fact.Fact[string]
	NewestErrantFile       fact.Fact[string]
}

// Server mirrors ServerStatus with one fact per field.
type Server struct {
	Running, Responding, Starting    fact.Fact[bool]
	Pid                              fact.Fact[uint32]
	Flavor, Version                  fact.Fact[string]
	ServerID                         fact.Fact[uint32]
	ServerUUID                       fact.Fact[string]
	ReadOnly, SuperReadOnly          fact.Fact[bool]
	OfflineMode                      fact.Fact[bool]
	Executed, Purged, BinlogPos      fact.Fact[string]
	BinlogState                      fact.Fact[string]
	ThreadsConnected, ThreadsRunning fact.Fact[uint32]
	UptimeSeconds                    fact.Fact[uint64]
	DiskFreeBytes, DiskTotalBytes    fact.Fact[uint64]
	DiskReadOnly                     fact.Fact[bool]
	StuckCommits                     fact.Fact[uint32]
	LastError                        fact.Fact[string]
	ProbeDuration                    fact.Fact[time.Duration]
	DiskBlockedFor, CommitBlockedFor fact.Fact[time.Duration]
	Stall                            fact.Fact[tabletv1.Stall]
	DataDamaged                      fact.Fact[bool]
}

// Replication mirrors ReplicationStatus with one fact per field.
type Replication struct {
	Configured                fact.Fact[bool]
	SourceHost                fact.Fact[string]
	SourcePort                fact.Fact[uint32]
	SourceUUID                fact.Fact[string]
	SourceServerID            fact.Fact[uint32]
	Receiver, Applier         fact.Fact[string]
	LastIOErrno, LastSQLErrno fact.Fact[uint32]
	LastIOError, LastSQLError fact.Fact[string]
	Received, Applied         fact.Fact[string]
	AutoPosition              fact.Fact[bool]
	Heartbeats                fact.Fact[uint64]
	LastHeartbeatAt           fact.Fact[time.Time]
	HeartbeatPeriod           fact.Fact[time.Duration]
	SilentFor                 fact.Fact[time.Duration]
	Delay                     fact.Fact[time.Duration]
	KeptStopped               fact.Fact[bool]
	RequiredPosition          fact.Fact[string]
	ApplierBlocked, Emptied   fact.Fact[bool]
	BlockedBy                 fact.Fact[string]
}

// SemiSync mirrors SemiSyncStatus with one fact per field.
type SemiSync struct {
	Available, SourceEnabled      fact.Fact[bool]
	ReplicaEnabled, ReplicaActive fact.Fact[bool]
	Clients                       fact.Fact[uint32]
	WaitPoint                     fact.Fact[string]
	TimeoutMS                     fact.Fact[uint64]
	Awaited                       fact.Fact[bool]
	NoTx, YesTx                   fact.Fact[uint64]
	WaitNoReplica                 fact.Fact[bool]
	AckCount                      fact.Fact[uint32]
}

// Redo mirrors RedoStatus with one fact per field.
type Redo struct {
	Undecided, Failing fact.Fact[uint32]
	OldestAt           fact.Fact[time.Time]
	LastError          fact.Fact[string]
}

// AgentLease mirrors LeaseStatus, the agent's own view of its lease, with one fact per field.
type AgentLease struct {
	TopologyReachable, Held fact.Fact[bool]
	Term                    fact.Fact[uint64]
	Left, LeadershipLeft    fact.Fact[time.Duration]
	Confirmations           []Confirmation
	GrantedTerm             fact.Fact[uint64]
	GrantLeft               fact.Fact[time.Duration]
	RevokedTerm             fact.Fact[uint64]
	LapsedAt                fact.Fact[time.Time]
	LapseReason             fact.Fact[string]
}

// Confirmation is another tablet's reply to the primary's request to confirm its leadership.
type Confirmation struct {
	Alias   fact.Fact[string]
	Left    fact.Fact[time.Duration]
	Refusal fact.Fact[string]
}

// Peer is an agent's view of another tablet.
type Peer struct {
	Alias                   fact.Fact[string]
	Agent, Server           fact.Fact[tabletv1.Contact]
	AgentSince, ServerSince fact.Fact[time.Duration]
	Term                    fact.Fact[uint64]
}

// Clone mirrors CloneStatus with one fact per field.
type Clone struct {
	ID, Donor, Error fact.Fact[string]
	Phase            fact.Fact[tabletv1.ClonePhase]
	StartedAt        fact.Fact[time.Time]
	Bytes, Total     fact.Fact[uint64]
}

// reader converts protobuf fields with explicit presence to facts.
type reader struct {
	at     time.Time
	source string
	// unknowns maps the path of an absent field to the reason for its absence.
	unknowns map[string]string
	// invalid makes every fact unknown, for the reason given by missing and why.
	invalid bool
	missing fact.Reason
	why     string
}

// field converts one field to a fact. If the field is absent, path is used to look up the reason
// that the agent gave.
func field[T any](r *reader, path string, p *T) fact.Fact[T] {
	if r.invalid {
		return fact.Missing[T](r.missing, r.why)
	}
	if p != nil {
		return fact.Known(*p, r.at, r.source)
	}
	// The agent may give one reason for a whole section, such as "server" for "server.read_only".
	for path != "" {
		if why, ok := r.unknowns[path]; ok {
			return fact.Missing[T](fact.QueryFailed, why)
		}
		cut := strings.LastIndexByte(path, '.')
		if cut < 0 {
			break
		}
		path = path[:cut]
	}
	return fact.FromPtr[T](nil, r.at, r.source)
}

// always returns v as a fact that is known whenever the reader's source is valid.
func (r *reader) always(v bool) fact.Fact[bool] { return field(r, "", &v) }

// enum converts an enum field to a fact. The zero value and values that this release does not
// define are unknown.
func enum[E interface {
	~int32
	protoreflect.Enum
}](r *reader, path string, p *E) fact.Fact[E] {
	if p != nil && (*p == 0 || (*p).Descriptor().Values().ByNumber(protoreflect.EnumNumber(*p)) == nil) {
		p = nil
	}
	return field(r, path, p)
}

func duration(r *reader, path string, d *durationpb.Duration) fact.Fact[time.Duration] {
	if d == nil || d.CheckValid() != nil {
		return field[time.Duration](r, path, nil)
	}
	v := d.AsDuration()
	return field(r, path, &v)
}

func timestamp(r *reader, path string, t *timestamppb.Timestamp) fact.Fact[time.Time] {
	if t == nil || t.CheckValid() != nil {
		return field[time.Time](r, path, nil)
	}
	v := t.AsTime()
	return field(r, path, &v)
}

// orEmpty returns m, or an empty message if m is nil.
func orEmpty[M any](m *M) *M {
	if m == nil {
		return new(M)
	}
	return m
}

func readStatus(r *reader, msg *tabletv1.FullStatus) Status {
	m := orEmpty(msg)
	s := Status{
		Alias: field(r, "alias", m.Alias), Keyspace: field(r, "keyspace", m.Keyspace),
		Shard:          field(r, "shard", m.Shard),
		AgentVersion:   field(r, "agent_version", m.AgentVersion),
		AgentStartedAt: timestamp(r, "agent_started_at", m.AgentStartedAt),
		TakenAt:        timestamp(r, "taken_at", m.TakenAt), TopoType: enum(r, "topo_type", m.TopoType),
		OwnType: enum(r, "own_type", m.OwnType),
		Term:    field(r, "term", m.Term), PrimaryTerm: field(r, "primary_term", m.PrimaryTerm),
		TermPrimary: field(r, "term_primary", m.TermPrimary), Fenced: field(r, "fenced", m.Fenced),
		WritesSuspended: field(r, "writes_suspended", m.WritesSuspended),
		FenceReason:     field(r, "fence_reason", m.FenceReason),
		PrimaryAlias:    field(r, "primary_alias", m.PrimaryAlias),
		Server:          readServer(r, orEmpty(m.Server)), Replication: readReplication(r, orEmpty(m.Replication)),
		SemiSync:      readSemiSync(r, orEmpty(m.SemiSync)),
		SecondsBehind: field(r, "lag.seconds_behind", orEmpty(m.Lag).SecondsBehind),
		HeartbeatLag:  duration(r, "lag.heartbeat_lag", orEmpty(m.Lag).HeartbeatLag),
		BootID:        field(r, "host.boot_id", orEmpty(m.Host).BootId),
		PausedFor:     duration(r, "host.paused_for", orEmpty(m.Host).PausedFor),
		PausedUntil:   timestamp(r, "host.paused_until", orEmpty(m.Host).PausedUntil),
	}
	redo := orEmpty(m.Redo)
	s.Redo = Redo{
		Undecided: field(r, "redo.undecided", redo.Undecided), Failing: field(r, "redo.failing", redo.Failing),
		OldestAt: timestamp(r, "redo.oldest_at", redo.OldestAt), LastError: field(r, "redo.last_error", redo.LastError),
	}
	s.Fitness, s.EventsError = readFitness(r, orEmpty(m.Fitness)), field(r, "events_error", m.EventsError)
	s.Lease = readLease(r, orEmpty(m.Lease))
	clone := orEmpty(m.Clone)
	s.Clone = Clone{
		ID: field(r, "clone.id", clone.Id), Donor: field(r, "clone.donor", clone.Donor),
		Error: field(r, "clone.error", clone.Error),
		Phase: enum(r, "clone.phase", clone.Phase), StartedAt: timestamp(r, "clone.started_at", clone.StartedAt),
		Bytes: field(r, "clone.bytes", clone.Bytes), Total: field(r, "clone.total_bytes", clone.TotalBytes),
	}
	s.ErrantFiles, s.NewestErrantFile = field(r, "errant.files", orEmpty(m.Errant).Files),
		field(r, "errant.newest", orEmpty(m.Errant).Newest)
	for _, p := range m.GetPeers().GetList() {
		s.Peers = append(s.Peers, Peer{
			Alias: field(r, "peers", p.Alias), Agent: enum(r, "peers", p.Agent), Server: enum(r, "peers", p.Server),
			AgentSince: duration(r, "peers", p.AgentSince), ServerSince: duration(r, "peers", p.ServerSince),
			Term: field(r, "peers", p.Term),
		})
	}
	return s
}

func readServer(r *reader, m *tabletv1.ServerStatus) Server {
	return Server{
		Running: field(r, "server.running", m.Running), Responding: field(r, "server.responding", m.Responding),
		Starting: field(r, "server.starting", m.Starting), Pid: field(r, "server.pid", m.Pid),
		Flavor: field(r, "server.flavor", m.Flavor), Version: field(r, "server.version", m.Version),
		ServerID: field(r, "server.server_id", m.ServerId), ServerUUID: field(r, "server.server_uuid", m.ServerUuid),
		ReadOnly:      field(r, "server.read_only", m.ReadOnly),
		SuperReadOnly: field(r, "server.super_read_only", m.SuperReadOnly),
		OfflineMode:   field(r, "server.offline_mode", m.OfflineMode),
		Executed:      field(r, "server.executed", m.Executed),
		Purged:        field(r, "server.purged", m.Purged), BinlogPos: field(r, "server.binlog_pos", m.BinlogPos),
		BinlogState:      field(r, "server.binlog_state", m.BinlogState),
		ThreadsConnected: field(r, "server.threads_connected", m.ThreadsConnected),
		ThreadsRunning:   field(r, "server.threads_running", m.ThreadsRunning),
		UptimeSeconds:    field(r, "server.uptime_seconds", m.UptimeSeconds),
		DiskFreeBytes:    field(r, "server.disk_free_bytes", m.DiskFreeBytes),
		DiskTotalBytes:   field(r, "server.disk_total_bytes", m.DiskTotalBytes),
		DiskReadOnly:     field(r, "server.disk_read_only", m.DiskReadOnly),
		StuckCommits:     field(r, "server.stuck_commits", m.StuckCommits),
		LastError:        field(r, "server.last_error", m.LastError),
		ProbeDuration:    duration(r, "server.probe_duration", m.ProbeDuration),
		DiskBlockedFor:   duration(r, "server.disk_blocked_for", m.DiskBlockedFor),
		CommitBlockedFor: duration(r, "server.commit_blocked_for", m.CommitBlockedFor),
		Stall:            enum(r, "server.stall", m.Stall),
		DataDamaged:      field(r, "server.data_damaged", m.DataDamaged),
	}
}

func readReplication(r *reader, m *tabletv1.ReplicationStatus) Replication {
	return Replication{
		Configured:       field(r, "replication.configured", m.Configured),
		SourceHost:       field(r, "replication.source_host", m.SourceHost),
		SourcePort:       field(r, "replication.source_port", m.SourcePort),
		SourceUUID:       field(r, "replication.source_uuid", m.SourceUuid),
		SourceServerID:   field(r, "replication.source_server_id", m.SourceServerId),
		Receiver:         field(r, "replication.receiver", m.Receiver),
		Applier:          field(r, "replication.applier", m.Applier),
		LastIOErrno:      field(r, "replication.last_io_errno", m.LastIoErrno),
		LastIOError:      field(r, "replication.last_io_error", m.LastIoError),
		LastSQLErrno:     field(r, "replication.last_sql_errno", m.LastSqlErrno),
		LastSQLError:     field(r, "replication.last_sql_error", m.LastSqlError),
		Received:         field(r, "replication.received", m.Received),
		Applied:          field(r, "replication.applied", m.Applied),
		AutoPosition:     field(r, "replication.auto_position", m.AutoPosition),
		Heartbeats:       field(r, "replication.heartbeats", m.Heartbeats),
		LastHeartbeatAt:  timestamp(r, "replication.last_heartbeat_at", m.LastHeartbeatAt),
		HeartbeatPeriod:  duration(r, "replication.heartbeat_period", m.HeartbeatPeriod),
		SilentFor:        duration(r, "replication.silent_for", m.SilentFor),
		KeptStopped:      field(r, "replication.kept_stopped", m.KeptStopped),
		Delay:            duration(r, "replication.delay", m.Delay),
		RequiredPosition: field(r, "replication.required_position", m.RequiredPosition),
		ApplierBlocked:   field(r, "replication.applier_blocked", m.ApplierBlocked),
		BlockedBy:        field(r, "replication.blocked_by", m.BlockedBy),
		Emptied:          field(r, "replication.data_lost", m.DataLost),
	}
}

func readLease(r *reader, m *tabletv1.LeaseStatus) AgentLease {
	l := AgentLease{
		TopologyReachable: field(r, "lease.topology_reachable", m.TopologyReachable),
		Held:              field(r, "lease.held", m.Held),
		Term:              field(r, "lease.term", m.Term), Left: duration(r, "lease.left", m.Left),
		LeadershipLeft: duration(r, "lease.leadership_left", m.LeadershipLeft),
		GrantedTerm:    field(r, "lease.granted_term", m.GrantedTerm),
		GrantLeft:      duration(r, "lease.granted_left", m.GrantedLeft),
		RevokedTerm:    field(r, "lease.revoked_term", m.RevokedTerm),
		LapsedAt:       timestamp(r, "lease.lapsed_at", m.LapsedAt),
		LapseReason:    field(r, "lease.lapse_reason", m.LapseReason),
	}
	for _, c := range m.GetConfirmations().GetList() {
		l.Confirmations = append(l.Confirmations, Confirmation{
			Alias: field(r, "lease.confirmations", c.Alias), Left: duration(r, "lease.confirmations", c.Left),
			Refusal: field(r, "lease.confirmations", c.Refusal),
		})
	}
	return l
}

func readSemiSync(r *reader, m *tabletv1.SemiSyncStatus) SemiSync {
	return SemiSync{
		Available:      field(r, "semi_sync.available", m.Available),
		SourceEnabled:  field(r, "semi_sync.source_enabled", m.SourceEnabled),
		ReplicaEnabled: field(r, "semi_sync.replica_enabled", m.ReplicaEnabled),
		ReplicaActive:  field(r, "semi_sync.replica_active", m.ReplicaActive),
		Clients:        field(r, "semi_sync.clients", m.Clients),
		WaitPoint:      field(r, "semi_sync.wait_point", m.WaitPoint),
		TimeoutMS:      field(r, "semi_sync.timeout_ms", m.TimeoutMs), NoTx: field(r, "semi_sync.no_tx", m.NoTx),
		YesTx:         field(r, "semi_sync.yes_tx", m.YesTx),
		Awaited:       field(r, "semi_sync.waiting_for_ack", m.WaitingForAck),
		WaitNoReplica: field(r, "semi_sync.wait_no_replica", m.WaitNoReplica),
		AckCount:      field(r, "semi_sync.ack_count", m.AckCount),
	}
}
