package rules

import (
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// IsProbe reports whether sql is a SELECT on one table that is known to read no rows. ORMs send
// WHERE 1 = 0 or LIMIT 0 to learn the columns of a table, and in place of an empty IN list.
func IsProbe(sql []byte, mode parse.Mode) bool {
	stmt, err := parse.Parse(sql, mode)
	query, ok := stmt.(*parse.SelectStmt)
	if err != nil || !ok {
		return false
	}
	tables := 0
	parse.Walk(query, func(n parse.Node) bool {
		if _, isTable := n.(*parse.TableRef); isTable {
			tables++
		}
		return true
	})
	if tables != 1 || len(query.From) != 1 || query.With != nil {
		return false
	}
	_, isTable := query.From[0].(*parse.TableRef)
	return isTable && (isFalse(sql, query.Where) || limitsShardsToZero(sql, query))
}

// limitsShardsToZero reports whether query has LIMIT 0, and nothing for which the gateway might
// read rows before it applies the limit.
func limitsShardsToZero(sql []byte, query *parse.SelectStmt) bool {
	if query.Limit == nil || query.Limit.Offset != nil {
		return false
	}
	isComputed := func(item parse.SelectItem) bool {
		_, isColumn := item.Expr.(*parse.ColumnRef)
		return item.Expr != nil && !isColumn
	}
	hasClauses := len(query.Options)+len(query.GroupBy)+len(query.OrderBy) > 0 || query.Having != nil
	if hasClauses || slices.ContainsFunc(query.Items, isComputed) {
		return false
	}
	count, ok := integerOf(sql, query.Limit.Count)
	return ok && count == 0
}

// isFalse reports whether a condition requires a false comparison of two integers.
func isFalse(sql []byte, condition parse.Expr) bool {
	x, ok := semantics.Unparen(condition).(*parse.Binary)
	if !ok {
		return false
	}
	left, hasLeft := integerOf(sql, x.Left)
	right, hasRight := integerOf(sql, x.Right)
	switch x.Op {
	case "AND":
		return isFalse(sql, x.Left) || isFalse(sql, x.Right)
	case "=":
		return hasLeft && hasRight && left != right
	case "!=", "<>":
		return hasLeft && hasRight && left == right
	}
	return false
}

func integerOf(sql []byte, e parse.Expr) (_ uint64, ok bool) {
	literal, ok := e.(*parse.Literal)
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(string(sql[literal.Start:literal.End]), 10, 64)
	return n, err == nil
}
