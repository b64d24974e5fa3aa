package planner

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// followRoutineRules applies the routing rules of routines, which follow their tables to another
// database. A server looks for a routine in its own database, so the statement is planned as if the
// session used that database. It reports whether it has removed the qualifiers of those routines,
// from b.src and from the statement that it returns.
func (b *builder) followRoutineRules(stmt parse.Statement) (_ parse.Statement, edited bool, err error) {
	// DDL names the routine where it is, and a session for one shard bypasses all routing.
	_, isDDL := stmt.(*parse.DDLStmt)
	exempt := isDDL || stmt == nil || b.env.ForcedShard != ""
	if exempt || !b.env.VSchema.HasTableRules() {
		return stmt, false, nil
	}
	home := "" // the database to which a routine has moved
	src := b.src
	visitRoutine := func(name string, schema parse.Ident, nameStart int) {
		database := cmp.Or(schema.Name, b.env.Database)
		to := b.env.VSchema.RoutedObject(cmp.Or(b.env.TabletType, vschema.Primary), database, name)
		if to == nil || to.Name == database {
			return
		}
		home = to.Name
		if schema.Name != "" {
			// Spaces keep the positions of the literals, so the slots stay valid.
			src = slices.Clone(src)
			copy(src[schema.Start:], bytes.Repeat([]byte(" "), nameStart-schema.Start))
			edited = true
		}
	}
	var tables []parse.TableName
	b.walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.CallStmt:
			visitRoutine(vschema.ProcedurePrefix+strings.ToLower(x.Name.Name.Name), x.Name.Schema, x.Name.Name.Start)
		case *parse.FuncCall:
			if props.IsStored(x, b.env.Mode) {
				visitRoutine(vschema.FunctionPrefix+strings.ToLower(x.Name), x.Schema, x.NameSpan.Start)
			}
			// A server finds a sequence as it does a routine. shop.ids is parsed like a column.
			if props.UsesSequence(x, b.env.Mode) && len(x.Args) > 0 {
				if name, ok := x.Args[0].(*parse.ColumnRef); ok {
					visitRoutine(vschema.ViewPrefix+name.Name.Name, name.Table.Name, name.Name.Start)
				}
			}
		case *parse.TableRef:
			tables = append(tables, x.Table)
		case *parse.InsertStmt:
			tables = append(tables, x.Table)
		}
		return true
	})
	if home == "" {
		return stmt, false, nil
	}

	// Changing the default database would also change the meaning of a table that stayed behind.
	for _, name := range tables {
		if name.Schema.Name != "" {
			continue
		}
		t, err := b.names().FindTable(b.env.Database, name.Name.Name)
		if err == nil && t.Database.Name != home && b.env.Catalog.Table(t.Database.Name, t.Name) != nil {
			return nil, false, errcode.New(errcode.Unsupported,
				"a statement that uses table "+t.String()+" and a routine that has moved to keyspace "+home,
				"call the routine in a separate statement")
		}
	}
	b.env.Database = home
	if !edited {
		return stmt, false, nil
	}
	// The caller's tree still has the qualifiers, and must not be changed.
	b.src = src
	stmt, err = parse.Parse(src, b.env.Mode)
	return stmt, true, err
}
