package tabledef

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// Normalized returns the definition of a table without its name and other incidental text, for
// comparisons between servers of the same version. It returns "" if the table does not exist.
func Normalized(ctx context.Context, c Conn, database, table string) (string, error) {
	text, err := rawDefinition(ctx, c, database, table)
	if errno.IsMissingTable(err) {
		return "", nil
	}
	return edit(withLocalSequences(text, database), (*ddl.Definition).Normalized), err
}

// edit returns the result of change, or the text itself if it is not a table's definition.
func edit(definition string, change func(*ddl.Definition) string) string {
	d, err := ddl.ParseDefinition(definition)
	if err != nil { // SHOW CREATE TABLE also describes views
		return definition
	}
	return change(d)
}

// Digest returns a short hash of a result of Normalized.
func Digest(normalized string) string { return fmt.Sprintf("%.12x", sha256.Sum256([]byte(normalized))) }

// StripPartitioning removes the partition clause from a table definition.
func StripPartitioning(definition string) string {
	return edit(definition, (*ddl.Definition).WithoutPartitioning)
}

// StripCounter removes the next AUTO_INCREMENT value from a table definition.
func StripCounter(definition string) string {
	return edit(definition, (*ddl.Definition).WithoutCounter)
}

// Rename gives a table definition another name.
func Rename(definition, name string) string {
	return edit(definition, func(d *ddl.Definition) string { return d.Renamed(value.Ident(name)) })
}
