package reshard

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/cluster"
	"github.com/pelorusdb/pelorus/test/ledger"
	"github.com/pelorusdb/pelorus/test/mortal/order"
	"github.com/pelorusdb/pelorus/test/servers"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// The victims.
const controller, targetAgent, targetServer, sourceServer = "the controller", "a target's agent", "a target's server", "a source's server"

// mourning is how long a control node stays dead: until the other one has taken over.
const mourning = 4 * time.Second

// slaughter is a keyspace that is written to all the time, with two control nodes that kill when they are told to.
type slaughter struct {
	*bed
	file     string
	controls []string
	// from serve, to are the targets.
	from, to []string
	tablets  map[string][]string
	// home is the topology before anything was done; worst is the longest time without a write while all sources lived.
	home   string
	worst  time.Duration
	trials int
	// since is from when on no client may have noticed anything.
	since time.Time
}

// TestKills is TestSweep with processes, kill -9, gateways and clients: at each boundary of create and cancel the controller, a target's agent, a target's server and a source's server
// are killed, and at each of switch-traffic and complete the controller. No client notices but the death of its own server, a cancel leaves nothing, and in the end all rows are right.
// The short form tries one boundary and victim of each operation on one family, others in the next run perhaps.
func TestKills(t *testing.T) {
	long, families := os.Getenv("PELORUS_LONG") != "", servers.Families()
	if !long {
		families = families[rand.IntN(len(families)):][:1]
	}
	for _, family := range families {
		t.Run(family, func(t *testing.T) {
			s := newSlaughter(t, family)
			all := []string{controller, targetAgent, targetServer, sourceServer}
			each := func(straight func(), victims []string, trial func(at order.Order, victim string)) {
				straight()
				var trials []func()
				for _, at := range boundaries(s.rest()) {
					for _, victim := range victims {
						trials = append(trials, func() { trial(at, victim) })
					}
				}
				if !long {
					trials = trials[rand.IntN(len(trials)):][:1]
				}
				for _, try := range trials {
					try()
				}
			}
			each(s.create, all, func(at order.Order, victim string) {
				s.cancel(false)
				s.kill(at, victim, s.begin)
			})
			s.cancel(false)
			for _, keep := range []bool{false, true} {
				each(func() { s.create(); s.cancel(keep) }, all, func(at order.Order, victim string) {
					s.create()
					s.say("switch-traffic", "--tablet-types=replica,rdonly")
					s.kill(at, victim, func() { s.say("cancel", "--keep-data="+strconv.FormatBool(keep)) })
					s.cancel(keep)
				})
			}
			if long {
				s.unreachable(time.Minute)
			}
			each(func() { s.create(); s.reach(moves.Switched, "switch-traffic") }, all[:1], func(at order.Order, victim string) {
				s.reach(moves.Running, "reverse-traffic")
				s.kill(at, victim, func() { s.say("switch-traffic") })
				s.reach(moves.Switched, "switch-traffic")
			})
			each(func() { s.say("complete"); s.completed() }, all[:1], func(at order.Order, victim string) {
				s.create()
				s.reach(moves.Switched, "switch-traffic")
				s.kill(at, victim, func() { s.say("complete") })
				s.completed()
			})
			s.judge()
			s.model.judge()
			t.Logf("%d kills; the longest time without a write, but for those of a source's server, was %v", s.trials, s.worst.Round(time.Millisecond))
		})
	}
}

// boundaries are the points before each step of a workflow's last operation, and that behind the last step.
func boundaries(w *workflowv1.Workflow) (out []order.Order) {
	for _, step := range w.GetOperation().GetSteps() {
		out = append(out, order.Order{Workflow: id, Step: step.GetName(), At: run.BeforeDo})
	}
	return append(out, order.Order{Workflow: id, Step: out[len(out)-1].Step, At: run.AfterDo})
}

