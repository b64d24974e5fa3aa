package flavor

import "fmt"

// InnoDBTableIDs returns a query for the database, the name and InnoDB's ID of each table, in the
// order of the IDs. A table has a row for each partition. The query needs the privilege PROCESS.
func (f *Flavor) InnoDBTableIDs() string {
	list := "INNODB_TABLES"
	if f.IsMariaDB() || !f.mysqlAtLeast(8, 0, 0) {
		list = "INNODB_SYS_TABLES"
	}
	const withoutPartition = "SUBSTRING_INDEX(NAME, '#', 1)"
	return fmt.Sprintf("SELECT %s, %s, TABLE_ID FROM information_schema.%s ORDER BY TABLE_ID",
		innoDBNamePart(withoutPartition, 1), innoDBNamePart(withoutPartition, -1), list)
}

// innoDBNamePart returns an expression for the database (index 1) or the table (index -1) in one of
// InnoDB's names. Those have the form DATABASE/TABLE, in the encoding of file names.
func innoDBNamePart(name string, index int) string {
	return fmt.Sprintf("CONVERT(CONVERT(CAST(SUBSTRING_INDEX(%s, '/', %d) AS BINARY) USING filename) "+
		"USING utf8mb4) COLLATE utf8mb4_bin", name, index)
}
