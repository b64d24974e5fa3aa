// Package vindex maps column values to keyspace IDs. The results are byte-for-byte compatible with
// Vitess, which lacks the types general_ci_xxhash, multicol_xxhash and those that start with uca.
//
// Functional vindexes are pure functions of the value. For lookup vindexes, this package describes
// the table and builds its SQL statements, and the executor runs them.
//
// The package performs no I/O. Files named by vindex parameters are read through Options.ReadFile.
// It also does not convert between SQL types, which is the task of package shardkey.
package vindex

import (
	"bytes"
	"fmt"
)

// Dest is the result of mapping a value: a keyspace ID, a key range, or nothing.
type Dest struct {
	Kind  DestKind
	ID    []byte // DestID; may be empty, which is a valid id
	Start []byte // DestRange: inclusive; empty means unbounded
	End   []byte // DestRange: exclusive; empty means unbounded
}

// KeyRange returns the range of a DestRange.
func (d Dest) KeyRange() KeyRange { return KeyRange{Start: d.Start, End: d.End} }

// DestKind is the type of a Dest.
type DestKind uint8

// Forms of a destination.
const (
	DestNone DestKind = iota // no shard can hold the value
	DestID
	DestRange
)

// Value is a column value passed to a vindex. It consists of a kind and the unquoted text or bytes.
type Value struct {
	Kind ValueKind
	UTF8 bool   // Text is in UTF-8 even if the session uses another character set
	Raw  []byte // decimal text for numbers, the bytes themselves for strings
}

// ValueKind is the kind of a value.
type ValueKind uint8

// Kinds of values. The names in vindex-vectors.jsonl (INT64, UINT64, VARCHAR, VARBINARY, ...) map
// to these.
const (
	Null       ValueKind = iota
	Int                  // signed 64 bit, decimal text
	Uint                 // unsigned 64 bit, decimal text
	Decimal              // decimal text
	Float                // float text
	Text                 // character string, UTF-8; also dates, times, enums and sets, as text
	Binary               // byte string
	HexLiteral           // 0xA1 or x'A1' as written; mapped as decoded bytes, never as a number
	BitLiteral           // 0b101 or b'101' as written; mapped like HexLiteral
)

// NoRows reports whether d, the result of mapping v, proves that no row equals v. DestNone alone is
// not proof. MySQL converts strings, decimals and hexadecimal literals when comparing them with an
// integer column, so id = '1abc', id = 1.0 and id = 0x31 can match rows although the vindex cannot
// map them. In that case a read must scatter to all shards, and a write must reject the value.
func NoRows(d Dest, v Value) bool {
	needsNoConversion := v.Kind == Null || v.Kind == Int || v.Kind == Uint
	return d.Kind == DestNone && needsNoConversion
}

// IsFractional reports whether v is a number with a decimal point or an exponent. A matching row
// may store it in another form (4 for 4.0), which a byte-based vindex would map differently.
func IsFractional(v Value) bool {
	return (v.Kind == Decimal || v.Kind == Float) && bytes.ContainsAny(v.Raw, ".eE")
}

// Vindex is the interface common to all vindexes. A vindex is immutable and safe for concurrent
// use.
type Vindex interface {
	Name() string      // instance name in the vschema
	Type() string      // "hash", "xxhash", ...
	Cost() int         // 0 is the cheapest; the planner prefers lower costs
	Unique() bool      // one value has at most one keyspace id
	NeedsLookup() bool // the executor must read a lookup table to map a value
}

// Functional is a vindex over one column that needs no I/O.
type Functional interface {
	Vindex
	// Map returns the destination for v. It writes the keyspace ID into scratch, which should have
	// room for 16 bytes, and normally allocates only if scratch is too small. The returned ID may
	// alias scratch or v.Raw.
	//
	// A value that no row can have under this vindex yields DestNone; see NoRows for how to
	// interpret it. Examples are text for a numeric vindex, and NULL for most types. Map returns an
	// error only for invalid input, such as invalid UTF-8 for a unicode_loose vindex.
	Map(v Value, scratch []byte) (Dest, error)
}

// MultiColumn is a vindex on several columns. If Partial is true, a prefix of the columns maps to a
// key range.
type MultiColumn interface {
	Vindex
	Columns() int
	Partial() bool // leading columns alone give a key range
	// MapMulti is like Map for several columns, in vschema order. With fewer values than Columns,
	// it returns DestRange if Partial is true and DestNone otherwise.
	MapMulti(vs []Value, scratch []byte) (Dest, error)
}

// Compute maps the values of a vindex that needs no table.
func Compute(v Vindex, values []Value) (Dest, error) {
	switch x := v.(type) {
	case MultiColumn:
		return x.MapMulti(values, nil)
	case Functional:
		return x.Map(values[0], nil)
	}
	return Dest{}, fmt.Errorf("vindex %s of type %s cannot be computed", v.Name(), v.Type())
}
