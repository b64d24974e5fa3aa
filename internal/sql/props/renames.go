package props

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file finds the renames in stored code, which no gateway sees when they run. They can give a
// migration's copy a name that older snapshots may read. See docs/design/schema-changes.md.

// RenameFeature is Effects.Unavailable for a rename that could take a copy out of its database.
const RenameFeature = "a rename of tables that involves another database"

// MayRenameTables reports whether stored code has dynamic SQL, or a statement that can give the
// rows of a table another name. It does not follow calls.
func MayRenameTables(code parse.Cursor) bool {
	for i := range code {
		if code[i].Word == "EXECUTE" || renameAt(code[i:]) != nil {
			return true
		}
	}
	return false
}

// renameAt returns the statement at the start of code if it can rename a table, and otherwise nil.
func renameAt(code parse.Cursor) parse.Cursor {
	isRename := code.Starts("RENAME", "TABLE") || code.Starts("RENAME", "TABLES")
	if !isRename && !code.Is("ALTER") {
		return nil
	}
	end := 0
	for ; end < len(code) && code[end].Word != ";"; end++ {
		switch next := code.At(end + 1).Word; code[end].Word {
		case "RENAME":
			isRename = isRename || !slices.Contains([]string{"COLUMN", "INDEX", "KEY"}, next)
		case "EXCHANGE", "CONVERT":
			isRename = isRename || next == "PARTITION" || next == "TABLE"
		}
	}
	if statement := code[:end]; isRename && (statement.Has("TABLE") || statement.Has("TABLES")) {
		return statement
	}
	return nil
}

// renamesElsewhere reports whether code starts with a rename that names a database other than db,
// which may be nil.
func renamesElsewhere(db *catalog.Database, code parse.Cursor) bool {
	isOwn := func(name string) bool {
		own := cmp.Or(db.DBName, db.Name)
		matchesFolded := db.FoldNames && strings.EqualFold(name, own)
		return name == own || name == db.Name || matchesFolded
	}
	statement := renameAt(code)
	for i, x := range statement {
		isQualifier := x.Name != "" && statement.At(i+1).Word == "."
		if isQualifier && (db == nil || !isOwn(x.Name)) {
			return true
		}
	}
	return false
}
