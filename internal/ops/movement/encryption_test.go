package movement

import "testing"

// TestMatchesDefinition checks that a copy of a table may gain encryption but not lose it.
func TestMatchesDefinition(t *testing.T) {
	const encrypted, plain = " ENCRYPTION='Y'", " ENCRYPTION='N'"
	define := func(options string) string {
		return "CREATE TABLE `t` (\n  `a` int NOT NULL\n) ENGINE=InnoDB" + options
	}
	for _, c := range []struct {
		have, want string
		matches    bool
	}{
		{encrypted, "", true},
		{encrypted, plain, true},
		{"", plain, true},
		{plain, "", true},
		{" /*!80016 ENCRYPTION='N' */", "", true}, // in a general tablespace
		{"", encrypted, false},
		{plain, encrypted, false},
		{" COMMENT='a'" + encrypted, " COMMENT='b'", false},
	} {
		if got := matchesDefinition(define(c.have), define(c.want)); got != c.matches {
			t.Errorf("a target with %q and a source with %q: got %t", c.have, c.want, got)
		}
	}
}
