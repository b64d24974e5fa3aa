package devcluster

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/devcluster/ports"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/progress"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestPlan(t *testing.T) {
	spec := DefaultConfig()
	spec.Cells = []string{"a", "b"}
	spec.Keyspaces[0].Rdonly = 1
	s := &state{Spec: spec}
	p := newAllocator(filepath.Join(t.TempDir(), stateFile), s)
	defer p.close()
	zero := 0
	if err := planTopo(p, s); err != nil {
		t.Fatal(err)
	}
	if err := planEntryPoints(Options{GatewayPort: &zero, ControlPort: &zero}, spec, p, s); err != nil {
		t.Fatal(err)
	}
	for _, shard := range spec.Keyspaces[0].Shards {
		if err := planShard(s, p, spec.Keyspaces[0], shard); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	seen := map[int]bool{}
	for _, p := range s.Processes {
		got = append(got, strings.TrimSpace(strings.Join([]string{p.Name, p.Keyspace, p.Shard, p.Type}, " ")))
		for _, port := range []int{p.Port, p.SidePort} {
			if port == 0 {
				continue
			}
			if seen[port] {
				t.Errorf("port %d is used twice", port)
			}
			seen[port] = true
			if port >= 32768 {
				t.Errorf("port %d is in the ephemeral range", port)
			}
		}
	}
	want := []string{
		"topo", "control-1", "gateway-1",
		"tablet-a-101 commerce -80 replica", "tablet-b-102 commerce -80 replica", "tablet-a-103 commerce -80 replica",
		"tablet-b-104 commerce -80 rdonly",
		"tablet-a-201 commerce 80- replica", "tablet-b-202 commerce 80- replica", "tablet-a-203 commerce 80- replica",
		"tablet-b-204 commerce 80- rdonly",
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
	if s.byName("b-102") != s.byName("tablet-b-102") || s.byName("b-102") == nil || s.byName("unknown") != nil {
		t.Error("byName must find an agent by name and by alias, and nothing for an unknown name")
	}
	if d := cmp.Diff([]string{"commerce/-80", "commerce/80-"}, s.shards()); d != "" {
		t.Error(d)
	}
}

func TestPortsAreNotSharedByTwoCommands(t *testing.T) {
	a, b := newAllocator("/none", nil), newAllocator("/none", nil)
	defer a.close()
	defer b.close()
	x, err := a.any()
	if err != nil {
		t.Fatal(err)
	}
	y, err := b.any()
	if err != nil {
		t.Fatal(err)
	}
	if x == y {
		t.Errorf("both got %d", x)
	}
	if _, err := b.require(x, "--gateway-port"); !errors.Is(err, ErrPortTaken) {
		t.Errorf("requesting the other allocator's port: %v", err)
	}
}

func TestStatePersists(t *testing.T) {
	dir := t.TempDir()
	d, err := openDir(dir, true)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := openDir(dir, true); !errors.Is(err, ErrBusy) {
		t.Errorf("a second command: %v, want ErrBusy", err)
	}
	d.state = &state{
		Format: stateFormat, Spec: DefaultConfig(), Flavor: "mysql",
		Processes: []*process{{Name: "topo", Role: RoleTopo, Port: 1, SidePort: 2}},
	}
	if err := d.save(); err != nil {
		t.Fatal(err)
	}
	d.close()
	again, err := openDir(dir, false)
	if err != nil {
		t.Fatal(err)
	}
	defer again.close()
	if diff := cmp.Diff(d.state, again.state); diff != "" {
		t.Error(diff)
	}
	if err := os.WriteFile(filepath.Join(dir, stateFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readState(dir); err == nil {
		t.Error("a corrupt state file was accepted")
	}
}

func TestNoCluster(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "none")
	if err := Down(t.Context(), DownOptions{Dir: dir}, new(bytes.Buffer)); !errors.Is(err, ErrNoCluster) {
		t.Errorf("down: %v", err)
	}
	if _, err := List(t.Context(), dir); !errors.Is(err, ErrNoCluster) {
		t.Errorf("ps: %v", err)
	}
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Error("the directory was created as a side effect")
	}
}

// TestMain lets the test binary act as a role. The gateway exits on SIGTERM, and the control node
// does not.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case RoleGateway:
			select {}
		case RoleControl:
			// Catch SIGTERM and never handle it.
			ignoreSIGTERM()
		}
	}
	os.Exit(m.Run())
}

