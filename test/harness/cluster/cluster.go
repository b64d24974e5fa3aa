// Package cluster starts a complete cluster for a test with `pelorus up`. The cluster has real
// servers, one process per role, a temporary directory and its own ports. It is stopped and removed
// when the test ends. The pelorus binary is built once per test binary, unless PELORUS_BIN names
// one.
//
// The package uses only the command line, as an operator would. A test that needs a role's
// internals imports that role's package.
package cluster

import (
	"bufio"
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	// upTimeout only guards against a hang, because `up` gives up by itself when nothing advances.
	// A restore beside a soak has taken over three minutes.
	upTimeout = 10 * time.Minute
	// commandTimeout limits every other command, and waitTimeout limits WaitFor.
	commandTimeout = 3 * time.Minute
	waitTimeout    = 3 * time.Minute
	pollInterval   = 50 * time.Millisecond
)

// LongLease is the default primary lease in tests. It is long enough that a primary on an
// overloaded machine does not fence itself.
const LongLease = 20 * time.Second

// Options configures a cluster. The zero value gives the default cluster of `pelorus up`, on
// MariaDB.
type Options struct {
	// Flavor is servers.MySQL or servers.MariaDB (the default).
	Flavor string
	// Server replaces the flavor's default server binary; see servers.BinaryOf.
	Server string
	// Config is the content of a configuration file. It takes precedence over Args.
	Config string
	// Dir replaces the temporary cluster directory. The caller removes it.
	Dir string
	// Args are additional arguments for `up`, such as "--shards=-".
	Args []string
	// Bin is the binary of an earlier release with which to start the cluster. Later commands use
	// the binary built from this tree.
	Bin string
	// ShortLease gives agents the production lease (leadership.LeaseTTL) instead of LongLease. Set
	// it if the test waits for a lease to expire: when it pauses etcd, or expects a failover after
	// it kills or pauses the primary's agent. Restarts, planned reparents and failovers after the
	// death of only the server do not wait for the lease.
	ShortLease bool
	// Env holds additional environment variables for commands, which the cluster's processes
	// inherit.
	Env []string
	// Failpoints selects a build in which gateways can inject faults; see Cluster.Failpoint.
	Failpoints bool
}

// Cluster is a running cluster.
type Cluster struct {
	t testing.TB
	// Bin is the pelorus binary, Dir is the cluster directory, and Flavor is the server flavor.
	Bin, Dir, Flavor string
	// Gateway and Control are the HOST:PORT addresses of the first gateway and the first control
	// node.
	Gateway, Control string
	// UpDuration is how long the last Up took.
	UpDuration time.Duration
	// Env holds additional environment variables for commands.
	Env []string

	args       []string
	clients    *sync.Map // see HTTP
	shortLease bool
	failpoints string // directory
}

// builder builds the pelorus binary once.
type builder struct {
	once sync.Once
	path string
	err  error
}

var sharedBuilder builder

// Binary returns the path of the pelorus binary.
func Binary(t testing.TB) string {
	t.Helper()
	if p := os.Getenv("PELORUS_BIN"); p != "" {
		return p
	}
	sharedBuilder.once.Do(sharedBuilder.build)
	if sharedBuilder.err != nil {
		t.Fatal(sharedBuilder.err)
	}
	return sharedBuilder.path
}

func (b *builder) build() {
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		b.err = fmt.Errorf("find the module's directory: %w", err)
		return
	}
	// Use one path per checkout, so that all test binaries share the link step and only one file is
	// left behind.
	b.path = filepath.Join(strings.TrimSpace(string(root)), "bin", "pelorus-test")
	cmd := exec.Command("go", "build", "-o", b.path, "./cmd/pelorus")
	cmd.Dir = strings.TrimSpace(string(root))
	if out, err := cmd.CombinedOutput(); err != nil {
		b.err = fmt.Errorf("build pelorus: %w\n%s", err, out)
	}
}

