package reshard_test

import (
	"strings"
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
)

func TestCheck(t *testing.T) {
	for _, c := range []struct{ from, to, want string }{
		{"-", "-80 80-", ""}, {"-80 80-", "-40 40-c0 c0-", ""}, {"40-80 -40", "-20 20-80", ""},
		{"-", "-80", "both must have the same"}, {"-80 c0-", "-", "leave a gap or overlap"},
		{"-80 40-", "-", "leave a gap or overlap"}, {"-80 80-", "-80 80-c0 c0-", "both a source and a target"},
		{"", "-", "must be named"}, {"-", "", "must be named"}, {"x", "-", "shard x"},
	} {
		err := reshard.Check(&reshardv1.ReshardSpec{
			SourceShards: strings.Fields(c.from), TargetShards: strings.Fields(c.to),
		})
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("from %q to %q: %v, want %q", c.from, c.to, err, c.want)
		}
	}
}
