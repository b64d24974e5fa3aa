package tabledef

import (
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// This file deals with MySQL's option ENCRYPTION. A server prints it for every encrypted table, but
// for another table only if the default of its database is to encrypt. MariaDB has no such default,
// and prints its option ENCRYPTED just as it was given.

// IsEncrypted reports whether a table definition has ENCRYPTION='Y'.
func IsEncrypted(definition string) bool {
	d, err := ddl.ParseDefinition(definition)
	return err == nil && strings.EqualFold(d.Options.Value("ENCRYPTION"), "Y")
}

// ReadEncrypted returns IsEncrypted for a table on a server.
func ReadEncrypted(ctx context.Context, conn *client.Conn, database, table string) (bool, error) {
	if conn.IsMariaDB() {
		return false, nil
	}
	definition, err := rawDefinition(ctx, conn, database, table)
	return IsEncrypted(definition), err
}

// StripEncryption removes the option ENCRYPTION from the text of SHOW CREATE TABLE.
func StripEncryption(definition string) string {
	return edit(definition, func(d *ddl.Definition) string {
		o := d.Options.Get("ENCRYPTION")
		if o == nil {
			return d.Text
		}
		before, isInComment := strings.CutSuffix(d.Text[:o.Start], "/*!80016 ")
		after := d.Text[o.End:]
		if isInComment {
			after = strings.TrimPrefix(after, " */")
		}
		return strings.TrimSuffix(before, " ") + after
	})
}

// DefaultEncryptionSQL selects the name of each database and its default encryption. That is YES
// or NO, or empty on a server without the option.
const DefaultEncryptionSQL = "SELECT schema_name, CONCAT('' /*!80016 , default_encryption */) " +
	"FROM information_schema.schemata"

// SetDefaultEncryptionSQL returns the statement that gives a database a default encryption, which
// is YES or NO.
func SetDefaultEncryptionSQL(database, encryption string) string {
	return fmt.Sprintf("ALTER DATABASE %s DEFAULT ENCRYPTION = '%.1s'", value.Ident(database), encryption)
}
