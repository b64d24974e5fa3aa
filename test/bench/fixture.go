package main

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/orders"
)

const (
	flavorMySQL   = spec.FlavorMySQL
	flavorMariaDB = spec.FlavorMariaDB

	targetDirect = "direct"
	targetRouter = "router"
	targetPlain  = "pelorus"
	targetShards = "pelorus-2"
	// targetMulti is targetShards with transaction_mode=multi, the limit for atomic commits.
	targetMulti = "pelorus-2-multi"
	targetFour  = "pelorus-4"
	targetEight = "pelorus-8"
)

func targetNames() []string {
	return []string{targetDirect, targetRouter, targetPlain, targetShards, targetMulti, targetFour, targetEight}
}

// wideKeyspaces returns the numbers of shards of the targets that need a keyspace of their own. The
// keyspace of n shards is named sharded<n>.
func wideKeyspaces(targets []string) (shards []int) {
	for n, name := range map[int]string{4: targetFour, 8: targetEight} {
		if slices.Contains(targets, name) {
			shards = append(shards, n)
		}
	}
	slices.Sort(shards)
	return shards
}

// clusterConfig returns the cluster's configuration file.
func clusterConfig(cfg *config) string {
	text := fmt.Sprintf(clusterYAML, cfg.Flavor)
	for _, n := range wideKeyspaces(cfg.Targets) {
		text += keyspaceConfig(fmt.Sprint("sharded", n), n, "vschema.json")
	}
	return text
}

// keyspaceConfig returns the line of a configuration file for a keyspace with shards of equal size.
func keyspaceConfig(name string, shards int, vschemaFile string) string {
	bounds, names := make([]string, shards+1), make([]string, shards)
	for i := 1; i < shards; i++ {
		bounds[i] = fmt.Sprintf("%02x", i*256/shards)
	}
	for i := range names {
		names[i] = strconv.Quote(bounds[i] + "-" + bounds[i+1])
	}
	return fmt.Sprintf("- {name: %s, shards: [%s], replicas: 0, durability: none, vschema: %s}\n",
		name, strings.Join(names, ", "), vschemaFile)
}

const (
	// stopTimeout limits the shutdown of the cluster and MySQL Router.
	stopTimeout = time.Minute
	// routerStartTimeout limits the startup of MySQL Router.
	routerStartTimeout = 20 * time.Second
	pollInterval       = 50 * time.Millisecond
	// Router's port is chosen from below the ephemeral range.
	firstPort, lastPort = 23210, 23390
	// benchUser has no password: the servers listen on loopback only and are removed at the end.
	benchUser = "bench"
)

// clusterYAML has no replicas and no semi-sync, so that a write has the same server-side cost for
// every target.
const clusterYAML = `flavor: %s
cells: [zone1]
keyspaces:
- {name: plain, shards: ["-"], replicas: 0, durability: none}
- {name: sharded, shards: ["-80", "80-"], replicas: 0, durability: none, vschema: vschema.json}
`

const vschemaJSON = `{
  "sharded": true,
  "vindexes": {"hash": {"type": "hash"}},
  "tables": {"sbtest1": {"column_vindexes": [{"column": "id", "name": "hash"}]}, ` + orders.Tables + `}
}
`

// target is an endpoint that a workload runs against.
type target struct {
	name, user, db string
	port           int
	proxy          int // PID of the proxy, or 0 for none
	servers        []int
	managers       []int  // agents, control nodes and etcd, if their CPU time counts
	certs          string // directory with sysbench's certificates, or empty without TLS
}

// fixture is the running cluster and MySQL Router.
type fixture struct {
	bin, dir      string
	version       string
	routerVersion string
	processes     []devcluster.Process
	router        *exec.Cmd
	routerDone    chan error
	targets       map[string]*target
	up            bool
	env           []string
	certs         string // the cluster's certificates, or empty without TLS
}

// startCluster writes the files, which include cluster.yaml, into dir and starts that cluster. The
// caller must close a non-nil fixture even if there is an error.
func startCluster(ctx context.Context, cfg *config, bin, dir string, files map[string]string) (*fixture, error) {
	b := &fixture{bin: bin, dir: filepath.Join(dir, "cluster"), targets: map[string]*target{}}
	b.env = []string{"PELORUS_GATEWAY_TCP_ONLY=true"} // the same transport as Router
	if cfg.profile != "" {
		b.env = append(b.env, "PELORUS_GATEWAY_PROFILING=true")
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return nil, err
		}
	}
	b.up = true
	args := []string{
		"up", "--dir", b.dir, "--config", filepath.Join(dir, "cluster.yaml"), "--gateway-port", "0",
		"--control-port", "0", "--detach",
	}
	if cfg.TLS {
		args = append(args, "--server-tls", "required")
	}
	if _, err := b.pelorus(ctx, args...); err != nil {
		return b, err
	}
	return b, b.listProcesses(ctx)
}

