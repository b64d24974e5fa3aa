package analysis

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

const (
	canReplicateText = "the primary has started the shard's current term and the tablet has no errant transactions"
	primaryReadyText = "the primary responds and has started the shard's current term"
	// failoverWarning describes a case in which recovery.PlanEmergency refuses to choose a new
	// primary.
	failoverWarning = ". If this tablet is a semi-sync replica and the primary fails in the meantime, the failover " +
		"must be forced; see docs/guides/reparents.md"
)

// gtidRules returns the rules for replicas that have errant transactions, have diverged, or need
// purged transactions.
func gtidRules() []rule {
	attach := []Code{ReplicaNeedsClone, ReplicationNotSet, ReplicaWrongSource, ReplicaStopped, ReplicaTransientError}
	return []rule{
		{
			code: ErrantTransactions, scope: TabletScope,
			description: "the tablet has errant transactions, which did not come from the primary",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.isPrimary(t).Not(), fact.EqualTo(s.errant(t), "").Not())
			},
			action: Rejoin, after: gracePeriod, blocks: attach,
			precondition: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.primaryReady(),
					s.require(s.shouldReplicate(t), "%s is out of service with type %s", t.Alias, shownType(t.Type)))
			},
			preconditionText: primaryReadyText + ", and this tablet should replicate from it",
		},
		{
			code: ReplicaDiverged, scope: TabletScope,
			description: "replication stopped because the replica's rows or GTID history conflict with the primary's",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t),
					fact.Or(fact.And(s.receiver(t, "No"), s.receiverFails(t, flavor.Diverged)),
						fact.And(s.applier(t, "No"), s.applierFails(t, flavor.Diverged))))
			},
			advice: "if an errant transaction is the cause, the recovery for errant_transactions repairs it; " +
				"otherwise investigate, then reclone the replica with \"pelorus tablet clone\"",
			blocks: []Code{ReplicaNeedsClone, ReplicaStopped, ReplicaTransientError},
		},
		{
			code: ReplicaNeedsClone, scope: TabletScope,
			description: "the primary has purged binlogs that the replica needs",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t), s.receiver(t, "No"), s.receiverFails(t, flavor.Purged))
			},
			action: Clone, after: longGracePeriod, precondition: (*analyzer).canReplicate,
			preconditionText: canReplicateText,
		},
	}
}

