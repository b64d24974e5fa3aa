package props

import (
	"strings"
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

func TestRepeatableBody(t *testing.T) {
	for body, want := range map[string]bool{
		"UPDATE t SET a = NOW() WHERE t.id = x":                                     true,
		"BEGIN SELECT a INTO v FROM t FOR UPDATE; UPDATE t SET a = v; END":          true,
		"BEGIN UPDATE t SET a = (SELECT n FROM log); SELECT a FROM t; END":          true,
		"BEGIN SELECT a INTO v FROM t; UPDATE t SET a = v; END":                     false,
		"BEGIN IF (SELECT a FROM t) THEN UPDATE t SET a = 1; END IF; END":           false,
		"BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION DO 0; DELETE FROM t; END ": false,
		"UPDATE t SET a = UUID()":                                                   false,
		"DELETE FROM t LIMIT 1":                                                     false,
		"DELETE FROM other.t":                                                       false,
		"BEGIN DELETE FROM t; COMMIT; END":                                          false,
		"":                                                                          false,
	} {
		r := &catalog.Routine{Name: "p", Kind: catalog.Procedure, Body: body}
		if got := (Env{}).hasRepeatableBody(codeDatabase("", r), r, map[*catalog.Routine]bool{}); got != want {
			t.Errorf("%s: %t", body, got)
		}
	}
}

func TestGivesKeys(t *testing.T) {
	table := codeDatabase("").Table("log")
	for sql, want := range map[string]bool{
		"INSERT INTO log VALUES (10, 0), ('20', NULL)": true,
		"INSERT INTO log SET id = CAST(5 AS SIGNED)":   true,
		"INSERT INTO log (n) VALUES (5)":               false,
		"INSERT INTO log VALUES (1, 1), (NULL, 1)":     false,
		"INSERT INTO log (n, id) VALUES (1, '0')":      false,
		"INSERT INTO log VALUES (DEFAULT, 1)":          false,
		"INSERT INTO log VALUES ()":                    false,

		"INSERT INTO log VALUES (1, 1)" + strings.Repeat(", (2, 2)", 40_000): true,
	} {
		if got := GivesKeys(table, []byte(sql), parse.Mode{}); got != want {
			t.Errorf("%.60s: %t", sql, got)
		}
	}
}