func (b *fixture) listProcesses(ctx context.Context) error {
	out, err := b.pelorus(ctx, "local", "ps", "--dir", b.dir, "--json")
	if err != nil {
		return err
	}
	b.processes, err = parseProcesses(out)
	return err
}

func (b *fixture) gatewayProcess() devcluster.Process {
	isGateway := func(p devcluster.Process) bool { return p.Role == devcluster.RoleGateway }
	return b.processes[slices.IndexFunc(b.processes, isGateway)]
}

// newFixture starts all processes. The caller must close a non-nil fixture even if there is an
// error.
func newFixture(ctx context.Context, cfg *config, bin, dir string) (*fixture, error) {
	files := map[string]string{"cluster.yaml": clusterConfig(cfg), "vschema.json": vschemaJSON}
	b, err := startCluster(ctx, cfg, bin, dir, files)
	if err != nil {
		return b, err
	}
	if err := b.initTargets(cfg); err != nil {
		return b, err
	}
	if cfg.TLS {
		if err := b.useTLS(ctx, dir); err != nil {
			return b, err
		}
	}
	if err := b.createUser(ctx); err != nil {
		return b, err
	}
	if cfg.Flavor == flavorMySQL && slices.Contains(cfg.Targets, targetRouter) {
		if err := b.startRouter(ctx, cfg.router, filepath.Join(dir, "router")); err != nil {
			return b, err
		}
	}
	return b, nil
}

func (b *fixture) pelorus(ctx context.Context, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, b.bin, args...)
	cmd.Env = append(os.Environ(), b.env...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("pelorus %s: %w\n%s%s", args[0], err, out, stderr.Bytes())
	}
	return out, nil
}

// parseProcesses parses the output of `local ps --json`.
func parseProcesses(out []byte) ([]devcluster.Process, error) {
	var list []devcluster.Process
	if err := json.Unmarshal(out, &list); err != nil {
		return nil, fmt.Errorf("read the list of processes: %w", err)
	}
	for _, p := range list {
		if p.Pid == nil {
			return nil, fmt.Errorf("process %s is not running; see %s", p.Name, p.Log)
		}
	}
	return list, nil
}

func (b *fixture) initTargets(cfg *config) error {
	targets := []*target{
		{name: targetDirect, user: benchUser, db: "plain"}, {name: targetRouter, user: benchUser, db: "plain"},
		{name: targetPlain, user: "root", db: "plain"}, {name: targetShards, user: "root", db: "sharded"},
		{name: targetMulti, user: "root", db: "sharded"},
	}
	for _, n := range wideKeyspaces(cfg.Targets) {
		targets = append(targets, &target{name: fmt.Sprint("pelorus-", n), user: "root", db: fmt.Sprint("sharded", n)})
	}
	return b.addTargets(targets)
}

// addTargets finds the port and the processes of each target.
func (b *fixture) addTargets(targets []*target) error {
	for _, t := range targets {
		for _, p := range b.processes {
			switch {
			case p.Role == devcluster.RoleGateway && t.user != benchUser:
				t.port, t.proxy = p.Port, *p.Pid
			case p.Role == devcluster.RoleMysqld && p.Keyspace == t.db:
				t.servers = append(t.servers, *p.Pid)
				if t.user == benchUser {
					t.port = p.Port // startRouter replaces it for Router
				}
			}
		}
		b.targets[t.name] = t
		if t.port == 0 || len(t.servers) == 0 {
			return errors.New("the cluster lacks a gateway or a server")
		}
	}
	return nil
}

// useTLS links certificates into dir under the names that sysbench expects, and makes the gateway
// refuse it without TLS.
func (b *fixture) useTLS(ctx context.Context, dir string) error {
	local, err := devcluster.ReadAccess(b.dir)
	b.certs = string(local.Certs)
	for link, name := range map[string]string{
		"cacert.pem": "ca.pem", "client-cert.pem": "admin.pem", "client-key.pem": "admin-key.pem",
	} {
		err = errors.Join(err, os.Symlink(filepath.Join(b.certs, name), filepath.Join(dir, link)))
	}
	for _, t := range b.targets {
		t.certs = dir
	}
	if err != nil {
		return err
	}
	db, err := sql.Open("mysql", fmt.Sprintf("root@tcp(127.0.0.1:%d)/", b.targets[targetPlain].port))
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, "ALTER USER root REQUIRE SSL")
	return err
}

