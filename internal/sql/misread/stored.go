package misread

// A server parses stored code again each time that it loads it. This file finds definitions in
// which it would then see other tokens than the gateway has checked.

import (
	"bytes"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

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
