package plan

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Counted returns the AUTO_INCREMENT column of t if gateways fill it from a counter, or nil.
func (e Env) Counted(t *vschema.Table) *catalog.Column { return constraint.Counted(e.Catalog, t) }

// AutoColumn returns the column of t that gateways fill from a sequence or a counter, or "".
func (e Env) AutoColumn(t *vschema.Table) string {
	if t.Source != nil {
		t = t.Source
	}
	if t.AutoIncrement != nil {
		return t.AutoIncrement.Column
	}
	if c := e.Counted(t); c != nil {
		return c.Name
	}
	return ""
}
