package fault

import (
	"bufio"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCommandsWaitForSlowProcesses freezes processes under commands, and kills the control node
// under one.
func TestCommandsWaitForSlowProcesses(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{
				Flavor: flavor, Args: []string{"--keyspace", "k", "--shards=-", "--replicas", "1"},
			})
			t.Run("schema apply survives the control node", func(t *testing.T) { testSchemaApplyRepeats(t, c.For(t)) })
			t.Run("up leaves a recovering cluster", func(t *testing.T) { testUpLeavesRecovery(t, c.For(t)) })
			t.Run("down waits for a shutdown", func(t *testing.T) { testDownWaits(t, c.For(t)) })
		})
	}
}

// background starts a command. awaitLine returns once it has printed a line that contains text, and
// finish returns its output once it has succeeded.
func background(t *testing.T, c *cluster.Cluster, args ...string) (awaitLine func(text string), finish func() string) {
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	t.Cleanup(cancel)
	cmd := c.Command(ctx, args...)
	pipe, err := cmd.StdoutPipe()
	if err == nil {
		cmd.Stderr = cmd.Stdout
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	lines := bufio.NewReader(io.TeeReader(pipe, &out))
	awaitLine = func(text string) {
		for {
			line, err := lines.ReadString('\n')
			if strings.Contains(line, text) {
				return
			}
			if err != nil {
				t.Fatalf("%v has ended without printing %q:\n%s", args, text, &out)
			}
		}
	}
	finish = func() string {
		_, _ = io.Copy(io.Discard, lines) // Wait reports a failure
		if err := cmd.Wait(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, &out)
		}
		return out.String()
	}
	return awaitLine, finish
}

// freezeProcess stops a process until thaw is called or the test ends.
func freezeProcess(t *testing.T, pid int) (thaw func()) {
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	thaw = sync.OnceFunc(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	t.Cleanup(thaw)
	return thaw
}

// testSchemaApplyRepeats kills the control node while the second of three statements waits for a
// metadata lock. A server would accept each statement twice, and would then have two indexes.
func testSchemaApplyRepeats(t *testing.T, c *cluster.Cluster) {
	c.Pelorus("schema", "apply", "k", "--sql", "CREATE TABLE a (id INT PRIMARY KEY, x INT); CREATE TABLE b LIKE a")
	db := c.DB("k")
	reader, err := db.Begin()
	if err == nil {
		_, err = reader.Exec("SELECT * FROM b FOR UPDATE")
	}
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"schema", "apply", "k", "--sql",
		"ALTER TABLE a ADD INDEX (x); ALTER TABLE b ADD INDEX (x); ALTER TABLE a ADD INDEX (id, x)"}
	awaitLine, finish := background(t, c, args...)
	awaitLine("waiting until the shards of k have run the statements")
	c.Kill("control-1")
	c.Pelorus("local", "restart", "control-1", "--dir", c.Dir)
	if err := reader.Commit(); err != nil {
		t.Fatal(err)
	}
	finish()
	// A script that repeats a whole command passes its own ID.
	for range 2 {
		c.Pelorus("schema", "apply", "k", "--sql", "ALTER TABLE b ADD INDEX (id, x)", "--request-id", "job-1")
	}
	for _, table := range []string{"a", "b"} {
		var name, definition string
		if err := db.QueryRow("SHOW CREATE TABLE "+table).Scan(&name, &definition); err != nil {
			t.Fatal(err)
		}
		if strings.Count(definition, "KEY") != 3 {
			t.Errorf("want the primary key and two indexes:\n%s", definition)
		}
	}
}

// testUpLeavesRecovery kills every process, and freezes etcd as soon as `up` has started it.
func testUpLeavesRecovery(t *testing.T, c *cluster.Cluster) {
	for _, agents := range []bool{true, false} { // an agent would restart its server
		for name := range c.Running() {
			if strings.HasPrefix(name, "tablet-") == agents {
				c.Kill(name)
			}
		}
	}
	up := []string{"up", "--detach", "--dir", c.Dir}
	wantFailure(t, c, 4, "keep running", append(up, "--timeout", "1ns")...)
	pid, ok := c.Running()["topo"]
	if !ok {
		t.Fatal("up has stopped etcd at its timeout")
	}
	thaw := freezeProcess(t, pid)
	awaitLine, finish := background(t, c, up...)
	awaitLine("for 40s, waiting until etcd is ready")
	thaw()
	finish()
	if c.Running()["topo"] != pid {
		t.Error("etcd was restarted")
	}
}

// testDownWaits lets the primary's server run for only a part of the time, and freezes the
// replica's until `down` has timed out once.
func testDownWaits(t *testing.T, c *cluster.Cluster) {
	running := c.Running()
	thaw := freezeProcess(t, running["mysqld-zone1-102"])
	ctx, stop := context.WithCancel(t.Context())
	var throttle sync.WaitGroup
	defer throttle.Wait()
	defer stop()
	throttle.Go(func() {
		for pid := running["mysqld-zone1-101"]; ctx.Err() == nil && syscall.Kill(pid, syscall.SIGSTOP) == nil; {
			_ = retry.Sleep(ctx, 80*time.Millisecond)
			_ = syscall.Kill(pid, syscall.SIGCONT) // it may have exited
			_ = retry.Sleep(ctx, 20*time.Millisecond)
		}
	})
	wantFailure(t, c, 4, "repeat this command", "down", "--dir", c.Dir, "--timeout", "15s")
	if c.Running()["mysqld-zone1-102"] != running["mysqld-zone1-102"] {
		t.Fatal("down has killed a server at its timeout")
	}
	thaw()
	if out := c.Pelorus("down", "--dir", c.Dir); strings.Contains(out, "killed") {
		t.Errorf("down has killed a process:\n%s", out)
	}
	if left := c.Running(); len(left) > 0 {
		t.Errorf("still running: %v", left)
	}
}

// TestUpFailsWhenAServerExits gives the servers an option that they reject.
func TestUpFailsWhenAServerExits(t *testing.T) {
	testenv.Require(t, testenv.Full)
	c := startMinimalCluster(t)
	c.Down()
	config := filepath.Join(t.TempDir(), "cluster.yaml")
	text := "server_options: [no-such-option = 1]\nkeyspaces: [{name: k, shards: ['-'], replicas: 0}]\n"
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	wantFailure(t, c, 1, "no-such-option", "up", "--detach", "--dir", c.Dir, "--config", config)
	if _, ok := c.Running()["control-1"]; !ok {
		t.Error("up has stopped an existing cluster")
	}
}
