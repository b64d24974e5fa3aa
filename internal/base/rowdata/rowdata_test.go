package rowdata

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
)

func sealer(passwords ...string) Sealer {
	return Sealer{Passwords: func() []string { return passwords }}
}

func TestReaders(t *testing.T) {
	first := Errorf("row (%s): %w", Of("ann"), io.EOF)
	second := Errorf("row (%s): %w", Valuef("%q", "bob"), io.EOF)
	err := fmt.Errorf("copy: %w", errors.Join(first, Errorf("%s", Sprintf("then %s", Message(second)))))
	const hidden = "copy: row (<hidden>): EOF\nthen row (<hidden>): EOF"
	const shown = "copy: row (ann): EOF\nthen row (\"bob\"): EOF"
	sealed := sealer("old").Seal(err)
	for name, c := range map[string]struct{ got, want string }{
		"default":           {err.Error(), hidden},
		"revealed":          {Reveal(err), shown},
		"opened":            {sealer("old").Open(sealed), shown},
		"in a rotation":     {sealer("new", "old").Open(sealed), shown},
		"after a rotation":  {sealer("new").Open(sealed), hidden},
		"stripped":          {Strip(sealed), hidden},
		"without a key":     {Sealer{}.Seal(err), hidden},
		"empty password":    {sealer("").Seal(err), hidden},
		"cut off":           {sealer("old").Open(sealed[:40]), "copy: row (<hidden>"},
		"statement":         {Statement("INSERT INTO t VALUES (1, 'a')", 60).String(), "INSERT INTO t VALUES <hidden>"},
		"sealed again":      {sealer("old").Seal(err), sealed},
		"other format verb": {fmt.Sprintf("%q %v %+v", Of("a"), Of("a"), Of("a")), `"<hidden>" <hidden> <hidden>`},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %q, want %q", name, c.got, c.want)
		}
	}
	if strings.Contains(sealed, `"bob"`) || !errors.Is(err, io.EOF) {
		t.Errorf("sealed as %q; errors.Is gives %t", sealed, errors.Is(err, io.EOF))
	}
}

func TestData(t *testing.T) {
	s := sealer("a")
	sealed, _ := s.SealData([]byte("key"))
	if data, ok := s.OpenData(sealed); !ok || string(data) != "key" {
		t.Errorf("got %q, %t", data, ok)
	}
	if _, ok := sealer("b").OpenData(sealed); ok {
		t.Error("another password opens the data")
	}
	if data, ok := s.OpenData([]byte("{}")); !ok || string(data) != "{}" {
		t.Errorf("plain data became %q, %t", data, ok)
	}
	// Viewers can read sealed data, and must not get it opened as a part of an error.
	if got := s.Open("<" + string(sealed) + ">"); got != Hidden {
		t.Errorf("data was opened as a value: %q", got)
	}
}

func FuzzOpen(f *testing.F) {
	s := sealer("a")
	f.Add("x " + s.Style("value") + " <sealed:AA")
	f.Fuzz(func(t *testing.T, text string) {
		s.Open(text)
		s.OpenData([]byte(dataPrefix + text))
		if stripped := Strip(text); strings.Contains(stripped, valuePrefix) {
			t.Errorf("%q is left of %q", stripped, text)
		}
	})
}
