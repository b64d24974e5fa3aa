package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/test/outcome"
)

const historyHeader = "# package\ttest\tservers\tresult\tcommit\tended\tseconds\n"

// test identifies a top-level test on one combination of servers.
type test struct {
	dir, name string
	// servers names the default server of each flavor, as in "mysql-8.4,mariadb-10.11".
	servers string
}

// record describes the latest run of a test.
type record struct {
	outcome outcome.Outcome
	// commit is an abbreviated hash. A "+" follows it if the tree had uncommitted changes.
	commit   string
	ended    time.Time
	duration time.Duration
}

// history holds the latest record of each test that has ever run.
type history map[test]record

// outcomeNames returns the words of the column "result", indexed by outcome.
func outcomeNames() []string {
	return []string{outcome.Deferred: "long", outcome.Skipped: "skip", outcome.Passed: "pass", outcome.Failed: "FAIL"}
}

// parseHistory reads the text that history.String returns. If a test has several lines, as it does
// after Git has merged two branches, the later run counts.
func parseHistory(text string) (history, error) {
	h := history{}
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(fields) != 7 {
			return nil, fmt.Errorf("the line %q does not have 7 columns", line)
		}
		result := slices.Index(outcomeNames(), fields[3])
		ended, timeErr := time.Parse(time.RFC3339, fields[5])
		seconds, secondsErr := strconv.ParseUint(fields[6], 10, 31)
		if result < 0 || timeErr != nil || secondsErr != nil {
			return nil, fmt.Errorf("the line %q has an invalid result, time or duration", line)
		}
		h.add(test{fields[0], fields[1], fields[2]},
			record{outcome.Outcome(result), fields[4], ended, time.Duration(seconds) * time.Second})
	}
	return h, nil
}

// add keeps r unless the history already has a later record of the test.
func (h history) add(t test, r record) {
	old, known := h[t]
	if known && old.ended.After(r.ended) {
		return
	}
	// A machine that cannot run a test says nothing about it, and must not erase another's result.
	if r.outcome == outcome.Skipped && old.outcome > outcome.Skipped {
		return
	}
	h[t] = r
}

// forgetRemoved drops the records of tests that their package no longer has. It leaves alone the
// packages that were not listed.
func (h history) forgetRemoved(listed []test) {
	listedDirs, exists := map[string]bool{}, map[[2]string]bool{}
	for _, t := range listed {
		listedDirs[t.dir] = true
		exists[[2]string{t.dir, t.name}] = true
	}
	maps.DeleteFunc(h, func(t test, _ record) bool { return listedDirs[t.dir] && !exists[[2]string{t.dir, t.name}] })
}

// String returns the history as sorted, tab-separated lines.
func (h history) String() string {
	var lines []string
	for t, r := range h {
		lines = append(lines, fmt.Sprintf("%s\t%s\t%s\t%s\t%s\t%s\t%.0f\n", t.dir, t.name, t.servers,
			outcomeNames()[r.outcome], r.commit, r.ended.UTC().Format(time.RFC3339), r.duration.Seconds()))
	}
	slices.Sort(lines)
	return historyHeader + strings.Join(lines, "")
}

// stalestFirst orders tests for a run at a commit. First come the failures that a later commit may
// have fixed, then the tests that have never run, and then the others, oldest run first.
func (h history) stalestFirst(tests []test, commit string) []test {
	urgency := func(t test) int {
		r, known := h[t]
		// A failure at this very commit takes its turn with the passes. Otherwise one slow, broken
		// test would use up the budget of every run.
		mayBeFixed := r.outcome == outcome.Failed && (r.commit != commit || strings.HasSuffix(commit, "+"))
		switch {
		case mayBeFixed:
			return 0
		case !known:
			return 1
		}
		return 2
	}
	ordered := slices.Clone(tests)
	slices.SortStableFunc(ordered, func(a, b test) int {
		return cmp.Or(cmp.Compare(urgency(a), urgency(b)), h[a].ended.Compare(h[b].ended))
	})
	return ordered
}

// summarize prints how far the history covers tests, and names those whose latest run failed.
func (h history) summarize(w io.Writer, tests []test) {
	var counts [outcome.Failed + 1]int
	var neverRun int
	var total time.Duration
	var oldestPass time.Time
	for _, t := range tests {
		r, known := h[t]
		if !known {
			neverRun++
			continue
		}
		counts[r.outcome]++
		total += r.duration
		if r.outcome == outcome.Failed {
			fmt.Fprintf(w, "failed at %s: %s %s\n", r.commit, t.dir, t.name)
		}
		if r.outcome == outcome.Passed && (oldestPass.IsZero() || r.ended.Before(oldestPass)) {
			oldestPass = r.ended
		}
	}
	fmt.Fprintf(w, "On record: %d passes, %d failures and %d skips, which took %s together. %d tests have never run.\n",
		counts[outcome.Passed], counts[outcome.Failed], counts[outcome.Skipped], total.Round(time.Second), neverRun)
	if !oldestPass.IsZero() {
		fmt.Fprintf(w, "The oldest pass is from %s.\n", oldestPass.UTC().Format(time.DateTime))
	}
}
