package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// topSnapshot is the result of one poll of the cluster.
type topSnapshot struct {
	scope     *orchv1.Scope
	at        time.Time
	status    *controlv1.GetStatusResponse
	findings  *controlv1.ListFindingsResponse
	policy    *controlv1.GetPolicyResponse
	workflows *controlv1.ListWorkflowsResponse
	// missing explains why the snapshot is incomplete. It is empty for a complete snapshot.
	missing string
}

// shards returns the shards in scope, in the order of the status response.
func (s *topSnapshot) shards() []*controlv1.ShardStatus {
	var out []*controlv1.ShardStatus
	for _, k := range s.status.GetKeyspaces() {
		for _, sh := range k.GetShards() {
			if s.scope.GetShard() == "" || s.scope.GetShard() == sh.GetName() {
				out = append(out, sh)
			}
		}
	}
	return out
}

// lines renders the snapshot. Rates are computed against before, which may be nil.
func (s *topSnapshot) lines(before *topSnapshot) []string {
	out := []string{s.headline()}
	if s.missing != "" {
		out = append(out, s.missing)
	}
	out = append(out, s.policyLines()...)
	var rows [][]string
	for _, sh := range s.shards() {
		rows = append(rows, s.row(sh, before))
	}
	out = append(out, "")
	out = append(out,
		tableLines([]string{
			"SHARD", "HEALTH", "PRIMARY", "TERM", "REPLICAS", "LAG", "COMMITS/S", "THREADS", "FINDINGS", "RECOVERY",
		}, rows)...)
	out = append(out, s.findingLines()...)
	return append(out, s.workflowLines()...)
}

func (s *topSnapshot) headline() string {
	counts := map[controlv1.Health]int{}
	shards := s.shards()
	for _, sh := range shards {
		counts[sh.GetHealth()]++
	}
	line := fmt.Sprintf("pelorus %s  %s", s.at.UTC().Format(time.DateTime), prose.Count(len(shards), "shard"))
	for _, h := range []controlv1.Health{
		controlv1.Health_HEALTH_OK, controlv1.Health_HEALTH_DEGRADED, controlv1.Health_HEALTH_DOWN,
		controlv1.Health_HEALTH_UNKNOWN,
	} {
		if counts[h] > 0 {
			line += fmt.Sprintf("  %d %s", counts[h], formatHealth(h))
		}
	}
	if node := s.findings.GetNode(); node != "" {
		line += "  (as seen by " + node + ")"
	}
	return line
}

// policyLines lists the observe modes and maintenance windows that restrict the orchestrator.
func (s *topSnapshot) policyLines() []string {
	var out []string
	for _, m := range s.policy.GetModes() {
		if m.GetObserve() {
			out = append(out, fmt.Sprintf("observe mode: %s (by %s)", formatScope(m.GetScope()), m.GetBy()))
		}
	}
	for _, w := range s.policy.GetWindows() {
		out = append(out, fmt.Sprintf("%s: %s until %s (%s: %s)",
			windowKind(w), formatScope(w.GetScope()), formatTime(w.GetUntil()), w.GetOwner(), w.GetReason()))
	}
	return out
}

func (s *topSnapshot) row(sh *controlv1.ShardStatus, before *topSnapshot) []string {
	rec := sh.GetShard()
	healthy, all := 0, 0
	var primary *controlv1.TabletStatus
	for _, t := range sh.GetTablets() {
		if t.GetTablet().GetAlias() == rec.GetPrimary() {
			primary = t
			continue
		}
		all++
		if t.GetHealth() == controlv1.Health_HEALTH_OK {
			healthy++
		}
	}
	threads := "unknown"
	if v := primary.GetStatus().GetServer(); v != nil && v.ThreadsRunning != nil && !primary.GetStale() {
		threads = fmt.Sprint(v.GetThreadsRunning())
	}
	found, inProgress := s.findingsSummary(sh)
	return []string{
		sh.GetKeyspace() + "/" + sh.GetName(), formatHealth(sh.GetHealth()), rec.GetPrimary(),
		fmt.Sprint(rec.GetTerm()), fmt.Sprintf("%d/%d", healthy, all),
		largestLag(sh), commitRate(sh, primary, before), threads, found, inProgress,
	}
}

// largestLag formats the highest replica lag, or "unknown" if any replica's lag is unknown.
func largestLag(sh *controlv1.ShardStatus) string {
	var maxLag time.Duration
	known, replicas := true, 0
	for _, t := range sh.GetTablets() {
		typ := t.GetTablet().GetType()
		if t.GetTablet().GetAlias() == sh.GetShard().GetPrimary() || typ != topov1.TabletType_TABLET_TYPE_REPLICA &&
			typ != topov1.TabletType_TABLET_TYPE_RDONLY {
			continue
		}
		replicas++
		lag := t.GetStatus().GetLag()
		reported := lag != nil && (lag.HeartbeatLag != nil || lag.SecondsBehind != nil)
		switch {
		case t.GetStale() || !reported:
			known = false
		case lag.HeartbeatLag != nil:
			maxLag = max(maxLag, lag.GetHeartbeatLag().AsDuration())
		default:
			maxLag = max(maxLag, time.Duration(lag.GetSecondsBehind())*time.Second)
		}
	}
	switch {
	case replicas == 0:
		return ""
	case !known:
		return "unknown"
	}
	return fmt.Sprintf("%.1fs", maxLag.Seconds())
}

