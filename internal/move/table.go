// Package move describes tables whose rows are moved or compared, and builds the SQL for this on
// MySQL and MariaDB. It chooses the key by which rows are identified and scanned. It also builds
// the statements that track streams and block writes during a cutover.
//
// The package executes no SQL; package diff loads the table definitions. Run the statements in
// sessions initialized with SessionSQL.
package move

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// SessionSQL returns the statements that initialize a session for this package. Strings are
// returned in their stored character sets, times are in UTC, and invalid dates are allowed.
func SessionSQL() []string {
	return []string{
		"SET NAMES utf8mb4",
		"SET character_set_results = NULL, time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES', " +
			"sql_quote_show_create = 1, group_concat_max_len = " + itoa(groupConcatMaxLen),
	}
}

// Column is a column as information_schema.COLUMNS describes it.
type Column struct {
	Name string // COLUMN_NAME
	Type string // COLUMN_TYPE, such as "int unsigned"
	// Charset is CHARACTER_SET_NAME and Collation COLLATION_NAME, "" if that is NULL.
	Charset, Collation string
	Nullable           bool
	// Generated is true for generated columns, which each server computes itself.
	Generated bool
	// kind, zerofill and vindexValueKind are derived from Type by NewTable.
	kind            typeClass
	zerofill        bool
	vindexValueKind vindex.ValueKind
	// stripFractions is true if JSON numbers are compared without a trailing ".0".
	stripFractions bool
	// ignoreJSONTypes is true if JSON values are compared by their text alone.
	ignoreJSONTypes bool
}

// Index is a key as information_schema.STATISTICS describes it.
type Index struct {
	Name   string
	Unique bool
	// Invisible is true if the server maintains and enforces the index but does not use it for
	// queries.
	Invisible bool
	// Hashed is true if the index stores hashes of the values, as MariaDB does for long unique
	// keys. Such an index is unordered.
	Hashed bool
	Parts  []IndexPart
}

// IndexPart is a column of an index.
type IndexPart struct {
	Column string
	// Prefix is true if only a prefix of the column is indexed.
	Prefix bool
	// Descending is true for a DESC key part.
	Descending bool
}

// Table describes a table. It is immutable.
type Table struct {
	Database, Name string
	Columns        []Column
	// index names the index that identifies rows, or is "". key holds the positions of its columns.
	index string
	key   []int
	// writable holds the positions of the columns that are not generated.
	writable []int
	// useLoadData is true if copied rows are encoded for LOAD DATA.
	useLoadData bool
	// shardKey holds the positions of the columns that determine a row's source shard. It is nil
	// for a single source.
	shardKey []int
	// secondary describes the other unique keys.
	secondary uniqueKeys
	// qualifier precedes the column names in range conditions.
	qualifier string
	// descending is the bitmap that Descending returns.
	descending uint64
	// canEdit and mustEdit cache the results of editableColumns.
	canEdit, mustEdit uint64
}

// NewTable creates a Table and chooses the key that identifies its rows. It prefers the primary
// key, then the unique key with the fewest columns. Keys with nullable, prefix or floating-point
// columns do not qualify, so there may be none (see HasKey).
func NewTable(database, name string, columns []Column, indexes []Index) (*Table, error) {
	if len(columns) == 0 {
		return nil, fmt.Errorf("table %s.%s has no columns", database, name)
	}
	t := &Table{Database: database, Name: name, Columns: slices.Clone(columns)}
	for i := range t.Columns {
		c := &t.Columns[i]
		c.kind, c.zerofill = c.classOf(), strings.Contains(strings.ToLower(c.Type), "zerofill")
		c.vindexValueKind = c.vindexKind()
		if !c.Generated {
			t.writable = append(t.writable, i)
		}
	}
	for _, x := range indexes {
		key, ok := t.usableKey(x)
		if !ok || t.index == "PRIMARY" || t.key != nil && x.Name != "PRIMARY" && len(key) >= len(t.key) {
			continue
		}
		t.index, t.key, t.descending = x.Name, key, 0
		ascends := slices.ContainsFunc(x.Parts, func(p IndexPart) bool { return !p.Descending })
		for i, p := range x.Parts {
			if p.Descending && ascends {
				t.descending |= 1 << i
			}
		}
	}
	t.secondary = t.secondaryKeys(indexes)
	if !t.HasKey() { // see keyless.go
		t.secondary.columns, t.secondary.keys = t.writable, nil
	}
	t.canEdit, t.mustEdit = t.editableColumns()
	return t, nil
}

