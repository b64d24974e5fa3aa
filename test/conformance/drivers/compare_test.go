package drivers

import (
	"database/sql"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// connectorJ is the driver of Debian's package libmariadb-java.
const connectorJ = "/usr/share/java/mariadb-java-client.jar"

// comparedPrograms run testdata/scenario.txt and steps of their own in each mode of a driver. They
// print a line for each step, with its mode, name and result separated by tabs. The result of a
// failed step is "error", the error's number and its SQLSTATE.
var comparedPrograms = []script{
	{
		name: "connector-j", program: "java", args: []string{"-cp", connectorJ, "java/Compare.java"},
		requiredFile: connectorJ,
	},
	{name: "php-pdo", program: "php", args: []string{"php/compare.php"}},
	{
		name: "node-mysql2", program: "node", args: []string{"node/compare.js"},
		requiredFile: "node/node_modules/mysql2/package.json",
	},
}

// TestAgainstOneServer checks that drivers get the same answers from sharded tables as from a
// single server.
func TestAgainstOneServer(t *testing.T) {
	testenv.Require(t, testenv.Full)
	config, err := filepath.Abs("testdata/compare.yaml")
	if err != nil {
		t.Fatal(err)
	}
	servers.ForEach(t, func(t *testing.T, single *servers.Server) {
		c := cluster.Start(t, cluster.Options{Flavor: single.Flavor, Args: []string{"--config", config}})
		createComparedTables(t, c, single)
		for _, s := range comparedPrograms {
			t.Run(s.name, func(t *testing.T) {
				s.requireInstalled(t)
				want, _ := s.steps(t, single.Addr, single.Flavor)
				got, messages := s.steps(t, c.Gateway, single.Flavor)
				compareSteps(t, got, want)
				if t.Failed() {
					t.Logf("the gateway's errors, including the expected ones:\n%s", messages)
				}
			})
		}
	})
}

var shardByClause = regexp.MustCompile(` SHARD BY \(\w+\)`)

func createComparedTables(t *testing.T, c *cluster.Cluster, single *servers.Server) {
	t.Helper()
	schema, err := os.ReadFile("testdata/compare.sql")
	if err != nil {
		t.Fatal(err)
	}
	sharded := c.DB("app")
	for statement := range strings.SplitSeq(strings.TrimSuffix(string(schema), ";\n"), ";\n") {
		execWrite(t, sharded, statement)
	}
	db, err := sql.Open("mysql", "root@tcp("+single.Addr+")/?multiStatements=true")
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	execWrite(t, db, "CREATE DATABASE app; USE app; "+shardByClause.ReplaceAllString(string(schema), ""))
}

// step is a line of a compared program's output.
type step struct{ mode, name, result string }

// steps runs a compared program against addr. It also returns the messages of the failed steps.
func (s script) steps(t *testing.T, addr, flavor string) (steps []step, messages string) {
	t.Helper()
	out, messages, err := tryAt(t, addr, flavor, nil, tool(t, s.program), s.args...)
	if err != nil {
		t.Fatalf("%s against %s: %v\n%s\n%s", s.name, addr, err, clip(messages), clip(out))
	}
	for line := range strings.Lines(out) {
		fields := strings.SplitN(strings.TrimSuffix(line, "\n"), "\t", 3)
		if len(fields) != 3 {
			t.Fatalf("%s printed %q", s.name, clip(line))
		}
		steps = append(steps, step{mode: fields[0], name: fields[1], result: fields[2]})
	}
	return steps, messages
}

func compareSteps(t *testing.T, got, want []step) {
	t.Helper()
	if len(got) != len(want) || len(want) == 0 {
		t.Fatalf("%d steps ran through the gateway, and %d on one server", len(got), len(want))
	}
	for i, w := range want {
		// A step with a mistake in it would fail on both sides, and compare nothing.
		mustFail := strings.HasPrefix(w.name, "! ")
		failed := strings.HasPrefix(w.result, "error ")
		if failed != mustFail {
			t.Errorf("%s: %s: unexpected result on one server: %s", w.mode, w.name, clip(w.result))
		}
		if got[i] != w {
			t.Errorf("%s: %s\n   gateway: %s\none server: %s", w.mode, w.name, clip(got[i].result), clip(w.result))
		}
	}
}
