package analysis

import (
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// Finding codes.
const (
	NoPrimary                      Code = "no_primary"
	PrimaryUnregistered            Code = "primary_unregistered"
	RecordOutdated                 Code = "record_outdated"
	PrimaryServerDead              Code = "primary_server_dead"
	PrimaryProcessesDead           Code = "primary_processes_dead"
	PrimaryHostDead                Code = "primary_host_dead"
	PrimaryIsolated                Code = "primary_isolated"
	PrimaryLostEarly               Code = "primary_lost_early"
	PrimaryHung                    Code = "primary_hung"
	PrimaryCommitStalled           Code = "primary_commit_stalled"
	PrimaryDiskStalled             Code = "primary_disk_stalled"
	StalePrimary                   Code = "stale_primary"
	TwoPrimaries                   Code = "two_primaries"
	ReplicaWritable                Code = "replica_writable"
	PrimaryDiskFull                Code = "primary_disk_full"
	PrimaryPartitionedFromTopology Code = "primary_partitioned_from_topology"
	PrimaryAgentDead               Code = "primary_agent_dead"
	PrimaryUnreachable             Code = "primary_unreachable"
	PrimaryUnresponsive            Code = "primary_unresponsive"
	PrimarySemiSyncStarved         Code = "primary_semi_sync_starved"
	PrimaryAcksLost                Code = "primary_acks_lost"
	PrimaryCannotCommit            Code = "primary_cannot_commit"
	PrimaryReadOnly                Code = "primary_read_only"
	PrimaryFenced                  Code = "primary_fenced"
	PrimaryIncomplete              Code = "primary_incomplete"
	PrimaryHasSource               Code = "primary_has_source"
	PrimarySemiSyncOff             Code = "primary_semi_sync_off"
	PrimarySemiSyncOn              Code = "primary_semi_sync_on"
	PrimaryMisplaced               Code = "primary_misplaced"
	TypeMismatch                   Code = "type_mismatch"
	ErrantTransactions             Code = "errant_transactions"
	ReplicaDiverged                Code = "replica_diverged"
	ReplicaNeedsClone              Code = "replica_needs_clone"
	ReplicaDataDamaged             Code = "replica_data_damaged"
	ReplicationNotSet              Code = "replication_not_configured"
	ReplicaWrongSource             Code = "replica_wrong_source"
	ReplicaStopped                 Code = "replica_stopped"
	ReplicaTransientError          Code = "replica_transient_error"
	ReplicaFailing                 Code = "replica_failing"
	ReplicaConnectionDenied        Code = "replica_connection_denied"
	ReplicaNotConnected            Code = "replica_not_connected"
	ReplicaSemiSyncOff             Code = "replica_semi_sync_off"
	ReplicaSemiSyncOn              Code = "replica_semi_sync_on"
	ReplicaBlocked                 Code = "replica_blocked"
	ReplicaLagging                 Code = "replica_lagging"
	ReplicaDelayed                 Code = "replica_delayed"
	TabletUnfit                    Code = "tablet_unfit"
	ReplayFailing                  Code = "replay_failing"
	EventsFailing                  Code = "events_failing"
	ReplicaServerDown              Code = "replica_server_down"
	TabletAgentGone                Code = "tablet_agent_gone"
	ObserversDisagree              Code = "observers_disagree"
	DiskLow                        Code = "disk_low"
	UnsupportedVersion             Code = "unsupported_version"
	ReplicaVersionTooOld           Code = "replica_version_too_old"
	AgentVersionUnsupported        Code = "agent_version_unsupported"
	ClockSkew                      Code = "clock_skew"
	LeaseAnomaly                   Code = "lease_anomaly"
	HostPaused                     Code = "host_paused"
)

// LowOnDisk reports whether free space is below 2% of the disk, or below both 10% and lowDiskBytes.
func LowOnDisk(free, total uint64) bool {
	return free < total/50 || free < total/10 && free < lowDiskBytes
}

// lowDiskBytes is roughly what a busy server writes in a few hours, which gives the operator time
// to free space. On a large disk, a 10% threshold alone would warn too early. Very large disks tend
// to fill faster, so the 2% threshold applies to them.
const lowDiskBytes = 10 << 30

// ClockSkewed reports whether the sender's and the receiver's timestamps of a status report
// indicate clock skew. It assumes that a report is in transit for at most two seconds.
func ClockSkewed(taken, received time.Time) bool { return received.Sub(taken).Abs() > 5*time.Second }

const (
	// fullDiskBytes is the free space below which a disk counts as full. A server needs a few
	// megabytes to roll back and become read-only, and MariaDB aborts without them.
	fullDiskBytes = 32 << 20
	// MinCandidateFreeBytes is the free space that a replica needs to replace a primary whose disk
	// is full.
	MinCandidateFreeBytes = 8 * fullDiskBytes
	// fullDiskStallThreshold is the equivalent for commits on a full disk. It is shorter because
	// overload is not the cause there.
	fullDiskStallThreshold = 3 * time.Second
	// MaxHealthyCommitTime is the longest that a commit may be in progress on a server that counts
	// as accepting writes.
	MaxHealthyCommitTime = 500 * time.Millisecond
	// blockedCommitThreshold is how long the heartbeat commit may block before it is reported.
	blockedCommitThreshold = 10 * time.Second
	// hostPauseThreshold is the longest host pause that is not reported. It is a third of the lease
	// duration.
	hostPauseThreshold = time.Second
	// gracePeriod is how long agents get to repair a problem themselves. longGracePeriod applies to
	// slower repairs.
	gracePeriod, longGracePeriod = 3 * time.Second, 10 * time.Second
	// agentRestartTimeout is how long a primary may run without an agent before it is replaced.
	agentRestartTimeout = 30 * time.Second
)

// deferredByFailover returns the findings that are not repaired while the primary is down, because
// a failover changes all of them.
func deferredByFailover() []Code {
	return []Code{
		PrimaryDiskFull, PrimaryPartitionedFromTopology, PrimaryAcksLost, PrimaryReadOnly, PrimaryHasSource,
		PrimarySemiSyncOff,
		PrimarySemiSyncOn, PrimaryMisplaced,
		ErrantTransactions, ReplicaNeedsClone, ReplicaDataDamaged, ReplicationNotSet, ReplicaWrongSource,
		ReplicaStopped, ReplicaTransientError,
		ReplicaSemiSyncOff, ReplicaSemiSyncOn,
	}
}

// rules lists all rules, highest priority first. It is never modified.
var rules = slices.Concat(
	shardRecordRules(), failedPrimaryRules(), stalledPrimaryRules(),
	unresponsivePrimaryRules(), splitBrainRules(), degradedPrimaryRules(),
	misconfiguredPrimaryRules(), gtidRules(), replicationRules(), replicaServerRules(), fitnessRules(),
	cellRules(), agentAndDiskRules(),
	versionRules(), timingRules())

// shardRecordRules returns the rules for a shard record that names no valid primary.
func shardRecordRules() []rule {
	return []rule{
		{
			code: NoPrimary, description: "the shard has never had a primary",
			when:   func(s *analyzer, _ *evidence.Tablet) fact.Truth { return s.hasPrimary().Not() },
			advice: "the operator must choose the first primary with \"pelorus shard init\"",
		},
		{
			code:        PrimaryUnregistered,
			description: "the primary in the shard record is not registered as a tablet of the shard",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), fact.Holds(use(s, shard, "tablets", s.snapshot.Listed)),
					fact.Is(s.snapshot.Primary, func(alias string) bool { return s.snapshot.Tablet(alias) == nil }))
			},
			advice: "the primary's tablet record was removed; restart its agent, or replace it with \"pelorus " +
				"reparent emergency\"",
		},
		{
			code: RecordOutdated, scope: TabletScope,
			description: "the tablet has a newer term than the shard record; either the topology was restored from " +
				"an old backup or the tablet belongs to another shard",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				// An agent that has merely learned of the next term before this node reports a
				// different primary.
				same := fact.Equal(use(s, t.Alias, "primary_alias", t.Status.PrimaryAlias),
					use(s, shard, "primary", s.snapshot.Primary))
				return fact.And(s.hasPrimary(), same, termNotNewer(s, t).Not())
			},
			action: RestoreRecord, after: gracePeriod,
			precondition: (*analyzer).knowsLatestTerm,
			preconditionText: "the tablet has stored the primary of that term, that primary is registered, and all " +
				"other tablets report the same term and primary",
		},
	}
}

