package fault

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/orch/share"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/mortal/order"
	"github.com/pelorusdb/pelorus/test/site"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// takeOver is how long the death of a control node may be waited for once the primary is dead: far beyond the aims.
const takeOver = time.Minute

// controlDeaths are the faults in which the primary's processes are killed, and then the control node that replaces it, right before and
// right after each step of the workflow. They follow from its list of steps.
func controlDeaths(t testing.TB) []fault {
	t.Helper()
	var out []fault
	for _, step := range emergencySteps(t) {
		for _, at := range []run.At{run.BeforeDo, run.AfterDo} {
			out = append(out, fault{
				name:     "control_killed_" + string(at) + "_" + strings.ReplaceAll(step, " ", "_"),
				strike:   func(s *stage) func() { return s.controlDies(step, at) },
				replaces: true, unknown: 1, atMost: 2, aim: "3 s, 8 s more than without",
			})
		}
	}
	return out
}

// emergencySteps are the names of the steps by which a lost primary is replaced.
func emergencySteps(t testing.TB) []string {
	t.Helper()
	spec, err := anypb.New(&orchv1.RecoverySpec{Keyspace: proto.String(site.Keyspace), Shard: proto.String("-"), Term: proto.Uint64(1)})
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, kind := range reparent.Kinds(reparent.Deps{}) {
		if kind.Name() != reparent.Emergency {
			continue
		}
		op, err := kind.Operation(&workflowv1.Workflow{Kind: proto.String(kind.Name()), Spec: spec}, run.FirstOperation, nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range op.Steps {
			names = append(names, step.Name)
		}
	}
	if len(names) == 0 {
		t.Fatal("an emergency reparent has no steps")
	}
	return names
}

// controlDies has control nodes that die at a point of the reparent take the place of the ordinary ones, and kills the primary's processes.
func (s *stage) controlDies(step string, at run.At) (mend func()) {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "order")
	for i := range controls {
		s.restart(controlNode(i), func(name string) { s.StartProgram(name, s.mortal(), "--order="+file) })
	}
	s.controlsAnswer()
	// It is one death that is measured, and not that of both nodes a moment before, whose locks and registrations have yet to run out.
	pause(s.t.Context(), 2*share.Life)
	given := order.Order{Workflow: "." + strings.ReplaceAll(reparent.Emergency, "_", "-"), Step: step, At: at}
	if err := given.Give(file); err != nil {
		s.t.Fatal(err)
	}
	startAgain := killBoth(s)
	if err := waitUntil(time.Now().Add(takeOver), func() error { return gone(file) }); err != nil {
		s.t.Fatalf("no control node has come to the point %s %s: %v", at, step, err)
	}
	s.WaitFor("one control node to be dead", func() error {
		if n := s.deadControls(); n != 1 {
			return fmt.Errorf("%d are", n)
		}
		return nil
	})
	return func() {
		for i := range controls {
			if s.Pid(controlNode(i), site.Agent) == 0 {
				s.StartRole(controlNode(i))
			} else {
				s.restart(controlNode(i), s.StartRole)
			}
		}
		startAgain()
		s.controlsAnswer()
	}
}

// deadControls is how many control nodes do not run.
func (s *stage) deadControls() int {
	s.t.Helper()
	dead := 0
	for i := range controls {
		if s.Pid(controlNode(i), site.Agent) == 0 {
			dead++
		}
	}
	return dead
}

// controlsAnswer waits until both control nodes do.
func (s *stage) controlsAnswer() {
	s.t.Helper()
	for i := range controls {
		s.WaitFor(controlNode(i)+" to answer", func() error {
			_, err := s.TryAt(i, "orchestrator", "analyse", site.Keyspace+"/"+s.shard())
			return err
		})
	}
}

// gone says whether a file is not there.
func gone(file string) error {
	switch _, err := os.Stat(file); {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return fmt.Errorf("%s is still there", file)
}
