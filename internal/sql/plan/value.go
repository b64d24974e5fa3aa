package plan

import (
	"bytes"
	"fmt"
	"strings"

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
	mode   parse.Mode
	utf8   bool // see vindex.Value.UTF8
}

// ConstRef returns a reference to a constant value.
func ConstRef(v vindex.Value) ValueRef { return ValueRef{Slot: -1, Param: -1, Const: &v} }

// Resolve returns the value in a statement with the plan's fingerprint. The result may alias src.
// Resolve does not allocate for plain numbers or for strings without escapes.
func (v *ValueRef) Resolve(src []byte, slots []parse.Slot, params []vindex.Value) (vindex.Value, error) {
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
		literal := hexBit(src[s.Start:s.End])
		if !v.Binary && !v.utf8 {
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
		if s.Escaped || src[s.Start] != '\'' && src[s.Start] != '"' {
			return vindex.Value{Kind: kind, UTF8: v.utf8, Raw: parse.Unquote(src, s, v.mode, nil)}, nil
		}
		return vindex.Value{Kind: kind, UTF8: v.utf8, Raw: src[s.Start+1 : s.End-1]}, nil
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
		if s.Start > 0 && src[s.Start-1] == '-' {
			return vindex.Value{Kind: kind, Raw: src[s.Start-1 : s.End]}
		}
		return vindex.Value{Kind: kind, Raw: append([]byte{'-'}, raw...)}
	}
	// Integers greater than the maximum int64 are unsigned.
	const maxInt = "9223372036854775807"
	if kind == vindex.Int && (len(raw) > len(maxInt) || len(raw) == len(maxInt) && string(raw) > maxInt) {
		kind = vindex.Uint
	}
	return vindex.Value{Kind: kind, Raw: raw}
}

// hexBit returns a hexadecimal or bit literal as written. The vindex decides whether it represents
// bytes or a number.
func hexBit(raw []byte) vindex.Value {
	mark := raw[0]
	if mark == '0' {
		mark = raw[1]
	}
	if mark == 'b' || mark == 'B' {
		return vindex.Value{Kind: vindex.BitLiteral, Raw: raw}
	}
	return vindex.Value{Kind: vindex.HexLiteral, Raw: raw}
}

// valueOf returns the reference to a constant expression; ok is false when the expression is
// anything else.
func (b *builder) valueOf(e parse.Expr) (v ValueRef, ok bool) {
	switch x := e.(type) {
	case *parse.Paren:
		return b.valueOf(x.Expr)
	case *parse.Param:
		return ValueRef{Slot: -1, Param: x.Index}, true
	case *parse.Unary:
		if x.Op != "-" && x.Op != "+" {
			return ValueRef{}, false
		}
		lit, isLit := x.Expr.(*parse.Literal)
		if !isLit || lit.Kind != parse.LitInt && lit.Kind != parse.LitDecimal && lit.Kind != parse.LitFloat {
			return ValueRef{}, false
		}
		return b.inlineIfNoSlot(ValueRef{Slot: lit.Slot, Param: -1, Negate: x.Op == "-", mode: b.env.Mode}, lit), true
	case *parse.Literal:
		switch x.Kind {
		case parse.LitNull:
			return ConstRef(vindex.Value{Kind: vindex.Null}), true
		case parse.LitTrue:
			return ConstRef(vindex.Value{Kind: vindex.Int, Raw: []byte("1")}), true
		case parse.LitFalse:
			return ConstRef(vindex.Value{Kind: vindex.Int, Raw: []byte("0")}), true
		case parse.LitTemporal:
			return ValueRef{}, false
		}
		ref := ValueRef{Slot: x.Slot, Param: -1, mode: b.env.Mode}
		switch strings.ToLower(x.Introducer) {
		case "", "utf8mb4", "utf8", "utf8mb3", "ascii", "n":
			ref.utf8 = x.Introducer != "" && (b.env.Conversion.Charset != "" || x.Kind != parse.LitString)
		case "binary":
			ref.Binary = true
		default:
			return ValueRef{}, false
		}
		return b.inlineIfNoSlot(ref, x), true
	}
	return ValueRef{}, false
}

// inlineIfNoSlot stores a literal's value in the plan if the literal has no slot, which happens
// when the statement has too many literals.
func (b *builder) inlineIfNoSlot(v ValueRef, lit *parse.Literal) ValueRef {
	if lit.Slot >= 0 && lit.Slot < len(b.slots) {
		return v
	}
	s := parse.Slot{Start: int32(lit.Start), End: int32(lit.End), Kind: parse.SlotNumber}
	switch lit.Kind {
	case parse.LitString:
		s.Kind, s.Escaped = parse.SlotString, true
		if lit.Introducer != "" {
			s.Start += int32(max(0, strings.IndexAny(string(lit.Text(b.src)), `'"`)))
		}
	case parse.LitHex, parse.LitBit:
		s.Kind = parse.SlotHexBit
		if lit.Introducer != "" {
			s.Start = s.End - int32(len(bytes.TrimSpace(lit.Text(b.src)[1+len(lit.Introducer):])))
		}
	}
	v.Slot = 0
	val, err := v.Resolve(b.src, []parse.Slot{s}, nil)
	if err != nil {
		return v
	}
	return ConstRef(vindex.Value{Kind: val.Kind, UTF8: val.UTF8, Raw: append([]byte{}, val.Raw...)})
}

// sameValue reports whether two references are known to be equal in the current statement. guard is
// true if that depends on the contents of their slots.
func (b *builder) sameValue(x, y ValueRef) (same, guard bool) {
	if x.Slot == y.Slot && x.Param == y.Param && x.Const == nil && y.Const == nil {
		return x.Negate == y.Negate, false
	}
	if x.Param >= 0 || y.Param >= 0 {
		return false, false
	}
	vx, errX := x.Resolve(b.src, b.slots, nil)
	vy, errY := y.Resolve(b.src, b.slots, nil)
	if errX != nil || errY != nil {
		return false, false
	}
	return vx.Kind == vy.Kind && string(vx.Raw) == string(vy.Raw), true
}

// guard adds a Guard for every slot in the span, except comments.
func (b *builder) guard(s parse.Span) {
	for i, slot := range b.slots {
		if int(slot.Start) >= s.Start && int(slot.End) <= s.End && slot.Kind != parse.SlotComment {
			b.guardSlot(i)
		}
	}
}

// guardSlot adds a Guard for slot i. It ignores -1, which denotes a value that is already part of
// the fingerprint.
func (b *builder) guardSlot(i int) {
	if i < 0 {
		return
	}
	if b.client != nil {
		if slot, ok := b.clientSlot(i); ok {
			b.client.guardSlot(slot)
		}
		return
	}
	for _, g := range b.guards {
		if g.Slot == i {
			return
		}
	}
	b.guards = append(b.guards, Guard{Slot: i, Text: string(b.src[b.slots[i].Start:b.slots[i].End])})
}
