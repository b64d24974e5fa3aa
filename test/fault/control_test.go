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
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
	"github.com/pelorusdb/pelorus/test/harness/site"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// failpointTimeout limits the wait for a control node to crash after the primary is killed. It is
// far above the failover targets.
const failpointTimeout = time.Minute

// controlCrashFaults returns faults that kill the primary's processes and then the control node
// that runs the failover. There is one fault immediately before and one immediately after each
// workflow step.
func controlCrashFaults(t testing.TB) []fault {
	t.Helper()
	var out []fault
	for _, step := range emergencySteps(t) {
		for _, at := range []run.At{run.BeforeDo, run.AfterDo} {
			out = append(out, fault{
				name:           "control_killed_" + string(at) + "_" + strings.ReplaceAll(step, " ", "_"),
				inject:         func(s *siteFixture) func() { return s.crashControlAt(step, at) },
				wantNewPrimary: true, maxUnknown: 1, maxRounds: 2, target: "3 s, 8 s more than without",
			})
		}
	}
	return out
}

// emergencySteps returns the step names of an emergency reparent.
func emergencySteps(t testing.TB) []string {
	t.Helper()
	spec, err := anypb.New(&orchv1.RecoverySpec{
		Keyspace: proto.String(site.Keyspace), Shard: new("-"), Term: proto.Uint64(1),
	})
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, kind := range reparent.Kinds(reparent.Deps{}) {
		if kind.Name() != reparent.Emergency {
			continue
		}
		op, err := kind.Operation(&workflowv1.Workflow{Kind: new(kind.Name()), Spec: spec},
			run.FirstOperation, nil)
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

// crashControlAt replaces the control nodes with failpoint binaries that crash at the given point
// of the reparent. It then kills the primary's processes.
func (s *siteFixture) crashControlAt(step string, at run.At) (restore func()) {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "trigger")
	for i := range controls {
		s.restart(controlNode(i), func(name string) { s.StartBinary(name, s.failpointBinary(), "--trigger="+file) })
	}
	s.waitControlsReady()
	// Let the locks and registrations of the two replaced nodes expire, so that only one crash is
	// measured.
	_ = retry.Sleep(s.t.Context(), 2*orch.RegistrationTTL)
	trigger := failpoint.Trigger{Workflow: "." + strings.ReplaceAll(reparent.Emergency, "_", "-"), Step: step, At: at}
	if err := trigger.Arm(file); err != nil {
		s.t.Fatal(err)
	}
	restartPrimary := killAgentAndServer(s)
	if err := waitUntil(time.Now().Add(failpointTimeout), func() error { return checkRemoved(file) }); err != nil {
		s.t.Fatalf("no control node reached failpoint %s %s: %v", at, step, err)
	}
	s.WaitFor("one control node to be dead", func() error {
		if n := s.deadControls(); n != 1 {
			return fmt.Errorf("%d are dead", n)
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
		restartPrimary()
		s.waitControlsReady()
	}
}

// deadControls returns the number of control nodes that are not running.
func (s *siteFixture) deadControls() int {
	s.t.Helper()
	dead := 0
	for i := range controls {
		if s.Pid(controlNode(i), site.Agent) == 0 {
			dead++
		}
	}
	return dead
}

// waitControlsReady waits until both control nodes respond.
func (s *siteFixture) waitControlsReady() {
	s.t.Helper()
	for i := range controls {
		s.WaitFor(controlNode(i)+" to answer", func() error {
			_, err := s.TryAt(i, "orchestrator", "analyse", site.Keyspace+"/"+s.shard())
			return err
		})
	}
}

// checkRemoved returns nil if file does not exist.
func checkRemoved(file string) error {
	switch _, err := os.Stat(file); {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return fmt.Errorf("%s still exists", file)
}
