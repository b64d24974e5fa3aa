package cluster_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// minimalArgs configures the smallest cluster: one shard with one tablet.
var minimalArgs = []string{"--keyspace", "k", "--shards=-", "--replicas", "0"}

// wantExit checks a command's exit code and that its error message contains want.
func wantExit(t *testing.T, err error, code int, want string) {
	t.Helper()
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != code || !strings.Contains(err.Error(), want) {
		t.Errorf("%v, want exit code %d and %q", err, code, want)
	}
}

// listen occupies a port, as an unrelated process would.
func listen(t *testing.T, port int) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// TestStoppedClusterKeepsPorts checks the ports of stopped processes. Other clusters must not reuse
// them, errors must name a process that occupies one, and ports that may change are reassigned.
func TestStoppedClusterKeepsPorts(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := cluster.Start(t, cluster.Options{Args: minimalArgs})
	ports := map[int]string{}
	var agent, gateway, http int
	for _, p := range c.Processes() {
		ports[p.Port] = p.Name
		switch p.Name {
		case "tablet-zone1-101":
			agent = p.Port
		case "gateway-1":
			gateway, http = p.Port, p.HTTPPort
		}
	}
	c.Down()
	other := cluster.Start(t, cluster.Options{Args: minimalArgs})
	for _, p := range other.Processes() {
		if owner := ports[p.Port]; owner != "" {
			t.Errorf("%s of the other cluster has the port of %s", p.Name, owner)
		}
	}
	taken := listen(t, agent)
	_, err := c.Try("up", "--detach", "--dir", c.Dir)
	// The kernel keeps 15 bytes of a program's name.
	owner := fmt.Sprintf("%.15s (pid %d)", filepath.Base(os.Args[0]), os.Getpid())
	wantExit(t, err, 3, "which tablet-zone1-101 needs, is in use by "+owner)
	if left := c.Running(); len(left) > 0 {
		t.Errorf("the rejected start left %v running", left)
	}
	taken.Close()

	// The gateway's HTTP port is reassigned automatically and its MySQL port only on request.
	// Neither changes while the gateway runs.
	listen(t, http)
	_, port, err := net.SplitHostPort(other.Gateway)
	if err != nil {
		t.Fatal(err)
	}
	_, err = c.Try("up", "--detach", "--dir", c.Dir, "--gateway-port", port)
	wantExit(t, err, 3, "gateway-1 (pid "+strconv.Itoa(other.Running()["gateway-1"])+") of the cluster in "+other.Dir)
	listen(t, gateway)
	_, err = c.Try("up", "--detach", "--dir", c.Dir)
	wantExit(t, err, 3, "--gateway-port")
	c.Pelorus("up", "--detach", "--dir", c.Dir, "--gateway-port", "0")
	for _, p := range c.Processes() {
		if p.Name == "gateway-1" && (p.Port == gateway || p.HTTPPort == http || p.Pid == nil) {
			t.Errorf("the gateway's ports did not change: %+v", p)
		}
	}
	_, err = c.Try("up", "--detach", "--dir", c.Dir, "--gateway-port", strconv.Itoa(gateway))
	wantExit(t, err, 3, "pelorus down")
	_, err = c.Try("up", "--detach", "--dir", c.Dir, "--flavor", servers.MySQL)
	wantExit(t, err, 3, "uses mariadb")
	_, err = c.Try("up", "--detach", "--dir", c.Dir, "--cells", "a,b")
	wantExit(t, err, 3, "a different layout")
}

// unreservedPort returns a free port above the range that tests reserve and below the ephemeral
// range, where no other process should take it. A port reserved by the test would be unavailable to
// pelorus commands too.
func unreservedPort(t *testing.T) int {
	t.Helper()
	const first, n = 32000, 768
	for i := range n {
		port := first + (os.Getpid()+i)%n
		if l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port))); err == nil {
			l.Close()
			return port
		}
	}
	t.Fatalf("no free port between %d and %d", first, first+n-1)
	return 0
}

