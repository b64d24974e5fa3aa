package sqlfuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/gen"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

const (
	stepsPerScript, scriptsPerCluster = 30, 50
	// shrinkTrials limits the runs that shrink one concurrent script. A run that shows a needless
	// wait takes the whole tolerance, so the shrinker uses a shorter one.
	shrinkTrials = 150
	// defaultWaitTolerance is far more than a gateway needs to find a deadlock and repeat a
	// statement.
	defaultWaitTolerance, shrinkWaitTolerance = 20 * time.Second, 2 * time.Second
)

// randomConcurrent runs interleavings of several sessions through two gateways.
func (f *fleet) randomConcurrent(t *testing.T) {
	n := 240
	if testenv.AtLeast(testenv.Full) {
		n = 4000
	}
	if *statementsFlag != 0 {
		n = *statementsFlag / 10 // a step costs many statements of the checker
	}
	scripts := max(1, n/stepsPerScript/len(servers.Flavors()))
	total := newStats()
	var generated, compared int
	for i := 0; i*scriptsPerCluster < scripts && total.differences < *differencesFlag; i++ {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			rng := testenv.Rand(t)
			next := func() script.Script {
				return gen.Concurrent(rng, f.flavor == servers.MariaDB, 2+i%2, stepsPerScript)
			}
			c := f.start(t, next())
			c.stats = total
			for range min(scriptsPerCluster, scripts-i*scriptsPerCluster) {
				s := next()
				setup, steps := s.Steps()
				v, started := c.interleave(setup, steps)
				generated += len(steps)
				compared += started
				switch {
				case v == nil:
				case v.difference == nil:
					total.parted[v.allowed]++
				default:
					total.differences++
					short, d := c.shrinkConcurrent(s, started, v.difference)
					c.report(f.flavor, d, short)
				}
				if total.differences >= *differencesFlag {
					return
				}
			}
		})
	}
	t.Logf("%s, seed %d: %d of %d steps\n%s\n%s", f.flavor, testenv.Seed(), compared, generated, total,
		total.concurrency())
	// A short run has too few scripts for these shares to mean anything.
	if scripts < scriptsPerCluster || t.Failed() {
		return
	}
	if compared < generated/2 || total.refusals.total() > scripts/10 {
		t.Error("too many scripts ended early")
	}
	if total.waits == 0 || total.held == 0 {
		t.Error("no statement waited, or no write committed in the middle of a query")
	}
}

// shrinkConcurrent reduces the first n steps of a script, which end with the difference d. It keeps
// the rows, because the marks of the steps are true only if they exist.
func (c *cluster) shrinkConcurrent(s script.Script, n int, d *difference) (script.Script, *difference) {
	defer func(counted *stats, tolerance time.Duration) {
		c.stats = counted
		c.waitTolerance = tolerance
	}(c.stats, c.waitTolerance)
	c.stats = newStats()
	c.waitTolerance = min(c.waitTolerance, shrinkWaitTolerance)
	setup, steps := s.Steps()
	trials := 0
	short := script.Shrink(steps[:max(n, 1)], func(trial []string) bool {
		trials++
		if trials > shrinkTrials {
			return false
		}
		v, _ := c.interleave(setup, trial)
		if v == nil || v.difference == nil || v.kind != d.kind {
			return false
		}
		d = v.difference
		return true
	})
	s.Statements = slices.Concat(setup, short)
	return s, d
}

func (c *cluster) replayConcurrent(s script.Script) {
	setup, steps := s.Steps()
	v, started := c.interleave(setup, steps)
	c.t.Log(c.stats.concurrency())
	switch {
	case v == nil:
	case v.difference != nil:
		c.t.Errorf("after %d steps: different %s\n%s", started, v.kind, v.detail)
	case *replayFlag == savedScripts:
		c.t.Errorf("%s has ended the comparison after %d steps", v.allowed, started)
	default:
		c.t.Logf("%s has ended the comparison after %d steps", v.allowed, started)
	}
}

