// Package web renders the control node's read-only status page. It shows keyspaces, shards,
// tablets, findings and restrictions on automatic recovery. Unknown values are marked or omitted,
// never shown as zero.
package web

import (
	"bytes"
	"context"
	_ "embed"
	"fmt"
	"html/template"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

//go:embed status.html
var statusHTML string

// Cluster is the data on the page. Findings and Policy are nil if they are unavailable.
type Cluster struct {
	Status   *controlv1.GetStatusResponse
	Findings *controlv1.ListFindingsResponse
	Policy   *controlv1.GetPolicyResponse
}

// Source returns the current data for the page.
type Source func(ctx context.Context) (Cluster, error)

// Page serves the status page.
func Page(source Source) http.Handler {
	page := template.Must(template.New("status").Funcs(template.FuncMap{
		"health": formatHealth, "type": formatTabletType, "lag": lag, "term": term, "age": age,
		"findings": shardFindings, "confirmed": confirmedFindings,
		"status": formatFindingStatus, "scope": formatScope, "next": nextAction,
	}).Parse(statusHTML))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'")
		w.Header().Set("Referrer-Policy", "no-referrer") // the URL may contain a token
		cluster, err := source(r.Context())
		if err != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		// Render into a buffer so that a template error cannot produce a partial page.
		var buf bytes.Buffer
		if renderErr := page.Execute(&buf, view{Cluster: cluster, Err: err}); renderErr != nil {
			http.Error(w, renderErr.Error(), http.StatusInternalServerError)
			return
		}
		_, _ = w.Write(buf.Bytes()) // the client may have disconnected
	})
}

// view is the input of the template.
type view struct {
	Cluster
	Err error
}

// shardFindings returns a shard's findings, or nil if it has not been analyzed.
func shardFindings(v view, s *controlv1.ShardStatus) *controlv1.ShardFindings {
	for _, f := range v.Findings.GetShards() {
		if f.GetKeyspace() == s.GetKeyspace() && f.GetShard() == s.GetName() && f.GetAnalyzedAt() != nil {
			return f
		}
	}
	return nil
}

// confirmedFindings omits the findings that could not be evaluated, which are not faults.
func confirmedFindings(s *controlv1.ShardFindings) []*controlv1.ShardFinding {
	return slices.DeleteFunc(slices.Clone(s.GetFindings()), func(f *controlv1.ShardFinding) bool {
		return f.GetStatus() == controlv1.FindingStatus_FINDING_STATUS_UNKNOWN
	})
}

func formatFindingStatus(f *controlv1.ShardFinding) string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(f.GetStatus().String(), "FINDING_STATUS_")), "_", " ")
}

// nextAction describes the recovery that starts for a finding, or why none does.
func nextAction(f *controlv1.ShardFinding) string {
	if f.GetStarts() {
		return f.GetAction() + " is starting"
	}
	return f.GetBlockedReason()
}

func formatScope(s *orchv1.Scope) string {
	return recovery.Scope{Keyspace: s.GetKeyspace(), Shard: s.GetShard()}.String()
}

func formatHealth(h controlv1.Health) string {
	return strings.ToLower(strings.TrimPrefix(h.String(), "HEALTH_"))
}

func formatTabletType(t *controlv1.TabletStatus, s *controlv1.ShardStatus) string {
	if s.GetShard().GetTerm() > 0 && s.GetShard().GetPrimary() == t.GetTablet().GetAlias() {
		return "primary"
	}
	if t.GetTablet().GetType() == topov1.TabletType_TABLET_TYPE_PRIMARY {
		return "replica" // a former primary whose record is not updated yet
	}
	return strings.ToLower(strings.TrimPrefix(t.GetTablet().GetType().String(), "TABLET_TYPE_"))
}

func term(s *controlv1.ShardStatus) string {
	shard := s.GetShard()
	if shard == nil || shard.Term == nil {
		return "unknown"
	}
	return fmt.Sprint(shard.GetTerm())
}

func lag(t *controlv1.TabletStatus, s *controlv1.ShardStatus) string {
	if formatTabletType(t, s) == "primary" {
		return "–"
	}
	if t.GetStale() {
		return "unknown"
	}
	d, ok := evidence.Lag(t.GetStatus())
	if !ok {
		return "unknown"
	}
	return d.Round(time.Millisecond).String()
}

// age formats the age of a tablet's latest report.
func age(t *controlv1.TabletStatus, status *controlv1.GetStatusResponse) string {
	if t.GetReceivedAt() == nil {
		return "never"
	}
	return status.GetTakenAt().AsTime().Sub(t.GetReceivedAt().AsTime()).Round(100 * time.Millisecond).String()
}
