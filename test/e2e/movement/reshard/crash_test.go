package reshard

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"

	"connectrpc.com/connect"
)

// The processes that a trial can kill.
const controller, targetAgent, targetServer, sourceServer = "the controller", "a target's agent", "a target's server",
	"a source's server"

// controlRestartDelay keeps a crashed control node down long enough for the other one to take over.
const controlRestartDelay = 4 * time.Second

// crashFixture is a keyspace under continuous write load, with two control nodes that run the
// failpoint binary.
type crashFixture struct {
	*fixture
	triggerFile string
	controls    []string
	// from lists the serving shards, and to the target shards.
	from, to []string
	tablets  map[string][]string
	// initialTopology is the topology before any workflow. maxGap is the longest write downtime
	// while all sources were running.
	initialTopology string
	maxGap          time.Duration
	trials          int
	// since is the start of the period in which clients must have seen no errors.
	since time.Time
}

// TestCrashAtStepBoundaries is like TestSweep, but with real processes, SIGKILL, gateways and
// clients. At each step boundary of create and cancel, it kills the control node, a target's agent,
// a target's server and a source's server. For switch-traffic and complete, it kills the control
// node.
//
// Clients may notice only the death of their own server. A cancel must leave no orphans, and all
// rows must be correct at the end. The full tier picks one flavor, and one boundary and victim per
// operation, at random.
func TestCrashAtStepBoundaries(t *testing.T) {
	testenv.Require(t, testenv.Full)
	long := testenv.AtLeast(testenv.Long)
	for _, flavor := range sampleFlavors(t) {
		t.Run(flavor, func(t *testing.T) {
			s, random := newCrashFixture(t, flavor), testenv.Rand(t)
			all := []string{controller, targetAgent, targetServer, sourceServer}
			runTrials := func(baseline func(), victims []string, trial func(at failpoint.Trigger, victim string)) {
				baseline()
				var trials []func()
				for _, at := range boundaries(s.waitIdle()) {
					for _, victim := range victims {
						trials = append(trials, func() { trial(at, victim) })
					}
				}
				if !long {
					trials = trials[random.IntN(len(trials)):][:1]
				}
				for _, try := range trials {
					try()
				}
			}
			runTrials(s.create, all, func(at failpoint.Trigger, victim string) {
				s.cancel(false)
				s.kill(at, victim, s.begin)
			})
			s.cancel(false)
			for _, keep := range []bool{false, true} {
				runTrials(func() { s.create(); s.cancel(keep) }, all, func(at failpoint.Trigger, victim string) {
					s.create()
					s.runVerb("switch-traffic", "--tablet-types=replica,rdonly")
					s.kill(at, victim, func() { s.runVerb("cancel", "--keep-data="+strconv.FormatBool(keep)) })
					s.cancel(keep)
				})
			}
			if long {
				s.cancelWithPausedTarget(time.Minute)
			}
			runTrials(func() { s.create(); s.reachStage(movement.Switched, "switch-traffic") },
				all[:1], func(at failpoint.Trigger, victim string) {
					s.reachStage(movement.Running, "reverse-traffic")
					s.kill(at, victim, func() { s.runVerb("switch-traffic") })
					s.reachStage(movement.Switched, "switch-traffic")
				})
			runTrials(func() { s.runVerb("complete"); s.checkCompleted() },
				all[:1], func(at failpoint.Trigger, victim string) {
					s.create()
					s.reachStage(movement.Switched, "switch-traffic")
					s.kill(at, victim, func() { s.runVerb("complete") })
					s.checkCompleted()
				})
			s.checkHistory()
			s.model.stopAndCheck()
			t.Logf("%d kills; longest write gap, excluding kills of a source server: %v",
				s.trials, s.maxGap.Round(time.Millisecond))
		})
	}
}

// boundaries returns triggers for the point before each step of the workflow's last operation, and
// after its final step.
func boundaries(w *workflowv1.Workflow) (out []failpoint.Trigger) {
	for _, step := range w.GetOperation().GetSteps() {
		out = append(out, failpoint.Trigger{Workflow: workflowID, Step: step.GetName(), At: run.BeforeDo})
	}
	return append(out, failpoint.Trigger{Workflow: workflowID, Step: out[len(out)-1].Step, At: run.AfterDo})
}

func newCrashFixture(t *testing.T, flavor string) *crashFixture {
	const rows = 2000
	s := &crashFixture{
		fixture: start(t, flavor, rows, "--replicas=0"), triggerFile: filepath.Join(t.TempDir(), "order"),
		from: []string{sourceShard}, to: []string{lowShard, highShard},
	}
	s.Pelorus("local", "add-shards", "shop", lowShard+","+highShard, "--replicas=0", "--dir", s.Dir)
	s.startControls()
	s.load, s.model = workload.Start(t, s.db, 1), startModel(t, s.db, rows)
	s.fetchWorkflow()
	s.initialTopology, s.since = s.topology(), time.Now()
	return s
}

