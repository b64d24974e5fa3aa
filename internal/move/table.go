// Package move knows the tables whose rows are to be moved or compared: by which columns their rows are told apart and gone through in
// order, and the statements that do it on servers of both families.
//
// It runs no statement and reads no definition by itself (move/diff does), and it does not decide which rows belong where. What it
// writes is for sessions that Session has prepared.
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

// Session are the statements that prepare a session for those of this package: values come as they are stored, in their own character sets, and
// times in UTC, also dates that no calendar has.
func Session() []string {
	return []string{"SET NAMES utf8mb4", "SET character_set_results = NULL, time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES', sql_quote_show_create = 1, group_concat_max_len = " + itoa(listBytes)}
}

// Column is a column as information_schema.COLUMNS describes it.
type Column struct {
	Name string // COLUMN_NAME
	Type string // COLUMN_TYPE, such as "int unsigned"
	// Charset is CHARACTER_SET_NAME and Collation COLLATION_NAME, "" if that is NULL.
	Charset, Collation string
	Nullable           bool
	// Generated columns are computed by each server for itself.
	Generated bool
	// kind, zeros and taken, which is what vindexes take its values for, are known once the column is one of a table.
	kind  class
	zeros bool
	taken vindex.ValueKind
	// whole says that a document is compared without the .0 of its numbers.
	whole bool
}

// Index is a key as information_schema.STATISTICS describes it.
type Index struct {
	Name   string
	Unique bool
	// Hidden says that the server keeps it, and what it demands, but uses it for no statement.
	Hidden bool
	// Hashed says that the server keeps hashes of the values, as MariaDB does for a unique key that is too long for an index. It has no order.
	Hashed bool
	Parts  []Part
}

// Part is a column of a key.
type Part struct {
	Column string
	// Prefix says that only the beginning of the column is in the key.
	Prefix bool
	// Descending says that the key has the greatest value first.
	Descending bool
}

// Table is what is known about a table. It does not change.
type Table struct {
	Database, Name string
	Columns        []Column
	// index is the key by which rows are told apart, "" if there is none, and key the places of its columns.
	index string
	key   []int
	// written are the places of the columns that are not generated.
	written []int
	// filed says that the rows which are read are made for LOAD DATA.
	filed bool
	// home are the places of the columns that tell from which of several sources a row is; nil if there is one.
	home []int
	// others are its other unique keys.
	others uniques
	// descending is what Descending says.
	descending uint64
	// canEdit and mustEdit are what editable says.
	canEdit, mustEdit uint64
}

// NewTable finds the key by which the rows of a table are told apart: the primary key, or the unique key with the fewest columns of which none can be
// NULL, cut off, or a floating-point number. There may be none: see Walkable.
func NewTable(database, name string, columns []Column, indexes []Index) (*Table, error) {
	if len(columns) == 0 {
		return nil, fmt.Errorf("table %s.%s has no columns", database, name)
	}
	t := &Table{Database: database, Name: name, Columns: slices.Clone(columns)}
	for i := range t.Columns {
		c := &t.Columns[i]
		c.kind, c.zeros = c.classOf(), strings.Contains(strings.ToLower(c.Type), "zerofill")
		c.taken = c.vindexKind()
		if !c.Generated {
			t.written = append(t.written, i)
		}
	}
	for _, x := range indexes {
		key, ok := t.keyOf(x)
		if !ok || t.index == "PRIMARY" || t.key != nil && x.Name != "PRIMARY" && len(key) >= len(t.key) {
			continue
		}
		t.index, t.key, t.descending = x.Name, key, 0
		ascends := slices.ContainsFunc(x.Parts, func(p Part) bool { return !p.Descending })
		for i, p := range x.Parts {
			if p.Descending && ascends {
				t.descending |= 1 << i
			}
		}
	}
	t.others = t.uniquesOf(indexes)
	t.canEdit, t.mustEdit = t.editable()
	return t, nil
}

// Like says that another table has the same columns and key, but for collations, of which each family and release has its own.
func (t *Table) Like(other *Table) bool {
	return slices.Equal(t.key, other.key) && slices.EqualFunc(t.Columns, other.Columns, func(a, b Column) bool {
		a.Collation = b.Collation
		return a == b
	})
}

// column is the place of a column, -1 if there is none of that name.
func (t *Table) column(name string) int {
	return slices.IndexFunc(t.Columns, func(c Column) bool { return strings.EqualFold(c.Name, name) })
}

// keyOf returns the places of an index's columns, and whether rows can be told apart and ordered by them.
func (t *Table) keyOf(x Index) (places []int, ok bool) {
	if !x.Unique || x.Hidden || x.Hashed || len(x.Parts) == 0 {
		return nil, false
	}
	for _, p := range x.Parts {
		i := t.column(p.Column)
		if i < 0 || p.Prefix || t.Columns[i].Nullable || t.Columns[i].class() == inexact || t.Columns[i].class() == shape {
			return nil, false
		}
		places = append(places, i)
	}
	return places, true
}

// Walkable says whether the rows can be told apart. If not they can be compared only all at once.
func (t *Table) Walkable() bool { return t.key != nil }

// Copyable says whether the rows can be told apart by what is written of them, which a key of generated columns does not allow.
func (t *Table) Copyable() bool {
	return t.Walkable() && !slices.ContainsFunc(t.key, func(at int) bool { return t.Columns[at].Generated })
}

