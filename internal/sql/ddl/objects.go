package ddl

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// TableKind is the Kind of a table, view or sequence, which share their names.
const TableKind = "TABLE"

// Object is something that a DDL statement names.
type Object struct {
	Database string
	// Kind is TableKind, or else parse.DDLStmt.Object.
	Kind, Name string
	// MustExist is True or False if the statement fails unless the object exists or is absent.
	MustExist fact.Truth
	// IsTarget is false if the statement only refers to the object, as to the parent of a key.
	IsTarget bool
}

// Objects lists the distinct objects of a statement, starting with its targets. Unqualified names
// belong to database. The tables of a query are left out.
func Objects(x *parse.DDLStmt, database string) (objects []Object) {
	add := func(kind string, name parse.TableName, mustExist fact.Truth, isTarget bool) {
		o := Object{
			Database: cmp.Or(name.Schema.Name, database), Kind: kind, Name: name.Name.Name,
			MustExist: mustExist, IsTarget: isTarget,
		}
		// The first mention decides. RENAME TABLE a TO b, b TO c needs b to be absent.
		isListed := slices.ContainsFunc(objects, func(other Object) bool {
			return other.Database == o.Database && other.Kind == o.Kind && other.Name == o.Name
		})
		if o.Name != "" && !isListed {
			objects = append(objects, o)
		}
	}
	if x.Object == "DATABASE" {
		return nil
	}

	subject := fact.Of(x.Verb != "CREATE")
	if x.IfExists || x.IfNotExists || x.OrReplace {
		subject = fact.Unknown
	}
	add(x.Object, x.Name, subject, true)
	database = cmp.Or(x.Name.Schema.Name, database) // the table of a trigger is in its database
	if x.Stored != nil {
		add(x.Object, x.Stored.RenameTo, fact.False, true)
	}
	// The conditions of these statements are not about the table.
	if x.Object == "INDEX" || x.Object == "TRIGGER" {
		subject = fact.True
	}
	for i, name := range x.Tables {
		switch {
		case x.Verb == "RENAME" && i%2 == 1:
			add(TableKind, name, fact.False, true)
		case x.Verb == "ALTER" && i > 0:
			add(TableKind, name, fact.Of(!createsTable(x)), true)
		default:
			add(TableKind, name, subject, true)
		}
	}
	add(TableKind, x.Like, fact.True, false)
	if len(objects) > 0 {
		database = objects[0].Database
	}
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](x.Elements()) {
		add(TableKind, key.Parent, fact.Unknown, false) // it may be missing without foreign_key_checks
	}
	return objects
}

// createsTable reports whether the second table of an ALTER TABLE is a new name.
func createsTable(x *parse.DDLStmt) bool {
	return slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		if c, ok := clause.(*parse.PartitionClause); ok {
			return c.Verb == "CONVERT" && len(c.Names) > 0
		}
		_, renames := clause.(*parse.RenameTableClause)
		return renames
	})
}

// MayLeaveNoTrace reports whether a statement can leave all definitions as they were, although a
// second execution would change rows again. An example is a swap of two tables that are alike.
func MayLeaveNoTrace(x *parse.DDLStmt) bool {
	if x.Object != "TABLE" && x.Object != "SEQUENCE" {
		return false
	}
	switch x.Verb {
	case "TRUNCATE":
		return true
	case "CREATE":
		return x.OrReplace
	case "RENAME":
		return len(x.Tables) > 2
	case "ALTER":
	default:
		return false
	}
	if x.Object == "SEQUENCE" || len(x.Opaque) > 0 { // RESTART would hand out values again
		return true
	}
	return slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		if c, ok := clause.(*parse.PartitionClause); ok {
			return c.Verb == "TRUNCATE" || c.Verb == "EXCHANGE"
		}
		// Another clause can give the name to a new column, or to one that is alike.
		return len(x.Clauses) > 1 && freesColumnName(clause)
	})
}

func freesColumnName(clause parse.AlterClause) bool {
	if c, ok := clause.(*parse.ChangeClause); ok {
		return c.Old.Name != c.Column.Name.Name
	}
	return changedColumn(clause) != ""
}

// Renames reports whether a statement gives a table or a column another name.
func Renames(x *parse.DDLStmt) bool {
	return x.Verb == "RENAME" || createsTable(x) || slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		_, isDrop := clause.(*parse.DropClause)
		return !isDrop && freesColumnName(clause)
	})
}

// RedefinesColumns reports whether an ALTER TABLE adds, drops or converts a column. While only some
// shards have run it, statements on several shards can fail.
func RedefinesColumns(x *parse.DDLStmt) bool {
	return len(x.AddedColumns()) > 0 || slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		switch c := clause.(type) {
		case *parse.ChangeClause, *parse.ConvertClause:
			return true
		case *parse.DropClause:
			return c.Part == parse.PartColumn
		}
		return false
	})
}

// LockWait returns the limit for metadata locks that a statement sets for itself, with MariaDB's
// WAIT, NOWAIT or SET STATEMENT. stmt is or contains DDL.
func LockWait(src parse.Source, stmt parse.Statement) (limit time.Duration, isSet bool) {
	seconds := func(text string) (time.Duration, bool) {
		n, err := strconv.ParseUint(text, 10, 32)
		return time.Duration(n) * time.Second, err == nil
	}
	x := Of(stmt)
	for tokens := src.Tokens.Within(parse.Span{End: x.Start}); !tokens.Empty(); tokens.Next() {
		if tokens.Starts("LOCK_WAIT_TIMEOUT", "=") {
			limit, isSet = seconds(string(tokens.At(2).Text(src.Bytes)))
		}
	}
	if len(x.Tables) == 0 {
		return limit, isSet
	}
	switch rest := src.Tokens.Within(parse.Span{Start: x.Tables[0].End, End: x.End}); {
	case rest.Is("NOWAIT"):
		return 0, true
	case rest.Is("WAIT"):
		return seconds(string(rest.At(1).Text(src.Bytes)))
	}
	return limit, isSet
}