// startControls replaces the control node with two that run the failpoint binary.
func (s *crashFixture) startControls() {
	t := s.t
	s.Kill("control-1")
	binary, etcd := cluster.FailpointBinary(t), ""
	s.tablets = map[string][]string{}
	for _, p := range s.Processes() {
		if p.Role == "topo" {
			etcd = "http://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Port))
		} else if p.Tablet != "" {
			s.tablets[p.Shard] = append(s.tablets[p.Shard], p.Name)
		}
	}
	local := s.Access()
	s.Env = []string{"PELORUS_CA=" + local.Certs.CA(), "PELORUS_TOKEN=" + local.AdminToken}
	var nodes sync.WaitGroup
	t.Cleanup(nodes.Wait)
	for i := range 2 {
		name, addr := fmt.Sprint("failpoint-", i), net.JoinHostPort("127.0.0.1", strconv.Itoa(servers.FreePort(t)))
		s.controls = append(s.controls, addr)
		log, err := os.Create(filepath.Join(s.Dir, "logs", name+".log"))
		must(t, err)
		nodes.Go(func() {
			defer log.Close()
			for t.Context().Err() == nil {
				cmd := exec.CommandContext(t.Context(), binary, "run", "control", "--etcd="+etcd, "--listen="+addr,
					"--name="+name, "--trigger="+s.triggerFile, "--certs-dir="+string(local.Certs),
					"--access-file="+local.AccessFile,
					"--credentials="+filepath.Join(s.Dir, "credentials.yaml"))
				cmd.Stderr, cmd.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
				_ = cmd.Run() // terminated by a signal
				select {
				case <-time.After(controlRestartDelay):
				case <-t.Context().Done():
				}
			}
		})
	}
}

// fetchWorkflow switches to a control node that responds and returns the workflow, or nil if it
// does not exist.
func (s *crashFixture) fetchWorkflow() *workflowv1.Workflow {
	s.t.Helper()
	return s.fetchWorkflowByID(workflowID)
}

// fetchWorkflowByID is like fetchWorkflow for any workflow.
func (s *crashFixture) fetchWorkflowByID(id string) (w *workflowv1.Workflow) {
	s.t.Helper()
	s.WaitFor("a control node", func() (err error) {
		for _, s.Control = range s.controls {
			var res *connect.Response[controlv1.GetWorkflowResponse]
			res, err = controlv1connect.NewWorkflowServiceClient(s.HTTP(certs.Control),
				"http://"+s.Control).GetWorkflow(
				s.t.Context(), connect.NewRequest(&controlv1.GetWorkflowRequest{Id: &id}))
			if err == nil {
				w = res.Msg.GetWorkflow()
			}
			if err == nil || connect.CodeOf(err) == connect.CodeNotFound {
				return nil
			}
		}
		return err
	})
	return w
}

// waitIdle waits until the workflow has no steps left to run.
func (s *crashFixture) waitIdle() (w *workflowv1.Workflow) {
	s.t.Helper()
	s.WaitFor("the end of the operation", func() error {
		if w = s.fetchWorkflow(); workflow.Next(w).Type != workflow.Nothing {
			return fmt.Errorf("current operation: %v", w.GetOperation())
		}
		return nil
	})
	return w
}

// runVerb runs a reshard command and waits until the operation ends. The control node may crash
// before it responds.
func (s *crashFixture) runVerb(verb string, args ...string) {
	s.t.Helper()
	s.fetchWorkflow()
	if _, err := s.Try(append([]string{"reshard", verb, workflowID}, args...)...); err != nil &&
		strings.HasPrefix(err.Error(), "exit status 3: pelorus: PLR") { // a rollback is expected, a rejection is not
		s.t.Fatalf("%s: %v", verb, err)
	}
	s.waitIdle()
}

func (s *crashFixture) begin() {
	s.t.Helper()
	s.runVerb("create", "--source-shards="+strings.Join(s.from, ","), "--target-shards="+strings.Join(s.to, ","))
}

// create creates the workflow and waits until all rows are copied.
func (s *crashFixture) create() {
	s.t.Helper()
	s.begin()
	if s.waitIdle().GetState() != workflowv1.State_STATE_IDLE {
		s.t.Fatalf("the workflow cannot be created again: %v", s.waitIdle())
	}
	s.WaitFor("all rows", func() error {
		if out := s.Pelorus("reshard", "show", workflowID); strings.Count(out, "replicating, ") != len(s.from) {
			return errors.New(out)
		}
		return nil
	})
}

// reachStage repeats a command until the workflow reaches the given stage.
func (s *crashFixture) reachStage(stage, verb string) {
	s.t.Helper()
	s.WaitFor("the stage "+stage, func() error {
		if s.waitIdle().GetStage() != stage {
			s.runVerb(verb)
		}
		if w := s.waitIdle(); w.GetStage() != stage {
			return errors.New(w.GetOperation().GetError())
		}
		return nil
	})
}

