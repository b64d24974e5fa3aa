package suggest

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// names has the objects of one database that a statement names, in the order of its text.
type names struct {
	tables   []*catalog.Table // and views
	routines []*catalog.Routine
	compared []string // the columns beside = or IN, and in USING, in lower case
}

// namesIn reads the syntax tree, so that no column, alias or WITH query passes for a table.
func namesIn(db *catalog.Database, tree parse.Statement) (out names) {
	isOwn := func(schema parse.Ident) bool { return slices.Contains([]string{"", db.Name, db.DBName}, schema.Name) }
	var scopes []withScope
	addTable := func(name parse.TableName) {
		isHidden := slices.ContainsFunc(scopes, func(s withScope) bool { return s.hides(name) })
		if t := db.Table(name.Name.Name); t != nil && isOwn(name.Schema) && !isHidden {
			out.tables = append(out.tables, t)
		}
	}
	addRoutine := func(schema parse.Ident, r *catalog.Routine) {
		if r != nil && isOwn(schema) {
			out.routines = append(out.routines, r)
		}
	}
	addCompared := func(e parse.Expr) {
		if c, ok := e.(*parse.ColumnRef); ok {
			out.compared = append(out.compared, strings.ToLower(c.Name.Name))
		}
	}
	parse.Walk(tree, func(n parse.Node) bool {
		if with := semantics.WithOf(n); with != nil {
			scopes = append(scopes, withScope{with, n.Range().End})
		}
		switch n := n.(type) {
		case *parse.TableRef:
			addTable(n.Table)
		case *parse.TableStmt:
			addTable(n.Table)
		case *parse.InsertStmt:
			addTable(n.Table)
		case *parse.DDLStmt: // in stored code
			for _, name := range n.Tables {
				addTable(name)
			}
		case *parse.CallStmt:
			addRoutine(n.Name.Schema, db.Procedure(n.Name.Name.Name))
		case *parse.FuncCall:
			addRoutine(n.Schema, db.Function(n.Name))
		case *parse.InExpr:
			addCompared(n.Expr)
		case *parse.Binary:
			if n.Op == "=" {
				addCompared(n.Left)
				addCompared(n.Right)
			}
		case *parse.JoinExpr:
			for _, column := range n.Using {
				out.compared = append(out.compared, strings.ToLower(column.Name))
			}
		}
		return true
	})
	return out
}

// withScope is a WITH clause and the offset at which its statement ends.
type withScope struct {
	with *parse.With
	end  int
}

// hides reports whether a name refers to a query of the clause. Unless the clause is recursive, a
// query's own name still means the table inside it.
func (s withScope) hides(name parse.TableName) bool {
	return name.Schema.Name == "" && name.Start < s.end && slices.ContainsFunc(s.with.CTEs, func(c parse.CTE) bool {
		return c.Name.Name == name.Name.Name && (s.with.Recursive || name.Start >= c.End)
	})
}
