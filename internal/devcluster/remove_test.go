package devcluster

import (
	"slices"
	"testing"
)

// TestRemovedShardIsNotCreatedAgain has the state after a reshard of the configured shard 80-.
func TestRemovedShardIsNotCreatedAgain(t *testing.T) {
	k := KeyspaceConfig{Name: "k", Shards: []string{"-80", "80-"}}
	s := &state{Processes: []*process{
		{Role: RoleTablet, Keyspace: "k", Shard: "-80", Tablet: "zone1-101"},
		{Role: RoleTablet, Keyspace: "other", Shard: "80-", Tablet: "zone1-301"},
		{Role: RoleTablet, Keyspace: "k", Shard: "80-c0", Tablet: "zone1-401"},
		{Role: RoleTablet, Keyspace: "k", Shard: "c0-", Tablet: "zone1-501"},
	}}
	if got := s.remainingShards(k); !slices.Equal(got, []string{"-80"}) {
		t.Errorf("up would create the shards %q", got)
	}
	if !slices.Equal(k.Shards, []string{"-80", "80-"}) {
		t.Errorf("the configuration has changed to %q", k.Shards)
	}
}
