// Package nemesis injects overlapping process faults into a test cluster. It ends a fault only by
// resuming or restarting the process, as a service manager would, and runs no command that changes
// the cluster. It is independent of the workload. If the test fails, it prints the fault schedule
// and the cluster's state, and keeps the logs.
package nemesis

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

const (
	// electionWait is how long a fault for NextPrimary waits for a new term. It exceeds the lease.
	electionWait = 4 * time.Second
	pollInterval = 20 * time.Millisecond
	// hangTimeout bounds each query and each wait for a process to exit.
	hangTimeout = time.Minute
)

// Nemesis injects faults into one keyspace of a cluster. Unless a method says otherwise, call one
// at a time.
type Nemesis struct {
	t       testing.TB
	cluster *cluster.Cluster
	*state
}

// state is what the copies of a Nemesis share.
type state struct {
	testName string
	topo     *topo.Topo
	keyspace string
	// shards and processes are listed again for each round, because a test may add and remove some.
	shards    []string
	processes []devcluster.Process
	// spared names the processes that are paused in place of being killed.
	spared   []string
	evidence sync.Once
	// hitTerms holds, by shard, the last term whose primary was hit.
	hitTerms map[string]uint64
	rounds   int

	mu       sync.Mutex
	schedule []string
	// paused counts the faults that keep each process paused.
	paused map[mysqld.Process]int
}

// New returns a Nemesis for a running cluster with an embedded etcd. Call it after starting the
// workload, so that a failure is reported before the workload's cleanup runs.
func New(t testing.TB, c *cluster.Cluster, keyspace string) *Nemesis {
	t.Helper()
	n := &Nemesis{t: t, cluster: c, state: &state{
		testName: t.Name(), keyspace: keyspace, hitTerms: map[string]uint64{}, paused: map[mysqld.Process]int{},
	}}
	n.processes, n.shards = n.list()
	store, err := etcd.Open(c.EtcdConfig())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		defer store.Close()
		if !t.Failed() {
			return
		}
		if dir, report := n.KeepEvidence(); dir != "" {
			fmt.Fprintf(t.Output(), "%sThis report and all logs are kept in %s\n", report, dir)
		}
	})
	n.topo = topo.New(store).WithLogger(slog.New(slog.DiscardHandler))
	return n
}

// For returns a copy of n bound to a subtest; see cluster.Cluster.For.
func (n *Nemesis) For(t testing.TB) *Nemesis {
	return &Nemesis{t: t, cluster: n.cluster.For(t), state: n.state}
}

// Spare makes later faults pause the named processes in place of killing them, so that they age.
func (n *Nemesis) Spare(names ...string) { n.spared = names }

// all returns the cluster's processes, with the PIDs of those that run.
func (n *Nemesis) all() []devcluster.Process {
	// A canceled context keeps List from waiting for a paused control node.
	ctx, cancel := context.WithCancel(n.t.Context())
	cancel()
	list, err := devcluster.List(ctx, n.cluster.Dir)
	if err != nil {
		n.t.Fatal(err)
	}
	return list
}

// list returns the keyspace's shards, and all processes except the tablets of other keyspaces.
func (n *Nemesis) list() (processes []devcluster.Process, shards []string) {
	for _, p := range n.all() {
		switch {
		case p.Tablet != "" && p.Keyspace != n.keyspace:
			continue
		case p.Tablet != "" && !slices.Contains(shards, p.Shard):
			shards = append(shards, p.Shard)
		}
		processes = append(processes, p)
	}
	return processes, shards
}

// Run injects the faults in order. It returns when all have ended, without waiting for the cluster
// to recover. It skips a process that is already down.
func (n *Nemesis) Run(faults []Fault) {
	n.processes, n.shards = n.list()
	n.rounds++
	n.Record("round %d", n.rounds)
	var ending sync.WaitGroup
	defer ending.Wait()
	for _, f := range faults {
		_ = retry.Sleep(n.t.Context(), f.Delay)
		targets := n.resolve(f)
		running := n.running()
		for _, p := range targets {
			end, err := n.inject(p, running[p.Name], f.Pause || slices.Contains(n.spared, p.Name))
			if err != nil {
				n.Record("  skip %s: %v", p.Name, err)
				continue
			}
			ending.Go(func() {
				_ = retry.Sleep(n.t.Context(), f.Duration)
				if err := end(); err != nil {
					n.t.Errorf("end the fault of %s: %v", p.Name, err)
				}
			})
		}
	}
}

