package reshard

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// TestChaos runs random reshard commands under load and kills a random agent or server during each.
// No acknowledged write may be lost and no orphans may remain. The full
// tier uses a few rounds on one flavor.
func TestChaos(t *testing.T) {
	testenv.Require(t, testenv.Full)
	rounds := 3
	if testenv.AtLeast(testenv.Long) {
		rounds = 40
	}
	for _, flavor := range sampleFlavors(t) {
		t.Run(flavor, func(t *testing.T) {
			s, rng := newCrashFixture(t, flavor), testenv.Rand(t)
			for range rounds {
				s.runRandomStep(rng)
			}
			if w := s.waitIdle(); w.GetStage() == movement.Switched && !workflow.Final(w.GetState()) {
				s.runVerb("complete")
			} else if !workflow.Final(w.GetState()) {
				s.runVerb("cancel")
			}
			s.checkNoOrphans()
			s.checkHistory()
			s.model.stopAndCheck()
		})
	}
}

// runRandomStep runs a random command that is valid in the current state and kills a process
// shortly afterward. The command may succeed or fail.
func (s *crashFixture) runRandomStep(rng *rand.Rand) {
	w := s.waitIdle()
	var verbs []string
	switch {
	case w == nil || workflow.Final(w.GetState()):
		verbs = []string{"create"}
	case w.GetStage() == movement.Switched:
		verbs = []string{"reverse-traffic", "reverse-traffic", "complete", "verify"}
	default:
		verbs = []string{"switch-traffic", "switch-traffic", "switch-traffic", "cancel", "verify"}
	}
	args := []string{"reshard", verbs[rng.IntN(len(verbs))], workflowID}
	switch args[1] {
	case "create":
		args = append(args, "--source-shards="+strings.Join(s.from, ","), "--target-shards="+strings.Join(s.to, ","))
	case "switch-traffic", "reverse-traffic":
		args = append(args, "--no-verify="+strconv.FormatBool(rng.IntN(2) == 0))
	}
	all := slices.Sorted(
		slices.Values(slices.Concat(s.tablets[sourceShard], s.tablets[lowShard], s.tablets[highShard])))
	victim, after := all[rng.IntN(len(all))], time.Duration(rng.IntN(400))*time.Millisecond
	release := sync.OnceFunc(s.model.pause()) // unlike the workload, the model cannot handle unknown outcomes
	defer release()
	process, err := mysqld.ProcessOf(s.Running()[victim])
	must(s.t, err)
	var command sync.WaitGroup
	defer command.Wait()
	command.Go(func() { _, _ = s.Try(args...) }) // the kill may make it fail
	s.WaitFor("the start of the operation", func() error {
		if s.fetchWorkflow().GetUpdatedAt().AsTime().Equal(w.GetUpdatedAt().AsTime()) {
			return errors.New("the workflow is unchanged")
		}
		return nil
	})
	<-time.After(after)
	must(s.t, syscall.Kill(process.Pid, syscall.SIGKILL))
	s.WaitFor("the exit of "+victim, func() error {
		if process.Alive() {
			return errors.New("some of its threads are still running")
		}
		return nil
	})
	if strings.HasPrefix(victim, "tablet-") {
		s.Pelorus("local", "restart", victim, "--dir", s.Dir)
	}
	command.Wait()
	w = s.waitIdle()
	s.t.Logf("%s, and %s dies %v later: %s %s %.100s", args[1], victim, after, workflow.StateName(w.GetState()),
		w.GetStage(), w.GetOperation().GetError())
	s.waitAllUp()
	must(s.t, s.load.WaitProgress(20, time.Minute))
	release()
	must(s.t, s.load.WaitProgress(200, time.Minute))
	if w.GetState() == workflowv1.State_STATE_DONE {
		s.checkCompleted()
	}
}
