// Command tally reads the events of one or more gotestsum runs (--jsonfile; see "go doc test2json")
// from standard input and prints the closing line "N passed, N failed, N skipped".
//
// It exists because go test and gotestsum count a test as passed when all of its subtests were
// skipped. Tally counts top-level tests, and a test passes only if one of its innermost subtests
// ran. It exits with status 1 if a test or package failed, if a -run pattern matched nothing, or if
// no test passed.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/testenv"
)

// outcome is the result of a test. A test with subtests or several runs takes the highest value.
type outcome int

const (
	deferred outcome = iota // belongs to a higher tier
	skipped                 // cannot run on this machine
	passed
	failed
)

// result holds an outcome and the last line that the test logged, which is the reason for a skip.
type result struct {
	outcome outcome
	reason  string
}

// testID identifies a test or subtest. Test is empty for the package itself.
type testID struct{ Package, Test string }

func main() {
	results, err := read(os.Stdin)
	if err != nil {
		fmt.Fprintln(os.Stderr, "tally: read test events:", err)
	}
	if err != nil || !report(os.Stdout, results) {
		os.Exit(1)
	}
}

// read returns the results of all tests without subtests, and of all failed tests and packages.
func read(r io.Reader) (map[testID]result, error) {
	results, lastLine, hasSubtests := map[testID]result{}, map[testID]string{}, map[testID]bool{}
	failedPackages := map[string]bool{}
	for events := json.NewDecoder(r); events.More(); {
		var e struct {
			testID
			Action, Output string
		}
		if err := events.Decode(&e); err != nil {
			return nil, err
		}
		for i, c := range e.Test {
			if c == '/' {
				hasSubtests[testID{e.Package, e.Test[:i]}] = true
			}
		}
		record := func(o outcome) {
			if o >= results[e.testID].outcome {
				results[e.testID] = result{o, lastLine[e.testID]}
			}
		}
		switch line := strings.TrimSpace(e.Output); {
		case line == "testing: warning: no tests to run":
			results[e.testID] = result{failed, line}
		case e.Action == "output" && !strings.HasPrefix(line, "--- "):
			lastLine[e.testID] = line
		case e.Action == "fail" && (e.Test != "" || !failedPackages[e.Package]):
			failedPackages[e.Package] = true
			record(failed)
		case e.Test == "":
		case e.Action == "skip" && strings.Contains(lastLine[e.testID], testenv.DeferredPrefix):
			record(deferred)
		case e.Action == "skip":
			record(skipped)
		case e.Action == "pass" && !hasSubtests[e.testID]:
			record(passed)
		case e.Action == "pass" && results[e.testID].outcome != failed:
			delete(results, e.testID) // an earlier run skipped the test; now its subtests decide
		}
	}
	return results, nil
}

// report lists skipped and failed tests, prints the totals, and reports whether the run succeeded.
func report(w io.Writer, results map[testID]result) bool {
	topLevel := map[testID]outcome{}
	var lines []string
	for id, r := range results {
		if label := map[outcome]string{skipped: "SKIP", failed: "FAIL"}[r.outcome]; label != "" {
			lines = append(lines, fmt.Sprintf("%s %s %s: %.300s\n", label, id.Package, id.Test, r.reason))
		}
		id.Test, _, _ = strings.Cut(id.Test, "/")
		topLevel[id] = max(topLevel[id], r.outcome)
	}
	slices.Sort(lines)
	fmt.Fprint(w, strings.Join(lines, ""))
	var counts [failed + 1]int
	for _, o := range topLevel {
		counts[o]++
	}
	if counts[deferred] > 0 {
		fmt.Fprintf(w, "%d more tests belong to a higher tier\n", counts[deferred])
	}
	fmt.Fprintf(w, "%d passed, %d failed, %d skipped\n", counts[passed], counts[failed], counts[skipped])
	return counts[failed] == 0 && counts[passed] > 0
}
