package flavor

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// KeysInto returns a derived table with the foreign keys whose parents are in a database, wherever
// their children are. Its columns are name, child_database, child_table, parent_database and
// parent_table, and the booleans on_delete and on_update for the rules that change children. On
// MariaDB, reading it needs the privilege PROCESS.
func KeysInto(database string, isMariaDB bool) string {
	const table = "(SELECT %s AS name, %s AS child_database, %s AS child_table, %s AS parent_database, " +
		"%s AS parent_table, %s AS on_delete, %s AS on_update FROM information_schema.%s WHERE %[4]s = %[9]s) AS k"
	if !isMariaDB {
		const changesChildren = " IN ('CASCADE', 'SET NULL')"
		return fmt.Sprintf(table, "CONSTRAINT_NAME", "CONSTRAINT_SCHEMA", "TABLE_NAME", "UNIQUE_CONSTRAINT_SCHEMA",
			"REFERENCED_TABLE_NAME", "DELETE_RULE"+changesChildren, "UPDATE_RULE"+changesChildren,
			"REFERENTIAL_CONSTRAINTS", value.String(database))
	}
	// For that view, MariaDB opens every table of the server. InnoDB's own list has names such as
	// DATABASE/TABLE, in the encoding of file names, and two bits of TYPE for each rule.
	part := func(column string, index int) string {
		return fmt.Sprintf("CONVERT(CONVERT(CAST(SUBSTRING_INDEX(%s, '/', %d) AS BINARY) USING filename) "+
			"USING utf8mb4) COLLATE utf8mb4_bin", column, index)
	}
	return fmt.Sprintf(table, "SUBSTRING(ID, LOCATE('/', ID) + 1)", part("FOR_NAME", 1), part("FOR_NAME", -1),
		part("REF_NAME", 1), part("REF_NAME", -1), "TYPE & 3 <> 0", "TYPE & 12 <> 0",
		"INNODB_SYS_FOREIGN", value.String(database))
}
