package plan

import (
	"github.com/pelorusdb/pelorus/internal/sql/semantics"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// containsQuery reports whether an expression has a subquery.
func containsQuery(e parse.Expr) bool {
	found := false
	if e == nil {
		return false
	}
	parse.Walk(e, func(n parse.Node) bool {
		if _, ok := n.(parse.Query); ok {
			found = true
		}
		return !found
	})
	return found
}

// functionUses maps functions to the session features that they use.
var functionUses = map[string]Uses{
	"EXTRACTVALUE": UsesUserVars, "UPDATEXML": UsesUserVars, // as $@name in the XPath expression
	"FOUND_ROWS": UsesFoundRows, "ROW_COUNT": UsesRowCount,
	"GET_LOCK": UsesLocks, "RELEASE_LOCK": UsesLocks, "RELEASE_ALL_LOCKS": UsesLocks, "IS_FREE_LOCK": UsesLocks,
	"IS_USED_LOCK":  UsesLocks,
	"CONNECTION_ID": UsesConnectionID, "DATABASE": UsesDatabase, "SCHEMA": UsesDatabase,
	"RAND": UsesNondeterminism, "UUID": UsesNondeterminism, "UUID_SHORT": UsesNondeterminism,
	"SYSDATE": UsesNondeterminism,
}

// TaintsConnection reports whether the statement may leave session state on its connection, which
// must then be reset before another session uses it.
func (u Uses) TaintsConnection() bool { return u&(CallsStored|SetsUserVars) != 0 }

// UsesOf returns the session features that a statement uses.
func UsesOf(stmt parse.Statement, mode parse.Mode) Uses {
	var u Uses
	parse.Walk(stmt, func(n parse.Node) bool {
		if q, ok := n.(parse.Query); ok {
			if into := semantics.ClausesOf(q).Into; into != nil && len(into.Vars) > 0 {
				u |= SetsUserVars
			}
		}
		switch x := n.(type) {
		case *parse.FuncCall:
			u |= functionUses[x.Name]
			if isStored(x, mode) {
				u |= CallsStored
			}
			if x.Name == "LAST_INSERT_ID" {
				if len(x.Args) > 0 {
					u |= SetsLastInsertID
				} else {
					u |= UsesLastInsertID
				}
			}
		case *parse.TableRef, *parse.Derived:
			u |= UsesTables
		case *parse.InsertStmt:
			for _, item := range x.Returning {
				if _, column := item.Expr.(*parse.ColumnRef); !column && !item.Star {
					u |= ReturnsExpression
				}
			}
		case *parse.Variable:
			if x.System {
				u |= UsesSystemVars
			} else {
				u |= UsesUserVars
			}
		case *parse.Binary:
			if x.Op == ":=" {
				u |= SetsUserVars
			}
		case *parse.SelectStmt:
			for _, o := range x.Options {
				if o.Name == "SQL_CALC_FOUND_ROWS" {
					u |= CalcsFoundRows
				}
			}
		case *parse.DDLStmt:
			if x.Temporary {
				u |= UsesTempTable
			}
			if x.Temporary && x.Verb == "CREATE" {
				u |= CreatesTempTable
			}
		}
		return true
	})
	return u
}

// locks reports whether a query takes row locks.
func locks(q parse.Node) bool {
	found := false
	parse.Walk(q, func(n parse.Node) bool {
		if x, ok := n.(parse.Query); ok && semantics.ClausesOf(x).Lock != nil {
			found = true
		}
		return !found
	})
	return found
}
