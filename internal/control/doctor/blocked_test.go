package doctor_test

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
)

// A blocked new primary causes many findings. Those with another cause must remain.
func TestBlockedApplierIsOneFinding(t *testing.T) {
	tablet := func(alias, blockedBy string) *controlv1.TabletStatus {
		return &controlv1.TabletStatus{Tablet: &topov1.Tablet{Alias: &alias}, Status: &tabletv1.FullStatus{
			Server:      &tabletv1.ServerStatus{Responding: new(true)},
			Replication: &tabletv1.ReplicationStatus{BlockedBy: &blockedBy},
		}}
	}
	shard := &controlv1.ShardStatus{
		Keyspace: new("shop"), Name: new("0"), Shard: &topov1.Shard{Primary: new("a-2")},
		Health: controlv1.Health_HEALTH_DOWN.Enum(),
		Tablets: []*controlv1.TabletStatus{
			{Tablet: &topov1.Tablet{Alias: new("a-1")}}, tablet("a-2", "connection 7"), tablet("a-3", ""),
		},
	}
	var f doctor.Findings
	for _, found := range [][2]string{
		{"shard_down", "shop/0"}, {"primary_fenced", "shop/0"}, {"tablet_down", "a-1"}, {"tablet_down", "a-2"},
		{"replica_blocked", "a-2"}, {"replica_lagging", "a-3"}, {"disk_low", "a-3"}, {"shard_down", "other/0"},
	} {
		f.Add(doctor.Warning, found[0], found[1], "", "")
	}
	f.CheckBlockedAppliers(shard)
	var got []string
	for _, found := range f.List {
		got = append(got, found.GetCode()+" "+found.GetScope())
	}
	want := []string{"tablet_down a-1", "disk_low a-3", "shard_down other/0", "replica_blocked shop/0"}
	if !slices.Equal(got, want) || f.List[3].GetSeverity() != doctor.Failure {
		t.Errorf("got %v, want %v with the last one critical", f.List, want)
	}
}
