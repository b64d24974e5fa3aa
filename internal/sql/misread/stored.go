package misread

// A server parses stored code again each time that it loads it. This file finds definitions in
// which it would then see other tokens than the gateway has checked.

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// mayJoinTokens reports whether tokens could merge when a server removes the marks of executable
// comments from the text that it stores and logs. 1-/*!50000-*/ becomes the start of a comment.
func mayJoinTokens(tokens parse.Cursor, sql []byte) bool {
	isSpace := func(c byte) bool { return strings.IndexByte(" \t\r\n", c) >= 0 }
	isInComment := false
	previous := 0
	for _, x := range tokens {
		gap := sql[previous:x.Start]
		opens := bytes.Contains(gap, []byte("/*!")) || bytes.Contains(gap, []byte("/*M!"))
		isInComment = isInComment || opens
		mayClose := isInComment && bytes.Contains(gap, []byte("*/"))
		startsApart := previous == 0 || len(gap) > 0 && isSpace(gap[0])
		switch {
		case startsApart || !opens && !mayClose:
		case !bytes.HasPrefix(gap, []byte("*/")) || sql[previous-1] == '-':
			return true
		case len(gap) > len("*/") && !isSpace(gap[len("*/")]):
			return true
		case len(gap) == len("*/") && !slices.Contains([]string{";", ",", ")"}, x.Word):
			return true
		}
		previous = x.End
	}
	return false
}

// dependsOnSpace reports whether a character set with another Mode.Space would find other tokens.
// That matters for an event, because each ALTER EVENT gives its body the session's character set.
func dependsOnSpace(tokens parse.Cursor, sql []byte, mode parse.Mode) bool {
	hasSpace := func(text []byte) bool { return slices.Contains(text, 0xa0) || slices.Contains(text, 0xff) }
	previous := 0
	for _, x := range tokens {
		text := sql[x.Start:x.End]
		isQuoted := x.Kind == parse.LexString || bytes.ContainsAny(text, "`\"'")
		if !isQuoted && hasSpace(text) || mode.Space != 0 && hasSpace(sql[previous:x.Start]) {
			return true
		}
		previous = x.End
	}
	return false
}
