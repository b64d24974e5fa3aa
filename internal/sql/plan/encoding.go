package plan

import (
	"bytes"
	"encoding/hex"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Encoding is a function that turns a string into a binary string. Applications wrap keys in these,
// as in WHERE id = UUID_TO_BIN(?), so the gateway evaluates them to find the shard. The server
// still gets the statement's own expression.
type Encoding uint8

// The encodings.
const (
	Plain       Encoding = iota
	Bytes                // BINARY x
	Unhex                // UNHEX(x)
	UUID                 // UUID_TO_BIN(x)
	SwappedUUID          // UUID_TO_BIN(x, 1)
)

func (e Encoding) String() string {
	return [...]string{"", "BINARY", "UNHEX", "UUID_TO_BIN", "swapped UUID_TO_BIN"}[e]
}

// apply returns the function's result. That is NULL for an argument for which a server returns NULL
// or an error, so that the statement gets that answer from any shard.
func (e Encoding) apply(v vindex.Value) (vindex.Value, error) {
	switch v.Kind {
	case vindex.Null:
		return v, nil
	case vindex.Decimal, vindex.Float:
		// The result would depend on how the server prints the number.
		return vindex.Value{}, errcode.New(errcode.Unsupported,
			"BINARY, UNHEX or UUID_TO_BIN of a DECIMAL or DOUBLE parameter in a key", "bind it as a string")
	}
	if e == Bytes {
		return vindex.Value{Kind: vindex.Binary, Raw: v.Raw}, nil
	}

	digits := v.Raw
	if e != Unhex {
		// This accepts misplaced dashes too. The server that gets the statement then rejects them.
		digits = bytes.ReplaceAll(bytes.Trim(digits, "{}"), []byte("-"), nil)
	} else if len(digits)%2 == 1 {
		digits = append([]byte{'0'}, digits...)
	}
	const uuidBytes = 16
	raw, err := hex.AppendDecode([]byte{}, digits)
	if err != nil || e != Unhex && len(raw) != uuidBytes {
		return vindex.Value{Kind: vindex.Null}, nil
	}
	if e == SwappedUUID { // the groups time-low and time-high change places
		raw = slices.Concat(raw[6:8], raw[4:6], raw[:4], raw[8:])
	}
	return vindex.Value{Kind: vindex.Binary, Raw: raw}, nil
}
