package etcd

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestAppliesAtMostOnce(t *testing.T) {
	put, remove := topo.Op{Key: "a", Value: []byte("1")}, topo.Op{Key: "a", Delete: true}
	for name, tt := range map[string]struct {
		cmps []topo.Cmp
		ops  []topo.Op
		want bool
	}{
		"updates the compared key": {[]topo.Cmp{{Key: "b"}, {Key: "a", Revision: 7}}, []topo.Op{put}, true},
		"deletes the compared key": {[]topo.Cmp{{Key: "a", Revision: 7}}, []topo.Op{remove}, true},
		"creates a key":            {[]topo.Cmp{{Key: "a"}}, []topo.Op{put}, false},
		"compares another key":     {[]topo.Cmp{{Key: "b", Revision: 7}}, []topo.Op{put}, false},
		"compares nothing":         {nil, []topo.Op{put}, false},
	} {
		if got := appliesAtMostOnce(tt.cmps, tt.ops); got != tt.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
