package orch_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// memoryBound applies to a thousand shards. Smaller runs are extrapolated.
	memoryBound = 500 << 20
	// perKeyspace is how many shards a keyspace has.
	perKeyspace = 100
	// agentsVariable makes the test binary run simulated agents. Its value is the number of shards.
	agentsVariable = "PELORUS_TEST_AGENTS"
)

// tabletsOf returns the tablets of each shard: a primary and two replicas.
func tabletsOf() []string { return []string{et.Primary, et.Near, et.Far} }

// tabletUID returns a cluster-wide UID for the evidencetest tablet name in shard i.
func tabletUID(i int, name string) uint32 { return uint32(10*i) + uint32(name[2]-'0') + 10 }

func alias(i int, name string) string { return fmt.Sprintf("zone1-%d", tabletUID(i, name)) }

// serverPort returns a tablet's MySQL port. Nothing listens on it, and it is below the ephemeral
// port range.
func serverPort(i int, name string) uint32 { return 10_000 + tabletUID(i, name) }

// shardAt returns the simulated state of shard i, with unique aliases and addresses.
func shardAt(i int) *et.Shard {
	s := et.New("mysql")
	rename := func(name *string) *string { return new(alias(i, *name)) }
	for _, name := range tabletsOf() {
		st := s.Status(name)
		st.Alias, st.PrimaryAlias = rename(st.Alias), rename(st.PrimaryAlias)
		st.Peers.List = slices.DeleteFunc(st.Peers.List, func(p *tabletv1.Peer) bool {
			return p.GetAlias() == et.Reader
		})
		if r := st.Replication; r.GetConfigured() {
			r.SourceHost, r.SourcePort = new("127.0.0.1"), new(serverPort(i, et.Primary))
		}
	}
	return s
}

// agents holds the simulated agents. Each listens on its own port and sends its status twice a
// second.
type agents struct {
	mu     sync.Mutex
	shards []*et.Shard
	// wake is closed when the shard's statuses have changed.
	wake []chan struct{}
}

type simulatedAgent struct {
	tabletv1connect.UnimplementedTabletServiceHandler
	all   *agents
	shard int
	name  string
}

// WatchStatus implements the service.
func (s simulatedAgent) WatchStatus(
	ctx context.Context, _ *connect.Request[tabletv1.WatchStatusRequest],
	stream *connect.ServerStream[tabletv1.WatchStatusResponse],
) error {
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()
	for {
		s.all.mu.Lock()
		status, wake := proto.CloneOf(s.all.shards[s.shard].Status(s.name)), s.all.wake[s.shard]
		s.all.mu.Unlock()
		status.TakenAt = timestamppb.Now()
		for _, p := range status.GetPeers().GetList() {
			p.Alias = new(alias(s.shard, p.GetAlias()))
		}
		if r := status.GetReplication(); r.GetLastHeartbeatAt() != nil {
			r.LastHeartbeatAt = status.TakenAt
		}
		if err := stream.Send(&tabletv1.WatchStatusResponse{Status: status}); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-wake:
		case <-tick.C:
		}
	}
}

// runAgents is the main function of the child process. It prints the agents' ports, then kills the
// primaries of the shards named on standard input until EOF.
func runAgents(shards int) error {
	all := &agents{}
	var ports [][]int
	for i := range shards {
		all.shards, all.wake = append(all.shards, shardAt(i)), append(all.wake, make(chan struct{}))
		var mine []int
		for _, name := range tabletsOf() {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				return err
			}
			mux := http.NewServeMux()
			mux.Handle(tabletv1connect.NewTabletServiceHandler(simulatedAgent{all: all, shard: i, name: name}))
			protocols := new(http.Protocols)
			protocols.SetUnencryptedHTTP2(true)
			srv := &http.Server{Handler: mux, Protocols: protocols, ReadHeaderTimeout: time.Minute}
			go func() { _ = srv.Serve(ln) }() // until the process ends
			mine = append(mine, ln.Addr().(*net.TCPAddr).Port)
		}
		ports = append(ports, mine)
	}
	if err := json.NewEncoder(os.Stdout).Encode(ports); err != nil {
		return err
	}
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		for word := range strings.FieldsSeq(in.Text()) {
			i, err := strconv.Atoi(word)
			if err != nil {
				return err
			}
			all.mu.Lock()
			all.shards[i].KillServer(et.Primary)
			close(all.wake[i])
			all.wake[i] = make(chan struct{})
			all.mu.Unlock()
		}
	}
	return in.Err()
}

// node is a control node for many shards. The fleet, the orchestrator and the server probes are
// real.
type node struct {
	t     *testing.T
	child io.Writer

	mu      sync.Mutex
	started map[string]time.Time
}

