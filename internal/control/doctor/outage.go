package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// Advice describes the state of a down shard's recovery and the operator's choices. findings must
// be in priority order.
func Advice(
	shard *controlv1.ShardStatus, outage evidence.Outage, findings []decision.Decided, history recovery.History,
) string {
	return strings.TrimSpace(recoveryState(shard, outage, findings, history) + " " + choices(shard, outage))
}

func choices(shard *controlv1.ShardStatus, outage evidence.Outage) string {
	name, primary := shard.GetKeyspace()+"/"+shard.GetName(), shard.GetShard().GetPrimary()
	failover := fmt.Sprintf("run \"pelorus reparent emergency %s\"; if that is refused, --force fails over anyway "+
		"but can lose acknowledged commits.", name)
	if len(shard.GetTablets()) == 1 {
		failover = "restart its server. The shard has no replica to fail over to."
	}
	switch outage {
	case evidence.Uninitialized:
		return fmt.Sprintf("Elect the first primary with \"pelorus shard init %s\".", name)
	case evidence.DiskFailed:
		return fmt.Sprintf("Free up or repair the disk of %s, or %s", primary, failover)
	case evidence.NoAcks:
		return "Writes resume when one replica acknowledges them: restart, repair or add a replica."
	case evidence.Suspended:
		return "Writes resume automatically when one replica has been cloned, or when another replica returns."
	case evidence.CommitsBlocked:
		return fmt.Sprintf("Find the session that holds a global or backup lock on %s with SHOW PROCESSLIST and end "+
			"it, or %s", primary, failover)
	case evidence.Promoting:
		return fmt.Sprintf("Wait for %s to apply its relay log; it may have the only copy of some commits.", primary)
	case evidence.NotWritable:
		return fmt.Sprintf("The agent of %s enables writes once the cause is resolved. Otherwise, %s",
			primary, failover)
	}
	missing := []string{primary}
	for _, t := range shard.GetTablets() {
		gone := t.GetStale() || t.GetUnreachable() != "" || t.GetHealth() == controlv1.Health_HEALTH_DOWN
		if alias := t.GetTablet().GetAlias(); gone && alias != primary {
			missing = append(missing, alias)
		}
	}
	return fmt.Sprintf("Bring back %s, or %s", strings.Join(missing, " or "), failover)
}

// recoveryState describes the recovery that would end the outage. It returns "" if there is none.
func recoveryState(
	shard *controlv1.ShardStatus, outage evidence.Outage, findings []decision.Decided, history recovery.History,
) string {
	needsReplica := outage == evidence.NoAcks || outage == evidence.Suspended
	for _, t := range shard.GetTablets() {
		c := t.GetStatus().GetClone()
		if needsReplica && !t.GetStale() && c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_RECEIVING {
			return fmt.Sprintf("Tablet %s is being cloned (%s copied).", t.GetTablet().GetAlias(),
				humanize.IBytes(c.GetBytes()))
		}
	}
	if id, known := history.Running.Get(); known && id != "" {
		return "Recovery " + id + " is running."
	}
	relevant := slices.DeleteFunc(slices.Clone(findings), func(d decision.Decided) bool {
		cannotEndOutage := d.Action == analysis.NoRecovery || d.Action == analysis.DetachPrimary
		unneededTablet := d.Scope == analysis.TabletScope && !needsReplica
		unconfirmed := d.Status == analysis.Unknown && d.Decision.BlockedBy != recovery.ByMissingFacts
		return cannotEndOutage || unneededTablet || unconfirmed
	})
	if len(relevant) == 0 {
		return ""
	}
	d := relevant[max(0,
		slices.IndexFunc(relevant, func(d decision.Decided) bool { return d.Status == analysis.Repair }))]
	action := "Automatic failover"
	if d.Action != analysis.EmergencyReparent {
		action = fmt.Sprintf("Automatic %s of %s", d.Action, d.Tablet)
	}
	if d.Decision.Run {
		return action + " is starting."
	}
	if failure := lastFailure(history, d, shard.GetShard().GetTerm()); failure != "" {
		return fmt.Sprintf("%s failed: %s. It is on hold: %s.", action, failure, blockedReason(d))
	}
	return fmt.Sprintf("%s has not started: %s.", action, blockedReason(d))
}

// blockedReason returns why a recovery does not start. It names the tablets that lack facts rather
// than each fact.
func blockedReason(d decision.Decided) string {
	if d.Status != analysis.Unknown && !d.Undetermined || len(d.UnknownFacts()) == 0 {
		return d.Decision.Reason
	}
	var subjects []string
	for _, u := range d.UnknownFacts() {
		if u.Subject == "shard" {
			u.Subject = "the topology"
		}
		subjects = append(subjects, u.Subject)
	}
	if d.Action == analysis.EmergencyReparent { // a failed primary is not expected to report
		if subjects = slices.DeleteFunc(subjects, func(s string) bool { return s == d.Tablet }); len(subjects) == 0 {
			return "the failure of the primary is not confirmed yet"
		}
	}
	slices.Sort(subjects)
	return "it cannot be shown to be safe without a report from " + strings.Join(slices.Compact(subjects), ", ")
}

// lastFailure returns the error of the latest attempt at d's recovery in this term, if it failed.
func lastFailure(history recovery.History, d decision.Decided, term uint64) string {
	past, known := history.Past.Get()
	if !known {
		return ""
	}
	var last recovery.Attempt
	for _, p := range past {
		sameRecovery := p.Action == d.Action && p.Tablet == d.Tablet && p.Term == term
		if sameRecovery && p.Order >= last.Order {
			last = p
		}
	}
	// An attempt that ended before this finding arose matters only if it blocks the recovery.
	blocks := d.Decision.BlockedBy == recovery.ByFailure || d.Decision.BlockedBy == recovery.ByCooldown
	if last.Outcome != recovery.Failed || !blocks && last.ObservedEnd.Before(d.Since) {
		return ""
	}
	return strings.TrimSuffix(last.Error, ".")
}

// Degradations lists the findings that keep a shard from being ok. They cover what no single
// tablet's report shows, such as errant transactions or a wrong source.
func Degradations(findings []decision.Decided) []string {
	var out []string
	for _, d := range findings {
		if d.Status != analysis.Unknown && (d.Action != analysis.NoRecovery || d.Code == analysis.ReplicaNotConnected) {
			out = append(out, d.Tablet+": "+d.Description)
		}
	}
	return out
}
