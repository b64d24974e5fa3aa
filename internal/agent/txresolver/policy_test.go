package txresolver

import (
	"testing"
	"time"
)

func TestChooseAction(t *testing.T) {
	times := Timings{Grace: 2 * time.Second, KillAfter: 30 * time.Second}
	for _, c := range []struct {
		name  string
		age   time.Duration
		alive bool
		want  action
	}{
		{"new, being committed", 0, true, actionSkip},
		{"just within grace", 2*time.Second - 1, true, actionSkip},
		{"slow, or its connection was reused", 2 * time.Second, true, actionResolve},
		{"too slow", 30 * time.Second, true, actionKill},
		{"the gateway died at once", 0, false, actionResolve},
		{"abandoned long ago", time.Hour, false, actionResolve},
	} {
		if got := chooseAction(c.age, c.alive, times); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
}

func TestRetryDelay(t *testing.T) {
	last := time.Duration(0)
	for n := 1; n < 100; n++ {
		p := retryDelay(n)
		if p < last || p < minRetryDelay || p > maxRetryDelay {
			t.Fatalf("after %d attempts %v, before it %v", n, p, last)
		}
		last = p
	}
	if last != maxRetryDelay {
		t.Errorf("it ends at %v, want %v", last, maxRetryDelay)
	}
}

func TestCanDeleteDecision(t *testing.T) {
	clean := map[string]map[string]bool{"k/b": {"x": true}, "k/c": {"x": true, "y": true}}
	gone := map[string]bool{"k/d": true}
	for _, c := range []struct {
		name, txn    string
		participants []string
		want         bool
	}{
		{"no participant has a record", "x", []string{"k/a", "k/b", "k/c"}, true},
		{"one still has it", "y", []string{"k/a", "k/b", "k/c"}, false},
		{"one was not reached", "x", []string{"k/a", "k/b", "k/e"}, false},
		{"one does not exist", "x", []string{"k/a", "k/b", "k/d"}, true},
		{"the coordinator is not asked", "x", []string{"k/e", "k/b"}, true},
		{"no participants", "x", nil, true},
	} {
		if got := canDeleteDecision(c.txn, c.participants, clean, gone); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestParseHeader(t *testing.T) {
	now := time.Now()
	h, err := parseHeader([]string{"t1", "k/80-", "k/-80", "3", "17", "18", "1500000"}, now)
	want := header{
		txnID: "t1", participant: "k/80-", coordinator: "k/-80", term: 3, connID: 17, coordConnID: 18,
		age: 1500 * time.Millisecond, seen: now,
	}
	if err != nil || h != want {
		t.Errorf("%+v, %v", h, err)
	}
	if h, err := parseHeader([]string{"t1", "p", "c", "0", "0", "0", "-5"}, now); err != nil || h.age != 0 {
		t.Errorf("a record from the future has age %v, %v", h.age, err)
	}
	for _, row := range [][]string{
		nil, {"t1"}, {"t1", "p", "c", "x", "0", "0", "0"}, {"t1", "p", "c", "0", "0", "0", ""},
	} {
		if _, err := parseHeader(row, now); err == nil {
			t.Errorf("%q is accepted", row)
		}
	}
}
