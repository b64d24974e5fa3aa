// Command summary runs `go test` for one or more groups of packages and closes with the slowest tests, what failed tests said last, and one
// plain line, "N passed, N failed, N skipped", counted over all groups: top-level tests, and packages that failed without one.
//
//	summary [go test arguments] [-- more go test arguments]...
//
// The output of a failed test is shown, that of others is not. It exits 1 when anything failed. It does not decide what is
// run: the Makefile does.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

func main() {
	var total counts
	for _, group := range groups(os.Args[1:]) {
		if err := total.run(group, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, "summary:", err)
			os.Exit(1)
		}
	}
	total.printSlowest(os.Stdout)
	total.printSaid(os.Stdout)
	fmt.Printf("%d passed, %d failed, %d skipped\n", total.passed, total.failed, total.skipped)
	if total.failed > 0 {
		os.Exit(1)
	}
}

// groups splits arguments at "--"; groups without arguments are left out.
func groups(args []string) [][]string {
	out := [][]string{nil}
	for _, a := range args {
		if a == "--" {
			out = append(out, nil)
			continue
		}
		out[len(out)-1] = append(out[len(out)-1], a)
	}
	return slices.DeleteFunc(out, func(group []string) bool { return len(group) == 0 })
}

// event is one line of `go test -json` (see `go doc test2json`).
type event struct {
	Action      string
	Package     string
	ImportPath  string
	Test        string
	Output      string
	Elapsed     float64
	FailedBuild string
}

const (
	// shownSlowest is how many of the slowest tests are named; those below worthShowing are not.
	shownSlowest = 10
	worthShowing = time.Second
	// Of what a failed test said its last saidMessages are repeated, of each saidLines lines of saidLength bytes; of the first shownSaid tests.
	saidMessages, saidLines, saidLength = 8, 4, 400
	shownSaid                           = 6
)

type counts struct {
	passed, failed, skipped int
	slowest                 []timed // the slowest first, at most shownSlowest
	// parts has the longest part of each test that runs, by package and test: a test's own time leaves out parts that run side by side.
	parts map[string]time.Duration
	// words is the output of each test and part of one that runs; said has what those that failed said last: their whole output may be
	// far above, or cut off where only its end is kept.
	words map[string][]string
	said  []string
}

// timed is a top-level test and how long it took.
type timed struct {
	name string
	took time.Duration
}

// time notes how long a test took.
func (c *counts) time(name string, took time.Duration) {
	if took < worthShowing {
		return
	}
	c.slowest = append(c.slowest, timed{name, took})
	slices.SortStableFunc(c.slowest, func(a, b timed) int { return cmp.Compare(b.took, a.took) })
	c.slowest = c.slowest[:min(len(c.slowest), shownSlowest)]
}

func (c *counts) printSlowest(w io.Writer) {
	for _, s := range c.slowest {
		fmt.Fprintf(w, "slow  %s %v\n", s.name, s.took)
	}
}

func (c *counts) printSaid(w io.Writer) {
	for _, s := range c.said[:min(len(c.said), shownSaid)] {
		fmt.Fprint(w, s)
	}
}

// repeat keeps what a test or part of one said last if it failed.
func (c *counts) repeat(e event) {
	name := e.Package + " " + e.Test
	text := said(c.words[name])
	delete(c.words, name)
	if e.Action == "fail" && text != "" {
		c.said = append(c.said, "said  "+name+"\n"+text)
	}
}

// own begins what a test says by itself: the place in a file, and a message. Go does not tell which of them are errors.
var own = regexp.MustCompile(`^    [\w.-]+\.go:\d+: |^panic: `)

// access begins the stack of one of the two parties to a data race.
var access = regexp.MustCompile(`(?i)^(previous )?(atomic )?(read|write) at 0x`)

// goesOn begins the further lines of a message, and frame those of such a stack.
const goesOn, frame = "        ", "  "

