package packed

import (
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// AppendQuoted appends a literal for a string in the given character set. The session must use
// utf8mb4 and an empty sql_mode.
func AppendQuoted(dst, s []byte, charset string) []byte {
	switch charset {
	case "utf8mb4", "utf8mb3": // utf8mb3 is a subset, and its name varies between releases
		if utf8.Valid(s) {
			return value.AppendString(dst, s, false)
		}
		charset = "utf8mb4"
	case "latin1", "ascii":
		if isASCII(s) {
			return value.AppendString(dst, s, false)
		}
	case "ucs2", "utf16", "utf16le", "utf32": // not ASCII-compatible, so use hex
		return value.AppendBytes(append(append(append(dst, '_'), charset...), ' '), s)
	}
	return value.AppendString(append(append(dst, '_'), value.Word(charset)...), s, false)
}

func isASCII(s []byte) bool {
	for _, b := range s {
		if b >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// appendInComment appends a string literal that is safe inside an executable comment. It uses
// quotes if isCommentSafe allows that, and hexadecimal otherwise.
func appendInComment(dst, s []byte, charset string) []byte {
	if isCommentSafe(s) {
		return append(append(append(dst, '\''), s...), '\'')
	}
	return value.AppendBytes(append(append(append(dst, '_'), charset...), ' '), s)
}

// isCommentSafe reports whether s is printable ASCII that needs no escaping and cannot terminate a
// comment.
func isCommentSafe(s []byte) bool {
	for _, b := range s {
		printable := ' ' <= b && b <= '~'
		needsEscape := b == '\'' || b == '\\'
		if !printable || needsEscape || b == '*' {
			return false
		}
	}
	return true
}
