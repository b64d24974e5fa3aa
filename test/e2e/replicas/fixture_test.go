package replicas

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// fixture is a cluster with the keyspace "app". If it has two shards, ID 1 is on -80 and ID 4 on
// 80-.
type fixture struct {
	*cluster.Cluster
	t *testing.T
}

func start(t *testing.T, flavor, shards string, replicas int) fixture {
	keepBlockers := []string{"PELORUS_TABLET_MAX_APPLIER_WAIT=0"} // stall needs its table lock
	fx := fixture{cluster.Start(t, cluster.Options{Flavor: flavor, Env: keepBlockers, Args: []string{
		"--keyspace=app", "--shards=" + shards, fmt.Sprint("--replicas=", replicas),
		"--schema=testdata/schema.sql", "--vschema=testdata/vschema.json",
	}}), t}
	fx.Pelorus("orchestrator", "mode", "observe")
	fx.Pelorus("user", "set", "writer", "--no-password",
		"--read-splitting=read-your-writes", "--max-replica-lag=1h")
	fx.Pelorus("user", "grant", "writer", "shard_admin", "*.*") // it calls routines on one shard
	fx.Pelorus("user", "set", "reader", "--no-password",
		"--read-splitting=eventual", "--max-replica-lag=1h", "--read-only")
	fx.connect("root", "app").exec("INSERT INTO item (id, n) VALUES (1, 0), (4, 0)",
		"INSERT INTO latch (id, n) VALUES (1, 0), (4, 0)")
	return fx
}

// step runs a subtest on which later ones depend.
func (fx fixture) step(name string, f func(fixture)) {
	if !fx.t.Run(name, func(t *testing.T) { f(fixture{fx.For(t), t}) }) {
		fx.t.FailNow()
	}
}

type conn struct {
	*sql.Conn
	t *testing.T
}

func (fx fixture) open(dsn string) conn {
	db, err := sql.Open("mysql", dsn+"?multiStatements=true")
	if err != nil {
		fx.t.Fatal(err)
	}
	db.SetMaxIdleConns(0)
	c := conn{t: fx.t}
	fx.WaitFor("a connection", func() error { c.Conn, err = db.Conn(fx.t.Context()); return err })
	fx.t.Cleanup(func() { _, _ = c.Close(), db.Close() })
	return c
}

func (fx fixture) connect(user, target string) conn {
	return fx.open(user + "@tcp(" + fx.Gateway + ")/" + target)
}

func (c conn) exec(statements ...string) {
	c.t.Helper()
	for _, q := range statements {
		if _, err := c.ExecContext(c.t.Context(), q); err != nil {
			c.t.Fatalf("%s: %v", q, err)
		}
	}
}

// value returns a query's first value. With args, the query is prepared.
func (c conn) value(q string, args ...any) (v string) {
	c.t.Helper()
	if err := c.QueryRowContext(c.t.Context(), q, args...).Scan(&v); err != nil {
		c.t.Fatalf("%s: %v", q, err)
	}
	return v
}

func (c conn) expect(want, q string, args ...any) {
	c.t.Helper()
	if got := c.value(q, args...); got != want {
		c.t.Errorf("%s: got %s, want %s", q, got, want)
	}
}

// background runs a query and delivers its first value or its error.
func (c conn) background(ctx context.Context, q string, args ...any) <-chan string {
	done := make(chan string, 1)
	go func() {
		var v string
		if err := c.QueryRowContext(ctx, q, args...).Scan(&v); err != nil {
			v = err.Error()
		}
		done <- v
	}()
	return done
}

// server is a running server with an administrator's connection.
type server struct {
	devcluster.Process
	conn
	replica bool
}

// servers returns the running servers by port.
func (fx fixture) servers() map[string]server {
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	if err != nil {
		fx.t.Fatal(err)
	}
	out := map[string]server{}
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleMysqld && p.Pid != nil {
			c := fx.open(fmt.Sprintf("%s:%s@tcp(127.0.0.1:%d)/", creds.DBA.User, creds.DBA.On(p).Secret(), p.Port))
			out[strconv.Itoa(p.Port)] = server{p, c, c.value("SELECT @@read_only") != "0"}
		}
	}
	return out
}

// These queries return the port of the server that produced the result.
const (
	point     = "SELECT @@port FROM item WHERE id = 1"
	scattered = "SELECT @@port FROM item"
	gathered  = "SELECT @@port + RANK() OVER (ORDER BY a.n) - 1 FROM item a JOIN item b ON a.id < b.id"
)

// await waits until q, which selects @@port, runs on a replica or on a primary.
func (fx fixture) await(c conn, replica bool, q string, args ...any) (s server) {
	fx.t.Helper()
	all := fx.servers()
	fx.WaitFor(fmt.Sprintf("replica=%t for %s", replica, q), func() error {
		if s = all[c.value(q, args...)]; s.Port == 0 || s.replica != replica {
			return fmt.Errorf("it ran on %q", s.Tablet)
		}
		return nil
	})
	for _, other := range all {
		if other.Port != s.Port {
			_ = other.Close()
		}
	}
	return s
}

// stall blocks the appliers of all replicas. Their receivers keep sending semi-sync ACKs.
func (fx fixture) stall() (resume func()) {
	all := fx.servers()
	for _, s := range all {
		if s.replica {
			s.exec("LOCK TABLES app.latch READ")
		}
	}
	fx.connect("root", "app").exec("UPDATE latch SET n = n + 1")
	return sync.OnceFunc(func() {
		for _, s := range all {
			_ = s.Close()
		}
	})
}

func (fx fixture) gateway() (gateway devcluster.Process) {
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleGateway {
			gateway = p
		}
	}
	return gateway
}

// expectCounted checks that a gateway metric is at least 1.
func (fx fixture) expectCounted(pattern string) {
	fx.t.Helper()
	if fx.metric(pattern) < 1 {
		fx.t.Errorf("metric %s is absent or below 1", pattern)
	}
}

// metric returns the highest of the gateway's samples that match pattern, or 0.
func (fx fixture) metric(pattern string) (highest float64) {
	fx.t.Helper()
	res, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics", fx.gateway().HTTPPort))
	if err != nil {
		fx.t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		fx.t.Fatal(err)
	}
	for _, m := range regexp.MustCompile("(?m)^pelorus_gateway_"+pattern+`\S* (\S+)`).FindAllSubmatch(text, -1) {
		sample, err := strconv.ParseFloat(string(m[1]), 64)
		if err != nil {
			fx.t.Fatal(err)
		}
		highest = max(highest, sample)
	}
	return highest
}
