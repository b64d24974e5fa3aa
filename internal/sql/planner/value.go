package planner

import (
	"bytes"
	"slices"
	"sort"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// valueOf returns the reference to a constant expression; ok is false when the expression is
// anything else.
func (b *builder) valueOf(e parse.Expr) (_ plan.ValueRef, ok bool) {
	switch x := e.(type) {
	case *parse.Paren:
		return b.valueOf(x.Expr)
	case *parse.Param:
		// Its value arrives with each execution.
		return plan.ValueRef{Slot: -1, Param: x.Index}, true
	case *parse.Unary:
		// A sign is not part of its literal. Before a string, it would also convert the value.
		lit, isLiteral := x.Expr.(*parse.Literal)
		isSign := x.Op == "-" || x.Op == "+"
		if !isSign || !isLiteral || !isNumber(lit) {
			return plan.ValueRef{}, false
		}
		ref := plan.ValueRef{Slot: lit.Slot, Param: -1, Negate: x.Op == "-", Mode: b.env.Mode}
		return b.inlineIfNoSlot(ref, lit), true
	case *parse.Literal:
		return b.literalValue(x)
	}
	return plan.ValueRef{}, false
}

// encodedValueOf is like valueOf for a string inside one of the functions of plan.Encoding.
func (b *builder) encodedValueOf(e parse.Expr) (_ plan.ValueRef, ok bool) {
	var encoding plan.Encoding
	var argument parse.Expr
	switch x := semantics.Unparen(e).(type) {
	case *parse.Unary:
		// In another character set, the server converts the string before it takes the bytes.
		if x.Op == "BINARY" && b.env.Conversion.Charset == "" {
			encoding = plan.Bytes
			argument = x.Expr
		}
	case *parse.FuncCall:
		// On MariaDB, UUID_TO_BIN can only be the application's own function.
		if !props.IsStored(x, b.env.Mode) && len(x.Args) > 0 {
			encoding = b.encodingOf(x)
			argument = x.Args[0]
		}
	}
	if encoding == plan.Plain {
		return plan.ValueRef{}, false
	}
	lit, isLiteral := semantics.Unparen(argument).(*parse.Literal)
	_, isParam := semantics.Unparen(argument).(*parse.Param)
	isString := isLiteral && lit.Kind == parse.LitString && lit.Introducer == ""
	if !isString && !isParam {
		return plan.ValueRef{}, false
	}
	ref, ok := b.valueOf(argument)
	ref.Encoding = encoding
	return ref, ok
}

// encodingOf returns the encoding that a built-in function applies to its first argument.
func (b *builder) encodingOf(f *parse.FuncCall) plan.Encoding {
	switch {
	case f.Name == "UNHEX" && len(f.Args) == 1:
		return plan.Unhex
	case f.Name != "UUID_TO_BIN" || len(f.Args) > 2:
		return plan.Plain
	case len(f.Args) == 1:
		return plan.UUID
	}
	flag, ok := f.Args[1].(*parse.Literal)
	if !ok {
		return plan.Plain
	}
	b.guard(flag.Span)
	switch text := string(flag.Text(b.src)); {
	case flag.Kind == parse.LitTrue || text == "1":
		return plan.SwappedUUID
	case flag.Kind == parse.LitFalse || text == "0":
		return plan.UUID
	}
	return plan.Plain
}

func isNumber(lit *parse.Literal) bool {
	return lit.Kind == parse.LitInt || lit.Kind == parse.LitDecimal || lit.Kind == parse.LitFloat
}

func (b *builder) literalValue(lit *parse.Literal) (_ plan.ValueRef, ok bool) {
	// Keywords are part of the fingerprint, so the plan can contain their values.
	switch lit.Kind {
	case parse.LitNull:
		return plan.ConstRef(vindex.Value{Kind: vindex.Null}), true
	case parse.LitTrue:
		return plan.ConstRef(vindex.Value{Kind: vindex.Int, Raw: []byte("1")}), true
	case parse.LitFalse:
		return plan.ConstRef(vindex.Value{Kind: vindex.Int, Raw: []byte("0")}), true
	case parse.LitTemporal: // DATE '2024-01-31' does not compare like its string
		return plan.ValueRef{}, false
	}
	ref := plan.ValueRef{Slot: lit.Slot, Param: -1, Mode: b.env.Mode}
	switch strings.ToLower(lit.Introducer) {
	case "":
	case "utf8mb4", "utf8", "utf8mb3", "ascii", "n":
		// The introducer matters if the session uses another character set, or before x'41'.
		ref.UTF8 = b.env.Conversion.Charset != "" || lit.Kind != parse.LitString
	case "binary":
		ref.Binary = true
	default: // a vindex.Value cannot name another character set
		return plan.ValueRef{}, false
	}
	return b.inlineIfNoSlot(ref, lit), true
}

// inlineIfNoSlot stores a literal's value in the plan if the literal has no slot, which happens
// when the statement has too many literals.
func (b *builder) inlineIfNoSlot(ref plan.ValueRef, lit *parse.Literal) plan.ValueRef {
	if lit.Slot >= 0 && lit.Slot < len(b.slots) {
		return ref
	}
	// Construct the slot that the literal would have had. A slot excludes the introducer.
	slot := parse.Slot{Start: int32(lit.Start), End: int32(lit.End), Kind: parse.SlotNumber}
	text := lit.Text(b.src)
	switch lit.Kind {
	case parse.LitString:
		slot.Kind = parse.SlotString
		slot.Escaped = true // unknown, and unquoting a plain string does no harm
		if lit.Introducer != "" {
			slot.Start += int32(max(0, bytes.IndexAny(text, `'"`)))
		}
	case parse.LitHex, parse.LitBit:
		slot.Kind = parse.SlotHexBit
		if lit.Introducer != "" {
			digits := bytes.TrimSpace(text[len("_")+len(lit.Introducer):])
			slot.Start = slot.End - int32(len(digits))
		}
	}
	ref.Slot = 0
	v, err := ref.Resolve(b.src, []parse.Slot{slot}, nil)
	if err != nil {
		return ref
	}
	v.Raw = append([]byte{}, v.Raw...) // the plan must not keep the statement
	return plan.ConstRef(v)
}

// sameValue reports whether two references are known to be equal in the current statement. guard is
// true if that depends on the contents of their slots.
func (b *builder) sameValue(x, y plan.ValueRef) (same, guard bool) {
	// One slot or parameter equals itself in every statement.
	samePlace := x.Slot == y.Slot && x.Param == y.Param
	if samePlace && x.Const == nil && y.Const == nil {
		return x.Negate == y.Negate, false
	}
	// Parameters get their values after planning, and no guard can check them.
	if x.Param >= 0 || y.Param >= 0 {
		return false, false
	}
	valueX, errX := x.Resolve(b.src, b.slots, nil)
	valueY, errY := y.Resolve(b.src, b.slots, nil)
	if errX != nil || errY != nil {
		return false, false
	}
	return valueX.Kind == valueY.Kind && bytes.Equal(valueX.Raw, valueY.Raw), true
}

// guard adds a Guard for every slot in the span, except comments.
func (b *builder) guard(s parse.Span) {
	first := sort.Search(len(b.slots), func(i int) bool { return int(b.slots[i].Start) >= s.Start })
	for i := first; i < len(b.slots) && int(b.slots[i].End) <= s.End; i++ {
		if b.slots[i].Kind != parse.SlotComment {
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
	if b.client != nil { // guards are checked against the client's statement
		if slot, ok := b.clientSlot(i); ok {
			b.client.guardSlot(slot)
		}
		return
	}
	b.meter.Scan(len(b.guards))
	if !slices.ContainsFunc(b.guards, func(g plan.Guard) bool { return g.Slot == i }) {
		b.countText(int(b.slots[i].End - b.slots[i].Start))
		b.guards = append(b.guards, plan.Guard{Slot: i, Text: string(b.src[b.slots[i].Start:b.slots[i].End])})
	}
}
