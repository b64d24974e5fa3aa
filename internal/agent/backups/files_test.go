package backups

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestKeyOfFileName(t *testing.T) {
	for file, table := range map[string]string{
		"plain_1": "plain_1", "m@002d@0p": "m-é", "@0pabc": "éabc", "@4e2d@0040": "中@", "con@@@": "con",
	} {
		if got, want := keyOfFileName(file), (fileTable{name: table}).key()[1]; got != want {
			t.Errorf("%s: got %q, want %q", file, got, want)
		}
	}
}

func TestKeysToCopy(t *testing.T) {
	plain, locked, busy := fileTable{"d", "a", "CSV"}, fileTable{"d", "é", "CSV"}, fileTable{"d", "ü", "CSV"}
	keys := keysToCopy([]fileTable{plain, locked, busy}, []fileTable{plain, locked})
	if len(keys) != 1 || !keys[plain.key()] {
		t.Errorf("got %v; the files of a table that is not locked must stay out", keys)
	}
}

func FuzzKeyOfFileName(f *testing.F) {
	f.Add("a-é@")
	f.Fuzz(func(t *testing.T, name string) {
		keyOfFileName(name)
		if !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return r > 0xffff }) {
			return
		}
		var file strings.Builder
		for _, r := range name {
			fmt.Fprintf(&file, "@%04x", r)
		}
		if got, want := keyOfFileName(file.String()), (fileTable{name: name}).key()[1]; got != want {
			t.Errorf("%s: got %q, want %q", &file, got, want)
		}
	})
}