// Start starts a cluster and waits until it is ready.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	if o.Flavor == "" {
		o.Flavor = servers.MariaDB
	}
	server := o.Server
	if server == "" {
		server = servers.Binary(t, o.Flavor) // skips the test in the unit tier
	}
	if o.Dir == "" {
		o.Dir = servers.TempDir(t)
	}
	c := &Cluster{
		t: t, clients: new(sync.Map), Bin: Binary(t), Dir: o.Dir, Flavor: o.Flavor,
		shortLease: o.ShortLease,
	}
	if o.Failpoints {
		c.failpoints = servers.TempDir(t)
		c.Bin, c.Env = failpointBuild(t), []string{"PELORUS_FAILPOINTS=" + c.failpoints}
	}
	c.Env = append(c.Env, o.Env...)
	c.args = []string{
		"up", "--detach", "--dir", c.Dir, "--flavor", o.Flavor, "--mysqld", server,
		"--gateway-port", "0", "--control-port", "0",
	}
	if o.Config != "" {
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		if err := os.WriteFile(file, []byte(o.Config), 0o600); err != nil {
			t.Fatal(err)
		}
		c.args = append(c.args, "--config", file)
	}
	c.args = append(c.args, o.Args...)
	t.Cleanup(func() {
		if t.Failed() {
			c.showLogs()
		}
		if out, err := c.command(commandTimeout, "down", "--dir", c.Dir); err != nil {
			t.Errorf("down: %v\n%s", err, out)
		}
		if left := c.Running(); len(left) > 0 {
			t.Errorf("down left %v", left)
		}
	})
	if o.Bin != "" {
		currentBin := c.Bin
		c.Bin = o.Bin
		defer func() { c.Bin = currentBin }()
	}
	c.up(c.args...)
	return c
}

// For returns a copy of c bound to a subtest, so that failures end the subtest instead of its
// parent.
func (c *Cluster) For(t testing.TB) *Cluster {
	sub := *c
	sub.t = t
	return &sub
}

// Up starts all processes that are not running.
func (c *Cluster) Up() {
	c.t.Helper()
	c.up("up", "--detach", "--dir", c.Dir)
}

func (c *Cluster) up(args ...string) {
	c.t.Helper()
	began := time.Now()
	if out, err := c.command(upTimeout, args...); err != nil {
		c.t.Fatalf("up: %v\n%s", err, out)
	}
	c.UpDuration = time.Since(began)
	c.discoverAddrs()
}

// Attach returns the existing cluster in dir. The caller is responsible for starting and stopping
// it.
func Attach(t testing.TB, bin, dir, flavor string) *Cluster {
	t.Helper()
	c := &Cluster{t: t, clients: new(sync.Map), Bin: bin, Dir: dir, Flavor: flavor}
	c.discoverAddrs()
	return c
}

// discoverAddrs looks up the gateway and control addresses.
func (c *Cluster) discoverAddrs() {
	c.t.Helper()
	c.Gateway, c.Control = "", ""
	for _, p := range c.Processes() {
		addr := fmt.Sprintf("127.0.0.1:%d", p.Port)
		switch {
		case p.Role == devcluster.RoleGateway && c.Gateway == "":
			c.Gateway = addr
		case p.Role == devcluster.RoleControl && c.Control == "":
			c.Control = addr
		}
	}
}

// Down stops all processes and keeps the data.
func (c *Cluster) Down() {
	c.t.Helper()
	if out, err := c.command(commandTimeout, "down", "--dir", c.Dir); err != nil {
		c.t.Fatalf("down: %v\n%s", err, out)
	}
}

// Pelorus runs a pelorus command against the cluster and returns its output. An error fails the
// test.
func (c *Cluster) Pelorus(args ...string) string {
	c.t.Helper()
	return c.PelorusWithin(commandTimeout, args...)
}

// PelorusWithin is like Pelorus with a custom timeout.
func (c *Cluster) PelorusWithin(limit time.Duration, args ...string) string {
	c.t.Helper()
	out, err := c.command(limit, args...)
	if err != nil {
		c.t.Fatalf("pelorus %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// Try is like Pelorus but returns the error.
func (c *Cluster) Try(args ...string) (string, error) { return c.command(commandTimeout, args...) }

func (c *Cluster) command(limit time.Duration, args ...string) (string, error) {
	// Do not use the test's context: `down` runs after it is canceled.
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	cmd := c.Command(ctx, args...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("%w: %s", err, strings.TrimSpace(errOut.String()))
	}
	return out.String(), nil
}

// Command returns a pelorus command for this cluster that is killed when ctx is done.
func (c *Cluster) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.Bin, args...)
	cmd.Env = append(os.Environ(), "PELORUS_CONTROL="+c.Control, "PELORUS_GATEWAY="+c.Gateway)
	cmd.Env = append(cmd.Env, c.Env...)
	if !c.shortLease {
		// Agents inherit the environment of the command that starts or restarts them.
		cmd.Env = append(cmd.Env, "PELORUS_TABLET_LEASE="+LongLease.String())
	}
	return cmd
}

// FirstLine runs a command that does not end, such as `changes`, until it prints a line that
// contains want. It returns that line.
func (c *Cluster) FirstLine(want string, args ...string) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), commandTimeout)
	defer cancel()
	cmd := c.Command(ctx, args...)
	cmd.Stderr = c.t.Output()
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		c.t.Fatal(err)
	}
	defer func() {
		cancel()
		_ = cmd.Wait() // it was killed
	}()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if strings.Contains(lines.Text(), want) {
			return lines.Text()
		}
	}
	c.t.Fatalf("pelorus %s ended without printing %s", args[0], want)
	return ""
}

