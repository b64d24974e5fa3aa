// Package fault checks invariants under process failures and hostile clients. It runs complete
// MySQL and MariaDB clusters under load and kills agents, control nodes, etcd, gateways and
// servers.
//
// Query results of a healthy cluster are tested elsewhere. These tests use only what an operator
// can see: the command line, SQL, logs and /proc.
package fault

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// long reports whether long tests are enabled (`make test-long`).
func long() bool { return testenv.AtLeast(testenv.Long) }

// TestClientFaults checks that a gateway withstands hostile, stalled and idle clients.
func TestClientFaults(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runScenarios(t, cluster.Options{}, []scenario{
		{"hostile", hostileClients},
		{"unread", exhaustPool},
		{"idle", manyIdleClients},
	})
}

// TestProcessFaults kills and pauses each kind of process. It uses a short lease, because the
// outages must outlast the lease.
func TestProcessFaults(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runScenarios(t, cluster.Options{ShortLease: true}, []scenario{
		{"agents", killAgents},
		{"control", killControl},
		{"etcd", killEtcd},
		{"lease without etcd", leaseWithoutEtcd},
		{"gateway", killGateway},
		{"planned", plannedUnderLoad},
		{"emergency", emergencyUnderLoad},
		{"paused", failoverFromPausedPrimary},
	})
}

// scenario is a subtest that injects a fault and checks the result.
type scenario struct {
	name string
	run  func(*fixture)
}

// runScenarios runs all scenarios on one cluster per flavor, so that each also encounters the state
// left by earlier ones.
func runScenarios(t *testing.T, o cluster.Options, scenarios []scenario) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o.Flavor, o.Config = flavor, clusterConfig
			w := newFixture(t, o)
			for _, s := range scenarios {
				t.Run(s.name, func(t *testing.T) { s.run(w.forSubtest(t)) })
			}
		})
	}
}

// fixture is a cluster with the tables that a load needs.
type fixture struct {
	t *testing.T
	*cluster.Cluster
	creds credentials.Credentials
	// loads counts the loads started, so that each gets its own ID range.
	loads *int
}

const keyspace = "commerce"

var tables = []string{
	"CREATE TABLE entry (id BIGINT NOT NULL PRIMARY KEY, worker INT NOT NULL, v BIGINT NOT NULL, pad VARCHAR(100) " +
		"NOT NULL, KEY (worker))",
	"CREATE TABLE account (id BIGINT NOT NULL PRIMARY KEY, v BIGINT NOT NULL)",
}

// clusterConfig is the default cluster of `pelorus up` plus a second control node.
const clusterConfig = `
controls: 2
keyspaces:
  - name: commerce
    shards: ["-80", "80-"]
    replicas: 2
`

func newFixture(t *testing.T, o cluster.Options) *fixture {
	c := cluster.Start(t, o)
	t.Logf("%s: ready after %.1f s", o.Flavor, c.UpDuration.Seconds())
	creds, err := credentials.Load(filepath.Join(c.Dir, "credentials.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	w := &fixture{t: t, Cluster: c, creds: creds, loads: new(int)}
	for _, ddl := range tables {
		c.Pelorus("schema", "apply", keyspace, "--sql", ddl)
	}
	c.Pelorus("sql", "--database", keyspace, "-e", "ALTER VSCHEMA CREATE VINDEX hash USING hash; "+
		"ALTER VSCHEMA ON entry ADD VINDEX hash(id); ALTER VSCHEMA ON account ADD VINDEX hash(id)")
	db := c.DB(keyspace)
	c.WaitFor("the vschema at the gateway", func() error {
		var n int
		return db.QueryRow("SELECT COUNT(*) FROM entry WHERE id IN (1, 2, 3, 4)").Scan(&n)
	})
	return w
}

// forSubtest returns a copy of the fixture bound to a subtest.
func (w *fixture) forSubtest(t *testing.T) *fixture {
	sub := *w
	sub.t, sub.Cluster = t, w.For(t)
	return &sub
}

// process finds a process by its name.
func (w *fixture) process(name string) devcluster.Process {
	w.t.Helper()
	for _, p := range w.Processes() {
		if p.Name == name {
			return p
		}
	}
	w.t.Fatalf("there is no process %s", name)
	return devcluster.Process{}
}

// primaries returns the mysqld processes of all primaries.
func (w *fixture) primaries() []devcluster.Process {
	w.t.Helper()
	list := w.Processes()
	isPrimary := map[string]bool{}
	for _, p := range list {
		if p.Role == devcluster.RoleTablet && p.TabletType == "primary" {
			isPrimary[p.Tablet] = true
		}
	}
	var out []devcluster.Process
	for _, p := range list {
		if p.Role == devcluster.RoleMysqld && isPrimary[p.Tablet] {
			out = append(out, p)
		}
	}
	if len(out) == 0 {
		w.t.Fatal("no shard has a primary")
	}
	return out
}

// server opens a connection pool directly to a server, using the DBA account.
func (w *fixture) server(p devcluster.Process) *sql.DB {
	w.t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.Passwd = "tcp", fmt.Sprintf("127.0.0.1:%d", p.Port), w.creds.DBA.User,
		w.creds.DBA.On(p).Secret()
	cfg.Logger = nopLogger{}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	w.t.Cleanup(func() { db.Close() })
	return db
}

// appConnections counts the gateways' connections to a server.
func appConnections(ctx context.Context, db *sql.DB) (n int, err error) {
	err = db.QueryRowContext(ctx,
		"SELECT COUNT(*) FROM information_schema.processlist WHERE LEFT(user, 4) = 'plr_'").Scan(
		&n)
	return n, err
}

// rss returns the resident memory of a process in bytes.
func rss(t testing.TB, pid int) int {
	t.Helper()
	return procField(t, pid, "VmRSS:") << 10
}

// peakRSS returns the peak resident memory of a process in bytes.
func peakRSS(t testing.TB, pid int) int {
	t.Helper()
	return procField(t, pid, "VmHWM:") << 10
}

func procField(t testing.TB, pid int, name string) int {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatalf("read the memory of process %d: %v", pid, err)
	}
	for line := range bytes.Lines(b) {
		if rest, ok := bytes.CutPrefix(line, []byte(name)); ok {
			n, err := strconv.Atoi(strings.Fields(string(rest))[0])
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
	}
	t.Fatalf("process %d has no %s", pid, name)
	return 0
}

const mib = 1 << 20

// logSince returns a process's log starting at byte offset size.
func logSince(t testing.TB, p devcluster.Process, size int64) string {
	t.Helper()
	b, err := os.ReadFile(p.Log)
	if err != nil {
		t.Fatal(err)
	}
	return string(b[min(int64(len(b)), size):])
}

func logSize(t testing.TB, p devcluster.Process) int64 {
	t.Helper()
	st, err := os.Stat(p.Log)
	if err != nil {
		t.Fatal(err)
	}
	return st.Size()
}

// nopLogger discards driver log messages, because these tests break connections on purpose.
type nopLogger struct{}

func (nopLogger) Print(...any) {}

// sustainFault waits for d while the load runs. It returns early if the load fails.
func sustainFault(d time.Duration, l *load) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-l.failed:
	}
}
