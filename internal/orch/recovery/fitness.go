package recovery

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// unfitness is a known reason not to promote a replica without force. The zero value means fit. A
// replica whose agent does not report fitness counts as fit.
type unfitness struct{ cause, remedy string }

func (u unfitness) known() bool { return u.cause != "" }

func (u unfitness) String() string {
	return fmt.Sprintf("%s; %s, or promote it anyway with --force", u.cause, u.remedy)
}

// refusal returns the error for an attempt to promote the tablet, or nil if it is fit.
func (u unfitness) refusal(alias string) error {
	if !u.known() {
		return nil
	}
	return errcode.Refused("%s cannot become primary: %s", alias, u)
}

// forcedNotes returns the plan's note about promoting the tablet anyway, or nil if it is fit.
func (u unfitness) forcedNotes(alias string) []string {
	if !u.known() {
		return nil
	}
	return []string{fmt.Sprintf("forced although %s is unfit: %s", alias, u.cause)}
}

// diverged returns why the tablet's data may differ. latest overrides its status unless it is nil.
func (t Tablet) diverged(latest *tabletv1.FitnessStatus) unfitness {
	f := cmp.Or(latest, t.Status.GetFitness())
	why := evidence.DivergenceReason(f.GetSettings(), f.GetDivergence())
	if why == "" {
		return unfitness{}
	}
	return unfitness{
		"its data may differ because " + why,
		fmt.Sprintf("remove the cause and run \"pelorus tablet clone %s\" or \"pelorus verify\"", t.Record.GetAlias()),
	}
}

func (t Tablet) delayed() unfitness {
	if t.delay() == 0 {
		return unfitness{}
	}
	return unfitness{fmt.Sprintf("it has a configured delay of %s", t.delay()), "set its SOURCE_DELAY to 0"}
}

// unfit returns a reason not to promote the tablet that catching up does not remove.
func (t Tablet) unfit() unfitness { return cmp.Or(t.diverged(nil), t.delayed()) }

// CheckFit returns an error if a tablet is known to be delayed or to have data that may differ.
func CheckFit(s Shard, alias string) error { return s.Tablets[alias].unfit().refusal(alias) }

// lagging returns a reason if a replica is far behind its running primary. Both measures must
// agree, because clock skew and a primary without heartbeats inflate the heartbeat lag.
func (t Tablet) lagging() unfitness {
	lag := min(t.Status.GetLag().GetHeartbeatLag().AsDuration(),
		time.Duration(t.Status.GetLag().GetSecondsBehind())*time.Second)
	if lag <= maxCandidateLag {
		return unfitness{}
	}
	return unfitness{fmt.Sprintf("it is %s behind", lag.Round(time.Second)), "wait for it to catch up"}
}

// unfit returns the reason not to promote a responding replica in a failover. An applier backlog is
// no reason, because the candidate applies its relay log before it accepts writes.
func (c *selection) unfit(alias string) unfitness {
	t := c.shard.Tablets[alias]
	if u := t.diverged(c.evidence.Stopped[alias].Fitness); u.known() {
		return u
	}
	// A delayed replica that has applied its whole relay log has nothing left to delay.
	if u := t.delayed(); u.known() && covers(c.applied[alias], c.all[alias]) != fact.True {
		return u
	}
	r := t.Status.GetReplication()
	// Such an error, like a duplicate key, shows that the replica's data already differs.
	if f := flavor.ApplierFailure(r.GetLastSqlErrno()); r.GetApplier() == "No" && f == flavor.Diverged {
		return unfitness{
			fmt.Sprintf("its applier stopped with error %d", r.GetLastSqlErrno()),
			fmt.Sprintf("run \"pelorus tablet clone %s\"", alias),
		}
	}
	return unfitness{}
}

// dropUnfit excludes unfit candidates. With force, it keeps the requested one, or all of them if no
// fit candidate remains.
func (c *selection) dropUnfit(requested string, force bool) {
	candidates := slices.DeleteFunc(c.responders(), func(alias string) bool { return c.excluded[alias] != "" })
	// Excluding all of them would leave a forced failover without a candidate.
	if force && !slices.ContainsFunc(candidates, func(alias string) bool { return !c.unfit(alias).known() }) {
		return
	}
	for _, alias := range candidates {
		if u := c.unfit(alias); u.known() && (!force || alias != requested) {
			c.excluded[alias] = u.String()
			c.notes = append(c.notes, alias+" was excluded: "+u.cause)
		}
	}
}