// failedPrimaryRules returns the rules for a primary that is dead or unreachable from its replicas.
func failedPrimaryRules() []rule {
	return []rule{
		{
			code: PrimaryServerDead, description: "the primary's agent reports that its server is down",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.serverDown(p))
			},
			action: EmergencyReparent, blocks: deferredByFailover(),
			precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.requireTerm(termNotOlder(s, p), p), s.requireWitnesses(s.some(s.lostSource)),
					s.require(fact.Or(s.semiSync(), s.firstStart(p).Not()),
						"%s is starting, and a failover without semi-sync could lose transactions", p.Alias))
			},
			preconditionText: "the primary's agent has seen the current term and at least one replica has lost its " +
				"connection to the primary; without semi-sync, a newly started tablet first gets a minute to start",
			// A server aborts when it cannot write, so report a failed disk as the likely cause.
			detail: (*analyzer).diskUnwritable, detailText: diskUnwritableText,
		},
		{
			code: PrimaryProcessesDead, description: "the primary's server and agent are down, but its host is up",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.agent(p, evidence.Refused),
					fact.Or(s.serverSeen(p, evidence.Refused), s.some(s.refused)))
			},
			action: EmergencyReparent, blocks: deferredByFailover(),
			precondition: func(s *analyzer, _ *evidence.Tablet) fact.Truth {
				return s.requireWitnesses(s.majorityOfAckers(s.lostSource))
			},
			preconditionText: "a majority of the semi-sync replicas have also lost their connection to the primary",
		},
		{
			code:        PrimaryHostDead,
			description: "the primary is unreachable from this control node and from a majority of the replicas",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.unreachable(p), s.majority(s.lostSource))
			},
			action: EmergencyReparent, blocks: deferredByFailover(),
			// The primary may only be partitioned. While it holds its lease, primary_isolated
			// applies.
			precondition:     func(s *analyzer, _ *evidence.Tablet) fact.Truth { return s.requireLeaseExpired() },
			preconditionText: "the primary's lease has expired",
		},
		{
			code: PrimaryIsolated,
			description: "the primary holds its lease but cannot commit, because it is unreachable from this control " +
				"node and from all replicas",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.unreachable(p), s.every(s.lostSource), s.primaryHoldsLease())
			},
			action: EmergencyReparent, blocks: deferredByFailover(), after: longGracePeriod,
			// Without semi-sync, the isolated primary still commits, and a failover would lose
			// those writes.
			precondition:     func(s *analyzer, _ *evidence.Tablet) fact.Truth { return s.requireSemiSync() },
			preconditionText: "commits require a semi-sync ACK",
		},
		{
			// An agent does not switch to a source whose GTID history it cannot query. No receiver
			// therefore ever reports a lost connection to this primary.
			code: PrimaryLostEarly,
			description: "the new primary failed before any semi-sync replica was pointed at it, and none of them " +
				"can reach it",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), fact.Or(s.serverDown(p), s.unreachable(p)),
					s.everyAcker(s.stuckInPreviousTerm))
			},
			action: EmergencyReparent, after: gracePeriod,
			precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.requireSemiSync(),
					fact.Or(fact.And(s.serverDown(p), termNotOlder(s, p)), s.requireLeaseExpired()))
			},
			preconditionText: "commits require a semi-sync ACK, and either the primary's agent reports that its " +
				"server is down or the lease has expired",
		},
	}
}