func newSlaughter(t *testing.T, family string) *slaughter {
	const rows = 2000
	s := &slaughter{bed: start(t, family, rows, "--replicas=0"), file: filepath.Join(t.TempDir(), "order"), from: []string{one}, to: []string{low, high}}
	s.Pelorus("local", "add-shards", "shop", low+","+high, "--replicas=0", "--dir", s.Dir)
	s.Kill("control-1")
	program, etcd := cluster.Mortal(t), ""
	s.tablets = map[string][]string{}
	for _, p := range s.Processes() {
		if p.Role == "topo" {
			etcd = "http://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(p.Port))
		} else if p.Tablet != "" {
			s.tablets[p.Shard] = append(s.tablets[p.Shard], p.Name)
		}
	}
	var nodes sync.WaitGroup
	t.Cleanup(nodes.Wait)
	for i := range 2 {
		name, addr := fmt.Sprint("mortal-", i), net.JoinHostPort("127.0.0.1", strconv.Itoa(servers.FreePort(t)))
		s.controls = append(s.controls, addr)
		log, err := os.Create(filepath.Join(s.Dir, "logs", name+".log"))
		must(t, err)
		nodes.Go(func() {
			defer log.Close()
			for t.Context().Err() == nil {
				cmd := exec.CommandContext(t.Context(), program, "control", "--etcd="+etcd, "--listen="+addr, "--name="+name, "--order="+s.file, "--credentials="+filepath.Join(s.Dir, "credentials.yaml"))
				cmd.Stderr, cmd.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
				_ = cmd.Run() // it ends by a signal
				select {
				case <-time.After(mourning):
				case <-t.Context().Done():
				}
			}
		})
	}
	s.load, s.model = ledger.Start(t, s.db, 1), startModel(t, s.db, rows)
	s.home, s.since = s.topology(), time.Now()
	return s
}

