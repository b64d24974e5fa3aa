package planner

import (
	"sort"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// edit replaces a span of the statement; an empty span inserts.
type edit struct {
	span  parse.Span
	with  *plan.Text
	order int // orders edits at the same offset
}

// editor collects edits of one statement and compiles them to a Text.
type editor struct {
	b     *builder
	edits []edit
}

// replace replaces the span with fixed text.
func (e *editor) replace(s parse.Span, text string) {
	e.put(s, plan.FixedText(text))
}

// insert puts text before the byte at pos.
func (e *editor) insert(pos int, text string) {
	e.replace(parse.Span{Start: pos, End: pos}, text)
}

func (e *editor) put(s parse.Span, with *plan.Text) {
	e.edits = append(e.edits, edit{span: s, with: with, order: len(e.edits)})
}

// compile returns the text of the span of the source with the edits applied. Edits outside the
// span, and those inside a replaced span, are left out.
func (e *editor) compile(within parse.Span) *plan.Text {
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
	t := &plan.Text{}
	pos := within.Start
	for _, ed := range edits {
		if ed.span.Start < pos || ed.span.End > within.End {
			continue
		}
		e.b.addSource(t, pos, ed.span.Start)
		t.Add(ed.with)
		pos = ed.span.End
	}
	e.b.addSource(t, pos, within.End)
	return t
}

// transferText returns the select item that reads e, of type t, without loss. See exact.Select.
func transferText(e *plan.Text, t *catalog.Type) *plan.Text {
	return plan.Substitute(exact.Select("?", t), e)
}

// addSource appends the bytes [from, to) of the planned statement to t.
func (b *builder) addSource(t *plan.Text, from, to int) {
	i := sort.Search(len(b.slots), func(i int) bool { return int(b.slots[i].Start) >= from })
	for ; i < len(b.slots) && int(b.slots[i].End) <= to; i++ {
		slot, ok := b.clientSlot(i)
		if !ok {
			continue
		}
		t.AddFixed(string(b.src[from:b.slots[i].Start]))
		t.AddSlot(slot)
		from = int(b.slots[i].End)
	}
	if from < to {
		t.AddFixed(string(b.src[from:to]))
	}
}
