package undo

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file finds the tables that a trigger may write. Stored code has no syntax tree, so the
// search errs toward too many: each name in a statement that writes counts as a target, and each
// name of a routine as a call. A table that is found in vain only costs a comparison.

// target is a base table that a trigger may write.
type target struct {
	database string
	*catalog.Table
}

func (t target) String() string { return t.database + "." + t.Name }

// reach describes what a trigger may write, also through routines, views and further triggers.
type reach struct {
	targets []target
	// unknown, if it is not "", says why targets may be incomplete.
	unknown string
}

// qualifierResolver returns the database that a qualifier names in the stored code of another
// database, or nil if it names none.
type qualifierResolver func(from *catalog.Database, qualifier string) (*catalog.Database, error)

type reachFinder struct {
	reach
	resolve qualifierResolver
	// seen has the routines and tables that have been followed, which ends any recursion.
	seen     map[any]bool
	routines map[*catalog.Database][]*catalog.Routine
	err      error
}

// reachOf returns the reach of a trigger of db. Its only errors are those of resolve.
func reachOf(db *catalog.Database, trigger catalog.Trigger, resolve qualifierResolver) (reach, error) {
	f := reachFinder{resolve: resolve, seen: map[any]bool{}, routines: map[*catalog.Database][]*catalog.Routine{}}
	f.addCode(db, "trigger "+trigger.Name, trigger.Body, trigger.SQLMode, false)
	return f.reach, f.err
}

// triggersOf returns the triggers that a table, which may be nil, has on any shard. The undo
// writes through a gateway, so the triggers that are inert on the servers fire too.
func triggersOf(t *catalog.Table) []catalog.Trigger {
	if t == nil {
		return nil
	}
	all := slices.Clone(t.AllTriggers())
	if t.Drift == nil {
		return all
	}
	for _, variant := range t.Drift.Variants {
		for _, trigger := range variant.AllTriggers() {
			if !slices.Contains(all, trigger) {
				all = append(all, trigger)
			}
		}
	}
	return all
}

// addCode follows the body of an object. isWritten is true for a view through which rows are
// written.
func (f *reachFinder) addCode(db *catalog.Database, object, body, sqlMode string, isWritten bool) {
	if body == "" {
		f.unknown = "the server hides the body of " + object
	}
	mode := parse.Mode{MariaDB: db.Flavor.IsMariaDB(), Version: parse.AnyVersion}.WithSQLMode(sqlMode)
	for code := parse.Lexemes([]byte(body), mode); !code.Empty(); {
		statement := code.Through(";")
		writes := isWritten || hasWriteVerb(statement)
		for i, token := range statement {
			// The undo's session has the checks off, so that no write starts a cascade.
			if strings.EqualFold(token.Name, "foreign_key_checks") {
				f.unknown = object + " may turn foreign_key_checks on"
			}
			switch {
			case token.Name == "":
			case statement.At(i-1).Word == ".":
				f.addQualified(db, object, statement.At(i-2), token.Name, writes)
			default:
				f.addName(db, token.Name, writes)
			}
		}
	}
}

func hasWriteVerb(statement parse.Cursor) bool {
	for i := range statement {
		isStringFunction := statement[i:].Is("INSERT", "REPLACE") && statement.At(i+1).Word == "("
		if statement[i:].Is("INSERT", "REPLACE", "UPDATE", "DELETE") && !isStringFunction {
			return true
		}
	}
	return false
}

func (f *reachFinder) addQualified(
	db *catalog.Database, object string, qualifier parse.Lexeme, name string, writes bool,
) {
	other, err := f.resolve(db, qualifier.Name)
	isReadOnly := slices.Contains([]string{"information_schema", "performance_schema"}, qualifier.Name)
	switch {
	case err != nil:
		f.err = err
	case other != nil:
		f.addName(other, name, writes)
	case qualifier.Word == "NEW", qualifier.Word == "OLD": // the name is a column's
	case writes && !mergedlog.IsUserDatabase(qualifier.Name) && !isReadOnly:
		f.unknown = object + " may write a table of database " + qualifier.Name
	default: // servers also accept ".table"
		f.addName(db, name, writes)
	}
}

func (f *reachFinder) addName(db *catalog.Database, name string, writes bool) {
	if _, isListed := f.routines[db]; !isListed {
		f.routines[db] = db.Routines()
	}
	// MariaDB's Oracle mode calls a procedure by its bare name, and a package has routines inside.
	for _, routine := range f.routines[db] {
		if routine.Kind != catalog.Event && strings.EqualFold(routine.Name, name) && f.isNew(routine) {
			f.checkDrift(db, routine.Name)
			f.addCode(db, "routine "+routine.Name, routine.Body, routine.SQLMode, false)
		}
	}
	t := db.Table(name)
	// Like an AUTO_INCREMENT counter, a sequence has no rows to restore.
	if t == nil || t.Sequence || !f.isNew([2]any{t, writes}) {
		return
	}
	if t.View != nil { // even a read of a view runs the functions in it
		f.checkDrift(db, t.Name)
		f.addCode(db, "view "+t.Name, t.View.Definition, "", writes)
		return
	}
	if !writes {
		return
	}
	f.targets = append(f.targets, target{database: db.Name, Table: t})
	for _, trigger := range triggersOf(t) {
		f.addCode(db, "trigger "+trigger.Name, trigger.Body, trigger.SQLMode, false)
	}
}

// checkDrift gives up if the catalog has only one of the shards' bodies of a routine or view.
func (f *reachFinder) checkDrift(db *catalog.Database, name string) {
	for _, drift := range db.Drifts() {
		if drift.Whole && drift.Name == name {
			f.unknown = "the shards have different definitions of " + drift.Kind + " " + name
		}
	}
}

func (f *reachFinder) isNew(key any) bool {
	isNew := !f.seen[key]
	f.seen[key] = true
	return isNew
}
