package soak

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/nemesis"
)

// Doctor checks that `pelorus doctor` finds nothing wrong with the recovered cluster.
func (checks) Doctor(s *soak) {
	s.WaitFor("a clean report of the doctor", func() error {
		defer s.sleep(time.Second)                                   // its checks are expensive
		out, _ := s.try("doctor --json --keyspace " + bank.Keyspace) // it fails on a critical finding
		res := new(controlv1.RunDoctorResponse)
		if err := decode(out, res); err != nil {
			return err
		}
		for _, f := range res.GetFindings() {
			if f.GetCode() == "statement_blocked" {
				if err := s.checkBlocks(); err != nil {
					return err
				}
			} else if f.GetSeverity() > controlv1.Severity_SEVERITY_INFO {
				return fmt.Errorf("doctor finds %s in %s: %s", f.GetCode(), f.GetScope(), f.GetMessage())
			}
		}
		return nil
	})
}

// checkBlocks returns an error if the gateways block a statement that the faults have not made look
// like the cause of crashes.
func (s *soak) checkBlocks() error {
	res := new(controlv1.ListQueryRulesResponse)
	out, err := s.try("queries rule list --json")
	if err := cmp.Or(err, decode(out, res)); err != nil {
		return err
	}
	for _, status := range res.GetRules() {
		rule := status.GetRule()
		if rule.GetCrash() == nil {
			continue
		}
		if !followsDoubleKill(rule, s.faults.ServerKills()) {
			return fmt.Errorf("the faults do not explain the block %v", rule)
		}
		s.logf("a double kill at %s has blocked one set of values for %s",
			rule.GetUpdatedAt().AsTime().Local().Format(time.TimeOnly), rule.GetCrash().GetText())
	}
	return nil
}

// followsDoubleKill reports whether a rule blocks only one set of values, and two servers of one
// shard were killed just before it. A gateway resends a statement to the successor of a killed
// primary. If that server is killed too, it sees exactly what a crashing statement would cause, and
// must block the statement; see docs/design/crashing-statements.md.
func followsDoubleKill(rule *topov1.QueryRule, kills []nemesis.ServerKill) bool {
	const (
		// failoverTime is how long a statement can take from the first kill to the second.
		failoverTime = 15 * time.Second
		// recordingDelay allows for a gateway that notices a kill before the nemesis records it.
		recordingDelay = time.Second
	)
	if !rule.GetCrash().GetOneStatement() {
		return false
	}
	lastCrash := rule.GetUpdatedAt().AsTime()
	killsByShard := map[string]int{}
	for _, kill := range kills {
		if age := lastCrash.Sub(kill.Time); -recordingDelay <= age && age <= failoverTime {
			killsByShard[kill.Shard]++
		}
		if killsByShard[kill.Shard] == 2 {
			return true
		}
	}
	return false
}

func TestFollowsDoubleKill(t *testing.T) {
	blocked := time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)
	kill := func(shard string, age time.Duration) nemesis.ServerKill {
		return nemesis.ServerKill{Shard: shard, Time: blocked.Add(-age)}
	}
	double := []nemesis.ServerKill{kill("-80", 2*time.Second), kill("-80", 0)}
	for _, c := range []struct {
		name         string
		oneStatement bool
		kills        []nemesis.ServerKill
		want         bool
	}{
		{"a primary and its successor", true, double, true},
		{"a whole digest", false, double, false},
		{"no kill", true, nil, false},
		{"one kill", true, double[1:], false},
		{"two shards", true, []nemesis.ServerKill{kill("80-", 2*time.Second), kill("-80", 0)}, false},
		{"two ordinary failovers", true, []nemesis.ServerKill{kill("-80", time.Minute), kill("-80", 0)}, false},
		{"a later kill", true, []nemesis.ServerKill{kill("-80", 0), kill("-80", -5*time.Second)}, false},
	} {
		rule := &topov1.QueryRule{
			UpdatedAt: timestamppb.New(blocked), Crash: &topov1.CrashEvidence{OneStatement: &c.oneStatement},
		}
		if got := followsDoubleKill(rule, c.kills); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
