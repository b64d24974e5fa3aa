// Package shardkey converts values to the type of a vindex column before the vindex maps them.
//
// A row's keyspace ID is that of its canonical key: the stored value as SELECT returns it in
// utf8mb4 and UTC, without ZEROFILL padding and without trailing spaces that the collation ignores.
// Gateways predict the canonical key from literals and parameters. Resharding and verification
// compute it from stored rows. If a prediction is not certain, a read goes to all shards and a
// write is refused.
package shardkey

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Session holds the session settings that affect conversions. The zero value means the defaults.
type Session struct {
	Charset  string // of literals and parameters, in lower case; empty for utf8mb4
	TimeZone string // time_zone in lower case; empty for the server's default
	// OtherRounding is true if sql_mode has TIME_TRUNCATE_FRACTIONAL or TIME_ROUND_FRACTIONAL.
	OtherRounding bool
	EmptyIsNull   bool // sql_mode has EMPTY_STRING_IS_NULL
	KeepsZero     bool // sql_mode has NO_AUTO_VALUE_ON_ZERO
	Lenient       bool // sql_mode is not strict
	// Increment and Offset are auto_increment_increment and auto_increment_offset, or 0 if unset.
	Increment, Offset uint64
	// SkipsForeignKeys is true if foreign_key_checks is off. It converts nothing, but the plans of
	// writes depend on it as they do on the others.
	SkipsForeignKeys bool
}

// Key is a vindex together with the types of the columns that it maps. It is immutable.
type Key struct {
	vindex   vindex.Vindex
	database string
	keyspace string
	columns  []column
	exact    bool
}

// New returns the key for one of t's column vindexes. A column that the catalog lacks is not
// converted.
func New(c *catalog.Catalog, t *vschema.Table, cv *vschema.ColumnVindex, s Session) *Key {
	k := &Key{vindex: cv.Vindex, database: t.Database.Name, keyspace: t.Database.Keyspace, exact: true}
	database := c.Database(t.Database.Name)
	table := database.Table(t.Name)
	for i, name := range cv.Columns {
		col := column{table: t.Name, name: name, input: vindex.InputOf(cv.Vindex, i), session: s}
		if declared := t.Column(name); declared != nil {
			col.exactSpelling = strings.EqualFold(declared.Collation, "binary")
		}
		if def := table.Column(name); def != nil {
			col.bind(&def.Type, database.Flavor.IsMariaDB(), database.UTC)
			col.nullable = def.Nullable
			col.variants = variants(col, table.Drift, database.UTC)
			// Under some collations that disagree with the vindex, most values can be routed.
			foldsText := col.input == vindex.InputLoose && col.Kind == value.KindString
			if foldsText && !col.exactSpelling && col.variants == nil {
				col.doubtful = doubtfulRunes(col.Collation)
			}
		}
		if lookup, ok := cv.Vindex.(vindex.Lookup); ok && col.input == vindex.InputBytes && cv.Lookup != nil {
			// A lookup hashes nothing. The collation of its table decides which rows it finds.
			from := c.Table(cv.Lookup.Database.Name, cv.Lookup.Name).Column(lookup.Table().FromColumns[i])
			col.exact = from == nil || col.foundIn(&from.Type)
		} else {
			col.exact = col.hashesExactly() &&
				!slices.ContainsFunc(col.variants, func(v column) bool { return !v.hashesExactly() })
		}
		k.columns = append(k.columns, col)
		k.exact = k.exact && col.exact
	}
	return k
}

// variants returns the column as the other shards define it, if they differ.
func variants(col column, d *catalog.Drift, utc bool) (out []column) {
	if d == nil {
		return nil
	}
	for _, t := range d.Variants {
		if def := t.Column(col.name); def != nil && def.Definition() != col.Definition() {
			other := col
			other.bind(&def.Type, col.mariaDB, utc)
			out = append(out, other)
		}
	}
	return out
}

