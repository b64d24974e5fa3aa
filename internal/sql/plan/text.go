package plan

import (
	"cmp"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"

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
	pieceFixed     pieceKind = iota // constant text
	pieceSlot                       // the text of a slot
	pieceList                       // the members of the IN list that belong to the shard
	pieceSchemas                    // the databases that the shard reports in information_schema
	pieceWeight                     // hidden sort key: WEIGHT_STRING(expr), or expr+0 for a MariaDB ENUM
	pieceTable                      // the name of a temporary table of a Gather
	pieceFilter                     // the condition of a KeyFilter
	pieceOptional                   // constant text and that condition, or nothing if there is none
	pieceLocated                    // the condition that selects the rows of a Seek
	pieceLimit                      // the LIMIT clause of an attempt of a Page, or else constant text
	pieceUnlimited                  // constant text that an attempt of a Page omits
	pieceSent                       // the rows of a SentTable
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
	Databases     []string // the databases that the shard reports
	ExactNames    bool     // their names are compared with regard to case and accents
	SystemSchemas bool     // the shard also reports the system schemas
	NumericKeys   uint64   // if bit n is set, hidden sort key n is rendered as expr+0
	Tables        []string // quoted names of the temporary tables of a Gather
	Filter        []byte   // condition built from KeyFilters; empty means TRUE
	Located       []byte   // condition built from the keys of a Seek
	Limit         int64    // the rows that a capped query reads; 0 means all
	Sent          [][]byte // the literal for each of GatherTable.Sent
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
			// The executor may decide to apply none of the key filters.
			if len(f.Filter) == 0 {
				dst = append(dst, "TRUE"...)
			}
		case pieceOptional:
			if len(f.Filter) > 0 {
				dst = append(append(dst, p.fixed...), f.Filter...)
			}
		case pieceLocated:
			dst = append(dst, f.Located...)
		case pieceLimit:
			if f.Limit > 0 {
				dst = strconv.AppendInt(append(dst, " LIMIT "...), f.Limit, 10)
			} else {
				dst = append(dst, p.fixed...)
			}
		case pieceUnlimited:
			if f.Limit == 0 {
				dst = append(dst, p.fixed...)
			}
		case pieceSent:
			dst = append(dst, f.Sent[p.slot]...)
		case pieceList:
			dst = p.appendList(dst, f)
		case pieceSchemas:
			dst = append(dst, NameList(f.Databases)...)
			// One explicit collation decides the comparisons with the whole list.
			if f.ExactNames {
				dst = append(dst, ", _utf8mb3'' COLLATE utf8mb3_bin"...)
			}
			// All servers have the system schemas, so only one of them reports those.
			if f.SystemSchemas {
				dst = append(dst, ", "+SystemSchemas...)
			}
		case pieceWeight:
			dst = p.appendWeight(dst, f)
		}
	}
	return dst
}

func (p *piece) appendList(dst []byte, f Bindings) []byte {
	// The list was not divided, because one shard gets all values or every shard is asked.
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
	// An ENUM sorts by its position, which MariaDB's weight string does not show.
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
		return Substitute("CONCAT(x'ff', WEIGHT_STRING(CONCAT(?)))", e)
	}
	return Substitute("CONCAT(IFNULL(WEIGHT_STRING(RPAD(LEFT(?, 0), LEFT(?, 0) = ' ', ' ')), x''), x'ff', "+
		"WEIGHT_STRING(IF(LEFT(?, 0) = ' ', RTRIM(?), CONCAT(?))))", e)
}

// String renders the template for EXPLAIN, with placeholders for slots and per-shard values.
func (t *Text) String() string {
	var out []byte
	for i := range t.pieces {
		p := &t.pieces[i]
		switch p.kind {
		case pieceSent:
			out = append(out, "::rows"...)
		case pieceFixed, pieceLimit, pieceUnlimited:
			out = append(out, p.fixed...)
		case pieceLocated:
			out = append(out, "::page"...)
		case pieceSlot:
			out = append(out, '?')
		case pieceTable:
			out = append(out, tableLabel(p.slot)...)
		case pieceFilter:
			out = append(out, "::keys"...)
		case pieceList:
			out = append(out, "::list"...)
		case pieceSchemas:
			out = append(out, "::own"...)
		case pieceWeight:
			// The real expression is long; see weightOf.
			out = append(out, "WEIGHT_STRING("+p.texts[0].String()+")"...)
		}
	}
	return readable(string(out))
}

