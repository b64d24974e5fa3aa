package planner

import (
	"bytes"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// valueOf returns the reference to a constant expression; ok is false when the expression is
// anything else.
func (b *builder) valueOf(e parse.Expr) (v plan.ValueRef, ok bool) {
	switch x := e.(type) {
	case *parse.Paren:
		return b.valueOf(x.Expr)
	case *parse.Param:
		return plan.ValueRef{Slot: -1, Param: x.Index}, true
	case *parse.Unary:
		if x.Op != "-" && x.Op != "+" {
			return plan.ValueRef{}, false
		}
		lit, isLit := x.Expr.(*parse.Literal)
		if !isLit || lit.Kind != parse.LitInt && lit.Kind != parse.LitDecimal && lit.Kind != parse.LitFloat {
			return plan.ValueRef{}, false
		}
		return b.inlineIfNoSlot(plan.ValueRef{Slot: lit.Slot, Param: -1, Negate: x.Op == "-", Mode: b.env.Mode}, lit), true
	case *parse.Literal:
		switch x.Kind {
		case parse.LitNull:
			return plan.ConstRef(vindex.Value{Kind: vindex.Null}), true
		case parse.LitTrue:
			return plan.ConstRef(vindex.Value{Kind: vindex.Int, Raw: []byte("1")}), true
		case parse.LitFalse:
			return plan.ConstRef(vindex.Value{Kind: vindex.Int, Raw: []byte("0")}), true
		case parse.LitTemporal:
			return plan.ValueRef{}, false
		}
		ref := plan.ValueRef{Slot: x.Slot, Param: -1, Mode: b.env.Mode}
		switch strings.ToLower(x.Introducer) {
		case "", "utf8mb4", "utf8", "utf8mb3", "ascii", "n":
			ref.UTF8 = x.Introducer != "" && (b.env.Conversion.Charset != "" || x.Kind != parse.LitString)
		case "binary":
			ref.Binary = true
		default:
			return plan.ValueRef{}, false
		}
		return b.inlineIfNoSlot(ref, x), true
	}
	return plan.ValueRef{}, false
}

// inlineIfNoSlot stores a literal's value in the plan if the literal has no slot, which happens
// when the statement has too many literals.
func (b *builder) inlineIfNoSlot(v plan.ValueRef, lit *parse.Literal) plan.ValueRef {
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
	return plan.ConstRef(vindex.Value{Kind: val.Kind, UTF8: val.UTF8, Raw: append([]byte{}, val.Raw...)})
}

// sameValue reports whether two references are known to be equal in the current statement. guard is
// true if that depends on the contents of their slots.
func (b *builder) sameValue(x, y plan.ValueRef) (same, guard bool) {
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
	b.guards = append(b.guards, plan.Guard{Slot: i, Text: string(b.src[b.slots[i].Start:b.slots[i].End])})
}
