package doctor_test

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// TestHiddenFields checks that a missing status field causes neither a panic nor an additional
// finding.
func TestHiddenFields(t *testing.T) {
	now := timestamppb.New(time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC))
	full := &controlv1.TabletStatus{
		ReceivedAt: now, Stale: proto.Bool(false), Health: controlv1.Health_HEALTH_OK.Enum(),
		Status: &tabletv1.FullStatus{
			TakenAt: now, Server: &tabletv1.ServerStatus{
				DiskFreeBytes: proto.Uint64(1), DiskTotalBytes: proto.Uint64(100),
			},
		},
	}
	codes := func(status *controlv1.TabletStatus) (out []string) {
		f := new(doctor.Findings)
		f.CheckTablet(status)
		for _, found := range f.List {
			out = append(out, found.GetCode())
		}
		return out
	}
	if got := codes(full); len(got) != 1 || got[0] != string(analysis.DiskLow) {
		t.Fatalf("found %v", got)
	}
	for _, p := range presence.Paths(full) {
		part := proto.CloneOf(full)
		presence.Hide(part, p)
		if got := codes(part); len(got) > 1 || len(got) == 1 && got[0] != string(analysis.DiskLow) {
			t.Errorf("without %v: %v", p, got)
		}
	}
}

// TestUnknownFindings checks that an unknown finding is reported only if the primary may be dead.
func TestUnknownFindings(t *testing.T) {
	f := new(doctor.Findings)
	unknown := decision.Decided{
		Finding:  analysis.Finding{Code: analysis.PrimaryServerDead, Action: analysis.EmergencyReparent},
		Decision: recovery.Decision{Reason: "facts are missing"},
	}
	f.AddOrchestratorFindings("shop/0", []decision.Decided{unknown})
	if len(f.List) != 0 {
		t.Errorf("findings for a serving primary: %v", f.List)
	}
	unknown.Decision.BlockedBy = recovery.ByMissingFacts
	f.AddOrchestratorFindings("shop/0", []decision.Decided{unknown})
	if len(f.List) != 1 || f.List[0].GetSeverity() != doctor.Warning ||
		!strings.Contains(f.List[0].GetHint(), "emergency_reparent not started: facts are missing") {
		t.Errorf("findings for a primary that may be dead: %v", f.List)
	}
}
