package copier

import (
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
)

// Affects reports whether a statement from the binlog may change a table's definition, or its rows
// without row events.
func Affects(q tailer.Statement, database, table string) bool {
	return len(AffectedAmong(q, database, []string{table})) > 0
}

// AffectedAmong returns those of a database's tables for which Affects is true.
func AffectedAmong(q tailer.Statement, database string, tables []string) (affected []string) {
	var c copier
	for _, name := range tables {
		c.Tables = append(c.Tables, Table{Table: &move.Table{Database: database, Name: name}})
	}
	indexes, _ := c.affectedTables(q)
	for _, at := range indexes {
		affected = append(affected, tables[at])
	}
	return affected
}
