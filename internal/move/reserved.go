package move

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file tells Pelorus's own tables from those that only have a name like theirs. See
// docs/design/markers.md.

// GeneratedTablePattern is a regular expression, valid in Go and on the servers, for the names that
// Pelorus generates. Each has an ID that no application chooses by accident. The staging tables of
// materializations have none, and are known from their movements instead.
const GeneratedTablePattern = "^(" + HelperTablePrefix + "[0-9a-f]{8}_(old|new|dropped)|" +
	RevertTablePrefix + "[0-9a-f]{8}_[0-9]+|" +
	HelperTablePrefix + "(restore|trial|result|stale)_[0-9a-f]{12}(_.*)?|" +
	catalog.IndexTablePrefix + "[0-9a-f]{16})$"

var generatedTable = regexp.MustCompile(GeneratedTablePattern)

// IsGeneratedTable reports whether the name of a table matches GeneratedTablePattern.
func IsGeneratedTable(name string) bool { return generatedTable.MatchString(name) }

// IsReservedName reports whether a name starts like that of a helper table, an index table or a
// write block. It ignores case, as a server with lower_case_table_names does, and does not
// allocate.
func IsReservedName(name string) bool {
	prefixes := [...]string{HelperTablePrefix, catalog.StagingTablePrefix, catalog.IndexTablePrefix, WriteBlockPrefix}
	return slices.ContainsFunc(prefixes[:], func(prefix string) bool {
		return len(name) >= len(prefix) && strings.EqualFold(name[:len(prefix)], prefix)
	})
}

// ReservedNameIn returns the first identifier in a view or stored code for which IsReservedName
// holds, or "". Bodies have no syntax tree, so any identifier counts.
func ReservedNameIn(code []byte, mode parse.Mode) string {
	for _, token := range parse.Lexemes(code, mode) {
		if IsReservedName(token.Name) {
			return token.Name
		}
	}
	return ""
}
