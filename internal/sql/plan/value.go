package plan

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// ValueRef locates a value in any statement with the plan's fingerprint. The value is a slot, a
// parameter, or a constant that is part of the fingerprint, such as NULL or TRUE.
type ValueRef struct {
	Slot   int           // index of a slot; -1 for none
	Param  int           // index of a parameter; -1 for none
	Negate bool          // a minus sign precedes the slot
	Binary bool          // a string with the introducer _binary
	Const  *vindex.Value // neither slot nor parameter
	Mode   parse.Mode    // for the escapes of a string
	UTF8   bool          // see vindex.Value.UTF8
	// Encoding is the function that the statement applies to the value.
	Encoding Encoding
}

// ConstRef returns a reference to a constant value.
func ConstRef(v vindex.Value) ValueRef { return ValueRef{Slot: -1, Param: -1, Const: &v} }

// Resolve returns the value in a statement with the plan's fingerprint. The result may alias src.
// Resolve does not allocate for plain numbers or for strings without escapes.
func (v *ValueRef) Resolve(src []byte, slots []parse.Slot, params []vindex.Value) (vindex.Value, error) {
	argument, err := v.argument(src, slots, params)
	if err != nil || v.Encoding == Plain {
		return argument, err
	}
	return v.Encoding.apply(argument)
}

func (v *ValueRef) argument(src []byte, slots []parse.Slot, params []vindex.Value) (vindex.Value, error) {
	switch {
	case v.Const != nil:
		return *v.Const, nil
	case v.Param >= 0:
		if v.Param >= len(params) {
			return vindex.Value{}, fmt.Errorf("parameter %d of the statement has no value (%d are bound)",
				v.Param+1, len(params))
		}
		return params[v.Param], nil
	case v.Slot < 0 || v.Slot >= len(slots):
		return vindex.Value{}, fmt.Errorf("plan refers to literal %d of a statement that has %d", v.Slot+1, len(slots))
	}
	s := slots[v.Slot]
	switch s.Kind {
	case parse.SlotNumber:
		return v.number(src, s), nil
	case parse.SlotHexBit:
		// x'41' is a number or a string, depending on the column.
		literal := hexBit(src[s.Start:s.End])
		if !v.Binary && !v.UTF8 {
			return literal, nil
		}
		raw, err := literal.Bytes() // with an introducer, it is a string and never a number
		if v.Binary {
			return vindex.Value{Kind: vindex.Binary, Raw: raw}, err
		}
		return vindex.Value{Kind: vindex.Text, UTF8: true, Raw: raw}, err
	case parse.SlotString:
		kind := vindex.Text
		if v.Binary {
			kind = vindex.Binary
		}
		// Only a plain quoted string can be used in place.
		if s.Escaped || src[s.Start] != '\'' && src[s.Start] != '"' {
			return vindex.Value{Kind: kind, UTF8: v.UTF8, Raw: parse.Unquote(src, s, v.Mode, nil)}, nil
		}
		return vindex.Value{Kind: kind, UTF8: v.UTF8, Raw: src[s.Start+1 : s.End-1]}, nil
	}
	return vindex.Value{}, fmt.Errorf("literal %d of the statement is not a value", v.Slot+1)
}

// number classifies the text of a numeric slot.
func (v *ValueRef) number(src []byte, s parse.Slot) vindex.Value {
	raw := src[s.Start:s.End]
	kind := vindex.Int
	for _, c := range raw {
		if c == '.' && kind == vindex.Int {
			kind = vindex.Decimal
		}
		if c == 'e' || c == 'E' {
			kind = vindex.Float
		}
	}
	if v.Negate {
		// Usually the sign directly precedes the digits, and the value needs no copy.
		if s.Start > 0 && src[s.Start-1] == '-' {
			return vindex.Value{Kind: kind, Raw: src[s.Start-1 : s.End]}
		}
		return vindex.Value{Kind: kind, Raw: append([]byte{'-'}, raw...)}
	}
	// Integers greater than the maximum int64 are unsigned. At equal length, digits compare as
	// text.
	const maxInt = "9223372036854775807"
	exceedsInt := len(raw) > len(maxInt) || len(raw) == len(maxInt) && string(raw) > maxInt
	if kind == vindex.Int && exceedsInt {
		kind = vindex.Uint
	}
	return vindex.Value{Kind: kind, Raw: raw}
}

// hexBit returns a hexadecimal or bit literal as written. The vindex decides whether it represents
// bytes or a number.
func hexBit(raw []byte) vindex.Value {
	// The forms are x'41', 0x41, b'1' and 0b1.
	mark := raw[0]
	if mark == '0' {
		mark = raw[1]
	}
	if mark == 'b' || mark == 'B' {
		return vindex.Value{Kind: vindex.BitLiteral, Raw: raw}
	}
	return vindex.Value{Kind: vindex.HexLiteral, Raw: raw}
}
