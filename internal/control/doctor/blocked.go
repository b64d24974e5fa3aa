package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
)

// endedSessionNotice is how long a session that an agent has ended is still reported. Its owner may
// come to ask why.
const endedSessionNotice = 10 * time.Minute

// CheckBlockedAppliers reports the sessions that block a shard's appliers as one finding, which
// replaces the findings about their effects. It must follow the other checks of the shard and its
// tablets.
func (f *Findings) CheckBlockedAppliers(shard *controlv1.ShardStatus) {
	scope := shard.GetKeyspace() + "/" + shard.GetName()
	var live, blocked, causes, ended []string
	noAcks := false
	for _, t := range shard.GetTablets() {
		alias, status := t.GetTablet().GetAlias(), t.GetStatus()
		if t.GetStale() || !status.GetServer().GetResponding() {
			continue
		}
		live = append(live, alias)
		if semi := status.GetSemiSync(); alias == shard.GetShard().GetPrimary() && semi.GetSourceEnabled() {
			noAcks = semi.Clients != nil && semi.GetClients() == 0
		}
		r := status.GetReplication()
		if r.GetBlockedBy() != "" {
			blocked = append(blocked, alias)
			causes = append(causes, alias+": "+r.GetBlockedBy())
		}
		age := status.GetTakenAt().AsTime().Sub(r.GetLastEndedAt().AsTime())
		if r.GetLastEnded() != "" && age < endedSessionNotice {
			ended = append(ended, fmt.Sprintf("%s ended %s, %v ago", alias, r.GetLastEnded(), age.Round(time.Second)))
		}
	}
	const prevent = "keep transactions and queries on replicas short, or raise --max-applier-wait on a tablet " +
		"that serves long reads"
	if len(blocked) == 0 {
		if len(ended) > 0 {
			f.Add(Info, "blocking_session_ended", scope, strings.Join(ended, "; "), prevent)
		}
		return
	}

	// A new primary must apply its relay log, and a MariaDB replica must do so to change its
	// source.
	explainsOutage := noAcks || slices.Contains(blocked, shard.GetShard().GetPrimary())
	down := shard.GetHealth() == controlv1.Health_HEALTH_DOWN && explainsOutage
	effects := []analysis.Code{
		"tablet_degraded", analysis.ReplicaBlocked, analysis.ReplicaLagging, analysis.ReplicaWrongSource,
	}
	severity, message, affected := Warning, "replication is blocked: ", blocked
	if down {
		severity = Failure
		message = "the shard takes no writes because replication is blocked: "
		affected = append(live, scope)
		effects = append(effects, "shard_down", "tablet_down", analysis.PrimaryFenced, analysis.PrimaryReadOnly,
			analysis.PrimaryHasSource, analysis.PrimarySemiSyncOff, analysis.PrimarySemiSyncStarved,
			analysis.TypeMismatch, analysis.ReplicationNotSet, analysis.ReplicaStopped, analysis.ReplicaNotConnected,
			analysis.ReplicaSemiSyncOff, analysis.ReplicaSemiSyncOn)
	}
	f.List = slices.DeleteFunc(f.List, func(c *controlv1.Finding) bool {
		return slices.Contains(affected, c.GetScope()) && slices.Contains(effects, analysis.Code(c.GetCode()))
	})
	f.Add(severity, string(analysis.ReplicaBlocked), scope, message+strings.Join(causes, "; "),
		"to resume at once, run KILL with the connection ID on that tablet's server; "+prevent)
}
