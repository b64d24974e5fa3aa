package main

import (
	"io"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestLargeBench runs the benchmark with a table of twice the buffer pool. The benchmark checks the
// rows and the answers. No timing is asserted.
func TestLargeBench(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			cfg, err := parseFlags([]string{
				"-flavor", flavor, "-large-rows", "100000", "-large-dir", "",
				"-pelorus", cluster.Binary(t), "-out", t.TempDir(),
			}, io.Discard)
			if err == nil {
				err = runLargeBench(t.Context(), cfg, t.Output())
			}
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

// TestLargeReport evaluates invented times of a run that ended before its third shard.
func TestLargeReport(t *testing.T) {
	size := func(rows int, rebuild, shardBy float64) *largeResult {
		return &largeResult{
			Rows:    rows,
			Steps:   []largeStep{{Name: stepRebuild, Seconds: rebuild}, {Name: stepShardBy, Seconds: shardBy}},
			Queries: []*largeQuery{{SingleSeconds: 1, ShardedSeconds: 8}, {SingleSeconds: 8, ShardedSeconds: 1}},
		}
	}
	var out strings.Builder
	(&largeReport{Sizes: []*largeResult{size(1, 10, 30), size(4, 40, 180)}}).print(&out)
	for text, want := range map[string]bool{
		"rebuild: 3.00; goal of at most 4: met":         true,
		"smaller size: 6.00; goal of at most 5: MISSED": true,
		"one server: 1.00; goal of at most 1.5: met":    true,
		"worst query: 8.00; goal of at most 4: MISSED":  true,
		stepThirdShard: false,
	} {
		if strings.Contains(out.String(), text) != want {
			t.Errorf("%q should appear: %t\n%s", text, want, &out)
		}
	}
}
