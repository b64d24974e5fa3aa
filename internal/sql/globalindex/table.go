package globalindex

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// TableName returns the name for a new index table. A name must never be used again, because the
// absence of its table is what stops a gateway with an old catalog. The caller therefore passes a
// random number.
func TableName(random uint64) string {
	return fmt.Sprintf("%s%016x", reserved.IndexTablePrefix, random)
}

// ListSQL returns a query for some columns of information_schema.tables, with a row for each index
// table in the database with the given name on the servers, or else in the session's.
func ListSQL(columns, dbName string) string {
	schema := "DATABASE()"
	if dbName != "" {
		schema = nameLiteral(dbName)
	}
	// A backslash is no escape character under NO_BACKSLASH_ESCAPES.
	pattern := strings.ReplaceAll(reserved.IndexTablePrefix, "_", "!_") + "%"
	return "SELECT " + columns + " FROM information_schema.tables WHERE table_schema = " + schema +
		" AND table_name LIKE '" + pattern + "' ESCAPE '!' LIMIT 1000000"
}

// Step is DDL on an index table, for the table's database under any session settings. The caller
// runs a step on the primaries of all serving shards before it starts the next on any. Every step
// can be repeated.
type Step struct {
	SQL string
	// Creates is true if SQL creates a table for entries, and ends with the table's options.
	Creates bool

	tolerated []uint16
}

// encryptsSQL selects 1 on a MySQL server that encrypts by default, and otherwise 0. MariaDB
// applies its own default to every new table.
const encryptsSQL = "SELECT 0 /*!80016 + @@default_table_encryption */"

// SQLFor returns the step's statement for one server. query runs a SELECT there, and returns its
// only value.
func (s Step) SQLFor(query func(sql string) (string, error)) (string, error) {
	if !s.Creates {
		return s.SQL, nil
	}
	// A guessed value can be checked against its hash. A new table would take the default of its
	// database, which need not be that of the indexed table.
	encrypts, err := query(encryptsSQL)
	if err != nil || encrypts != "1" {
		return s.SQL, err
	}
	return s.SQL + " ENCRYPTION = 'Y'", nil
}

// Check returns the error of the step on one shard, or nil if it only shows that there was nothing
// to do.
func (s Step) Check(err error) error {
	if errno.Is(err, s.tolerated...) {
		return nil
	}
	return err
}

// CreateStep creates an index table in the state catalog.Building.
func CreateStep(table string, id catalog.IndexIdentity) Step {
	// A secondary index would lock entries in a second order, and so allow deadlocks. The character
	// set is given only to make the definition the same in every database.
	return Step{SQL: fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (`hash` VARBINARY(16) NOT NULL, "+
		"keyspace_id VARBINARY(%d) NOT NULL, digest VARBINARY(%d) NOT NULL, claimed BIGINT NULL, "+
		"released BIGINT NULL, %s TINYINT NULL, PRIMARY KEY (`hash`, keyspace_id, digest)) "+
		"ENGINE = InnoDB DEFAULT CHARSET = ascii COMMENT = '%s'",
		value.Ident(table), maxPlaceBytes, digestBytes, catalog.Building, catalog.IndexComment(id)), Creates: true}
}

// ReadableStep makes a complete index table readable. It does nothing to one that has been retired,
// and fails with errno.NoSuchTable for one that has been dropped.
func ReadableStep(table string) Step {
	return Step{SQL: setStateSQL(table, catalog.Building, catalog.Readable), tolerated: []uint16{errno.BadField}}
}

// IdentityStep replaces the identities of an index table. See Change.
func IdentityStep(table string, identities ...catalog.IndexIdentity) Step {
	return Step{SQL: "ALTER TABLE " + value.Ident(table) + " COMMENT = '" + catalog.IndexComment(identities...) + "'"}
}

// DropSteps retire an index table in any state, and drop it.
//
// A gateway stops claiming entries when it learns that the table is gone from one shard. By then no
// shard may answer a read, because another gateway may still believe that the table is readable.
func DropSteps(table string) []Step {
	absent := []uint16{errno.BadField, errno.NoSuchTable}
	// In this order, one of the two succeeds even if ReadableStep runs between them.
	return []Step{
		{SQL: setStateSQL(table, catalog.Building, catalog.Retired), tolerated: absent},
		{SQL: setStateSQL(table, catalog.Readable, catalog.Retired), tolerated: absent},
		{SQL: "DROP TABLE IF EXISTS " + value.Ident(table)},
	}
}

// setStateSQL is a compare-and-swap, because it fails if the table is not in the state from.
func setStateSQL(table string, from, to catalog.IndexState) string {
	return fmt.Sprintf("ALTER TABLE %s RENAME COLUMN %s TO %s", value.Ident(table), from, to)
}
