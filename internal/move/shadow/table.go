package shadow

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// column is a column with the properties that decide how it is converted.
type column struct {
	move.Column
	// base is the type name without length or attributes.
	base string
	// chars and bytes are the maximum length of a string. scale is the number of fractional digits
	// of a number or a time, or -1.
	chars, bytes, scale       int64
	hasDefault, autoIncrement bool
}

// table is the definition of a table.
type table struct {
	database, name string
	columns        []column
	indexes        []move.Index
}

func loadTable(ctx context.Context, conn *client.Conn, database, name string) (*table, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT column_name, column_type, character_set_name, collation_name, "+
		"is_nullable, generation_expression, data_type, COALESCE(character_maximum_length, 0), "+
		"COALESCE(character_octet_length, 0), COALESCE(numeric_scale, datetime_precision, -1), "+
		"column_default IS NOT NULL, extra FROM information_schema.columns WHERE table_schema = "+
		value.String(database)+" AND table_name = "+value.String(name)+" ORDER BY ordinal_position")
	if err != nil {
		return nil, fmt.Errorf("read the columns of table %s: %w", name, err)
	}
	if len(rows) == 0 {
		return nil, fmt.Errorf("%w: database %s has no %s", diff.ErrNoTable, database, name)
	}
	t := &table{database: database, name: name}
	for _, r := range rows {
		number := func(i int) int64 { n, _ := strconv.ParseFloat(r[i].String(), 64); return int64(n) }
		t.columns = append(t.columns, column{
			Column: move.Column{
				Name: r[0].String(), Type: r[1].String(), Charset: r[2].String(), Collation: r[3].String(),
				Nullable: r[4].String() == "YES", Generated: r[5].String() != "",
			},
			base: strings.ToLower(r[6].String()), chars: number(7), bytes: number(8), scale: number(9),
			hasDefault: number(10) == 1, autoIncrement: strings.Contains(r[11].String(), "auto_increment"),
		})
	}
	t.indexes, err = diff.Indexes(ctx, conn, database, name)
	return t, err
}

func (t *table) String() string { return value.Ident(t.database) + "." + value.Ident(t.name) }

// column returns the named column, or nil. Names are compared without case.
func (t *table) column(name string) *column {
	if i := slices.IndexFunc(t.columns, func(c column) bool { return strings.EqualFold(c.Name, name) }); i >= 0 {
		return &t.columns[i]
	}
	return nil
}

// scanner returns the table for scans, with the best of the given indexes as its key.
func (t *table) scanner(indexes ...move.Index) *move.Table {
	columns := make([]move.Column, len(t.columns))
	for i, c := range t.columns {
		columns[i] = c.Column
	}
	out, _ := move.NewTable(t.database, t.name, columns, indexes) // t has columns
	return out
}

// indexFor returns the name of an index that finds a row by the given columns, or "". It must start
// with all of them, in any order, or be a unique key on some.
func (t *table) indexFor(columns []*column) string {
	for _, x := range t.indexes {
		n := min(len(x.Parts), len(columns))
		if (x.Unique || n == len(columns)) && !x.Invisible && !x.Hashed &&
			!slices.ContainsFunc(x.Parts[:n], func(p move.IndexPart) bool {
				return !slices.Contains(columns, t.column(p.Column))
			}) {
			return x.Name
		}
	}
	return ""
}

func (c *column) is(bases ...string) bool { return slices.Contains(bases, c.base) }

func (c *column) isExactNumber() bool {
	return c.is("tinyint", "smallint", "mediumint", "int", "bigint", "decimal")
}

func (c *column) isText() bool { return c.is("char", "varchar") || strings.HasSuffix(c.base, "text") }

func (c *column) isBytes() bool {
	return c.is("binary", "varbinary") || strings.HasSuffix(c.base, "blob")
}

func (c *column) isDate() bool { return c.is("date", "datetime", "timestamp") }

func (c *column) isSpatial() bool {
	return strings.HasPrefix(c.base, "geom") || strings.HasPrefix(c.base, "multi") ||
		c.is("point", "linestring", "polygon", "vector")
}

// sameType reports whether two columns store each value in the same way.
func (c *column) sameType(other *column) bool {
	return c.Type == other.Type && c.Charset == other.Charset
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
