package prose

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestTexts(t *testing.T) {
	tail := &Tail{Limit: 18}
	fmt.Fprint(tail, "Connecting to the server\n")
	fmt.Fprint(tail, "Failed to connect\n")
	for i, tt := range [][2]string{
		{Count(0, "row"), "0 rows"},
		{Count(uint64(1), "process"), "1 process"},
		{Count(2, "process"), "2 processes"},
		{List(strings.Fields("a b c"), 2), "a, b, c"},
		{List(strings.Fields("a b c d"), 2), "a, b and 2 more"},
		{OneLine("a failed\nb failed\n"), "a failed; b failed"},
		{OneLine("two obstacles:\n\n  first.\n  second"), "two obstacles: first. second"},
		{Clip("abcdef", 6), "abcdef"},
		{Clip("abäef", 5), "ab..."},
		{ClipMiddle("back up: much output: no space", 21), "back up: ... no space"},
		{tail.String(), "Failed to connect"},
	} {
		if tt[0] != tt[1] {
			t.Errorf("case %d: got %q, want %q", i, tt[0], tt[1])
		}
	}
}

func FuzzClip(f *testing.F) {
	f.Add("ääääääää\xff", uint8(3))
	f.Fuzz(func(t *testing.T, text string, extra uint8) {
		n := 5 + int(extra)
		for _, got := range []string{Clip(text, n), ClipMiddle(text, n)} {
			if len(got) > n || !utf8.ValidString(got) {
				t.Errorf("%q in %d bytes: %q", text, n, got)
			}
		}
	})
}
