package doctor_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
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
		ReceivedAt: now, Stale: new(false), Health: controlv1.Health_HEALTH_OK.Enum(),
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

func TestShardWithoutSemiSync(t *testing.T) {
	for _, c := range []struct {
		policy   topov1.Durability
		replicas int
		want     bool
	}{
		{topov1.Durability_DURABILITY_UNSPECIFIED, 0, false},
		{topov1.Durability_DURABILITY_UNSPECIFIED, 1, true},
		{topov1.Durability_DURABILITY_UNSPECIFIED, 2, false},
		{topov1.Durability_DURABILITY_NONE, 1, false},
		{topov1.Durability_DURABILITY_SEMI_SYNC, 1, false},
	} {
		shard := &controlv1.ShardStatus{Shard: &topov1.Shard{Term: new(uint64(1)), Primary: new("a")}}
		for _, alias := range []string{"a", "b", "c"}[:1+c.replicas] {
			record := &topov1.Tablet{Alias: &alias, Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum()}
			shard.Tablets = append(shard.Tablets, &controlv1.TabletStatus{Tablet: record})
		}
		var f doctor.Findings
		f.CheckShard(shard, c.policy)
		isWarning := func(x *controlv1.Finding) bool { return x.GetCode() == "shard_without_semi_sync" }
		if slices.ContainsFunc(f.List, isWarning) != c.want {
			t.Errorf("%+v: the findings are %v", c, f.List)
		}
	}
}
