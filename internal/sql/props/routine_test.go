package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// codeDatabase has the table t with the trigger, the table log with a counter, and the routines.
func codeDatabase(trigger string, routines ...*catalog.Routine) *catalog.Database {
	integer := catalog.Type{Kind: value.KindInt}
	t := &catalog.Table{Name: "t"}
	if trigger != "" {
		t.Triggers = []catalog.Trigger{{Timing: "AFTER", Event: "UPDATE", Body: trigger}}
	}
	return catalog.Merge("k", &catalog.Shard{Routines: routines, Tables: map[string]*catalog.Table{
		"t": t,
		"log": {
			Name: "log", Engine: "InnoDB",
			Columns: []catalog.Column{{Name: "id", Type: integer, AutoIncrement: true}, {Name: "n", Type: integer}},
			Indexes: []catalog.Index{{Name: "PRIMARY", Unique: true, Parts: []catalog.IndexPart{{Column: "id"}}}},
		},
	}})
}

func TestAuditTables(t *testing.T) {
	for trigger, want := range map[string]string{
		"INSERT INTO log (n) VALUES (NEW.id)":                             "numbered",
		"INSERT INTO k.log VALUES (NULL, 1)":                              "numbered",
		"INSERT INTO log SET n = 1":                                       "numbered",
		"INSERT INTO log (id, n) VALUES (NEW.id, 1)":                      "whole",
		"INSERT INTO log VALUES (NULL, 1), (5, 1)":                        "whole",
		"INSERT INTO log (n) VALUES (1) ON DUPLICATE KEY UPDATE n = 2":    "",
		"REPLACE INTO log (n) VALUES (1)":                                 "",
		"BEGIN DELETE FROM log; INSERT INTO log (n) VALUES (1); END":      "",
		"BEGIN INSERT INTO log SET n = 1; SET @a = LAST_INSERT_ID(); END": "",
		"INSERT INTO log (n) SELECT MAX(id) FROM log":                     "",
	} {
		f := newVolatilityFinder(codeDatabase(trigger), parse.Mode{})
		f.addWrite(tableWrite{"t", []string{"UPDATE"}, noColumns})
		got := ""
		if audit := f.auditTable("k", "log"); audit != nil {
			got = map[bool]string{true: "numbered", false: "whole"}[audit.Numbered]
		}
		if got != want {
			t.Errorf("%s: %q, want %q", trigger, got, want)
		}
	}
}