// said are the last messages of a test, shortened; logs that it has copied to its output are none.
func said(output []string) string {
	var messages [][]string
	within, indent := false, goesOn
	for _, l := range output {
		if len(l) > saidLength {
			l = l[:saidLength] + "...\n"
		}
		switch {
		case own.MatchString(l):
			messages, within, indent = append(messages, []string{l}), true, goesOn
		case access.MatchString(l):
			messages, within, indent = append(messages, []string{l}), true, frame
		case !strings.HasPrefix(l, indent) && !strings.HasPrefix(l, "\t"):
			within = false
		case within:
			last := &messages[len(messages)-1]
			*last = append(*last, l)
		}
	}
	var out strings.Builder
	for _, m := range messages[max(0, len(messages)-saidMessages):] {
		out.WriteString(strings.Join(m[:min(len(m), saidLines)], ""))
	}
	return out.String()
}

// run runs one group and adds to the counts. An error means that go test itself could not be run or understood.
func (c *counts) run(args []string, w io.Writer) error {
	cmd := exec.Command("go", append([]string{"test", "-json"}, args...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start go test: %w", err)
	}
	before := c.failed
	readErr := c.read(out, w)
	waitErr := cmd.Wait()
	if readErr != nil {
		return fmt.Errorf("read the output of go test: %w", readErr)
	}
	if waitErr != nil && c.failed == before {
		return fmt.Errorf("go test %s: %w", strings.Join(args, " "), waitErr)
	}
	return nil
}

// read counts the events of one run and prints what a person wants to see of them.
func (c *counts) read(r io.Reader, w io.Writer) error {
	c.parts, c.words = map[string]time.Duration{}, map[string][]string{}
	kept := map[string][]string{} // output of what has not ended yet, by package and test
	failures := map[string]int{}  // failed tests by package
	lines := bufio.NewReaderSize(r, 1<<20)
	for {
		line, err := lines.ReadBytes('\n')
		if len(line) > 0 {
			var e event
			if json.Unmarshal(line, &e) != nil {
				fmt.Fprintf(w, "%s", line)
			} else {
				c.take(e, kept, failures, w)
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (c *counts) take(e event, kept map[string][]string, failures map[string]int, w io.Writer) {
	name, _, sub := strings.Cut(e.Test, "/")
	key := e.Package + " " + name
	took := time.Duration(e.Elapsed * float64(time.Second)).Round(10 * time.Millisecond)
	switch e.Action {
	case "build-output":
		fmt.Fprint(w, e.Output)
	case "output":
		kept[key] = append(kept[key], e.Output)
		if e.Test != "" {
			c.words[e.Package+" "+e.Test] = append(c.words[e.Package+" "+e.Test], e.Output)
		}
	case "pass", "fail", "skip":
		c.repeat(e)
		switch {
		case sub: // counted with the test that it belongs to
			c.parts[key] = max(c.parts[key], took)
			return
		case e.Test != "":
			took = max(took, c.parts[key])
			delete(c.parts, key)
			c.test(e, kept[key], failures, took, w)
		default:
			for _, other := range slices.Sorted(maps.Keys(kept)) { // tests that hung have no end of their own
				if other != key && strings.HasPrefix(other, key) {
					kept[key] = append(kept[key], kept[other]...)
					delete(kept, other)
				}
			}
			c.pkg(e, kept[key], failures, took, w)
		}
		delete(kept, key)
	}
}

func (c *counts) test(e event, output []string, failures map[string]int, took time.Duration, w io.Writer) {
	c.time(e.Package+" "+e.Test, took)
	switch e.Action {
	case "pass":
		c.passed++
	case "skip":
		c.skipped++
		fmt.Fprintf(w, "skip  %s %s\n", e.Package, e.Test)
	case "fail":
		c.failed++
		failures[e.Package]++
		fmt.Fprintf(w, "FAIL  %s %s (%v)\n%s", e.Package, e.Test, took, strings.Join(output, ""))
	}
}

func (c *counts) pkg(e event, output []string, failures map[string]int, took time.Duration, w io.Writer) {
	switch e.Action {
	case "pass":
		fmt.Fprintf(w, "ok    %s %v\n", e.Package, took)
	case "fail":
		if failures[e.Package] == 0 { // it did not build, or died outside a test
			c.failed++
			fmt.Fprint(w, strings.Join(output, ""))
		}
		fmt.Fprintf(w, "FAIL  %s %v\n", e.Package, took)
	}
}
