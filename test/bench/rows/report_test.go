package rows

import (
	"bytes"
	"strings"
	"testing"
)

func TestPrintReportsMedianOfRoundRatios(t *testing.T) {
	r := Report{Samples: []Sample{
		{What: Copy, Rate: 100_000}, {What: Copy, Rate: 160_000}, {What: Copy, Rate: 170_000},
		{What: Floor, Rate: 200_000}, {What: Floor, Rate: 400_000}, {What: Floor, Rate: 180_000},
		{What: Compare, Rate: 300}, {What: Checksum, Rate: 1200},
		{What: Idle, Rate: 1000}, {What: Busy, Rate: 600}, {What: Memory, Rate: 120},
	}}
	var b bytes.Buffer
	r.Print(&b)
	words := strings.Join(strings.Fields(b.String()), " ")
	for _, want := range []string{
		"copy 160000 100000-170000 0.50 x LOAD DATA", "verify 300 300-300 0.25 x CHECKSUM TABLE",
		"0.60 x source reads when idle", "agent memory (MB) 120 120-120 -",
	} {
		if !strings.Contains(words, want) {
			t.Errorf("%q is missing in\n%s", want, b.String())
		}
	}
}
