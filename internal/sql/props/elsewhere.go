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
	// Name is that of a table or view that may be read, in lower case. It is "" for any other use.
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
	if f.crossings > 0 && db.Table(name) != nil && !isTarget(code, i) {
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

// isTarget reports whether the name at i is that of a table which is written, and not read from a
// snapshot.
func isTarget(code parse.Cursor, i int) bool {
	return follows(code, i, "INTO") || follows(code, i, "UPDATE")
}

// qualifierAt returns the qualifier of the name at i, or "".
func qualifierAt(code parse.Cursor, i int) string {
	if code[i].Name == "" || code.At(i-1).Word != "." {
		return ""
	}
	return code.At(i - 2).Name
}

// CalledDatabases returns the qualifiers of the routines that code calls.
func CalledDatabases(code parse.Cursor) (databases []string) {
	for i := range code {
		if qualifier := qualifierAt(code, i); qualifier != "" && isRoutineCall(code, i) {
			databases = append(databases, qualifier)
		}
	}
	return databases
}

func isRoutineCall(code parse.Cursor, i int) bool {
	return follows(code, i, "CALL") || code.At(i+1).Word == "(" && !isTarget(code, i)
}

// addQualified is like addName if the name has a qualifier that can be a database other than own.
func (f *finder) addQualified(own *catalog.Database, code parse.Cursor, i int, write bool) {
	qualifier := qualifierAt(code, i)
	isForeign := qualifier != "" && own != nil && !isCalled(own, qualifier)
	if !isForeign || f.env.KeyspaceOf == nil {
		return
	}
	other := f.env.databaseBeside(own, qualifier)
	if other == nil {
		f.noteElsewhere(qualifier, "")
		return
	}
	f.noteElsewhere(other.Name, "")
	if isRoutineCall(code, i) || f.isForTables {
		f.crossings++
		f.addName(other, code, i, write)
		f.crossings--
		return
	}
	// A tenant can name any table, and need not even mean one. The code behind that table must
	// therefore cause no refusal, so a second finder keeps most of its effects apart.
	tables := finder{mode: f.mode, env: f.env, elsewhere: f.elsewhere, crossings: 1, isForTables: true}
	tables.addName(other, code, i, write)
	isTable := isTarget(code, i) || follows(code, i, "FROM") || follows(code, i, "JOIN")
	if isTable || !mayBeAlias(code, qualifier) {
		f.writes = f.writes || tables.writes
		f.indirect = append(f.indirect, tables.indirect...)
		f.effects.Variables = append(f.effects.Variables, tables.effects.Variables...)
		f.effects.Assigned = append(f.effects.Assigned, tables.effects.Assigned...)
		f.effects.InsertID = f.effects.InsertID || tables.effects.InsertID
	}
}

// mayBeAlias reports whether a qualifier can stand for a row or a table in the code.
func mayBeAlias(code parse.Cursor, qualifier string) bool {
	for i, x := range code {
		if x.Name == qualifier && code.At(i+1).Word != "." {
			return true
		}
	}
	return strings.EqualFold(qualifier, "NEW") || strings.EqualFold(qualifier, "OLD")
}

func (f *finder) noteElsewhere(database, name string) {
	if f.elsewhere == nil {
		f.elsewhere = map[CodeName]bool{}
	}
	// A plan outlives the text of a compound statement.
	f.elsewhere[CodeName{strings.Clone(database), strings.Clone(strings.ToLower(name))}] = true
}

// databaseBeside returns the database that has a name on the servers of own, or nil.
func (e Env) databaseBeside(own *catalog.Database, name string) *catalog.Database {
	keyspace := e.KeyspaceOf(own.Name)
	// Only the database that is named after its keyspace can have another name on the servers.
	for _, candidate := range []string{keyspace, name, strings.ToLower(name)} {
		if db := e.Catalog.Database(candidate); isCalled(db, name) && e.KeyspaceOf(candidate) == keyspace {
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
