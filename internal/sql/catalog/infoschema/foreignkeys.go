package infoschema

import (
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// ForeignKeys reads the foreign keys of the database's tables, sorted by table and name. A key that
// is dropped during the call may have no columns.
func (r Reader) ForeignKeys() ([]catalog.Reference, error) {
	return r.references(r.where("CONSTRAINT_SCHEMA", "", nil), r.where("TABLE_SCHEMA", "", nil))
}

// AllForeignKeys is like ForeignKeys, but adds the keys by which other databases refer to this one.
// The session must be allowed to see those databases. MariaDB opens every table of the server.
func (r Reader) AllForeignKeys() ([]catalog.Reference, error) {
	either := func(child, parent string) string {
		return "(" + r.where(child, "", nil) + " OR " + r.where(parent, "", nil) + ")"
	}
	return r.references(either("CONSTRAINT_SCHEMA", "UNIQUE_CONSTRAINT_SCHEMA"),
		either("TABLE_SCHEMA", "REFERENCED_TABLE_SCHEMA"))
}

// references reads foreign keys. The two conditions select the same keys in REFERENTIAL_CONSTRAINTS
// and in KEY_COLUMN_USAGE. Both queries have a total order, so that Query can read them in pages.
func (r Reader) references(whereRules, whereColumns string) ([]catalog.Reference, error) {
	foreign := func(database string) string {
		if database == r.DBName {
			return ""
		}
		return database
	}
	var keys []catalog.Reference
	positions := map[[3]string]int{} // by database, table and name
	err := r.scan("CONSTRAINT_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, UNIQUE_CONSTRAINT_SCHEMA, REFERENCED_TABLE_NAME, "+
		"UPDATE_RULE, DELETE_RULE", "REFERENTIAL_CONSTRAINTS", whereRules+" ORDER BY 1, 2, 3", func(f []string) {
		positions[[3]string(f)] = len(keys)
		keys = append(keys, catalog.Reference{
			ChildDatabase: foreign(f[0]), ChildTable: f[1],
			ForeignKey: catalog.ForeignKey{
				Name: f[2], ParentDatabase: foreign(f[3]), ParentTable: f[4],
				OnUpdate: ruleOf(f[5]), OnDelete: ruleOf(f[6]),
			},
		})
	})
	if err != nil || len(keys) == 0 {
		return nil, err
	}
	err = r.scan("TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, ORDINAL_POSITION, COLUMN_NAME, REFERENCED_COLUMN_NAME",
		"KEY_COLUMN_USAGE", whereColumns+" AND REFERENCED_TABLE_NAME IS NOT NULL ORDER BY 1, 2, 3, 4",
		func(f []string) {
			at, ok := positions[[3]string(f)]
			if !ok {
				return // created since the first query
			}
			keys[at].Columns = place(keys[at].Columns, f[3], f[4])
			keys[at].ParentColumns = place(keys[at].ParentColumns, f[3], f[5])
		})
	return keys, err
}

// ruleOf checks a rule, because ForeignKey.SQL puts it into statements for other shards.
func ruleOf(text string) string {
	switch text {
	case "NO ACTION", "SET NULL", "SET DEFAULT":
		return text
	}
	return value.Word(text)
}
