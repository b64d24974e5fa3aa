package batches

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func TestOnlyProvenBoundsAreShown(t *testing.T) {
	one := []*topov1.Shard{{Name: new("-")}}
	two := []*topov1.Shard{{Name: new("-80")}, {Name: new("80-")}}
	reversed := []*topov1.Shard{{Name: new("-"), ServedUntil: &timestamppb.Timestamp{Seconds: 1}}}
	for name, tt := range map[string]struct {
		before, after []*topov1.Shard
		since         int64
		want          string
	}{
		"one shard":            {one, one, 0, "none after it"},
		"two shards":           {two, two, 0, "may be done too"},
		"copied position lost": {one, one, 5, "may be done too"},
		"reshard":              {one, two, 0, "unknown"},
		"reversed reshard":     {one, reversed, 0, "unknown"},
	} {
		j := &job{layout: layoutOf(tt.after), least: &batchv1.Position{}}
		got := j.describeDone(workflow.Facts{
			factLayout: workflow.Texts(layoutOf(tt.before)), factLayoutSince: workflow.Number(tt.since),
		})
		if !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
