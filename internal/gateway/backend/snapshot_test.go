package backend

import (
	"strings"
	"testing"
)

func TestGroupOf(t *testing.T) {
	pairs := [][2]string{{"a", "b"}, {"c", "b"}, {"c", "d"}, {"x", "y"}}
	for _, c := range []struct{ start, ineligible, want string }{
		{"a", "", "a b c d"},
		{"d y", "", "a b c d x y"},
		{"alone", "", "alone"},
		{"a", "c", "a b"},
		{"a", "a", ""},
	} {
		group := groupOf(strings.Fields(c.start), pairs, func(name string) bool { return name != c.ineligible })
		if got := strings.Join(group, " "); got != c.want {
			t.Errorf("from %q without %q: %q, want %q", c.start, c.ineligible, got, c.want)
		}
	}
}
