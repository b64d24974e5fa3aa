package cluster_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/release"
)

// clusterFile writes a file with one tablet and further lines, and returns its path.
func clusterFile(t *testing.T, lines string) string {
	path := filepath.Join(t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(path, []byte("keyspaces: [{name: k, shards: 1, replicas: 0}]\n"+lines), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestUpAndApply changes one cluster with `up --config`, with `apply` and by hand.
func TestUpAndApply(t *testing.T) {
	testenv.Require(t, testenv.Full)
	first := clusterFile(t, "")
	c := cluster.Start(t, cluster.Options{Args: []string{"--config", first}})
	up := []string{"up", "--detach", "--dir", c.Dir, "--config"}
	wantRunning := func(when, more string) {
		t.Helper()
		want := strings.Fields("topo control-1 gateway-1 tablet-zone1-101 mysqld-zone1-101 " + more)
		slices.Sort(want)
		if got := slices.Sorted(maps.Keys(c.Running())); !slices.Equal(got, want) {
			t.Fatalf("%s: %v run, want %v", when, got, want)
		}
	}

	c.Pelorus("local", "add-shards", "k", "80-", "--replicas", "0", "--dir", c.Dir)
	c.WaitFor("the adoption of the new tablet", func() error {
		if out := c.Pelorus("cluster", "spec", "show", "--json"); strings.Count(out, `"zone1-201"`) < 3 {
			return fmt.Errorf("it is not yet reported, assigned and a primary: %s", out)
		}
		return nil
	})
	c.Pelorus("local", "remove-shards", "k", "80-", "--force", "--dir", c.Dir)
	c.Pelorus("apply", "--wait", "--file", clusterFile(t, "gateways: 2"))
	wantRunning("after apply", "gateway-2")

	if out := c.Pelorus(append(up, first)...); !strings.Contains(out, "keeps the spec") {
		t.Errorf("up does not say that it ignores the file:\n%s", out)
	}
	_, err := c.Try(append(up, clusterFile(t, "server_version: 10.1"))...)
	wantExit(t, err, 2, "line 2")
	wantRunning("after an unchanged and a rejected file", "gateway-2")

	// A rolling restart would have added a tablet to stand in for the only one.
	c.Down()
	out := c.Pelorus(append(up, clusterFile(t, "gateways: 1\nserver_options: [table_open_cache = 777]"))...)
	wantRunning("after a changed file", "")
	var size int
	err = c.DB("k").QueryRow("SELECT @@global.table_open_cache").Scan(&size)
	if size != 777 || strings.Contains(out, "zone1-102") {
		t.Errorf("table_open_cache is %d (%v) after:\n%s", size, err, out)
	}
}

// TestCorrectedFile repeats the first start after a server has rejected an option.
func TestCorrectedFile(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := cluster.Start(t, cluster.Options{Args: minimalArgs})
	c.Pelorus("down", "--purge", "--dir", c.Dir)
	up := []string{"up", "--detach", "--dir", c.Dir, "--flavor", c.Flavor, "--gateway-port=0", "--control-port=0"}
	_, err := c.Try(append(up, "--config", clusterFile(t, "server_options: [no-such-option = 1]"))...)
	wantExit(t, err, 1, "no-such-option")
	if left := c.Running(); len(left) > 0 {
		t.Errorf("the failed start left %v", left)
	}
	c.Pelorus(append(up, "--config", clusterFile(t, ""))...)
}

// TestOlderControlNode creates and restarts a cluster whose control node is of the last release.
// The cluster must follow a changed file, although its version is not that of this tree.
func TestOlderControlNode(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := cluster.Start(t, cluster.Options{
		Args: []string{"--config", clusterFile(t, ""), "--bin", "control=" + release.Previous(t).Binary(t)},
	})
	c.Down()
	c.Up()
	before := c.Running()
	c.Pelorus("up", "--detach", "--dir", c.Dir, "--config", clusterFile(t, "gateways: 2"))
	c.Kill("gateway-2")
	if after := c.Running(); !maps.Equal(before, after) {
		t.Errorf("a second gateway has changed the processes from %v to %v", before, after)
	}
}
