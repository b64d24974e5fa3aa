package fault

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// startMinimalCluster starts a cluster with one shard and one tablet.
func startMinimalCluster(t *testing.T) *cluster.Cluster {
	return cluster.Start(t, cluster.Options{Args: []string{"--keyspace", "k", "--shards=-", "--replicas", "0"}})
}

// wantFailure runs a command that must fail with the given exit code and a message that contains
// want.
func wantFailure(t *testing.T, c *cluster.Cluster, code int, want string, args ...string) {
	t.Helper()
	_, err := c.Try(args...)
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != code {
		t.Errorf("pelorus %s: %v, want exit code %d", strings.Join(args, " "), err, code)
		return
	}
	if !strings.Contains(err.Error(), want) {
		t.Errorf("pelorus %s: %v, want a message containing %q", strings.Join(args, " "), err, want)
	}
}

// TestLocalClusterMisuse checks that a local cluster survives common operator mistakes.
func TestLocalClusterMisuse(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := startMinimalCluster(t)
	before := c.Running()

	c.Up() // everything is already running
	if now := c.Running(); fmt.Sprint(now) != fmt.Sprint(before) {
		t.Errorf("a second up changed the processes from %v to %v", before, now)
	}

	t.Run("a port in use", func(t *testing.T) {
		c := c.For(t)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		_, port, err := net.SplitHostPort(l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		other := servers.TempDir(t)
		wantFailure(t, c, 3, "in use", "up", "--detach", "--dir", other, "--flavor", c.Flavor, "--gateway-port", port,
			"--control-port", "0")
		wantFailure(t, c, 3, "in use", "up", "--detach", "--dir", other, "--flavor", c.Flavor, "--gateway-port", "0",
			"--control-port", port)
	})

	t.Run("stale pid files", func(t *testing.T) { testStalePIDs(t, c.For(t)) })

	t.Run("everything killed", func(t *testing.T) {
		c := c.For(t)
		db := c.DB("k")
		if _, err := db.Exec("CREATE TABLE kept (id INT PRIMARY KEY)"); err != nil {
			t.Fatal(err)
		}
		if _, err := db.Exec("INSERT INTO kept VALUES (1)"); err != nil {
			t.Fatal(err)
		}
		// Kill the agents first, because they restart a dead server.
		for _, agents := range []bool{true, false} {
			for name := range c.Running() {
				if strings.HasPrefix(name, "tablet-") == agents {
					c.Kill(name)
				}
			}
		}
		if left := c.Running(); len(left) > 0 {
			t.Fatalf("still running: %v", left)
		}
		c.Up()
		t.Logf("up again after everything was killed: %.1f s", c.UpDuration.Seconds())
		var n int
		if err := c.DB("k").QueryRow("SELECT COUNT(*) FROM kept").Scan(&n); err != nil || n != 1 {
			t.Errorf("%d rows after everything was killed, want 1 (%v)", n, err)
		}
	})

	c.Down()
	c.Down() // idempotent
}

// testStalePIDs simulates PID reuse: the cluster must not signal an unrelated process. To mislead a
// naive implementation, that process carries the tag of another directory and appears in the data
// directories' PID files.
func testStalePIDs(t *testing.T, c *cluster.Cluster) {
	unrelated := exec.Command("sleep", "1000")
	unrelated.Env = append(os.Environ(), "PELORUS_LOCAL="+filepath.Join(c.Dir, "tablets")+":gateway-1")
	if err := unrelated.Start(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan error, 1)
	go func() { exited <- unrelated.Wait() }()
	t.Cleanup(func() { _ = unrelated.Process.Kill() })

	// The cluster state stores no PIDs. The servers' PID files do, so point them at the unrelated
	// process.
	c.Down()
	pidFiles, err := filepath.Glob(filepath.Join(c.Dir, "tablets", "*", "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range pidFiles {
		if st, err := os.Stat(dir); err == nil && st.IsDir() {
			if err := os.WriteFile(filepath.Join(dir, "mysqld.pid"), fmt.Appendln(nil, unrelated.Process.Pid),
				0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.Up()
	select {
	case err := <-exited:
		t.Errorf("an unrelated process was terminated: %v", err)
	default:
	}
	if err := unrelated.Process.Signal(syscall.Signal(0)); err != nil {
		t.Errorf("an unrelated process no longer exists: %v", err)
	}
}

// TestParentKilled kills a foreground `pelorus up`. The cluster must keep running, and `down` must
// still stop it.
func TestParentKilled(t *testing.T) {
	testenv.Require(t, testenv.Full)
	bin, dir := cluster.Binary(t), servers.TempDir(t)
	up := exec.Command(bin, "up", "--dir", dir, "--flavor", servers.MariaDB, "--gateway-port", "0", "--control-port",
		"0", "--keyspace", "k", "--shards=-", "--replicas", "0")
	out, err := up.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := up.Start(); err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	buf := make([]byte, 4096)
	for !strings.Contains(text.String(), "Ctrl-C") {
		n, err := out.Read(buf)
		text.Write(buf[:n])
		if err != nil {
			t.Fatalf("up ended: %v\n%s", err, text.String())
		}
	}
	if err := up.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = up.Wait() // killed, so the exit status is irrelevant
	ps, err := exec.Command(bin, "local", "ps", "--dir", dir).CombinedOutput()
	if err != nil || strings.Contains(string(ps), "not running") {
		t.Errorf("the cluster ended with its parent: %v\n%s", err, ps)
	}
	if down, err := exec.Command(bin, "down", "--dir", dir, "--purge").CombinedOutput(); err != nil {
		t.Errorf("down: %v\n%s", err, down)
	}
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory is still there: %v", err)
	}
}

// TestWrongInput passes invalid input to every command and expects exit code 2 or 3 with a short
// error message.
func TestWrongInput(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := startMinimalCluster(t)
	dir := []string{"--dir", c.Dir}
	for _, args := range [][]string{
		{"nonsense"},
		{"--nonsense"},
		{"up", "nonsense"},
		{"up", "--flavor", "postgres"},
		{"up", "--shards", "80-40"},
		{"up", "--replicas", "-1"},
		{"up", "--gateway-port", "99999999", "--dir", servers.TempDir(t)},
		{"up", "--config", "/nowhere"},
		{"up", "--mysqld", "/nowhere", "--dir", servers.TempDir(t)},
		{"up", "--bin", "gateway=/nowhere"},
		{"down", "nonsense"},
		append([]string{"local", "restart", "missing"}, dir...),
		append([]string{"local", "add-shards", "nothing", "-80"}, dir...),
		append([]string{"local", "add-shards", "k", "zz"}, dir...),
		append([]string{"local", "add-tablet", "k/-", "--type", "king"}, dir...),
		append([]string{"local", "add-tablet", "k"}, dir...),
		{"local", "nonsense"},
		{"local", "ps", "--dir", "/nowhere"},
		{"keyspace", "create", "a b"},
		{"keyspace", "create", "mysql"},
		{"keyspace", "create", "k"},
		{"keyspace", "create"},
		{"keyspace", "show", "nothing"},
		{"keyspace", "set", "k", "--nonsense"},
		{"keyspace", "delete", "k"},
		{"shard", "create", "k/zz"},
		{"shard", "create", "k"},
		{"shard", "show", "k/80-"},
		{"shard", "show", "///"},
		{"shard", "delete", "k/-"},
		{"tablet", "show", "missing"},
		{"tablet", "status", "zone1-999"},
		{"tablet", "set-type", "zone1-101", "king"},
		{"tablet", "delete", "zone1-999"},
		{"vschema", "show", "nothing"},
		{"vschema", "apply", "k", "--file", "/nowhere"},
		{"vschema", "apply", "k"},
		{"vschema", "routing-rules", "apply", "--file", "/nowhere"},
		{"schema", "apply", "k"},
		{"schema", "apply", "nothing", "--sql", "CREATE TABLE t (id INT)"},
		{"schema", "apply", "k", "--file", "/nowhere"},
		{"reparent", "planned", "k"},
		{"reparent", "planned", "k/80-"},
		{"reparent", "planned", "k/-"},
		{"reparent", "emergency", "k/-", "--new-primary", "zone1-999"},
		{"reparent", "nonsense"},
		{"user", "nonsense"},
		{"vschema", "vindex", "map", "--file", "/nowhere"},
		{"explain"},
		{"run", "gateway", "--max-connections", "0"},
		{"run", "gateway", "--listen", "nonsense"},
		{"run", "tablet", "--alias", "nonsense"},
		{"run", "control", "--listen", "nonsense"},
		{"run", "topo", "--client-port", "0"},
		{"status", "nonsense"},
		{"doctor", "nonsense"},
		{"version", "nonsense"},
		{"status", "--timeout", "nonsense"},
	} {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			out, err := c.Try(args...)
			var exit *exec.ExitError
			if !errors.As(err, &exit) || exit.ExitCode() != 2 && exit.ExitCode() != 3 {
				t.Fatalf("%v, want exit code 2 or 3\n%s", err, out)
			}
			_, text, _ := strings.Cut(err.Error(), ": ")
			// The first line describes one problem. More lines may follow if there are several.
			first, rest, _ := strings.Cut(strings.TrimSpace(text), "\n")
			if !strings.HasPrefix(first, "pelorus: ") || len(first) < 20 || len(first) > 400 ||
				strings.Count(rest, "\n") > 5 {
				t.Errorf("error message is not short and well formed: %q", text)
			}
		})
	}
}