// unresponsivePrimaryRules returns the rules for a primary that is running but does not respond to
// this node or to its agent.
func unresponsivePrimaryRules() []rule {
	return []rule{
		{
			code: PrimaryUnreachable,
			description: "this control node cannot reach the primary, but replicas still receive its transactions or " +
				"other observers can reach its agent",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.unreachable(p), fact.Or(s.some(s.connected), s.agentSeen(p, evidence.Reachable)))
			},
			advice: "the primary is reachable from other hosts; check the network of this control node",
		},
		{
			code: PrimaryUnresponsive, description: "the primary's server is running but does not respond in time",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				sv := p.Status.Server
				return fact.And(s.responding(p).Not(), fact.Holds(use(s, p.Alias, "server.running", sv.Running)),
					fact.Holds(use(s, p.Alias, "server.starting", sv.Starting)).Not(),
					s.stalled(p, tabletv1.Stall_STALL_HUNG).Not())
			},
			advice: "the server may be overloaded, and a failover would only move the load to another server; check " +
				"its workload; if it stops making progress, it is replaced under primary_hung",
		},
	}
}

// splitBrainRules returns the rules for servers that accept writes although they are not the
// primary.
func splitBrainRules() []rule {
	return []rule{
		{
			code: StalePrimary, scope: TabletScope,
			description: "the tablet's agent acts as primary, but the shard record names a different tablet",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				// If the agent has the newer term, the record is outdated and this may be the real
				// primary.
				return fact.And(s.hasPrimary(), s.isPrimary(t).Not(), s.believesPrimary(t), termNotNewer(s, t))
			},
			action: FenceTablet, after: time.Second,
		},
		{
			code: TwoPrimaries, description: "two servers accept writes as primary",
			when: func(s *analyzer, _ *evidence.Tablet) fact.Truth {
				var writable []fact.Truth
				for _, t := range s.snapshot.Tablets {
					writable = append(writable, fact.And(s.believesPrimary(t), s.responding(t), s.readOnly(t).Not()))
				}
				return fact.And(fact.Holds(use(s, shard, "tablets", s.snapshot.Listed)), fact.AtLeast(2, writable...))
			},
			advice: "the recovery for stale_primary or replica_writable fences the server that the shard record " +
				"does not name",
		},
		{
			code: ReplicaWritable, scope: TabletScope, description: "the tablet is writable but is not the primary",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				restored := s.typeIn(t, topov1.TabletType_TABLET_TYPE_RESTORE) // a restore needs write access
				return fact.And(s.hasPrimary(), s.isPrimary(t).Not(), restored.Not(), s.responding(t),
					s.readOnly(t).Not(), termNotNewer(s, t))
			},
			action: FenceTablet, after: time.Second,
			// A newly adopted server may still serve its previous clients, so it is not fenced. Its
			// agent reports why it does not replicate.
			precondition: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return s.require(fact.Above(use(s, t.Alias, "primary_term", t.Status.PrimaryTerm), 0),
					"%s has not been part of any primary term, so it may still serve other clients", t.Alias)
			},
			preconditionText: "the server has taken part in a primary term of this shard",
		},
	}
}