// ForRows returns a vindex that maps stored rows, which must have been read in UTF-8 and UTC. types
// has one entry per column.
func ForRows(v vindex.Vindex, types []catalog.Type) vindex.Vindex {
	// Without types, one column of unknown type maps the values as they are.
	k := &Key{vindex: v, columns: make([]column, max(len(types), 1))}
	for i := range types {
		c := &k.columns[i]
		c.input = vindex.InputOf(v, i)
		c.nullable = true
		c.bind(&types[i], false, true) // the flavor matters only for literals
	}
	return k.wrap(storedRow)
}

// Exact reports whether values that the columns compare as equal have the same keyspace ID. It is
// false if a vindex hashes the bytes of a case-insensitive column, for example.
func (k *Key) Exact() bool { return k.exact }

// Reader returns the vindex to use for the condition column = value. It yields DestNone only if no
// row can match, and an unbounded DestRange if matching rows may be on any shard. It never fails.
// For a lookup vindex, it returns a *Lookup.
func (k *Key) Reader() vindex.Vindex { return k.wrap(comparison) }

// Writer returns the vindex to use for a value that is assigned to the column. It fails with
// errcode.KeyConversion if the stored value is not certain. A lookup vindex is returned as it is.
func (k *Key) Writer() vindex.Vindex { return k.wrap(assignment) }

// Converted is like Writer for values that a server has stored or Predict has returned. It also
// maps dates such as 2024-00-00, which only some SQL modes keep.
func (k *Key) Converted() vindex.Vindex { return k.wrap(serverText) }

// Stored returns v as the key's i-th column would store it, in the session's character set and time
// zone. It assumes a non-strict sql_mode, because a strict server rejects the value on any shard.
// The result may alias v.
func (k *Key) Stored(i int, v vindex.Value) (vindex.Value, error) {
	stored, ok := k.columns[i].convert(v, assignment, nil)
	if !ok {
		return v, k.columns[i].refusal(v)
	}
	return stored, nil
}

// Accepts reports whether values read from a column of type t can be passed to Reader, to find the
// rows whose i-th key column equals that column.
func (k *Key) Accepts(i int, t *catalog.Type) bool {
	c := &k.columns[i]
	if !c.exact {
		return false
	}
	return c.Type == nil || t != nil && c.comparesLike(t, false)
}

// Colocated reports whether rows whose key columns compare as equal are on the same shard of one
// database.
func Colocated(a, b *Key) bool { return a.database == b.database && SameShard(a, b) }

// SameShard is like Colocated, but the tables may be in different databases of a keyspace.
func SameShard(a, b *Key) bool {
	sameMapping := a.keyspace == b.keyspace && vindex.Equivalent(a.vindex, b.vindex) && a.vindex.Unique()
	if !sameMapping || !a.exact || !b.exact {
		return false
	}
	// Each table has hashed its own stored values. Without a definition, the vschema is trusted.
	return slices.EqualFunc(a.columns, b.columns, func(x, y column) bool {
		return x.Type == nil || y.Type == nil || x.comparesLike(y.Type, true)
	})
}

// use is the role of a value in a statement.
type use uint8

const (
	comparison use = iota
	assignment
	serverText // an assignment that a server or Predict has converted
	storedRow
)

// wrap returns the vindex with a conversion for the given use in front of it.
func (k *Key) wrap(u use) vindex.Vindex {
	switch v := k.vindex.(type) {
	case vindex.MultiColumn:
		return &multi{v, k.columns, u}
	case vindex.Functional:
		return &single{v, &k.columns[0], u}
	case vindex.Lookup:
		if u == comparison {
			// Only a search needs a converted value. A write stores the row's own.
			return &Lookup{v, &k.columns[0]}
		}
	}
	return k.vindex
}

// TableOf returns the table of a vindex that a Key has returned. It returns "" for a lookup vindex
// and for any other vindex. It does not allocate.
func TableOf(v vindex.Vindex) string {
	switch v := v.(type) {
	case *single:
		return v.column.table
	case *multi:
		return v.columns[0].table
	}
	return ""
}

// ColumnsOf returns the columns of a vindex for which TableOf returns a table.
func ColumnsOf(v vindex.Vindex) (names []string) {
	switch v := v.(type) {
	case *single:
		names = append(names, v.column.name)
	case *multi:
		for _, c := range v.columns {
			names = append(names, c.name)
		}
	}
	return names
}

