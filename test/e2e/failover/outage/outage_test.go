package outage

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fixture has the shard app/-, which the tests break, and the healthy shard other/-.
type fixture struct {
	*cluster.Cluster
	t        *testing.T
	db       *sql.DB
	primary  string
	replicas []string
}

func newFixture(t *testing.T, flavor string) *fixture {
	t.Setenv("PELORUS_GATEWAY_STALL_TIMEOUT", "4s")
	t.Setenv("PELORUS_GATEWAY_BUFFER_TIMEOUT", "4s")
	c := cluster.Start(t, cluster.Options{Flavor: flavor,
		Config: `keyspaces: [{name: app, shards: ["-"], replicas: 2}, {name: other, shards: ["-"], replicas: 0}]`})
	fx := &fixture{Cluster: c, t: t, db: c.DB("app")}
	var shown struct {
		Shard   struct{ Primary string }
		Tablets []struct{ Alias string }
	}
	if err := json.Unmarshal([]byte(c.Pelorus("shard", "show", "app/-", "--json")), &shown); err != nil {
		t.Fatal(err)
	}
	fx.primary = shown.Shard.Primary
	for _, tablet := range shown.Tablets {
		if tablet.Alias != fx.primary {
			fx.replicas = append(fx.replicas, tablet.Alias)
		}
	}
	c.Pelorus("orchestrator", "mode", "observe")
	fx.session("CREATE TABLE t (id INT PRIMARY KEY, n INT)", "CREATE TABLE other.t (id INT PRIMARY KEY)",
		"INSERT INTO t VALUES (1, 0)", "CREATE TABLE seq (id INT PRIMARY KEY, next_id BIGINT, cache BIGINT)",
		"INSERT INTO seq VALUES (0, 1, 1)", "ALTER VSCHEMA ADD SEQUENCE seq")
	fx.waitSQL("SELECT NEXT 1 VALUES FROM seq")
	return fx
}

// session opens a connection and runs statements that must succeed.
func (fx *fixture) session(statements ...string) *sql.Conn {
	fx.t.Helper()
	conn, err := fx.db.Conn(fx.t.Context())
	if err != nil {
		fx.t.Fatal(err)
	}
	fx.t.Cleanup(func() { conn.Close() })
	for _, s := range statements {
		if _, err := conn.ExecContext(fx.t.Context(), s); err != nil {
			fx.t.Fatalf("%s: %v", s, err)
		}
	}
	return conn
}

func (fx *fixture) waitSQL(statement string) {
	fx.t.Helper()
	fx.WaitFor(statement, func() error { _, err := fx.db.ExecContext(fx.t.Context(), statement); return err })
}

// failure is a statement and a pattern for its error.
type failure struct {
	conn      *sql.Conn
	sql, want string
}

// wantFailures runs the statements concurrently.
func (fx *fixture) wantFailures(list ...failure) {
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	began := time.Now()
	var wg sync.WaitGroup
	for i, f := range list {
		wg.Go(func() {
			_, err := f.conn.ExecContext(ctx, f.sql)
			if !regexp.MustCompile(f.want).MatchString(fmt.Sprint(err)) {
				fx.t.Errorf("%s: got %v, want %s", f.sql, err, f.want)
			} else if i < 10 {
				fx.t.Logf("%.1f s: %s: %v", time.Since(began).Seconds(), f.sql, err)
			}
		})
	}
	wg.Wait()
}

// pause sends SIGSTOP to the servers of the given tablets.
func (fx *fixture) pause(aliases ...string) (resume func()) {
	pids := fx.Running()
	signal := func(sig syscall.Signal) {
		for _, alias := range aliases {
			if err := syscall.Kill(pids["mysqld-"+alias], sig); err != nil {
				fx.t.Error(err)
			}
		}
	}
	signal(syscall.SIGSTOP)
	resume = sync.OnceFunc(func() { signal(syscall.SIGCONT) })
	fx.t.Cleanup(resume)
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	for _, alias := range aliases { // threads keep running until one of them handles the signal
		if err := retry.Poll(ctx, time.Millisecond, func() (bool, error) {
			status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pids["mysqld-"+alias]))
			return bytes.Contains(status, []byte("(stopped)")), err
		}); err != nil {
			fx.t.Fatalf("wait for the server of %s to stop: %v", alias, err)
		}
	}
	return resume
}

