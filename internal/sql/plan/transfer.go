package plan

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// transferText returns the select item that reads e, of type t, without loss. See exact.Select.
func transferText(e *Text, t *catalog.Type) *Text {
	return substitute(exact.Select("?", t), e)
}

// substitute replaces each question mark in template with e.
func substitute(template string, e *Text) *Text {
	parts := strings.Split(template, "?")
	out := FixedText(parts[0])
	for _, part := range parts[1:] {
		out.append(wrap("", e, part))
	}
	return out
}
