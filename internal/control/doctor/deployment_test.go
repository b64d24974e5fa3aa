package doctor_test

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
)

func TestGatewaysInUpgradeAdvice(t *testing.T) {
	advice, skews := doctor.PlanUpgrade(doctor.Cluster{
		Nodes:    nodes("2.4.0"),
		Gateways: []doctor.Node{{Name: "old", Release: "2.3.0"}, {Name: "new", Release: "2.5.0"}, {Name: "unknown"}},
	})
	if next := advice.GetNext(); len(next) != 2 || !slices.Equal(next[0].GetNames(), []string{"old"}) {
		t.Errorf("steps: %v", next)
	}
	if len(skews) != 2 || skews[0].Unsupported || !skews[1].Unsupported {
		t.Errorf("skews: %v", skews)
	}
}

func TestDeploymentFindings(t *testing.T) {
	tablets := []*controlv1.TabletStatus{
		{Health: controlv1.Health_HEALTH_DOWN.Enum(), Status: &tabletv1.FullStatus{Initializing: new(true)}},
		{Status: &tabletv1.FullStatus{Unknowns: map[string]string{"server.disk_free_bytes": "adopted"}}},
		{Tablet: &topov1.Tablet{Host: new("127.0.0.1")}},
	}
	var f doctor.Findings
	f.CheckTablet(tablets[0])
	f.CheckDeployment(&controlv1.GetStatusResponse{
		GatewaysUnknown: new("timeout"),
		Keyspaces:       []*controlv1.KeyspaceStatus{{Shards: []*controlv1.ShardStatus{{Tablets: tablets}}}},
	})
	var got []string
	for _, finding := range f.List {
		got = append(got, finding.GetCode())
	}
	if want := []string{"tablet_initializing", "disk_not_monitored", "loopback_address"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestConnectionFindings(t *testing.T) {
	server := func(connected, limit uint32) *tabletv1.ServerStatus {
		return &tabletv1.ServerStatus{ThreadsConnected: &connected, MaxConnections: &limit}
	}
	for name, c := range map[string]struct {
		server *tabletv1.ServerStatus
		want   []string
	}{
		"room":           {server(171, 200), nil},
		"full":           {server(172, 200), []string{"server_connections_full"}},
		"small":          {server(10, 80), []string{"max_connections_low"}},
		"an older agent": {&tabletv1.ServerStatus{ThreadsConnected: new(uint32(900))}, nil},
	} {
		status := &controlv1.GetStatusResponse{Keyspaces: []*controlv1.KeyspaceStatus{{
			Shards: []*controlv1.ShardStatus{{
				Tablets: []*controlv1.TabletStatus{{Status: &tabletv1.FullStatus{Server: c.server}}},
			}},
		}}}
		status.Gateways = slices.Grow(status.Gateways, 20)[:20] // only their number matters
		var f doctor.Findings
		f.CheckDeployment(status)
		var got []string
		for _, finding := range f.List {
			got = append(got, finding.GetCode())
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
