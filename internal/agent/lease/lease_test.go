package lease_test

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
)

const (
	ms  = time.Millisecond
	ttl = 3 * time.Second
)

// step is an event at an offset from the start, with the expected actions and phase.
type step struct {
	at    time.Duration
	event lease.Event
	want  []lease.Action
	phase lease.Phase
}

const start = lease.Instant(time.Hour)

func at(d time.Duration) lease.Instant { return start.Add(d) }

func actions(list ...lease.Action) []lease.Action { return list }

// peers returns the other tablets of the shard.
func peers() []string { return []string{"b", "c"} }

func grantRequest() lease.Action { return lease.RequestGrants{Term: 7, Aliases: peers()} }

// acquireSteps returns the steps that acquire the lease. outageSteps continues them with an
// unresponsive topology.
func acquireSteps() []step {
	return []step{
		{0, lease.Peers{Aliases: peers()}, nil, lease.Idle},
		{0, lease.Campaign{Term: 7}, actions(lease.Acquire{Attempt: 1, Term: 7}), lease.Acquiring},
		{10 * ms, lease.Renewed{Attempt: 1, Sent: at(0)}, nil, lease.Leading},
	}
}

func outageSteps() []step {
	return append(acquireSteps(),
		step{1000 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 2}), lease.Leading},
		step{1500 * ms, lease.Tick{}, actions(grantRequest()), lease.Leading},
	)
}

func TestLeading(t *testing.T) {
	runScenarios(t, map[string][]step{
		"acquired and renewed": append(acquireSteps(),
			step{1000 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 2}), lease.Leading},
			step{1010 * ms, lease.Renewed{Attempt: 2, Sent: at(1000 * ms)}, nil, lease.Leading},
			step{2000 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 3}), lease.Leading},
			step{
				3490 * ms, lease.Renewed{Attempt: 3, Sent: at(2000 * ms)}, actions(lease.Renew{Attempt: 4}),
				lease.Leading,
			},
		),
		"the first event detects a pause longer than the lease": append(acquireSteps(),
			step{1000 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 2}), lease.Leading},
			step{21 * time.Second, lease.Renewed{Attempt: 2, Sent: at(1000 * ms)}, actions(
				lease.Fence{
					Term: 7,
					Reason: "the topology has not renewed the lease of term 7 for 20s, and fewer than 1 of 2 other " +
						"tablets granted a lease",
				},
				lease.Renew{Attempt: 3}), lease.Acquiring},
			step{21*time.Second + 10*ms, lease.Renewed{Attempt: 3, Sent: at(21 * time.Second)}, nil, lease.Leading},
		),
		"a new term releases the old lease and ignores stale responses": append(acquireSteps(),
			step{1000 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 2}), lease.Leading},
			step{1100 * ms, lease.Resign{}, actions(lease.Release{}), lease.Idle},
			step{1200 * ms, lease.Campaign{Term: 7}, actions(lease.Acquire{Attempt: 3, Term: 7}), lease.Acquiring},
			step{1210 * ms, lease.Renewed{Attempt: 2, Sent: at(1000 * ms)}, nil, lease.Acquiring},
			step{
				1220 * ms, lease.Campaign{Term: 8}, actions(lease.Release{}, lease.Acquire{Attempt: 4, Term: 8}),
				lease.Acquiring,
			},
			step{
				1230 * ms, lease.Granted{Term: 7, Alias: "b", Sent: at(1200 * ms), For: time.Minute}, nil,
				lease.Acquiring,
			},
		),
	})
}

