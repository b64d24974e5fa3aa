package backend

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

func TestWrittenTables(t *testing.T) {
	tables := map[string]*catalog.Table{
		"plain":     {},
		"other":     {},
		"view":      {View: &catalog.View{}},
		"triggered": {Triggers: []catalog.Trigger{{}}},
		"checked":   {ForeignKeys: []catalog.ForeignKey{{OnUpdate: "RESTRICT", OnDelete: "NO ACTION"}}},
		"cascaded":  {ForeignKeys: []catalog.ForeignKey{{OnUpdate: "RESTRICT", OnDelete: "SET NULL"}}},
	}
	find := func(name string) *catalog.Table { return tables[name] }
	for _, c := range []struct {
		written, read string
		want          bool
	}{
		{"plain", "other", false}, {"plain", "checked", false}, {"plain", "triggered", false},
		{"plain", "plain", true}, {"plain", "view", true}, {"plain", "cascaded", true}, {"plain", "missing", true},
		{"view", "plain", true}, {"triggered", "plain", true}, {"missing", "plain", true},
	} {
		w := writtenTables{named: []string{c.written}}
		if got := w.mayAffect([]string{c.read}, find); got != c.want {
			t.Errorf("a write to %s may affect %s: %t, want %t", c.written, c.read, got, c.want)
		}
	}
}
