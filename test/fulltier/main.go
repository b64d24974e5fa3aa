// Command fulltier runs the full tier one test at a time, and records each result in a file that is
// committed. The whole tier takes hours, so a run can have a budget. It then starts with the tests
// whose results are stalest, and successive runs, in any checkout, cover them all.
//
// scripts/test.sh starts it in the module's root, with one line for each package on standard input;
// see parseSuite. The exit status is 1 if a test failed.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/test/outcome"
)

// options are the command's flags.
type options struct {
	historyPath, eventsPath string
	servers, pattern        string
	budget, timeout         time.Duration
	parallel                int
	statusOnly              bool
}

func main() {
	var o options
	flag.StringVar(&o.historyPath, "history", "test/fulltier/results.tsv", "file with the latest result of each test")
	flag.StringVar(&o.eventsPath, "events", os.DevNull, "file that receives the events of this run")
	flag.StringVar(&o.servers, "servers", "", "names of the default servers, for the record")
	flag.StringVar(&o.pattern, "run", "", "regular expression that selects top-level tests")
	flag.DurationVar(&o.budget, "budget", 0, "start no test that would end later than this (default: no limit)")
	flag.DurationVar(&o.timeout, "timeout", time.Hour, "time limit of one test")
	flag.IntVar(&o.parallel, "parallel", 2, "number of tests that run at once")
	flag.BoolVar(&o.statusOnly, "status", false, "only summarize the recorded results")
	flag.Parse()
	if err := run(o, os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "fulltier:", err)
		os.Exit(1)
	}
}

func run(o options, packages io.Reader, out io.Writer) error {
	selected, err := regexp.Compile(o.pattern)
	if err != nil {
		return fmt.Errorf("read -run: %w", err)
	}
	suites, all, err := listTests(packages, o.servers)
	if err != nil {
		return fmt.Errorf("list the tests: %w", err)
	}
	past, err := loadHistory(o.historyPath)
	if err != nil {
		return err
	}
	if o.statusOnly {
		past.summarize(out, all)
		return nil
	}

	r := &runner{options: o, suites: suites, all: all, out: out, commit: currentCommit(o.historyPath)}
	q := &queue{estimates: map[test]time.Duration{}, alone: map[string]bool{}, parallel: max(o.parallel, 1)}
	for _, t := range past.stalestFirst(all, r.commit) {
		if selected.MatchString(t.name) {
			q.waiting = append(q.waiting, t)
			q.estimates[t] = past[t].duration
			q.alone[t.dir] = suites[t.dir].alone
		}
	}
	if o.budget > 0 {
		q.deadline = time.Now().Add(o.budget)
	}
	return r.drain(q)
}

// listTests returns the suites by directory, and all of their tests.
func listTests(packages io.Reader, servers string) (map[string]*suite, []test, error) {
	lines, err := io.ReadAll(packages)
	if err != nil {
		return nil, nil, err
	}
	suites := map[string]*suite{}
	var tests []test
	for line := range strings.Lines(string(lines)) {
		s, err := parseSuite(line)
		if err != nil {
			return nil, nil, err
		}
		names, err := s.testNames()
		if err != nil {
			return nil, nil, err
		}
		suites[s.dir] = s
		for _, name := range names {
			tests = append(tests, test{s.dir, name, servers})
		}
	}
	return suites, tests, nil
}

func loadHistory(path string) (history, error) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	h, err := parseHistory(string(text))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w; correct or delete that line", path, err)
	}
	return h, nil
}

// currentCommit names the code under test. A change to the history itself does not count.
func currentCommit(historyPath string) string {
	hash, err := exec.Command("git", "rev-parse", "--short=10", "HEAD").Output()
	if err != nil {
		return "unknown+" // an unpacked archive
	}
	commit := strings.TrimSpace(string(hash))
	changes, err := exec.Command("git", "status", "--porcelain", "--", ":!"+historyPath).Output()
	if err != nil || len(changes) > 0 {
		return commit + "+"
	}
	return commit
}

// runner carries out the decisions of a queue.
type runner struct {
	options
	suites map[string]*suite
	all    []test
	commit string
	out    io.Writer
}

// drain runs tests until the queue offers no more.
func (r *runner) drain(q *queue) error {
	events, err := os.Create(r.eventsPath)
	if err != nil {
		return err
	}
	defer events.Close()
	// TMPDIR is usually in memory, which the binaries of all packages would fill.
	if err := os.MkdirAll("bin", 0o755); err != nil {
		return err
	}
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	scratch, err := os.MkdirTemp(root+"/bin", "fulltier-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)

	type ending struct {
		test
		execution
	}
	endings := make(chan ending, q.parallel)
	latest, failures := history{}, 0
	for {
		if t, ok := q.next(time.Now()); ok {
			go func() { endings <- ending{t, r.suites[t.dir].run(t.name, scratch, r.timeout)} }()
			continue
		}
		if len(q.running) == 0 {
			break
		}
		e := <-endings
		q.finish(e.test)
		if e.outcome == outcome.Failed {
			failures++
		}
		r.print(e.test, e.execution)
		if _, err := events.Write(e.events); err != nil {
			return err
		}
		if latest, err = r.save(e.test, e.execution); err != nil {
			return err
		}
	}

	if len(q.waiting) > 0 {
		fmt.Fprintf(r.out, "The budget left %d tests for a later run.\n", len(q.waiting))
	}
	latest.summarize(r.out, r.all)
	if failures > 0 {
		return fmt.Errorf("%d tests failed", failures)
	}
	return nil
}

// print reports failures and slow tests. Most tests take milliseconds, and would bury those.
func (r *runner) print(t test, e execution) {
	if e.outcome == outcome.Failed {
		fmt.Fprint(r.out, e.output())
	}
	if e.outcome == outcome.Failed || e.duration >= time.Second {
		fmt.Fprintf(r.out, "%s %s %s (%s)\n", outcomeNames()[e.outcome], t.dir, t.name, e.duration.Round(time.Second))
	}
}

// save adds a result to the file at once, so that an interrupted run loses only its running tests.
// It reads the file again first, because a checkout or another run may have changed it meanwhile.
func (r *runner) save(t test, e execution) (history, error) {
	h, err := loadHistory(r.historyPath)
	if err != nil {
		return nil, err
	}
	h.add(t, record{e.outcome, r.commit, time.Now(), e.duration})
	h.forgetRemoved(r.all)
	return h, atomicfile.Write(r.historyPath, []byte(h.String()), 0o644)
}
