package parse

import (
	"bytes"
	"regexp"
	"slices"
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

// ResolveVersions returns sql as a server of the mode's version reads it: without the marks of the
// executable comments that it runs, and without those that it skips. Plain comments stay, and so do
// the comments that start within one of the spans keep. resolved is nil if there is nothing to
// remove. ok is false if the result would have other tokens than sql, as it would for 1--/*! */ 1.
func ResolveVersions(sql []byte, mode Mode, keep []Span) (resolved []byte, ok bool) {
	if !bytes.Contains(sql, []byte("/*!")) && !bytes.Contains(sql, []byte("/*M!")) {
		return nil, true
	}
	var edits Edits
	tokens, at := Lexemes(sql, mode), 0
	for _, token := range append(slices.Clip(tokens), Lexeme{Span: Span{len(sql), len(sql)}}) {
		// Between two tokens there are only white space, comments and the ends of executable ones.
		for at < token.Start {
			end, what := comment(sql, at, &mode)
			isEndMark := sql[at] == '*'
			if isEndMark {
				end = min(at+len("*/"), len(sql))
			}
			isKept := slices.ContainsFunc(keep, func(s Span) bool { return s.Start <= at && at < s.End })
			isMark := isEndMark || what == commentCode
			if isMark || what == commentIgnore && !isKept {
				edits.Replace(Span{at, end}, separator(sql, Span{at, end}))
			}
			at = max(end, at+1)
		}
		at = token.End
	}
	if edits.Empty() {
		return nil, true
	}
	resolved = edits.Apply(nil, sql)
	isSame := func(a, b Lexeme) bool { return bytes.Equal(a.Text(sql), b.Text(resolved)) }
	return resolved, Tokenizes(resolved, mode) && slices.EqualFunc(tokens, Lexemes(resolved, mode), isSame)
}

// separator returns what must replace a removed span of sql, so that its neighbors stay apart.
func separator(sql []byte, removed Span) string {
	isSpace := func(at int) bool { return at < 0 || at >= len(sql) || class[sql[at]] == classSpace }
	if isSpace(removed.Start-1) || isSpace(removed.End) {
		return ""
	}
	return " "
}
