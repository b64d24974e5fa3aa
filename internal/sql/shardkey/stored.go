package shardkey

import (
	"bytes"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// StoredNumber is like Key.Stored for a numeric column that need not have a vindex.
func StoredNumber(def *catalog.Column, v vindex.Value, s Session, mariaDB bool) (vindex.Value, error) {
	k := Key{columns: []column{{name: def.Name, session: s}}}
	k.columns[0].bind(&def.Type, mariaDB, true)
	return k.Stored(0, v)
}

// ForVariables returns the key for values that pass through variables of the given types, one per
// column. A variable is compared with a column in the column's collation.
func (k *Key) ForVariables(types []catalog.Type) *Key {
	out := *k
	out.columns = slices.Clone(k.columns)
	for i, t := range types {
		c := &out.columns[i]
		if c.Type != nil && t.Charset == c.Charset {
			t.Collation = c.Collation
		}
		c.Type = &t
		c.trims = c.trims || t.Base == "char" // either the variable or the column may drop the spaces
		c.variants = nil
	}
	return &out
}

// Predict returns the value that a column stores for v, which must not be NULL. The result has the
// stored bytes of a string, and the text of any other value. ok is false unless that is certain in
// every sql_mode that accepts v.
func Predict(def *catalog.Column, v vindex.Value, s Session, mariaDB bool) (_ vindex.Value, ok bool) {
	c := column{name: def.Name, session: s}
	c.bind(&def.Type, mariaDB, true)
	if v, ok = c.convert(v, assignment, nil); !ok || v.Kind == vindex.Null {
		return v, false
	}
	switch c.Kind {
	case value.KindInt, value.KindUint, value.KindDecimal, value.KindBytes:
		return v, true
	case value.KindDate, value.KindDateTime:
		// A TIMESTAMP depends on the time zone, and a zero date on sql_mode.
		return v, c.Base != "timestamp" && exact.Comparable(v.Raw, c.Type)
	case value.KindString:
		// The given bytes are stored unchanged only if both character sets read them alike.
		given, valid := toUTF8(v.Raw, c.charsetOf(v))
		stored, ok := toUTF8(v.Raw, c.Charset)
		return v, valid && ok && bytes.Equal(given, stored)
	}
	return v, false
}

// Fits reports whether Predict returns the same value for v in a wider column: one with a larger
// range, more characters or more fractional digits.
func Fits(def *catalog.Column, v vindex.Value, s Session, mariaDB bool) bool {
	const maxLength, maxPrecision, maxDecimalScale = 65535, 65, 30
	wide := *def
	switch {
	case def.Kind == value.KindInt || def.Kind == value.KindUint:
		wide.Unsigned = def.Unsigned && def.Base == "bigint"
		wide.Base = "bigint"
	case def.Kind == value.KindDecimal:
		wide.Length = maxPrecision
		wide.Scale = min(maxDecimalScale, maxPrecision-(def.Length-def.Scale))
	case def.Kind == value.KindDateTime:
		wide.Scale = maxScale
	case def.Base == "binary": // a wider one would have more padding
		wide.Base = "varbinary"
		unpadded, ok := Predict(&wide, v, s, mariaDB)
		wide.Length = maxLength
		whole, _ := Predict(&wide, v, s, mariaDB)
		return ok && bytes.Equal(unpadded.Raw, whole.Raw)
	default:
		wide.Length = maxLength
	}
	own, _ := Predict(def, v, s, mariaDB)
	wider, ok := Predict(&wide, v, s, mariaDB)
	if def.Kind == value.KindDecimal || def.Kind == value.KindDateTime {
		return ok && bytes.Equal(withoutTrailingZeros(own.Raw), withoutTrailingZeros(wider.Raw))
	}
	return ok && bytes.Equal(own.Raw, wider.Raw)
}

// withoutTrailingZeros returns a number or time with its shortest fraction.
func withoutTrailingZeros(text []byte) []byte {
	if !bytes.ContainsRune(text, '.') {
		return text
	}
	return bytes.TrimSuffix(bytes.TrimRight(text, "0"), []byte("."))
}

// Comparand returns the canonical key of the only stored value that v can equal, apart from the
// spellings that the column's collation equates with it. ok is false if there may be several.
func Comparand(t *catalog.Type, v vindex.Value, s Session, db *catalog.Properties) (_ vindex.Value, ok bool) {
	// With this input, neither trailing spaces nor a fraction of zeros get special treatment.
	c := column{session: s, input: vindex.InputLoose}
	c.bind(t, db.Flavor.IsMariaDB(), db.UTC)
	return c.convertAndNormalize(v, comparison, nil)
}

// nullDest returns the place of the rows whose key is NULL, if the vindex itself has none.
func nullDest() vindex.Dest { return vindex.Dest{Kind: vindex.DestID, ID: make([]byte, 8)} }
