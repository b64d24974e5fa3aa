package analysis_test

import (
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

type testShard = *et.Shard

const (
	none        = topov1.Durability_DURABILITY_NONE
	cross       = topov1.Durability_DURABILITY_CROSS_CELL
	typePrimary = topov1.TabletType_TABLET_TYPE_PRIMARY
	typeReplica = topov1.TabletType_TABLET_TYPE_REPLICA
	typeDrained = topov1.TabletType_TABLET_TYPE_DRAINED
)

func seconds(n int) *durationpb.Duration { return durationpb.New(time.Duration(n) * time.Second) }

// receiverStops and applierStops stop a replica's thread with an error.
func receiverStops(s testShard, alias string, errno uint32, text string) {
	r := s.Status(alias).Replication
	r.Receiver, r.LastIoErrno, r.LastIoError = new("No"), &errno, &text
}

func applierStops(s testShard, alias string, errno uint32) {
	r := s.Status(alias).Replication
	r.Applier, r.LastSqlErrno = new("No"), &errno
}

func healthy(testShard) {}

// topologyDown makes all facts from the topology unknown.
func topologyDown(s testShard) { s.RecordsAt = time.Time{} }

// termNotStarted simulates a primary that has not yet recorded its term in the sidecar database.
func termNotStarted(s testShard) { s.Status(et.Primary).PrimaryTerm = proto.Uint64(et.Term - 1) }

// outdatedRecord resets the shard record to the previous term.
func outdatedRecord(s testShard) {
	s.Input.Shard.Term, s.Input.Shard.Primary = proto.Uint64(et.Term-1), proto.String(et.Near)
	for _, a := range et.Aliases() {
		s.Status(a).PrimaryAlias = proto.String(et.Near)
	}
}

// errant adds errant transactions to a replica.
func errant(s testShard) { s.Status(et.Near).Server.Executed = new(s.GTIDs(100, 2, 3)) }

// fenced marks the primary as fenced by its agent.
func fenced(s testShard) { s.Status(et.Primary).Fenced = new(true) }

// all combines changes, which are applied in order.
func all(fs ...func(testShard)) func(testShard) {
	return func(s testShard) {
		for _, f := range fs {
			f(s)
		}
	}
}

// example holds scenarios in which a rule is true (yes), false (no) and unknown. If the
// rule has a recovery precondition, unconfirmed is a scenario in which the rule is true but the
// precondition is not.
type example struct {
	code             analysis.Code
	tablet           string
	yes, no, unknown func(testShard)
	unconfirmed      func(testShard)
	// only restricts the example to one flavor. For the other flavor, the rule must be false even
	// in the yes scenario.
	only string
}

func examples() []example {
	return slices.Concat(failedPrimaryExamples(), stalledPrimaryExamples(),
		splitBrainExamples(), degradedPrimaryExamples(),
		misconfiguredPrimaryExamples(), replicaExamples(), cellExamples(), otherExamples())
}

// fullAndStuck simulates a primary whose disk is full and whose heartbeat commit has been blocked
// for the given time.
func fullAndStuck(commit *durationpb.Duration) func(testShard) {
	return func(s testShard) {
		sv := s.Status(et.Primary).Server
		sv.DiskFreeBytes, sv.CommitBlockedFor = proto.Uint64(1<<20), commit
	}
}

func failedPrimaryExamples() []example {
	blocked := func(disk, commit *durationpb.Duration, aliases ...string) func(testShard) {
		return func(s testShard) {
			for _, a := range aliases {
				s.Status(a).Server.DiskBlockedFor, s.Status(a).Server.CommitBlockedFor = disk, commit
				s.Status(a).Server.Stall = tabletv1.Stall_STALL_DISK.Enum()
			}
		}
	}
	return []example{
		{
			code: analysis.NoPrimary, yes: func(s testShard) { s.Input.Shard.Term, s.Input.Shard.Primary = nil, nil },
			no: healthy, unknown: topologyDown,
		},
		{
			code: analysis.PrimaryUnregistered, tablet: "z-9", yes: func(s testShard) {
				s.Input.Shard.Primary = new("z-9")
			}, no: healthy, unknown: topologyDown,
		},
		{
			code: analysis.RecordOutdated, tablet: et.Far, yes: outdatedRecord, no: healthy,
			unknown: func(s testShard) { outdatedRecord(s); s.Status(et.Far).Term = nil },
			// A later term exists.
			unconfirmed: func(s testShard) { outdatedRecord(s); s.Status(et.Near).Term = proto.Uint64(et.Term + 1) },
		},
		{
			code: analysis.PrimaryServerDead, tablet: et.Primary,
			yes: func(s testShard) { s.KillServer(et.Primary) }, no: func(s testShard) { s.Overload(et.Primary) },
			unknown:     func(s testShard) { s.KillServer(et.Primary); s.Status(et.Primary).Server.Responding = nil },
			unconfirmed: func(s testShard) { s.KillServer(et.Primary); s.Reconnect(et.Replicas()...) },
		},
		{
			code: analysis.PrimaryProcessesDead, tablet: et.Primary,
			yes: func(s testShard) { s.KillProcesses(et.Primary) }, no: func(s testShard) { s.KillAgent(et.Primary) },
			unknown: func(s testShard) {
				s.KillProcesses(et.Primary)
				delete(s.Servers, et.Primary)
				s.Disconnect(et.LostSilent, et.Replicas()...)
				for _, a := range et.Replicas() {
					s.Status(a).Replication.LastIoError = nil
				}
			},
			unconfirmed: func(s testShard) { s.KillProcesses(et.Primary); s.Reconnect(et.Near, et.Far) },
		},
		{
			code: analysis.PrimaryHostDead, tablet: et.Primary,
			yes:         func(s testShard) { s.KillHost(et.Primary); s.ExpireLease() },
			no:          func(s testShard) { s.Silence(et.Primary); s.ExpireLease() },
			unknown:     func(s testShard) { s.KillHost(et.Primary); s.ExpireLease(); delete(s.Servers, et.Primary) },
			unconfirmed: func(s testShard) { s.KillHost(et.Primary) },
		},
		{
			code: analysis.PrimaryLostEarly, tablet: et.Primary,
			yes: func(s testShard) {
				s.KillProcesses(et.Primary)
				s.ExpireLease()
				s.LeaveInPreviousTerm(et.Replicas()...)
			},
			no: func(s testShard) { // a new, empty tablet does not count
				s.KillProcesses(et.Primary)
				s.LeaveInPreviousTerm(et.Replicas()...)
				s.Status(et.Near).PrimaryTerm = proto.Uint64(0)
			},
			unknown: func(s testShard) {
				s.KillProcesses(et.Primary)
				s.LeaveInPreviousTerm(et.Replicas()...)
				s.Status(et.Near).PrimaryTerm = nil
			},
			unconfirmed: func(s testShard) { s.KillHost(et.Primary); s.LeaveInPreviousTerm(et.Replicas()...) },
		},
		{
			code: analysis.PrimaryIsolated, tablet: et.Primary,
			yes: func(s testShard) { s.KillHost(et.Primary) }, no: func(s testShard) {
				s.KillHost(et.Primary)
				s.Reconnect(et.Near)
			},
			unknown:     func(s testShard) { s.KillHost(et.Primary); s.Lease = fact.Fact[evidence.Lease]{} },
			unconfirmed: func(s testShard) { s.KillHost(et.Primary); s.Keyspace.Durability = none.Enum() },
		},
		{
			code: analysis.PrimaryDiskStalled, tablet: et.Primary,
			yes: blocked(seconds(16), seconds(16), et.Primary), no: blocked(seconds(0), seconds(16), et.Primary),
			unknown:     blocked(nil, seconds(16), et.Primary),
			unconfirmed: blocked(seconds(16), seconds(16), et.Aliases()...),
		},
		{
			code: analysis.PrimaryDiskStalled, tablet: et.Primary,
			yes: fullAndStuck(seconds(4)), no: fullAndStuck(seconds(2)), unknown: fullAndStuck(nil),
			unconfirmed: func(s testShard) {
				fullAndStuck(seconds(4))(s)
				for _, a := range et.Replicas() {
					s.Status(a).Server.DiskFreeBytes = proto.Uint64(1 << 20)
				}
			},
		},
		{
			code: analysis.PrimaryUnreachable, tablet: et.Primary,
			yes: func(s testShard) { s.Silence(et.Primary) }, no: func(s testShard) { s.KillHost(et.Primary) },
			unknown: func(s testShard) { s.Silence(et.Primary); delete(s.Servers, et.Primary) },
		},
		{
			code: analysis.PrimaryUnresponsive, tablet: et.Primary,
			yes: func(s testShard) { s.Overload(et.Primary) }, no: func(s testShard) { s.KillServer(et.Primary) },
			unknown: func(s testShard) { s.Overload(et.Primary); s.Status(et.Primary).Server.Running = nil },
		},
	}
}

func splitBrainExamples() []example {
	actsAsPrimary := func(s testShard) { s.Status(et.Near).OwnType = typePrimary.Enum() }
	return []example{
		{
			code: analysis.StalePrimary, tablet: et.Near,
			yes: actsAsPrimary, no: func(s testShard) {
				actsAsPrimary(s)
				s.Status(et.Near).Term = proto.Uint64(et.Term + 1)
			},
			unknown: func(s testShard) { actsAsPrimary(s); s.Status(et.Near).Term = nil },
		},
		{
			code: analysis.TwoPrimaries, tablet: et.Primary,
			yes:     func(s testShard) { actsAsPrimary(s); s.Status(et.Near).Server.ReadOnly = new(false) },
			no:      actsAsPrimary,
			unknown: func(s testShard) { actsAsPrimary(s); s.Status(et.Near).Server.ReadOnly = nil },
		},
		{
			code: analysis.ReplicaWritable, tablet: et.Near,
			yes: func(s testShard) { s.Status(et.Near).Server.ReadOnly = new(false) },
			no: func(s testShard) {
				s.Status(et.Near).Server.ReadOnly = new(false)
				s.Record(et.Near).Type = topov1.TabletType_TABLET_TYPE_RESTORE.Enum()
			},
			unknown: func(s testShard) { s.Status(et.Near).Server.ReadOnly = nil },
			unconfirmed: func(s testShard) {
				s.Status(et.Near).Server.ReadOnly, s.Status(et.Near).PrimaryTerm = new(false), nil
			},
		},
	}
}

func degradedPrimaryExamples() []example {
	full := fullAndStuck(seconds(0))
	partitioned := func(s testShard) {
		fenced(s)
		s.ExpireLease()
		s.Status(et.Primary).Lease.TopologyReachable = new(false)
	}
	stuck := func(s testShard) {
		s.Status(et.Primary).Server.StuckCommits, s.Status(et.Primary).SemiSync.Clients = proto.Uint32(20),
			proto.Uint32(0)
	}
	counted := func(s testShard) {
		stuck(s)
		s.Status(et.Primary).SemiSync.Clients, s.Status(et.Primary).SemiSync.WaitingForAck = proto.Uint32(2),
			new(true)
	}
	waits := func(s testShard) { s.Status(et.Primary).Server.CommitBlockedFor = seconds(11) }
	return []example{
		{
			code: analysis.PrimaryDiskFull, tablet: et.Primary,
			yes: full, no: healthy, unknown: func(s testShard) { s.Status(et.Primary).Server.DiskFreeBytes = nil },
			unconfirmed: func(s testShard) {
				for _, a := range et.Aliases() {
					s.Status(a).Server.DiskFreeBytes = proto.Uint64(1 << 20)
				}
			},
		},
		{
			code: analysis.PrimaryDiskFull, tablet: et.Primary,
			yes: full, no: healthy, unknown: func(s testShard) { s.Status(et.Primary).Server.DiskFreeBytes = nil },
			unconfirmed: fullAndStuck(seconds(2)),
		},
		{
			code: analysis.PrimaryPartitionedFromTopology, tablet: et.Primary,
			yes: partitioned, no: fenced, unknown: func(s testShard) {
				partitioned(s)
				s.Status(et.Primary).Fenced = nil
			},
		},
		{
			code: analysis.PrimaryAgentDead, tablet: et.Primary,
			yes: func(s testShard) { s.KillAgent(et.Primary); s.ExpireLease() }, no: func(s testShard) {
				s.KillProcesses(et.Primary)
			},
			unconfirmed: func(s testShard) { s.KillAgent(et.Primary) },
			unknown: func(s testShard) {
				s.KillAgent(et.Primary)
				delete(s.Servers, et.Primary)
				for _, a := range et.Replicas() {
					s.Reports[a] = evidence.Observation{}
				}
			},
		},
		{
			code: analysis.PrimarySemiSyncStarved, tablet: et.Primary,
			yes: stuck, no: func(s testShard) { stuck(s); s.Status(et.Primary).SemiSync.Clients = proto.Uint32(1) },
			unknown: func(s testShard) { stuck(s); s.Status(et.Primary).SemiSync.Clients = nil },
		},
		{ // the server still counts disconnected replicas
			code: analysis.PrimarySemiSyncStarved, tablet: et.Primary,
			yes: func(s testShard) { counted(s); s.Disconnect(et.LostQuiet, et.Replicas()...) }, no: func(s testShard) {
				counted(s)
				s.Disconnect(et.LostQuiet, et.Near)
			},
			unknown: func(s testShard) {
				counted(s)
				s.Disconnect(et.LostQuiet, et.Near)
				s.Status(et.Far).Replication = nil
			},
		},
		{
			code: analysis.PrimaryAcksLost, tablet: et.Primary, only: "mariadb",
			yes: all(counted, waits), no: all(counted, waits, func(s testShard) {
				s.Status(et.Primary).Server.BinlogPos = new(s.GTIDs(1000, 0, 0))
			}),
			unknown: all(counted, waits, func(s testShard) { s.Status(et.Primary).Server.BinlogPos = nil }),
		},
		{ // commits that are slow for another reason
			code: analysis.PrimaryAcksLost, tablet: et.Primary, only: "mariadb",
			yes: all(counted, waits), no: all(counted, waits, func(s testShard) {
				s.Status(et.Primary).SemiSync.WaitingForAck = new(false)
			}),
			unknown: all(counted, waits, func(s testShard) { s.Status(et.Primary).SemiSync.WaitingForAck = nil }),
		},
		{
			code: analysis.PrimaryCannotCommit, tablet: et.Primary,
			yes: waits, no: func(s testShard) { waits(s); s.Status(et.Primary).SemiSync.Clients = proto.Uint32(0) },
			unknown: func(s testShard) { s.Status(et.Primary).Server.CommitBlockedFor = nil },
		},
	}
}

func misconfiguredPrimaryExamples() []example {
	readOnly := func(s testShard) { s.Status(et.Primary).Server.ReadOnly = new(true) }
	hasSource := func(s testShard) { s.Status(et.Primary).Replication.Configured = new(true) }
	actsAsReplica := func(s testShard) { s.Status(et.Primary).OwnType = typeReplica.Enum() }
	lossy := func(s testShard) { s.Status(et.Primary).SemiSync.TimeoutMs = proto.Uint64(10_000) }
	noPolicy := func(s testShard) { s.Keyspace.Durability = none.Enum() }
	missingReceived := func(s testShard) { s.Status(et.Primary).Replication.RequiredPosition = new("0-1-9") }
	return []example{
		{
			code: analysis.PrimaryReadOnly, tablet: et.Primary,
			yes: readOnly, no: all(readOnly, fenced), unknown: func(s testShard) {
				readOnly(s)
				s.Status(et.Primary).Fenced = nil
			},
			unconfirmed: all(readOnly, actsAsReplica),
		},
		{
			code: analysis.PrimaryFenced, tablet: et.Primary,
			yes: fenced, no: readOnly, unknown: func(s testShard) { s.Status(et.Primary).Fenced = nil },
		},
		{
			code: analysis.PrimaryIncomplete, tablet: et.Primary,
			yes: all(fenced, missingReceived), no: fenced, unknown: func(s testShard) {
				fenced(s)
				s.Status(et.Primary).Replication.RequiredPosition = nil
			}, unconfirmed: all(fenced, missingReceived, noPolicy),
		},
		{
			code: analysis.PrimaryHasSource, tablet: et.Primary,
			yes: hasSource, no: healthy, unknown: func(s testShard) { s.Status(et.Primary).Replication = nil },
			unconfirmed: all(hasSource, termNotStarted),
		},
		{
			code: analysis.PrimarySemiSyncOff, tablet: et.Primary,
			yes: lossy, no: all(lossy, noPolicy), unknown: func(s testShard) {
				s.Status(et.Primary).SemiSync.WaitNoReplica = nil
			}, unconfirmed: all(lossy, actsAsReplica),
		},
		{
			code: analysis.PrimarySemiSyncOn, tablet: et.Primary,
			yes: noPolicy, no: healthy, unknown: func(s testShard) { noPolicy(s); s.Status(et.Primary).SemiSync = nil },
			unconfirmed: all(noPolicy, actsAsReplica),
		},
		{
			code: analysis.TypeMismatch, tablet: et.Primary,
			yes: func(s testShard) { s.Record(et.Primary).Type = typeReplica.Enum() }, no: healthy,
			unknown:     func(s testShard) { s.Status(et.Primary).OwnType = nil },
			unconfirmed: actsAsReplica,
		},
	}
}

func replicaExamples() []example {
	lags := func(s testShard) { s.Status(et.Near).Lag.HeartbeatLag = seconds(90) }
	unset := func(s testShard) { s.Status(et.Near).Replication.Configured = new(false) }
	wrongSource := func(s testShard) { s.Status(et.Near).Replication.SourcePort = proto.Uint32(3307) }
	stopped := func(s testShard) { s.Status(et.Near).Replication.Receiver = new("No") }
	transient := func(s testShard) { applierStops(s, et.Near, 1205) }
	const purgedError = "Could not find GTID state requested by slave in any binlog files."
	purged := func(s testShard) { receiverStops(s, et.Near, 1236, purgedError) }
	silentAcker := func(s testShard) { s.Status(et.Near).SemiSync.ReplicaActive = new(false) }
	return []example{
		{
			code: analysis.ErrantTransactions, tablet: et.Near,
			yes: errant, no: healthy, unknown: all(errant, termNotStarted),
			unconfirmed: func(s testShard) { errant(s); s.Record(et.Near).Type = typeDrained.Enum() },
		},
		{
			code: analysis.ReplicaDiverged, tablet: et.Near,
			yes: func(s testShard) { applierStops(s, et.Near, 1950) }, no: purged,
			unknown: func(s testShard) {
				applierStops(s, et.Near, 1950)
				s.Status(et.Near).Replication.LastSqlErrno = nil
			},
		},
		{
			code: analysis.ReplicaNeedsClone, tablet: et.Near,
			yes: purged, no: func(s testShard) { receiverStops(s, et.Near, 1236, "the slave has diverged") },
			unknown:     func(s testShard) { purged(s); s.Status(et.Near).Replication.LastIoError = nil },
			unconfirmed: all(purged, errant),
		},
		{
			code: analysis.ReplicaDataDamaged, tablet: et.Near,
			yes: damaged, no: func(s testShard) { s.KillServer(et.Near) },
			unknown:     func(s testShard) { damaged(s); s.Status(et.Near).Server.DataDamaged = nil },
			unconfirmed: all(damaged, termNotStarted),
		},
		{
			code: analysis.ReplicationNotSet, tablet: et.Near,
			yes: unset, no: healthy, unknown: func(s testShard) { s.Status(et.Near).Replication.Configured = nil },
			unconfirmed: all(unset, errant),
		},
		{
			code: analysis.ReplicaWrongSource, tablet: et.Near,
			yes: wrongSource, no: all(wrongSource, unset), unknown: func(s testShard) {
				s.Status(et.Near).Replication.SourceHost = nil
			}, unconfirmed: all(wrongSource, errant),
		},
		{
			code: analysis.ReplicaStopped, tablet: et.Near,
			yes:         stopped,
			no:          func(s testShard) { stopped(s); s.Status(et.Near).Replication.KeptStopped = new(true) },
			unknown:     func(s testShard) { stopped(s); s.Status(et.Near).Replication.KeptStopped = nil },
			unconfirmed: all(stopped, termNotStarted),
		},
		{
			code: analysis.ReplicaTransientError, tablet: et.Near,
			yes: transient, no: func(s testShard) { applierStops(s, et.Near, 1950) },
			unknown:     func(s testShard) { transient(s); s.Status(et.Near).Replication.Applier = nil },
			unconfirmed: all(transient, termNotStarted),
		},
		{
			code: analysis.ReplicaTransientError, tablet: et.Near,
			yes: func(s testShard) {
				receiverStops(s, et.Near, 13117, "Fatal error: Failed to run 'after_read_event' hook")
			},
			no: func(s testShard) { receiverStops(s, et.Near, 13117, "Fatal error: something else") },
			unknown: func(s testShard) {
				receiverStops(s, et.Near, 13117, "")
				s.Status(et.Near).Replication.LastIoError = nil
			},
			unconfirmed: func(s testShard) {
				receiverStops(s, et.Near, 13117, "Fatal error: Failed to run 'after_read_event' hook")
				termNotStarted(s)
			},
		},
		{
			code: analysis.ReplicaFailing, tablet: et.Near,
			yes: func(s testShard) { applierStops(s, et.Near, 1146) }, no: transient,
			unknown: func(s testShard) {
				applierStops(s, et.Near, 1146)
				s.Status(et.Near).Replication.LastSqlErrno = nil
			},
		},
		{
			code: analysis.ReplicaConnectionDenied, tablet: et.Near,
			yes: func(s testShard) {
				receiverStops(s, et.Near, 1045, "Access denied")
				s.Status(et.Near).Replication.Receiver = new("Connecting")
			},
			no: func(s testShard) { s.Disconnect(et.LostSilent, et.Near) },
			unknown: func(s testShard) {
				receiverStops(s, et.Near, 1045, "Access denied")
				s.Status(et.Near).Replication.Receiver = nil
			},
		},
		{
			code: analysis.ReplicaNotConnected, tablet: et.Near,
			yes: func(s testShard) { s.Disconnect(et.LostQuiet, et.Near) }, no: func(s testShard) {
				s.KillServer(et.Primary)
			},
			unknown: func(s testShard) { s.Status(et.Near).Replication.SilentFor = nil },
		},
		{
			code: analysis.ReplicaSemiSyncOff, tablet: et.Near,
			yes: silentAcker, no: func(s testShard) {
				silentAcker(s)
				s.Status(et.Near).Replication.Receiver = new("Connecting")
			},
			unknown:     func(s testShard) { s.Status(et.Near).SemiSync.ReplicaActive = nil },
			unconfirmed: all(silentAcker, termNotStarted),
		},
		{
			code: analysis.ReplicaSemiSyncOff, tablet: et.Near,
			yes: func(s testShard) { s.Status(et.Near).SemiSync.ReplicaEnabled = new(false) },
			no: all(silentAcker, func(s testShard) {
				s.Status(et.Primary).SemiSync.SourceEnabled = new(false)
			}),
			unknown:     all(silentAcker, func(s testShard) { s.Status(et.Primary).SemiSync.SourceEnabled = nil }),
			unconfirmed: all(silentAcker, termNotStarted),
		},
		{
			code: analysis.ReplicaSemiSyncOn, tablet: et.Near,
			yes: func(s testShard) { s.Keyspace.Durability = cross.Enum() }, no: healthy,
			unknown:     func(s testShard) { s.Keyspace.Durability = cross.Enum(); s.Status(et.Near).SemiSync = nil },
			unconfirmed: func(s testShard) { s.Keyspace.Durability = cross.Enum(); termNotStarted(s) },
		},
		{
			code: analysis.ReplicaLagging, tablet: et.Near,
			yes: lags, no: healthy, unknown: func(s testShard) { s.Status(et.Near).Lag = nil },
		},
		{
			code: analysis.ReplicaBlocked, tablet: et.Near, no: healthy,
			yes: func(s testShard) {
				lags(s)
				s.Status(et.Near).Replication.ApplierBlocked = new(true)
				s.Status(et.Near).Replication.BlockedBy = new("connection 7")
			},
			unknown: func(s testShard) {
				s.Status(et.Near).Replication.ApplierBlocked = new(true)
				s.Status(et.Near).Replication.BlockedBy = nil
			},
		},
		{
			code: analysis.TabletUnfit, tablet: et.Near, no: healthy,
			yes:     func(s testShard) { s.Status(et.Near).Fitness.Settings = new("replicate_do_db=a") },
			unknown: func(s testShard) { s.Status(et.Near).Fitness = nil },
		},
		{
			code: analysis.ReplicaDelayed, tablet: et.Near, no: healthy,
			yes:     func(s testShard) { s.Status(et.Near).Replication.Delay = durationpb.New(time.Hour) },
			unknown: func(s testShard) { s.Status(et.Near).Replication.Delay = nil },
		},
		{
			code: analysis.ReplayFailing, tablet: et.Primary, no: healthy,
			yes:     func(s testShard) { s.Status(et.Primary).Redo.Failing = new(uint32(1)) },
			unknown: func(s testShard) { s.Status(et.Primary).Redo.Failing = nil },
		},
		{
			code: analysis.EventsFailing, tablet: et.Primary, no: healthy,
			yes:     func(s testShard) { s.Status(et.Primary).EventsError = new("access denied") },
			unknown: func(s testShard) { s.Status(et.Primary).EventsError = nil },
		},
		{
			code: analysis.ReplicaServerDown, tablet: et.Near,
			yes: func(s testShard) { s.KillServer(et.Near) }, no: healthy, unknown: func(s testShard) {
				s.Status(et.Near).Server.Responding = nil
			},
		},
	}
}

func cellExamples() []example {
	misplaced := func(s testShard) { s.Keyspace.PrimaryCells = &topov1.NameList{Names: []string{"b"}} }
	var out []example
	// Each of these keeps the only replica in the primary cell from taking over.
	for _, obstacle := range []func(testShard){
		func(s testShard) { s.KillServer(et.Far) },
		func(s testShard) { applierStops(s, et.Far, 1062) },
		func(s testShard) { s.Status(et.Far).Lag.HeartbeatLag = seconds(20) },
		func(s testShard) { s.Status(et.Far).PrimaryAlias = new(et.Far) },
		func(s testShard) { s.Status(et.Far).Server.DiskFreeBytes = new(uint64(1 << 20)) },
		func(s testShard) { s.Status(et.Far).Server.Executed = new(s.GTIDs(100, 3, 3)) },
		func(s testShard) { s.Record(et.Far).Promotion = topov1.Promotion_PROMOTION_MUST_NOT.Enum() },
		func(s testShard) { s.Keyspace.VacatingTablets = &topov1.NameList{Names: []string{et.Far}} },
	} {
		out = append(out, example{
			code: analysis.PrimaryMisplaced, tablet: et.Primary, yes: misplaced,
			no:          func(s testShard) { s.Keyspace.PrimaryCells = &topov1.NameList{Names: []string{"b", "a"}} },
			unknown:     func(s testShard) { misplaced(s); s.Record(et.Primary).Cell = nil },
			unconfirmed: all(misplaced, obstacle),
		})
	}
	return out
}

func otherExamples() []example {
	version := func(v string) func(testShard) {
		return func(s testShard) { s.Status(et.Near).Server.Version = &v }
	}
	agent := func(v string) func(testShard) { return func(s testShard) { s.Status(et.Near).AgentVersion = &v } }
	return []example{
		{
			code: analysis.TabletAgentGone, tablet: et.Near,
			yes: func(s testShard) { s.KillAgent(et.Near) }, no: healthy, unknown: func(s testShard) {
				s.Reports[et.Near] = evidence.Observation{}
			},
		},
		{
			code: analysis.ObserversDisagree, tablet: et.Primary,
			yes: func(s testShard) {
				for _, p := range s.Status(et.Near).GetPeers().GetList() {
					if p.GetAlias() == et.Primary {
						p.Agent = tabletv1.Contact_CONTACT_SILENT.Enum()
					}
				}
			},
			no: healthy, unknown: func(s testShard) { s.Status(et.Near).Peers = nil },
		},
		{
			code: analysis.DiskLow, tablet: et.Near,
			yes: func(s testShard) { s.Status(et.Near).Server.DiskFreeBytes = proto.Uint64(5 << 30) }, no: healthy,
			unknown: func(s testShard) { s.Status(et.Near).Server.DiskTotalBytes = nil },
		},
		{
			code: analysis.UnsupportedVersion, tablet: et.Near,
			yes: version("5.6.51"), no: healthy, unknown: func(s testShard) { s.Status(et.Near).Server.Version = nil },
		},
		{
			code: analysis.ReplicaVersionTooOld, tablet: et.Near,
			yes: func(s testShard) {
				older := map[string]string{"mysql": "8.4.1", "mariadb": "10.6.1-MariaDB"}[s.Flavor]
				s.Status(et.Near).Server.Version = &older
			},
			no: healthy, unknown: func(s testShard) { s.Status(et.Primary).Server.Version = nil },
		},
		{
			code: analysis.AgentVersionUnsupported, tablet: et.Near,
			yes: agent("2.2.0"), no: agent("1.0.9"), unknown: func(s testShard) {
				s.Status(et.Near).AgentVersion = nil
			},
		},
		{
			code: analysis.ClockSkew, tablet: et.Near,
			yes: func(s testShard) { s.Status(et.Near).TakenAt = timestamppb.New(s.Now.Add(time.Minute)) }, no: healthy,
			unknown: func(s testShard) { s.Status(et.Near).TakenAt = nil },
		},
		{
			code: analysis.LeaseAnomaly, tablet: et.Primary,
			yes: func(s testShard) {
				s.Lease = fact.Known(evidence.Lease{Holder: et.Near, Term: et.Term}, s.Now, "topology")
			},
			no:      func(s testShard) { s.ExpireLease() },
			unknown: func(s testShard) { s.Lease = fact.Fact[evidence.Lease]{} },
		},
		{
			code: analysis.HostPaused, tablet: et.Near,
			yes: func(s testShard) { s.Status(et.Near).Host.PausedFor = seconds(20) }, no: healthy,
			unknown: func(s testShard) { s.Status(et.Near).Host.PausedFor = nil },
		},
	}
}

func stalledPrimaryExamples() []example {
	verdict := func(v tabletv1.Stall) func(testShard) {
		return func(s testShard) {
			st := s.Status(et.Primary)
			st.Server.Stall, st.Server.DiskBlockedFor, st.Server.CommitBlockedFor = &v, seconds(20), seconds(20)
		}
	}
	slow, unknown := verdict(tabletv1.Stall_STALL_NONE), verdict(tabletv1.Stall_STALL_UNSPECIFIED)
	hung, disk := verdict(tabletv1.Stall_STALL_HUNG), verdict(tabletv1.Stall_STALL_DISK)
	commit := verdict(tabletv1.Stall_STALL_COMMIT)
	silent := func(s testShard) { s.Overload(et.Primary) }
	lost := func(s testShard) { s.Disconnect(et.LostSilent, et.Replicas()...) }
	adopted := func(s testShard) { s.Status(et.Primary).Server.Running = nil }
	noCandidate := func(s testShard) { s.KillServer(et.Near); s.KillServer(et.Far) }
	return []example{
		{
			code: analysis.PrimaryHung, tablet: et.Primary, yes: all(silent, lost, hung), no: all(silent, lost, slow),
			unknown: all(silent, lost, unknown), unconfirmed: all(silent, hung),
		},
		{
			code: analysis.PrimaryHung, tablet: et.Primary, no: all(silent, lost), unknown: all(silent, unknown),
			yes: all(silent, lost, hung, adopted, func(s testShard) {
				s.LeaveInPreviousTerm(et.Replicas()...)
			}),
			unconfirmed: all(silent, lost, hung, adopted, func(s testShard) { s.Reconnect(et.Near) }),
		},
		{
			code: analysis.PrimaryDiskStalled, tablet: et.Primary, yes: disk, no: slow, unknown: unknown,
			unconfirmed: all(disk, noCandidate),
		},
		{
			code: analysis.PrimaryCommitStalled, tablet: et.Primary, yes: commit, no: slow, unknown: unknown,
			unconfirmed: all(commit, noCandidate),
		},
	}
}

func damaged(s testShard) {
	s.KillServer(et.Near)
	s.Status(et.Near).Server.DataDamaged = new(true)
}
