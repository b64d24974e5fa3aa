// Package value implements MySQL and MariaDB values: types, literals and quoting, exact arithmetic,
// ordering of numbers and times, floating-point formatting, character sets and collations.
//
// The package has no collation weights. Callers order strings bytewise or by weight strings
// obtained from the server.
package value

// AppendString appends s as a single-quoted string literal. With noBackslash (sql_mode
// NO_BACKSLASH_ESCAPES) it only doubles quotes; otherwise it also uses MySQL's backslash escapes.
// Bytes are not converted, so s must be valid in the connection's character set. Do not use it with
// character sets whose multibyte characters can contain a backslash or quote byte (sjis, gbk, big5,
// gb18030).
func AppendString[T string | []byte](dst []byte, s T, noBackslash bool) []byte {
	dst = append(dst, '\'')
	start := 0
	for i := 0; i < len(s); i++ {
		c := s[i]
		if noBackslash && c != '\'' {
			continue
		}
		var esc byte
		switch c {
		case '\'':
			esc = '\''
		case '\\':
			esc = '\\'
		case 0:
			esc = '0'
		case '\n':
			esc = 'n'
		case '\r':
			esc = 'r'
		case 0x1a:
			esc = 'Z'
		default:
			continue
		}
		dst = append(dst, s[start:i]...)
		if esc == '\'' {
			dst = append(dst, '\'', '\'')
		} else {
			dst = append(dst, '\\', esc)
		}
		start = i + 1
	}
	dst = append(dst, s[start:]...)
	return append(dst, '\'')
}

// AppendBytes appends b as a hexadecimal literal such as x'0a1b', which is valid in every sql_mode
// and character set.
func AppendBytes(dst []byte, b []byte) []byte {
	const digits = "0123456789abcdef"
	dst = append(dst, 'x', '\'')
	for _, c := range b {
		dst = append(dst, digits[c>>4], digits[c&15])
	}
	return append(dst, '\'')
}

// AppendBinary appends b as a compact binary literal, only slightly longer than b. The session must
// use utf8mb4 and an empty sql_mode.
func AppendBinary(dst, b []byte) []byte {
	const short = 32
	if len(b) <= short {
		return AppendBytes(dst, b)
	}
	return AppendString(append(dst, "_binary"...), b, false)
}

// AppendIdent appends name as an identifier in backticks.
func AppendIdent(dst []byte, name string) []byte {
	dst = append(dst, '`')
	for i := 0; i < len(name); i++ {
		if name[i] == '`' {
			dst = append(dst, '`')
		}
		dst = append(dst, name[i])
	}
	return append(dst, '`')
}

// String returns s as a string literal for sessions without NO_BACKSLASH_ESCAPES.
func String(s string) string { return string(AppendString(nil, s, false)) }

// Ident returns name as an identifier in backticks.
func Ident(name string) string { return string(AppendIdent(nil, name)) }

// Malformed stands for a server's text that must not become SQL. It names no character set,
// collation, type or function, so a statement that has it fails.
const Malformed = "pelorus_malformed"

// Word returns a server's text that will be SQL without quotes, such as the name of a collation or
// hexadecimal digits. It returns Malformed if that has other characters than a plain identifier.
func Word[T string | []byte](text T) string {
	for i := range len(text) {
		c := text[i]
		isLetter := c|0x20 >= 'a' && c|0x20 <= 'z'
		if !isLetter && !isDigit(c) && c != '_' {
			return Malformed
		}
	}
	return string(text)
}

// IsScalar reports whether a server's text has only the characters of a number, date or time. It
// can then be SQL without quotes or escapes.
func IsScalar(text []byte) bool {
	for i, c := range text {
		switch {
		case isDigit(c), c == '.', c == ':', c == ' ', c == '+':
		case c|0x20 == 'e' && i > 0:
		// Without the digit, it could start a comment, also with a minus sign before the text.
		case c == '-' && i+1 < len(text) && isDigit(text[i+1]):
		default:
			return false
		}
	}
	return true
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }
