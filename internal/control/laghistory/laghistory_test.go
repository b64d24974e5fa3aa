package laghistory

import (
	"fmt"
	"testing"
	"time"
)

func TestHistory(t *testing.T) {
	a, b := Replica{"shop", "-80", "a"}, Replica{"shop", "80-", "b"}
	var h History
	at := func(n int) time.Time { return time.Unix(0, 0).Add(time.Duration(n) * Interval) }
	check := func(since int, group func(Replica) string, want string) {
		t.Helper()
		if _, series := h.Read(at(since), group); fmt.Sprint(series) != want {
			t.Errorf("got %v, want %s", series, want)
		}
	}
	byAlias := func(r Replica) string { return r.Alias }
	h.Add(at(0), map[Replica]time.Duration{a: time.Second})
	h.Add(at(1), map[Replica]time.Duration{a: 0, b: 2 * time.Second})
	h.Add(at(2), nil)
	check(0, byAlias, "[{a [1 0 NaN]} {b [NaN 2 NaN]}]")
	check(0, func(r Replica) string { return r.Keyspace }, "[{shop [1 2 NaN]}]")
	check(1, func(r Replica) string { return map[string]string{"b": "b"}[r.Alias] }, "[{b [2 NaN]}]")

	for n := 3; n < capacity+3; n++ {
		h.Add(at(n), map[Replica]time.Duration{a: time.Duration(n) * time.Second})
	}
	check(capacity+1, byAlias, "[{a [721 722]}]")
	if times, _ := h.Read(at(0), byAlias); len(times) != capacity || !times[0].Equal(at(3)) {
		t.Errorf("a full ring has %d samples from %v", len(times), times[0])
	}
}
