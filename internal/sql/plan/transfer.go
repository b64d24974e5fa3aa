package plan

import (
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// transferText returns the select item that reads e, of type t, without loss for a temporary table.
func transferText(e *Text, t *catalog.Type) *Text {
	switch {
	case t.Kind == value.KindFloat: // the text of a FLOAT has only six digits
		return wrap("CAST(", e, " AS DOUBLE)")
	case t.Kind == value.KindString: // avoids the conversion to character_set_results
		return wrap("CAST(", e, " AS BINARY)")
	case t.Kind == value.KindEnum, t.Kind == value.KindSet, t.Kind == value.KindBit:
		return wrap("CAST(", e, " AS UNSIGNED)")
	}
	return e
}
