package planner

import (
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// comparedQuery returns the subquery of IN, ANY or ALL. For any other node, it returns nil.
func comparedQuery(n parse.Node) parse.Query {
	switch x := n.(type) {
	case *parse.InExpr:
		return x.Query
	case *parse.Subquery:
		if x.Kind == "ANY" || x.Kind == "ALL" {
			return x.Query
		}
	}
	return nil
}

// needsDerivedTable reports whether a final query must turn q, the subquery of IN, ANY or ALL, into
// a derived table. It sets g.err if not even that gives the right answer.
//
// MySQL 8.4 pushes the comparison into each arm of a set operation. With EXCEPT or INTERSECT, the
// answer is then often wrong, and depends on the order of the outer rows. A derived table makes the
// server finish the operation first.
func (g *gatherer) needsDerivedTable(q *semantics.Query) bool {
	if g.b.env.Mode.MariaDB {
		return false
	}
	operations := filteringOperations(q)
	for _, op := range operations {
		// The server miscounts duplicates even in a derived table, if it reads that more than once.
		if op.All {
			g.err = errcode.New(errcode.Unsupported,
				op.Op+" ALL in a cross-shard subquery of IN, ANY or ALL, for which MySQL returns wrong rows",
				"omit ALL, or store the result of the subquery in a table first")
		}
	}
	return len(operations) > 0
}

// endOfDerivedTable returns the text that follows "SELECT * FROM (" and q.
func endOfDerivedTable(q *semantics.Query) string {
	// Unlike a subquery, a derived table needs distinct column names.
	columns := ""
	if !q.Open {
		names := make([]string, len(q.Outputs))
		for i := range names {
			names[i] = "c" + strconv.Itoa(i+1)
		}
		columns = " (" + strings.Join(names, ", ") + ")"
	}
	// HAVING keeps the server from looking the value up in an index of the derived table, where
	// NOT IN would overlook a NULL.
	return ") AS _pelorus_set" + columns + " HAVING TRUE"
}

// filteringOperations returns the EXCEPT and INTERSECT operations that combine the arms of q.
func filteringOperations(q *semantics.Query) (found []*parse.SetOpStmt) {
	if op, ok := q.Node.(*parse.SetOpStmt); ok && op.Op != "UNION" {
		found = append(found, op)
	}
	for _, arm := range q.Arms {
		found = append(found, filteringOperations(arm)...)
	}
	return found
}
