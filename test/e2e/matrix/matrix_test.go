package matrix

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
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
			f.load = bank.StartLoad(t, f.db)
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