// cancel cancels the workflow, possibly for the second time. The topology, the servers and
// `workflow doctor` must show the initial state. It drops any tables kept by --keep-data.
func (s *crashFixture) cancel(keep bool) {
	s.t.Helper()
	if s.waitIdle().GetState() != workflowv1.State_STATE_FAILED { // a failed create is already rolled back
		s.runVerb("cancel", "--keep-data="+strconv.FormatBool(keep))
	}
	s.checkCanceled(s.to, keep, s.initialTopology)
}

// checkCompleted checks that the workflow is done and the targets serve. They become the sources of
// the next workflow.
func (s *crashFixture) checkCompleted() {
	s.t.Helper()
	if w := s.waitIdle(); w.GetState() != workflowv1.State_STATE_DONE || !slices.Equal(s.serving(), s.to) {
		s.t.Fatalf("%q serve after %v", s.serving(), w)
	}
	s.from, s.to = s.to, s.from
	s.checkNoOrphans()
}

// kill kills the victim at a point of the operation that do starts. It waits until all processes
// are running again.
func (s *crashFixture) kill(at failpoint.Trigger, victim string, do func()) {
	s.t.Helper()
	s.t.Logf("%s dies %s %q", victim, at.At, at.Step)
	process := func(shard, prefix string) string {
		return s.tablets[shard][slices.IndexFunc(s.tablets[shard], func(name string) bool {
			return strings.HasPrefix(name, prefix)
		})]
	}
	name := map[string]string{
		targetAgent: process(s.to[0], "tablet-"), targetServer: process(s.to[0], "mysqld-"),
		sourceServer: process(s.from[0], "mysqld-"),
	}[victim]
	at.Victim = s.Running()[name]
	s.checkNoClientErrors()
	if victim == sourceServer { // unlike the workload, the model cannot handle unknown outcomes
		defer s.model.pause()()
	}
	must(s.t, at.Arm(s.triggerFile))
	ctx, stop := context.WithCancel(s.t.Context())
	var restarts sync.WaitGroup
	defer restarts.Wait()
	defer stop()
	if victim == targetAgent {
		restarts.Go(func() { s.restartAgent(ctx, name) })
	}
	do()
	if _, err := os.Stat(s.triggerFile); !errors.Is(err, fs.ErrNotExist) {
		s.t.Fatalf("the failpoint was not reached: %v", s.waitIdle().GetOperation())
	}
	restarts.Wait()
	s.waitAllUp()
	must(s.t, s.load.WaitProgress(20, time.Minute))
	s.trials++
	if victim == sourceServer {
		must(s.t, s.load.WaitProgress(600, time.Minute)) // in-flight statements fail two seconds later
		s.since = time.Now()
	}
	s.checkNoClientErrors()
}

// waitAllUp waits until a control node and the server of each shard respond.
func (s *crashFixture) waitAllUp() {
	s.t.Helper()
	s.WaitFor("all processes to respond", func() error {
		s.fetchWorkflow()
		_, err := s.Try("schema", "apply", "shop", "--shards=-,-80,80-", "--sql", "DROP TABLE IF EXISTS nothing")
		return err
	})
}

// cancelWithPausedTarget cancels while a target's agent and server are paused for d. The cancel
// must finish only after they resume.
func (s *crashFixture) cancelWithPausedTarget(d time.Duration) {
	s.create()
	pids := s.Running()
	signal := func(sig syscall.Signal) {
		for _, name := range s.tablets[s.to[0]] {
			if err := syscall.Kill(pids[name], sig); err != nil {
				s.t.Error(err)
			}
		}
	}
	var resumed atomic.Bool
	signal(syscall.SIGSTOP)
	time.AfterFunc(d, func() { resumed.Store(true); signal(syscall.SIGCONT) })
	s.cancel(false)
	if !resumed.Load() {
		s.t.Error("the cancel finished while the target was paused")
	}
	s.checkNoClientErrors()
}

// checkNoClientErrors checks that every client request succeeded. Otherwise it ends the test
// immediately, while the log tails still show the cause.
func (s *crashFixture) checkNoClientErrors() {
	s.t.Helper()
	stats := s.load.StatsSince(s.since)
	s.maxGap = max(s.maxGap, stats.Gap)
	if len(stats.Errors) > 0 || len(stats.Stale) > 0 || stats.Unknown > 0 {
		s.t.Fatalf("clients were affected: errors %q, stale %q, unknown outcomes %q",
			stats.Errors, stats.Stale, stats.UnknownErrors)
	}
}

// restartAgent restarts an agent at least half a second after it was killed. Servers are restarted
// by their agents.
func (s *crashFixture) restartAgent(ctx context.Context, name string) {
	for dead := false; ctx.Err() == nil; {
		select {
		case <-time.After(time.Second / 2):
		case <-ctx.Done():
		}
		if dead {
			if _, err := cluster.Attach(s.t, s.Bin, s.Dir, s.Flavor).Try("local", "restart", name, "--dir",
				s.Dir); err != nil {
				s.t.Error(err)
			}
			return
		}
		_, err := os.Stat(s.triggerFile)
		dead = err != nil
	}
}
