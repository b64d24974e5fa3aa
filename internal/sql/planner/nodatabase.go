package planner

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// checkDefaultDatabase refuses a statement with an unqualified name if the session has no database,
// or has a system schema. The gateway cannot leave this check to a server: the pooled connection
// that runs the statement is in some application's database, where the name could exist.
func (b *builder) checkDefaultDatabase(stmt parse.Statement) error {
	database := b.env.Database
	if database != "" && !semantics.IsSystemSchema(database) {
		return nil
	}
	// The planner adds the name of a system schema to tables, but to nothing else.
	if database == "" && b.namesUnqualifiedTable(stmt) {
		return errcode.New(errcode.NoDatabase)
	}
	kind, name := unqualifiedObject(stmt, b.env.Mode)
	isRoutine := kind == "FUNCTION" || kind == "PROCEDURE"
	switch {
	case kind == "":
		return nil
	case isRoutine && database != "":
		return wire.Errorf(errno.NoSuchRoutine, "%s %s.%s does not exist", kind, database, name)
	case kind == "FUNCTION" && b.env.Mode.MariaDB:
		return wire.Errorf(errno.NoSuchRoutine, "FUNCTION %s does not exist", name)
	}
	return errcode.New(errcode.NoDatabase)
}

// namesUnqualifiedTable reports whether a statement names or lists tables without their database.
// The session must have no database.
func (b *builder) namesUnqualifiedTable(stmt parse.Statement) bool {
	if show, ok := props.Body(stmt).(*parse.ShowStmt); ok {
		return describesDatabase(show) && cmp.Or(show.DB.Name, show.Table.Schema.Name) == ""
	}
	// The needs list every table, and leave out the names of WITH queries.
	return slices.ContainsFunc(NeedsOf(stmt, b.env), func(n plan.Need) bool { return n.Database == "" })
}

// unqualifiedObject returns the first object other than a table that a server would look for in the
// default database. kind is "FUNCTION" or "PROCEDURE" for a call, and "" if there is no object.
func unqualifiedObject(stmt parse.Statement, mode parse.Mode) (kind, name string) {
	// The statements in a block have no syntax tree, so they may name anything.
	if props.IsCompound(props.Body(stmt)) {
		return "BLOCK", ""
	}
	visit := func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.CallStmt:
			if x.Name.Schema.Name == "" {
				kind, name = "PROCEDURE", x.Name.Name.Name
			}
		case *parse.FuncCall:
			if props.IsStored(x, mode) && x.Schema.Name == "" {
				kind, name = "FUNCTION", x.Name
			} else if props.UsesSequence(x, mode) && len(x.Args) > 0 {
				// shop.ids is parsed like a column.
				if sequence, ok := x.Args[0].(*parse.ColumnRef); ok && sequence.Table.Name.Name == "" {
					kind, name = "SEQUENCE", sequence.Name.Name
				}
			}
		}
		return kind == ""
	}
	parse.Walk(stmt, visit)
	x := ddl.Of(stmt)
	if x == nil {
		return kind, name
	}
	for _, e := range x.Exprs() {
		parse.Walk(e, visit)
	}
	defined := []parse.TableName{x.Name}
	if x.Stored != nil {
		defined = append(defined, x.Stored.RenameTo)
	}
	for _, object := range defined {
		if object.Name.Name != "" && object.Schema.Name == "" {
			return "DEFINITION", object.Name.Name
		}
	}
	return kind, name
}