func (n *node) Begin(_ context.Context, req run.Request) (*workflowv1.Workflow, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	scope := req.Evidence.GetScope()
	if _, again := n.started[scope]; !again {
		n.started[scope] = time.Now()
	}
	if req.Kind != "emergency_reparent" {
		n.t.Errorf("%s for %s", req.Kind, scope)
	}
	return &workflowv1.Workflow{}, nil
}

func (n *node) Decline(_ context.Context, p workflow.Plan, _ uint32) error {
	n.t.Errorf("declined: %s: %s", p.Title, p.Evidence.GetDecision())
	return nil
}

func (n *node) CheckOwner(string) (string, time.Duration) { return "", 0 }

func (n *node) Fire(context.Context, hooks.Event) {}

func (n *node) since(shard string, t time.Time) (time.Duration, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	at, ok := n.started[shard]
	return at.Sub(t), ok
}

// path returns KEYSPACE/SHARD for shard i.
func path(i int) string { keyspace, shard := shardName(i); return keyspace + "/" + shard }

func shardName(i int) (keyspace, shard string) {
	from, to := fmt.Sprintf("%04x", 0x100*(i%perKeyspace)), fmt.Sprintf("%04x", 0x100*(i%perKeyspace+1))
	if i%perKeyspace == 0 {
		from = ""
	}
	if i%perKeyspace == perKeyspace-1 {
		to = ""
	}
	return fmt.Sprintf("k%d", i/perKeyspace), from + "-" + to
}

// TestFootprintOfThousandShards has one node watch a thousand shards whose agents report twice a
// second. Failures must be detected without spurious recoveries and with bounded memory. The
// detection time is logged.
// The short run uses a hundred shards. Under the race detector, which is ten times slower, it uses
// twenty, because agents that report late would correctly be flagged.
func TestFootprintOfThousandShards(t *testing.T) {
	testenv.Require(t, testenv.Full)
	shards, idle := 100, 3*time.Second
	switch {
	case raceEnabled:
		shards = 20
	case testenv.AtLeast(testenv.Long):
		shards, idle = 1000, 30*time.Second
	}
	empty := liveMemory()
	n := &node{t: t, started: map[string]time.Time{}}
	tp := n.records(shards, n.spawn(shards))
	dialer := discovery.NewDialer(nil)
	defer dialer.Close()
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	f := discovery.NewFleet(tp, dialer, log)
	l, err := orch.New(orch.Config{
		Name: "c1", Release: "1.2.0", Topo: tp, Fleet: f, Ownership: n, Workflows: n, Journal: n,
		Servers: orch.Prober{}, Hooks: n, Log: log,
	})
	if err != nil {
		t.Fatal(err)
	}
	f.Notify = l.Notify
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { f.Run(ctx) })
	wg.Go(func() { l.Run(ctx) })
	defer func() { cancel(); wg.Wait() }()
	n.await("all shards to be known", func() error { return n.checkHealthy(l, shards) })

	cpu, began := cpuTime(t), time.Now()
	<-time.After(idle)
	// On a busy machine an agent may report late. That produces a finding but no recovery.
	n.await("all shards to be healthy", func() error { return n.checkHealthy(l, shards) })
	n.mu.Lock()
	if len(n.started) > 0 {
		t.Errorf("recoveries started in a healthy cluster: %v", n.started)
	}
	n.mu.Unlock()
	cpuFraction := float64(cpuTime(t)-cpu) / float64(time.Since(began))

	n.kill(7)
	n.detected("one primary", 7)
	var many []int
	for i := 10; i < shards; i += 10 {
		many = append(many, i)
	}
	n.kill(many...)
	n.detected("a tenth of all primaries", many...)
	n.mu.Lock()
	if len(n.started) != len(many)+1 {
		t.Errorf("%d recoveries, want %d", len(n.started), len(many)+1)
	}
	n.mu.Unlock()
	used := resident(t)
	thousand := (liveMemory() - empty) * 1000 / shards
	if max(used, thousand) > memoryBound && !raceEnabled {
		t.Errorf("%d shards take %d MB, and a thousand need %d: want %d at most",
			shards, used>>20, thousand>>20, memoryBound>>20)
	}
	t.Logf("%d shards, %d agents: %.0f %% of a core while idle, %d MB (%d extrapolated to a thousand), %d goroutines",
		shards, shards*len(tabletsOf()), 100*cpuFraction, used>>20, thousand>>20, runtime.NumGoroutine())
}

// spawn starts the agents and returns their ports.
func (n *node) spawn(shards int) [][]int {
	n.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		n.t.Fatal(err)
	}
	cmd := exec.Command(exe)
	cmd.Env = append(os.Environ(), agentsVariable+"="+strconv.Itoa(shards))
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		n.t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		n.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			n.t.Errorf("the agents' process: %v", err)
		}
	})
	n.child = in
	var ports [][]int
	if err := json.NewDecoder(out).Decode(&ports); err != nil {
		n.t.Fatal(err)
	}
	return ports
}