// answer turns to a control node that answers, and returns the workflow; nil if there is none.
func (s *slaughter) answer() (w *workflowv1.Workflow) {
	s.t.Helper()
	s.WaitFor("a control node", func() (err error) {
		for _, s.Control = range s.controls {
			var res *connect.Response[controlv1.GetWorkflowResponse]
			res, err = controlv1connect.NewWorkflowServiceClient(http.DefaultClient, "http://"+s.Control).GetWorkflow(s.t.Context(), connect.NewRequest(&controlv1.GetWorkflowRequest{Id: proto.String(id)}))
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

// rest waits until the workflow has nothing to do.
func (s *slaughter) rest() (w *workflowv1.Workflow) {
	s.t.Helper()
	s.WaitFor("the end of the operation", func() error {
		if w = s.answer(); workflow.Next(w).What != workflow.Nothing {
			return fmt.Errorf("it is at %v", w.GetOperation())
		}
		return nil
	})
	return w
}

// say gives a command about the workflow, and waits for the end of what follows. Who answers may die before it does.
func (s *slaughter) say(verb string, args ...string) {
	s.t.Helper()
	s.answer()
	if _, err := s.Try(append([]string{"reshard", verb, id}, args...)...); err != nil && strings.Contains(err.Error(), "PLR") {
		s.t.Fatalf("%s: %v", verb, err)
	}
	s.rest()
}

func (s *slaughter) begin() {
	s.t.Helper()
	s.say("create", "--source-shards="+strings.Join(s.from, ","), "--target-shards="+strings.Join(s.to, ","))
}

// create copies all rows.
func (s *slaughter) create() {
	s.t.Helper()
	if s.begin(); s.rest().GetState() != workflowv1.State_STATE_RESTING {
		s.t.Fatalf("it can't be created again: %v", s.rest())
	}
	s.WaitFor("all rows", func() error {
		if out := s.Pelorus("reshard", "show", id); strings.Count(out, "follows, ") != len(s.from) {
			return errors.New(out)
		}
		return nil
	})
}

// reach says a verb until the workflow is at a stage.
func (s *slaughter) reach(stage, verb string) {
	s.t.Helper()
	s.WaitFor("the stage "+stage, func() error {
		if s.rest().GetStage() != stage {
			s.say(verb)
		}
		if w := s.rest(); w.GetStage() != stage {
			return errors.New(w.GetOperation().GetError())
		}
		return nil
	})
}

// cancel cancels, perhaps for the second time, and wants all to be as it was: in the topology, on each server, and by the doctor. Tables that are kept it drops.
func (s *slaughter) cancel(keep bool) {
	s.t.Helper()
	if s.rest().GetState() != workflowv1.State_STATE_FAILED { // a create that was taken back
		s.say("cancel", "--keep-data="+strconv.FormatBool(keep))
	}
	for _, shard := range s.to {
		const tables = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shop'"
		if got, want := s.ask(s.primary("shop/"+shard), tables), map[bool]string{true: "2", false: "0"}[keep]; got != want {
			s.t.Fatalf("%s has %s tables, want %s", shard, got, want)
		}
	}
	if keep {
		s.Pelorus("schema", "apply", "shop", "--shards="+strings.Join(s.to, ","), "--sql", "DROP TABLE item, "+ledger.Table)
	}
	if now := s.topology(); now != s.home {
		s.t.Fatalf("the topology is\n%s\nand was\n%s", now, s.home)
	}
	s.clean()
}

// completed wants the targets to serve for good, which become the next sources.
func (s *slaughter) completed() {
	s.t.Helper()
	if w := s.rest(); w.GetState() != workflowv1.State_STATE_DONE || !slices.Equal(s.serving(), s.to) {
		s.t.Fatalf("%q serve after %v", s.serving(), w)
	}
	s.from, s.to = s.to, s.from
	s.clean()
}

func (s *slaughter) clean() {
	s.t.Helper()
	for _, shard := range []string{one, low, high} {
		const left = "SELECT (SELECT COUNT(*) FROM _pelorus.stream) + (SELECT COUNT(*) FROM _pelorus.doubt) + (SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = 'shop')"
		if n := s.ask(s.primary("shop/"+shard), left); n != "0" {
			s.t.Fatalf("%s has %s streams, doubts and fences", shard, n)
		}
	}
	s.WaitFor("the doctor finds nothing", func() error { _, err := s.Try("workflow", "doctor"); return err })
}

// topology is the shards, who reigns there, and the vschema.
func (s *slaughter) topology() string {
	s.answer()
	out := s.Pelorus("vschema", "show", "shop")
	for line := range strings.Lines(s.Pelorus("shard", "list")) {
		out += strings.Join(strings.Fields(line)[:3], " ") + "\n"
	}
	return out
}

// kill lets somebody die at a point of what do begins, and waits until all are back.
func (s *slaughter) kill(at order.Order, victim string, do func()) {
	s.t.Helper()
	s.t.Logf("%s dies %s %q", victim, at.At, at.Step)
	process := func(shard, prefix string) string {
		return s.tablets[shard][slices.IndexFunc(s.tablets[shard], func(name string) bool { return strings.HasPrefix(name, prefix) })]
	}
	name := map[string]string{targetAgent: process(s.to[0], "tablet-"), targetServer: process(s.to[0], "mysqld-"), sourceServer: process(s.from[0], "mysqld-")}[victim]
	at.Victim = s.Running()[name]
	s.unnoticed()
	if victim == sourceServer { // it could not tell what has become of a statement; the ledger can
		defer s.model.hold()()
	}
	must(s.t, at.Give(s.file))
	ctx, stop := context.WithCancel(s.t.Context())
	var back sync.WaitGroup
	defer back.Wait()
	defer stop()
	if victim == targetAgent {
		back.Go(func() { s.revive(ctx, name) })
	}
	do()
	if _, err := os.Stat(s.file); !errors.Is(err, fs.ErrNotExist) {
		s.t.Fatalf("nobody has come to that point: %v", s.rest().GetOperation())
	}
	back.Wait()
	s.allBack()
	must(s.t, s.load.Progress(20, time.Minute))
	s.trials++
	if victim == sourceServer {
		must(s.t, s.load.Progress(600, time.Minute)) // who was in flight hears of it two seconds later
		s.since = time.Now()
	}
	s.unnoticed()
}

// allBack waits until a control node answers, and each shard's server.
func (s *slaughter) allBack() {
	s.t.Helper()
	s.WaitFor("all are back", func() error {
		s.answer()
		_, err := s.Try("schema", "apply", "shop", "--shards=-,-80,80-", "--sql", "DROP TABLE IF EXISTS nothing")
		return err
	})
}

// unreachable cancels while the agent and the server of a target stand still for some time. The cancel ends when they are back.
func (s *slaughter) unreachable(d time.Duration) {
	s.create()
	pids := s.Running()
	signal := func(sig syscall.Signal) {
		for _, name := range s.tablets[s.to[0]] {
			if err := syscall.Kill(pids[name], sig); err != nil {
				s.t.Error(err)
			}
		}
	}
	began := time.Now()
	signal(syscall.SIGSTOP)
	time.AfterFunc(d, func() { signal(syscall.SIGCONT) })
	s.cancel(false)
	if time.Since(began) < d {
		s.t.Error("the cancel has ended without the target")
	}
	s.unnoticed()
}

// unnoticed wants no client to have been told anything but OK. If one was the test ends, while the logs still say why.
func (s *slaughter) unnoticed() {
	s.t.Helper()
	page := s.load.Since(s.since)
	s.worst = max(s.worst, page.Gap)
	if len(page.Errors) > 0 || len(page.Stale) > 0 || page.Unknown > 0 {
		s.t.Fatalf("it was noticed: errors %q, stale %q, unknown outcomes %q", page.Errors, page.Stale, page.Doubts)
	}
}

// revive starts an agent again half a second or more after its death. Servers are started again by their agents.
func (s *slaughter) revive(ctx context.Context, name string) {
	for dead := false; ctx.Err() == nil; {
		select {
		case <-time.After(time.Second / 2):
		case <-ctx.Done():
		}
		if dead {
			if _, err := cluster.Attach(s.t, s.Bin, s.Dir, s.Family).Try("local", "restart", name, "--dir", s.Dir); err != nil {
				s.t.Error(err)
			}
			return
		}
		_, err := os.Stat(s.file)
		dead = err != nil
	}
}