// TestConcurrentUpWithSamePort starts two clusters concurrently with the same gateway port. One
// succeeds. The other fails with a hint, and starts once the hint is followed.
func TestConcurrentUpWithSamePort(t *testing.T) {
	testenv.Require(t, testenv.Full)
	bin, port := cluster.Binary(t), strconv.Itoa(unreservedPort(t))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var dirs [2]string
	var outs [2][]byte
	var errs [2]error
	var wg sync.WaitGroup
	for i := range dirs {
		dirs[i] = filepath.Join(servers.TempDir(t), "c")
		t.Cleanup(func() {
			if out, err := exec.Command(bin, "down", "--purge", "--dir", dirs[i]).CombinedOutput(); err != nil {
				t.Errorf("down: %v\n%s", err, out)
			}
		})
		wg.Go(func() {
			args := append([]string{
				"up", "--detach", "--dir", dirs[i], "--flavor", servers.MariaDB, "--gateway-port", port,
				"--control-port", "0",
			}, minimalArgs...)
			outs[i], errs[i] = exec.CommandContext(ctx, bin, args...).CombinedOutput()
		})
	}
	wg.Wait()
	loser := 0
	if errs[0] == nil {
		loser = 1
	}
	if errs[1-loser] != nil {
		t.Fatalf("neither is ready:\n%s\n%s", outs[0], outs[1])
	}
	wantExit(t, fmt.Errorf("%w: %s", errs[loser], outs[loser]), 3, "choose another with --gateway-port")
	args := append([]string{
		"up", "--detach", "--dir", dirs[loser], "--flavor", servers.MariaDB, "--gateway-port", "0",
		"--control-port", "0",
	}, minimalArgs...)
	if out, err := exec.CommandContext(ctx, bin, args...).CombinedOutput(); err != nil {
		t.Errorf("with another port: %v\n%s", err, out)
	}
}

// upProcess is a running `up` command that a test can interrupt.
type upProcess struct {
	cmd   *exec.Cmd
	out   io.Closer
	lines *bufio.Scanner
	text  strings.Builder
}

func startUp(t *testing.T, dir string, args ...string) *upProcess {
	t.Helper()
	s := &upProcess{cmd: exec.Command(cluster.Binary(t), append([]string{"up", "--dir", dir}, args...)...)}
	out, err := s.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	s.cmd.Stderr = s.cmd.Stdout
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	// This has no effect if the test already waited for the process. A separate cleanup stops the
	// cluster.
	t.Cleanup(func() { _ = s.cmd.Process.Kill() })
	s.out, s.lines = out, bufio.NewScanner(out)
	return s
}

// await reads output until a line contains want or the output ends. It reports whether want was
// found.
func (s *upProcess) await(want string) bool {
	for s.lines.Scan() {
		s.text.WriteString(s.lines.Text() + "\n")
		if want != "" && strings.Contains(s.lines.Text(), want) {
			return true
		}
	}
	return false
}

// TestInterruptedStart interrupts a cluster's first start at successive points, with SIGKILL or
// Ctrl-C. The final start must complete the work of the earlier ones.
func TestInterruptedStart(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) { testInterruptedStart(t, flavor) })
	}
}

