package budget

import (
	"testing"
	"time"
)

func TestRetained(t *testing.T) {
	const mib = 1 << 20
	b := New(4*mib, time.Second)
	a := b.Account()
	h := NewRetained(&a, 1000)
	for i, step := range []struct {
		add, drop int
		refused   bool
		reserved  int64
	}{
		{add: 1000, reserved: 0},                         // within the allowance
		{add: 1, reserved: mib},                          // a MiB at a time
		{add: mib - 1, reserved: mib},                    // fits in the reserved MiB
		{add: 2 * mib, reserved: 3 * mib},                // more than a step
		{add: 2 * mib, reserved: 3 * mib, refused: true}, // a failed Add counts nothing
		{drop: 2 * mib, reserved: mib},
		{add: 5, reserved: 2 * mib},
		{drop: mib + 1005, reserved: 0},
	} {
		if step.add > 0 {
			if err := h.Add(step.add); (err != nil) != step.refused {
				t.Fatalf("step %d: %v", i, err)
			}
		}
		if step.drop > 0 {
			h.Remove(step.drop)
		}
		if got := a.Reserved(); got != step.reserved || int64(h.Reserved()) != got {
			t.Errorf("step %d: account reserved %d, tracker reports %d, want %d", i, got, h.Reserved(), step.reserved)
		}
	}
}
