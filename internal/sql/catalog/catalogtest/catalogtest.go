// Package catalogtest builds catalogs for unit tests from abbreviated definitions. Its functions
// panic on invalid input.
package catalogtest

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Server versions for Shard.
const (
	MySQL   = "9.7.0"
	MariaDB = "10.11.14-MariaDB"
)

const defaultCollation = "utf8mb4_0900_ai_ci"

// New returns a MySQL catalog with the given definitions per database. See Table for their syntax.
func New(databases map[string][]string) *catalog.Catalog {
	var all []*catalog.Database
	for name, definitions := range databases {
		all = append(all, catalog.Merge(name, Shard(MySQL, name, definitions...)))
	}
	return catalog.New(1, all...)
}

// Shard returns the schema of one shard. The caller may add triggers, foreign keys and routines
// before passing it to catalog.Merge.
func Shard(version, database string, definitions ...string) *catalog.Shard {
	f, _, err := flavor.Detect(version)
	if err != nil {
		panic(err)
	}
	s := &catalog.Shard{Name: "-", Tables: map[string]*catalog.Table{}}
	s.Properties = catalog.Properties{Flavor: f, DBName: database, Charset: "utf8mb4", Collation: defaultCollation}
	for _, d := range definitions {
		t := Table(d)
		s.Tables[t.Name] = t
	}
	return s
}

// Table builds a table or view. A leading CREATE TABLE is optional, and the default type is bigint.
//
//	t (id bigint primary key auto_increment, s varchar(9) collate utf8mb4_bin, unique (s(3)))
//	v (n bigint) as select count(*) from t
func Table(definition string) *catalog.Table {
	mode := parse.Mode{Version: parse.AnyVersion}
	if parse.ParseHeader([]byte(definition), mode) == nil {
		definition = "CREATE TABLE " + definition
	}
	src := parse.NewSource([]byte(definition), mode)
	stmt, err := parse.Parse(src.Bytes, mode)
	if err != nil {
		panic(definition + ": " + err.Error())
	}
	x := stmt.(*parse.DDLStmt)
	if len(x.Opaque) > 0 {
		panic(definition + ": unknown syntax " + src.Text(x.Opaque[0]))
	}
	t := &catalog.Table{Name: x.Tables[0].Name.Name, Engine: "InnoDB", Collation: defaultCollation}
	if x.Query != nil {
		t.Engine = ""
		t.View = &catalog.View{Definition: src.Text(x.Query), CheckOption: "NONE", Collation: defaultCollation}
	}
	for _, def := range parse.ElementsOf[*parse.ColumnDef](x.Table.Elements) {
		def.Type.Name = cmp.Or(def.Type.Name, "BIGINT")
		t.Columns = append(t.Columns, catalog.Properties{}.ColumnOf(src, def, t.Collation))
		t.AddKeysOf(def)
	}
	for _, def := range parse.ElementsOf[*parse.IndexDef](x.Table.Elements) {
		t.AddIndex(catalog.IndexOf(src, def))
	}
	return t
}

// IndexTable returns as much of an index table as catalog.Merge reads. Its name must start with
// reserved.IndexTablePrefix, and globalindex.Compare provides identities.
func IndexTable(name string, state catalog.IndexState, identities ...catalog.IndexIdentity) *catalog.Table {
	return &catalog.Table{
		Name: name, Engine: "InnoDB", Comment: catalog.IndexComment(identities...),
		Columns: []catalog.Column{{Name: string(state)}},
	}
}
