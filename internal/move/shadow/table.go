package shadow

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// column adds to a column definition the methods that decide how its values are converted.
type column catalog.Column

// table adds to a table the lookups that a plan needs.
type table struct{ *move.Table }

func loadTable(ctx context.Context, conn *client.Conn, database, name string) (*table, error) {
	t, err := tabledef.LoadOne(ctx, conn, database, name)
	return &table{t}, err
}

// column returns the named column, or nil. Names are compared without case. The same column always
// has the same address.
func (t *table) column(name string) *column { return (*column)(t.Definition.Column(name)) }

// indexFor returns the name of an index that finds a row by the given columns, or "". It must start
// with all of them, in any order, or be a unique key on some.
func (t *table) indexFor(columns []*column) string {
	isOther := func(p catalog.IndexPart) bool { return !slices.Contains(columns, t.column(p.Column)) }
	for _, x := range t.IndexesByName() {
		if x.Invisible || t.Definition.IsHashed(x) {
			continue
		}
		leading := x.Parts[:min(len(x.Parts), len(columns))]
		findsOneRow := x.Unique || len(leading) == len(columns)
		if findsOneRow && !slices.ContainsFunc(leading, isOther) {
			return x.Name
		}
	}
	return ""
}

// maxChars returns an upper bound for the characters in a string column, and 0 for other types.
func (c *column) maxChars() int64 {
	switch c.Base {
	case "char", "varchar", "binary", "varbinary":
		return int64(c.Length)
	case "tinytext", "tinyblob":
		return 1<<8 - 1
	case "text", "blob":
		return 1<<16 - 1
	case "mediumtext", "mediumblob":
		return 1<<24 - 1
	case "longtext", "longblob":
		return 1<<32 - 1
	}
	return 0
}

// maxBytes is like maxChars for bytes. It is exact except for CHAR and VARCHAR, for which it
// assumes the widest character set.
func (c *column) maxBytes() int64 {
	if c.is("char", "varchar") {
		return 4 * c.maxChars()
	}
	return c.maxChars()
}

func (c *column) is(bases ...string) bool { return slices.Contains(bases, c.Base) }

func (c *column) isExactNumber() bool {
	return c.is("tinyint", "smallint", "mediumint", "int", "bigint", "decimal")
}

func (c *column) isText() bool { return c.is("char", "varchar") || strings.HasSuffix(c.Base, "text") }

func (c *column) isBytes() bool {
	return c.is("binary", "varbinary") || strings.HasSuffix(c.Base, "blob")
}

func (c *column) isDate() bool { return c.is("date", "datetime", "timestamp") }

func (c *column) isSpatial() bool {
	return strings.HasPrefix(c.Base, "geom") || strings.HasPrefix(c.Base, "multi") ||
		c.is("point", "linestring", "polygon", "vector")
}

// sameType reports whether two columns store each value in the same way.
func (c *column) sameType(other *column) bool {
	return c.SQL == other.SQL && c.Charset == other.Charset
}

// in returns the column's name, qualified by a table alias.
func (c *column) in(alias string) string { return alias + "." + value.Ident(c.Name) }

// implicitDefault returns the value that ALTER TABLE stores in a new NOT NULL column without a
// default. See "Data Type Default Values" in the MySQL manual.
func (c *column) implicitDefault() string {
	switch {
	case c.isText(), c.isBytes(), c.isSpatial():
		return "''"
	case c.is("enum"):
		return "1"
	case c.is("json"):
		return "'null'"
	case c.is("uuid"):
		return "'00000000-0000-0000-0000-000000000000'"
	case c.is("inet6"):
		return "'::'"
	case c.is("inet4"):
		return "'0.0.0.0'"
	}
	return "0"
}