// Processes returns the processes listed by `local ps`.
func (c *Cluster) Processes() []devcluster.Process {
	c.t.Helper()
	var list []devcluster.Process
	if err := json.Unmarshal([]byte(c.Pelorus("local", "ps", "--dir", c.Dir, "--json")), &list); err != nil {
		c.t.Fatalf("local ps --json: %v", err)
	}
	return list
}

// Running returns the PIDs of the running processes by name.
func (c *Cluster) Running() map[string]int {
	out := map[string]int{}
	list, err := devcluster.List(context.Background(), c.Dir)
	if errors.Is(err, devcluster.ErrNoCluster) {
		return out
	}
	if err != nil {
		c.t.Error(err)
	}
	for _, p := range list {
		if p.Pid != nil {
			out[p.Name] = *p.Pid
		}
	}
	return out
}

// Kill sends SIGKILL to the process with the given name in `local ps`. It waits until all threads
// have exited, because the process's sockets accept data until then.
func (c *Cluster) Kill(name string) {
	c.t.Helper()
	pid, ok := c.Running()[name]
	if !ok {
		c.t.Fatalf("%s is not running", name)
	}
	p, err := mysqld.ProcessOf(pid)
	if err == nil {
		err = syscall.Kill(pid, syscall.SIGKILL)
	}
	if err != nil {
		c.t.Fatalf("kill %s: %v", name, err)
	}
	c.WaitFor("the exit of "+name, func() error {
		if p.Alive() {
			return errors.New("some of its threads are still running")
		}
		return nil
	})
}

// Pause sends SIGSTOP to the process with the given name, and waits until all threads have stopped.
// The other threads run on until the one that receives the signal gets a CPU. The caller must send
// SIGCONT.
func (c *Cluster) Pause(name string) {
	c.t.Helper()
	pid, ok := c.Running()[name]
	if !ok || syscall.Kill(pid, syscall.SIGSTOP) != nil {
		c.t.Fatalf("%s is not running", name)
	}
	c.WaitFor("the pause of "+name, func() error {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
		for _, file := range threads {
			// A thread may have exited since it was listed.
			if status, err := os.ReadFile(file); err == nil && !strings.Contains(string(status), "State:\tT") {
				return errors.New("some of its threads are still running")
			}
		}
		return err
	})
}

// WaitFor waits up to three minutes for cond to return nil.
func (c *Cluster) WaitFor(what string, cond func() error) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	var last error
	err := retry.Poll(ctx, pollInterval, func() (bool, error) {
		last = cond()
		return last == nil, nil
	})
	if err != nil {
		c.t.Fatalf("waiting for %s: %v", what, last)
	}
}

// DB returns a pool of root connections to the gateway. The keyspace may be empty. The pool is
// closed when the test ends.
func (c *Cluster) DB(keyspace string) *sql.DB {
	c.t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User, cfg.DBName = "tcp", c.Gateway, "root", keyspace
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	c.t.Cleanup(func() { db.Close() })
	return db
}

// showLogs writes the tail of each log file to the output of a failed test.
func (c *Cluster) showLogs() {
	const lines = 15
	logs, err := filepath.Glob(filepath.Join(c.Dir, "logs", "*.log"))
	if err != nil {
		return
	}
	for _, file := range logs {
		b, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		all := strings.Split(strings.TrimSpace(string(b)), "\n")
		fmt.Fprintf(c.t.Output(), "tail of %s:\n%s\n",
			filepath.Base(file), strings.Join(all[max(0, len(all)-lines):], "\n"))
	}
}

// FailpointBinary builds the control node that crashes at a requested failpoint
// (test/harness/failpoint/control) and returns its path.
func FailpointBinary(t testing.TB) string {
	t.Helper()
	out := filepath.Join(servers.TempDir(t), "failpoint")
	if text, err := exec.Command("go", "build", "-o", out,
		"github.com/pelorusdb/pelorus/test/harness/failpoint/control").CombinedOutput(); err != nil {
		t.Fatalf("build the failpoint binary: %v\n%s", err, text)
	}
	return out
}
