package value

import "strings"

// Like implements case-insensitive SQL LIKE, with the wildcards % and _ and backslash as the
// escape character.
func Like(s, pattern string) bool {
	return likeRunes([]rune(strings.ToLower(s)), []rune(strings.ToLower(pattern)))
}

func likeRunes(s, p []rune) bool {
	// Greedy matching with a single backtracking point is linear in practice and never exponential.
	si, pi := 0, 0
	star, mark := -1, 0 // the last % in p, and where in s the text after it is being tried
	for si < len(s) {
		switch {
		case pi < len(p) && p[pi] == '%':
			star, mark = pi, si
			pi++
		case pi+1 < len(p) && p[pi] == '\\' && p[pi+1] == s[si]:
			pi += 2
			si++
		case pi < len(p) && matchesOne(p[pi], s[si]):
			pi++
			si++
		case star >= 0: // let the % match one more character
			mark++
			si, pi = mark, star+1
		default:
			return false
		}
	}
	for pi < len(p) && p[pi] == '%' {
		pi++
	}
	return pi == len(p)
}

// matchesOne reports whether an unescaped character of a pattern matches c.
func matchesOne(pattern, c rune) bool { return pattern == '_' || pattern == c && pattern != '\\' }