func (fx *fixture) waitStatus(pattern string) {
	fx.t.Helper()
	fx.WaitFor("status "+pattern, func() error {
		out := fx.Pelorus("status")
		if !regexp.MustCompile(pattern).MatchString(out) {
			return fmt.Errorf("status is:\n%s", out)
		}
		return nil
	})
}

// waitDown waits until status matches pattern, and checks that all other reports agree.
func (fx *fixture) waitDown(pattern string) {
	fx.t.Helper()
	fx.waitStatus(`(?s)app/- +down.*is down: .*` + pattern)
	doctor, err := fx.Try("doctor")
	if err == nil || !strings.Contains(err.Error(), "exit status 1") {
		fx.t.Errorf("doctor: %v", err)
	}
	if strings.Contains(doctor, "upgrade these agents") {
		fx.t.Error("doctor blames the agents' release for missing facts")
	}
	fx.t.Log(doctor)
	for _, r := range []struct{ got, want string }{
		{doctor, "critical app/-: the shard is down"},
		{fx.Pelorus("shard", "list"), "app/- is down"},
		{fx.Pelorus("shard", "show", "app/-"), "app/- is down"},
		{fx.Pelorus("status", "--json"), `"advice"`},
		{fx.get("/pelorus.control.v1.ConsoleService/GetClusterMap"), "HEALTH_DOWN"},
		{fx.get("/metrics"), `pelorus_control_shard_down{keyspace="app",shard="-"} 1`},
	} {
		if !strings.Contains(r.got, r.want) {
			fx.t.Errorf("%q is not in:\n%s", r.want, r.got)
		}
	}
}

// get returns a page of the control node, or the result of an RPC without arguments.
func (fx *fixture) get(path string) string {
	client, url := fx.HTTP(certs.Control), "http://"+fx.Control+path
	request := client.Get
	if strings.HasPrefix(path, "/pelorus.") {
		request = func(url string) (*http.Response, error) {
			return client.Post(url, "application/json", strings.NewReader("{}"))
		}
	}
	res, err := request(url)
	if err != nil {
		fx.t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		fx.t.Fatal(err)
	}
	return string(body)
}

func TestOutage(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			if flavor == servers.MySQL {
				testenv.Require(t, testenv.Full)
			}
			fx := newFixture(t, flavor)
			fx.blockedCommits()
			t.Run("failed primary", func(t *testing.T) {
				testenv.Require(t, testenv.Full)
				sub := *fx
				sub.t, sub.Cluster = t, fx.For(t)
				sub.session("UPDATE t SET n = SLEEP(7) WHERE id = 1") // outlasts the stall timeout
				sub.hungPrimary()
				sub.deadPrimary()
			})
		})
	}
}

