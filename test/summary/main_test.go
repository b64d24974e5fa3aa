package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestRead(t *testing.T) {
	in := strings.Join([]string{
		`{"Action":"run","Package":"p","Test":"TestA"}`,
		`{"Action":"output","Package":"p","Test":"TestA/sub","Output":"a says\n"}`,
		`{"Action":"fail","Package":"p","Test":"TestA/sub","Elapsed":3}`,
		`{"Action":"fail","Package":"p","Test":"TestA","Elapsed":1}`,
		`{"Action":"output","Package":"p","Test":"TestB","Output":"b is silent\n"}`,
		`{"Action":"pass","Package":"p","Test":"TestB"}`,
		`{"Action":"skip","Package":"p","Test":"TestC"}`,
		`{"Action":"fail","Package":"p","Elapsed":2}`,
		`{"Action":"build-output","ImportPath":"q","Output":"q.go:1: no\n"}`,
		`{"Action":"output","Package":"q","Test":"TestHangs","Output":"panic: test timed out\n"}`,
		`{"Action":"fail","Package":"q","FailedBuild":"q"}`,
		`{"Action":"pass","Package":"r"}`,
		`not JSON`,
	}, "\n") + "\n"
	var c counts
	var out strings.Builder
	if err := c.read(strings.NewReader(in), &out); err != nil {
		t.Fatal(err)
	}
	want := counts{passed: 1, failed: 2, skipped: 1, slowest: []timed{{"p TestA", 3 * time.Second}}, parts: map[string]time.Duration{}, words: map[string][]string{"q TestHangs": {"panic: test timed out\n"}}}
	if d := cmp.Diff(want, c, cmp.AllowUnexported(counts{}, timed{})); d != "" {
		t.Error(d)
	}
	for _, want := range []string{"a says", "test timed out", "q.go:1: no", "FAIL  q", "ok    r", "not JSON"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the output lacks %q:\n%s", want, out.String())
		}
	}
	if strings.Contains(out.String(), "b is silent") {
		t.Error("the output of a passed test is shown")
	}
}

// TestSaid: parts run side by side, and one that fails copies a log to its output afterwards.
func TestSaid(t *testing.T) {
	events := []event{
		{Action: "output", Package: "p", Test: "TestA", Output: "=== RUN   TestA\n"},
		{Action: "output", Package: "p", Test: "TestA/b", Output: "    a_test.go:5: all is well\n"},
		{Action: "output", Package: "p", Test: "TestA/c", Output: "    a_test.go:1: an early word\n"},
	}
	for i := range saidMessages {
		events = append(events, event{Action: "output", Package: "p", Test: "TestA/c", Output: fmt.Sprintf("    a_test.go:7: message %d\n", i)})
	}
	for _, l := range []string{"second", "third", "fourth", "fifth"} {
		events = append(events, event{Action: "output", Package: "p", Test: "TestA/c", Output: "        the " + l + " line\n"})
	}
	events = append(events,
		event{Action: "output", Package: "p", Test: "TestA/c", Output: "    the end of topo.log:\n"},
		event{Action: "output", Package: "p", Test: "TestA/c", Output: "        a line of the log\n"},
		event{Action: "pass", Package: "p", Test: "TestA/b"},
		event{Action: "fail", Package: "p", Test: "TestA/c"},
		event{Action: "output", Package: "p", Test: "TestA", Output: "--- FAIL: TestA (0.00s)\n"},
		event{Action: "fail", Package: "p", Test: "TestA"},
		event{Action: "output", Package: "p", Test: "TestP", Output: "panic: boom\n"},
		event{Action: "output", Package: "p", Test: "TestP", Output: strings.Repeat("x", saidLength+1) + "\n"},
		event{Action: "fail", Package: "p", Test: "TestP"},
	)
	c := counts{words: map[string][]string{}, parts: map[string]time.Duration{}}
	for _, e := range events {
		c.take(e, map[string][]string{}, map[string]int{}, &strings.Builder{})
	}
	var out, want strings.Builder
	c.printSaid(&out)
	want.WriteString("said  p TestA/c\n")
	for i := range saidMessages {
		fmt.Fprintf(&want, "    a_test.go:7: message %d\n", i)
	}
	want.WriteString("        the second line\n        the third line\n        the fourth line\nsaid  p TestP\npanic: boom\n")
	if d := cmp.Diff(want.String(), out.String()); d != "" {
		t.Error(d)
	}
}

// TestSaidOfRace: where a race was is repeated too, and not only that there was one.
func TestSaidOfRace(t *testing.T) {
	const (
		read  = "Read at 0x00c000090180 by goroutine 9:\n  p.serve()\n      a_test.go:26 +0x3e4\n"
		write = "Previous write at 0x00c000090180 by goroutine 7:\n  p.TestA()\n      a_test.go:18 +0x2f6\n"
		end   = "    testing.go:1712: race detected during execution of test\n"
	)
	report := "WARNING: DATA RACE\n" + read + "\n" + write + "\nGoroutine 9 (running) created at:\n  p.listen()\n==================\n" + end
	if d := cmp.Diff(read+write+end, said(strings.SplitAfter(report, "\n"))); d != "" {
		t.Error(d)
	}
}

func TestGroups(t *testing.T) {
	got := groups([]string{"-race", "./a", "--", "--", "./b", "--"})
	if d := cmp.Diff([][]string{{"-race", "./a"}, {"./b"}}, got); d != "" {
		t.Error(d)
	}
}

func TestSlowest(t *testing.T) {
	var c counts
	for i := range 3 * shownSlowest {
		c.time(fmt.Sprint("t", i), time.Duration(i*7%30)*time.Second)
	}
	var out strings.Builder
	c.printSlowest(&out)
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if len(lines) != shownSlowest || lines[0] != "slow  t17 29s" || lines[shownSlowest-1] != "slow  t20 20s" {
		t.Errorf("the slowest are\n%s", out.String())
	}
}
