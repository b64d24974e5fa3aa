package plan

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// aggregates lists the aggregate functions.
var aggregates = map[string]bool{
	"COUNT": true, "SUM": true, "MIN": true, "MAX": true, "AVG": true, "BIT_AND": true, "BIT_OR": true, "BIT_XOR": true,
	"GROUP_CONCAT": true, "STD": true, "STDDEV": true, "STDDEV_POP": true, "STDDEV_SAMP": true, "VARIANCE": true,
	"VAR_POP": true, "VAR_SAMP": true, "JSON_ARRAYAGG": true, "JSON_OBJECTAGG": true, "ANY_VALUE": true,
	"ST_COLLECT": true,
}

// isAggregate reports whether f is an aggregate call.
func isAggregate(f *parse.FuncCall) bool {
	return f.Over == nil && f.Schema.Name == "" && aggregates[f.Name] && f.Name != "ANY_VALUE"
}

// containsAggregate reports whether e contains an aggregate outside of subqueries.
func containsAggregate(e parse.Expr) bool {
	found := false
	if e == nil {
		return false
	}
	parse.Walk(e, func(n parse.Node) bool {
		if _, ok := n.(parse.Query); ok {
			return false
		}
		if f, ok := n.(*parse.FuncCall); ok && isAggregate(f) {
			found = true
		}
		return !found
	})
	return found
}

// divides reports whether there is a division in the expression.
func divides(e parse.Expr) bool {
	found := false
	parse.Walk(e, func(n parse.Node) bool {
		b, ok := n.(*parse.Binary)
		found = found || ok && b.Op == "/"
		return !found
	})
	return found
}

// hasAggregate reports whether a SELECT uses an aggregate outside of subqueries.
func hasAggregate(sel *parse.SelectStmt) bool {
	for _, it := range sel.Items {
		if containsAggregate(it.Expr) {
			return true
		}
	}
	for _, o := range sel.OrderBy {
		if containsAggregate(o.Expr) {
			return true
		}
	}
	return containsAggregate(sel.Having)
}

// hasWindow reports whether a SELECT uses a window function outside of subqueries.
func hasWindow(sel *parse.SelectStmt) bool {
	found := false
	visit := func(e parse.Expr) {
		if e == nil {
			return
		}
		parse.Walk(e, func(n parse.Node) bool {
			if _, ok := n.(parse.Query); ok {
				return false
			}
			if f, ok := n.(*parse.FuncCall); ok && f.Over != nil {
				found = true
			}
			return !found
		})
	}
	for _, it := range sel.Items {
		visit(it.Expr)
	}
	for _, o := range sel.OrderBy {
		visit(o.Expr)
	}
	return found
}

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
			if x.Into != nil && len(x.Into.Vars) > 0 {
				u |= SetsUserVars
			}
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
		switch x := n.(type) {
		case *parse.SelectStmt:
			found = found || x.Lock != nil
		case *parse.SetOpStmt:
			found = found || x.Lock != nil
		}
		return !found
	})
	return found
}

// itemExpr resolves an ORDER BY or GROUP BY key. It returns the select item that the key refers to
// by position or alias, or else the key itself.
func (b *builder) itemExpr(sel *parse.SelectStmt, e parse.Expr) parse.Expr {
	if n := b.itemIndex(sel, e); n >= 0 && sel.Items[n].Expr != nil {
		return sel.Items[n].Expr
	}
	return unparenExpr(e)
}

// itemIndex returns the index of the select item that an ORDER BY or GROUP BY key refers to or
// repeats, or -1.
func (b *builder) itemIndex(sel *parse.SelectStmt, e parse.Expr) int {
	e = unparenExpr(e)
	if lit, ok := e.(*parse.Literal); ok && lit.Kind == parse.LitInt {
		n := 0
		for _, c := range lit.Text(b.src) {
			if n = n*10 + int(c-'0'); n > len(sel.Items) {
				return -1
			}
		}
		b.guard(lit.Span)
		for i := range min(n, len(sel.Items)) {
			if sel.Items[i].Star {
				return -1
			}
		}
		return n - 1
	}
	if c, ok := e.(*parse.ColumnRef); ok && c.Table.Name.Name == "" {
		for i, it := range sel.Items {
			if it.Alias.Name != "" && strings.EqualFold(it.Alias.Name, c.Name.Name) {
				return i
			}
		}
	}
	for i, it := range sel.Items {
		if it.Expr != nil && b.same(it.Expr, e) {
			return i
		}
	}
	return -1
}

// groupExpr resolves a GROUP BY key, as itemExpr does for ORDER BY.
func (b *builder) groupExpr(sel *parse.SelectStmt, e parse.Expr) parse.Expr {
	if n := b.groupItem(sel, e); n >= 0 && sel.Items[n].Expr != nil {
		return sel.Items[n].Expr
	}
	return unparenExpr(e)
}

// groupItem returns the index of the select item that a GROUP BY key refers to or repeats, or -1.
// Unlike in ORDER BY, a table column takes precedence over an alias with the same name.
func (b *builder) groupItem(sel *parse.SelectStmt, e parse.Expr) int {
	c, ok := unparenExpr(e).(*parse.ColumnRef)
	if !ok || c.Table.Name.Name != "" || !b.hasColumn(sel, c.Name.Name) {
		return b.itemIndex(sel, e)
	}
	for i, it := range sel.Items {
		if it.Expr != nil && b.same(it.Expr, c) {
			return i
		}
	}
	return -1
}

// hasColumn reports whether a table of the SELECT is known to have the column. It is known if the
// vschema lists it, or if the statement uses it where aliases are not visible.
func (b *builder) hasColumn(sel *parse.SelectStmt, name string) bool {
	if sc := b.scopes[sel]; sc != nil {
		for _, i := range sc.relations {
			if i.has(strings.ToLower(name)) {
				return true
			}
		}
	}
	found := false
	visit := func(n parse.Node) bool {
		if _, isQuery := n.(parse.Query); isQuery {
			return false
		}
		c, ok := n.(*parse.ColumnRef)
		found = found || ok && strings.EqualFold(c.Name.Name, name)
		return !found
	}
	for _, it := range sel.Items {
		if it.Expr != nil {
			parse.Walk(it.Expr, visit)
		}
	}
	if sel.Where != nil {
		parse.Walk(sel.Where, visit)
	}
	return found
}

// same reports whether two expressions are syntactically equal. A qualified column also matches the
// same column unqualified.
func (b *builder) same(x, y parse.Expr) bool {
	x, y = unparenExpr(x), unparenExpr(y)
	cx, okX := x.(*parse.ColumnRef)
	cy, okY := y.(*parse.ColumnRef)
	if okX && okY {
		if !strings.EqualFold(cx.Name.Name, cy.Name.Name) {
			return false
		}
		tx, ty := cx.Table.Name.Name, cy.Table.Name.Name
		return tx == ty || tx == "" || ty == ""
	}
	if !parse.SameExpr(b.src, x, b.src, y) {
		return false
	}
	if x.Range() != y.Range() { // their literals may differ when the plan is reused
		b.guard(x.Range())
		b.guard(y.Range())
	}
	return true
}
