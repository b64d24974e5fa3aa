package analysis

import (
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// stalledPrimaryRules returns the rules for a primary that is running but makes no progress.
func stalledPrimaryRules() []rule {
	return []rule{
		{
			code: PrimaryHung, description: "the primary's server is hung: it answers nothing and makes no progress",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				return fact.And(s.hasPrimary(), s.responding(p).Not(), s.stalled(p, tabletv1.Stall_STALL_HUNG))
			},
			action: EmergencyReparent, blocks: deferredByFailover(),
			precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				// An agent that sees the process cannot be misled by the network, so one witness is
				// enough.
				managed := fact.Holds(use(s, p.Alias, "server.running", p.Status.Server.Running))
				return s.requireWitnesses(fact.Or(fact.And(managed, s.anyAcker(s.missesPrimary)),
					s.everyAcker(s.missesPrimary), s.majorityOfAckers(s.lostSource)))
			},
			preconditionText: "a promotable replica gets no response from the primary either (a majority, for an " +
				"adopted server)",
		},
		{
			code: PrimaryDiskStalled,
			description: "the primary's disk is stalled: commits are blocked, and either the agent's test writes are " +
				"blocked too or the disk is full",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				sv := p.Status.Server
				commit := use(s, p.Alias, "server.commit_blocked_for", sv.CommitBlockedFor)
				disk := use(s, p.Alias, "server.disk_blocked_for", sv.DiskBlockedFor)
				return fact.Or(
					fact.And(fact.Above(disk, MaxHealthyCommitTime), s.stalled(p, tabletv1.Stall_STALL_DISK)),
					fact.And(s.hasPrimary(), s.diskFull(p), fact.Above(commit, fullDiskStallThreshold)))
			},
			action: EmergencyReparent,
			precondition: func(s *analyzer, _ *evidence.Tablet) fact.Truth {
				return s.requireDisk(s.anyAcker(s.hasHealthyDisk))
			},
			preconditionText: "at least one replica has a healthy disk",
		},
		{
			code: PrimaryCommitStalled,
			description: "the primary's commits make no progress, although they wait for neither a lock nor a " +
				"semi-sync ACK",
			when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
				commit := use(s, p.Alias, "server.commit_blocked_for", p.Status.Server.CommitBlockedFor)
				return fact.And(fact.Above(commit, MaxHealthyCommitTime), s.stalled(p, tabletv1.Stall_STALL_COMMIT))
			},
			action: EmergencyReparent,
			precondition: func(s *analyzer, _ *evidence.Tablet) fact.Truth {
				return s.requireOfReplicas(s.anyAcker(s.responding), "no promotable replica responds", s.receiverState)
			},
			preconditionText: "a promotable replica responds",
		},
	}
}

// stalled reports whether the watchdog of t's agent has reached the given verdict.
func (s *analyzer) stalled(t *evidence.Tablet, verdict tabletv1.Stall) fact.Truth {
	return fact.EqualTo(use(s, t.Alias, "server.stall", t.Status.Server.Stall), verdict)
}

// anyAcker reports whether the predicate holds for a tablet that may send semi-sync ACKs,
// regardless of its source.
func (s *analyzer) anyAcker(holds func(*evidence.Tablet) fact.Truth) fact.Truth {
	out := fact.False
	for _, t := range s.snapshot.Tablets {
		if t != s.primary {
			out = fact.Or(out, fact.And(s.mayAck(t), holds(t)))
		}
	}
	return out
}

// missesPrimary reports whether t is up and gets no response from the primary's server. During a
// reparent its receiver may be stopped or point elsewhere. Its agent's probe counts in that case.
func (s *analyzer) missesPrimary(t *evidence.Tablet) fact.Truth {
	attached := s.replicatesFromPrimary(t)
	return fact.And(s.responding(t), fact.Or(fact.And(attached, s.lostSource(t)),
		fact.And(fact.And(attached, s.connected(t)).Not(), s.cannotReachPrimary(t))))
}
