package moves

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/workflow"
)

// TestResume: what an earlier attempt has compared counts, but not the table that it died in, and nothing that another operation has, whose node may have died before it forgot that.
func TestResume(t *testing.T) {
	final := outcome{Rows: 7, Wrong: 1, Found: []finding{{"t", "(3) is missing"}}}
	at, err := (&comparison{operation: 2, done: []string{"t"}, final: final, outcome: outcome{Rows: 50, Wrong: 4}}).checkpoint()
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
		if got := c.resume(facts, tt.attempt); got != tt.want || slices.Contains(c.done, "t") != tt.want || (c.Rows == 7 && c.Wrong == 1 && slices.Equal(c.Found, final.Found)) != tt.want {
			t.Errorf("%s: %v, %+v", tt.name, got, c)
		}
	}
	if (&comparison{}).resume(workflow.Facts{factCheckpoint: workflow.Texts([]string{"t"})}, 2) {
		t.Error("it believes what an older release has left")
	}
}

// TestResult: both sides are said to be the same only if that is known of each row.
func TestResult(t *testing.T) {
	for _, tt := range []struct {
		wrong, restless int64
		want            string
	}{{0, 0, "no_difference"}, {0, 1, "not_all_compared"}, {1, 0, "rows_differ"}, {1, 1, "rows_differ"}} {
		e := (&comparison{outcome: outcome{Rows: 9, Wrong: tt.wrong, Restless: tt.restless}}).result("shop.a")
		if e.GetProblem() != tt.want || strings.Contains(e.GetDecision(), "the same") != (tt.want == "no_difference") {
			t.Errorf("%d wrong, %d restless: %v", tt.wrong, tt.restless, e)
		}
	}
}
