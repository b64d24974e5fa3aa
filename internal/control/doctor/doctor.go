// Package doctor implements the checks of `pelorus doctor`. It examines the status of keyspaces,
// shards and tablets and reports each problem with a severity and a suggested fix. It also reports
// version skew, the next upgrade steps, and the analyses that lack facts from some agents.
//
// The package does no I/O and is purely advisory. It does not influence the orchestrator and only
// relays the orchestrator's decisions.
package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// Findings collects the results of the checks.
type Findings struct {
	List []*controlv1.Finding
}

// Add adds a finding. scope names the affected object, and hint tells the operator what to do.
func (f *Findings) Add(severity controlv1.Severity, code, scope, message, hint string) {
	f.List = append(f.List, &controlv1.Finding{
		Severity: severity.Enum(), Code: &code, Scope: &scope, Message: &message, Hint: new(hint),
	})
}

// Finding severities.
const (
	Info    = controlv1.Severity_SEVERITY_INFO
	Warning = controlv1.Severity_SEVERITY_WARNING
	Failure = controlv1.Severity_SEVERITY_ERROR
)

// CheckKeyspace checks that a keyspace has a record and that its serving shards cover the whole key
// range.
func (f *Findings) CheckKeyspace(ks *controlv1.KeyspaceStatus) {
	if ks.GetKeyspace() == nil {
		f.Add(Failure, "keyspace_without_record", ks.GetName(),
			"tablets have registered in a keyspace that does not exist", "create the keyspace, or stop these tablets")
	}
	var serving []string
	for _, shard := range ks.GetShards() {
		if shard.GetShard().GetServing() {
			serving = append(serving, shard.GetName())
		}
	}
	if problem := PartitionProblem(serving); problem != "" {
		f.Add(Failure, "serving_shards", ks.GetName(), problem,
			"correct the set of serving shards with pelorus shard set")
	}
}

// PartitionProblem describes a gap or overlap in serving shards, which must be sorted by key range.
// It returns "" if every keyspace ID belongs to exactly one shard.
func PartitionProblem(serving []string) string {
	if len(serving) == 0 {
		return "no shard is serving"
	}
	var reached []byte
	for i, name := range serving {
		start, end, err := topo.ShardBounds(name)
		if err != nil {
			return err.Error()
		}
		if string(start) != string(reached) {
			return fmt.Sprintf("the key ranges have a gap or an overlap before shard %s", name)
		}
		reached = end
		if len(end) == 0 && i < len(serving)-1 {
			return fmt.Sprintf("shard %s overlaps shard %s", name, serving[i+1])
		}
	}
	if len(reached) > 0 {
		return fmt.Sprintf("no shard serves the key range %x-", reached)
	}
	return ""
}

// CheckShard checks that a shard has a record, a working primary and a replica to fail over to.
// policy is the durability of its keyspace.
func (f *Findings) CheckShard(shard *controlv1.ShardStatus, policy topov1.Durability) {
	scope := shard.GetKeyspace() + "/" + shard.GetName()
	rec := shard.GetShard()
	switch {
	case rec == nil:
		f.Add(Failure, "shard_without_record", scope, "tablets have registered in a shard that does not exist",
			"create it: pelorus shard create "+scope)
	case rec.GetTerm() == 0:
		f.Add(Failure, "shard_without_primary", scope, "the shard has no primary yet",
			"elect the first primary: pelorus shard init "+scope)
	case shard.GetHealth() == controlv1.Health_HEALTH_DOWN:
		cause := shard.GetReasons()[:min(1, len(shard.GetReasons()))]
		f.Add(Failure, "shard_down", scope, "the shard is down and takes no writes: "+strings.Join(cause, ""),
			shard.GetAdvice())
	case shard.GetHealth() == controlv1.Health_HEALTH_UNKNOWN:
		f.Add(Warning, "shard_unknown", scope, strings.Join(shard.GetReasons(), "; "),
			"this control node cannot tell whether the shard takes writes; check the primary's host and the network")
	}
	replicas, ackers := 0, 0
	for _, t := range shard.GetTablets() {
		countsForPolicy := durability.Acknowledges(t.GetTablet()) || durability.Restoring(t.GetTablet())
		if t.GetTablet().GetAlias() != rec.GetPrimary() && countsForPolicy {
			ackers++
		}
		if t.GetTablet().GetAlias() != rec.GetPrimary() &&
			t.GetTablet().GetType() == topov1.TabletType_TABLET_TYPE_REPLICA {
			replicas++
		}
	}
	if rec.GetTerm() > 0 && replicas == 0 {
		f.Add(Warning, "shard_without_replica", scope, "the shard has no replica to fail over to",
			"add a tablet of type replica")
	}
	if rec.GetTerm() > 0 && durability.LacksSemiSyncByDefault(policy, ackers) {
		f.Add(Warning, "shard_without_semi_sync", scope,
			"a failover can lose acknowledged commits, because the default durability needs two replicas",
			"add a replica, or choose semi_sync or none: pelorus keyspace set "+shard.GetKeyspace()+" --durability")
	}
}

