package cli

import "testing"

func TestStatementEnd(t *testing.T) {
	for text, want := range map[string]string{
		"":                                 "",
		"SELECT 1":                         "",
		"SELECT 1 ;":                       "SELECT 1 ;",
		"SELECT 1; -- a":                   "SELECT 1;",
		"SELECT 1; SELECT 2":               "",
		"BEGIN; SELECT 2;":                 "BEGIN; SELECT 2;",
		"DELETE FROM t -- a;":              "",
		"SELECT 'a;":                       "",
		"SELECT 'a;\nb';":                  "SELECT 'a;\nb';",
		"CREATE PROCEDURE p() BEGIN DO 1;": "",
	} {
		if got := text[:statementEnd(text)]; got != want {
			t.Errorf("the complete part of %q is %q, want %q", text, got, want)
		}
	}
}
