package vschema

import (
	"bytes"
	"maps"
	"reflect"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// ChangedSince returns the sorted names of the tables for which a statement may get another plan
// with db than with before, which is another version of the same database. all is true instead if
// that applies to undeclared tables too.
func (db *Database) ChangedSince(before *Database) (tables []string, all bool) {
	if db == before {
		return nil, false
	}
	moved := db.Keyspace != before.Keyspace || !bytes.Equal(db.Home, before.Home)
	if moved || (db.broken == nil) != (before.broken == nil) {
		return nil, true
	}
	changed := map[string]bool{}
	for _, declared := range []map[string]*Table{db.tables, before.tables} {
		for name := range declared {
			if db.Sharded != before.Sharded || !reflect.DeepEqual(db.entryOf(name), before.entryOf(name)) {
				changed[name] = true
			}
		}
	}
	// A statement that was planned before a table became unavailable must not reach it either.
	for _, b := range db.Barriers() {
		if b.Table != "" && !slices.Contains(before.Barriers(), b) {
			changed[b.Table] = true
		}
	}
	return slices.Sorted(maps.Keys(changed)), false
}

// entry is all that the vschemas say about one table.
type entry struct {
	table    TableDoc
	vindexes []VindexDoc
	// children has the remote foreign keys that refer to the table, by the name of their child.
	children map[string][]catalog.ForeignKey
}

func (db *Database) entryOf(table string) (e entry) {
	if t := db.tables[table]; t != nil && len(t.Children) > 0 {
		e.children = map[string][]catalog.ForeignKey{}
		for _, key := range t.Children {
			e.children[key.Child.String()] = append(e.children[key.Child.String()], key.ForeignKey)
		}
	}
	doc := db.source.doc
	if doc == nil {
		return e
	}
	e.table = doc.Tables[table]
	for _, v := range e.table.ColumnVindexes {
		e.vindexes = append(e.vindexes, doc.Vindexes[v.Name])
	}
	return e
}
