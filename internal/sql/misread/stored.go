package misread

// A server parses stored code again each time that it loads it. This file finds definitions in
// which it would then see other tokens than the gateway has checked.

import (
	"bytes"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// mayJoinTokens reports whether tokens could merge when a server removes the marks of executable
// comments from the text that it stores and logs. 1-/*!50000-*/ becomes the start of a comment.
func mayJoinTokens(sql []byte, mode parse.Mode) bool {
	if !bytes.Contains(sql, []byte("/*!")) && !bytes.Contains(sql, []byte("/*M!")) {
		return false
	}
	tokens := parse.Lexemes(sql, mode)
	var joined []byte
	previous := 0
	for _, x := range tokens {
		// White space in the middle of a gap may be inside a comment that the server removes whole.
		if gap := sql[previous:x.Start]; len(bytes.Trim(gap, " \t\r\n")) < len(gap) {
			joined = append(joined, ' ')
		} else if len(gap) > 0 && !hasMark(gap) {
			joined = append(joined, "/**/"...)
		}
		joined, previous = append(joined, sql[x.Start:x.End]...), x.End
	}
	return !slices.EqualFunc(tokens, parse.Lexemes(joined, mode), func(a, b parse.Lexeme) bool {
		return bytes.Equal(sql[a.Start:a.End], joined[b.Start:b.End])
	})
}

// hasMark reports whether the text between two tokens may start or end an executable comment.
func hasMark(gap []byte) bool {
	return bytes.ContainsRune(gap, '!') || !bytes.HasPrefix(gap, []byte("/*"))
}

// dependsOnSpace reports whether a character set with another Mode.Space would find other tokens.
// That matters for an event, because each ALTER EVENT gives its body the session's character set.
func dependsOnSpace(tokens parse.Cursor, sql []byte, mode parse.Mode) bool {
	hasSpace := func(text []byte) bool { return slices.Contains(text, 0xa0) || slices.Contains(text, 0xff) }
	previous := 0
	for _, x := range tokens {
		text := sql[x.Start:x.End]
		isQuoted := x.Kind == parse.LexString || bytes.ContainsAny(text, "`\"'")
		followsSpace := mode.Space != 0 && hasSpace(sql[previous:x.Start])
		if !isQuoted && hasSpace(text) || followsSpace {
			return true
		}
		previous = x.End
	}
	return false
}