// degradedPrimaryRules returns the rules for a primary that is running but cannot serve properly.
func degradedPrimaryRules() []rule {
	return []rule{
		{
			code: PrimaryDiskFull, description: "the primary's disk is full or read-only",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.diskUnwritable(p))
			},
			action: PlannedReparent, after: time.Second,
			// A transaction that is in the binlog but cannot commit is never sent to replicas, so a
			// planned reparent would time out waiting for it. The agent also needs some free space
			// to persist the demotion.
			precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				sv := p.Status.Server
				return fact.And(s.requireDisk(s.some(s.hasHealthyDisk)),
					s.require(fact.Above(use(s, p.Alias, "server.disk_free_bytes", sv.DiskFreeBytes), 0),
						"the primary has 0 bytes free, too little for a planned reparent"),
					s.require(fact.Above(use(s, p.Alias, "server.commit_blocked_for", sv.CommitBlockedFor),
						MaxHealthyCommitTime).Not(), "the primary's commits take more than %v", MaxHealthyCommitTime))
			},
			preconditionText: "a replica has enough free disk space, the primary has some space left, and the " +
				"primary's commits still complete",
		},
		{
			code:        PrimaryPartitionedFromTopology,
			description: "the primary's agent cannot reach the topology, has lost its lease and has fenced its server",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.agent(p, evidence.Reachable), s.fenced(p),
					s.primaryHoldsLease().Not(),
					fact.Holds(use(s, p.Alias, "lease.topology_reachable", p.Status.Lease.TopologyReachable)).Not())
			},
			action: PlannedReparent, after: gracePeriod,
		},
		{
			code: PrimaryAgentDead, description: "the primary's agent is down, but its server is running",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.agent(p, evidence.Refused, evidence.Silent),
					fact.Or(s.serverSeen(p, evidence.Reachable), s.majority(s.connected)))
			},
			// The server must be fenced remotely, which a planned reparent cannot do.
			action: EmergencyReparent, after: agentRestartTimeout,
			precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.requireLeaseExpired(),
					s.require(s.agentSeen(p, evidence.Reachable).Not(), "a peer still reaches the agent of %s",
						p.Alias),
					s.requireOfReplicas(s.some(s.promotable), "no promotable replica is connected", s.receiverState))
			}, preconditionText: "the primary's lease has expired, no observer can reach its agent, and a promotable " +
				"replica is connected to it",
		},
		{
			code: PrimarySemiSyncStarved,
			description: "commits on the primary are waiting for a semi-sync ACK, but no semi-sync replica " +
				"is connected",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(fact.Above(use(s, p.Alias, "server.stuck_commits", p.Status.Server.StuckCommits), 0),
					s.hasEnoughAckers(p).Not())
			},
			advice: "each replica is repaired under its own finding; a new primary would not have more " +
				"semi-sync replicas",
		},
		{
			code: PrimaryAcksLost,
			description: "commits on the primary are waiting for semi-sync ACKs that were lost in transit, which " +
				"MariaDB replicas do not resend",
			when: (*analyzer).acksLost,
			// Fencing the server disconnects the waiting clients and unblocks their commits. The
			// new primary receives all of these transactions.
			action: PlannedReparent, after: gracePeriod,
		},
		{
			code: PrimaryCannotCommit,
			description: "the primary responds but its commits are blocked, although replicas are available to " +
				"acknowledge them",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.responding(p), s.hasEnoughAckers(p),
					fact.Above(use(s, p.Alias, "server.commit_blocked_for", p.Status.Server.CommitBlockedFor),
						blockedCommitThreshold))
			},
			advice: "a lock held by a backup or an operator has the same symptoms; check SHOW PROCESSLIST",
		},
	}
}