func testInterruptedStart(t *testing.T, flavor string) {
	const tables = 40
	bin, dir := cluster.Binary(t), filepath.Join(servers.TempDir(t), "c")
	var text strings.Builder
	for i := range tables {
		fmt.Fprintf(&text, "CREATE TABLE t%d (id BIGINT PRIMARY KEY);\nINSERT INTO t%d VALUES (1);\n", i, i)
	}
	schema := filepath.Join(t.TempDir(), "schema.sql")
	if err := os.WriteFile(schema, []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	args := append([]string{
		"--flavor", flavor, "--mysqld", servers.Binary(t, flavor), "--gateway-port", "0", "--control-port", "0",
		"--schema", schema,
	}, minimalArgs...)
	t.Cleanup(func() {
		if out, err := exec.Command(bin, "down", "--purge", "--dir", dir).CombinedOutput(); err != nil {
			t.Errorf("down: %v\n%s", err, out)
		}
	})
	exists := func(name string) func() bool {
		return func() bool { _, err := os.Stat(filepath.Join(dir, name)); return err == nil }
	}
	loading := func() bool {
		var s struct {
			Loading struct{ Done int }
		}
		b, err := os.ReadFile(filepath.Join(dir, "state.json"))
		return err == nil && json.Unmarshal(b, &s) == nil && s.Loading.Done >= 5
	}
	for _, at := range []struct {
		what string
		sig  os.Signal
		line string      // output to wait for, or
		cond func() bool // an externally visible condition
	}{
		{"before the state is saved", os.Kill, "", exists("lock")},
		{"when the state is saved", os.Kill, "", exists("state.json")},
		{"with topology", os.Interrupt, "topology ready", nil},
		{"with control", os.Kill, "control ready", nil},
		{"with servers", os.Kill, "1 server running", nil},
		{"in the schema", os.Kill, "", loading},
		{"with servers and half a schema", os.Interrupt, "1 server running", nil},
	} {
		s := startUp(t, dir, args...)
		if at.cond != nil {
			poll(t, at.what, at.cond)
		} else if !s.await(at.line) {
			t.Fatalf("%s: up ended:\n%s", at.what, s.text.String())
		}
		if err := s.cmd.Process.Signal(at.sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
			t.Fatal(err)
		}
		s.await("")
		err := s.cmd.Wait()
		if at.sig == os.Interrupt && err != nil {
			wantExit(t, fmt.Errorf("%w: %s", err, s.text.String()), 1, "interrupted")
		}
	}
	out, err := exec.Command(bin, append([]string{"up", "--detach", "--dir", dir}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("the last start: %v\n%s", err, out)
	}
	c := cluster.Attach(t, bin, dir, flavor)
	db := c.DB("k")
	for i := range tables {
		var n int
		if err := db.QueryRow(fmt.Sprintf("SELECT COUNT(*) FROM t%d", i)).Scan(&n); err != nil || n != 1 {
			t.Errorf("table t%d: %d rows, %v, want 1", i, n, err)
		}
	}
}

func poll(t *testing.T, what string, cond func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for !cond() {
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting for startup point: %s", what)
		case <-tick.C:
		}
	}
}

// TestForegroundRestartsProcesses kills processes supervised by a foreground `up`, which must
// restart them. A `down` from another terminal stops everything.
func TestForegroundRestartsProcesses(t *testing.T) {
	testenv.Require(t, testenv.Full)
	dir := servers.TempDir(t)
	t.Cleanup(func() { // in case the test fails
		if out, err := exec.Command(cluster.Binary(t), "down", "--dir", dir).CombinedOutput(); err != nil {
			t.Errorf("down: %v\n%s", err, out)
		}
	})
	s := startUp(t, dir, append([]string{"--flavor", servers.MariaDB, "--gateway-port", "0", "--control-port", "0"},
		minimalArgs...)...)
	if !s.await("Ctrl-C") {
		t.Fatal(s.text.String())
	}
	c := cluster.Attach(t, cluster.Binary(t), dir, servers.MariaDB)
	before := c.Running()
	dead := []string{"topo", "control-1", "gateway-1", "tablet-zone1-101"}
	for _, name := range dead {
		if err := syscall.Kill(before[name], syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range dead {
		c.WaitFor(name+" to run again", func() error {
			if pid := c.Running()[name]; pid == 0 || pid == before[name] {
				return fmt.Errorf("pid %d, before %d", pid, before[name])
			}
			return nil
		})
	}
	if now := c.Running()["mysqld-zone1-101"]; now != before["mysqld-zone1-101"] {
		t.Errorf("the server's pid was %d and is %d", before["mysqld-zone1-101"], now)
	}
	db := c.DB("k")
	c.WaitFor("the gateway to serve", func() error { return db.Ping() })
	c.Down()
	s.await("")
	if err := s.cmd.Wait(); err != nil {
		t.Errorf("up after a down: %v", err)
	}
	for _, want := range append([]string{"the cluster was stopped by another command"}, dead...) {
		if !strings.Contains(s.text.String(), want) {
			t.Errorf("output of up does not contain %q:\n%s", want, s.text.String())
		}
	}
	if left := c.Running(); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
}

// TestHangupStopsCluster simulates closing the terminal of `up` by closing its output and sending
// SIGHUP. It must stop the cluster.
func TestHangupStopsCluster(t *testing.T) {
	testenv.Require(t, testenv.Full)
	if signal.Ignored(syscall.SIGHUP) { // under nohup; `up` inherits an ignored signal but not a handler
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
		defer signal.Ignore(syscall.SIGHUP)
	}
	dir := servers.TempDir(t)
	t.Cleanup(func() { // in case the test fails
		if out, err := exec.Command(cluster.Binary(t), "down", "--dir", dir).CombinedOutput(); err != nil {
			t.Errorf("down: %v\n%s", err, out)
		}
	})
	s := startUp(t, dir, append([]string{"--flavor", servers.MariaDB, "--gateway-port", "0", "--control-port", "0"},
		minimalArgs...)...)
	if !s.await("Ctrl-C") {
		t.Fatal(s.text.String())
	}
	if err := s.out.Close(); err != nil {
		t.Fatal(err)
	}
	if err := s.cmd.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	defer time.AfterFunc(3*time.Minute, func() { _ = s.cmd.Process.Kill() }).Stop() // Wait reports the kill
	if err := s.cmd.Wait(); err != nil {
		t.Errorf("up after SIGHUP: %v", err)
	}
	if left := cluster.Attach(t, cluster.Binary(t), dir, servers.MariaDB).Running(); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
}
