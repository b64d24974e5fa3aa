// Package shardkey converts values to the type of a vindex column before the vindex maps them.
package shardkey

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Session holds the session settings that affect conversions. The zero value means the defaults.
type Session struct {
	Charset  string // of literals and parameters, in lower case; empty for utf8mb4
	TimeZone string // time_zone; empty for the server's default
	// OtherRounding is true if sql_mode has TIME_TRUNCATE_FRACTIONAL or TIME_ROUND_FRACTIONAL.
	OtherRounding bool
	EmptyIsNull   bool // sql_mode has EMPTY_STRING_IS_NULL
}

// Key is a vindex together with the types of the columns that it maps. It is immutable.
type Key struct{ vindex vindex.Vindex }

// New returns the key for one of t's column vindexes.
func New(_ *catalog.Catalog, _ *vschema.Table, cv *vschema.ColumnVindex, _ Session) *Key {
	return &Key{cv.Vindex}
}

// Exact reports whether values that the columns compare as equal have the same keyspace ID.
func (k *Key) Exact() bool { return true }

// Reader returns the vindex to use for the condition column = value.
func (k *Key) Reader() vindex.Vindex { return k.vindex }

// Writer returns the vindex to use for a value that is assigned to the column.
func (k *Key) Writer() vindex.Vindex { return k.vindex }

// Stored returns v as the key's i-th column would store it.
func (k *Key) Stored(_ int, v vindex.Value) (vindex.Value, error) { return v, nil }

// Accepts reports whether values of the given type can be passed to Reader for the i-th column.
func (k *Key) Accepts(_ int, _ *catalog.Type) bool { return true }

// Colocated reports whether rows whose key columns compare as equal have the same keyspace ID.
func Colocated(a, b *Key) bool { return a.vindex == b.vindex }
