package plan

import (
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// correlatesByText reports whether a subquery reads a character column of the outermost block.
func correlatesByText(s *semantics.Statement) (found bool) {
	for node := range s.Queries {
		parse.Walk(node, func(n parse.Node) bool {
			ref, _ := n.(*parse.ColumnRef)
			c := s.Refs[ref].Column
			found = found || c != nil && c.Source.Block == s.Root.Block && c.Type != nil && c.Type.Collation != ""
			return !found
		})
	}
	return found
}

// disableSubqueryCache makes MariaDB evaluate the subqueries of o for each row, as it does in a
// single-table write. In a query, it reuses the result for 'a ' when it meets 'A'.
func disableSubqueryCache(o Op) {
	const prefix = "SET STATEMENT optimizer_switch = 'subquery_cache=off' FOR "
	switch x := o.(type) {
	case *Route:
		x.Text = wrap(prefix, x.Text, "")
	case *Gather:
		x.Final = wrap(prefix, x.Final, "")
	case *GatherTable:
		if x.Like != "" { // its query becomes a derived table
			return
		}
	}
	for _, input := range o.Inputs() {
		disableSubqueryCache(input)
	}
}
