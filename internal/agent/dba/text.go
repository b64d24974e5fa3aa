package dba

import "strings"

// maxStatementLength is how much of a statement error messages show.
const maxStatementLength = 60

// abbreviate shortens a statement for error messages. It drops everything from IDENTIFIED or
// PASSWORD onward to hide passwords.
func abbreviate(statement string) string {
	s := strings.Join(strings.Fields(statement), " ")
	upper := strings.ToUpper(s)
	for _, w := range [...]string{"IDENTIFIED", "PASSWORD"} {
		if i := strings.Index(upper, w); i >= 0 && i < len(s) {
			s, upper = s[:i]+"...", upper[:i]
		}
	}
	if len(s) > maxStatementLength {
		s = s[:maxStatementLength] + "..."
	}
	return s
}
