package outcome

import (
	"fmt"
	"strings"
	"testing"
)

func TestReport(t *testing.T) {
	for _, tt := range []struct {
		name, events, want string // events: "action|test|output", separated by commas
		ok                 bool
	}{
		{"one subtest ran", "skip|A/x,pass|A/y,pass|A,pass", "1 passed, 0 failed, 0 skipped", true},
		{"all subtests skipped", "skip|A/x/1,pass|A/x,skip|A/y,pass|A,pass|B", "1 passed, 0 failed, 1 skipped", true},
		{"skip reason", "output|A|needs root,output|A|--- SKIP: A,skip|A", "SKIP p A: needs root", false},
		{
			"higher tier", "output|A/x|runs with PELORUS_TIER=full,skip|A/x,pass|A,pass|B",
			"1 more tests belong to a higher tier\n1 passed, 0 failed, 0 skipped", true,
		},
		{
			"another test's output", "output|A|runs with PELORUS_TIER=full,output|A|level=WARN,skip|A,pass|B",
			"1 passed, 0 failed, 0 skipped", true,
		},
		{"skipped in one of two runs", "pass|A,skip|A", "1 passed, 0 failed, 0 skipped", true},
		{"parent failed in one of two runs", "fail|A,pass|A/x,pass|A", "0 passed, 1 failed, 0 skipped", false},
		{"failed in one of two runs", "fail|A,fail,pass|A,pass", "0 passed, 1 failed, 0 skipped", false},
		{"only the parent failed", "pass|A/x,fail|A,pass|B,fail", "1 passed, 1 failed, 0 skipped", false},
		{"package crashed", "pass|A,fail", "1 passed, 1 failed, 0 skipped", false},
		{"empty pattern", "pass|A,output||testing: warning: no tests to run,pass", "1 passed, 1 failed", false},
		{"no tests", "skip", "0 passed, 0 failed, 0 skipped", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var in, out strings.Builder
			for event := range strings.SplitSeq(tt.events, ",") {
				f := strings.Split(event+"||", "|")
				fmt.Fprintf(&in, `{"Package":"p","Action":%q,"Test":%q,"Output":%q}`, f[0], f[1], f[2])
			}
			results, err := Read(strings.NewReader(in.String()))
			if err != nil {
				t.Fatal(err)
			}
			if ok := results.Report(&out); ok != tt.ok || !strings.Contains(out.String(), tt.want) {
				t.Errorf("success = %v with output\n%swant %v with %q", ok, out.String(), tt.ok, tt.want)
			}
		})
	}
}
