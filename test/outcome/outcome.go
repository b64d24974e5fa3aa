// Package outcome derives the results of tests from the events of "go test -json".
//
// It exists because go test and gotestsum count a test as passed when all of its subtests were
// skipped. Here a top-level test passes only if one of its innermost subtests ran.
package outcome

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// Outcome is the result of a test. A test with subtests or several runs takes the highest value.
type Outcome int

const (
	// Deferred means that the test belongs to a higher tier.
	Deferred Outcome = iota
	// Skipped means that the test cannot run on this machine.
	Skipped
	// Passed means that at least one innermost subtest ran, and none failed.
	Passed
	// Failed also covers a crash of the package, and a pattern that matched no test.
	Failed
)

// result holds an outcome and the last line that the test logged, which is the reason for a skip.
type result struct {
	outcome Outcome
	reason  string
}

// testID identifies a test or subtest. Test is empty for the package itself.
type testID struct{ Package, Test string }

// Results holds the results of all tests without subtests, and of all failed tests and packages.
type Results map[testID]result

// Highest returns the outcome of all the tests together.
func (results Results) Highest() Outcome {
	highest := Deferred
	for _, r := range results {
		highest = max(highest, r.outcome)
	}
	return highest
}

// Read decodes a stream of events in the format that "go doc test2json" describes.
func Read(r io.Reader) (Results, error) {
	results, lastLine, hasSubtests := Results{}, map[testID]string{}, map[testID]bool{}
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
		record := func(o Outcome) {
			if o >= results[e.testID].outcome {
				results[e.testID] = result{o, lastLine[e.testID]}
			}
		}
		switch line := strings.TrimSpace(e.Output); {
		case line == "testing: warning: no tests to run":
			results[e.testID] = result{Failed, line}
		case e.Action == "output" && strings.Contains(lastLine[e.testID], testenv.DeferredPrefix):
			// go test attributes the log lines of a parallel test to the test that printed last.
		case e.Action == "output" && !strings.HasPrefix(line, "--- "):
			lastLine[e.testID] = line
		case e.Action == "fail" && (e.Test != "" || !failedPackages[e.Package]):
			failedPackages[e.Package] = true
			record(Failed)
		case e.Test == "":
		case e.Action == "skip" && strings.Contains(lastLine[e.testID], testenv.DeferredPrefix):
			record(Deferred)
		case e.Action == "skip":
			record(Skipped)
		case e.Action == "pass" && !hasSubtests[e.testID]:
			record(Passed)
		case e.Action == "pass" && results[e.testID].outcome != Failed:
			delete(results, e.testID) // an earlier run skipped the test; now its subtests decide
		}
	}
	return results, nil
}

// Report lists skipped and failed tests, prints the totals, and reports whether the run succeeded.
func (results Results) Report(w io.Writer) bool {
	topLevel := map[testID]Outcome{}
	var lines []string
	for id, r := range results {
		if label := map[Outcome]string{Skipped: "SKIP", Failed: "FAIL"}[r.outcome]; label != "" {
			lines = append(lines, fmt.Sprintf("%s %s %s: %.300s\n", label, id.Package, id.Test, r.reason))
		}
		id.Test, _, _ = strings.Cut(id.Test, "/")
		topLevel[id] = max(topLevel[id], r.outcome)
	}
	slices.Sort(lines)
	fmt.Fprint(w, strings.Join(lines, ""))
	var counts [Failed + 1]int
	for _, o := range topLevel {
		counts[o]++
	}
	if counts[Deferred] > 0 {
		fmt.Fprintf(w, "%d more tests belong to a higher tier\n", counts[Deferred])
	}
	fmt.Fprintf(w, "%d passed, %d failed, %d skipped\n", counts[Passed], counts[Failed], counts[Skipped])
	return counts[Failed] == 0 && counts[Passed] > 0
}
