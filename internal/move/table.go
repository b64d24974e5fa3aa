// Package move describes tables whose rows are moved or compared, and builds the SQL for this on
// MySQL and MariaDB. It chooses the key by which rows are identified and scanned. It also builds
// the statements that track streams and block writes during a cutover.
//
// The package executes no SQL; package tabledef loads the table definitions. Run the statements in
// sessions initialized with SessionSQL.
package move

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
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

// Column is a column together with the way in which its values are encoded.
type Column struct {
	// Column is the definition. Its SQL and Charset are normalized, so that they are the same on
	// all server versions.
	catalog.Column
	class           typeClass
	vindexValueKind vindex.ValueKind
	// stripFractions is true if JSON numbers are compared without a trailing ".0".
	stripFractions bool
	// ignoreJSONTypes is true if JSON values are compared by their text alone.
	ignoreJSONTypes bool
	// countJSONStrings is true if the number of a document's strings is compared too.
	countJSONStrings bool
}

// Table adds the scan key and the encoding of rows to the definition of a table. It is immutable.
type Table struct {
	// Database and Name locate the table. WithName can make Name differ from Definition.Name.
	Database, Name string
	Definition     *catalog.Table
	// Columns corresponds to Definition.Columns.
	Columns []Column
	// id is the value of WithID.
	id string
	// keepsCounter is set by KeepingCounter.
	keepsCounter bool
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
func NewTable(database string, definition *catalog.Table) (*Table, error) {
	if len(definition.Columns) == 0 {
		return nil, fmt.Errorf("table %s.%s has no columns", database, definition.Name)
	}
	t := &Table{Database: database, Name: definition.Name, Definition: definition}
	for i, c := range definition.Columns {
		t.Columns = append(t.Columns, newColumn(c))
		// Column.selectJSONExpr puts the name into an executable comment, in which quotes do not
		// count.
		hasCommentMarker := strings.Contains(c.Name, "*/") || strings.Contains(c.Name, "/*")
		if hasCommentMarker && t.Columns[i].class == classJSON {
			return nil, fmt.Errorf("cannot copy table %s.%s: the name of its JSON column %q has /* or */; rename it",
				database, definition.Name, c.Name)
		}
		if c.Generated == "" {
			t.writable = append(t.writable, i)
		}
	}
	indexes := t.IndexesByName()
	for _, x := range indexes {
		key, usable := t.usableKey(x)
		if !usable || t.index == "PRIMARY" {
			continue
		}
		if t.key == nil || x.Name == "PRIMARY" || len(key) < len(t.key) {
			t.setKey(x, key)
		}
	}
	t.secondary = t.secondaryKeys(indexes)
	if !t.HasKey() {
		// Such a table is a multiset, whose rows are identified by all their values (keyless.go).
		t.secondary.columns = t.writable
		t.secondary.keys = nil
	}
	t.canEdit, t.mustEdit = t.editableColumns()
	return t, nil
}

// IndexesByName returns the indexes sorted by name. The flavors list indexes in different orders,
// but a source and its target must choose the same key.
func (t *Table) IndexesByName() []catalog.Index {
	return slices.SortedFunc(slices.Values(t.Definition.Indexes), func(a, b catalog.Index) int {
		return strings.Compare(strings.ToUpper(a.Name), strings.ToUpper(b.Name))
	})
}

// setKey makes x the scan key. columns holds the positions of its columns.
func (t *Table) setKey(x catalog.Index, columns []int) {
	t.index = x.Name
	t.key = columns
	t.descending = 0
	// An index whose columns all descend is scanned backward, which yields ascending keys.
	if !slices.ContainsFunc(x.Parts, func(p catalog.IndexPart) bool { return !p.Descending }) {
		return
	}
	for i, p := range x.Parts {
		if p.Descending {
			t.descending |= 1 << i
		}
	}
}

// WithKey returns the table with x as its only index, so that x is the key if it qualifies.
func (t *Table) WithKey(x catalog.Index) *Table {
	definition := *t.Definition
	definition.Name = t.Name
	definition.Indexes = []catalog.Index{x}
	out, _ := NewTable(t.Database, &definition) // t has columns
	return out
}

func newColumn(definition catalog.Column) Column {
	c := Column{Column: definition, class: cmp.Or(typeClasses[definition.Base], classQuoted)}
	c.vindexValueKind = c.vindexKind()
	// Newer servers omit the display width, which matters only with ZEROFILL.
	if (c.isInteger() || c.Base == "year") && !c.Zerofill {
		if _, attributes, hasWidth := strings.Cut(c.SQL, ")"); hasWidth {
			c.SQL = c.Base + attributes
		}
	}
	// Servers before MySQL 8.0.30 and MariaDB 10.6 name the collations of utf8mb3 after utf8.
	if c.Charset == "utf8" {
		c.Charset = "utf8mb3"
	}
	return c
}

// IsGenerated reports whether each server computes the column's values itself.
func (c *Column) IsGenerated() bool { return c.Generated != "" }

// SameSchema reports whether other has the same columns and key. It ignores collations, which
// differ between flavors and versions.
func (t *Table) SameSchema(other *Table) bool {
	return slices.Equal(t.key, other.key) && slices.EqualFunc(t.Columns, other.Columns, func(a, b Column) bool {
		sameType := a.SQL == b.SQL && a.Charset == b.Charset && a.Nullable == b.Nullable
		return a.Name == b.Name && sameType && a.IsGenerated() == b.IsGenerated()
	})
}

// columnIndex returns the position of the named column, or -1.
func (t *Table) columnIndex(name string) int { return t.Definition.ColumnIndex(name) }

// usableKey returns the column positions of an index and reports whether it can identify and order
// rows.
func (t *Table) usableKey(x catalog.Index) (columns []int, ok bool) {
	// FORCE INDEX cannot name an invisible index, and a hashed one has no order.
	scannable := !x.Invisible && !t.Definition.IsHashed(x)
	if !x.Unique || !scannable || len(x.Parts) == 0 {
		return nil, false
	}
	for _, p := range x.Parts {
		i := t.columnIndex(p.Column)
		if i < 0 || p.Prefix > 0 { // an expression or a prefix does not order whole values
			return nil, false
		}
		// A unique key allows many rows with NULL. A literal may not equal the floating-point
		// number that it was printed from, and geometries have no order.
		c := &t.Columns[i]
		if c.Nullable || c.class == classFloat || c.class == classSpatial {
			return nil, false
		}
		columns = append(columns, i)
	}
	return columns, true
}

// HasKey reports whether the table has a key that identifies its rows. A table without one can only
// be copied and compared as a whole.
func (t *Table) HasKey() bool { return t.key != nil }

// ScansPrimaryKey reports whether that key is the primary key.
func (t *Table) ScansPrimaryKey() bool { return t.index == "PRIMARY" }

// Copyable reports whether the table has a key without generated columns, so that the written
// values identify a row.
func (t *Table) Copyable() bool {
	return t.HasKey() && !slices.ContainsFunc(t.key, func(at int) bool { return t.Columns[at].IsGenerated() })
}

// hasIntegerKey reports whether the key is a single integer column.
func (t *Table) hasIntegerKey() bool { return len(t.key) == 1 && t.Columns[t.key[0]].isInteger() }

// HasLargeValues reports whether a value can exceed 64 KB.
func (t *Table) HasLargeValues() bool {
	return slices.ContainsFunc(t.writable, func(at int) bool {
		c := &t.Columns[at]
		return c.isLOB() && c.Base != "text" && c.Base != "blob"
	})
}

// MultiSource returns the table for a target that merges rows from several sources. columns are the
// sharding columns, which determine the source that owns a row. A row can move between sources and
// keep its key. Changes that arrive late from its old source must then not affect it.
func (t *Table) MultiSource(columns []string) *Table {
	out, canConflict := *t, len(t.secondary.keys) > 0
	for i, c := range t.Columns {
		if !c.IsGenerated() && c.class != classSpatial && slices.ContainsFunc(columns, func(name string) bool {
			return strings.EqualFold(c.Name, name)
		}) {
			out.shardKey = append(out.shardKey, i)
			// If the key includes the sharding columns, equal keys come from the same source. That
			// does not hold for text, where different bytes can be equal.
			canConflict = canConflict || c.class == classText ||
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

// WithID returns a copy of t for which ID returns a result of TableID.
func (t *Table) WithID(id string) *Table {
	out := *t
	out.id = ""
	if id != t.Name {
		out.id = id
	}
	return &out
}

// ID identifies the table among those of a stream. It is the name, unless WithID has set another.
func (t *Table) ID() string { return cmp.Or(t.id, t.Name) }

// KeepingCounter returns the table for a target whose own AUTO_INCREMENT counter takes over from
// the source's. A Batch then also advances the counter for a row that it inserts and deletes.
func (t *Table) KeepingCounter() *Table {
	out := *t
	out.keepsCounter = t.hasIntegerKey() && t.Columns[t.key[0]].AutoIncrement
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

// hashPrefix is the name prefix of the hidden columns in which MariaDB stores the hashes of hashed
// keys. They follow all other columns and appear only in the binlog.
const hashPrefix = "DB_ROW_HASH_"

// Define calls event.Table.Define with this table's columns.
func (t *Table) Define(logged *event.Table) error {
	var all []event.Definition
	for _, c := range t.Columns {
		all = append(all, event.Definition{Name: c.Name, Type: c.SQL, Charset: c.Charset})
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
	if extra == 0 || extra == t.secondary.hashed {
		return true
	}
	return extra > 0 && t.IsInternalColumn(logged.Columns[len(t.Columns)].Name)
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
	classNumber  typeClass = iota + 1 // the text form is a valid literal
	classFloat                        // FLOAT, whose text form loses digits, and DOUBLE
	classOrdinal                      // ENUM, SET and BIT, which are stored as numbers
	classText                         // character strings
	classBinary                       // binary strings
	classQuoted                       // temporal types and MariaDB's UUID and INET types
	classJSON                         // MySQL's JSON, which has no character set in information_schema
	classSpatial                      // geometries and vectors, which string functions reject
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

// isInteger reports whether the column has an integer type. YEAR does not count.
func (c *Column) isInteger() bool {
	return c.class == classNumber && strings.HasSuffix(c.Base, "int")
}

// isLOB reports whether values can be so long that a concatenated row would exceed the server's
// limit for strings.
func (c *Column) isLOB() bool {
	switch c.Base {
	case "mediumtext", "longtext", "mediumblob", "longblob", "json", "text", "blob", "vector":
		return true
	}
	return c.class == classSpatial
}