// resolve returns the processes that a fault hits.
func (n *Nemesis) resolve(f Fault) []devcluster.Process {
	shard := n.shards[f.Shard%len(n.shards)]
	if f.Target == NextPrimary {
		ctx, cancel := context.WithTimeout(n.t.Context(), electionWait)
		defer cancel()
		_ = retry.Poll(ctx, pollInterval, func() (bool, error) {
			return n.shard(shard).GetTerm() > n.hitTerms[shard], nil
		})
		// Vary the point of the promotion at which the fault lands.
		_ = retry.Sleep(ctx, time.Duration(f.Choice*f.Choice)*100*time.Microsecond)
	}
	record := n.shard(shard)
	if f.Target == Primary || f.Target == NextPrimary {
		n.hitTerms[shard] = record.GetTerm()
	}
	if f.Target != "" {
		n.Record("  target: %s of %s in term %d", f.Target, shard, record.GetTerm())
	}
	var out []devcluster.Process
	for _, role := range f.Roles {
		matching := slices.DeleteFunc(slices.Clone(n.processes), func(p devcluster.Process) bool {
			return p.Role != role ||
				f.Target != "" && (p.Shard != shard || (p.Tablet == record.GetPrimary()) == (f.Target == Replica))
		})
		if len(matching) > 0 {
			out = append(out, matching[f.Choice%len(matching)])
		}
	}
	return out
}

// running returns the PIDs of the running processes by name.
func (n *Nemesis) running() map[string]int {
	pids := map[string]int{}
	for _, p := range n.all() {
		if p.Pid != nil {
			pids[p.Name] = *p.Pid
		}
	}
	return pids
}

// inject kills or pauses a process, and returns the function that ends the fault.
func (n *Nemesis) inject(p devcluster.Process, pid int, pause bool) (end func() error, err error) {
	process, err := mysqld.ProcessOf(pid)
	if pid <= 0 || err != nil {
		return nil, errors.New("it is not running")
	}
	if pause {
		n.Record("  pause %s", p.Name)
		n.addPause(process, 1)
		return func() error {
			n.Record("  end a pause of %s", p.Name)
			n.addPause(process, -1)
			return nil
		}, nil
	}
	cmd, err := commandOf(pid)
	if err == nil {
		err = syscall.Kill(pid, syscall.SIGKILL)
	}
	if err != nil {
		return nil, err
	}
	n.Record("  kill %s", p.Name)
	if p.Role == devcluster.RoleMysqld {
		return func() error { return nil }, nil
	}
	// Wait for the exit, so that a second fault cannot schedule a second restart.
	ctx, cancel := context.WithTimeout(n.t.Context(), hangTimeout)
	defer cancel()
	if err := process.Wait(ctx); err != nil {
		n.t.Fatalf("wait for %s to exit: %v", p.Name, err)
	}
	return func() error { return n.restart(p, cmd) }, nil
}

// addPause changes the number of faults that pause a process, and stops or resumes it accordingly.
func (n *Nemesis) addPause(p mysqld.Process, delta int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	signal := syscall.SIGSTOP
	n.paused[p] += delta
	if n.paused[p] == 0 {
		signal = syscall.SIGCONT
		delete(n.paused, p)
	}
	if p.Alive() { // an agent kills a hung server
		_ = syscall.Kill(p.Pid, signal)
	}
}

// commandOf returns a command with the arguments and environment of a running process. `pelorus
// local restart` is not used, because it calls the agent and waits for the cluster to recover.
func commandOf(pid int) (*exec.Cmd, error) {
	var lists [2][]string
	for i, name := range []string{"cmdline", "environ"} {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
		if err != nil || len(b) == 0 {
			return nil, errors.New("it is exiting")
		}
		lists[i] = strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
	}
	return &exec.Cmd{
		Path: lists[0][0], Args: lists[0], Env: lists[1], SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}, nil
}

func (n *Nemesis) restart(p devcluster.Process, cmd *exec.Cmd) error {
	log, err := os.OpenFile(p.Log, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Dir, cmd.Stdout, cmd.Stderr = n.cluster.Dir, log, log
	n.Record("  restart %s", p.Name)
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // only reaps; the cluster's cleanup stops the process
	return nil
}

// shard reads a shard record.
func (n *Nemesis) shard(name string) *topov1.Shard {
	var record *topov1.Shard
	n.cluster.WaitFor("the record of shard "+name, func() (err error) {
		ctx, cancel := context.WithTimeout(n.t.Context(), hangTimeout)
		defer cancel()
		record, _, err = n.topo.Shard(ctx, n.keyspace, name)
		return err
	})
	return record
}

// Reparents returns the number of primary terms after the first, summed over the shards.
func (n *Nemesis) Reparents() int {
	total := 0
	for _, name := range n.shards {
		total += int(n.shard(name).GetTerm()) - 1
	}
	return total
}

// Record adds a line to the schedule. It is safe for concurrent use.
func (n *Nemesis) Record(format string, args ...any) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.schedule = append(n.schedule, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

// Schedule returns what has been done so far, one timestamped line per action.
func (n *Nemesis) Schedule() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return strings.Join(n.schedule, "\n")
}

// LoadCPU keeps the given number of threads busy until stop is called.
func LoadCPU(threads int) (stop func()) {
	// Add as many scheduler slots, so that the workload's goroutines do not queue behind them.
	slots := runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + threads)
	ctx, cancel := context.WithCancel(context.Background())
	var busy sync.WaitGroup
	for range threads {
		busy.Go(func() {
			for ctx.Err() == nil {
				runtime.KeepAlive(ctx)
			}
		})
	}
	return func() {
		cancel()
		busy.Wait()
		runtime.GOMAXPROCS(slots)
	}
}