func ignoreSIGTERM() {
	ignored := make(chan os.Signal, 1)
	signal.Notify(ignored, syscall.SIGTERM)
	os.Stdout.WriteString("ready\n")
	select {}
}

func TestProcesses(t *testing.T) {
	d, err := openDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	defer d.close()
	d.state = &state{}
	gw, ctl := &process{Name: "gateway-1", Role: RoleGateway}, &process{Name: "control-1", Role: RoleControl}
	var done []<-chan struct{}
	for _, p := range []*process{gw, ctl} {
		ch, err := d.start(p, nil)
		if err != nil {
			t.Fatal(err)
		}
		done = append(done, ch)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var running pidMap
	err = retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) {
		running, err = d.findProcesses()
		return len(running) == 2 && strings.Contains(d.tail(ctl), "ready"), err
	})
	if err != nil {
		t.Fatalf("%v: running %v", err, running)
	}
	other := t.TempDir()
	if none, err := findProcesses(other); err != nil || len(none) > 0 {
		t.Errorf("another directory's processes: %v, %v", none, err)
	}
	// A process whose name does not match must not be signaled, regardless of its PID.
	if err := d.signal("gateway-2", running["gateway-1"], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if identify(running["gateway-1"], d.path) != "gateway-1" {
		t.Fatal("a process was killed under a different name")
	}
	if err := d.stop(ctx, "gateway-1", running["gateway-1"], time.Minute, func(string) {}); err != nil {
		t.Error(err)
	}
	if err := d.stop(ctx, "control-1", running["control-1"], time.Second, func(string) {}); err != nil {
		t.Error(err)
	}
	for _, ch := range done {
		<-ch
	}
	if left, err := d.findProcesses(); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
	// Stopping a process that has exited is not an error.
	if err := d.stop(ctx, "gateway-1", running["gateway-1"], time.Second, func(string) {}); err != nil {
		t.Error(err)
	}
}

func TestStartFailureShowsTheLog(t *testing.T) {
	d, err := openDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	defer d.close()
	sh, err := exec.LookPath("false")
	if err != nil {
		t.Fatal(err)
	}
	p := &process{Name: "topo", Role: RoleTopo, Binary: sh}
	d.state = &state{Processes: []*process{p}}
	if err := os.WriteFile(d.log(p), []byte("the disk is full\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	st := &starter{d: d, logf: func(string, ...any) {}}
	if err := st.startOne(p); err != nil {
		t.Fatal(err)
	}
	never := func(context.Context, *process) error { return errors.New("not yet") }
	err = st.await(t.Context(), []*process{p}, "it is ready", never)
	if err == nil || !strings.Contains(err.Error(), "the disk is full") {
		t.Errorf("got error %v, want an immediate failure that includes the log", err)
	}
}

func TestTimeoutMessage(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		st := newStarter(Waiting{Progress: io.Discard})
		ctx, cancel := progress.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		st.d = &directory{path: "/d"}
		answers := []error{errors.New("crash recovery is running")}
		check := func(context.Context, *process) error {
			answers = append(answers, connect.NewError(connect.CodeDeadlineExceeded, context.DeadlineExceeded))
			return answers[len(answers)-2]
		}
		err := st.await(ctx, []*process{{Name: "tablet-1"}}, "the server is ready", check)
		text := st.explainTimeout(err).Error()
		for _, want := range []string{
			"tablet-1",
			"timed out after 2m0s waiting until the server is ready on tablet-1 " +
				"(last check: crash recovery is running)",
			"may still become ready", "pelorus status", "up --detach --dir /d",
		} {
			if !strings.Contains(text, want) {
				t.Errorf("%q is missing from %q", want, text)
			}
		}
		if !errors.Is(err, progress.ErrTimeout) || strings.Contains(text, "deadline") {
			t.Errorf("got %q", text)
		}
	})
}

