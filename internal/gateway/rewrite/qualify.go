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

// Qualify returns a statement in which the tables, sequences and routines of the default database
// are qualified with database, and all tables and sequences that it uses. Of DDL, it covers only
// the statements that create or drop a temporary table.
func Qualify(stmt parse.Statement, sql []byte, mode parse.Mode, database string) (_ []byte, tables []grant.Object) {
	var edits parse.Edits
	var changed []parse.Span
	// The whole name can be longer than its identifier, as in .t.
	qualify := func(whole, identifier parse.Span) {
		edits.Replace(whole, " "+value.Ident(database)+"."+string(identifier.Text(sql)))
		changed = append(changed, whole)
	}
	addTable := func(t parse.TableName) {
		tables = append(tables, grant.Object{Database: cmp.Or(t.Schema.Name, database), Table: t.Name.Name})
		if t.Schema.Name == "" {
			qualify(t.Span, t.Name.Span)
		}
	}
	named := stmt // its select items have names that the client or a later clause can see
	var expressions []cteScope
	var read []parse.TableName
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case parse.Query:
			expressions = appendScopes(expressions, semantics.ClausesOf(x).With, x, mode)
			if table, ok := x.(*parse.TableStmt); ok {
				read = append(read, table.Table)
			}
		case *parse.UpdateStmt:
			expressions = appendScopes(expressions, x.With, x, mode)
		case *parse.DeleteStmt:
			expressions = appendScopes(expressions, x.With, x, mode)
			for _, t := range x.Targets {
				if x.Multi && t.Schema.Name == "" && !hasAlias(x.From, t.Name.Name) {
					qualify(t.Name.Span, t.Name.Span)
				}
			}
		case *parse.InsertStmt:
			addTable(x.Table)
			if x.Query != nil { // ON DUPLICATE KEY UPDATE also sees its WITH clause
				expressions = appendScopes(expressions, semantics.ClausesOf(x.Query).With, x, mode)
			}
			if x.Query != nil && len(x.Returning) == 0 {
				named = x.Query
			}
		case *parse.DDLStmt:
			for _, t := range x.Tables {
				if t.Schema.Name == "" {
					qualify(t.Span, t.Name.Span)
				}
			}
			if x.Like.Name.Name != "" {
				addTable(x.Like)
			}
			if x.Query != nil {
				named = x.Query
			}
		case *parse.ShowStmt:
			if x.Table.Name.Name != "" && x.DB.Name == "" {
				addTable(x.Table)
			}
		case *parse.TableRef:
			read = append(read, x.Table)
		case *parse.CallStmt:
			if x.Name.Schema.Name == "" {
				qualify(x.Name.Span, x.Name.Name.Span)
			}
		case *parse.FuncCall:
			if sequence, ok := sequenceOf(x, mode); ok {
				addTable(sequence)
			} else if x.Schema.Name == "" && props.IsStored(x, mode) {
				qualify(x.NameSpan, x.NameSpan)
			}
		}
		return true
	})
	for _, t := range read {
		if !slices.ContainsFunc(expressions, func(scope cteScope) bool { return scope.hides(t, mode) }) {
			addTable(t)
		}
	}
	KeepNames(&edits, named, sql, changed, mode)
	return edits.Apply(nil, sql), tables
}

// cteScope is the part of a statement in which a common table expression hides a table.
type cteScope struct {
	name string
	parse.Span
}

func (s cteScope) hides(t parse.TableName, mode parse.Mode) bool {
	// MariaDB ignores the case of these names.
	hasName := s.name == t.Name.Name || mode.MariaDB && strings.EqualFold(s.name, t.Name.Name)
	isInside := s.Start <= t.Start && t.End <= s.End
	return t.Schema.Name == "" && hasName && isInside
}

// appendScopes adds the scopes of a WITH clause, which may be nil, of the statement owner.
func appendScopes(scopes []cteScope, with *parse.With, owner parse.Node, mode parse.Mode) []cteScope {
	if with == nil {
		return scopes
	}
	for _, cte := range with.CTEs {
		start := cte.End // in WITH t AS (SELECT * FROM t), the inner name is the table's
		switch {
		case with.Recursive && mode.MariaDB: // it allows mutual recursion
			start = with.Start
		case with.Recursive:
			start = cte.Start
		}
		scopes = append(scopes, cteScope{cte.Name.Name, parse.Span{Start: start, End: owner.Range().End}})
	}
	return scopes
}

// hasAlias reports whether a FROM clause, without its subqueries, gives a table this alias.
func hasAlias(from []parse.TableExpr, alias string) (found bool) {
	for _, item := range from {
		parse.Walk(item, func(n parse.Node) bool {
			if ref, ok := n.(*parse.TableRef); ok {
				found = found || ref.Alias.Name == alias
			}
			_, isNested := n.(parse.Query)
			return !isNested
		})
	}
	return found
}

// sequenceOf returns the MariaDB sequence that a call uses. The parser takes its name for a column.
func sequenceOf(call *parse.FuncCall, mode parse.Mode) (_ parse.TableName, ok bool) {
	if !props.UsesSequence(call, mode) || len(call.Args) == 0 {
		return parse.TableName{}, false
	}
	name, ok := call.Args[0].(*parse.ColumnRef)
	if !ok {
		return parse.TableName{}, false
	}
	return parse.TableName{Span: name.Span, Schema: name.Table.Name, Name: name.Name}, true
}