func (b *fixture) target(name string) *target { return b.targets[name] }

// createUser creates the account that connects directly to the unsharded keyspace's server.
func (b *fixture) createUser(ctx context.Context) error {
	creds, err := credentials.Load(filepath.Join(b.dir, "credentials.yaml"))
	if err != nil {
		return err
	}
	c := mysql.NewConfig()
	admin := creds.DBA.OnShard(b.targets[targetDirect].db + "/-")
	c.User, c.Passwd, c.Net, c.AllowNativePasswords = admin.User, admin.Secret(), "tcp", true
	c.Addr = net.JoinHostPort("127.0.0.1", strconv.Itoa(b.targets[targetDirect].port))
	if b.certs != "" {
		c.TLSConfig = "skip-verify"
	}
	db, err := sql.Open("mysql", c.FormatDSN())
	if err != nil {
		return err
	}
	defer db.Close()
	for _, q := range []string{
		"CREATE USER IF NOT EXISTS " + benchUser + "@'%' IDENTIFIED BY ''",
		"GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, INDEX, ALTER, REFERENCES ON *.* TO " + benchUser + "@'%'",
	} {
		if _, err := db.ExecContext(ctx, q); err != nil {
			return fmt.Errorf("create the benchmark account: %w", err)
		}
	}
	return db.QueryRowContext(ctx, "SELECT VERSION()").Scan(&b.version)
}

const routerConf = `[DEFAULT]
logging_folder=%[1]s
runtime_folder=%[1]s
data_folder=%[1]s
plugin_folder=%[2]s
[logger]
level=WARNING
[routing:bench]
bind_address=127.0.0.1
bind_port=%[3]d
destinations=127.0.0.1:%[4]d
routing_strategy=first-available
protocol=classic
max_connections=2000
max_connect_errors=1000000
`

const routerPlain = `client_ssl_mode=DISABLED
server_ssl_mode=DISABLED
`

// routerTLS makes Router terminate TLS and verify the server, as the gateway does.
const routerTLS = `client_ssl_mode=REQUIRED
client_ssl_cert=%[1]s/gateway.pem
client_ssl_key=%[1]s/gateway-key.pem
server_ssl_mode=REQUIRED
server_ssl_verify=VERIFY_CA
server_ssl_ca=%[1]s/ca.pem
`

// startRouter starts MySQL Router in front of the unsharded keyspace's server.
func (b *fixture) startRouter(ctx context.Context, binary, dir string) error {
	binary, plugins, err := findRouter(binary)
	if err != nil {
		return err
	}
	port, err := freePort()
	if err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if plugins, err = linkPlugins(plugins, dir); err != nil {
		return err
	}
	conf := filepath.Join(dir, "router.conf")
	text := fmt.Sprintf(routerConf, dir, plugins, port, b.targets[targetDirect].port)
	if b.certs == "" {
		text += routerPlain
	} else {
		text += fmt.Sprintf(routerTLS, b.certs)
	}
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		return err
	}
	version, err := exec.CommandContext(ctx, binary, "--version").Output()
	if err != nil {
		return fmt.Errorf("%s --version: %w", binary, err)
	}
	b.routerVersion = strings.TrimSpace(string(version))
	args := []string{"-c", conf}
	if os.Geteuid() == 0 {
		args = append(args, "--user=root")
	}
	log, err := os.Create(filepath.Join(dir, "output"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(binary, args...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start MySQL Router: %w", err)
	}
	b.router, b.routerDone = cmd, make(chan error, 1)
	go func() { b.routerDone <- cmd.Wait() }()
	t := b.targets[targetRouter]
	t.port, t.proxy = port, cmd.Process.Pid
	return b.awaitRouter(ctx, log.Name())
}

func (b *fixture) awaitRouter(ctx context.Context, log string) error {
	ctx, cancel := context.WithTimeout(ctx, routerStartTimeout)
	defer cancel()
	addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(b.targets[targetRouter].port))
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		if c, err := net.Dial("tcp", addr); err == nil {
			return c.Close()
		}
		select {
		case err := <-b.routerDone:
			b.routerDone <- err
			output, _ := os.ReadFile(log)
			return fmt.Errorf("MySQL Router exited: %w\n%s", err, output)
		case <-ctx.Done():
			output, _ := os.ReadFile(log)
			return fmt.Errorf("MySQL Router is not listening: %w\n%s", ctx.Err(), output)
		case <-tick.C:
		}
	}
}

