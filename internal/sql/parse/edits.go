package parse

import (
	"bytes"
	"slices"
	"strings"
)

// Edits collects changes to the text of one statement. The zero value is ready to use. Edits at the
// same offset are applied in the order they were added, except that insertions precede a
// replacement. An edit that starts inside a replaced span is dropped.
type Edits struct{ list []edit }

// edit replaces a span by parts.
type edit struct {
	span  Span
	parts []part
}

// part is either new text or a span copied from the source.
type part struct {
	text string
	copy Span
}

// Replace puts text in place of the span.
func (e *Edits) Replace(span Span, text string) {
	e.list = append(e.list, edit{span, []part{{text: text}}})
}

// Insert puts text before the byte at pos.
func (e *Edits) Insert(pos int, text string) { e.Replace(Span{pos, pos}, text) }

// Copy inserts a copy of span at pos, surrounded by the strings before and after. Slots within the
// span are copied too, so a template repeats them.
func (e *Edits) Copy(pos int, before string, span Span, after string) {
	e.list = append(e.list, edit{Span{pos, pos}, []part{{text: before}, {copy: span}, {text: after}}})
}

// Empty reports whether there are no edits.
func (e *Edits) Empty() bool { return len(e.list) == 0 }

// Apply appends the changed text of src to dst.
func (e *Edits) Apply(dst, src []byte) []byte {
	e.pieces(len(src), func(text string, s Span) {
		if text != "" {
			// In 1--x the dashes are two operators. A space after them would start a comment.
			if bytes.HasSuffix(dst, []byte("--")) {
				text = strings.TrimLeft(text, " ")
			}
			dst = append(dst, text...)
			return
		}
		dst = append(dst, src[s.Start:s.End]...)
	})
	return dst
}

// pieces calls f for each piece of the result in order: a text, or a span of the source.
func (e *Edits) pieces(length int, f func(text string, s Span)) {
	list := slices.Clone(e.list)
	slices.SortStableFunc(list, func(a, b edit) int {
		if a.span.Start != b.span.Start {
			return a.span.Start - b.span.Start
		}
		if aEmpty, bEmpty := a.span.End == a.span.Start, b.span.End == b.span.Start; aEmpty != bEmpty {
			if aEmpty {
				return -1
			}
			return 1
		}
		return 0
	})
	at := 0
	for _, ed := range list {
		if ed.span.Start < at || ed.span.End > length {
			continue
		}
		if ed.span.Start > at {
			f("", Span{at, ed.span.Start})
		}
		for _, p := range ed.parts {
			if p.text != "" || p.copy.End > p.copy.Start {
				f(p.text, p.copy)
			}
		}
		at = ed.span.End
	}
	if at < length {
		f("", Span{at, length})
	}
}