// checkUnfitAhead handles an unfit replica that has received transactions that best lacks. They
// cannot be fetched from it, so the failover proceeds only if it has acknowledged none of them.
func (c *selection) checkUnfitAhead(best, alias string, force bool) error {
	problem := fmt.Sprintf("%s lacks transactions that %s has received but cannot supply (%s)",
		best, alias, c.unfit(alias).cause)
	acknowledged := c.shard.Tablets[alias].position(c.evidence.Stopped[alias].Acknowledged)
	switch {
	case !c.received[alias].Empty() && covers(c.all[best], c.received[alias]) == fact.True:
		// The rest did not come from the primary.
	case !c.acknowledges(alias) || covers(c.all[best], acknowledged) == fact.True:
		c.notes = append(c.notes, problem+"; it has acknowledged none of them")
	case force:
		c.notes = append(c.notes, "forced although "+problem)
	default:
		return errcode.Refused("%s, and they may have been acknowledged; bring back "+
			"%s, lose them with --force, or promote the unfit tablet with --force --new-primary %s",
			problem, c.shard.Record.GetPrimary(), alias)
	}
	return nil
}

// checkRecent verifies that best is not far out of date. Without semi-sync a failover may lose the
// last transactions, but not those of a long replication outage.
func (c *selection) checkRecent(best string, force bool) error {
	s, old := c.shard, c.shard.Record.GetPrimary()
	settled := s.Tablets[best].position(c.evidence.Settled)
	// Under semi-sync, checkEvidence gives a stronger guarantee. An unknown sample passes, or a
	// control node that has just started could never fail over.
	if durability.SemiSync(s.Keyspace, s.records(), old) || covers(c.all[best], settled) != fact.False {
		return nil
	}
	u := unfitness{
		fmt.Sprintf("it lacks more than %s of the writes on %s", evidence.MaxLag, old), "bring back " + old,
	}
	if !force {
		return u.refusal(best)
	}
	c.notes = append(c.notes, u.forcedNotes(best)...)
	return nil
}

// foreignGTIDs returns the transactions in rest that a MySQL replica got from outside the shard,
// for example through another channel. Their origin is unknown to a replica that has the current
// term's first transaction and transactions of its current source.
func (c *selection) foreignGTIDs(alias string, rest gtid.Position) string {
	for _, other := range c.responders() {
		t := c.shard.Tablets[other]
		if other == alias || c.shard.reachedCurrentTerm(t) != fact.True {
			continue
		}
		if theirs, ok := c.all[other].Set(); ok {
			source := t.Status.GetReplication().GetSourceUuid()
			if slices.ContainsFunc(theirs.SIDs(), func(id gtid.SID) bool { return id.HasUUID(source) }) {
				return foreignOfSet(rest, theirs)
			}
		}
	}
	return ""
}

// foreignOfSet formats the part of rest whose server UUIDs do not occur in known.
func foreignOfSet(rest gtid.Position, known gtid.Set) string {
	set, _ := rest.Set()
	var out []string
	for _, id := range set.SIDs() {
		if !slices.ContainsFunc(known.SIDs(), func(k gtid.SID) bool { return k.UUID == id.UUID }) {
			out = append(out, ownOfSet(set, gtid.SID{UUID: id.UUID}.String()))
		}
	}
	return strings.Join(slices.Compact(out), ",")
}

// fitStatement reports whether a tablet is known to be fit for a failover. A delayed replica
// becomes fit when it has applied its relay log.
func fitStatement(t *evidence.Tablet) fact.Truth {
	r, f := t.Status.Replication, t.Status.Fitness
	return fact.And(fact.EqualTo(f.Settings, ""), fact.EqualTo(f.Divergence, ""),
		fact.Or(fact.EqualTo(r.Delay, 0), fact.Equal(r.Received, r.Applied)))
}