func (fx *fixture) blockedCommits() {
	// On a slow machine a statement may be rejected before it is sent.
	const write, commit = "PLR(1203|1314).*semi-sync ACK", "(?s)PLR120[248].*semi-sync ACK"
	late := fx.session("BEGIN", "INSERT INTO t VALUES (100, 0)")
	// This transaction holds its row lock as a blocked commit would, however slow the machine is.
	holder := fx.session("BEGIN", "INSERT INTO t VALUES (200, 0)")
	const lockingRead = "PLR131[04].*semi-sync ACK"
	inFlight := []failure{
		{fx.session(), "UPDATE t SET n = n + 1 WHERE id = 1", write},
		{fx.session(), "UPDATE t SET n = n + 2 WHERE id = 1", write},
		{fx.session(), "CREATE TABLE u (id INT PRIMARY KEY)", write},
		{fx.session(), "SELECT NEXT 1 VALUES FROM seq", "PLR.*semi-sync ACK"},
		{fx.session(), "SELECT * FROM t WHERE id = 200 FOR UPDATE", lockingRead},
		{fx.session(), "SELECT SQL_CALC_FOUND_ROWS * FROM t WHERE id = 200 FOR UPDATE", lockingRead},
		{fx.session("BEGIN", "INSERT INTO t VALUES (2, 0)"), "COMMIT", commit},
		{fx.session("BEGIN", "INSERT INTO t VALUES (3, 0)", "INSERT INTO other.t VALUES (3)"), "COMMIT", commit},
		{fx.session("BEGIN", "INSERT INTO other.t VALUES (4)", "INSERT INTO t VALUES (4, 0)"), "COMMIT", commit},
	}
	resume := fx.pause(fx.replicas...)
	fx.wantFailures(inFlight...)
	fx.wantFailures(failure{late, "COMMIT", "PLR1204"}, failure{holder, "COMMIT", "PLR1204"},
		failure{fx.session(), "INSERT INTO t VALUES (101, 0)", "PLR1314"})
	fx.session("SELECT * FROM t", "INSERT INTO other.t VALUES (1)")
	fx.waitDown("semi-sync.*add a replica")
	resume()
	fx.waitSQL("REPLACE INTO t VALUES (5, 0)")
	fx.WaitFor("atomic outcomes, and no row of a rejected write", func() error {
		var here, there int
		if err := errors.Join(
			fx.db.QueryRow("SELECT COALESCE(SUM(id), 0) FROM t WHERE id IN (3, 4, 100, 101)").Scan(&here),
			fx.db.QueryRow("SELECT COALESCE(SUM(id), 0) FROM other.t WHERE id IN (3, 4)").Scan(&there),
		); err != nil {
			return err
		}
		if here != there || here > 3 {
			return fmt.Errorf("the sums are %d and %d", here, there)
		}
		return nil
	})
	fx.waitStatus(`app/- +ok`)
}

func (fx *fixture) hungPrimary() {
	inFlight := []failure{
		{fx.session(), "SELECT * FROM t", "PLR131[04].*not responded"},
		{fx.session(), "DELETE FROM t WHERE id = 5", "PLR(1203|1314).*not responded"},
		{fx.session("BEGIN", "INSERT INTO t VALUES (6, 0)"), "COMMIT", "PLR120[24].*not responded"},
	}
	resume := fx.pause(fx.primary)
	fx.wantFailures(inFlight...)
	fx.wantFailures(failure{fx.session(), "SELECT * FROM t", "PLR1314"})
	fx.session("INSERT INTO other.t VALUES (2)")
	fx.waitDown("--force")
	resume()
	fx.waitSQL("REPLACE INTO t VALUES (7, 0)")
	fx.waitStatus(`app/- +ok`)
}

func (fx *fixture) deadPrimary() {
	// The gateway reports its failed login to the hung server until its next test.
	fx.WaitFor("the end of critical findings", func() error { _, err := fx.Try("doctor"); return err })
	fx.Kill("tablet-" + fx.primary)
	fx.waitStatus(`app/- +degraded.*takes writes`)
	fx.Pelorus("doctor")
	fx.Kill("mysqld-" + fx.primary)
	fx.waitDown("observe mode.*--force")
	// If these waited in turn for the sequence, they would exceed the hang guard.
	waiting := []failure{{fx.session(), "INSERT INTO t VALUES (8, 0)", "PLR1304"}}
	for range 30 {
		waiting = append(waiting, failure{fx.session(), "SELECT NEXT 1 VALUES FROM seq", "PLR13[01]4"})
	}
	fx.wantFailures(waiting...)
	for _, alias := range fx.replicas {
		fx.Kill("tablet-" + alias)
		fx.Kill("mysqld-" + alias)
		fx.Pelorus("orchestrator", "mode", "act")
		fx.waitDown("Automatic failover.*Bring back.*" + alias + ".*--force.*can lose")
	}
}