// replicationRules returns the rules for a replica's replication settings and threads.
func replicationRules() []rule {
	primaryReady := func(s *analyzer, _ *evidence.Tablet) fact.Truth { return s.primaryReady() }
	return []rule{
		{
			code: ReplicationNotSet, scope: TabletScope, description: "replication is not configured",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t), s.responding(t), s.configured(t).Not())
			},
			action: SetSource, after: gracePeriod, precondition: (*analyzer).canReplicate,
			preconditionText: canReplicateText,
		},
		{
			code: ReplicaWrongSource, scope: TabletScope, description: "the replica's source is not the primary",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				r, p := t.Status.Replication, s.primary
				same := fact.And(
					fact.Equal(use(s, t.Alias, "replication.source_host", r.SourceHost),
						use(s, p.Alias, "host", p.Host)),
					fact.Equal(use(s, t.Alias, "replication.source_port", r.SourcePort),
						use(s, p.Alias, "port", p.Port)))
				return fact.And(s.shouldReplicate(t), s.responding(t), s.configured(t), same.Not())
			},
			action: SetSource, after: gracePeriod, precondition: (*analyzer).canReplicate,
			preconditionText: canReplicateText,
		},
		{
			code: ReplicaStopped, scope: TabletScope, description: "replication is stopped without an error",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t), s.configured(t),
					// A receiver that a reparent has stopped must stay stopped, or it could
					// acknowledge commits of the old primary.
					fact.Holds(use(s, t.Alias, "replication.kept_stopped", t.Status.Replication.KeptStopped)).Not(),
					fact.Or(fact.And(s.receiver(t, "No"), s.receiverFails(t, flavor.NoFailure)),
						fact.And(s.applier(t, "No"), s.applierFails(t, flavor.NoFailure))))
			},
			action: StartReplication, after: gracePeriod, precondition: primaryReady,
			preconditionText: primaryReadyText,
		},
		{
			code: ReplicaTransientError, scope: TabletScope,
			description: "replication stopped with a transient error, such as a lock wait timeout",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t),
					fact.Or(fact.And(s.receiver(t, "No"), s.receiverFails(t, flavor.Transient)),
						fact.And(s.applier(t, "No"), s.applierFails(t, flavor.Transient))))
			},
			action: StartReplication, after: gracePeriod, precondition: primaryReady,
			preconditionText: primaryReadyText,
		},
		{
			code: ReplicaFailing, scope: TabletScope,
			description: "replication stopped with an error that a retry cannot fix",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t),
					fact.Or(fact.And(s.receiver(t, "No"), s.receiverFails(t, flavor.OtherFailure)),
						fact.And(s.applier(t, "No"), s.applierFails(t, flavor.OtherFailure))))
			},
			advice: "check last_io_error and last_sql_error in \"pelorus tablet status\"",
		},
		{
			code: ReplicaConnectionDenied, scope: TabletScope,
			description: "the primary rejects the replica's connection",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t), s.receiver(t, "Yes").Not(), s.receiverFails(t, flavor.Denied))
			},
			advice: "see last_io_error, and check the replication account, its password and the connection limit",
		},
		{
			code: ReplicaNotConnected, scope: TabletScope,
			description: "the replica has lost its connection to the primary, which is still running",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t), s.replicatesFromPrimary(t), s.lostSource(t),
					s.responding(s.primary))
			},
			advice: "the network between them is partitioned, possibly in one direction only; replication resumes " +
				"automatically when the network recovers",
		},
	}
}

