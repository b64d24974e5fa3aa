package move

import "strings"

// Mentions reports whether text contains a table or database name as a whole word. It also matches
// in strings and comments. Use it only for text that has no syntax tree, such as dynamic SQL or a
// truncated line of the process list, and only where a false match is safe.
func Mentions(text, name string) bool {
	if name == "" {
		return false
	}
	text, name = strings.ToLower(text), strings.ToLower(name)
	for from := 0; ; {
		i := strings.Index(text[from:], name)
		if i < 0 {
			return false
		}
		start := from + i
		if !endsInWord(text[:start]) && !beginsWithWord(text[start+len(name):]) {
			return true
		}
		from = start + 1
	}
}

func endsInWord(s string) bool     { return s != "" && inWord(s[len(s)-1]) }
func beginsWithWord(s string) bool { return s != "" && inWord(s[0]) }

// inWord reports whether a byte of lower-case text can be part of an unquoted name.
func inWord(b byte) bool {
	return b >= 0x80 || strings.IndexByte("abcdefghijklmnopqrstuvwxyz0123456789_$", b) >= 0
}

// IsSequenceFunction reports whether a function, in upper case, takes a sequence as its argument.
func IsSequenceFunction(name string) bool {
	return name == "NEXTVAL" || name == "LASTVAL" || name == "SETVAL"
}
