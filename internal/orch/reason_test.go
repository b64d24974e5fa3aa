package orch

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// TestRunningCloneIsNotDeclined checks that a running clone is never recorded as declined, whatever
// the status of its finding.
func TestRunningCloneIsNotDeclined(t *testing.T) {
	in := decision.Input{
		History: recovery.History{Running: running(""), Copying: map[string]string{"zone1-103": "shop.rejoin-1"}},
	}
	for _, status := range []analysis.Status{analysis.Repair, analysis.Unconfirmed} {
		for alias, copied := range map[string]bool{"zone1-103": true, "zone1-102": false} {
			d := decision.Decided{
				Finding:  analysis.Finding{Tablet: alias, Action: analysis.Rejoin, Status: status},
				Decision: recovery.Decision{BlockedBy: recovery.ByRunning},
			}
			if got, _ := new(watcher).reason(in, d, time.Now()); (got == notDeclined) != copied {
				t.Errorf("%s, %v: %q", alias, status, got)
			}
		}
	}
}

// TestUnconfirmedDeclinedOnlyWhenIdle checks that an unconfirmed finding is recorded only when the
// shard is known to have no running recovery.
func TestUnconfirmedDeclinedOnlyWhenIdle(t *testing.T) {
	for name, c := range map[string]struct {
		running  fact.Fact[string]
		declined bool
	}{
		"none": {running(""), true}, "one": {running("shop.rejoin-1"), false},
		"not known": {fact.Missing[string](fact.Stale, ""), false},
	} {
		d := decision.Decided{
			Finding: analysis.Finding{Action: analysis.EmergencyReparent, Status: analysis.Unconfirmed},
		}
		if got, _ := new(watcher).reason(decision.Input{History: recovery.History{Running: c.running}}, d,
			time.Now()); (got == reasonPrecondition) != c.declined {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func running(id string) fact.Fact[string] { return fact.Known(id, time.Now(), "topology") }