// add appends a piece, merging adjacent fixed pieces.
func (t *Text) add(p piece) {
	// Fewer pieces make each rendering cheaper. But merging copies both pieces, so a list with
	// thousands of items would take quadratic time if its pieces could grow without limit.
	const maxMergedBytes = 512
	if p.kind == pieceFixed {
		if p.fixed == "" {
			return
		}
		n := len(t.pieces)
		followsFixed := n > 0 && t.pieces[n-1].kind == pieceFixed
		if followsFixed && len(t.pieces[n-1].fixed)+len(p.fixed) <= maxMergedBytes {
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

// Size estimates the memory of t in bytes, without the values of its placeholders.
func (t *Text) Size() int {
	const pieceBytes = 56
	size := len(t.pieces) * pieceBytes
	for i := range t.pieces {
		size += len(t.pieces[i].fixed)
	}
	return size
}

// SystemSchemas lists the system schemas, formatted for an IN list.
const SystemSchemas = "'information_schema', 'mysql', 'performance_schema', 'sys'"

// QuoteText writes a name as a string literal that means the same in every sql_mode.
func QuoteText(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

// NameList writes the members of an IN list of database names, which are in UTF-8. They mean the
// same in every sql_mode and character set. Without names, the list matches no database.
func NameList(names []string) string {
	literals := make([]string, len(names))
	for i, name := range names {
		literals[i] = QuoteText(name)
		if strings.ContainsFunc(name, func(r rune) bool { return r == '\\' || r > '~' }) {
			literals[i] = "_utf8mb4 x'" + hex.EncodeToString([]byte(name)) + "'"
		}
	}
	return cmp.Or(strings.Join(literals, ", "), "''")
}

// Substitute replaces each question mark in template with e.
func Substitute(template string, e *Text) *Text {
	parts := strings.Split(template, "?")
	out := FixedText(parts[0])
	for _, part := range parts[1:] {
		out.Add(Wrap("", e, part))
	}
	return out
}

// AddFixed appends constant text to t, which must not be part of a plan yet.
func (t *Text) AddFixed(s string) { t.add(piece{kind: pieceFixed, fixed: s}) }

// AddSlot appends the text of a slot of the statement being executed.
func (t *Text) AddSlot(slot int) { t.add(piece{kind: pieceSlot, slot: slot}) }

// Add appends another text.
func (t *Text) Add(o *Text) {
	for _, p := range o.pieces {
		t.add(p)
	}
}

// AddClause appends keyword and the separated items, unless there are none. It returns t.
func (t *Text) AddClause(keyword, separator string, items []*Text) *Text {
	for _, item := range items {
		t.AddFixed(keyword)
		t.Add(item)
		keyword = separator
	}
	return t
}

// JoinTexts concatenates items with a separator between them.
func JoinTexts(items []*Text, separator string) *Text {
	return new(Text).AddClause("", separator, items)
}

// Wrap returns t surrounded with fixed text.
func Wrap(before string, t *Text, after string) *Text {
	out := FixedText(before)
	out.Add(t)
	out.AddFixed(after)
	return out
}

// ListText returns the members of an IN list, of which Bindings.List selects some.
func ListText(members []*Text) *Text { return &Text{[]piece{{kind: pieceList, texts: members}}} }

// SchemasText returns the list of databases that a shard reports in information_schema.
func SchemasText() *Text { return &Text{[]piece{{kind: pieceSchemas}}} }

// TableText returns a placeholder for Bindings.Tables[n].
func TableText(n int) *Text { return &Text{[]piece{{kind: pieceTable, slot: n}}} }

// FilterText returns a placeholder for Bindings.Filter.
func FilterText() *Text { return &Text{[]piece{{kind: pieceFilter}}} }

// OptionalFilterText returns a placeholder for keyword and Bindings.Filter. It is empty without a
// filter.
func OptionalFilterText(keyword string) *Text {
	return &Text{[]piece{{kind: pieceOptional, fixed: keyword}}}
}

// WithFilter returns t with a condition in its OptionalFilterText.
func (t *Text) WithFilter(condition *Text) *Text {
	out := new(Text)
	for _, p := range t.pieces {
		if p.kind == pieceOptional {
			out.Add(Wrap(p.fixed, condition, ""))
		} else {
			out.add(p)
		}
	}
	return out
}

// LocatedText returns a placeholder for Bindings.Located.
func LocatedText() *Text { return &Text{[]piece{{kind: pieceLocated}}} }

// LimitText returns a LIMIT clause with Bindings.Limit. If that is 0, the text is otherwise.
func LimitText(otherwise string) *Text { return &Text{[]piece{{kind: pieceLimit, fixed: otherwise}}} }

// UnlimitedText returns a text that is empty unless Bindings.Limit is 0.
func UnlimitedText(s string) *Text { return &Text{[]piece{{kind: pieceUnlimited, fixed: s}}} }

// SentText returns a placeholder for Bindings.Sent[n].
func SentText(n int) *Text { return &Text{[]piece{{kind: pieceSent, slot: n}}} }

// WeightText returns the hidden sort key of the string e. number is the key's bit in
// Bindings.NumericKeys. noPad is true if e is known to have a NO PAD collation.
func WeightText(number int, e *Text, noPad bool) *Text {
	return &Text{[]piece{{kind: pieceWeight, slot: number, texts: []*Text{e, weightOf(e, noPad)}}}}
}

// TrimPrefix returns t without a prefix of its leading fixed text.
func (t *Text) TrimPrefix(prefix string) *Text {
	out := &Text{slices.Clone(t.pieces)}
	if !out.Empty() {
		out.pieces[0].fixed = strings.TrimPrefix(out.pieces[0].fixed, prefix)
	}
	return out
}

// Trace renders the template like Append. It also returns the slot that was copied to each offset.
func (t *Text) Trace(src []byte, slots []parse.Slot) (text []byte, origin map[int32]int) {
	origin = map[int32]int{}
	for i, p := range t.pieces {
		if p.kind == pieceSlot {
			origin[int32(len(text))] = p.slot
		}
		text = (&Text{t.pieces[i : i+1]}).Append(text, src, slots)
	}
	return text, origin
}
