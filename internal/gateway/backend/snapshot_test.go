package backend

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery/discoverytest"
)

// The new shards of a reshard have no markers, so they could show half of a transaction.
func TestReshardedKeyspaceCannotJoinLater(t *testing.T) {
	// A zero range covers all keys.
	before := discoverytest.Keyspace("b", &discovery.Shard{Name: "old"})
	after := discoverytest.Keyspace("b", &discovery.Shard{Name: "new"})
	s := &snapshot{topology: discoverytest.Snapshot(before)}
	if err := s.checkMarkersKept(after); err != nil {
		t.Errorf("as the first keyspace: %v", err)
	}
	s.keyspaces = map[string]bool{"a": true}
	if err := s.checkMarkersKept(before); err != nil {
		t.Errorf("with the same shards: %v", err)
	}
	if err := s.checkMarkersKept(after); !errcode.Has(err, errcode.NoSnapshot) {
		t.Errorf("after a reshard: %v", err)
	}
}

func TestGroupOf(t *testing.T) {
	pairs := [][2]string{{"a", "b"}, {"c", "b"}, {"c", "d"}, {"x", "y"}}
	for _, c := range []struct{ start, ineligible, want string }{
		{"a", "", "a b c d"},
		{"d y", "", "a b c d x y"},
		{"alone", "", "alone"},
		{"a", "c", "a b"},
		{"a", "a", ""},
	} {
		group := groupOf(strings.Fields(c.start), pairs, func(name string) bool { return name != c.ineligible })
		if got := strings.Join(group, " "); got != c.want {
			t.Errorf("from %q without %q: %q, want %q", c.start, c.ineligible, got, c.want)
		}
	}
}
