package sqlfuzz

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/gen"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

const savedScripts = "testdata/*.sql"

var (
	statementsFlag  = flag.Int("statements", 0, "statements to generate for both flavors together (default: by tier)")
	differencesFlag = flag.Int("differences", 5, "stop a flavor after this many differences")
	shrinkFlag      = flag.Int("shrink", 5000, "statements to spend on shrinking one difference")
	shrinkTimeFlag  = flag.Duration("shrink-time", time.Minute, "time to spend on shrinking one difference of TestDDL")
	replayFlag      = flag.String("replay", savedScripts, "pattern of the scripts to replay")
)

// A schema is used for scriptsPerSchema scripts, each with new data.
const scriptLength, scriptsPerSchema = 50, 20

func TestSQL(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	debug.SetGCPercent(400)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			f := &fleet{t: t, flavor: flavor}
			t.Run("replay", f.replay)
			t.Run("random", f.random)
			if flavor == servers.MariaDB && !testenv.AtLeast(testenv.Full) {
				return
			}
			t.Run("planted", f.planted)
			t.Run("set-operations", f.comparedSetOperations)
			t.Run("outer-joins", f.nestedOuterJoins)
			t.Run("random-keys", f.randomKeys)
			t.Run("random-application", f.randomApplication)
			t.Run("random-reports", f.randomReports)
			t.Run("planted-concurrent", f.plantedConcurrent)
			t.Run("random-concurrent", f.randomConcurrent)
			t.Run("overlapping-ddl", f.overlappingDDL)
			t.Run("forced-replays", f.forcedReplays)
			t.Run("atomic-reads", f.atomicReads)
		})
	}
}

// statementCount returns the number of statements for both flavors together.
func statementCount(byDefault int) int { return cmp.Or(*statementsFlag, byDefault) }

func (f *fleet) random(t *testing.T) {
	n := 600
	if testenv.AtLeast(testenv.Full) {
		n = 12_000
	}
	total := f.generate(t, statementCount(n), scriptsPerSchema, gen.New)
	if total.refusals.total() > total.statements/50 || total.errors.total() > total.statements/6 ||
		total.nonEmpty < total.queries/2 {
		t.Error("too many statements were refused, failed or returned no rows")
	}
}

// randomKeys is random with foreign keys. Its schemas change more often, because their keys and
// placements decide which code runs.
func (f *fleet) randomKeys(t *testing.T) {
	if *statementsFlag == 0 {
		testenv.Require(t, testenv.Full)
	}
	const share, scripts = 3, 4
	total := f.generate(t, statementCount(12_000)/share, scripts,
		func(r *rand.Rand, mariaDB bool, n int) *gen.Generator {
			return gen.NewRelated(r, mariaDB, n, false)
		})
	// Gateways refuse to move a row that has local children, and many writes must violate a key.
	if total.refusals.total() > total.statements/20 || total.errors.total() > total.statements/3 {
		t.Error("too many statements were refused or failed")
	}
}

// randomApplication is random with the statements and parameter types of gen.NewApplication.
func (f *fleet) randomApplication(t *testing.T) {
	if *statementsFlag == 0 {
		testenv.Require(t, testenv.Full)
	}
	const share, scripts = 3, 8
	f.explains = rareOperators
	defer func() { f.explains = nil }()
	total := f.generate(t, statementCount(12_000)/share, scripts, gen.NewApplication)
	t.Log("operators in the plans of text queries:", total.operators)
	// A short run may have no suitable schema.
	if total.statements >= 2000 && len(total.operators) < len(rareOperators) {
		t.Errorf("the queries did not reach all of %q", rareOperators)
	}
	if total.refusals.total() > total.statements/50 || total.errors.total() > total.statements/5 {
		t.Error("too many statements were refused or failed")
	}
}

// randomReports is random with the plans for large tables.
func (f *fleet) randomReports(t *testing.T) {
	if *statementsFlag == 0 {
		testenv.Require(t, testenv.Full)
	}
	const share, scripts = 3, 6
	f.explains = largeOperators
	defer func() { f.explains = nil }()
	total := f.generate(t, statementCount(12_000)/share, scripts, gen.NewReports)
	t.Log("operators in the plans of text queries:", total.operators)
	if total.statements >= 2000 && len(total.operators) < len(largeOperators) {
		t.Errorf("the queries did not reach all of %q", largeOperators)
	}
	if total.refusals.total() > total.statements/50 || total.errors.total() > total.statements/6 {
		t.Error("too many statements were refused or failed")
	}
}

// generate runs this flavor's share of n statements, with a new schema after perSchema scripts.
func (f *fleet) generate(
	t *testing.T, n, perSchema int, newGenerator func(r *rand.Rand, mariaDB bool, shards int) *gen.Generator,
) *stats {
	total := newStats()
	scripts := n / scriptLength / len(servers.Flavors())
	for i := 0; i*perSchema < scripts && total.differences < *differencesFlag; i++ {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			g := newGenerator(testenv.Rand(t), f.flavor == servers.MariaDB, []int{2, 5, 2, 1, 5}[i%5])
			c := f.start(t, g.Script(0))
			c.stats = total
			limit := total.differences + 3 // further ones probably have the same cause
			for left := min(perSchema, scripts-i*perSchema); left > 0 && total.differences < limit; left-- {
				s := g.Script(scriptLength)
				var d *difference
				if d, s.Statements = c.run(s.Statements); d != nil {
					total.differences++
					s, d = c.shrink(s, d, *shrinkFlag)
					c.report(f.flavor, d, s)
				} else if f.explains != nil {
					c.countOperators(s.Statements, f.explains)
				}
			}
		})
	}
	t.Logf("%s, seed %d\n%s", f.flavor, testenv.Seed(), total)
	return total
}

// replay runs saved scripts. It allows no refusals and reports every difference.
func (f *fleet) replay(t *testing.T) {
	files, err := filepath.Glob(*replayFlag)
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts match %s: %v", *replayFlag, err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			must(t, err)
			s, err := script.Parse(string(text), f.flavor)
			must(t, err)
			c := f.start(t, s)
			if _, steps := s.Steps(); len(steps) > 0 {
				c.replayConcurrent(s)
				return
			}
			for _, line := range append(s.Statements, "COMMIT") {
				if d := c.step(line); d != nil {
					t.Errorf("%s\ndifferent %s\n%s", line, d.kind, d.detail)
				}
			}
			if d := c.audit(); d != nil {
				t.Error(d.detail)
			}
			t.Log(c.stats)
			if c.stats.refusals.total() > 0 {
				t.Error("the gateway refused statements")
			}
		})
	}
}
