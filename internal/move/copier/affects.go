package copier

import (
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
)

// Affects reports whether a statement from the binlog may change a table's definition, or its rows
// without row events.
func Affects(q tailer.Statement, database, table string) bool {
	c := copier{Config: Config{Tables: []Table{{Table: &move.Table{Database: database, Name: table}}}}}
	return c.checkStatement(q) != nil
}
