package planner

import (
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// correlatesByText reports whether a subquery reads a character column of the outermost block.
func correlatesByText(s *semantics.Statement) (found bool) {
	for node := range s.Queries {
		parse.Walk(node, func(n parse.Node) bool {
			s.Meter.Work(1)
			ref, _ := n.(*parse.ColumnRef)
			if c := s.Refs[ref].Column; c != nil && c.Source.Block == s.Root.Block {
				// Only under a collation can two different values compare as equal.
				found = found || c.Type != nil && c.Type.Collation != ""
			}
			return !found
		})
	}
	return found
}

// disableSubqueryCache makes MariaDB evaluate the subqueries of o for each row, as it does in a
// single-table write. In a query, it reuses the result for 'a ' when it meets 'A'.
func disableSubqueryCache(o plan.Op) {
	// Both the shards and the server that finishes a Gather may evaluate a subquery.
	const prefix = "SET STATEMENT optimizer_switch = 'subquery_cache=off' FOR "
	switch x := o.(type) {
	case *plan.Route:
		x.Text = plan.Wrap(prefix, x.Text, "")
	case *plan.Gather:
		x.Final = plan.Wrap(prefix, x.Final, "")
	case *plan.GatherTable:
		if x.Like != "" { // its query becomes a derived table
			return
		}
	}
	for _, input := range o.Inputs() {
		disableSubqueryCache(input)
	}
}
