package rows

import (
	"bytes"
	"strings"
	"testing"
)

// TestPrint checks that goals are judged on the measured values, relative to the same round's
// baseline where there is one.
func TestPrint(t *testing.T) {
	r := Report{Samples: []Sample{
		{What: Copy, Rate: 100_000}, {What: Copy, Rate: 160_000}, {What: Copy, Rate: 170_000},
		{What: Dump, Rate: 50_000}, {What: Dump, Rate: 40_000}, {What: Dump, Rate: 85_000},
		{What: Idle, Rate: 1000}, {What: Busy, Rate: 600}, {What: Memory, Rate: 120},
	}}
	var b bytes.Buffer
	r.Print(&b)
	words := strings.Join(strings.Fields(b.String()), " ")
	for _, want := range []string{
		"copy 160000 100000-170000 2.00", "copy 1.6e+05, goal 1.5e+05: met",
		"point selects while rows are copied 0.6, goal 0.7: MISSED", "agent's memory, MB 120, goal 300: met",
	} {
		if !strings.Contains(words, want) {
			t.Errorf("%q is missing in\n%s", want, b.String())
		}
	}
}
