package ddl

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// RemovesRows reports whether a statement takes rows out of a table that remains.
func RemovesRows(x *parse.DDLStmt) bool {
	return x.Verb == "TRUNCATE" || slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		c, isPartition := clause.(*parse.PartitionClause)
		return isPartition && RemovesPartitionRows(c)
	})
}

// RemovesPartitionRows is RemovesRows for one clause.
func RemovesPartitionRows(c *parse.PartitionClause) bool {
	return slices.Contains([]string{"DROP", "TRUNCATE", "EXCHANGE", "CONVERT"}, c.Verb)
}
