package planner

import (
	"cmp"
	"slices"
	"sort"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// edit replaces a span of the statement; an empty span inserts.
type edit struct {
	span parse.Span
	with *plan.Text
}

// editor collects edits of one statement and compiles them to a Text.
type editor struct {
	// defaultDatabase is set for a text that may run in another database than that of its
	// unqualified tables; see qualifyTable.
	defaultDatabase *vschema.Database

	b     *builder
	edits []edit
	// withKeys has the tables of information_schema to which the edits add remote foreign keys.
	withKeys []*semantics.Source
}

// replace replaces the span with fixed text.
func (e *editor) replace(s parse.Span, text string) {
	e.put(s, plan.FixedText(text))
}

// insert puts text before the byte at pos.
func (e *editor) insert(pos int, text string) {
	e.replace(parse.Span{Start: pos, End: pos}, text)
}

// put replaces the span with a template.
func (e *editor) put(s parse.Span, with *plan.Text) {
	e.b.meter.Allocate(with.Size())
	e.edits = append(e.edits, edit{span: s, with: with})
}

// compile returns the text of the span of the source with the edits applied. Edits outside the
// span, and those inside a replaced span, are left out.
func (e *editor) compile(within parse.Span) *plan.Text {
	// At one offset, insertions come before a replacement, which would otherwise swallow them.
	// Other ties keep the order of the calls, so the first replacement wins.
	e.b.meter.Scan(len(e.edits))
	var edits []edit
	for _, edit := range e.edits {
		if edit.span.Start >= within.Start && edit.span.End <= within.End {
			edits = append(edits, edit)
		}
	}
	slices.SortStableFunc(edits, func(x, y edit) int {
		replaces := func(e edit) int { return min(e.span.End-e.span.Start, 1) }
		return cmp.Or(cmp.Compare(x.span.Start, y.span.Start), cmp.Compare(replaces(x), replaces(y)))
	})
	out := &plan.Text{}
	copied := within.Start // the source before this offset has been written or replaced
	for _, edit := range edits {
		if edit.span.Start < copied {
			continue
		}
		e.b.addSource(out, copied, edit.span.Start)
		e.b.countText(edit.with.Size())
		out.Add(edit.with)
		copied = edit.span.End
	}
	e.b.addSource(out, copied, within.End)
	return out
}

// transferText returns the select item that reads e, of type t, without loss. See exact.Select.
func transferText(e *plan.Text, t *catalog.Type) *plan.Text {
	return plan.Substitute(exact.Select("?", t), e)
}

// addSource appends the bytes [from, to) of the planned statement to t. Each literal becomes a
// slot, so that the plan serves other statements with the same fingerprint.
func (b *builder) addSource(t *plan.Text, from, to int) {
	// Literals count too, although the plan has only their slots, because the executor copies them.
	const slotBytes = 112 // with the fixed text that follows it
	b.countText(max(to-from, 0))
	first := sort.Search(len(b.slots), func(i int) bool { return int(b.slots[i].Start) >= from })
	for i := first; i < len(b.slots) && int(b.slots[i].End) <= to; i++ {
		slot, fromClient := b.clientSlot(i)
		if !fromClient { // a generated literal stays fixed text
			continue
		}
		t.AddFixed(string(b.src[from:b.slots[i].Start]))
		t.AddSlot(slot)
		b.countText(slotBytes)
		if b.output != nil {
			b.output.copies[slot]++
		}
		from = int(b.slots[i].End)
	}
	if from < to {
		t.AddFixed(string(b.src[from:to]))
	}
}

// countText counts bytes of SQL that are about to be written.
func (b *builder) countText(bytes int) {
	b.meter.Allocate(bytes)
	if b.output != nil {
		b.output.bytes += bytes
	}
}

// substitute replaces a span, and separates the new text from adjacent tokens.
func (e *editor) substitute(s parse.Span, t *plan.Text) {
	// A quoted name needs no space around it, as in FROM`t`WHERE, but its replacement may.
	gap := func(at int) string {
		if at < 0 || at >= len(e.b.src) || strings.IndexByte(" \n(),", e.b.src[at]) >= 0 {
			return ""
		}
		return " "
	}
	e.put(s, plan.Wrap(gap(s.Start-1), t, gap(s.End)))
}

// rewrite compiles the edits for a whole statement. It returns nil if the original text can be sent
// unchanged.
func (e *editor) rewrite(within parse.Span) *plan.Text {
	// Even without edits, the statement inside an EXPLAIN differs from the client's text.
	if len(e.edits) == 0 && e.b.subSpan.End == 0 {
		return nil
	}
	return e.compile(within)
}

// columnName returns the name of c, qualified by its table.
func columnName(c *semantics.Column) string {
	c.Source.Block.Meter.Allocate(len(c.Source.Name) + len(c.Name))
	return value.Ident(c.Source.Name) + "." + value.Ident(c.Name)
}
