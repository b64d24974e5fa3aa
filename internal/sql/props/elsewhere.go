package props

import (
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file follows views and stored code into the other databases of their server.

// CodeName is a name that a view or stored code uses in another database.
type CodeName struct {
	// Database is the qualifier as written if the catalog lacks it. It may then be only an alias.
	Database string
	// Name is in lower case.
	Name string
}

// routineIn is a routine with its database.
type routineIn struct {
	database *catalog.Database
	routine  *catalog.Routine
}

// addName follows the name at i as an object of db, which may be nil.
func (f *finder) addName(db *catalog.Database, code parse.Cursor, i int, write bool) {
	name := code[i].Name
	if f.crossings > 0 && db.Table(name) != nil {
		f.noteElsewhere(db.Name, name)
	}
	// Any name may be a table. A column of the same name only adds unused effects.
	f.addTable(db, db.Table(name), write)
	if code.At(i+1).Word == "(" {
		f.addRoutine(db, db.Function(name))
	}
	if follows(code, i, "CALL") {
		f.addRoutine(db, db.Procedure(name))
	}
}

// addQualified is like addName if the name has a qualifier that can be a database other than own.
func (f *finder) addQualified(own *catalog.Database, code parse.Cursor, i int, write bool) {
	qualifier := code.At(i - 2).Name
	isQualified := code.At(i-1).Word == "." && qualifier != ""
	if !isQualified || f.catalog == nil || isCalled(own, qualifier) {
		return
	}
	other := f.databaseCalled(qualifier)
	if other == nil {
		f.noteElsewhere(qualifier, "")
		return
	}
	f.noteElsewhere(other.Name, code[i].Name)
	f.crossings++
	f.addName(other, code, i, write)
	f.crossings--
}

func (f *finder) noteElsewhere(database, name string) {
	if f.elsewhere == nil {
		f.elsewhere = map[CodeName]bool{}
	}
	// A plan outlives the text of a compound statement.
	f.elsewhere[CodeName{strings.Clone(database), strings.Clone(strings.ToLower(name))}] = true
}

// databaseCalled returns the database that has a name on the servers, or nil.
func (f *finder) databaseCalled(name string) *catalog.Database {
	if db := f.catalog.Database(name); isCalled(db, name) {
		return db
	}
	if f.elsewhere[CodeName{Database: name}] { // the search below has failed before
		return nil
	}
	for db := range f.catalog.All() {
		if isCalled(db, name) {
			return db
		}
	}
	return nil
}

// isCalled reports whether the servers know db, which may be nil, by the name.
func isCalled(db *catalog.Database, name string) bool {
	if db == nil {
		return false
	}
	own := cmp.Or(db.DBName, db.Name)
	return name == own || db.FoldNames && strings.EqualFold(name, own)
}
