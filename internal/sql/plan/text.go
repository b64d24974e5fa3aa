package plan

import (
	"sort"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Text is an immutable template for a shard query. It consists of fixed text from the planned
// statement, slots filled from the statement being executed, and at most one list whose values
// depend on the shard.
type Text struct {
	pieces []piece
}

// pieceKind is the type of a template piece.
type pieceKind uint8

const (
	pieceFixed   pieceKind = iota // constant text
	pieceSlot                     // the text of a slot
	pieceList                     // the members of the IN list that belong to the shard
	pieceSchemas                  // the databases that the shard reports in information_schema
	pieceWeight                   // hidden sort key: WEIGHT_STRING(expr), or expr+0 for a MariaDB ENUM
	pieceTable                    // the name of a temporary table of a Gather
	pieceFilter                   // the condition of a Probe
)

type piece struct {
	kind  pieceKind
	fixed string
	slot  int     // index of the slot, or number of the sort key
	texts []*Text // members of the list, or the expression of a sort key and its weightOf
}

// Bindings contains the values needed to render a Text as a statement.
type Bindings struct {
	Src           []byte
	Slots         []parse.Slot
	List          []int    // indexes of the list's members to write; nil writes all
	Keyspace      string   // the keyspace that the shard reports; "" if hidden from the client
	SystemSchemas bool     // the shard also reports the system schemas
	NumericKeys   uint64   // if bit n is set, hidden sort key n is rendered as expr+0
	Tables        []string // quoted names of the temporary tables of a Gather
	Filter        []byte   // condition built from Probes; empty means TRUE
}

// Append renders the template for a statement with the plan's fingerprint and appends it to dst.
func (t *Text) Append(dst, src []byte, slots []parse.Slot) []byte {
	return t.Fill(dst, Bindings{Src: src, Slots: slots})
}

// Fill renders the template with the bindings f and appends it to dst.
func (t *Text) Fill(dst []byte, f Bindings) []byte {
	for i := range t.pieces {
		p := &t.pieces[i]
		switch p.kind {
		case pieceFixed:
			dst = append(dst, p.fixed...)
		case pieceSlot:
			dst = append(dst, f.Src[f.Slots[p.slot].Start:f.Slots[p.slot].End]...)
		case pieceTable:
			dst = append(dst, f.Tables[p.slot]...)
		case pieceFilter:
			dst = append(dst, f.Filter...)
			if len(f.Filter) == 0 {
				dst = append(dst, "TRUE"...)
			}
		case pieceList:
			dst = p.appendList(dst, f)
		case pieceSchemas:
			dst = append(dst, quoteText(f.Keyspace)...)
			if f.SystemSchemas {
				dst = append(dst, ", "+systemSchemas...)
			}
		case pieceWeight:
			dst = p.appendWeight(dst, f)
		}
	}
	return dst
}

func (p *piece) appendList(dst []byte, f Bindings) []byte {
	if f.List == nil {
		for i, t := range p.texts {
			if i > 0 {
				dst = append(dst, ", "...)
			}
			dst = t.Fill(dst, f)
		}
		return dst
	}
	for n, i := range f.List {
		if n > 0 {
			dst = append(dst, ", "...)
		}
		dst = p.texts[i].Fill(dst, f)
	}
	return dst
}

func (p *piece) appendWeight(dst []byte, f Bindings) []byte {
	if f.NumericKeys&(1<<min(p.slot, 63)) != 0 {
		dst = append(dst, '(')
		dst = p.texts[0].Fill(dst, f)
		return append(dst, ")+0"...)
	}
	return p.texts[1].Fill(dst, f)
}

// weightOf returns the expression by which the gateway compares the string e. Its value is the
// weight with which the collation pads the shorter of two strings (empty for NO PAD), the byte
// 0xff, and the weights of e without the trailing spaces that the collation ignores. noPad is
// true if e is known to have a NO PAD collation, which spares the server most of the work.
func weightOf(e *Text, noPad bool) *Text {
	if noPad {
		return substitute("CONCAT(x'ff', WEIGHT_STRING(CONCAT(?)))", e)
	}
	return substitute("CONCAT(IFNULL(WEIGHT_STRING(RPAD(LEFT(?, 0), LEFT(?, 0) = ' ', ' ')), x''), x'ff', "+
		"WEIGHT_STRING(IF(LEFT(?, 0) = ' ', RTRIM(?), CONCAT(?))))", e)
}

// String renders the template for EXPLAIN, with placeholders for slots and per-shard values.
func (t *Text) String() string {
	var out []byte
	for i := range t.pieces {
		p := &t.pieces[i]
		switch p.kind {
		case pieceFixed:
			out = append(out, p.fixed...)
		case pieceSlot:
			out = append(out, '?')
		case pieceTable:
			out = append(out, tableLabel(p.slot)...)
		case pieceFilter:
			out = append(out, "::probe"...)
		case pieceList:
			out = append(out, "::list"...)
		case pieceSchemas:
			out = append(out, "::own"...)
		case pieceWeight:
			out = append(out, "WEIGHT_STRING("+p.texts[0].String()+")"...)
		}
	}
	return readable(string(out))
}

// edit replaces a span of the statement; an empty span inserts.
type edit struct {
	span  parse.Span
	with  []piece
	order int // orders edits at the same offset
}

// editor collects edits of one statement and compiles them to a Text.
type editor struct {
	b     *builder
	edits []edit
}

// replace replaces the span with fixed text.
func (e *editor) replace(s parse.Span, text string) {
	e.put(s, piece{kind: pieceFixed, fixed: text})
}

// insert puts text before the byte at pos.
func (e *editor) insert(pos int, text string) {
	e.replace(parse.Span{Start: pos, End: pos}, text)
}

func (e *editor) put(s parse.Span, with ...piece) {
	e.edits = append(e.edits, edit{span: s, with: with, order: len(e.edits)})
}

// compile returns the text of the span of the source with the edits applied. Edits outside the
// span, and those inside a replaced span, are left out.
func (e *editor) compile(within parse.Span) *Text {
	edits := append([]edit(nil), e.edits...)
	sort.SliceStable(edits, func(i, j int) bool {
		if edits[i].span.Start != edits[j].span.Start {
			return edits[i].span.Start < edits[j].span.Start
		}
		if x, y := edits[i].span.End == edits[i].span.Start, edits[j].span.End == edits[j].span.Start; x != y {
			return x
		}
		return edits[i].order < edits[j].order
	})
	t := &Text{}
	pos := within.Start
	for _, ed := range edits {
		if ed.span.Start < pos || ed.span.End > within.End {
			continue
		}
		t.source(e.b, pos, ed.span.Start)
		for _, p := range ed.with {
			t.add(p)
		}
		pos = ed.span.End
	}
	t.source(e.b, pos, within.End)
	return t
}

// source appends the bytes [from, to) of the planned statement, with a separate piece for each
// slot.
func (t *Text) source(b *builder, from, to int) {
	i := sort.Search(len(b.slots), func(i int) bool { return int(b.slots[i].Start) >= from })
	for ; i < len(b.slots) && int(b.slots[i].End) <= to; i++ {
		slot, ok := b.clientSlot(i)
		if !ok {
			continue
		}
		t.add(piece{kind: pieceFixed, fixed: string(b.src[from:b.slots[i].Start])})
		t.add(piece{kind: pieceSlot, slot: slot})
		from = int(b.slots[i].End)
	}
	if from < to {
		t.add(piece{kind: pieceFixed, fixed: string(b.src[from:to])})
	}
}

// add appends a piece, merging adjacent fixed pieces.
func (t *Text) add(p piece) {
	if p.kind == pieceFixed {
		if p.fixed == "" {
			return
		}
		if n := len(t.pieces); n > 0 && t.pieces[n-1].kind == pieceFixed {
			t.pieces[n-1].fixed += p.fixed
			return
		}
	}
	t.pieces = append(t.pieces, p)
}

// FixedText returns a Text that has no placeholders.
func FixedText(s string) *Text {
	t := &Text{}
	t.add(piece{kind: pieceFixed, fixed: s})
	return t
}

// Empty reports whether t has no pieces.
func (t *Text) Empty() bool { return len(t.pieces) == 0 }

// append adds all pieces of another text.
func (t *Text) append(o *Text) {
	for _, p := range o.pieces {
		t.add(p)
	}
}

// wrap surrounds t with fixed text.
func wrap(before string, t *Text, after string) *Text {
	out := FixedText(before)
	out.append(t)
	out.add(piece{kind: pieceFixed, fixed: after})
	return out
}