func TestTopologyUnreachable(t *testing.T) {
	runScenarios(t, map[string][]step{
		"no responses: fenced before the lease expires": append(outageSteps(),
			step{2000 * ms, lease.Failed{Attempt: 2}, actions(grantRequest()), lease.Leading},
			step{2499 * ms, lease.Tick{}, nil, lease.Leading},
			step{
				2500 * ms, lease.Tick{},
				actions(lease.Fence{
					Term: 7,
					Reason: "the topology has not renewed the lease of term 7 for 2.5s, and fewer than 1 of 2 other " +
						"tablets granted a lease",
				}, grantRequest(), lease.Renew{Attempt: 3}), lease.Acquiring,
			},
		),
		"one of two confirms": append(outageSteps(),
			step{
				1510 * ms, lease.Granted{Term: 7, Alias: "b", Sent: at(1500 * ms), For: 2 * time.Second}, nil,
				lease.Leading,
			},
			step{2000 * ms, lease.Tick{}, actions(grantRequest()), lease.Leading},
			step{2510 * ms, lease.Refused{Term: 7, Alias: "c", Reason: "no"}, actions(grantRequest()), lease.Leading},
			step{2999 * ms, lease.Tick{}, nil, lease.Leading},
			step{
				3000 * ms, lease.Tick{},
				actions(lease.Fence{
					Term: 7,
					Reason: "the topology has not renewed the lease of term 7 for 3s, and fewer than 1 of 2 other " +
						"tablets granted a lease",
				}), lease.Acquiring,
			},
		),
		"the topology comes back while others confirm": append(outageSteps(),
			step{
				1510 * ms, lease.Granted{Term: 7, Alias: "b", Sent: at(1500 * ms), For: 2 * time.Second}, nil,
				lease.Leading,
			},
			step{1900 * ms, lease.Lost{Attempt: 2}, actions(lease.Acquire{Attempt: 3, Term: 7}), lease.Leading},
			step{1950 * ms, lease.Renewed{Attempt: 3, Sent: at(1900 * ms)}, nil, lease.Leading},
			step{3300 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 4}), lease.Leading},
		),
		"a peer has seen a newer term": append(outageSteps(),
			step{
				1510 * ms, lease.Granted{Term: 7, Alias: "b", Sent: at(1500 * ms), For: 2 * time.Second}, nil,
				lease.Leading,
			},
			step{
				1520 * ms, lease.Refused{Term: 7, Alias: "c", Newer: 8},
				actions(lease.Fence{Term: 7, Reason: "c has seen newer term 8"}), lease.Acquiring,
			},
			step{
				1530 * ms, lease.Granted{Term: 7, Alias: "b", Sent: at(1525 * ms), For: 2 * time.Second}, nil,
				lease.Acquiring,
			},
		),
		"the shard record names another primary": append(outageSteps(),
			step{1900 * ms, lease.Lost{Attempt: 2}, actions(lease.Acquire{Attempt: 3, Term: 7}), lease.Leading},
			step{
				1910 * ms, lease.Denied{Attempt: 3, Deposed: true, Reason: "b is primary"},
				actions(lease.Fence{Term: 7, Reason: "b is primary"}), lease.Acquiring,
			},
		),
		"only tablets of the shard count": append(outageSteps(),
			step{
				1510 * ms, lease.Granted{Term: 7, Alias: "stranger", Sent: at(1500 * ms), For: time.Minute}, nil,
				lease.Leading,
			},
			step{1600 * ms, lease.Failed{Attempt: 2}, nil, lease.Leading},
			step{
				2500 * ms, lease.Tick{},
				actions(lease.Fence{
					Term: 7,
					Reason: "the topology has not renewed the lease of term 7 for 2.5s, and fewer than 1 of 2 other " +
						"tablets granted a lease",
				}, grantRequest(), lease.Renew{Attempt: 3}), lease.Acquiring,
			},
		),
	})
}