// commitRate formats the primary's commits per second, computed from its GTID positions in two
// snapshots of the same term.
func commitRate(sh *controlv1.ShardStatus, primary *controlv1.TabletStatus, before *topSnapshot) string {
	if before == nil || primary.GetStale() {
		return ""
	}
	for _, old := range before.shards() {
		if old.GetKeyspace() != sh.GetKeyspace() || old.GetName() != sh.GetName() ||
			old.GetShard().GetTerm() != sh.GetShard().GetTerm() {
			continue
		}
		for _, t := range old.GetTablets() {
			if t.GetTablet().GetAlias() != primary.GetTablet().GetAlias() {
				continue
			}
			from, ok := transactionCount(t)
			to, ok2 := transactionCount(primary)
			took := primary.GetStatus().GetTakenAt().AsTime().Sub(t.GetStatus().GetTakenAt().AsTime())
			// A status that the control node has not refreshed has the same time, and gives no
			// rate.
			counted := ok && ok2 && to >= from
			if counted && took > 0 {
				return fmt.Sprintf("%.0f", float64(to-from)/took.Seconds())
			}
		}
	}
	return ""
}

// transactionCount returns the number of transactions in a server's GTID position, and whether it
// is known.
func transactionCount(t *controlv1.TabletStatus) (uint64, bool) {
	v := t.GetStatus().GetServer()
	if v == nil || v.Executed == nil {
		return 0, false
	}
	if v.GetFlavor() == gtid.MySQL.String() {
		set, err := gtid.ParseSet(v.GetExecuted())
		return set.Count(), err == nil
	}
	triples, err := gtid.ParseTriples(v.GetExecuted())
	var n uint64
	for _, x := range triples {
		n += x.Seq
	}
	return n, err == nil
}

// findingsSummary returns a shard's finding counts and its running recovery, as seen by the control
// node.
func (s *topSnapshot) findingsSummary(sh *controlv1.ShardStatus) (findings, inProgress string) {
	if s.findings == nil {
		return "unknown", "unknown"
	}
	for _, f := range s.findings.GetShards() {
		if f.GetKeyspace() == sh.GetKeyspace() && f.GetShard() == sh.GetName() {
			confirmed := slices.DeleteFunc(slices.Clone(f.GetFindings()), func(f *controlv1.ShardFinding) bool {
				return f.GetStatus() == controlv1.FindingStatus_FINDING_STATUS_UNKNOWN
			})
			findings = fmt.Sprint(len(confirmed))
			if unknown := len(f.GetFindings()) - len(confirmed); unknown > 0 {
				findings += fmt.Sprintf(" + %d unknown", unknown)
			}
			return findings, f.GetRunning()
		}
	}
	return "unknown", "unknown"
}

// findingLines renders the confirmed findings.
func (s *topSnapshot) findingLines() []string {
	var rows [][]string
	for _, sh := range s.findings.GetShards() {
		for _, f := range sh.GetFindings() {
			if f.GetStatus() == controlv1.FindingStatus_FINDING_STATUS_UNKNOWN {
				continue
			}
			next := f.GetBlockedReason()
			if f.GetStarts() {
				next = f.GetAction() + " is starting"
			}
			rows = append(rows, []string{
				sh.GetKeyspace() + "/" + sh.GetShard(), f.GetTablet(), f.GetCode(), f.GetDescription(), next,
			})
		}
	}
	if len(rows) == 0 {
		return nil
	}
	return append([]string{""}, tableLines([]string{"SHARD", "TABLET", "FINDING", "DESCRIPTION", "NEXT"}, rows)...)
}

// workflowLines renders the unfinished workflows.
func (s *topSnapshot) workflowLines() []string {
	var rows [][]string
	for _, w := range s.workflows.GetWorkflows() {
		rows = append(rows, []string{
			w.GetId(), w.GetKind(), workflow.StateName(w.GetState()),
			s.at.Sub(w.GetCreatedAt().AsTime()).Round(time.Second).String(), workflowReason(w),
		})
	}
	if len(rows) == 0 {
		return nil
	}
	return append([]string{""}, tableLines([]string{"WORKFLOW", "KIND", "STATE", "AGE", "REASON"}, rows)...)
}

// tableLines formats rows in aligned columns and returns the lines.
func tableLines(head []string, rows [][]string) []string {
	var b bytes.Buffer
	_ = (&app{Out: &b}).printTable(head, rows) // writes to a buffer cannot fail
	return strings.Split(strings.TrimRight(b.String(), "\n"), "\n")
}

// document returns the API responses for --json. Missing responses are omitted.
func (s *topSnapshot) document() (map[string]json.RawMessage, error) {
	out := map[string]json.RawMessage{}
	for name, m := range map[string]proto.Message{
		"status": s.status, "findings": s.findings, "policy": s.policy, "workflows": s.workflows,
	} {
		if !m.ProtoReflect().IsValid() {
			continue
		}
		b, err := protoJSON(m)
		if err != nil {
			return nil, err
		}
		out[name] = b
	}
	return out, nil
}
