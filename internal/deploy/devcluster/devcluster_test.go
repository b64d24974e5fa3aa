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
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster/ports"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestNamesAndPorts(t *testing.T) {
	s := &state{File: parsed(t, "{cells: [a, b], keyspaces: [{name: commerce, shards: 2, rdonly: 1}]}")}
	alloc := newAllocator(filepath.Join(t.TempDir(), stateFile), s)
	defer alloc.close()
	must(t, s.bootstrap(Options{GatewayPort: new(0), ControlPort: new(0)}, alloc))
	for range 2 { // a repetition adds nothing
		must(t, s.addShards(s.File.spec, s.File.spec.Keyspaces[0], alloc))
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
		Format: stateFormat, File: parsed(t, defaultDocument), Flavor: "mysql",
		Processes: []*member{{Name: "topo", Role: RoleTopo, Port: 1, SidePort: 2}},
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
	if diff := cmp.Diff(d.state, again.state, cmp.AllowUnexported(member{}, File{}, spec.Spec{})); diff != "" {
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
	p := &member{Name: "topo", Role: RoleTopo, settings: settings{Binary: sh}}
	d.state = &state{Format: stateFormat, File: parsed(t, defaultDocument), Processes: []*member{p}}
	must(t, d.save())
	if err := os.WriteFile(d.log(p), []byte("the disk is full\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	st := newStarter(Waiting{Progress: io.Discard})
	st.d = d
	if err := st.startRoles(t.Context(), RoleTopo); err != nil {
		t.Fatal(err)
	}
	never := func(context.Context, *member) error { return errors.New("not yet") }
	err = st.await(t.Context(), []*member{p}, "it is ready", never)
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
		check := func(context.Context, *member) error {
			answers = append(answers, connect.NewError(connect.CodeDeadlineExceeded, context.DeadlineExceeded))
			return answers[len(answers)-2]
		}
		err := st.await(ctx, []*member{{Name: "tablet-1"}}, "the server is ready", check)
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

func TestArgsCoverEveryRole(t *testing.T) {
	d := &directory{path: "/d", state: &state{Etcd: []string{"http://e:1", "http://f:1"}, Prefix: "/p", Mysqld: "/m"}}
	for _, role := range []string{RoleTopo, RoleControl, RoleGateway, RoleTablet} {
		args := d.args(&member{Role: role, Tablet: "z-1", Port: 7, SidePort: 8})
		if len(args) < 3 {
			t.Errorf("%s: %v", role, args)
		}
		if role != RoleTopo &&
			(!slices.Contains(args, "--etcd=http://e:1,http://f:1") || !slices.Contains(args, "--etcd-prefix=/p")) {
			t.Errorf("%s lacks the etcd flags: %v", role, args)
		}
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
	d.state = &state{Format: stateFormat, File: parsed(t, defaultDocument)}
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
	zero, ctx := 0, t.Context()
	o := Options{
		Dir: "/home/me/pelorus-data", Etcd: []string{cfg.Endpoint()}, GatewayPort: &zero,
		ControlPort: &zero,
	}
	var stores []topo.Store
	var clusters []*directory
	for range 2 {
		d := &directory{path: t.TempDir(), state: &state{File: parsed(t, defaultDocument)}}
		alloc := newAllocator(d.statePath(), nil)
		defer alloc.close()
		if err := d.state.bootstrap(o, alloc); err != nil {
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

// TestPortClaimsAreRestored simulates a cleanup of the temporary directory that holds the claims.
func TestPortClaimsAreRestored(t *testing.T) {
	t.Setenv("PELORUS_PORT_LOCKS", t.TempDir())
	owner := filepath.Join(t.TempDir(), stateFile)
	if err := os.WriteFile(owner, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	port := servers.FreePort(t)
	t.Setenv("PELORUS_PORT_LOCKS", t.TempDir())
	s := &state{Processes: []*member{{Name: "tablet-zone1-101", Role: RoleTablet, Tablet: "zone1-101", Port: port}}}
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
	d.state = &state{Format: stateFormat, File: parsed(t, defaultDocument), Stopped: true, Processes: []*member{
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
