// Package drivers runs third-party drivers, ORMs, command line clients, dump tools and sysbench
// against a gateway with a sharded keyspace, on MySQL and MariaDB. These tools represent what
// applications expect.
//
// SQL semantics are covered by the planner and executor tests. A test fails if its tool is not
// installed.
package drivers

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// scriptTimeout limits one external command on a busy machine. Each takes a few seconds on an idle
// one.
const scriptTimeout = 2 * time.Minute

func TestMySQL(t *testing.T) { runAll(t, servers.MySQL) }

func TestMariaDB(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runAll(t, servers.MariaDB)
}

// runAll runs all checks against one cluster, sequentially because they share tables. The two
// flavors run in parallel.
func runAll(t *testing.T, flavor string) {
	t.Parallel()
	config, err := filepath.Abs("testdata/cluster.yaml")
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--config", config}})
	t.Run("placement", func(t *testing.T) { testRowPlacement(t, c) })
	for _, s := range scripts {
		t.Run(s.name, func(t *testing.T) {
			if !slices.Contains(gateScripts, s.name) {
				testenv.Require(t, testenv.Full)
			}
			clearTables(t, c)
			s.run(t, c)
		})
	}
	t.Run("go", func(t *testing.T) { clearTables(t, c); goDriver(t, c) })
	t.Run("cli", func(t *testing.T) { clearTables(t, c); testCLIClients(t, c) })
	t.Run("dump", func(t *testing.T) { clearTables(t, c); testDumpAndRestore(t, c) })
	t.Run("sysbench", func(t *testing.T) { sysbench(t, c) })
	t.Run("dump with placement", func(t *testing.T) { testDumpWithPlacement(t, c) })
	t.Run("dump with definers", func(t *testing.T) { testDumpWithDefiners(t, c) })
}

// clearTables deletes the rows left by an earlier check.
func clearTables(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	db := c.DB("app")
	for _, table := range []string{"item", "kinds", "note"} {
		if _, err := db.Exec("DELETE FROM " + table); err != nil {
			t.Fatal(err)
		}
	}
}

// script checks one driver. It prints an "ok ..." line for each passed check and exits with an
// error if a check fails.
type script struct {
	name         string
	program      string
	args         []string
	requiredFile string // must exist in addition to the interpreter
	checks       int    // expected number of ok lines
}

// gateScripts has one script for each implementation of the protocol. Django uses the C library.
var gateScripts = []string{"pymysql", "django", "php-pdo", "node-mysql2"}

var scripts = []script{
	{name: "pymysql", program: "/usr/bin/python3", args: []string{"python/checks.py", "pymysql"}, checks: 7},
	{name: "mysqlclient", program: "/usr/bin/python3", args: []string{"python/checks.py", "MySQLdb"}, checks: 7},
	{
		name: "sqlalchemy-pymysql", program: "/usr/bin/python3", args: []string{"python/alchemy.py", "pymysql"},
		checks: 5,
	},
	{
		name: "sqlalchemy-mysqlclient", program: "/usr/bin/python3", args: []string{"python/alchemy.py", "mysqldb"},
		checks: 5,
	},
	{name: "django", program: "/usr/bin/python3", args: []string{"django/checks.py", "app"}, checks: 5},
	{name: "django-unsharded", program: "/usr/bin/python3", args: []string{"django/checks.py", "ids"}, checks: 5},
	{name: "php-pdo", program: "php", args: []string{"php/checks.php"}, checks: 16},
	{name: "perl-dbd", program: "/usr/bin/perl", args: []string{"perl/checks.pl"}, checks: 13},
	{
		name: "node-mysql2", program: "node", args: []string{"node/checks.js"},
		requiredFile: "node/node_modules/mysql2/package.json", checks: 13,
	},
}

func (s script) requireInstalled(t *testing.T) {
	t.Helper()
	if s.requiredFile == "" {
		return
	}
	if _, err := os.Stat(s.requiredFile); err != nil {
		t.Fatalf("%s is not installed: run `make setup` and `scripts/setup.sh java` (%v)", s.name, err)
	}
}

func (s script) run(t *testing.T, c *cluster.Cluster) {
	s.requireInstalled(t)
	out := run(t, c, nil, tool(t, s.program), s.args...)
	got := 0
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, "ok ") {
			got++
		}
	}
	if got != s.checks {
		t.Errorf("%d checks were passed, want %d:\n%s", got, s.checks, clip(out))
	}
}

// tool returns the path of a required executable.
func tool(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Fatalf("%s is not installed: run `make setup` (%v)", name, err)
	}
	return path
}

// mysqlTool returns the path of a MySQL client tool in the directory of mysqld.
func mysqlTool(t *testing.T, name string) string {
	t.Helper()
	return tool(t, filepath.Join(filepath.Dir(servers.Binary(t, servers.MySQL)), name))
}

// run runs a command with the gateway address in its environment and returns its output. stdin may
// be nil. An error fails the test.
func run(t *testing.T, c *cluster.Cluster, stdin []byte, program string, args ...string) string {
	t.Helper()
	out, errOut, err := try(t, c, stdin, program, args...)
	if err != nil {
		t.Fatalf("%s %s: %v\n%s%s", filepath.Base(program), strings.Join(args, " "), err, clip(errOut), clip(out))
	}
	return out
}

// try is like run but returns the error.
func try(
	t *testing.T, c *cluster.Cluster, stdin []byte, program string, args ...string,
) (out, errOut string, err error) {
	t.Helper()
	return tryAt(t, c.Gateway, c.Flavor, stdin, program, args...)
}

// tryAt is like try for the gateway or server at addr.
func tryAt(
	t *testing.T, addr, flavor string, stdin []byte, program string, args ...string,
) (out, errOut string, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), scriptTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	host, port, _ := strings.Cut(addr, ":")
	cmd.Env = append(os.Environ(), "PELORUS_HOST="+host, "PELORUS_PORT="+port, "PELORUS_FLAVOR="+flavor,
		"PYTHONDONTWRITEBYTECODE=1")
	cmd.Stdin = strings.NewReader(string(stdin))
	var o, e strings.Builder
	cmd.Stdout, cmd.Stderr = &o, &e
	err = cmd.Run()
	return o.String(), e.String(), err
}

func address(c *cluster.Cluster) (host, port string) {
	host, port, _ = strings.Cut(c.Gateway, ":")
	return host, port
}

// clip shortens output for a failure message, since it may contain values of several megabytes.
func clip(s string) string {
	const maxLen = 4000
	if len(s) <= maxLen {
		return s
	}
	return s[:maxLen/2] + "\n[...]\n" + s[len(s)-maxLen/2:]
}

// testRowPlacement verifies an assumption of the other checks: rows 1 and 4 are on different
// shards.
func testRowPlacement(t *testing.T, c *cluster.Cluster) {
	db := c.DB("app")
	if _, err := db.Exec("INSERT INTO item (id, name) VALUES (1, 'low'), (4, 'high')"); err != nil {
		t.Fatal(err)
	}
	for shard, want := range map[string]int{"-80": 1, "80-": 4} {
		one := c.DB("app:" + shard)
		var n, id int
		if err := one.QueryRow("SELECT COUNT(*), MIN(id) FROM item").Scan(&n, &id); err != nil {
			t.Fatal(err)
		}
		if n != 1 || id != want {
			t.Errorf("shard %s has %d rows, the first is %d; want one, %d", shard, n, id, want)
		}
	}
}
