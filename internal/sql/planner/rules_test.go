package planner_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// TestRules checks each rule of the planner with statements to which it must apply, and with near
// misses to which it must not. A file in testdata/rules has these lines:
//
//	# comment
//	% VIEW       what to print for the following statements; see report
//	= REGEXP     the evidence, in that output, that the rule has applied
//	+ STATEMENT  the output must match
//	- STATEMENT  the output must not match
//
// The output follows each statement. -rewrite replaces only that, so it cannot accept a rule that
// has stopped applying or applies too often. A statement may start with session settings in braces;
// see sessionOf. The schema is in fixture_test.go.
func TestRules(t *testing.T) {
	files, err := filepath.Glob("testdata/rules/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no rule files: %v", err)
	}
	cluster := ruleCluster(t)
	mysql := plan.Env{
		VSchema: cluster, Catalog: ruleCatalog(catalogtest.MySQL), Database: "shop", Mode: parse.Mode{Version: 90700},
	}
	mariadb := mysql
	mariadb.Catalog = ruleCatalog(catalogtest.MariaDB)
	mariadb.Mode = parse.Mode{MariaDB: true, Version: 101114}

	for _, name := range files {
		t.Run(strings.TrimSuffix(filepath.Base(name), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			var out strings.Builder
			var rules []*rule
			view := "plan"
			for line := range strings.Lines(string(text)) {
				mark, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
				switch mark {
				case "#":
					out.WriteString(line)
				case "%":
					view = rest
					out.WriteString(line)
				case "=":
					rules = append(rules, &rule{evidence: regexp.MustCompile("(?m)" + rest)})
					out.WriteString(line + "\n")
				case "+", "-":
					env, sql := sessionOf(t, rest, mysql, mariadb)
					got := report(t, view, []byte(sql), env)
					rules[len(rules)-1].check(t, rest, got, mark == "+")
					out.WriteString(line + got + "\n")
				}
			}
			for _, r := range rules {
				if !r.applied || !r.missed {
					t.Errorf("rule %s needs a case in which it applies and one in which it does not", r.evidence)
				}
			}
			golden.Check(t, name, out.String())
		})
	}
}

type rule struct {
	evidence        *regexp.Regexp
	applied, missed bool // the kinds of cases seen so far
}

func (r *rule) check(t *testing.T, sql, got string, mustApply bool) {
	t.Helper()
	r.applied = r.applied || mustApply
	r.missed = r.missed || !mustApply
	switch applies := r.evidence.MatchString(got); {
	case applies != mustApply:
		t.Errorf("%s\nmatch of %s is %t, want %t:\n%s", sql, r.evidence, applies, mustApply, got)
	case !applies && strings.HasPrefix(got, "error: "):
		t.Errorf("%s\na near miss must have a plan:\n%s", sql, got)
	}
}

// sessionOf divides a case such as "{mariadb main} select 1" into its session and its statement.
func sessionOf(t *testing.T, text string, mysql, mariadb plan.Env) (env plan.Env, sql string) {
	t.Helper()
	settings, sql, found := strings.Cut(text, "} ")
	if !found {
		return mysql, text
	}
	env = mysql
	for setting := range strings.FieldsSeq(settings[1:]) {
		switch setting {
		case "mariadb":
			env.Catalog, env.Mode = mariadb.Catalog, mariadb.Mode
		case "main":
			env.Database = "main"
		case "no-database":
			env.Database = ""
		case "one-shard":
			env.ForcedShard = "-80"
		case "replica":
			env.Replica = true
		case "unmappable":
			env.Unbound = true
		case "select-limit":
			env.SelectLimit = plan.SelectLimit{Set: true, Rows: 20}
		case "utc":
			env.Conversion.TimeZone = "+00:00"
		case "berlin":
			env.Conversion.TimeZone = "europe/berlin"
		case "sees-only-shop":
			env.Visible = func(database string) bool { return database != "main" && database != "archive" }
		case "sizes":
			env.Sizes = plan.TableSizes{"shop": {"orders": {Rows: 12, DataLength: 32768}}}
		case "@c=7":
			env.Variables = map[string]string{"c": "7"}
		default:
			t.Fatalf("unknown setting %q", setting)
		}
	}
	return env, sql
}

