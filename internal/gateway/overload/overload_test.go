package overload

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	ms  = time.Millisecond
	sec = time.Second
)

var (
	scan  = Flow{User: "app", Database: "shop", Digest: 1}
	byKey = Flow{User: "app", Database: "shop", Digest: 2}
)

func simulate(t *testing.T, s simulation, duration time.Duration, loads ...*load) {
	t.Helper()
	s.loads = loads
	if err := s.run(duration); err != nil {
		t.Fatal(err)
	}
}

// digestCounts returns the numbers of digests of which a flood consists.
func digestCounts() []int {
	if testenv.AtLeast(testenv.Full) {
		return []int{1, 40, 1 << 30}
	}
	return []int{1}
}

// forFleets runs check for several servers and numbers of gateways. It must report that its
// property holds with admission, and that it does not without.
func forFleets(t *testing.T, check func(t *testing.T, s simulation) bool) {
	for _, s := range []simulation{
		{gateways: 1, cpus: 2}, {gateways: 10, cpus: 2}, {gateways: 20, cpus: 8},
		{gateways: 10, cpus: 2, withoutAdmission: true},
	} {
		t.Run(fmt.Sprintf("gateways=%d,cpus=%d,off=%t", s.gateways, s.cpus, s.withoutAdmission), func(t *testing.T) {
			if s.gateways != 10 {
				testenv.Require(t, testenv.Full)
			}
			if holds := check(t, s); holds == s.withoutAdmission {
				t.Errorf("the property holds: %t", holds)
			}
		})
	}
}

// TestThreeTimesCapacity checks that useful throughput stays up while clients time out and retry,
// and that the overload ends with its cause.
func TestThreeTimesCapacity(t *testing.T) {
	for _, digests := range digestCounts() {
		t.Run(fmt.Sprint("digests=", digests), func(t *testing.T) {
			forFleets(t, func(t *testing.T, s simulation) bool {
				capacity := 50 * float64(s.cpus)
				period := func(factor float64, from, until time.Duration) *load {
					return &load{
						flow: scan, digests: digests, work: 20 * ms, rate: factor * capacity, from: from, until: until,
						timeout: sec, retries: 2,
					}
				}
				before, flood := period(0.6, 0, 3*sec), period(3, 3*sec, 18*sec)
				after := period(0.6, 21*sec, 0)
				simulate(t, s, 24*sec, before, flood, period(0.6, 18*sec, 21*sec), after)
				useful := flood.throughput(flood.from, flood.until) / capacity
				failures := before.shed + before.timedOut + after.shed + after.timedOut
				t.Logf("useful: %.2f; failures before and after: %d", useful, failures)
				return useful > 0.8 && failures == 0
			})
		})
	}
}

// TestCheapPassesExpensive checks requests by key beside 500 scanning clients of the same user.
func TestCheapPassesExpensive(t *testing.T) {
	for _, digests := range digestCounts() {
		t.Run(fmt.Sprint("digests=", digests), func(t *testing.T) {
			forFleets(t, func(t *testing.T, s simulation) bool {
				scans := &load{flow: scan, digests: digests, work: 100 * ms, clients: 500, from: 2 * sec}
				keys := &load{flow: byKey, work: ms, rate: 200}
				simulate(t, s, 20*sec, scans, keys)
				t.Logf("p99: %v, later %v; shed: %d", keys.p99(0), keys.p99(12*sec), keys.shed)
				scansGoOn := scans.throughput(12*sec, 20*sec) > 7*float64(s.cpus)
				return keys.shed == 0 && keys.p99(12*sec) < 100*ms && scansGoOn
			})
		})
	}
}

// TestSlowCommitsPass checks cheap writes that take long only because of their commits.
func TestSlowCommitsPass(t *testing.T) {
	for _, digests := range digestCounts() {
		scans := &load{flow: scan, digests: digests, work: 100 * ms, clients: 320, from: sec}
		writes := &load{flow: byKey, work: ms, idle: 60 * ms, clients: 4}
		simulate(t, simulation{gateways: 1, cpus: 2}, 10*sec, scans, writes)
		if writes.shed > 0 || writes.p99(3*sec) > 250*ms {
			t.Errorf("beside %d digests, %d were shed, and p99 is %v", digests, writes.shed, writes.p99(3*sec))
		}
	}
}

// TestNoFlowOwnsTheServer checks that a few clients get their part beside many of another user,
// database or digest, and more than that beside batch work.
func TestNoFlowOwnsTheServer(t *testing.T) {
	for name, tt := range map[string]struct {
		flood Flow
		share float64
	}{
		"user":     {Flow{User: "other", Database: "shop", Digest: 1}, 0.2},
		"database": {Flow{User: "app", Database: "other", Digest: 1}, 0.2},
		"digest":   {Flow{User: "app", Database: "shop", Digest: 3}, 0.2},
		"batch":    {Flow{User: "app", Database: "shop", Digest: 1, Batch: true}, 0.4},
	} {
		t.Run(name, func(t *testing.T) {
			forFleets(t, func(t *testing.T, s simulation) bool {
				few := &load{flow: scan, work: 50 * ms, clients: 20}
				simulate(t, s, 12*sec, &load{flow: tt.flood, work: 50 * ms, clients: 400}, few)
				share := few.throughput(6*sec, 12*sec) / (20 * float64(s.cpus))
				t.Logf("share: %.2f", share)
				return share > tt.share
			})
		})
	}
}

