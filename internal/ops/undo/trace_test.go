package undo

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestRemovedSince(t *testing.T) {
	spec, err := anypb.New(&reshardv1.ReshardSpec{SourceShards: []string{"-40", "40-80", "80-"}})
	if err != nil {
		t.Fatal(err)
	}
	ended := &timestamppb.Timestamp{Seconds: 20}
	finished := []topo.WorkflowEntry{
		{Record: &workflowv1.Workflow{Spec: spec, UpdatedAt: ended}}, {Record: &workflowv1.Workflow{UpdatedAt: ended}},
	}
	existing := []*topov1.Shard{{Name: new("-40")}, {Name: new("80-"), CreatedAt: &timestamppb.Timestamp{Seconds: 30}}}
	for since, want := range map[int64]string{10: "[40-80 80-]", 25: "[]"} {
		if got := fmt.Sprint(removedSince(time.Unix(since, 0), existing, finished)); got != want {
			t.Errorf("since %d: got %s, want %s", since, got, want)
		}
	}
}
