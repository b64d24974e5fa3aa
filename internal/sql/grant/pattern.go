package grant

import (
	"cmp"
	"strings"
	"unicode/utf8"
)

// OnDatabase returns the object that GRANT ... ON `text`.* names. A backslash escapes %, _ and
// itself.
//
// Only text with the wildcard % is a pattern, in which _ matches any character. A server also takes
// the _ of `my_shop` for a wildcard, which opens the databases of others without being meant to.
func OnDatabase(text string) Object {
	var name strings.Builder
	for rest := text; rest != ""; {
		r, isWildcard, next := nextSymbol(rest)
		if isWildcard && r == '%' {
			return Object{Database: text, Pattern: true}
		}
		name.WriteRune(r)
		rest = next
	}
	return Object{Database: name.String()}
}

// nextSymbol splits the first character or wildcard off a pattern that is not empty.
func nextSymbol(pattern string) (r rune, isWildcard bool, rest string) {
	if len(pattern) > 1 && pattern[0] == '\\' && strings.IndexByte(`%_\`, pattern[1]) >= 0 {
		return rune(pattern[1]), false, pattern[2:]
	}
	r, size := utf8.DecodeRuneInString(pattern)
	return r, r == '%' || r == '_', pattern[size:]
}

// matches reports whether a name matches a pattern. It does not allocate.
func matches(pattern, name string) bool {
	// After a mismatch, the last % takes one more character. Earlier ones never need to.
	var afterPercent, unclaimed string
	hasPercent := false
	for pattern != "" || name != "" {
		if pattern != "" {
			r, isWildcard, rest := nextSymbol(pattern)
			if isWildcard && r == '%' {
				hasPercent = true
				pattern = rest
				afterPercent = rest
				unclaimed = name
				continue
			}
			first, size := utf8.DecodeRuneInString(name)
			if size > 0 && (isWildcard || r == first) {
				pattern = rest
				name = name[size:]
				continue
			}
		}
		if !hasPercent || unclaimed == "" {
			return false
		}
		_, size := utf8.DecodeRuneInString(unclaimed)
		unclaimed = unclaimed[size:]
		pattern = afterPercent
		name = unclaimed
	}
	return true
}

// literalPrefix returns the number of characters before the first wildcard, and the rest.
func literalPrefix(pattern string) (length int, rest string) {
	for pattern != "" {
		_, isWildcard, next := nextSymbol(pattern)
		if isWildcard {
			break
		}
		length++
		pattern = next
	}
	return length, pattern
}

// isMoreSpecific reports whether pattern a takes precedence over b, which may be empty. Servers
// prefer the later first wildcard. The other criteria only make the choice repeatable.
func isMoreSpecific(a, b string) bool {
	prefixA, _ := literalPrefix(a)
	prefixB, _ := literalPrefix(b)
	return cmp.Or(cmp.Compare(prefixA, prefixB), cmp.Compare(len(a), len(b)), cmp.Compare(a, b)) > 0
}

// includes reports whether pattern outer is certain to match every name that inner matches.
func includes(outer, inner string) bool {
	start, isOpenEnded := strings.CutSuffix(outer, "%")
	// A backslash at the end of start would mean something else in inner.
	sharesStart := !strings.HasSuffix(start, `\`) && strings.HasPrefix(inner, start)
	return outer == inner || isOpenEnded && sharesStart
}
