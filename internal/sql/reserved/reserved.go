// Package reserved lists the names that Pelorus gives to its own tables and triggers inside an
// application's database. It also tells those objects from an application's objects that only have
// a name like theirs. See docs/design/markers.md.
package reserved

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// HelperTablePrefix is the name prefix of the tables that workflows create temporarily in a
// keyspace's database.
const HelperTablePrefix = "_plr_"

// RestoreTablePrefix starts the names of the helper tables that a restore fills and then renames.
const RestoreTablePrefix = HelperTablePrefix + "restore_"

// RevertTablePrefix starts the names of the helper tables through which the consumers of a merged
// binlog get the rows of a reverted table.
const RevertTablePrefix = HelperTablePrefix + "revert_"

// ResultTablePrefix starts the names of the helper tables in which materializations rebuild their
// results.
const ResultTablePrefix = HelperTablePrefix + "result_"

// KeptTablePrefix starts the names of the shadow tables that the cancel of a migration has kept.
const KeptTablePrefix = HelperTablePrefix + "kept_"

// IsHelperTable reports whether a table belongs to a workflow and not to the application. Such a
// table is never moved.
func IsHelperTable(name string) bool {
	return strings.HasPrefix(name, HelperTablePrefix) || strings.HasPrefix(name, StagingTablePrefix)
}

// InterimTablePrefix starts the name that a restored table has just before it gets its own. Twelve
// hexadecimal digits follow.
const InterimTablePrefix = "plr_restored_"

var interimName = regexp.MustCompile("^" + InterimTablePrefix + "[0-9a-f]{12}$")

// IsInterimTable reports whether a table has such a name.
func IsInterimTable(name string) bool { return interimName.MatchString(name) }

// IndexTablePrefix starts the names of the tables that store the entries of global indexes.
const IndexTablePrefix = "_pelorus_index_"

// StagingTablePrefix starts the names of the tables that hold the source rows of a materialized
// query.
const StagingTablePrefix = "_rows_of_"

// IsIndexTable reports whether a name is reserved for an index table. It ignores case, as a server
// with lower_case_table_names does.
func IsIndexTable(name string) bool {
	return len(name) >= len(IndexTablePrefix) && strings.EqualFold(name[:len(IndexTablePrefix)], IndexTablePrefix)
}

// IsInternalTable reports whether a table in an application's database belongs to Pelorus.
func IsInternalTable(name string) bool { return IsHelperTable(name) || IsIndexTable(name) }

// WriteBlockPrefix is the name prefix of write block triggers. A write block rejects application
// writes to one table while the server's other tables keep serving.
const WriteBlockPrefix = "pelorus_block_"

// GeneratedTablePattern is a regular expression, valid in Go and on the servers, for the names that
// Pelorus generates. Each has an ID that no application chooses by accident. The staging tables of
// materializations have none, and are known from their movements instead.
const GeneratedTablePattern = "^(" + HelperTablePrefix + "[0-9a-f]{8}_(old|new|dropped)|" +
	RevertTablePrefix + "[0-9a-f]{8}_[0-9]+|" +
	HelperTablePrefix + "(restore|trial|result|stale|kept|sort)_[0-9a-f]{12}(_.*)?|" +
	IndexTablePrefix + "[0-9a-f]{16})$"

var generatedTable = regexp.MustCompile(GeneratedTablePattern)

// IsGeneratedTable reports whether the name of a table matches GeneratedTablePattern.
func IsGeneratedTable(name string) bool { return generatedTable.MatchString(name) }

// HasPrefix reports whether a name starts like that of a helper table, an index table or a
// write block. It ignores case, as a server with lower_case_table_names does, and does not
// allocate.
func HasPrefix(name string) bool {
	prefixes := [...]string{HelperTablePrefix, StagingTablePrefix, IndexTablePrefix, WriteBlockPrefix}
	return slices.ContainsFunc(prefixes[:], func(prefix string) bool {
		return len(name) >= len(prefix) && strings.EqualFold(name[:len(prefix)], prefix)
	})
}

// NameIn returns the first identifier in a view or stored code for which HasPrefix
// holds, or "". Bodies have no syntax tree, so any identifier counts.
func NameIn(code []byte, mode parse.Mode) string {
	for _, token := range parse.Lexemes(code, mode) {
		if HasPrefix(token.Name) {
			return token.Name
		}
	}
	return ""
}
