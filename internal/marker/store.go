package marker

import (
	"crypto/sha256"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Each server has its keys as rows of the sidecar's table meta, which no user can read. Its agent
// adds those of new passwords, and never deletes one, because the binlogs outlive a rotation. A
// backup or a clone copies the rows.

const rowPrefix = "marker_key_"

// ReadSQL selects the name and the value of each stored key. See Key.RowName and FromRow.
const ReadSQL = "SELECT name, value FROM " + flavor.Sidecar + ".meta WHERE name LIKE '" + rowPrefix + "%'"

// RowName returns the name of the row that stores the key.
func (k *Key) RowName() string { return fmt.Sprintf("%s%.8x", rowPrefix, sha256.Sum256(k.secret)) }

// StoreSQL returns the statements that store the key. Run them outside the binlog.
func (k *Key) StoreSQL() []string {
	// The variable keeps the key out of error messages, which quote the start of a statement.
	return []string{
		fmt.Sprintf("SET @marker_key = x'%x'", k.secret),
		"REPLACE INTO " + flavor.Sidecar + ".meta (name, value) VALUES ('" + k.RowName() + "', @marker_key)",
	}
}

// FromRow returns the key for a value that ReadSQL has selected. It retains the value.
func FromRow(value []byte) *Key { return &Key{secret: value} }