// replicaServerRules returns the rules for a replica's semi-sync settings, lag and availability.
func replicaServerRules() []rule {
	primaryReady := func(s *analyzer, _ *evidence.Tablet) fact.Truth { return s.primaryReady() }
	return []rule{
		{
			code: ReplicaSemiSyncOff, scope: TabletScope,
			description: "the replica should send semi-sync ACKs but does not",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				ss, p := t.Status.SemiSync, s.primary
				idle := fact.And(fact.Holds(use(s, t.Alias, "semi_sync.replica_active", ss.ReplicaActive)).Not(),
					// The replica can be active only if semi-sync is enabled on the primary.
					fact.Holds(use(s, p.Alias, "semi_sync.source_enabled", p.Status.SemiSync.SourceEnabled)))
				return fact.And(s.hasPrimary(), s.acker(t), s.semiSync(), s.replicatesFromPrimary(t),
					// An unfit replica withholds its ACKs on purpose.
					s.receiver(t, "Yes"), s.withholdsAcks(t).Not(),
					fact.Or(fact.Holds(use(s, t.Alias, "semi_sync.replica_enabled", ss.ReplicaEnabled)).Not(), idle))
			},
			action: SetSemiSync, after: gracePeriod, precondition: primaryReady, preconditionText: primaryReadyText,
		},
		{
			code: ReplicaSemiSyncOn, scope: TabletScope,
			description: "the replica sends semi-sync ACKs, but the durability policy excludes it",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.isPrimary(t).Not(), s.acker(t).Not(),
					fact.Holds(use(s, t.Alias, "semi_sync.replica_enabled", t.Status.SemiSync.ReplicaEnabled)))
			},
			action: SetSemiSync, after: gracePeriod, precondition: primaryReady, preconditionText: primaryReadyText,
		},
		{
			code: ReplicaBlocked, scope: TabletScope, description: "another session's lock blocks replication",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				// Brief waits are normal. The agent names a session only after a second.
				named := fact.EqualTo(use(s, t.Alias, "replication.blocked_by", t.Status.Replication.BlockedBy),
					"").Not()
				return fact.And(s.responding(t), s.configured(t), s.applierBlocked(t), fact.Or(named, s.farBehind(t)))
			},
			cause: func(t *evidence.Tablet) string {
				return cmp.Or(t.Status.Replication.BlockedBy.OrElse(""), "see SHOW PROCESSLIST on its server")
			},
			advice: "the agent ends the session after --max-applier-wait, or at once in a reparent; to resume " +
				"sooner, run KILL with the connection ID on that server",
		},
		{
			code: ReplicaLagging, scope: TabletScope, description: "the replica lags far behind the primary",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.shouldReplicate(t), s.responding(t), s.farBehind(t), s.applierBlocked(t).Not())
			},
			advice: "unless the delay is intentional, the replica either catches up by itself or lacks the capacity " +
				"for the primary's write load",
			detail: (*analyzer).delayed, detailText: "it is delayed on purpose (SOURCE_DELAY)",
		},
		{
			code: ReplicaDataDamaged, scope: TabletScope,
			description: "the replica's server keeps exiting because its data is damaged",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.isPrimary(t).Not(), s.responding(t).Not(),
					fact.Holds(use(s, t.Alias, "server.data_damaged", t.Status.Server.DataDamaged)))
			},
			action: Clone, after: gracePeriod,
			// Until a primary has begun the term, this server may have the only copy of an
			// acknowledged transaction.
			precondition: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.primaryReady(),
					s.require(s.shouldReplicate(t), "%s is out of service with type %s", t.Alias, shownType(t.Type)))
			},
			preconditionText: primaryReadyText + ", and this tablet should replicate from it",
		},
		{
			code: ReplicaServerDown, scope: TabletScope, description: "the replica's server does not respond",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.isPrimary(t).Not(), s.responding(t).Not())
			},
			advice: "the agent restarts the server; check last_error in \"pelorus tablet status\"" + failoverWarning,
			detail: (*analyzer).diskUnwritable, detailText: diskUnwritableText,
		},
	}
}

// farBehind reports whether t lags by more than evidence.MaxLag.
func (s *analyzer) farBehind(t *evidence.Tablet) fact.Truth {
	return fact.Or(fact.Above(use(s, t.Alias, "lag.heartbeat_lag", t.Status.HeartbeatLag), evidence.MaxLag),
		fact.Above(use(s, t.Alias, "lag.seconds_behind", t.Status.SecondsBehind), uint64(evidence.MaxLag/time.Second)))
}

// applierBlocked reports whether an applier of t waits for a lock.
func (s *analyzer) applierBlocked(t *evidence.Tablet) fact.Truth {
	return fact.Holds(use(s, t.Alias, "replication.applier_blocked", t.Status.Replication.ApplierBlocked))
}

// agentAndDiskRules returns the rules for the agent and the disk of any tablet.
func agentAndDiskRules() []rule {
	return []rule{
		{
			code: TabletAgentGone, scope: TabletScope, description: "the tablet's agent is unreachable",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.isPrimary(t).Not(), s.agent(t, evidence.Refused, evidence.Silent))
			},
			advice: "restart the agent, which does not interrupt the server" + failoverWarning,
		},
		{
			code: ObserversDisagree, scope: TabletScope,
			description: "the tablet's agent is reachable from some observers but not from others",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.And(s.agentSeen(t, evidence.Reachable), s.agentSeen(t, evidence.Refused, evidence.Silent))
			},
			advice: "the network between the tablet and some observers is partitioned, possibly in one direction " +
				"only; this alone does not mark a tablet as failed",
		},
		{
			code: DiskLow, scope: TabletScope,
			description: "the disk is nearly full: free space is below both 10% and 10 GiB, or below 2%",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.Both(use(s, t.Alias, "server.disk_free_bytes", t.Status.Server.DiskFreeBytes),
					use(s, t.Alias, "server.disk_total_bytes", t.Status.Server.DiskTotalBytes),
					LowOnDisk)
			},
			advice: "free up disk space, because a server with a full disk stops committing",
		},
	}
}

