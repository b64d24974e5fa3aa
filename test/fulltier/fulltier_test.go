package main

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/outcome"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func TestStalestFirst(t *testing.T) {
	named := func(name string) test { return test{"p", name, "s"} }
	h := history{
		named("recent"):               {outcome.Passed, "b", epoch.Add(3 * time.Hour), 0},
		named("stillBroken"):          {outcome.Failed, "b", epoch.Add(2 * time.Hour), 0},
		named("maybeFixed"):           {outcome.Failed, "a", epoch.Add(time.Hour), 0},
		named("old"):                  {outcome.Passed, "a", epoch, 0},
		{"p", "new", "other servers"}: {outcome.Passed, "b", epoch.Add(4 * time.Hour), 0},
	}
	want := []test{named("maybeFixed"), named("new"), named("old"), named("stillBroken"), named("recent")}
	given := slices.Clone(want)
	slices.Reverse(given)
	if got := h.stalestFirst(given, "b"); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestMergedHistoryKeepsTheLaterRun(t *testing.T) {
	const later = "p\tTestA\ts\tFAIL\tb\t2026-01-02T00:00:00Z\t7\n"
	const earlier = "p\tTestA\ts\tpass\ta\t2026-01-01T00:00:00Z\t5\n"
	const skippedElsewhere = "p\tTestA\ts\tskip\tc\t2026-01-03T00:00:00Z\t0\n"
	h, err := parseHistory(later + earlier + skippedElsewhere)
	if err != nil || h.String() != historyHeader+later {
		t.Errorf("got %q and error %v", h, err)
	}
}

// TestBudgetedRunsCoverAllTests simulates runs with random tests, some longer than the budget.
func TestBudgetedRunsCoverAllTests(t *testing.T) {
	const budget = 30 * time.Minute
	random := testenv.Rand(t)
	durations, alone := map[test]time.Duration{}, map[string]bool{"0": true}
	var tests []test
	for i := range 200 {
		next := test{dir: strconv.Itoa(random.IntN(8)), name: strconv.Itoa(i)}
		tests = append(tests, next)
		durations[next] = time.Duration(1+random.IntN(300)) * time.Second
		if i%50 == 0 {
			durations[next] = 2 * budget
		}
	}
	h, now := history{}, epoch
	// The second pass knows the durations, and so leaves tests out for their length.
	for range 2 {
		began := now
		isStale := func(t test) bool { return !h[t].ended.After(began) }
		for runs := 0; slices.ContainsFunc(tests, isStale); runs++ {
			if runs == 40 {
				t.Fatal("some tests never get their turn")
			}
			q := &queue{
				waiting: h.stalestFirst(tests, "a"), estimates: map[test]time.Duration{}, alone: alone, parallel: 2,
				deadline: now.Add(budget),
			}
			for past, r := range h {
				q.estimates[past] = r.duration
			}
			ends := map[test]time.Time{}
			for {
				if next, ok := q.next(now); ok {
					if now.After(q.deadline) {
						t.Fatalf("%v starts after the budget", next)
					}
					ends[next] = now.Add(durations[next])
					checkNeighbors(t, q)
					continue
				}
				if len(q.running) == 0 {
					break
				}
				first := slices.MinFunc(q.running, func(a, b test) int { return ends[a].Compare(ends[b]) })
				now = ends[first]
				q.finish(first)
				h.add(first, record{outcome.Passed, "a", now, durations[first]})
			}
		}
	}
}

func checkNeighbors(t *testing.T, q *queue) {
	t.Helper()
	if len(q.running) < 2 {
		return
	}
	a, b := q.running[0].dir, q.running[1].dir
	mustBeAlone := q.alone[a] || q.alone[b]
	if len(q.running) > q.parallel || a == b || mustBeAlone {
		t.Fatalf("%v run at once", q.running)
	}
}

// TestRunRecordsResults runs real tests, and resumes from the file as another checkout would.
func TestRunRecordsResults(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"go.mod": "module sample\n",
		"good/a_test.go": `package good
			import ("os"; "testing")
			func TestPasses(t *testing.T) {}
			func TestFails(t *testing.T) { t.Error("the reason") }
			func TestDies(t *testing.T) { os.Exit(3) }
			func TestSkipsAll(t *testing.T) { t.Run("a", func(t *testing.T) { t.Skip() }) }`,
		"broken/a_test.go": `package broken
			import "testing"
			func TestDoesNotCompile(t *testing.T) { missing() }`,
	} {
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	const packages = "./good\n./broken alone\n"
	o := options{historyPath: "results.tsv", eventsPath: os.DevNull, servers: "s", timeout: time.Hour, parallel: 2}
	var out strings.Builder

	o.budget = time.Nanosecond
	if err := run(o, strings.NewReader(packages), &out); err != nil || !strings.Contains(out.String(), "left 4 tests") {
		t.Fatalf("a run without time: %v\n%s", err, &out)
	}
	o.budget = 0
	if err := run(o, strings.NewReader(packages), &out); err == nil || !strings.Contains(out.String(), "the reason") {
		t.Fatalf("a run with failures: %v\n%s", err, &out)
	}
	h, err := loadHistory(o.historyPath)
	if err != nil {
		t.Fatal(err)
	}
	for key, want := range map[test]outcome.Outcome{
		{"good", "TestPasses", "s"}: outcome.Passed, {"good", "TestFails", "s"}: outcome.Failed,
		{"good", "TestDies", "s"}: outcome.Failed, {"good", "TestSkipsAll", "s"}: outcome.Skipped,
		{"broken", "TestDoesNotCompile", "s"}: outcome.Failed,
	} {
		if h[key].outcome != want {
			t.Errorf("%v: got %v, want %v", key, h[key].outcome, want)
		}
	}
}
