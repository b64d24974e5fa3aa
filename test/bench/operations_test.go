package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOperationsSummary checks that the mean leaves out idle CPU time and the cold gateway.
func TestOperationsSummary(t *testing.T) {
	const s = time.Second
	idle := operationSample{Elapsed: 2 * s, GatewayCPU: 2 * s, ServerCPU: 4 * s, ManagerCPU: 6 * s}
	measured := func(ratio time.Duration, isWarm bool) *operationSeries {
		busy := operationSample{Runs: 10, Elapsed: s, GatewayCPU: 2 * s, ServerCPU: ratio * s, ManagerCPU: 4 * s}
		return &operationSeries{
			Part: partCPU, IsWarm: isWarm,
			Direct: []operationSample{{Runs: 10, ServerCPU: s}}, Sharded: []operationSample{busy.less(idle)},
		}
	}
	r := &operationsReport{Series: []*operationSeries{measured(3, true), measured(12, true), measured(50, false)}}
	var out strings.Builder
	r.printPart(&out, partCPU)
	if want := "2 operations on a warm gateway: 6.00"; !strings.Contains(out.String(), want) {
		t.Errorf("the report lacks %q:\n%s", want, &out)
	}
}

// TestOperationsBench runs each part on tiny tables. No timing is asserted.
func TestOperationsBench(t *testing.T) {
	testenv.Require(t, testenv.Full)
	// As in package cluster, a primary on an overloaded machine must not fence itself.
	t.Setenv("PELORUS_TABLET_LEASE", cluster.LongLease.String())
	for _, flavor := range servers.Flavors() {
		for _, part := range operationParts() {
			t.Run(flavor+"/"+part, func(t *testing.T) {
				profile := filepath.Join(t.TempDir(), "profile")
				cfg, err := parseFlags([]string{
					"-what", whatOperations, "-flavor", flavor, "-operation-parts", part, "-operation-shards", "2",
					"-operation-users", "100", "-operation-rounds", "1", "-seconds", "1", "-profile", profile,
					"-pelorus", cluster.Binary(t), "-out", t.TempDir(),
				}, io.Discard)
				if err != nil {
					t.Fatal(err)
				}
				if err := runAll(t.Context(), cfg, t.Output()); err != nil {
					t.Fatal(err)
				}
				if _, err := os.Stat(profile + ".post_by_id-small"); err != nil && part == partCPU {
					t.Error(err)
				}
			})
		}
	}
}
