package agent

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

func TestMissingTermVoters(t *testing.T) {
	replica := &topov1.Tablet{Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum()}
	tablets := map[string]*topov1.Tablet{
		"a": replica, "b": replica, "c": replica, "d": {Type: topov1.TabletType_TABLET_TYPE_RDONLY.Enum()},
	}
	for _, c := range []struct {
		policy   topov1.Durability
		responds string
		revoked  uint64
		want     string
	}{
		{topov1.Durability_DURABILITY_SEMI_SYNC, "b", 1, ""},
		{topov1.Durability_DURABILITY_SEMI_SYNC, "b", 2, "c"},
		{topov1.Durability_DURABILITY_SEMI_SYNC, "d", 0, "b c"},
		{topov1.Durability_DURABILITY_NONE, "b", 0, "c"},
	} {
		statuses := map[string]*tabletv1.FullStatus{
			c.responds: {Term: new(uint64(2)), Lease: &tabletv1.LeaseStatus{RevokedTerm: &c.revoked}},
		}
		got := missingTermVoters(&topov1.Keyspace{Durability: &c.policy}, tablets, "a", 2, statuses)
		if strings.Join(got, " ") != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

// The tablets c and d can be a newer primary and its replica, if a and b have missed the failover.
func TestTwoSilentTabletsMayHaveFailedOver(t *testing.T) {
	replica := &topov1.Tablet{Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum()}
	tablets := map[string]*topov1.Tablet{"a": replica, "b": replica, "c": replica, "d": replica}
	statuses := map[string]*tabletv1.FullStatus{"b": {Term: new(uint64(2))}}
	if got := missingTermVoters(new(topov1.Keyspace), tablets, "a", 2, statuses); strings.Join(got, " ") != "c d" {
		t.Errorf("got %q, want c and d", got)
	}
}
