package flavor

import (
	"regexp"
	"strconv"
	"strings"
	"unicode"
)

// InnoDBTableIDs returns a query for InnoDB's name and ID of each table, in the order of the IDs.
// A table has a row for each partition, and SplitInnoDBName reads its name. The query needs the
// privilege PROCESS.
func (f *Flavor) InnoDBTableIDs() string {
	list := "INNODB_TABLES"
	if f.IsMariaDB() || !f.mysqlAtLeast(8, 0, 0) {
		list = "INNODB_SYS_TABLES"
	}
	return "SELECT SUBSTRING_INDEX(NAME, '#', 1), TABLE_ID FROM information_schema." + list + " ORDER BY TABLE_ID"
}

// fileNameEscape matches the suffix of a name that Windows reserves, and the two forms of an
// encoded character. See "Mapping of Identifiers to File Names" in the MySQL manual.
var fileNameEscape = regexp.MustCompile(`@@@$|@[0-9a-f]{4}|@..`)

// SplitInnoDBName returns the outlines of the database and the table in one of InnoDB's names,
// which has the form DATABASE/TABLE in the encoding of file names. It returns only outlines because
// that encoding has its own codes for letters outside ASCII, and MySQL has no function for them.
func SplitInnoDBName(name string) (database, table string) {
	decode := func(escape string) string {
		if escape == "@@@" {
			return ""
		}
		if code, err := strconv.ParseUint(escape[1:], 16, 16); err == nil {
			return NameOutline(string(rune(code)))
		}
		return "?"
	}
	database, table, _ = strings.Cut(name, "/")
	return fileNameEscape.ReplaceAllStringFunc(database, decode), fileNameEscape.ReplaceAllStringFunc(table, decode)
}

// NameOutline returns a name with a question mark for each character outside ASCII.
func NameOutline(name string) string {
	return strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII {
			return '?'
		}
		return r
	}, name)
}
