package move

import "strings"

// Mentions reports whether a statement contains a table or database name as a whole word.
func Mentions(text, name string) bool {
	text, name = strings.ToLower(text), strings.ToLower(name)
	for rest := text; ; {
		i := strings.Index(rest, name)
		if i < 0 {
			return false
		}
		before, after := rest[:i], rest[i+len(name):]
		if !endsInWord(before) && !beginsWithWord(after) {
			return true
		}
		rest = after
	}
}

func endsInWord(s string) bool     { return s != "" && inWord(s[len(s)-1]) }
func beginsWithWord(s string) bool { return s != "" && inWord(s[0]) }

// inWord reports whether a byte of lower-case text can be part of an unquoted name.
func inWord(b byte) bool {
	return b >= 0x80 || strings.IndexByte("abcdefghijklmnopqrstuvwxyz0123456789_$", b) >= 0
}