// counted says that the key is one whole number.
func (t *Table) counted() bool { return len(t.key) == 1 && t.Columns[t.key[0]].integer() }

// Bulky says that a value may have more than 64 KB.
func (t *Table) Bulky() bool {
	return slices.ContainsFunc(t.written, func(at int) bool {
		c := &t.Columns[at]
		return c.long() && c.base() != "text" && c.base() != "blob"
	})
}

// Shared returns the table for a target that gets rows of it from several sources. columns, those that place a row, tell whose a row is: it may have left one source for
// another under the same key, and what is heard of it from the old one, perhaps later, does not concern it any more.
func (t *Table) Shared(columns []string) *Table {
	out, several := *t, len(t.others.keys) > 0
	for i, c := range t.Columns {
		if !c.Generated && c.class() != shape && slices.ContainsFunc(columns, func(name string) bool { return strings.EqualFold(c.Name, name) }) {
			out.home, several = append(out.home, i), several || c.class() == text || !slices.Contains(t.key, i)
		}
	}
	if !several { // no row stands in the way of one from another source
		return t
	}
	return &out
}

func (t *Table) unshared() *Table {
	out := *t
	out.home = nil
	return &out
}

// As returns the same table under another name in another database; "" is its own.
func (t *Table) As(database, name string) *Table {
	out := *t
	out.Database, out.Name = cmp.Or(database, t.Database), cmp.Or(name, t.Name)
	return &out
}

// Key returns the names of the columns by which rows are told apart.
func (t *Table) Key() []string {
	out := make([]string, len(t.key))
	for i, at := range t.key {
		out[i] = t.Columns[at].Name
	}
	return out
}

// quotedKey are the names of the key's columns for statements.
func (t *Table) quotedKey() []string {
	out := t.Key()
	for i, n := range out {
		out[i] = value.Ident(n)
	}
	return out
}

// hashPrefix begins the name of the column in which MariaDB keeps the hashes of a Hashed key. Such columns stand behind all others, and only replication streams have them.
const hashPrefix = "DB_ROW_HASH_"

// Define is event.Table.Define with this table's columns.
func (t *Table) Define(logged *event.Table) error {
	var all []event.Definition
	for _, c := range t.Columns {
		all = append(all, event.Definition{Name: c.Name, Type: c.Type, Charset: c.Charset})
	}
	if t.fits(logged) {
		for _, c := range logged.Columns[len(all):] {
			all = append(all, event.Definition{Name: hashPrefix + strings.TrimPrefix(c.Name, hashPrefix), Type: "bigint unsigned"})
		}
	}
	return logged.Define(all)
}

// fits says whether a replication stream has as many columns as the table, besides those of hashes. Where it names them they need not be those of this table's keys: that may be described by a target.
func (t *Table) fits(logged *event.Table) bool {
	more := len(logged.Columns) - len(t.Columns)
	return more == 0 || more == t.others.hashed || more > 0 && t.Internal(logged.Columns[len(t.Columns)].Name)
}

// Internal says that a column of a replication stream is the server's own, and none of the table. That may be nil if it is gone.
func (t *Table) Internal(column string) bool {
	return strings.HasPrefix(column, hashPrefix) && (t == nil || t.column(column) < 0)
}

// String is the table's name for statements.
func (t *Table) String() string { return value.Ident(t.Database) + "." + value.Ident(t.Name) }

// class is how a column's values are read and written.
type class int

const (
	unset    class = iota
	number         // its text is a literal
	inexact        // FLOAT, whose text has too few digits, and DOUBLE
	folded         // ENUM, SET and BIT: a number inside
	text           // characters in a character set
	octets         // bytes
	quoted         // times, and MariaDB's UUID and addresses: the text in quotes
	document       // JSON of MySQL, which has no character set in information_schema
	shape          // geometries and vectors: bytes that text functions refuse
)

// classes are those of the types that are not quoted; see Column.class.
var classes = map[string]class{
	"tinyint": number, "smallint": number, "mediumint": number, "int": number, "bigint": number, "decimal": number, "year": number,
	"float": inexact, "double": inexact,
	"enum": folded, "set": folded, "bit": folded,
	"char": text, "varchar": text, "tinytext": text, "text": text, "mediumtext": text, "longtext": text,
	"binary": octets, "varbinary": octets, "tinyblob": octets, "blob": octets, "mediumblob": octets, "longblob": octets,
	"json":     document,
	"geometry": shape, "point": shape, "linestring": shape, "polygon": shape, "multipoint": shape, "multilinestring": shape, "multipolygon": shape,
	"geometrycollection": shape, "geomcollection": shape, "vector": shape,
}

// base is the type's name without what stands behind it.
func (c *Column) base() string {
	t := strings.ToLower(c.Type)
	if i := strings.IndexAny(t, "( "); i >= 0 {
		t = t[:i]
	}
	return t
}

// integer says that the values are whole numbers, and not years.
func (c *Column) integer() bool { return c.class() == number && strings.HasSuffix(c.base(), "int") }

func (c *Column) class() class {
	if c.kind != unset {
		return c.kind
	}
	return c.classOf()
}

func (c *Column) classOf() class {
	if k, ok := classes[c.base()]; ok {
		return k
	}
	return quoted
}

// long says that values may be so long that a row of them, as one string, would exceed what a server allows for strings.
func (c *Column) long() bool {
	switch c.base() {
	case "mediumtext", "longtext", "mediumblob", "longblob", "json", "text", "blob", "vector":
		return true
	}
	return c.class() == shape
}
