package topo_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// TestSetServing checks that tablet types are set independently and that Reads is nil when all
// types agree.
func TestSetServing(t *testing.T) {
	const primary, replica, rdonly = topov1.TabletType_TABLET_TYPE_PRIMARY, topov1.TabletType_TABLET_TYPE_REPLICA,
		topov1.TabletType_TABLET_TYPE_RDONLY
	rec := &topov1.Shard{Serving: new(true)}
	for _, step := range []struct {
		types  []topov1.TabletType
		serves bool
		want   [3]bool
	}{
		{[]topov1.TabletType{replica}, false, [3]bool{true, false, true}},
		{[]topov1.TabletType{primary}, false, [3]bool{false, false, true}},
		{[]topov1.TabletType{rdonly}, false, [3]bool{false, false, false}},
		{[]topov1.TabletType{rdonly, replica}, true, [3]bool{false, true, true}},
		{[]topov1.TabletType{primary, replica, rdonly}, true, [3]bool{true, true, true}},
	} {
		topo.SetServing(rec, step.serves, step.types...)
		got := [3]bool{topo.Serves(rec, primary), topo.Serves(rec, replica), topo.Serves(rec, rdonly)}
		if got != step.want || (rec.Reads == nil) != (got[0] == got[1] && got[1] == got[2]) {
			t.Errorf("%v to %v: %v, want %v; record: %v", step.types, step.serves, got, step.want, rec)
		}
	}
}