// findRouter returns Router's binary and plugin directory.
func findRouter(binary string) (path, plugins string, err error) {
	candidates := []string{binary}
	if binary == "" {
		candidates = []string{filepath.Join(filepath.Dir(mysqld.Locate(flavorMySQL)), "mysqlrouter"), "mysqlrouter"}
	}
	for _, t := range candidates {
		if path, err = exec.LookPath(t); err == nil {
			break
		}
	}
	if err != nil {
		return "", "",
			fmt.Errorf(
				"MySQL Router is not installed (%w): run `scripts/setup.sh bench`, or leave router out of -targets",
				err)
	}
	prefix := filepath.Dir(filepath.Dir(path))
	for _, dir := range []string{prefix + "/root/usr/lib", prefix + "/lib", prefix + "/lib64"} {
		for _, sub := range []string{"mysqlrouter/plugin", "mysqlrouter"} {
			if found, _ := filepath.Glob(filepath.Join(dir, sub, "routing.so")); len(found) == 1 {
				return path, filepath.Dir(found[0]), nil
			}
		}
	}
	return "", "", fmt.Errorf("%s has no plugin routing.so under %s", path, prefix)
}

// linkPlugins creates a directory of symlinks to Router's plugins. Plugins load their libraries
// from ../private, relative to their own directory, which does not exist if the package was only
// unpacked.
func linkPlugins(plugins, dir string) (string, error) {
	libraries, err := filepath.Abs(filepath.Join(plugins, "..", "..", "mysql-router"))
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(libraries); err != nil {
		return plugins, nil
	}
	files, err := filepath.Glob(filepath.Join(plugins, "*.so"))
	if err != nil {
		return "", err
	}
	linked := filepath.Join(dir, "plugin")
	errs := []error{os.Mkdir(linked, 0o700), os.Symlink(libraries, filepath.Join(dir, "private"))}
	for _, f := range files {
		errs = append(errs, os.Symlink(f, filepath.Join(linked, filepath.Base(f))))
	}
	return linked, errors.Join(errs...)
}

func freePort() (int, error) {
	for port := firstPort; port <= lastPort; port++ {
		l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
		if err == nil {
			return port, l.Close()
		}
	}
	return 0, fmt.Errorf("no free port between %d and %d", firstPort, lastPort)
}

// startProfile starts a CPU profile of the gateway for the whole run if -profile is set. The
// returned function waits until the profile is written.
func (b *fixture) startProfile(ctx context.Context, cfg *config) func() error {
	if cfg.profile == "" {
		return func() error { return nil }
	}
	seconds := cfg.count() * (cfg.Seconds + 1)
	port := b.gatewayProcess().HTTPPort
	done := make(chan error, 1)
	go func() { done <- b.saveProfile(ctx, port, seconds, cfg.profile) }()
	return func() error { return <-done }
}

func (b *fixture) saveProfile(ctx context.Context, port, seconds int, path string) error {
	url := fmt.Sprintf("http://127.0.0.1:%d/debug/pprof/profile?seconds=%d", port, seconds)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	local, err := devcluster.ReadAccess(b.dir)
	if err != nil {
		return err
	}
	admin, err := transport.Open(transport.Config{CertsDir: string(local.Certs)}, certs.Admin, slog.Default())
	if err != nil {
		return err
	}
	res, err := transport.Dialer{Node: admin, Role: certs.Gateway}.Client().Do(req)
	if err != nil {
		return fmt.Errorf("profile the gateway: %w", err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return fmt.Errorf("profile the gateway: %w", err)
	}
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("profile the gateway: %s: %s", res.Status, body)
	}
	return os.WriteFile(path, body, 0o600)
}

// close stops Router and the cluster.
func (b *fixture) close(w io.Writer) {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	if b.router != nil {
		_ = b.router.Process.Signal(syscall.SIGTERM)
		select {
		case <-b.routerDone:
		case <-ctx.Done():
			_ = b.router.Process.Kill()
		}
	}
	if b.up {
		if _, err := b.pelorus(ctx, "down", "--dir", b.dir, "--purge"); err != nil {
			fmt.Fprintln(w, "failed to stop the cluster:", err)
		}
	}
}