// misconfiguredPrimaryRules returns the rules for incorrect settings on the primary and for
// mismatched tablet types.
func misconfiguredPrimaryRules() []rule {
	agrees := func(s *analyzer, p *evidence.Tablet) fact.Truth { return s.agentIsCurrentPrimary(p) }
	const agreesText = "the primary's agent acts as primary in the shard's current term"
	return []rule{
		{
			code: PrimaryReadOnly, description: "the primary is read-only although its agent has not fenced it",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.responding(p), s.readOnly(p), s.fenced(p).Not())
			},
			action: SetWritable, after: gracePeriod,
			precondition: agrees, preconditionText: agreesText,
		},
		{
			code: PrimaryFenced, description: "the primary is fenced by its agent",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.responding(p), s.fenced(p))
			},
			advice: "the agent reports the cause in fence_reason and lifts the fence when the cause is resolved",
		},
		{
			code: PrimaryIncomplete,
			description: "the primary remains fenced because it cannot apply transactions that it had received: " +
				"a restart lost its relay log, its disk was reverted, or its applier has failed",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				required := use(s, p.Alias, "replication.required_position", p.Status.Replication.RequiredPosition)
				return fact.And(s.hasPrimary(), s.responding(p), s.fenced(p),
					fact.Or(fact.Is(required, func(position string) bool { return position != "" }),
						s.applierBroken(p)))
			},
			action: EmergencyReparent, after: longGracePeriod,
			precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.Or(s.requireSemiSync(), s.applierBroken(p))
			},
			preconditionText: "the applier has failed, or commits require a semi-sync ACK, which ensures that " +
				"another tablet has the missing transactions",
		},
		{
			code: PrimaryHasSource, description: "the primary has a replication source configured",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.responding(p), s.configured(p))
			},
			action: DetachPrimary, after: gracePeriod,
			precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.agentIsCurrentPrimary(p), s.primaryReady())
			}, preconditionText: "the primary has started the shard's current term",
		},
		{
			code:        PrimarySemiSyncOff,
			description: "semi-sync on the primary is disabled or weaker than the durability policy requires",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.semiSync(), s.responding(p), s.lossless(p).Not())
			},
			action: SetSemiSync, after: gracePeriod,
			precondition: agrees, preconditionText: agreesText,
		},
		{
			code:        PrimarySemiSyncOn,
			description: "semi-sync is enabled on the primary although the durability policy does not require it",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				// Only an explicit policy counts. Disabling semi-sync because replicas were lost
				// would release commits that no replica has.
				return fact.And(s.hasPrimary(),
					fact.EqualTo(use(s, shard, "durability", s.snapshot.Policy), topov1.Durability_DURABILITY_NONE),
					fact.Holds(use(s, p.Alias, "semi_sync.source_enabled", p.Status.SemiSync.SourceEnabled)))
			},
			action: SetSemiSync, after: gracePeriod,
			precondition: agrees, preconditionText: agreesText,
		},
		{
			code: TypeMismatch, scope: TabletScope,
			description: "the tablet type in the topology differs from the type that the agent reports",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(),
					fact.Equal(use(s, t.Alias, "type", t.Type), use(s, t.Alias, "own_type", t.Status.OwnType)).Not())
			},
			action: SetType, after: gracePeriod,
			precondition: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				p, believes := s.isPrimary(t), s.believesPrimary(t)
				recorded := s.typeIn(t, topov1.TabletType_TABLET_TYPE_PRIMARY)
				agreed := fact.Or(fact.And(p, believes), fact.And(p.Not(), believes.Not()))
				concerned := fact.Or(fact.And(p, recorded.Not()), fact.And(p.Not(), recorded))
				return fact.And(
					s.require(agreed, "the agent acts as %s, but the shard's primary is %s",
						shownType(t.Status.OwnType), s.primary.Alias),
					s.require(concerned, "the agent has yet to apply the recorded type %s", shownType(t.Type)),
					s.requireTerm(fact.Equal(s.agentTerm(t), s.term()), t))
			},
			preconditionText: "the agent is in the shard's current term and agrees with the shard record, while the " +
				"tablet record does not",
		},
	}
}

