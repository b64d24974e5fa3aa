package main

import (
	"bytes"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestScaleSummary checks that idle CPU time, which grows with the shards, does not count against
// the goal, and that a uniformly slow round does not distort a ratio.
func TestScaleSummary(t *testing.T) {
	// Each series runs at full speed for two rounds and at a tenth for one.
	measured := func(workload string, shards int, perSecond int64, cost, idle time.Duration) *series {
		s := &series{Workload: workload, Shards: shards, IdleServers: idle}
		for _, n := range []int64{perSecond, perSecond / 10, perSecond} {
			s.Samples = append(s.Samples, scaleSample{
				Transactions: n, Elapsed: time.Second, ServerCPU: time.Duration(n)*cost + idle,
			})
		}
		return s
	}
	r := &scaleReport{Series: []*series{
		measured(workloadTPCC, 0, 1000, time.Millisecond, 0),
		measured(workloadTPCC, 2, 600, time.Millisecond, 50*time.Millisecond),
		measured(workloadTPCC, 8, 500, 1100*time.Microsecond, 200*time.Millisecond),
		measured(workloadORM, 2, 1000, 100*time.Microsecond, 0),
		measured(workloadORM, 8, 1000, 300*time.Microsecond, 0),
		{Workload: workloadProbe, Shards: 2}, // interrupted
	}}
	var out bytes.Buffer
	r.print(&out)
	for _, want := range []string{
		"tpcc: server CPU at 8 shards relative to 2: 1.10, goal at most 1.20: met",
		"orm: server CPU at 8 shards relative to 2: 3.00, goal at most 1.20: MISSED",
		"relative to direct: 0.60, goal at least 0.70: MISSED",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, out.String())
		}
	}
}

func TestScaleConfigIsValid(t *testing.T) {
	cfg, err := parseFlags([]string{"-quick", "-what", "scale", "-shards", "8,1,8"}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	files, err := cfg.scale.files(cfg.Flavor)
	if err != nil {
		t.Fatal(err)
	}
	loaded, err := spec.Parse(files["cluster.yaml"])
	if err != nil {
		t.Fatal(err)
	}
	var shards []int
	for _, k := range loaded.Keyspaces {
		shards = append(shards, len(k.Shards.Ranges))
	}
	if !slices.Equal(shards, []int{1, 1, 8}) {
		t.Errorf("keyspaces of %v shards, want the direct one, 1 and 8", shards)
	}
}

// TestScaleBench runs every workload with its checks through a gateway. No timing is asserted.
func TestScaleBench(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			// As in package cluster, a primary on an overloaded machine must not fence itself.
			t.Setenv("PELORUS_TABLET_LEASE", cluster.LongLease.String())
			cfg, err := parseFlags([]string{
				"-quick", "-what", "scale", "-flavor", flavor, "-shards", "2", "-rounds", "1", "-warehouses", "2",
				"-clients", "4", "-users", "40", "-scale-workloads", strings.Join(scaleWorkloads(), ","),
				"-pelorus", cluster.Binary(t), "-out", t.TempDir(),
			}, io.Discard)
			if err != nil {
				t.Fatal(err)
			}
			if err := runAll(t.Context(), cfg, t.Output()); err != nil {
				t.Fatal(err)
			}
		})
	}
}
