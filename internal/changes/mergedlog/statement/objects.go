package statement

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file derives from a statement's tree what its place in the log depends on.

// object is something that a statement changes or uses. Without a Name, it is a whole database.
type object struct {
	Database string
	Name     string `json:",omitempty"`
}

// storedCode is the Name of one object that stands for all views and stored code of a database. A
// view can call a function, and the tree does not say which names are functions. No table's name
// ends with a space.
const storedCode = "code "

// fold returns the form in which names are compared. The servers may ignore case, and checkpoints
// have only UTF-8.
func fold(name string) string { return strings.ToLower(strings.ToValidUTF8(name, "?")) }

func (o object) overlaps(other object) bool {
	isWhole := o.Name == "" || other.Name == ""
	return o.Database == other.Database && (isWhole || o.Name == other.Name)
}

func (t Table) overlaps(other Table) bool {
	isWhole := t.Name == "" || other.Name == ""
	return strings.EqualFold(t.Database, other.Database) && (isWhole || strings.EqualFold(t.Name, other.Name))
}

// objectSet finds overlaps without comparing all pairs. The zero value is empty.
type objectSet struct {
	objects   map[object]bool
	databases map[string]bool
}

func (s *objectSet) add(objects []object) {
	if s.objects == nil {
		s.objects = map[object]bool{}
		s.databases = map[string]bool{}
	}
	for _, o := range objects {
		s.objects[o] = true
		s.databases[o.Database] = true
	}
}

func (s *objectSet) overlaps(objects []object) bool {
	return slices.ContainsFunc(objects, func(o object) bool {
		if o.Name == "" {
			return s.databases[o.Database]
		}
		return s.objects[o] || s.objects[object{Database: o.Database}]
	})
}

// hasRows reports whether a statement is about tables, as opposed to views or stored code.
func hasRows(x *parse.DDLStmt) bool {
	return x.Object == "TABLE" || x.Object == "INDEX" || x.Object == "SEQUENCE"
}

// objectsOf returns the fields Tables and Objects of an entry. database is the default one.
func objectsOf(x *parse.DDLStmt, database string) (tables []Table, objects []object) {
	if x.Object == "DATABASE" {
		if len(x.Tables) > 0 {
			database = x.Tables[0].Name.Name
		}
		if x.Verb != "ALTER" {
			tables = []Table{{Database: database}}
		}
		return tables, []object{{Database: fold(database)}}
	}
	for _, o := range ddl.Objects(x, database) {
		if o.Kind == ddl.TableKind {
			objects = append(objects, object{fold(o.Database), fold(o.Name)})
		}
		switch {
		case !o.IsTarget:
		case hasRows(x):
			tables = append(tables, Table{o.Database, o.Name})
		default:
			objects = append(objects, object{fold(o.Database), storedCode})
		}
		// This frees the names of the table's triggers.
		if x.Verb == "DROP" && x.Object == "TABLE" {
			objects = append(objects, object{fold(o.Database), storedCode})
		}
	}
	if x.Query != nil {
		parse.Walk(x.Query, func(n parse.Node) bool {
			if ref, ok := n.(*parse.TableRef); ok {
				objects = append(objects,
					object{fold(cmp.Or(ref.Table.Schema.Name, database)), fold(ref.Table.Name.Name)})
			}
			return true
		})
	}
	return tables, objects
}

// FitsOldRows reports whether a replica that has run a statement can still apply all rows that
// precede it, with the same result. Such a statement need not wait for the other shards, which can
// take hours longer to build an index.
func FitsOldRows(x *parse.DDLStmt) bool {
	switch {
	case x.Object == "DATABASE":
		return x.Verb != "DROP"
	case !hasRows(x):
		return true
	case x.Verb == "CREATE" && x.Object != "INDEX":
		return !x.OrReplace
	case !ddl.AltersTable(x), len(x.Opaque) > 0:
		return false
	}
	return !slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool { return !clauseFitsOldRows(clause) })
}

func clauseFitsOldRows(clause parse.AlterClause) bool {
	switch c := clause.(type) {
	case *parse.AddClause:
		// Old rows may have duplicates that were deleted later.
		return !slices.ContainsFunc(c.Elements, func(e parse.TableElement) bool {
			index, ok := e.(*parse.IndexDef)
			return !ok || index.Unique()
		})
	case *parse.DropClause:
		// The binlog may lack the rows that a foreign key has changed.
		return c.Part == parse.PartIndex || c.Part == parse.PartCheck
	case *parse.RenameClause:
		return c.Part == parse.PartIndex
	case *parse.SetClause:
		return c.Action != "ENFORCED"
	case *parse.OptionsClause, *parse.MethodClause:
		return true
	case *parse.CommandClause:
		return slices.Contains([]string{"FORCE", "ENABLE KEYS", "DISABLE KEYS"}, c.Name)
	case *parse.PartitionClause:
		return slices.Contains([]string{"ADD", "ANALYZE", "CHECK", "OPTIMIZE", "REBUILD", "REPAIR"}, c.Verb)
	}
	return false
}

// breaksOldRows reports whether a replica that has run a statement could apply the rows that
// precede it without an error, but with another result. A column at the end gets its default in
// either order.
func breaksOldRows(x *parse.DDLStmt) bool {
	if FitsOldRows(x) {
		return false
	}
	if !ddl.AltersTable(x) || len(x.Opaque) > 0 || ddl.Renames(x) {
		return true
	}
	return slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		switch c := clause.(type) {
		case *parse.AddClause:
			return c.Position.First || c.Position.After.Name != ""
		case *parse.DropClause:
			return c.Part != parse.PartIndex && c.Part != parse.PartCheck
		case *parse.PartitionClause:
			return ddl.RemovesPartitionRows(c)
		case *parse.ChangeClause, *parse.ConvertClause:
			return true
		}
		return false
	})
}
