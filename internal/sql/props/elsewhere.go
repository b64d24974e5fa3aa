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
	// Database is the qualifier as written if the catalog lacks it.
	Database string
	// Name is that of a table or view that may be read, in lower case. It is "" for any other use.
	Name string
}

// Foreign describes what views and stored code use in other databases than their own.
type Foreign struct {
	Routines []RoutineOf
	// Tables has the base tables that they name together with a database.
	Tables []TableUse
	// WritesInert is true if they may write a table whose triggers gateways fire.
	WritesInert bool
	// Databases has every database that they name, whether or not it or the object there exists.
	Databases []DatabaseUse
}

// DatabaseUse is a database that the code of the database From names.
type DatabaseUse struct{ From, Database string }

// TableUse is a table that a server reaches from the code of the database From.
type TableUse struct{ From, Database, Name string }

// RoutineOf is a routine with the name of its database.
type RoutineOf struct {
	Database string
	Def      *catalog.Routine
	// From is as in TableUse. It is set only in Foreign.Routines.
	From string
}

// ForeignOf follows the views and stored code of a statement into other databases.
func (e Env) ForeignOf(s Statement) Foreign { return e.findCode(s, UsesOf(s.Tree, e.Mode)).foreign }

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
	if f.crossings > 0 && write && db.Table(name).HasGatewayTriggers() {
		f.foreign.WritesInert = f.foreign.WritesInert || f.views > 0 || !isOnlyRead(code, i)
	}
	isQualified := i >= 2 && code[i-1].Word == "." && isCalled(db, code[i-2].Name)
	if t := db.Table(name); f.crossings > 0 && isQualified && t != nil {
		if t.View == nil {
			f.foreign.Tables = append(f.foreign.Tables, TableUse{f.origin, db.Name, t.Name})
		}
	}
	// Any name may be a table. A column of the same name only adds unused effects.
	f.addTable(db, db.Table(name), write)
	// A temporary table can copy a default, which any later statement of the session then uses.
	if t := db.Table(name); DefaultUsesSequence(t, f.mode) && precededInStatement(code, i, "TEMPORARY") {
		f.addDefaults(db, t)
	}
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

// isOnlyRead reports whether the table at i is known to be no target of its statement.
func isOnlyRead(code parse.Cursor, i int) bool {
	isSource := follows(code, i, "FROM") || follows(code, i, "JOIN")
	return isSource && !precededInStatement(code, i, "UPDATE") && !precededInStatement(code, i, "DELETE")
}

// addQualified follows the objects that code names in other databases than own. What it finds can
// show in a refusal, so the gateway lets a user name only the databases that the user can see.
func (f *finder) addQualified(own *catalog.Database, code parse.Cursor, write bool) {
	if own == nil || f.env.KeyspaceOf == nil {
		return
	}
	for _, i := range qualifiedObjects(code, f.mode) {
		qualifier := code[i-2].Name
		if isCalled(own, qualifier) {
			continue
		}
		other := f.env.databaseBeside(own, qualifier)
		if other == nil {
			f.noteElsewhere(qualifier, "")
			f.noteDatabaseUse(own, qualifier)
			continue
		}
		f.noteElsewhere(other.Name, "")
		f.noteDatabaseUse(own, other.Name)
		if f.crossings == 0 {
			f.origin = own.Name
		}
		f.crossings++
		f.addName(other, code, i, write)
		f.crossings--
	}
}

func (f *finder) noteDatabaseUse(own *catalog.Database, database string) {
	// The planner places the names in the client's own statement.
	if isInCode := f.depth+f.views > 0; !isInCode {
		return
	}
	if own.FoldNames {
		database = strings.ToLower(database)
	}
	f.foreign.Databases = append(f.foreign.Databases, DatabaseUse{own.Name, database})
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