// report plans a statement and prints one view of the result.
func report(t *testing.T, view string, src []byte, env plan.Env) string {
	t.Helper()
	stmt, err := parse.Parse(src, env.Mode)
	if err != nil {
		t.Fatalf("%s: %v", src, err)
	}
	_, slots, _ := parse.Fingerprint(src, env.Mode, nil)
	p, err := planner.Build(src, slots, stmt, env)
	if err != nil {
		return "error: " + err.Error() + "\n"
	}
	var out strings.Builder
	switch view {
	case "plan":
		out.WriteString(p.Explain())
		if lines, ok := p.Root.(*plan.Lines); ok {
			fmt.Fprintf(&out, "  %s\n", strings.Join(lines.Text, "\n  "))
		}
	case "execution":
		printExecution(&out, p)
	case "properties":
		printProperties(&out, p)
	case "privileges":
		planner.Require(p, planner.NeedsOf(stmt, env))
		for _, n := range p.Needs {
			if n.AnyOf != 0 {
				fmt.Fprintf(&out, "needs %v on %s.%s\n", n.AnyOf, n.Database, n.Table)
			} else {
				fmt.Fprintf(&out, "needs to see %s\n", n.Database)
			}
		}
	case "advice":
		for _, a := range planner.Advise(p, src, stmt) {
			fmt.Fprintf(&out, "%s: %s\n", a.Table, a.Text)
		}
	case "prepare":
		if text, database := planner.Describe(src, stmt, env); text != nil {
			fmt.Fprintf(&out, "on %s: %s\n", database, strings.TrimSpace(string(text)))
		}
	default:
		t.Fatalf("unknown view %q", view)
	}
	if out.Len() == 0 {
		return "none\n"
	}
	return out.String()
}

// printIf prints a line if a condition holds.
func printIf(out *strings.Builder, condition bool, format string, args ...any) {
	if condition {
		fmt.Fprintf(out, format+"\n", args...)
	}
}

// printExecution prints the decisions that EXPLAIN does not show.
func printExecution(out *strings.Builder, p *plan.Plan) {
	printIf(out, p.NoCache, "not cached")
	printIf(out, p.Offset != nil, "has an offset")
	printIf(out, p.Sizes != nil, "needs the sizes %+v", p.Sizes)
	switch op := p.Root.(type) {
	case *plan.Insert:
		printIf(out, op.Staged, "staged")
		if u := op.Upsert; u != nil {
			printIf(out, u.Remote, "upsert: remote")
			printIf(out, u.Changes, "upsert: changes a key")
			printIf(out, len(u.Copied) > 0, "upsert: copies columns %v", u.Copied)
			printIf(out, u.Sources > 0, "upsert: reads %d columns of the query", u.Sources)
		}
	case *plan.Modify:
		printIf(out, op.Unrestricted, "unrestricted")
		for _, target := range op.Targets {
			printIf(out, target.View != "", "writes through %s", target.View)
			printIf(out, target.Counted, "raises the counter")
		}
	case *plan.Broadcast:
		printIf(out, true, "after a failure: %s", op.RetryHint)
		for _, next := range op.Then {
			printIf(out, true, "then on %s: %s", next.Database, next.Text)
		}
	case *plan.Page:
		for _, block := range op.Blocks {
			printIf(out, true, "counts: %s", block.Probe)
			printIf(out, true, "after tables %d to %d", block.Driving+1, block.End)
			printIf(out, block.Nests, "needs an earlier block")
		}
	case *plan.Gather:
		printIf(out, op.Session, "needs the session's connection")
		for _, table := range op.Tables {
			var indexes []string
			for _, index := range table.Indexes {
				indexes = append(indexes, index.UnnamedSQL())
			}
			printIf(out, true, "indexes of %s: %s", table.Label, strings.Join(indexes, ", "))
			printIf(out, table.Clone != "", "clones %s", table.Clone)
			if table.Recursion != 0 {
				printIf(out, true, "new keys of %s: %s", table.Label, table.KeyFilters[0].Values)
			}
		}
	}
}

func printProperties(out *strings.Builder, p *plan.Plan) {
	printIf(out, p.ReplicaSafe, "replica-safe")
	printIf(out, p.UsesClock, "uses the clock")
	printIf(out, p.Replay.Unsafe(false) != "", "replay-unsafe: %s", p.Replay.Unsafe(false))
	printIf(out, p.HasNondeterministicValues, "values can be precomputed")
	printIf(out, p.ReadsServerFilled, "reads server-filled columns")
	printIf(out, p.Volatility.Causes != nil, "volatile: %v", p.Volatility.Causes)
	printIf(out, p.Volatility.Capture != nil, "can be captured")
	printIf(out, p.Volatility.Causes != nil && p.Volatility.Confined, "confined")
	if e := p.Effects; e != nil {
		printIf(out, e.Variables != nil, "reads %v", e.Variables)
		printIf(out, e.Assigned != nil, "assigns %v", e.Assigned)
		printIf(out, e.SetsInsertID, "sets LAST_INSERT_ID")
	}
}
