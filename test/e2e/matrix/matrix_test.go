package matrix

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestVersions takes one cluster of each version through every feature, under cross-shard
// transfers. PELORUS_SERVER selects one version.
func TestVersions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	versions := servers.Versions(t)
	if only := os.Getenv("PELORUS_SERVER"); only != "" {
		versions = []string{only}
	}
	for _, version := range versions {
		t.Run(version, func(t *testing.T) {
			f := start(t, version)
			f.step("cross-shard statements", crossShardStatements)
			f.step("commit after a read", commitAfterRead)
			f.step("character sets", characterSets)
			f.step("users", users)
			// Unlimited transfers would take the processors from the operations.
			f.load = bank.StartPacedLoad(t, 200*time.Millisecond, f.db)
			f.step("backup", backUp)
			f.step("failover and rewind", failOverAndRewind)
			f.step("clone", clone)
			f.step("online schema change", changeSchema)
			f.step("point-in-time restore", restore)
			f.step("reshard", reshard)
			f.step("audit", audit)
		})
	}
}

// TestMatrixCoversTestedSeries keeps the versions that get no warning equal to those in the matrix,
// and to those that the README lists.
func TestMatrixCoversTestedSeries(t *testing.T) {
	readme, err := os.ReadFile("../../../README.md")
	must(t, err)
	versions := servers.Versions(t)
	if len(versions) != len(flavor.TestedSeries()) {
		t.Errorf("the matrix has %v, but the tested series are %v", versions, flavor.TestedSeries())
	}
	for _, series := range flavor.TestedSeries() {
		name := strings.ToLower(strings.ReplaceAll(series, " ", "-"))
		covers := func(version string) bool { return strings.HasPrefix(name+".", version+".") }
		if !slices.ContainsFunc(versions, covers) {
			t.Errorf("the matrix %v lacks %s", versions, series)
		}
		if !strings.Contains(string(readme), series) {
			t.Errorf("README.md does not list %s", series)
		}
	}
}

// TestUntestedVersionWarns starts a cluster on a MariaDB that reports the version of an untested
// series.
func TestUntestedVersionWarns(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const version, warning = "10.10.7-MariaDB", "not tested with MariaDB 10.10"
	genuine := testedBinary(t, "mariadb-10.11")
	installDB, err := genuine.Tool("mariadb-install-db")
	must(t, err)
	bin := filepath.Join(servers.TempDir(t), "bin")
	must(t, os.Mkdir(bin, 0o700))
	for name, script := range map[string]string{
		"mariadbd": fmt.Sprintf(`[ "$1" != --version ] || exec echo Ver %s; exec %s "$@" --version=%[1]s`,
			version, genuine.Path),
		// The agent refuses data that a newer series has written.
		"mariadb-install-db": fmt.Sprintf(`%s "$@" || exit; for arg; do case $arg in --datadir=*) `+
			`printf %s >"${arg#*=}/mysql_upgrade_info";; esac; done`, installDB, version),
	} {
		must(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	}
	c := cluster.Start(t, cluster.Options{
		Server: filepath.Join(bin, "mariadbd"), Args: []string{"--shards=-", "--replicas", "0"},
	})
	up, err := exec.CommandContext(t.Context(), c.Bin, "up", "--detach", "--dir", c.Dir).CombinedOutput()
	must(t, err)
	log, err := os.ReadFile(filepath.Join(c.Dir, "logs", "tablet-zone1-101.log"))
	must(t, err)
	doctor, _ := c.Try("doctor") // other findings may set the exit status
	for source, text := range map[string]string{"up": string(up), "the agent": string(log), "doctor": doctor} {
		if !strings.Contains(text, warning) {
			t.Errorf("%s gives no warning:\n%s", source, text)
		}
	}
}

// testedBinary returns the server of a version, which must not be one that gets a warning.
func testedBinary(t *testing.T, version string) mysqld.Binary {
	t.Helper()
	b, err := mysqld.Inspect(t.Context(), servers.BinaryOf(t, version))
	must(t, err)
	if warning := b.Flavor.UntestedWarning(); warning != "" {
		t.Errorf("%s; update flavor.TestedSeries", warning)
	}
	return b
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