func TestServerOf(t *testing.T) {
	args := func(s string) [][]byte {
		var out [][]byte
		for _, a := range strings.Fields(s) {
			out = append(out, []byte(a))
		}
		return out
	}
	for _, c := range []struct{ cmdline, want string }{
		{"/usr/sbin/mariadbd --defaults-file=/d/tablets/zone1-101/server/my.cnf", "zone1-101"},
		{"/lib/ld.so --library-path x /opt/mysqld --defaults-file=/d/tablets/zone1-102/my.cnf --basedir=x",
			"zone1-102"},
		{"/usr/sbin/mysqld --no-defaults --initialize-insecure --datadir=/d/tablets/zone1-103/data.new", "zone1-103"},
		{"/usr/bin/mysql --defaults-file=/d/tablets/zone1-101/my.cnf", ""},
		{"/usr/sbin/mysqld --defaults-file=/other/tablets/zone1-101/my.cnf", ""},
		{"/usr/sbin/mysqld --defaults-file=/d/tablets-old/zone1-101/my.cnf", ""},
	} {
		if got := serverOf(args(c.cmdline), "/d"); got != c.want {
			t.Errorf("%s: %q, want %q", c.cmdline, got, c.want)
		}
	}
}

func TestArgsCoverEveryRole(t *testing.T) {
	d := &directory{path: "/d", state: &state{Etcd: []string{"http://e:1", "http://f:1"}, Prefix: "/p", Mysqld: "/m"}}
	for _, role := range []string{RoleTopo, RoleControl, RoleGateway, RoleTablet} {
		args := d.args(&process{Role: role, Tablet: "z-1", Port: 7, SidePort: 8})
		if len(args) < 3 {
			t.Errorf("%s: %v", role, args)
		}
		if role != RoleTopo &&
			(!slices.Contains(args, "--etcd=http://e:1,http://f:1") || !slices.Contains(args, "--etcd-prefix=/p")) {
			t.Errorf("%s lacks the etcd flags: %v", role, args)
		}
	}
}

func TestRestartBackoff(t *testing.T) {
	now := time.Unix(0, 0)
	p := &restartBackoff{startedAt: now}
	var got []time.Duration
	// The process crashes immediately several times, then runs for a while and crashes again.
	for _, uptime := range []time.Duration{0, 0, 0, 0, 0, 0, 0, stableUptime, stableUptime / 2} {
		p.markRunning(now)
		now = now.Add(uptime)
		if !p.markExited(now) {
			t.Error("a new exit was not reported")
		}
		if p.markExited(now.Add(time.Second)) {
			t.Error("the same exit was reported twice")
		}
		got = append(got, p.delay)
		now = p.restartAt
	}
	const s = time.Second
	if d := cmp.Diff([]time.Duration{s, 2 * s, 4 * s, 8 * s, 16 * s, 30 * s, 30 * s, s, 2 * s}, got); d != "" {
		t.Error(d)
	}
}

func TestCheckSpace(t *testing.T) {
	const need = topoBytes + 3*tabletBytes
	if err := checkSpace("/d", need, 3); err != nil {
		t.Error(err)
	}
	if err := checkSpace("/d", need-1, 3); err == nil || !strings.Contains(err.Error(), "--replicas") {
		t.Errorf("too little space: %v", err)
	}
}

func TestAlreadyApplied(t *testing.T) {
	for err, want := range map[error]bool{
		wire.Errorf(errno.TableExists, "Table 't' already exists"):     true,
		wire.Errorf(errno.DuplicateEntry, "Duplicate entry"):           true,
		wire.Errorf(errno.Syntax, "near 'mysql error 1050 (42S01): '"): false,
		errors.New("the agent does not answer; port 1050 "):            false,
	} {
		if alreadyApplied(apierr.FromProto(apierr.ToProto(err))) != want {
			t.Errorf("%v: want %v", err, want)
		}
	}
}

