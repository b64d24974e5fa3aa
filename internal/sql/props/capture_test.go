package props

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestCaptureInsert(t *testing.T) {
	table := catalogtest.Table("t (id int primary key auto_increment, a int, secret varbinary(16) default uuid())")
	c := newCapture("k", table, []string{"secret"}, false, parse.Mode{})
	const head = "SELECT CAST(CONCAT_WS(',', IFNULL(HEX(CAST(`id` AS CHAR CHARACTER SET utf8mb4)), " +
		"IF(`id` IS NULL, 'NULL', '?')), IFNULL(HEX(CAST(`secret` AS BINARY)), " +
		"IF(`secret` IS NULL, 'NULL', '?'))) AS BINARY) FROM `t` WHERE "
	for _, tt := range []struct {
		sql                string
		insertID, affected uint64
		where              string // empty if the rows cannot be identified
	}{
		{"INSERT INTO t (a) VALUES (1)", 7, 1, "`id` = 7 LIMIT 2"},
		{"INSERT INTO k.t SET id = -3", 0, 1, "`id` = -3 LIMIT 2"},
		{"INSERT INTO t VALUES (1, 0, DEFAULT), (2, 0, DEFAULT)", 2, 2, "`id` = 1 OR `id` = 2 LIMIT 3"},
		{"INSERT INTO t (a) VALUES (1), (2)", 7, 2, ""},
		{"INSERT INTO t (id) VALUES (1 + 1)", 0, 1, ""},
		{"INSERT IGNORE INTO t (id) VALUES (1)", 0, 1, "`id` = 1 LIMIT 2"},
		{"INSERT IGNORE INTO t (id) VALUES (1), (2)", 0, 1, ""},
		{"INSERT INTO t (id) VALUES (1) ON DUPLICATE KEY UPDATE a = 1", 0, 1, "`id` = 1 LIMIT 2" + lockWritten},
		{"INSERT INTO t (id) VALUES (1) ON DUPLICATE KEY UPDATE secret = DEFAULT", 0, 2, ""},
		{"INSERT INTO t (id) SELECT 1", 0, 1, ""},
		{"INSERT INTO other (id) VALUES (1)", 0, 1, ""},
		{"INSERT INTO other.t (id) VALUES (1)", 0, 1, ""},
		{"UPDATE t SET a = 1 WHERE id = 1", 0, 1, ""},
	} {
		want := ""
		if tt.where != "" {
			want = head + tt.where
		}
		w := ExecutedWrite{SQL: []byte(tt.sql), Database: "k", InsertID: tt.insertID, Affected: tt.affected}
		if got := c.Query(w).SQL; got != want {
			t.Errorf("%s:\n got %s\nwant %s", tt.sql, got, want)
		}
	}
	for row, want := range map[string]string{
		"37,00FF": "UPDATE `t` SET `secret` = _binary x'00FF' WHERE `id` = CAST(_utf8mb4 x'37' AS SIGNED)",
		"37,NULL": "UPDATE `t` SET `secret` = NULL WHERE `id` = CAST(_utf8mb4 x'37' AS SIGNED)",
		"37":      "",
		"37,0'0":  "",
	} {
		if got, ok := c.Restore([]string{row}); strings.Join(got, ";") != want || ok != (want != "") {
			t.Errorf("row %s:\n got %s\nwant %s", row, got, want)
		}
	}

	if newCapture("k", table, []string{"id"}, false, parse.Mode{}) != nil {
		t.Error("captured a table whose key differs in a replay")
	}
	table.Triggers = []catalog.Trigger{{Timing: "AFTER", Event: "UPDATE"}, {Timing: "AFTER", Event: "DELETE"}}
	if newCapture("k", table, []string{"secret"}, false, parse.Mode{}) != nil {
		t.Error("captured a table on which both UPDATE and REPLACE fire a trigger")
	}
}

func TestCaptureUpdate(t *testing.T) {
	table := catalogtest.Table("t (id int primary key, a int, b int, secret varbinary(16))")
	table.Triggers = []catalog.Trigger{{Timing: "BEFORE", Event: "UPDATE", Body: "SET NEW.secret = UUID()"}}
	c := newCapture("k", table, []string{"secret"}, true, parse.Mode{})
	// The value is empty if the rows cannot be identified.
	for sql, want := range map[string]string{
		"UPDATE t SET a = 1":                                   "`t` WHERE TRUE",
		"UPDATE t SET a = 1 WHERE b = 1 OR id > 2":             "`t` WHERE TRUE AND (b = 1 OR id > 2)",
		"UPDATE t x SET a = 8 WHERE (x.id = 1 AND x.a = 7)":    "`t` AS `x` WHERE TRUE AND (x.id = 1)",
		"UPDATE t SET a = 1 WHERE id IN (1, 2) AND secret = 1": "`t` WHERE TRUE AND (id IN (1, 2))",
		"UPDATE t SET a = 1 WHERE id = 1 LIMIT 1":              "`t` WHERE TRUE AND (id = 1)",
		"UPDATE t SET a = 1 WHERE b = 1 LIMIT 1":               "",
		"UPDATE t SET a = 1 WHERE b = 1 AND a = 0":             "",
		"UPDATE t SET a = 1 WHERE id = b AND a = 0":            "",
		"UPDATE t SET a = 1 WHERE secret IS NULL":              "",
		"UPDATE t SET id = 2 WHERE id = 1":                     "",
		"UPDATE t SET a = 1 WHERE id IN (SELECT id FROM u)":    "",
		"UPDATE t SET a = 1 WHERE id = (@n := @n + 1)":         "",
		"UPDATE t, u SET a = 1 WHERE t.id = 1":                 "",
		"INSERT INTO t (id) VALUES (1)":                        "",
	} {
		if want != "" {
			want += " LIMIT 1001" + lockWritten
		}
		_, got, _ := strings.Cut(c.Query(ExecutedWrite{SQL: []byte(sql)}).SQL, " FROM ")
		if got != want {
			t.Errorf("%s:\n got %s\nwant %s", sql, got, want)
		}
	}

	got, _ := c.Restore([]string{"37,NULL,NULL,00FF"})
	const want = "REPLACE INTO `t` SET `id` = CAST(_utf8mb4 x'37' AS SIGNED), `a` = NULL, `b` = NULL, " +
		"`secret` = _binary x'00FF'"
	if len(got) != 4 || got[1] != ImageSettings || got[2] != want {
		t.Errorf("the row is restored with %q", got)
	}
}
