package session

import "strings"

// matchLike implements case-insensitive SQL LIKE, with the wildcards % and _ and backslash as the
// escape character.
func matchLike(s, pattern string) bool {
	return matchLikeRunes([]rune(strings.ToLower(s)), []rune(strings.ToLower(pattern)))
}

func matchLikeRunes(s, p []rune) bool {
	// Greedy matching with a single backtracking point is linear in practice and never exponential.
	si, pi, star, mark := 0, 0, -1, 0
	for si < len(s) {
		switch {
		case pi < len(p) && p[pi] == '%':
			star, mark = pi, si
			pi++
		case pi+1 < len(p) && p[pi] == '\\' && p[pi+1] == s[si]:
			pi += 2
			si++
		case pi < len(p) && (p[pi] == '_' || p[pi] == s[si] && p[pi] != '\\'):
			pi++
			si++
		case star >= 0:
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
