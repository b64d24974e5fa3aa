package plan

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// readsClock reports whether a function, named in upper case, returns the statement's start time.
func readsClock(name string) bool {
	switch name {
	case "NOW", "CURRENT_TIMESTAMP", "LOCALTIME", "LOCALTIMESTAMP", "CURDATE", "CURRENT_DATE", "CURTIME",
		"CURRENT_TIME", "UTC_DATE", "UTC_TIME", "UTC_TIMESTAMP", "UNIX_TIMESTAMP":
		return true
	}
	return false
}

// usesClock reports whether the statement of p may depend on its start time, also through views,
// column defaults and stored code.
func usesClock(p *Plan, stmt parse.Statement, env Env) bool {
	if x, ok := stmt.(*parse.DDLStmt); ok { // a new column gets its default in the existing rows
		return x.Verb == "ALTER" && x.Object == "TABLE"
	}
	found, defaults := p.Uses&CallsStored != 0 || callsClock(stmt), false
	parse.Walk(stmt, func(n parse.Node) bool {
		switch n.(type) {
		case *parse.InsertStmt, *parse.LoadDataStmt, *parse.Default:
			defaults = true
		}
		return !found && !defaults
	})
	_, deletes := stmt.(*parse.DeleteStmt)
	return found || slices.ContainsFunc(p.Tables, func(name string) bool {
		keyspace, table, _ := strings.Cut(name, ".")
		k := env.Catalog.Keyspace(keyspace)
		t := k.Table(table)
		switch {
		case t == nil:
			return false
		case t.View != nil:
			return slices.ContainsFunc(parse.Lexemes([]byte(t.View.Definition), env.Mode), func(x parse.Lexeme) bool {
				inner := k.Table(x.Name)
				return readsClock(x.Word) || k.Function(x.Name) != nil || inner != nil && inner.View != nil
			})
		case p.Class == Write && (t.Versioned || len(t.Triggers) > 0):
			return true
		}
		return slices.ContainsFunc(t.Columns, func(c catalog.Column) bool {
			// Assigning NULL to a TIMESTAMP NOT NULL column can store the current time.
			return defaults && c.DefaultIsExpr ||
				p.Class == Write && !deletes && (c.OnUpdate != "" || c.Base == "timestamp" && !c.Nullable)
		})
	})
}

// callsClock reports whether the statement's own text reads the current time.
func callsClock(stmt parse.Statement) (found bool) {
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			found = found || readsClock(x.Name) && (x.Name != "UNIX_TIMESTAMP" || len(x.Args) == 0)
		case *parse.Variable:
			found = found || x.System && x.Name == "timestamp"
		}
		return !found
	})
	return found
}