// TestPurgeKeepsUnrelatedFiles purges a cluster whose directory also contains a user's file.
func TestPurgeKeepsUnrelatedFiles(t *testing.T) {
	dir := t.TempDir()
	unrelated := filepath.Join(dir, "cluster.yaml")
	if err := os.WriteFile(unrelated, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	d, err := openDir(dir, true)
	if err != nil {
		t.Fatal(err)
	}
	d.state = &state{Format: stateFormat, Spec: DefaultConfig()}
	if err := d.save(); err != nil {
		t.Fatal(err)
	}
	d.close()
	if err := Down(t.Context(), DownOptions{Dir: dir, Purge: true}, new(bytes.Buffer)); err != nil {
		t.Fatal(err)
	}
	left, err := os.ReadDir(dir)
	if err != nil || len(left) != 1 || left[0].Name() != "cluster.yaml" {
		t.Errorf("left: %v, %v", left, err)
	}
}

// TestPurgeKeepsOtherClustersKeys simulates two machines that share an etcd and use the same
// directory name.
func TestPurgeKeepsOtherClustersKeys(t *testing.T) {
	cfg := embed.DefaultConfig()
	cfg.DataDir, cfg.ClientPort, cfg.PeerPort = t.TempDir(), servers.FreePort(t), servers.FreePort(t)
	node, err := embed.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer node.Stop()
	server := filepath.Join(t.TempDir(), "mysqld")
	if err := os.WriteFile(server,
		[]byte("#!/bin/sh\necho 'mysqld  Ver 8.4.6 for Linux on x86_64 (MySQL Community Server - GPL)'\n"),
		0o700); err != nil {
		t.Fatal(err)
	}
	zero, ctx := 0, t.Context()
	o := Options{
		Dir: "/home/me/pelorus-data", Mysqld: server, Etcd: []string{cfg.Endpoint()}, GatewayPort: &zero,
		ControlPort: &zero,
	}
	var stores []topo.Store
	var clusters []*directory
	for range 2 {
		d := &directory{path: t.TempDir(), state: &state{}}
		alloc := newAllocator(d.statePath(), nil)
		defer alloc.close()
		if err := plan(ctx, o, DefaultConfig(), alloc, d.state); err != nil {
			t.Fatal(err)
		}
		store, err := etcd.Open(etcd.Config{Endpoints: o.Etcd, Prefix: d.state.Prefix})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		if _, err := store.Txn(ctx, nil, []topo.Op{{Key: "names/commerce", Value: []byte{}}}); err != nil {
			t.Fatal(err)
		}
		stores, clusters = append(stores, store), append(clusters, d)
	}
	if err := clusters[0].purgeTopology(ctx); err != nil {
		t.Fatal(err)
	}
	for i, want := range []int{0, 1} {
		if left, _, err := stores[i].List(ctx, ""); err != nil || len(left) != want {
			t.Errorf("cluster %d has %d keys, %v; want %d", i, len(left), err, want)
		}
	}
}

func TestAdaptServerOptions(t *testing.T) {
	o := Options{Dir: "/d"}
	old := DefaultConfig()
	old.ServerOptions = []string{"max_connections = 7"}
	for _, c := range []struct {
		yaml    string // "" means the config came from flags
		running pidMap
		want    string // "refused" or the options
	}{
		{"", pidMap{"tablet-zone1-101": 1}, "max_connections = 7"},
		{"server_options: [max_connections = 7]", pidMap{"tablet-zone1-101": 1}, "max_connections = 7"},
		{"server_options: [max_connections = 8]", pidMap{"topo": 1}, "max_connections = 8"},
		{"cells: [zone1]", nil, ""},
		{"server_options: [max_connections = 8]", pidMap{"tablet-zone1-101": 1}, "refused"},
		{"cells: [zone1]", pidMap{"mysqld-zone1-101": 1}, "refused"},
	} {
		spec := DefaultConfig()
		if c.yaml != "" {
			var err error
			if spec, err = parseConfig([]byte(c.yaml)); err != nil {
				t.Fatal(err)
			}
		}
		o.Spec = &spec
		s := &state{Spec: old, Mysqld: os.Args[0]}
		err := adapt(t.Context(), o, s, nil, c.running)
		got := strings.Join(s.Spec.ServerOptions, ",")
		if errors.Is(err, ErrConfigMismatch) {
			got, err = "refused", nil
		}
		if err != nil || got != c.want {
			t.Errorf("%q while %v runs: %s, %v; want %s", c.yaml, c.running, got, err, c.want)
		}
	}
}

// TestPortClaimsAreRestored simulates a cleanup of the temporary directory that holds the claims.
func TestConfigAddsKeyspace(t *testing.T) {
	const commerce = `{name: commerce, shards: ["-80", "80-"]}`
	for config, want := range map[string]string{
		`keyspaces: [{name: shop, shards: ["-"], replicas: 1}, ` + commerce + `]`: "commerce/-80 shop/-",
		`keyspaces: [{name: shop, shards: ["-"]}]`:                                "refused",
	} {
		spec, err := parseConfig([]byte(config))
		if err != nil {
			t.Fatal(err)
		}
		s := &state{Spec: DefaultConfig(), Mysqld: os.Args[0], Processes: []*process{
			{Name: "tablet-zone1-101", Role: RoleTablet, Tablet: "zone1-101", Keyspace: "commerce", Shard: "-80"},
		}}
		alloc := newAllocator(filepath.Join(t.TempDir(), stateFile), s)
		err = adapt(t.Context(), Options{Dir: "/d", Spec: &spec}, s, alloc, nil)
		alloc.close()
		got := strings.Join(s.shards(), " ")
		if errors.Is(err, ErrConfigMismatch) {
			got = "refused"
		}
		if got != want {
			t.Errorf("%s: %s, %v; want %s", config, got, err, want)
		}
	}
}

func TestPortClaimsAreRestored(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	owner := filepath.Join(t.TempDir(), stateFile)
	if err := os.WriteFile(owner, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	port := servers.FreePort(t)
	t.Setenv("TMPDIR", t.TempDir())
	s := &state{Processes: []*process{{Name: "tablet-zone1-101", Role: RoleTablet, Tablet: "zone1-101", Port: port}}}
	alloc := newAllocator(owner, s)
	if err := alloc.reserveAll(s, nil); err != nil {
		t.Fatal(err)
	}
	alloc.close()
	if _, ok := ports.ReserveUnclaimed(port); ok {
		t.Error("a stopped cluster's port was given to another cluster")
	}
}

// TestGrowRequiresOwnControlNode runs another cluster's control node on the port of a stopped
// cluster.
func TestGrowRequiresOwnControlNode(t *testing.T) {
	called := false
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { called = true }))
	defer other.Close()
	_, port, err := net.SplitHostPort(other.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.Atoi(port)
	if err != nil {
		t.Fatal(err)
	}
	d, err := openDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	d.state = &state{Format: stateFormat, Spec: DefaultConfig(), Stopped: true, Processes: []*process{
		{Name: "control-1", Role: RoleControl, Port: n},
		{Name: "tablet-zone1-101", Role: RoleTablet, Tablet: "zone1-101", Keyspace: "commerce", Shard: "-80"},
	}}
	if err := d.save(); err != nil {
		t.Fatal(err)
	}
	d.close()
	if err := AddShards(t.Context(), d.path, "commerce", []string{"-40", "40-80"}, 0,
		Waiting{Progress: io.Discard}); err == nil ||
		!strings.Contains(err.Error(), "pelorus up") {
		t.Errorf("add shards: %v", err)
	}
	if _, err := AddTablet(t.Context(), d.path, "commerce", "-80", "replica", "",
		Waiting{Progress: io.Discard}); err == nil ||
		!strings.Contains(err.Error(), "pelorus up") {
		t.Errorf("add a tablet: %v", err)
	}
	if _, err := List(t.Context(), d.path); err != nil {
		t.Error(err)
	}
	if called {
		t.Error("another cluster's control node received a request")
	}
}
