package reshard

import (
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/servers"
)

// TestChaos goes through the verbs of reshards by chance, under load, and during each kills any agent or server at any moment. No acknowledged write is lost, and nothing is left.
// PELORUS_SEED repeats the choices. The short form has few of them, on one family.
func TestChaos(t *testing.T) {
	seed, err := strconv.ParseUint(os.Getenv("PELORUS_SEED"), 10, 64)
	if err != nil {
		seed = rand.Uint64()
	}
	t.Logf("PELORUS_SEED=%d", seed)
	families, rounds := servers.Families(), 40
	if os.Getenv("PELORUS_LONG") == "" {
		families, rounds = families[seed%uint64(len(families)):][:1], 3
	}
	for _, family := range families {
		t.Run(family, func(t *testing.T) {
			s, chance := newSlaughter(t, family), rand.New(rand.NewPCG(seed, 0))
			for range rounds {
				s.stumble(chance)
			}
			if w := s.rest(); w.GetStage() == moves.Switched && !workflow.Final(w.GetState()) {
				s.say("complete")
			} else if !workflow.Final(w.GetState()) {
				s.say("cancel")
			}
			s.clean()
			s.judge()
			s.model.judge()
		})
	}
}

// stumble says one of the verbs that are possible now, and kills a process a moment later. What comes of the verb is open.
func (s *slaughter) stumble(chance *rand.Rand) {
	w := s.rest()
	var verbs []string
	switch {
	case w == nil || workflow.Final(w.GetState()):
		verbs = []string{"create"}
	case w.GetStage() == moves.Switched:
		verbs = []string{"reverse-traffic", "reverse-traffic", "complete", "verify"}
	default:
		verbs = []string{"switch-traffic", "switch-traffic", "switch-traffic", "cancel", "verify"}
	}
	args := []string{"reshard", verbs[chance.IntN(len(verbs))], id}
	switch args[1] {
	case "create":
		args = append(args, "--source-shards="+strings.Join(s.from, ","), "--target-shards="+strings.Join(s.to, ","))
	case "switch-traffic", "reverse-traffic":
		args = append(args, "--no-verify="+strconv.FormatBool(chance.IntN(2) == 0))
	}
	all := slices.Sorted(slices.Values(slices.Concat(s.tablets[one], s.tablets[low], s.tablets[high])))
	victim, after := all[chance.IntN(len(all))], time.Duration(chance.IntN(400))*time.Millisecond
	release := sync.OnceFunc(s.model.hold()) // it could not tell what has become of a statement; the ledger can
	defer release()
	process, err := mysqld.ProcessOf(s.Running()[victim])
	must(s.t, err)
	s.Pelorus(args...)
	<-time.After(after)
	must(s.t, syscall.Kill(process.Pid, syscall.SIGKILL))
	s.WaitFor("the end of "+victim, func() error {
		if process.Alive() {
			return errors.New("a part of it still runs")
		}
		return nil
	})
	if strings.HasPrefix(victim, "tablet-") {
		s.Pelorus("local", "restart", victim, "--dir", s.Dir)
	}
	w = s.rest()
	s.t.Logf("%s, and %s dies %v later: %s %s %.100s", args[1], victim, after, workflow.StateWord(w.GetState()), w.GetStage(), w.GetOperation().GetError())
	s.allBack()
	must(s.t, s.load.Progress(20, time.Minute))
	release()
	must(s.t, s.load.Progress(200, time.Minute))
	if w.GetState() == workflowv1.State_STATE_DONE {
		s.completed()
	}
}
