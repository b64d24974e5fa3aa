package parse

import (
	"bytes"
	"slices"
	"strings"
)

// Comment is a comment between tokens, or the start of an executable comment whose code the mode
// runs.
type Comment struct {
	Span
	// IsExecutable is true for /*!, and in MariaDB's mode for /*M!, with or without a version.
	IsExecutable bool
}

// Comments returns the comments that precede the first invalid token. Those between adjacent
// strings belong to a token, and are left out.
func Comments(src []byte, mode Mode) (out []Comment) {
	l := lexer{src: src, mode: mode}
	for {
		i := l.pos
		t, ok := l.next()
		for i < int(t.start) {
			end, what := comment(src, i, &mode)
			switch {
			case src[i] == '*': // the end of an executable comment
				end = i + len("*/")
			case what == commentNone:
				end = i + 1
			default:
				out = append(out, Comment{Span{i, end}, what == commentCode || what == commentIgnore})
			}
			i = end
		}
		if !ok || t.kind == kindEOF {
			return out
		}
	}
}

// IsUnambiguous reports whether src consists of valid tokens, and all versions of the mode's flavor
// find the same ones. Comparing the tokens of some versions could not show that: a comment that one
// version executes can open a string or another comment, and so hide any code from it.
func IsUnambiguous(src []byte, mode Mode) bool {
	mode.Version = AnyVersion
	l := lexer{src: src, mode: mode}
	for {
		t, ok := l.next()
		// Only later versions of MySQL have dollar quotes. Under the sql_mode MSSQL, MariaDB reads
		// a bracket as a quote.
		if !ok || t.kind == kindDollar || t.word == "[" {
			return false
		}
		if t.kind == kindEOF {
			return !slices.ContainsFunc(Comments(src, mode), func(c Comment) bool { return c.IsExecutable })
		}
	}
}

// PossibleWords returns the words that any version of either flavor can find in src, which may have
// executable comments. ok is false if the versions could disagree on where a comment or a
// string ends.
func PossibleWords(src []byte) (words []string, ok bool) {
	add := func(text []byte, mode Mode) {
		for _, x := range Lexemes(text, mode) {
			words = append(words, x.Word)
		}
	}
	for _, isMariaDB := range []bool{false, true} {
		skipsAll := Mode{MariaDB: isMariaDB, Version: 1}
		if !Tokenizes(src, skipsAll) {
			return nil, false
		}
		add(src, skipsAll)
		for _, c := range Comments(src, skipsAll) {
			if !c.IsExecutable {
				continue
			}
			runsAll := Mode{MariaDB: isMariaDB, Version: AnyVersion}
			start, what := comment(src, c.Start, &runsAll)
			if what == commentIgnore { // no server of this flavor executes it
				continue
			}
			if start == c.End { // it has no version, and servers print no such comment
				return nil, false
			}
			code := src[start : c.End-len("*/")]
			endsEarly := bytes.Contains(code, []byte("*/"))
			if endsEarly || !IsUnambiguous(code, runsAll) || len(Comments(code, runsAll)) > 0 {
				return nil, false
			}
			add(code, runsAll)
		}
	}
	mayBeDollarQuote := func(word string) bool { return strings.HasPrefix(word, "$") }
	return words, !slices.ContainsFunc(words, mayBeDollarQuote)
}
