package analysis

import (
	"slices"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

const (
	// returnDelay is how long a replica in a primary cell must have been healthy before the primary
	// moves back to it. A cell that has just become reachable often fails again.
	returnDelay = 30 * time.Second
	// maxReturnLag is the lag up to which a replica counts as healthy for that purpose. It leaves
	// room for the clock skew that ClockSkewed tolerates.
	maxReturnLag = 10 * time.Second
)

// cellRules returns the rules for the keyspace's primary cells. They follow the repairs of
// replicas, because the shard serves meanwhile.
func cellRules() []rule {
	return []rule{{
		code: PrimaryMisplaced, description: "the primary is outside the keyspace's primary cells",
		when: func(s *analyzer, p *evidence.Tablet) fact.Truth {
			isRestricted := fact.Is(s.primaryCells(), func(cells []string) bool { return len(cells) > 0 })
			return fact.And(s.hasPrimary(), isRestricted, s.inPrimaryCell(p).Not())
		},
		action: PlannedReparent, after: returnDelay,
		precondition: func(s *analyzer, p *evidence.Tablet) fact.Truth {
			return fact.And(s.primaryReady(), s.agentIsCurrentPrimary(p),
				s.require(s.anyAcker(s.canTakePrimaryBack), "no healthy replica in the cells %v can be promoted",
					shown(s.snapshot.PrimaryCells)))
		},
		preconditionText: "the primary has started its term, and a promotable replica in a primary cell is healthy " +
			"and has caught up",
	}}
}

func (s *analyzer) primaryCells() fact.Fact[[]string] {
	return use(s, shard, "primary cells", s.snapshot.PrimaryCells)
}

// inPrimaryCell reports whether the keyspace lists the cell of t as a primary cell.
func (s *analyzer) inPrimaryCell(t *evidence.Tablet) fact.Truth {
	return fact.Both(s.primaryCells(), use(s, t.Alias, "cell", t.Cell), slices.Contains[[]string])
}

// canTakePrimaryBack reports whether t is in a primary cell and could stay the primary. The
// reparent is not urgent, so every fact must be known to be good.
func (s *analyzer) canTakePrimaryBack(t *evidence.Tablet) fact.Truth {
	isVacating := fact.Is(use(s, shard, "vacating tablets", s.snapshot.VacatingTablets), func(list []string) bool {
		return slices.Contains(list, t.Alias)
	})
	isForbidden := fact.EqualTo(use(s, t.Alias, "promotion", t.Promotion), topov1.Promotion_PROMOTION_MUST_NOT)
	isAllowed := fact.And(s.inPrimaryCell(t), isVacating.Not(), isForbidden.Not())

	replicates := fact.And(s.promotable(t), s.replicatesFromPrimary(t), s.applier(t, "Yes"), s.delayed(t).Not(),
		fact.AtMost(use(s, t.Alias, "lag.heartbeat_lag", t.Status.HeartbeatLag), maxReturnLag))
	hasSameData := fact.And(fact.EqualTo(s.errant(t), ""),
		fact.EqualTo(use(s, t.Alias, "fitness.settings", t.Status.Fitness.Settings), ""),
		fact.EqualTo(use(s, t.Alias, "fitness.divergence", t.Status.Fitness.Divergence), ""))
	// During a server upgrade, the rollout decides when the primary changes.
	use(s, t.Alias, "server.version", t.Status.Server.Version)
	use(s, s.primary.Alias, "server.version", s.primary.Status.Server.Version)
	hasSameSeries := fact.Both(t.Version(), s.primary.Version(), func(mine, theirs *flavor.Flavor) bool {
		return mine.CanReplicateFrom(theirs) && theirs.CanReplicateFrom(mine)
	})
	// An agent that was cut off must have reached the topology again, where it will need a lease.
	hasCurrentRecord := fact.Equal(use(s, t.Alias, "primary_alias", t.Status.PrimaryAlias), s.snapshot.Primary)
	return fact.And(isAllowed, replicates, hasSameData, hasSameSeries, hasCurrentRecord, s.hasHealthyDisk(t))
}