// SameSchema reports whether other has the same columns and key. It ignores collations, which
// differ between flavors and versions.
func (t *Table) SameSchema(other *Table) bool {
	return slices.Equal(t.key, other.key) && slices.EqualFunc(t.Columns, other.Columns, func(a, b Column) bool {
		a.Collation = b.Collation
		return a == b
	})
}

// columnIndex returns the position of the named column, or -1.
func (t *Table) columnIndex(name string) int {
	return slices.IndexFunc(t.Columns, func(c Column) bool { return strings.EqualFold(c.Name, name) })
}

// usableKey returns the column positions of an index and reports whether it can identify and order
// rows.
func (t *Table) usableKey(x Index) (columns []int, ok bool) {
	if !x.Unique || x.Invisible || x.Hashed || len(x.Parts) == 0 {
		return nil, false
	}
	for _, p := range x.Parts {
		i := t.columnIndex(p.Column)
		if i < 0 || p.Prefix || t.Columns[i].Nullable || t.Columns[i].class() == classFloat ||
			t.Columns[i].class() == classSpatial {
			return nil, false
		}
		columns = append(columns, i)
	}
	return columns, true
}

// HasKey reports whether the table has a key that identifies its rows. A table without one can only
// be copied and compared as a whole.
func (t *Table) HasKey() bool { return t.key != nil }

// Copyable reports whether the table has a key without generated columns, so that the written
// values identify a row.
func (t *Table) Copyable() bool {
	return t.HasKey() && !slices.ContainsFunc(t.key, func(at int) bool { return t.Columns[at].Generated })
}

// hasIntegerKey reports whether the key is a single integer column.
func (t *Table) hasIntegerKey() bool { return len(t.key) == 1 && t.Columns[t.key[0]].isInteger() }

// HasLargeValues reports whether a value can exceed 64 KB.
func (t *Table) HasLargeValues() bool {
	return slices.ContainsFunc(t.writable, func(at int) bool {
		c := &t.Columns[at]
		return c.isLOB() && c.baseType() != "text" && c.baseType() != "blob"
	})
}

// MultiSource returns the table for a target that merges rows from several sources. columns are the
// sharding columns, which determine the source that owns a row. A row can move between sources and
// keep its key. Changes that arrive late from its old source must then not affect it.
func (t *Table) MultiSource(columns []string) *Table {
	out, canConflict := *t, len(t.secondary.keys) > 0
	for i, c := range t.Columns {
		if !c.Generated && c.class() != classSpatial && slices.ContainsFunc(columns, func(name string) bool {
			return strings.EqualFold(c.Name, name)
		}) {
			out.shardKey, canConflict = append(out.shardKey, i), canConflict || c.class() == classText ||
				!slices.Contains(t.key, i)
		}
	}
	if !canConflict || !t.HasKey() { // rows from different sources cannot conflict
		return t
	}
	return &out
}

func (t *Table) singleSource() *Table {
	out := *t
	out.shardKey = nil
	return &out
}

// WithName returns a copy of t with another database and name. An empty argument keeps the current
// value.
func (t *Table) WithName(database, name string) *Table {
	out := *t
	out.Database, out.Name = cmp.Or(database, t.Database), cmp.Or(name, t.Name)
	return &out
}

// KeyColumns returns the names of the columns that identify a row.
func (t *Table) KeyColumns() []string {
	out := make([]string, len(t.key))
	for i, at := range t.key {
		out[i] = t.Columns[at].Name
	}
	return out
}

// quotedKey returns the quoted names of the key columns.
func (t *Table) quotedKey() []string {
	out := t.KeyColumns()
	for i, n := range out {
		out[i] = value.Ident(n)
	}
	return out
}

// hashPrefix is the name prefix of the hidden columns in which MariaDB stores the hashes of Hashed
// keys. They follow all other columns and appear only in the binlog.
const hashPrefix = "DB_ROW_HASH_"

