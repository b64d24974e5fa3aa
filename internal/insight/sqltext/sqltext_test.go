package sqltext

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestDisplay(t *testing.T) {
	for _, c := range []struct {
		text     string
		literals bool
		want     string
	}{
		{"SELECT 'secret'", true, "SELECT 'secret'"},
		{"SELECT 'secret' /* secret */", false, "SELECT ?"},
		{"SELECT a, 'cut secr", false, "SELECT a, ..."},
		{`SELECT 'a\', ' secret ', 'b\'`, false, "SELECT ..."},
		{"SET PASSWORD = 'secret'", true, "SET PASSWORD = ?"},
	} {
		if got := Display(c.text, c.literals); got != c.want {
			t.Errorf("Display(%q, %v) = %q, want %q", c.text, c.literals, got, c.want)
		}
	}
}

// FuzzDisplay cuts a statement anywhere, as a session with NO_BACKSLASH_ESCAPES would write it.
func FuzzDisplay(f *testing.F) {
	f.Add(`a\`, uint(40))
	f.Add("\xff`'/*", uint(27))
	f.Fuzz(func(t *testing.T, first string, length uint) {
		text := "SELECT '" + strings.ReplaceAll(first, "'", "''") + "', ' secret ', 'b'"
		got := Display(text[:min(length, uint(len(text)))], false)
		if strings.Contains(got, "secret") || !utf8.ValidString(got) {
			t.Errorf("%q is shown as %q", text, got)
		}
	})
}
