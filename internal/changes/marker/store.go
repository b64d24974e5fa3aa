package marker

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Each server has its keys as rows of the sidecar's table meta, which no user can read. Its agent
// adds those of new passwords, and never deletes one, because the binlogs outlive a rotation. A
// backup or a clone copies the rows.
//
// Those rows are not replicated, and an agent that was down can have missed a generation of
// passwords. A primary therefore also logs a copy of each key before anything is signed with it.

const rowPrefix = "marker_key_"

// ReadSQL selects the name and the value of each stored key. See Key.RowName and FromRow.
const ReadSQL = "SELECT name, value FROM " + flavor.Sidecar + ".meta WHERE name LIKE '" + rowPrefix + "%'"

// RowName returns the name of the row that stores the key.
func (k *Key) RowName() string { return fmt.Sprintf("%s%.8x", rowPrefix, sha256.Sum256(k.secret)) }

// StoreSQL returns the statements that store the key. Run them outside the binlog.
func (k *Key) StoreSQL() []string {
	return k.insertSQL(k.RowName())
}

func (k *Key) insertSQL(rowName string) []string {
	// The variable keeps the key out of error messages, which quote the start of a statement.
	return []string{
		fmt.Sprintf("SET @marker_key = x'%x'", k.secret),
		"REPLACE INTO " + flavor.Sidecar + ".meta (name, value) VALUES ('" + rowName + "', @marker_key)",
	}
}

// LogSQL returns the statements that copy into the binlog each key that is not there yet. Run them
// on a primary. stored has the rows of ReadSQL by name. unique is up to 32 random letters and
// digits, so that no replica can have a row of the same name, at which it would stop.
func LogSQL(stored map[string]string, unique string) (statements []string) {
	unlogged := maps.Clone(stored)
	for name := range stored {
		if original, _, isCopy := strings.Cut(name, "@"); isCopy {
			delete(unlogged, name)
			delete(unlogged, original)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(unlogged)) {
		key := FromRow([]byte(stored[name]))
		statements = append(statements, key.insertSQL(key.RowName()+"@"+unique)...)
	}
	return statements
}

// FromRow returns the key for a value that ReadSQL has selected. It retains the value.
func FromRow(value []byte) *Key { return &Key{secret: value} }
