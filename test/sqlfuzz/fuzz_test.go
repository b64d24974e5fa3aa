package sqlfuzz

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/gen"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

var (
	statementsFlag  = flag.Int("statements", 0, "statements to generate for both flavors together (default: by tier)")
	differencesFlag = flag.Int("differences", 5, "stop a flavor after this many differences")
	shrinkFlag      = flag.Int("shrink", 5000, "statements to spend on shrinking one difference")
	replayFlag      = flag.String("replay", "testdata/*.sql", "pattern of the scripts to replay")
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
			t.Run("planted", f.planted)
			t.Run("random", f.random)
		})
	}
}

func (f *fleet) random(t *testing.T) {
	n, total := *statementsFlag, newStats()
	switch {
	case n > 0:
	case testenv.AtLeast(testenv.Full):
		n = 12_000
	default:
		n = 600
	}
	scripts := n / scriptLength / len(servers.Flavors())
	for i := 0; i*scriptsPerSchema < scripts && total.differences < *differencesFlag; i++ {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			g := gen.New(testenv.Rand(t), f.flavor == servers.MariaDB, []int{2, 5, 2, 1, 5}[i%5])
			c := f.start(t, g.Script(0))
			c.stats = total
			limit := total.differences + 3 // further ones probably have the same cause
			for left := min(scriptsPerSchema, scripts-i*scriptsPerSchema); left > 0 &&
				total.differences < limit; left-- {
				s := g.Script(scriptLength)
				var d *difference
				if d, s.Statements = c.run(s.Statements); d != nil {
					total.differences++
					s, d = c.shrink(s, d, *shrinkFlag)
					t.Errorf("\n# %s: different %s\n# %s\n%s",
						f.flavor, d.kind, strings.ReplaceAll(d.detail, "\n", "\n# "), s)
				}
			}
		})
	}
	t.Logf("%s, seed %d\n%s", f.flavor, testenv.Seed(), total)
	if total.refusals.total() > total.statements/50 || total.errors.total() > total.statements/6 ||
		total.nonEmpty < total.queries/2 {
		t.Error("too many statements were refused, failed or returned no rows")
	}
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
