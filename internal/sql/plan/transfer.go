package plan

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// transferText returns the select item that reads e, of type t, without loss. See exact.Select.
func transferText(e *Text, t *catalog.Type) *Text {
	const marker = "\x00"
	parts := strings.Split(exact.Select(marker, t), marker)
	out := FixedText(parts[0])
	for _, part := range parts[1:] {
		out.append(wrap("", e, part))
	}
	return out
}
