package vschema

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// ForeignKeyDoc is a remote foreign key in the entry of its child. The servers do not have it, and
// gateways enforce it. DDL maintains these; see package placement.
type ForeignKeyDoc struct {
	Name           string   `json:"name"`
	Columns        []string `json:"columns"`
	ParentDatabase string   `json:"parent_database,omitempty"` // empty for that of the child
	ParentTable    string   `json:"parent_table"`
	ParentColumns  []string `json:"parent_columns"`
	// The actions are as information_schema shows them. Empty means RESTRICT.
	OnDelete string `json:"on_delete,omitempty"`
	OnUpdate string `json:"on_update,omitempty"`
}

// Definition returns the key in the form of a catalog, with the name of a database that clients
// use.
func (d ForeignKeyDoc) Definition() catalog.ForeignKey {
	return catalog.ForeignKey{
		Name: d.Name, Columns: d.Columns, ParentDatabase: d.ParentDatabase, ParentTable: d.ParentTable,
		ParentColumns: d.ParentColumns, OnDelete: cmp.Or(d.OnDelete, "RESTRICT"),
		OnUpdate: cmp.Or(d.OnUpdate, "RESTRICT"),
	}
}

func (d *ForeignKeyDoc) decode(n node) error {
	action := func(to *string) func(node) error {
		return func(n node) error {
			return n.oneOf(to, "", "RESTRICT", "NO ACTION", "CASCADE", "SET NULL", "SET DEFAULT")
		}
	}
	return n.object(map[string]func(node) error{
		"name":            func(n node) error { return n.text(&d.Name) },
		"columns":         func(n node) error { return n.texts(&d.Columns) },
		"parent_database": func(n node) error { return n.text(&d.ParentDatabase) },
		"parent_table":    func(n node) error { return n.text(&d.ParentTable) },
		"parent_columns":  func(n node) error { return n.texts(&d.ParentColumns) },
		"on_delete":       action(&d.OnDelete),
		"on_update":       action(&d.OnUpdate),
	})
}

// ForeignKey is a remote foreign key.
type ForeignKey struct {
	// ParentDatabase is the name that clients use, and empty for the database of the child.
	catalog.ForeignKey
	// Neither table is nil. After DDL without foreign_key_checks, the parent can be missing from
	// the catalog. If even its database is missing, it has an Err. No row has a parent then.
	Child, Parent *Table
}

// Action is what a foreign key does to the children of a parent that changes.
type Action uint8

// Actions of foreign keys.
const (
	Restrict Action = iota
	Cascade
	SetNull
)

// Action returns the action for a parent that is deleted, or else for one whose value changes.
func (k *ForeignKey) Action(deleted bool) Action {
	rule := k.OnUpdate
	if deleted {
		rule = k.OnDelete
	}
	switch rule {
	case "CASCADE":
		return Cascade
	case "SET NULL":
		return SetNull
	}
	return Restrict // InnoDB treats NO ACTION and SET DEFAULT alike
}

// ChangesChildren reports whether the key has an action other than Restrict.
func (k *ForeignKey) ChangesChildren() bool {
	return k.Action(true) != Restrict || k.Action(false) != Restrict
}

// addForeignKeys must be the last step. It adds undeclared parents to their databases, where the
// other steps would take them for entries.
func (b *builder) addForeignKeys(db *Database, doc *Document) {
	for _, t := range db.Tables() {
		for i, d := range doc.Tables[t.Name].ForeignKeys {
			if err := checkForeignKey(t, d); err != nil {
				b.invalidateTable(t, fmt.Sprintf(".foreign_keys[%d]", i), err)
				continue
			}
			key := &ForeignKey{ForeignKey: d.Definition(), Child: t}
			if key.ParentDatabase == db.Name {
				key.ParentDatabase = ""
			}
			key.Parent = b.parentTable(cmp.Or(d.ParentDatabase, db.Name), d.ParentTable)
			t.ForeignKeys = append(t.ForeignKeys, key)
			key.Parent.Children = append(key.Parent.Children, key)
			db.HasForeignKeys = true
			key.Parent.Database.HasForeignKeys = true
			if key.Parent.Database != db {
				db.sharesForeignKeys = true
				key.Parent.Database.sharesForeignKeys = true
			}
		}
	}
}

func checkForeignKey(t *Table, d ForeignKeyDoc) error {
	hasName := func(other *ForeignKey) bool { return strings.EqualFold(other.Name, d.Name) }
	switch {
	case d.Name == "" || d.ParentTable == "":
		return errors.New("name or parent_table is missing")
	case len(d.Columns) == 0 || len(d.Columns) != len(d.ParentColumns):
		return errors.New("want as many parent_columns as columns, and at least one")
	case slices.ContainsFunc(t.ForeignKeys, hasName):
		return fmt.Errorf("foreign key %s is duplicated", d.Name)
	}
	return nil
}

// parentTable returns the Table in which writes to a parent will find its children.
func (b *builder) parentTable(database, name string) *Table {
	db := b.cluster.databases[database]
	if db == nil {
		missing := errcode.New(errcode.NoSuchDatabase, database)
		db = &Database{Name: database, broken: missing, source: &source{}}
	}
	t := db.Resolve(name)
	if t == nil {
		broken := cmp.Or(db.broken, errcode.New(errcode.NoSuchTable, database, name))
		return &Table{Database: db, Name: name, broken: broken}
	}
	db.tables[name] = t
	return t
}
