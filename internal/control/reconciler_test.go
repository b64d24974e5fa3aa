package control

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// TestOnlyEvidenceMakesATabletDead checks that neither an unreported field nor this node's own
// partition can cause a replacement.
func TestOnlyEvidenceMakesATabletDead(t *testing.T) {
	silent, answers := tabletv1.Contact_CONTACT_SILENT.Enum(), tabletv1.Contact_CONTACT_ANSWERS.Enum()
	now := time.Now()
	lost := evidence.Observation{Unreachable: "timeout"}
	reporting := func(peers ...*tabletv1.Peer) evidence.Observation {
		return evidence.Observation{ReceivedAt: now, Status: &tabletv1.FullStatus{Peers: &tabletv1.Peers{List: peers}}}
	}
	agreeing := reporting(&tabletv1.Peer{Alias: new("a-2"), Agent: silent, Server: silent})
	reachesServer := reporting(&tabletv1.Peer{Alias: new("a-2"), Agent: silent, Server: answers})
	partitioned := evidence.Observation{Unreachable: "timeout", Status: agreeing.Status}
	view := &topo.ShardView{
		Shard:   &topov1.Shard{Primary: new("a-1"), Term: new(uint64(1))},
		Tablets: map[string]*topov1.Tablet{"a-1": {Alias: new("a-1")}, "a-2": {Alias: new("a-2")}},
	}
	for name, c := range map[string]struct {
		primary, replica evidence.Observation
		isDead           bool
	}{
		"both observers agree":       {agreeing, lost, true},
		"this node is partitioned":   {partitioned, lost, false},
		"peers are not reported":     {reporting(), lost, false},
		"contacts are not reported":  {reporting(&tabletv1.Peer{Alias: new("a-2")}), lost, false},
		"only the agent is down":     {reachesServer, lost, false},
		"a certificate is rejected":  {agreeing, evidence.Observation{Unreachable: "TLS", Rejected: true}, false},
		"the server is not reported": {agreeing, reporting(), false},
	} {
		got := describeTablets(view, func(rec *topov1.Tablet) evidence.Observation {
			o := map[string]evidence.Observation{"a-1": c.primary, "a-2": c.replica}[rec.GetAlias()]
			o.Record = rec
			return o
		}, now)["a-2"]
		if got.Unreachable != c.isDead || got.Failing || got.Healthy {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
