package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The servers do not have the foreign keys that gateways enforce. This file writes their rows for
// information_schema, which filterDatabases appends to a server's own with UNION ALL. The rows are
// literals, because those take the collations of the server's columns, which differ by flavor and
// by lower_case_table_names.

// The tables of information_schema that describe foreign keys.
const (
	keyColumnUsage         = "KEY_COLUMN_USAGE"
	referentialConstraints = "REFERENTIAL_CONSTRAINTS"
	tableConstraints       = "TABLE_CONSTRAINTS"
)

// remoteKeysIn returns the remote keys of some databases, if s is a table of information_schema
// that describes foreign keys.
func (b *builder) remoteKeysIn(s *semantics.Source, databases []string) (keys []*vschema.ForeignKey) {
	switch strings.ToUpper(s.Ref.Table.Name.Name) {
	case keyColumnUsage, referentialConstraints, tableConstraints:
	default:
		return nil
	}
	for _, name := range databases {
		if db := b.database(name); db != nil && db.HasForeignKeys {
			for _, t := range db.Tables() {
				keys = append(keys, t.ForeignKeys...)
			}
		}
	}
	return keys
}

// remoteKeyRows returns a SELECT for each row that the remote keys of some databases add to s.
func (b *builder) remoteKeyRows(s *semantics.Source, databases []string) (rows []string) {
	table := strings.ToUpper(s.Ref.Table.Name.Name)
	for _, key := range b.remoteKeysIn(s, databases) {
		b.root().private = true // the rows depend on the user's privileges
		// This also has the catalog loaded.
		b.recordTable(key.Child.Database.Name, "information_schema")
		if b.showsKey(table, key) {
			rows = append(rows, b.rowsOfKey(table, key)...)
		}
	}
	return rows
}

// showsKey reports whether a server that had the key would show it to the user in a table.
func (b *builder) showsKey(table string, key *vschema.ForeignKey) bool {
	child := key.Child
	needed := grant.TableLevel
	// In these two tables, MariaDB hides the tables that the user may only read.
	if b.env.Mode.MariaDB && table != keyColumnUsage {
		needed &^= grant.Select
	}
	if b.env.Privileges != nil && b.env.Privileges(child.Database.Name, child.Name)&needed == 0 {
		return false
	}
	db := b.env.Catalog.Database(child.Database.Name)
	if db == nil {
		return true
	}
	// An entry precedes its table, and the servers have a key too while it is being converted.
	def := b.env.Catalog.Table(child.Database.Name, child.Name)
	hasName := func(other catalog.ForeignKey) bool { return other.Name == key.Name }
	return def != nil && !slices.ContainsFunc(def.ForeignKeys, hasName)
}

func (b *builder) rowsOfKey(table string, key *vschema.ForeignKey) (rows []string) {
	texts := func(values ...string) string { return plan.NameList(values) }
	database := key.Child.Database.Name
	parentDatabase := cmp.Or(key.ParentDatabase, database)
	head := "SELECT " + texts("def", database, key.Name) + ", "
	switch table {
	case tableConstraints: // only MySQL has the column ENFORCED
		return []string{head + texts(database, key.Child.Name, "FOREIGN KEY") + " /*!80016 , 'YES' */"}
	case referentialConstraints:
		index := "NULL"
		if name := referencedIndex(b.env.Catalog.Table(parentDatabase, key.ParentTable),
			key.ParentColumns); name != "" {
			index = texts(name)
		}
		return []string{head + texts("def", parentDatabase) + ", " + index + ", " +
			texts("NONE", key.OnUpdate, key.OnDelete, key.Child.Name, key.ParentTable)}
	}
	for i, column := range key.Columns {
		rows = append(rows, fmt.Sprintf("%s%s, %d, %d, %s", head, texts("def", database, key.Child.Name, column),
			i+1, i+1, texts(parentDatabase, key.ParentTable, key.ParentColumns[i])))
	}
	return rows
}

// referencedIndex returns the first index of a parent that starts with some columns. It returns ""
// if there is none, or if parent is nil.
func referencedIndex(parent *catalog.Table, columns []string) string {
	if parent == nil {
		return ""
	}
	isColumn := func(part catalog.IndexPart, column string) bool {
		return part.Prefix == 0 && strings.EqualFold(part.Column, column)
	}
	for _, index := range parent.Indexes {
		if len(index.Parts) >= len(columns) && slices.EqualFunc(index.Parts[:len(columns)], columns, isColumn) {
			return index.Name
		}
	}
	return ""
}
