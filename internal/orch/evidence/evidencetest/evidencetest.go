// Package evidencetest builds shard snapshots for tests. It provides a healthy shard, as agents of
// this release would report it, and faults to inject.
//
// It models observations only and does not simulate servers or replication. Each fault produces the
// observations that the real fault produced in experiments with both flavors.
package evidencetest

import (
	"fmt"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// The tablets of a Shard: the primary, a replica in the same cell, a replica in another cell, and
// an rdonly tablet.
const (
	Primary, Near, Far, Reader = "a-1", "a-2", "b-3", "b-4"
	// Term is the current primary term.
	Term = 7
)

// Aliases returns all tablet aliases in order.
func Aliases() []string { return []string{Primary, Near, Far, Reader} }

// Shard is an observer's input, which tests may modify before calling Build.
type Shard struct {
	evidence.Input
	Now    time.Time
	Flavor string
}

// New returns a healthy shard of the given flavor ("mysql" or "mariadb"), as observed by control
// node c1 at a fixed time.
func New(flavor string) *Shard {
	now := time.Unix(1_800_000_000, 0).UTC()
	s := &Shard{Now: now, Flavor: flavor, Input: evidence.Input{
		Observer: "c1", Release: "1.2.0", RecordsAt: now,
		Keyspace: &topov1.Keyspace{Name: new("shop")},
		Shard: &topov1.Shard{
			Keyspace: new("shop"), Name: new("0"), Term: proto.Uint64(Term),
			Primary: new(Primary),
		},
		Lease:   fact.Known(evidence.Lease{Holder: Primary, Term: Term}, now, "topology"),
		Reports: map[string]evidence.Observation{}, Servers: map[string]fact.Fact[evidence.Contact]{},
	}}
	for i, alias := range Aliases() {
		s.add(alias, uint32(i+1))
	}
	return s
}

func (s *Shard) add(alias string, id uint32) {
	typ := topov1.TabletType_TABLET_TYPE_REPLICA
	switch alias {
	case Primary:
		typ = topov1.TabletType_TABLET_TYPE_PRIMARY
	case Reader:
		typ = topov1.TabletType_TABLET_TYPE_RDONLY
	}
	rec := &topov1.Tablet{
		Alias: &alias, Cell: new(alias[:1]), Uid: &id, Keyspace: new("shop"),
		Shard: new("0"), Type: &typ,
		Host: new("10.0.0." + alias[2:]), MysqlPort: proto.Uint32(3306), Flavor: &s.Flavor,
		ServerVersion: new(s.version()),
	}
	s.Tablets = append(s.Tablets, rec)
	s.Reports[alias] = evidence.Observation{Record: rec, Status: s.status(alias, id, typ), ReceivedAt: s.Now}
	s.Servers[alias] = fact.Known(evidence.Contact{Reachability: evidence.Reachable, Since: s.Now}, s.Now, s.Observer)
}

func (s *Shard) version() string {
	if s.Flavor == "mariadb" {
		return "10.11.19-MariaDB"
	}
	return "9.7.4"
}

// UUID returns the server UUID of the tablet with the given ID.
func UUID(id uint32) string { return fmt.Sprintf("00000000-0000-0000-0000-%012d", id) }

// GTIDs returns a position in the shard's flavor. It has n transactions from the primary and the
// given number of errant transactions from server id.
func (s *Shard) GTIDs(n int, id uint32, errant int) string {
	switch {
	case s.Flavor == "mariadb" && errant > 0:
		return fmt.Sprintf("0-%d-%d", id, n+errant)
	case s.Flavor == "mariadb":
		return fmt.Sprintf("0-1-%d", n)
	case errant > 0:
		return fmt.Sprintf("%s:1-%d,%s:1-%d", UUID(1), n, UUID(id), errant)
	}
	return fmt.Sprintf("%s:1-%d", UUID(1), n)
}

func (s *Shard) status(alias string, id uint32, typ topov1.TabletType) *tabletv1.FullStatus {
	primary := alias == Primary
	at := s.GTIDs(100, 0, 0)
	st := &tabletv1.FullStatus{
		Alias: &alias, Keyspace: new("shop"), Shard: new("0"), AgentVersion: new("1.2.0"),
		AgentStartedAt: timestamppb.New(s.Now.Add(-time.Hour)),
		TakenAt:        timestamppb.New(s.Now), TopoType: &typ, OwnType: &typ, Term: proto.Uint64(Term),
		PrimaryTerm: proto.Uint64(Term), TermPrimary: new(Primary),
		Fenced: new(!primary), FenceReason: new(""), PrimaryAlias: new(Primary),
		Server: &tabletv1.ServerStatus{
			Running: new(true), Pid: new(100 + id), Responding: new(true),
			Starting: new(false), Flavor: &s.Flavor, Version: new(s.version()),
			ServerId: &id, ServerUuid: new(UUID(id)), ReadOnly: new(!primary),
			SuperReadOnly: new(!primary), OfflineMode: new(false),
			Executed: &at, Purged: new(""), BinlogPos: &at, ThreadsConnected: proto.Uint32(20),
			ThreadsRunning: proto.Uint32(2), UptimeSeconds: proto.Uint64(3600),
			DiskFreeBytes: proto.Uint64(50 << 30), DiskTotalBytes: proto.Uint64(100 << 30),
			DiskReadOnly: new(false), StuckCommits: proto.Uint32(0),
			LastError: new(""), ProbeDuration: durationpb.New(time.Millisecond),
			DiskBlockedFor: durationpb.New(0), CommitBlockedFor: durationpb.New(0),
			Stall: tabletv1.Stall_STALL_NONE.Enum(), DataDamaged: new(false),
		},
		Replication: &tabletv1.ReplicationStatus{Configured: new(false), RequiredPosition: new("")},
		SemiSync: &tabletv1.SemiSyncStatus{
			Available: new(true), SourceEnabled: new(primary),
			ReplicaEnabled: new(!primary && alias != Reader),
			ReplicaActive:  new(!primary && alias != Reader), Clients: proto.Uint32(2),
			WaitPoint: new("AFTER_SYNC"), TimeoutMs: proto.Uint64(1<<32 - 1),
			NoTx: proto.Uint64(0), YesTx: proto.Uint64(100), WaitNoReplica: new(true), AckCount: proto.Uint32(1),
			WaitingForAck: new(false),
		},
		Redo: &tabletv1.RedoStatus{Undecided: proto.Uint32(0), Failing: proto.Uint32(0), LastError: new("")},
		Host: &tabletv1.HostStatus{BootId: new("boot"), PausedFor: durationpb.New(0)},
		Lease: &tabletv1.LeaseStatus{
			TopologyReachable: new(true), Held: new(primary), Term: proto.Uint64(Term),
			Left: durationpb.New(3 * time.Second),
		},
		Peers:       &tabletv1.Peers{},
		Fitness:     &tabletv1.FitnessStatus{Settings: new(""), Divergence: new(""), AcksWithheld: new(false)},
		EventsError: new(""), AccountsError: new(""), CredentialsFingerprint: new(""),
		AddressError: new(""), PendingOptions: new(""), WrongSettings: new(""), Initializing: new(false),
	}
	if !primary {
		st.Replication = &tabletv1.ReplicationStatus{
			Configured: new(true), SourceHost: new("10.0.0.1"), SourcePort: proto.Uint32(3306),
			SourceUuid:     new(UUID(1)),
			SourceServerId: proto.Uint32(1), Receiver: new("Yes"), Applier: new("Yes"),
			LastIoErrno: proto.Uint32(0), LastIoError: new(""),
			LastSqlErrno: proto.Uint32(0), LastSqlError: new(""), Received: &at, Applied: &at,
			AutoPosition: new(true), Heartbeats: proto.Uint64(9),
			LastHeartbeatAt: timestamppb.New(s.Now), HeartbeatPeriod: durationpb.New(500 * time.Millisecond),
			SilentFor: durationpb.New(100 * time.Millisecond), KeptStopped: new(false),
			RequiredPosition: new(""),
			Delay:            durationpb.New(0), ApplierBlocked: new(false), BlockedBy: new(""),
		}
		st.Lag = &tabletv1.LagStatus{
			SecondsBehind: proto.Uint64(0), HeartbeatLag: durationpb.New(100 * time.Millisecond),
		}
	}
	for _, other := range Aliases() {
		if other != alias {
			st.Peers.List = append(st.Peers.List, &tabletv1.Peer{
				Alias: &other, Agent: tabletv1.Contact_CONTACT_ANSWERS.Enum(),
				Server:     tabletv1.Contact_CONTACT_ANSWERS.Enum(),
				AgentSince: durationpb.New(time.Minute), ServerSince: durationpb.New(time.Minute),
				Term: proto.Uint64(Term),
			})
		}
	}
	return st
}

// Build returns the current snapshot.
func (s *Shard) Build() *evidence.Snapshot { return evidence.Build(s.Input, s.Now) }

// Clone returns a deep copy.
func (s *Shard) Clone() *Shard {
	c := *s
	c.Keyspace, c.Shard = proto.CloneOf(s.Keyspace), proto.CloneOf(s.Shard)
	c.Tablets = nil
	c.Reports, c.Servers = map[string]evidence.Observation{}, map[string]fact.Fact[evidence.Contact]{}
	for _, t := range s.Tablets {
		rec, o := proto.CloneOf(t), s.Reports[t.GetAlias()]
		o.Record, o.Status = rec, proto.CloneOf(o.Status)
		c.Tablets = append(c.Tablets, rec)
		c.Reports[t.GetAlias()], c.Servers[t.GetAlias()] = o, s.Servers[t.GetAlias()]
	}
	return &c
}

// Status returns a tablet's status report, which the caller may modify.
func (s *Shard) Status(alias string) *tabletv1.FullStatus { return s.Reports[alias].Status }

// Record returns a tablet's record, which the caller may modify.
func (s *Shard) Record(alias string) *topov1.Tablet { return s.Reports[alias].Record }

// Tick advances time by d and repeats all reports and probes with the same results.
func (s *Shard) Tick(d time.Duration) {
	s.Now = s.Now.Add(d)
	s.RecordsAt = s.Now
	s.Lease = refreshed(s.Lease, s.Now)
	for alias, o := range s.Reports {
		o.TriedAt = s.Now
		if o.Unreachable == "" && o.Status != nil {
			o.ReceivedAt = s.Now
			o.Status.TakenAt = timestamppb.New(s.Now)
			if r := o.Status.Replication; r.GetLastHeartbeatAt() != nil {
				r.LastHeartbeatAt = timestamppb.New(r.GetLastHeartbeatAt().AsTime().Add(d))
			}
		}
		s.Reports[alias] = o
		s.Servers[alias] = refreshed(s.Servers[alias], s.Now)
	}
}

// refreshed returns f with a new timestamp.
func refreshed[T any](f fact.Fact[T], at time.Time) fact.Fact[T] {
	if v, known := f.Get(); known {
		return fact.Known(v, at, f.Source())
	}
	return f
}