// versionRules returns the rules for unsupported or incompatible versions.
func versionRules() []rule {
	return []rule{
		{
			code: UnsupportedVersion, scope: TabletScope, description: "the server version is not supported",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.Is(use(s, t.Alias, "server.version", t.Status.Server.Version), func(v string) bool {
					_, _, err := flavor.Detect(v)
					return err != nil
				})
			},
			advice: "upgrade the server",
		},
		{
			code: ReplicaVersionTooOld, scope: TabletScope,
			description: "the replica runs an older server version than the primary, so replication may fail",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				use(s, t.Alias, "server.version", t.Status.Server.Version)
				use(s, s.primary.Alias, "server.version", s.primary.Status.Server.Version)
				s.traceFlavor(t)
				s.traceFlavor(s.primary)
				return fact.And(s.shouldReplicate(t),
					fact.Both(t.Version(), s.primary.Version(), func(mine, theirs *flavor.Flavor) bool {
						return !mine.CanReplicateFrom(theirs)
					}))
			},
			advice: "upgrade the replica, or promote a server of the oldest version with \"pelorus reparent planned\"",
		},
		{
			code: AgentVersionUnsupported, scope: TabletScope,
			description: "the agent and this control node are more than two releases apart",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				ours, ok := parseRelease(s.snapshot.Release)
				if !ok {
					return fact.Unknown
				}
				return fact.Is(use(s, t.Alias, "agent_version", t.Status.AgentVersion), func(v string) bool {
					theirs, ok := parseRelease(v)
					otherMajor := theirs[0] != ours[0]
					minorTooFar := theirs[1] > ours[1]+2 || theirs[1]+2 < ours[1]
					return ok && (otherMajor || minorTooFar)
				})
			},
			advice: "upgrade the older component one release at a time",
		},
	}
}

// timingRules returns the rules for clock skew, the lease and host pauses.
func timingRules() []rule {
	return []rule{
		{
			code: ClockSkew, scope: TabletScope, description: "the tablet's clock differs from this control node's",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.Both(use(s, t.Alias, "taken_at", t.Status.TakenAt), t.ReceivedAt, ClockSkewed)
			},
			advice: "synchronize the clocks; skew can expire binlogs early, and makes replicas appear to lag",
		},
		{
			code:        LeaseAnomaly,
			description: "the primary lease is held by a tablet other than the primary in the shard record",
			when: func(s *analyzer, _ *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.primaryHoldsLease().Not(),
					fact.Is(use(s, shard, "lease", s.snapshot.Lease), func(l evidence.Lease) bool {
						return l.Holder != ""
					}))
			},
			advice: "this occurs briefly during a reparent; if it persists, the recovery for stale_primary fences " +
				"the lease holder",
		},
		{
			code: HostPaused, scope: TabletScope,
			description: "the tablet's host or agent was paused within the last minute",
			when: func(s *analyzer, t *evidence.Tablet) fact.Truth {
				return fact.Above(use(s, t.Alias, "host.paused_for", t.Status.PausedFor), hostPauseThreshold)
			},
			advice: "find out what suspends this host; a primary that is paused for the duration of its lease " +
				"is replaced",
		},
	}
}

// parseRelease parses MAJOR.MINOR.PATCH.
func parseRelease(text string) (out [3]int, ok bool) {
	parts := strings.Split(text, ".")
	if len(parts) != len(out) {
		return out, false
	}
	for i, p := range parts {
		n, err := strconv.Atoi(p)
		if err != nil || n < 0 {
			return out, false
		}
		out[i] = n
	}
	return out, true
}
