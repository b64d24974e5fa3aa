package rewrite

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Qualify returns a statement in which the tables and routines of the default database are
// qualified with database, and all tables that it names.
//
// It leaves a table alone that has the name of one of the statement's common table expressions.
func Qualify(stmt parse.Statement, sql []byte, mode parse.Mode, database string) (_ []byte, tables []grant.Object) {
	var edits parse.Edits
	qualify := func(name parse.Span) { edits.Replace(name, " "+value.Ident(database)+"."+string(name.Text(sql))) }
	addTable := func(t parse.TableName) {
		tables = append(tables, grant.Object{Database: cmp.Or(t.Schema.Name, database), Table: t.Name.Name})
		if t.Schema.Name == "" {
			qualify(t.Name.Span)
		}
	}
	var expressions, aliases []string
	var read, deleted []parse.TableName
	declare := func(with *parse.With) {
		for i := 0; with != nil && i < len(with.CTEs); i++ {
			expressions = append(expressions, with.CTEs[i].Name.Name)
		}
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case parse.Query:
			declare(semantics.ClausesOf(x).With)
			if table, ok := x.(*parse.TableStmt); ok {
				read = append(read, table.Table)
			}
		case *parse.UpdateStmt:
			declare(x.With)
		case *parse.DeleteStmt:
			declare(x.With)
			if x.Multi {
				deleted = x.Targets
			}
		case *parse.InsertStmt:
			addTable(x.Table)
		case *parse.TableRef:
			read = append(read, x.Table)
			aliases = append(aliases, x.Alias.Name)
		case *parse.CallStmt:
			if x.Name.Schema.Name == "" {
				qualify(x.Name.Name.Span)
			}
		case *parse.FuncCall:
			if x.Schema.Name == "" && props.IsStored(x, mode) {
				qualify(x.NameSpan)
			}
		}
		return true
	})
	for _, t := range read {
		// MariaDB ignores the case of these names.
		isExpression := slices.ContainsFunc(expressions, func(name string) bool {
			return name == t.Name.Name || mode.MariaDB && strings.EqualFold(name, t.Name.Name)
		})
		if t.Schema.Name != "" || !isExpression {
			addTable(t)
		}
	}
	for _, t := range deleted {
		if t.Schema.Name == "" && !slices.Contains(aliases, t.Name.Name) {
			qualify(t.Name.Span)
		}
	}
	return edits.Apply(nil, sql), tables
}