// Define calls event.Table.Define with this table's columns.
func (t *Table) Define(logged *event.Table) error {
	var all []event.Definition
	for _, c := range t.Columns {
		all = append(all, event.Definition{Name: c.Name, Type: c.Type, Charset: c.Charset})
	}
	if t.matchesColumnCount(logged) {
		for _, c := range logged.Columns[len(all):] {
			all = append(all, event.Definition{
				Name: hashPrefix + strings.TrimPrefix(c.Name, hashPrefix), Type: "bigint unsigned",
			})
		}
	}
	return logged.Define(all)
}

// matchesColumnCount reports whether a binlog table map has as many columns as t, ignoring hash
// columns. Hash columns that the binlog names need not match the keys of t, because t may have been
// loaded from a target.
func (t *Table) matchesColumnCount(logged *event.Table) bool {
	extra := len(logged.Columns) - len(t.Columns)
	return extra == 0 || extra == t.secondary.hashed ||
		extra > 0 && t.IsInternalColumn(logged.Columns[len(t.Columns)].Name)
}

// IsInternalColumn reports whether a binlog column is a hidden column of the server. t may be nil
// if the table was dropped.
func (t *Table) IsInternalColumn(column string) bool {
	return strings.HasPrefix(column, hashPrefix) && (t == nil || t.columnIndex(column) < 0)
}

// String returns the quoted, qualified table name.
func (t *Table) String() string { return value.Ident(t.Database) + "." + value.Ident(t.Name) }

// typeClass groups column types by how their values are read and written.
type typeClass int

const (
	classUnset   typeClass = iota
	classNumber            // the text form is a valid literal
	classFloat             // FLOAT, whose text form loses digits, and DOUBLE
	classOrdinal           // ENUM, SET and BIT, which are stored as numbers
	classText              // character strings
	classBinary            // binary strings
	classQuoted            // temporal types and MariaDB's UUID and INET types
	classJSON              // MySQL's JSON, which has no character set in information_schema
	classSpatial           // geometries and vectors, which string functions reject
)

// typeClasses maps type names to classes. Unlisted types are classQuoted.
var typeClasses = map[string]typeClass{
	"tinyint": classNumber, "smallint": classNumber, "mediumint": classNumber, "int": classNumber,
	"bigint": classNumber, "decimal": classNumber, "year": classNumber,
	"float": classFloat, "double": classFloat,
	"enum": classOrdinal, "set": classOrdinal, "bit": classOrdinal,
	"char": classText, "varchar": classText, "tinytext": classText, "text": classText, "mediumtext": classText,
	"longtext": classText,
	"binary":   classBinary, "varbinary": classBinary, "tinyblob": classBinary, "blob": classBinary,
	"mediumblob": classBinary, "longblob": classBinary,
	"json":     classJSON,
	"geometry": classSpatial, "point": classSpatial, "linestring": classSpatial, "polygon": classSpatial,
	"multipoint": classSpatial, "multilinestring": classSpatial, "multipolygon": classSpatial,
	"geometrycollection": classSpatial, "geomcollection": classSpatial, "vector": classSpatial,
}

// baseType returns the type name without length or attributes.
func (c *Column) baseType() string {
	t := strings.ToLower(c.Type)
	if i := strings.IndexAny(t, "( "); i >= 0 {
		t = t[:i]
	}
	return t
}

// isInteger reports whether the column has an integer type. YEAR does not count.
func (c *Column) isInteger() bool {
	return c.class() == classNumber && strings.HasSuffix(c.baseType(), "int")
}

func (c *Column) class() typeClass {
	if c.kind != classUnset {
		return c.kind
	}
	return c.classOf()
}

func (c *Column) classOf() typeClass {
	if k, ok := typeClasses[c.baseType()]; ok {
		return k
	}
	return classQuoted
}

// isLOB reports whether values can be so long that a concatenated row would exceed the server's
// limit for strings.
func (c *Column) isLOB() bool {
	switch c.baseType() {
	case "mediumtext", "longtext", "mediumblob", "longblob", "json", "text", "blob", "vector":
		return true
	}
	return c.class() == classSpatial
}
