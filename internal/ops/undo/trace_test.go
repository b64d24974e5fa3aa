package undo

import (
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// TestPrunedRecordsAreNoticed lets the workflows of another keyspace displace a record.
func TestPrunedRecordsAreNoticed(t *testing.T) {
	for name, later := range map[string]struct {
		count, bytes int
		wait         time.Duration
		wantsPruned  bool
	}{
		"kept":     {count: 100, wait: time.Hour},
		"by age":   {wait: run.KeepFinishedFor, wantsPruned: true},
		"by count": {count: run.KeepFinished, wantsPruned: true},
		"by size":  {count: run.KeepFinishedBytes >> 17, bytes: 1 << 17, wantsPruned: true},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			store := mem.New()
			defer store.Close()
			ctx, tp := t.Context(), topo.New(store)
			journal := run.NewJournal(tp, slog.New(slog.DiscardHandler))
			noise := make([]byte, later.bytes) // records are compressed
			_, _ = rand.Read(noise)
			record := func(id string) {
				plan := workflow.Plan{ID: id, Kind: "recovery", Facts: workflow.Facts{"noise": workflow.Data(noise)}}
				if err := journal.Decline(ctx, plan, 1); err != nil {
					t.Fatal(err)
				}
				<-time.After(time.Second)
			}
			since := time.Now()
			record("shop.first")
			for i := range later.count {
				record(fmt.Sprint("shops.r", i))
			}
			<-time.After(later.wait)
			if err := journal.Prune(ctx); err != nil {
				t.Fatal(err)
			}
			got, err := workflowsSince(ctx, tp, "shop", since)
			if errors.Is(err, errPruned) != later.wantsPruned || !later.wantsPruned && len(got) != 1 {
				t.Errorf("%s: got %d records, %v", name, len(got), err)
			}
			if _, err := workflowsSince(ctx, tp, "shop", time.Now().Add(-time.Minute)); err != nil {
				t.Errorf("%s: the last minute is complete, but: %v", name, err)
			}
		})
	}
}

func TestRemovedSince(t *testing.T) {
	spec, err := anypb.New(&reshardv1.ReshardSpec{
		SourceShards: []string{"-40", "40-80", "80-"}, TargetShards: []string{"-"},
	})
	if err != nil {
		t.Fatal(err)
	}
	ended := &timestamppb.Timestamp{Seconds: 20}
	finished := []topo.WorkflowEntry{
		{Record: &workflowv1.Workflow{Spec: spec, UpdatedAt: ended}}, {Record: &workflowv1.Workflow{UpdatedAt: ended}},
	}
	existing := []*topov1.Shard{{Name: new("-40")}, {Name: new("80-"), CreatedAt: &timestamppb.Timestamp{Seconds: 30}}}
	for since, want := range map[int64]string{10: "[40-80 80- -]", 25: "[]"} {
		if got := fmt.Sprint(removedSince(time.Unix(since, 0), existing, finished)); got != want {
			t.Errorf("since %d: got %s, want %s", since, got, want)
		}
	}
	for operation, want := range map[string]string{movement.Verify: "[40-80 80-]", movement.Switch: "[40-80 80- -]"} {
		finished[0].Record.History = []*workflowv1.Ended{{Name: new(run.FirstOperation)}, {Name: &operation}}
		if got := fmt.Sprint(removedSince(time.Unix(10, 0), existing, finished)); got != want {
			t.Errorf("after %s: got %s, want %s", operation, got, want)
		}
	}
}
