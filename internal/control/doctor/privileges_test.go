package doctor_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
)

// TestBlockedCode checks that each object is reported once, although replicas block it too.
func TestBlockedCode(t *testing.T) {
	shard := &controlv1.ShardStatus{Shard: &topov1.Shard{Primary: new("first")}}
	for _, alias := range []string{"first", "second"} {
		shard.Tablets = append(shard.Tablets, &controlv1.TabletStatus{
			Tablet: &topov1.Tablet{Alias: &alias},
			Status: &tabletv1.FullStatus{
				Server: &tabletv1.ServerStatus{Responding: new(true)}, BlockedCode: new("EVENT nightly\nPROCEDURE run"),
			},
		})
	}
	var f doctor.Findings
	f.CheckAccounts([]*controlv1.KeyspaceStatus{{Shards: []*controlv1.ShardStatus{shard}}})
	for _, object := range []string{"EVENT nightly", "PROCEDURE run"} {
		if text := fmt.Sprint(f); strings.Count(text, object) != 1 {
			t.Errorf("want one finding for %s, got %s", object, text)
		}
	}
}