// termNotNewer reports whether the agent's term is at most the shard record's. Otherwise the record
// is outdated.
func termNotNewer(s *analyzer, t *evidence.Tablet) fact.Truth {
	return fact.Or(fact.Less(s.agentTerm(t), s.term()), fact.Equal(s.agentTerm(t), s.term()))
}

// firstStart reports whether the server of t is starting within a minute of its agent, as it does
// when a whole cluster is restarted.
func (s *analyzer) firstStart(t *evidence.Tablet) fact.Truth {
	return fact.And(fact.Holds(use(s, t.Alias, "server.running", t.Status.Server.Running)),
		fact.Holds(use(s, t.Alias, "server.starting", t.Status.Server.Starting)),
		fact.Both(use(s, t.Alias, "agent_started_at", t.Status.AgentStartedAt),
			use(s, t.Alias, "taken_at", t.Status.TakenAt),
			func(started, now time.Time) bool { return now.Sub(started) < time.Minute }))
}

// termNotOlder reports whether the agent has seen the shard record's term. An earlier status may
// predate the start of its server. Replicas cannot disprove such a status: one that was just
// pointed at a new primary is Connecting, like one that lost its connection.
func termNotOlder(s *analyzer, t *evidence.Tablet) fact.Truth {
	return fact.Less(s.agentTerm(t), s.term()).Not()
}