// records creates the topology records for the shards.
func (n *node) records(shards int, ports [][]int) *topo.Topo {
	n.t.Helper()
	store := mem.New()
	n.t.Cleanup(func() { store.Close() })
	tp := topo.New(store).WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil)))
	ctx := n.t.Context()
	must := func(err error) {
		n.t.Helper()
		if err != nil {
			n.t.Fatal(err)
		}
	}
	lease, err := tp.Grant(ctx, time.Hour)
	must(err)
	for i := range shards {
		keyspace, shard := shardName(i)
		if i%perKeyspace == 0 {
			must(tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: &keyspace}))
		}
		must(tp.CreateShard(ctx, &topov1.Shard{Keyspace: &keyspace, Name: &shard}))
		primary := alias(i, et.Primary)
		must(tp.UpdateShard(ctx, keyspace, shard, func(rec *topov1.Shard) error {
			rec.Primary, rec.Term = &primary, proto.Uint64(et.Term)
			return nil
		}))
		seen := shardAt(i)
		for j, name := range tabletsOf() {
			uid := tabletUID(i, name)
			must(tp.CreateTablet(ctx, &topov1.Tablet{
				Alias: new(alias(i, name)), Cell: new("zone1"), Uid: &uid, Keyspace: &keyspace,
				Shard: &shard, Type: seen.Record(name).Type,
				Host: new("127.0.0.1"), MysqlPort: new(serverPort(i, name)),
				AgentPort: new(uint32(ports[i][j])),
				Flavor:    new("mysql"), ServerVersion: seen.Record(name).ServerVersion,
			}))
		}
		must(tp.AcquireLease(ctx, keyspace, shard, &topov1.Lease{Alias: &primary, Term: proto.Uint64(et.Term)}, lease))
	}
	return tp
}

// checkHealthy returns an error unless all shards are watched, all agents have reported, and there
// are no findings.
func (n *node) checkHealthy(l *orch.Orchestrator, shards int) error {
	for i := range shards {
		keyspace, shard := shardName(i)
		v, ok := l.Shard(keyspace, shard)
		if !ok || v.At.IsZero() {
			return fmt.Errorf("%s is not watched", path(i))
		}
		for _, o := range v.Input.Evidence.Reports {
			if o.Status == nil {
				return fmt.Errorf("a tablet of %s has not reported", path(i))
			}
		}
		if len(v.Findings) > 0 {
			return fmt.Errorf("%s: %v", path(i), v.Findings[0].Finding)
		}
	}
	return nil
}

// kill kills the primaries of shards.
func (n *node) kill(shards ...int) {
	n.t.Helper()
	if _, err := fmt.Fprintln(n.child, strings.Trim(fmt.Sprint(shards), "[]")); err != nil {
		n.t.Fatal(err)
	}
}

// detected waits for the recoveries of shards whose primaries have just been killed.
func (n *node) detected(what string, shards ...int) {
	n.t.Helper()
	began := time.Now()
	n.await("the recoveries after the failure of "+what, func() error {
		for _, i := range shards {
			if _, ok := n.since(path(i), began); !ok {
				return errors.New("none for " + path(i))
			}
		}
		return nil
	})
	var took []time.Duration
	for _, i := range shards {
		d, _ := n.since(path(i), began)
		took = append(took, d)
	}
	slices.Sort(took)
	median, worst := took[len(took)/2], took[len(took)-1]
	n.t.Logf("failure of %s: recoveries started after %s (median), %s (maximum)",
		what, median.Round(time.Millisecond), worst.Round(time.Millisecond))
}

// await waits for a condition.
func (n *node) await(what string, ok func() error) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), 4*time.Minute)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for err := ok(); err != nil; err = ok() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			n.t.Fatalf("waited for %s: %v", what, err)
		}
	}
}

// cpuTime returns the CPU time that this process has used.
func cpuTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// liveMemory estimates the bytes needed for live data as the stacks plus twice the heap, which
// doubles between collections. Unlike the resident size, this depends only on the number of shards.
// Garbage created during a collection counts as live, so it takes the minimum of several samples.
func liveMemory() int {
	least := math.MaxInt
	for range 5 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		least = min(least, int(2*m.HeapAlloc+m.StackInuse))
	}
	return least
}

// resident returns the resident set size of this process in bytes.
func resident(t *testing.T) int {
	t.Helper()
	b, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		t.Fatal(err)
	}
	var total, pages int
	if _, err := fmt.Sscan(string(b), &total, &pages); err != nil {
		t.Fatal(err)
	}
	return pages * os.Getpagesize()
}
