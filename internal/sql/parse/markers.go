package parse

import (
	"bytes"
	"regexp"
)

// leadingHint matches an optimizer hint at the start of the gap between two tokens.
var leadingHint = regexp.MustCompile(`(?s)^\s*/\*\+.*?\*/`)

// WithoutCommentMarkers returns sql itself if it has no executable comment. Otherwise it returns a
// copy that has spaces in place of everything but the tokens and the optimizer hints. A span of
// the original may contain just one end of such a comment, and then cannot be a part of another
// statement. Each token keeps its offset, so the syntax tree stays valid.
func WithoutCommentMarkers(sql []byte, mode Mode) []byte {
	if !bytes.Contains(sql, []byte("/*!")) && !bytes.Contains(sql, []byte("/*M!")) {
		return sql
	}
	plain, gap := bytes.Repeat([]byte(" "), len(sql)), 0
	for _, token := range Lexemes(sql, mode) {
		copy(plain[gap:], leadingHint.Find(sql[gap:token.Start]))
		// Two dashes before a space would start a comment. A unary plus changes no value.
		if gap < token.Start && plain[gap] == ' ' && bytes.HasSuffix(plain[:gap], []byte("--")) {
			plain[gap] = '+'
		}
		copy(plain[token.Start:], token.Text(sql))
		gap = token.End
	}
	return plain
}
