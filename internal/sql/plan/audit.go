package plan

import "github.com/pelorusdb/pelorus/internal/sql/catalog"

// Access is a set of ways to use a table.
type Access uint8

// The ways to use a table.
const (
	Reads Access = 1 << iota
	Writes
)

// TableAccess is a statement's use of an audited table.
type TableAccess struct {
	// Table is "database.table". It ends with * if the statement does not show which table it uses.
	Table string
	// Named is the access that the statement itself asks for. Possible is the access that views,
	// stored code or foreign keys may add.
	Named, Possible Access
}

// Audit lists the audited tables that the statements of a plan use.
type Audit struct {
	// Version identifies the choice of tables for which the list was made. 0 matches none.
	Version uint64
	Tables  []TableAccess
	// Databases are those beyond Plan.AllDatabases on whose schemas in Catalog the list depends.
	Databases []string
	Catalog   *catalog.Catalog
	// Absent has the audited databases on whose absence it depends.
	Absent []string
}