// TestColdServer checks a server that has a fifth of its capacity for a while, as a new primary or
// one with a slow disk does.
func TestColdServer(t *testing.T) {
	forFleets(t, func(t *testing.T, s simulation) bool {
		full := float64(s.cpus)
		s.capacity = func(now time.Duration) float64 {
			if now >= 2*sec && now < 17*sec {
				return full / 5
			}
			return full
		}
		l := &load{flow: scan, work: 5 * ms, rate: 120 * full, timeout: sec, retries: 1}
		simulate(t, s, 23*sec, l)
		cold, warm := l.throughput(2*sec, 17*sec)/(40*full), l.throughput(20*sec, 23*sec)/l.rate
		t.Logf("cold: %.2f; warm: %.2f", cold, warm)
		return cold > 0.8 && warm > 0.9
	})
}

// TestNoNeedlessShedding checks loads that look like an overload in some respect, but are none.
func TestNoNeedlessShedding(t *testing.T) {
	for name, tt := range map[string]struct {
		load       load
		capacity   float64
		throughput float64
	}{
		"statements that wait":     {load{idle: 3 * sec, clients: 250}, 2, 70},
		"different ones that wait": {load{idle: 3 * sec, clients: 250, digests: 1 << 30}, 2, 70},
		"transactions that pause":  {load{work: 2 * ms, idle: 300 * ms, rate: 600}, 2, 570},
		"a parallel dump":          {load{work: sec, clients: 32, digests: 1 << 30}, 2, 1},
		"a benchmark":              {load{work: 10 * ms, clients: 128}, 2, 190},
		"a disk with a deep queue": {load{work: 60 * ms, rate: 500}, 40, 470},
	} {
		t.Run(name, func(t *testing.T) {
			s := simulation{gateways: 1, cpus: 2, capacity: func(time.Duration) float64 { return tt.capacity }}
			simulate(t, s, 25*sec, &tt.load)
			if got := tt.load.throughput(0, 25*sec); tt.load.shed > 0 || got < tt.throughput {
				t.Errorf("%d were shed, and %.1f a second were answered", tt.load.shed, got)
			}
		})
	}
}

// TestGeneratedLoads checks that counts stay exact, that protected statements are never shed, and
// that no statement is left waiting.
func TestGeneratedLoads(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := simulation{
			seed: rapid.Uint64().Draw(t, "seed"), gateways: rapid.IntRange(1, 3).Draw(t, "gateways"), cpus: 2,
		}
		names := rapid.SampledFrom([]string{"a", "b"})
		times := rapid.SampledFrom([]time.Duration{0, ms, 20 * ms, 300 * ms})
		s.loads = rapid.SliceOfN(rapid.Custom(func(t *rapid.T) *load {
			return &load{
				flow: Flow{
					User: names.Draw(t, "user"), Database: names.Draw(t, "db"), Batch: rapid.Bool().Draw(t, "batch"),
				},
				digests: rapid.IntRange(1, 50).Draw(t, "digests"), isProtected: rapid.Bool().Draw(t, "protected"),
				work: times.Draw(t, "work"), idle: times.Draw(t, "idle"),
				rate:  rapid.Float64Range(1, 200).Draw(t, "rate"),
				until: sec, timeout: 100*ms + times.Draw(t, "timeout"), retries: 1,
			}
		}), 1, 4).Draw(t, "loads")
		if err := s.run(2*sec + ms); err != nil {
			t.Fatal(err)
		}
		for _, l := range s.loads {
			if l.isProtected && l.shed > 0 {
				t.Errorf("%d protected statements were shed", l.shed)
			}
		}
		for _, g := range s.all {
			if g.running > 0 || len(g.queues) > 0 {
				t.Errorf("%d statements and %d queues remain", g.running, len(g.queues))
			}
		}
	})
}

// TestStartedWriteIsNotShed checks a write that waits for one server while another admits it.
func TestStartedWriteIsNotShed(t *testing.T) {
	now := time.Unix(1e9, 0)
	busy, idle := New(), New()
	for range 100 {
		busy.TryAdmit(withFlags(Statement{Flow: scan, IsProtected: true}), now)
	}
	write, read := withFlags(Statement{Flow: scan, MayLock: true}), withFlags(Statement{Flow: scan})
	verdicts := map[*Statement]bool{}
	for _, s := range []*Statement{write, read} {
		busy.Enqueue(s, now, func(_ Ticket, isAdmitted bool) { verdicts[s] = isAdmitted })
		idle.TryAdmit(s, now)
	}
	now = now.Add(2 * longWait)
	busy.Observe(Sample{CPUs: 2, Executing: 100}, now)
	busy.Tick(now)
	if len(verdicts) != 2 || !verdicts[write] || verdicts[read] {
		t.Errorf("%d verdicts; write admitted: %t; read admitted: %t", len(verdicts), verdicts[write], verdicts[read])
	}
	if r := busy.Report(now); r.Shed != 1 || len(r.Flows) != 1 || r.Flows[0].Running != 101 {
		t.Errorf("report: %+v", r)
	}
}

func TestFlowsAreBounded(t *testing.T) {
	c, now := New(), time.Unix(1e9, 0)
	for i := range 5 * maxIdleFlows {
		ticket, _ := c.TryAdmit(withFlags(Statement{Flow: Flow{Database: fmt.Sprint(i)}}), now)
		c.Release(ticket, ms, now)
	}
	if len(c.flows) > maxIdleFlows || len(c.groups) > maxIdleFlows+1 {
		t.Errorf("%d flows and %d groups", len(c.flows), len(c.groups))
	}
}
