package doctor

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

func TestAdviceAfterFailedFailover(t *testing.T) {
	found := decision.Decided{
		Finding:  analysis.Finding{Action: analysis.EmergencyReparent, Status: analysis.Repair},
		Decision: recovery.Decision{Reason: "the cooldown ends at noon", BlockedBy: recovery.ByCooldown},
	}
	past := []recovery.Attempt{
		{Action: found.Action, Outcome: recovery.Failed, Order: 2, Error: "b does not respond"},
		{Action: found.Action, Outcome: recovery.Failed, Order: 1, Error: "older"},
	}
	got := Advice(&controlv1.ShardStatus{}, evidence.PrimaryFailed, []decision.Decided{found},
		recovery.History{Past: fact.Known(past, time.Time{}, "")})
	for _, want := range []string{"failed: b does not respond", "cooldown", "--force", "can lose"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is not in %q", want, got)
		}
	}
}

func TestFindingWithoutActionIsReported(t *testing.T) {
	var f Findings
	f.AddOrchestratorFindings("shop/0", []decision.Decided{{
		Finding: analysis.Finding{Code: analysis.ReplicaDiverged, Status: analysis.Observed, Reason: "reclone it"},
	}})
	if len(f.List) != 1 || !strings.HasPrefix(f.List[0].GetHint(), "reclone it") {
		t.Errorf("findings: %v", f.List)
	}
}