// AddOrchestratorFindings adds the confirmed findings, each with its advice or the state of its
// recovery. It adds an unknown finding only if the primary may be dead.
func (f *Findings) AddOrchestratorFindings(shard string, list []decision.Decided) {
	down := slices.ContainsFunc(f.List, func(c *controlv1.Finding) bool {
		return c.GetCode() == "shard_down" && c.GetScope() == shard
	})
	for _, d := range list {
		if down && d.Action == analysis.EmergencyReparent && d.Status != analysis.Repair {
			continue // shard_down already says why no failover runs
		}
		if d.Status == analysis.Unknown && d.Decision.BlockedBy != recovery.ByMissingFacts ||
			hasOwnCheck(d.Code) {
			continue
		}
		severity, scope := Warning, shard
		if d.Scope == analysis.TabletScope {
			scope = d.Tablet
		} else if d.Action == analysis.EmergencyReparent && d.Status != analysis.Unknown &&
			d.Code != analysis.PrimaryAgentDead { // its server still takes writes
			severity = Failure
		}
		if d.Code == analysis.ReplayFailing && d.Status != analysis.Unknown { // committed rows are missing
			severity = Failure
		}
		action := fmt.Sprintf("%s starts automatically", d.Action)
		if d.Action == analysis.NoRecovery {
			action = d.Reason
		} else if !d.Decision.Run {
			action = fmt.Sprintf("%s not started: %s", d.Action, blockedReason(d))
		}
		f.Add(severity, string(d.Code), scope, d.Description,
			action+"; for the evidence, run: pelorus orchestrator analyse "+shard)
	}
}

// hasOwnCheck reports whether another check of this package reports the same problem.
func hasOwnCheck(code analysis.Code) bool {
	return slices.Contains([]analysis.Code{
		analysis.NoPrimary, analysis.DiskLow, analysis.ClockSkew, analysis.AgentVersionUnsupported,
	}, code)
}

// CheckTablet checks a tablet's health, free disk space and clock.
func (f *Findings) CheckTablet(t *controlv1.TabletStatus) {
	alias := t.GetTablet().GetAlias()
	if t.GetStatus().GetInitializing() && !t.GetStale() {
		f.Add(Info, "tablet_initializing", alias, "the server is initializing", "wait; this can take a minute")
		return
	}
	switch t.GetHealth() {
	case controlv1.Health_HEALTH_DOWN:
		hint := "check the server's error log, then start it: pelorus tablet start " + alias
		if server := t.GetStatus().GetServer(); server.GetRunning() || server.GetResponding() {
			hint = "for details, run: pelorus tablet status " + alias
		}
		f.Add(Failure, "tablet_down", alias, strings.Join(t.GetReasons(), "; "), hint)
	case controlv1.Health_HEALTH_DEGRADED:
		f.Add(Warning, "tablet_degraded", alias, strings.Join(t.GetReasons(), "; "),
			"for details, run: pelorus tablet status "+alias)
	case controlv1.Health_HEALTH_UNKNOWN:
		f.Add(Warning, "tablet_unknown", alias, strings.Join(t.GetReasons(), "; "),
			fmt.Sprintf("restart the tablet's agent; this does not affect its MySQL server. If the agent runs, "+
				"check its --host and --bind and the firewall for %s port %d", t.GetTablet().GetHost(),
				t.GetTablet().GetAgentPort()))
	}
	st := t.GetStatus()
	if t.GetStale() || st == nil {
		return
	}
	server := st.GetServer()
	f.checkGrowth(alias, server)
	diskKnown := server != nil && server.DiskFreeBytes != nil && server.DiskTotalBytes != nil
	if diskKnown && analysis.LowOnDisk(server.GetDiskFreeBytes(), server.GetDiskTotalBytes()) {
		free := float64(server.GetDiskFreeBytes())
		f.Add(Warning, string(analysis.DiskLow), alias,
			fmt.Sprintf("only %.1f%% of the disk is free (%s)", 100*free/float64(server.GetDiskTotalBytes()),
				humanize.IBytes(server.GetDiskFreeBytes())),
			"free up disk space: a server with a full disk cannot commit")
	}
	if taken, received := st.GetTakenAt(), t.GetReceivedAt(); taken != nil && received != nil &&
		analysis.ClockSkewed(taken.AsTime(), received.AsTime()) {
		skew := received.AsTime().Sub(taken.AsTime()).Abs()
		f.Add(Warning, string(analysis.ClockSkew), alias,
			fmt.Sprintf("the tablet's clock differs from this control node's by %s", skew.Round(time.Second)),
			"synchronize the clocks")
	}
}