func TestAcquiring(t *testing.T) {
	runScenarios(t, map[string][]step{
		"a writable server stays writable after an agent restart": {
			{0, lease.Peers{Aliases: peers()}, nil, lease.Idle},
			{0, lease.Campaign{Term: 7, Writable: true}, actions(lease.Acquire{Attempt: 1, Term: 7}), lease.Leading},
			{2499 * ms, lease.Denied{Attempt: 1, Reason: "a reparent is in progress"}, actions(grantRequest()),
				lease.Leading},
			{2500 * ms, lease.Tick{},
				actions(lease.Fence{
					Term: 7,
					Reason: "the topology has not renewed the lease of term 7 for 2.5s, and fewer than 1 of 2 other " +
						"tablets granted a lease",
				}), lease.Acquiring},
		},
		"grants confirm leadership while the topology is unreachable": {
			{0, lease.Peers{Aliases: peers()}, nil, lease.Idle},
			{0, lease.Campaign{Term: 7}, actions(lease.Acquire{Attempt: 1, Term: 7}), lease.Acquiring},
			{900 * ms, lease.Failed{Attempt: 1}, actions(grantRequest()), lease.Acquiring},
			{910 * ms, lease.Granted{Term: 7, Alias: "c", Sent: at(900 * ms), For: 2 * time.Second}, nil,
				lease.Leading},
		},
		"the only tablet of a shard needs no grants": {
			{0, lease.Peers{}, nil, lease.Idle},
			{0, lease.Campaign{Term: 7}, actions(lease.Acquire{Attempt: 1, Term: 7}), lease.Acquiring},
			{10 * ms, lease.Renewed{Attempt: 1, Sent: at(0)}, nil, lease.Leading},
			{1000 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 2}), lease.Leading},
			{2000 * ms, lease.Failed{Attempt: 2}, nil, lease.Leading},
			{2500 * ms, lease.Tick{}, actions(lease.Renew{Attempt: 3}), lease.Leading},
			{4000 * ms, lease.Tick{}, nil, lease.Leading},
		},
		"no quorum while the peers are unknown": {
			{0, lease.Campaign{Term: 7}, actions(lease.Acquire{Attempt: 1, Term: 7}), lease.Acquiring},
			{900 * ms, lease.Failed{Attempt: 1}, nil, lease.Acquiring},
		},
	})
}

// runScenarios runs each scenario on a new Core.
func runScenarios(t *testing.T, scenarios map[string][]step) {
	for name, steps := range scenarios {
		t.Run(name, func(t *testing.T) {
			c := lease.New(ttl)
			for i, s := range steps {
				got := c.Step(at(s.at), s.event)
				if !reflect.DeepEqual(got, s.want) && len(got)+len(s.want) > 0 {
					t.Fatalf("step %d, %T at %v: %s\nwant %s", i, s.event, s.at, show(got), show(s.want))
				}
				if v := c.View(); v.Phase != s.phase {
					t.Fatalf("step %d, %T at %v: phase %d, want %d", i, s.event, s.at, v.Phase, s.phase)
				}
			}
		})
	}
}

func show(list []lease.Action) string { return fmt.Sprintf("%+v", list) }

func TestHolds(t *testing.T) {
	c := lease.New(ttl)
	c.Step(at(0), lease.Campaign{Term: 7, Writable: true})
	for _, test := range []struct {
		at   time.Duration
		term uint64
		want bool
	}{{0, 7, true}, {0, 6, false}, {2499 * ms, 7, true}, {2500 * ms, 7, false}} {
		if got := c.Holds(at(test.at), test.term); got != test.want {
			t.Errorf("term %d at %v: %v", test.term, test.at, got)
		}
	}
}

func TestVoter(t *testing.T) {
	w := lease.NewVoter(at(0))
	if b := w.Remaining(at(500 * ms)); b != 1500*ms {
		t.Errorf("a new voter assumes %v remaining from the previous agent's grants", b)
	}
	if _, _, ok := w.ActiveGrant(at(0)); ok {
		t.Error("a new voter reports an active grant")
	}
	for _, test := range []struct {
		at        time.Duration
		term      uint64
		k         lease.TermState
		grant     time.Duration
		remaining time.Duration
	}{
		{3000 * ms, 7, lease.TermState{Seen: 8}, 0, 0},
		{3000 * ms, 7, lease.TermState{Seen: 7, Revoked: 7}, 0, 0},
		{3000 * ms, 7, lease.TermState{Seen: 7, Revoked: 6}, 2 * time.Second, 2 * time.Second},
		{4000 * ms, 7, lease.TermState{Seen: 7, Revoked: 7}, 0, time.Second},
		{4500 * ms, 8, lease.TermState{Seen: 7, Revoked: 7}, 2 * time.Second, 2 * time.Second},
		{9000 * ms, 7, lease.TermState{Seen: 8, Revoked: 7}, 0, 0},
	} {
		grant, refusal := w.Grant(at(test.at), test.term, test.k)
		if grant != test.grant || (refusal == "") != (grant > 0) {
			t.Errorf("term %d at %v: %v, %q", test.term, test.at, grant, refusal)
		}
		if b := w.Remaining(at(test.at)); b != test.remaining {
			t.Errorf("after term %d at %v the remaining time is %v, want %v", test.term, test.at, b, test.remaining)
		}
	}
}