// Lookup is a lookup vindex whose first column has a known type.
type Lookup struct {
	vindex.Lookup
	column *column
}

// SearchValue returns the value to search for in the lookup table, for the condition column = v. ok
// is false if the table cannot answer the condition, so that all shards must be queried.
func (l *Lookup) SearchValue(v vindex.Value) (_ vindex.Value, ok bool) {
	v, ok = l.column.convert(v, comparison, nil)
	return v, ok && l.column.exact
}

// idRoom is the part of a scratch buffer that is left for the keyspace ID. The rest holds the
// converted value.
const idRoom = 16

type single struct {
	vindex.Functional
	column *column
	use    use
}

func (s *single) Map(v vindex.Value, scratch []byte) (vindex.Dest, error) {
	// Sharing the caller's buffer keeps a point select free of allocations.
	var buf []byte
	if cap(scratch) > idRoom {
		buf = scratch[idRoom:idRoom]
		scratch = scratch[:0:idRoom]
	}
	key, ok := s.column.key(v, s.use, buf)
	if !ok {
		return s.column.uncertain(v, s.use)
	}
	dest, err := s.Functional.Map(key, scratch)
	mapped := err == nil && dest.Kind == vindex.DestID
	if !mapped && key.Kind == vindex.Null && s.column.nullable { // such a row must be stored somewhere
		return nullDest(), nil
	}
	if s.use == comparison {
		// That the vindex rejects a value does not prove that no row equals it.
		if err != nil || dest.Kind == vindex.DestNone && !vindex.NoRows(dest, key) {
			return vindex.Dest{Kind: vindex.DestRange}, nil
		}
	}
	return dest, err
}

type multi struct {
	vindex.MultiColumn
	columns []column
	use     use
}

func (m *multi) MapMulti(values []vindex.Value, scratch []byte) (vindex.Dest, error) {
	keys := slices.Clone(values)
	known := min(len(values), len(m.columns))
	for i := range known {
		var ok bool
		if keys[i], ok = m.columns[i].key(values[i], m.use, nil); !ok {
			return m.columns[i].uncertain(values[i], m.use)
		}
	}
	dest, err := m.MultiColumn.MapMulti(keys, scratch)
	rejected := func() bool { return err != nil || dest.Kind == vindex.DestNone }
	if m.use == comparison {
		if rejected() { // which does not prove that no row equals the values
			return vindex.Dest{Kind: vindex.DestRange}, nil
		}
		return dest, nil
	}
	// A row with NULL must be stored somewhere. With 0 in its place, a prefix of the key finds it.
	for i := 0; i < known && rejected(); i++ {
		if keys[i].Kind == vindex.Null && m.columns[i].nullable {
			keys[i] = vindex.Value{Kind: vindex.Int, Raw: []byte("0")}
			dest, err = m.MultiColumn.MapMulti(keys, scratch)
		}
	}
	return dest, err
}

// key returns the canonical key of the rows that v matches or creates. ok is false if there is no
// single such key. The result may alias v or buf.
func (c *column) key(v vindex.Value, u use, buf []byte) (key vindex.Value, ok bool) {
	notNull := c.Type != nil && !c.nullable
	if u == assignment && v.Kind == vindex.Null && notNull {
		return v, false // the server may store the implicit default
	}
	key, ok = c.convertAndNormalize(v, u, buf)
	if u == comparison && !c.routes(key.Raw) {
		return v, false
	}
	// While the shards define the column differently, all definitions must give the same key.
	for i := range c.variants {
		other, converted := c.variants[i].convertAndNormalize(v, u, nil)
		ok = ok && converted && bytes.Equal(key.Raw, other.Raw)
	}
	return key, ok
}

// uncertain handles a value without one key: a read asks all shards, and a write is refused.
func (c *column) uncertain(v vindex.Value, u use) (vindex.Dest, error) {
	if u == comparison {
		return vindex.Dest{Kind: vindex.DestRange}, nil
	}
	return vindex.Dest{}, c.refusal(v)
}
