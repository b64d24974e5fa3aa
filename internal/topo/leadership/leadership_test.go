package leadership

import (
	"slices"
	"testing"
	"time"
)

func TestQuorum(t *testing.T) {
	for n, want := range map[int]int{1: 1, 2: 2, 3: 2, 4: 3, 5: 3} {
		if got := Quorum(n); got != want {
			t.Errorf("Quorum(%d) = %d, want %d", n, got, want)
		}
	}
	// Any two quorums must intersect, so that every quorum includes a tablet that has revoked.
	for n := 1; n < 20; n++ {
		if 2*Quorum(n) <= n {
			t.Errorf("two quorums of %d tablets need not intersect", n)
		}
	}
}

func TestFencedAt(t *testing.T) {
	base := time.Unix(1000, 0)
	revoked := func(at, bound time.Duration) Revocation { return Revocation{At: base.Add(at), GrantRemaining: &bound} }
	unreported := Revocation{At: base}
	for name, test := range map[string]struct {
		tablets   int
		leaseGone bool
		revoked   map[string]Revocation
		ok        bool
		at        time.Duration
		missing   []string
	}{
		"lease still held": {3, false,
			map[string]Revocation{"b": revoked(0, 0), "c": revoked(0, 0)}, false, 0, nil},
		"single tablet":     {1, true, nil, false, 0, nil},
		"two, none revoked": {2, true, nil, false, 0, []string{"b"}},
		"two, the other revoked": {2, true, map[string]Revocation{"b": revoked(0, time.Second)}, true,
			time.Second, nil},
		"three, one revoked": {3, true, map[string]Revocation{"b": revoked(0, 0)}, false, 0,
			[]string{"c"}},
		"three, both revoked": {3, true, map[string]Revocation{
			"b": revoked(time.Second, time.Second), "c": revoked(0, 0),
		}, true, 2 * time.Second, nil},
		"three, one omits its remaining grant": {3, true, map[string]Revocation{"b": revoked(0, 0), "c": unreported},
			false, 0, []string{"c"}},
		"four, one unreachable": {4, true, map[string]Revocation{"b": revoked(0, 0), "c": revoked(0, 0)},
			true, 0, nil},
		"five, two unreachable": {5, true, map[string]Revocation{"b": revoked(0, 0), "c": revoked(0, 0)},
			false, 0, []string{"d", "e"}},
	} {
		e := Termination{
			Primary: "a", Tablets: []string{"a", "b", "c", "d", "e"}[:test.tablets], Revocations: test.revoked,
		}
		if test.leaseGone {
			e.LeaseGoneAt = base
		}
		at, missing, ok := e.FencedAt()
		if ok != test.ok || ok && !at.Equal(base.Add(test.at)) || !slices.Equal(missing, test.missing) {
			t.Errorf("%s: at %v, missing %v, ok %v", name, at, missing, ok)
		}
	}
	revokedLease := Termination{
		Primary: "a", Tablets: []string{"a", "b"}, LeaseGoneAt: base, LeaseValidUntil: base.Add(3 * time.Second),
		Revocations: map[string]Revocation{"b": revoked(0, 2*time.Second)},
	}
	if at, _, ok := revokedLease.FencedAt(); !ok || !at.Equal(revokedLease.LeaseValidUntil) {
		t.Errorf("FencedAt with a revoked lease = %v, %v", at, ok)
	}
}