// unreachable reports whether this node can reach neither the agent nor the server of the primary.
func (s *analyzer) unreachable(p *evidence.Tablet) fact.Truth {
	return fact.And(s.hasPrimary(), s.agent(p, evidence.Refused, evidence.Silent),
		s.server(p, evidence.Refused, evidence.Silent))
}

// hasEnoughAckers reports whether semi-sync is disabled or enough semi-sync replicas are connected.
func (s *analyzer) hasEnoughAckers(p *evidence.Tablet) fact.Truth {
	ss := p.Status.SemiSync
	async := fact.Holds(use(s, p.Alias, "semi_sync.source_enabled", ss.SourceEnabled)).Not()
	counted := fact.Is(use(s, p.Alias, "semi_sync.clients", ss.Clients), func(n uint32) bool {
		return n >= durability.Acks
	})
	// The server still counts partitioned replicas as clients until its kernel stops retransmitting
	// to them.
	return fact.Or(async, fact.And(counted, s.everyAcker(s.lostSource).Not()))
}

// acksLost reports whether a MariaDB primary is waiting for an ACK although a connected semi-sync
// replica has received its entire binlog. A replica that reconnects acknowledges only new events,
// and the primary sends none while two commit groups are waiting.
func (s *analyzer) acksLost(p *evidence.Tablet) fact.Truth {
	sv := p.Status.Server
	hasAll := func(t *evidence.Tablet) fact.Truth {
		return fact.And(s.promotable(t),
			fact.Holds(use(s, t.Alias, "semi_sync.replica_active", t.Status.SemiSync.ReplicaActive)),
			fact.Equal(use(s, t.Alias, "replication.received", t.Status.Replication.Received),
				use(s, p.Alias, "server.binlog_pos", sv.BinlogPos)))
	}
	return fact.And(s.hasPrimary(), fact.EqualTo(use(s, p.Alias, "server.flavor", sv.Flavor), "mariadb"),
		fact.Holds(use(s, p.Alias, "semi_sync.waiting_for_ack", p.Status.SemiSync.Awaited)),
		fact.Above(use(s, p.Alias, "server.commit_blocked_for", sv.CommitBlockedFor), blockedCommitThreshold),
		s.some(hasAll))
}

// lossless reports whether the primary is configured never to complete a commit before a replica
// has received it.
func (s *analyzer) lossless(p *evidence.Tablet) fact.Truth {
	ss := p.Status.SemiSync
	return fact.And(
		fact.Holds(use(s, p.Alias, "semi_sync.source_enabled", ss.SourceEnabled)),
		fact.EqualTo(use(s, p.Alias, "semi_sync.wait_point", ss.WaitPoint), "AFTER_SYNC"),
		fact.Is(use(s, p.Alias, "semi_sync.timeout_ms", ss.TimeoutMS), func(ms uint64) bool {
			return ms >= flavor.MinAckTimeoutMS
		}),
		fact.Holds(use(s, p.Alias, "semi_sync.wait_no_replica", ss.WaitNoReplica)))
}