// plantedConcurrent tests the checker, by changing the steps that the gateways receive. The rows 1
// and 4 are on different shards.
func (f *fleet) plantedConcurrent(t *testing.T) {
	testenv.Require(t, testenv.Full)
	rng := rand.New(rand.NewPCG(1, 1))
	next := func() script.Script { return gen.Concurrent(rng, f.flavor == servers.MariaDB, 2, stepsPerScript) }
	first := next()
	setup, _ := first.Steps()
	c := f.start(t, first)
	const (
		write = "UPDATE t1 SET n = n + 10 WHERE id = "
		read  = "SELECT * FROM t1 WHERE id = "
	)
	for _, bug := range []struct{ kind, old, new, steps string }{
		{"locks: too few", " FOR UPDATE", "", "@1 BEGIN|@1 " + read + "1 FOR UPDATE"},
		{"waiting: none", " FOR UPDATE", "", "@1 BEGIN|@1 " + write + "1|@2 " + read + "1 FOR UPDATE"},
		{"waiting", "id = 4", "id IN (1, 4)", "@1 BEGIN|@1 " + write + "1|@2 " + write + "4"},
		{
			"locks: too many", "id FROM t1 ORDER BY id LIMIT 1", "MIN(id) AS id FROM t1 WHERE id IN (1, 4)",
			"@1 BEGIN|@1 SELECT id FROM t1 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
		},
		{
			"snapshot", repeatableRead, readCommitted, "@1 SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ|" +
				"@1 BEGIN|@1 " + read + "1|@2 " + write + "1|@1 " + read + "1",
		},
		{
			"rows", " WITH CONSISTENT SNAPSHOT", "",
			"@1 START TRANSACTION WITH CONSISTENT SNAPSHOT|@1 " + read + "1|@2 " + write + "4|@1 " + read + "4",
		},
		{
			// The answer is that of neither state.
			"snapshot of a statement", "SUM(n)", "SUM(n) + 5",
			"@1 SELECT SUM(n) FROM t1" + script.Meanwhile(1, write+"1"),
		},
		{"placement", "+ 10", "+ 11", "@1 BEGIN|@1 " + write + "1|@1 ROLLBACK"},
	} {
		steps := strings.Split(bug.steps, "|")
		c.tamper = nil
		c.waitTolerance = defaultWaitTolerance
		if v, _ := c.interleave(setup, steps); v != nil {
			t.Errorf("%q without a bug: %v %s", steps, v.difference, v.allowed)
		}
		c.tamper = strings.NewReplacer(bug.old, bug.new)
		c.waitTolerance = 0 // the planted wait never ends
		if v, _ := c.interleave(setup, steps); v == nil || v.difference == nil || v.kind != bug.kind {
			t.Errorf("planted a difference in %s, found %+v", bug.kind, v)
		}
	}

	// Read skew is allowed: the second shard takes its snapshot after the write.
	c.tamper = nil
	c.waitTolerance = defaultWaitTolerance
	skew := []string{"@1 BEGIN", "@1 " + read + "1", "@2 " + write + "4", "@1 " + read + "4"}
	if v, _ := c.interleave(setup, skew); v != nil {
		t.Errorf("read skew: %v %s", v.difference, v.allowed)
	}

	c.tamper = strings.NewReplacer("ROLLBACK TO", "ROLLBACK TO", "ROLLBACK", "COMMIT")
	for range scriptsPerCluster {
		s := next()
		v, started := c.interleave(s.Steps())
		if v == nil || v.difference == nil {
			continue
		}
		short, _ := c.shrinkConcurrent(s, started, v.difference)
		replayed, err := script.Parse(short.String(), f.flavor)
		must(t, err)
		setup, steps := replayed.Steps()
		if len(steps) > 6 {
			t.Errorf("want at most six steps, got %q", steps)
		}
		if v, _ := c.interleave(setup, steps); v == nil || v.difference == nil {
			t.Errorf("the reduced steps do not fail: %q", steps)
		}
		return
	}
	t.Error("no random script detected the planted bug")
}
