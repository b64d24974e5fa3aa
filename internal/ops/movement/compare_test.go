package movement

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/workflow"
)

// TestComparisonResume checks that a retry keeps the completed tables but not the interrupted one.
// It must ignore a checkpoint that a crashed earlier operation left behind.
func TestComparisonResume(t *testing.T) {
	final := outcome{Rows: 7, Wrong: 1, Found: []finding{{"t", "(3) is missing"}}}
	at, err := (&comparison{
		operation: 2, done: []string{"t"}, final: final, outcome: outcome{Rows: 50, Wrong: 4},
	}).checkpoint()
	if err != nil {
		t.Fatal(err)
	}
	facts := workflow.Facts{FactRows: workflow.Number(50), FactWrong: workflow.Number(4), factCheckpoint: at}
	for _, tt := range []struct {
		name      string
		operation int64
		attempt   int
		want      bool
	}{
		{"the same operation", 2, 2, true},
		{"its first attempt", 2, 1, false},
		{"the next operation", 3, 2, false},
	} {
		c := &comparison{operation: tt.operation}
		if got := c.resume(facts, tt.attempt); got != tt.want || slices.Contains(c.done, "t") != tt.want ||
			(c.Rows == 7 && c.Wrong == 1 && slices.Equal(c.Found, final.Found)) != tt.want {
			t.Errorf("%s: %v, %+v", tt.name, got, c)
		}
	}
}

// TestComparisonResult checks that source and target are reported as equal only if every row was
// verified.
func TestComparisonResult(t *testing.T) {
	for _, tt := range []struct {
		wrong, unverified int64
		want              string
	}{{0, 0, "no_difference"}, {0, 1, "not_all_compared"}, {1, 0, "rows_differ"}, {1, 1, "rows_differ"}} {
		e := (&comparison{outcome: outcome{Rows: 9, Wrong: tt.wrong, Unverified: tt.unverified}}).result("shop.a")
		if e.GetProblem() != tt.want || strings.Contains(e.GetDecision(), "the same") != (tt.want == "no_difference") {
			t.Errorf("%d wrong, %d unverified: %v", tt.wrong, tt.unverified, e)
		}
	}
}
