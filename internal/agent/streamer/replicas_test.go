package streamer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
)

func TestRankReplicas(t *testing.T) {
	var tablets []*topov1.Tablet
	for alias, tabletType := range map[string]topov1.TabletType{
		"a-1": topov1.TabletType_TABLET_TYPE_REPLICA,
		"a-2": topov1.TabletType_TABLET_TYPE_RDONLY,
		"b-3": topov1.TabletType_TABLET_TYPE_REPLICA, // the primary, whose record may lag
		"b-4": topov1.TabletType_TABLET_TYPE_REPLICA,
		"b-5": topov1.TabletType_TABLET_TYPE_SPARE,
	} {
		tablets = append(tablets, &topov1.Tablet{Alias: &alias, Cell: new(alias[:1]), Type: &tabletType})
	}
	for copyFrom, want := range map[string][]string{
		"rdonly,replica":  {"a-2", "b-4", "a-1"},
		"replica,primary": {"b-4", "a-1"},
		"rdonly":          {"a-2"},
		"primary":         nil,
	} {
		types := move.ReplicaTypes(&reshardv1.Movement{CopyFrom: strings.Split(copyFrom, ",")})
		var got []string
		for _, tablet := range rankReplicas(tablets, "b-3", types) {
			got = append(got, tablet.GetAlias())
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", copyFrom, got, want)
		}
	}
}

func TestUnusableReplicas(t *testing.T) {
	minute := durationpb.New(time.Minute)
	for want, change := range map[string]func(*tabletv1.FullStatus){
		"<nil>":             func(*tabletv1.FullStatus) {},
		"does not respond":  func(s *tabletv1.FullStatus) { s.Server = nil },
		"no longer acts":    func(s *tabletv1.FullStatus) { s.OwnType = topov1.TabletType_TABLET_TYPE_PRIMARY.Enum() },
		"whether it is fit": func(s *tabletv1.FullStatus) { s.Fitness.Divergence = nil },
		"unfit: a=b":        func(s *tabletv1.FullStatus) { s.Fitness.Settings = new("a=b") },
		"unfit: skipped":    func(s *tabletv1.FullStatus) { s.Fitness.Divergence = new("skipped") },
		"not replicating":   func(s *tabletv1.FullStatus) { s.Replication.Applier = new("No") },
		"delayed":           func(s *tabletv1.FullStatus) { s.Replication.Delay = minute },
		"lags":              func(s *tabletv1.FullStatus) { s.Lag = &tabletv1.LagStatus{HeartbeatLag: minute} },
	} {
		s := &tabletv1.FullStatus{
			OwnType: topov1.TabletType_TABLET_TYPE_RDONLY.Enum(), Server: &tabletv1.ServerStatus{Responding: new(true)},
			Fitness:     &tabletv1.FitnessStatus{Settings: new(""), Divergence: new("")},
			Replication: &tabletv1.ReplicationStatus{Receiver: new("Yes"), Applier: new("Yes")},
		}
		change(s)
		if got := fmt.Sprint(cmp.Or(checkFit(s), checkReplicating(s))); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
