package plan

import (
	"sort"
	"strconv"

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
	pieceFixed      pieceKind = iota // constant text
	pieceSlot                        // the text of a slot
	pieceList                        // the members of the IN list that belong to the shard
	pieceSchemas                     // the databases that the shard reports in information_schema
	pieceWeight                      // hidden sort key: WEIGHT_STRING(expr), or expr+0 for a MariaDB ENUM
	pieceRoundStart                  // opens a ROUND call to the scale reported by the shards
	pieceRoundEnd                    // closes the ROUND call
	pieceFlavor                      // alternative texts for MySQL and MariaDB
	pieceTable                       // the name of a temporary table of a Gather
	pieceFilter                      // the condition of a Probe
)

type piece struct {
	kind  pieceKind
	fixed string
	slot  int     // index of the slot, or number of the sort key
	texts []*Text // members of the list, or the one expression of a weight
}

// Bindings contains the values needed to render a Text as a statement.
type Bindings struct {
	Src           []byte
	Slots         []parse.Slot
	List          []int    // indexes of the list's members to write; nil writes all
	Keyspace      string   // the keyspace that the shard reports; "" if hidden from the client
	SystemSchemas bool     // the shard also reports the system schemas
	NumericKeys   uint64   // if bit n is set, hidden sort key n is rendered as expr+0
	Scale         []int    // scale of each rounded number; -1 if it is not a DECIMAL
	MariaDB       bool     // the target server is MariaDB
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
			if dst = append(dst, f.Filter...); len(f.Filter) == 0 {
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
		case pieceRoundStart:
			if f.Scale[p.slot] >= 0 {
				dst = append(dst, "ROUND("...)
			}
		case pieceRoundEnd:
			if n := f.Scale[p.slot]; n >= 0 {
				dst = append(strconv.AppendInt(append(dst, ", "...), int64(n), 10), ')')
			}
		case pieceFlavor:
			if f.MariaDB {
				dst = p.texts[1].Fill(dst, f)
			} else {
				dst = p.texts[0].Fill(dst, f)
			}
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
	return weightOf(p.texts[0]).Fill(dst, f)
}

// weightOf returns a WEIGHT_STRING expression that is identical for values that the server
// considers equal. It trims trailing spaces if the collation ignores them, which it detects by
// comparing the value with its trimmed form.
func weightOf(e *Text) *Text {
	out := wrap("WEIGHT_STRING(IF(", e, " = RTRIM(")
	out.append(e)
	out.append(wrap("), RTRIM(", e, "), "))
	out.append(wrap("", e, "))"))
	return out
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
		case pieceRoundStart:
			out = append(out, "ROUND("...)
		case pieceRoundEnd:
			out = append(out, ", ::digits)"...)
		case pieceFlavor:
			out = append(out, p.texts[0].String()...)
		}
	}
	return string(out)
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
		t.add(piece{kind: pieceFixed, fixed: string(b.src[from:b.slots[i].Start])})
		t.add(piece{kind: pieceSlot, slot: i})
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

// fixed returns the text of a constant template. ok is false for any other template.
func (t *Text) fixed() (text string, ok bool) {
	if len(t.pieces) != 1 || t.pieces[0].kind != pieceFixed {
		return "", false
	}
	return t.pieces[0].fixed, true
}
