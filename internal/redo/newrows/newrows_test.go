package newrows

import (
	"strings"
	"testing"
)

func TestDifference(t *testing.T) {
	for _, c := range []struct{ own, committed, want string }{
		{"a b c", "a b c", ""},
		{"a b c d e", "a c", "b d e"},
		{"b d", "a b c e", "d"},
		{"z y x", "", "z y x"},
	} {
		var d difference
		own, committed := strings.Fields(c.own), strings.Fields(c.committed)
		for i := range max(len(own), len(committed)) {
			if i < len(own) {
				d.addOwn(own[i])
			}
			if i < len(committed) {
				d.addCommitted(committed[i])
			}
		}
		if got := strings.Join(d.onlyOwn(), " "); got != c.want {
			t.Errorf("%q without %q: %q, want %q", c.own, c.committed, got, c.want)
		}
	}
}
