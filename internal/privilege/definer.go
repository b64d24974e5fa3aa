package privilege

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Definer is the account in the DEFINER clause of a CREATE or ALTER statement.
type Definer struct {
	User       string
	start, end int
}

// maxHeader is the length of a statement's start in which FindDefiner searches.
const maxHeader = 16 << 10

// FindDefiner returns the account that a statement names as definer. It returns false if there is
// no such clause, or if it says CURRENT_USER.
func FindDefiner(sql []byte, mode parse.Mode) (Definer, bool) {
	t := parse.Lexemes(sql[:min(len(sql), maxHeader)], mode)
	if len(t) == 0 || t[0].Word != "CREATE" && t[0].Word != "ALTER" {
		return Definer{}, false
	}
	before := []string{"OR", "REPLACE", "ALGORITHM", "=", "UNDEFINED", "MERGE", "TEMPTABLE"}
	for t = t[1:]; len(t) > 0 && slices.Contains(before, t[0].Word); {
		t = t[1:]
	}
	if len(t) < 4 || t[0].Word != "DEFINER" || t[1].Word != "=" || t[2].Word == "CURRENT_USER" {
		return Definer{}, false
	}
	d := Definer{User: cmp.Or(t[2].Name, t[2].Value), start: int(t[2].Start), end: int(t[2].End)}
	if bytes.HasPrefix(t[3].Text(sql), []byte("@")) {
		d.end = int(t[3].End)
	}
	return d, true
}

// Replace returns a copy of the statement with another account, given as SQL.
func (d Definer) Replace(sql []byte, account string) []byte {
	return slices.Concat(sql[:d.start], []byte(account+" "), sql[d.end:])
}
