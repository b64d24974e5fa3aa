package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestCapture(t *testing.T) {
	table := catalogtest.Table("t (id int primary key auto_increment, a int, secret varbinary(16) default uuid())")
	c := newCapture("k", table, []string{"secret"})
	const head = "SELECT CAST(CONCAT_WS(',', IFNULL(HEX(CAST(`id` AS CHAR CHARACTER SET utf8mb4)), " +
		"IF(`id` IS NULL, 'NULL', '?')), IFNULL(HEX(CAST(`secret` AS BINARY)), " +
		"IF(`secret` IS NULL, 'NULL', '?'))) AS BINARY) FROM `t` WHERE "
	for _, tt := range []struct {
		sql      string
		insertID uint64
		where    string // empty if the rows cannot be identified
	}{
		{"INSERT INTO t (a) VALUES (1)", 7, "`id` = 7 LIMIT 2"},
		{"INSERT INTO t SET id = -3", 0, "`id` = -3 LIMIT 2"},
		{"INSERT INTO t VALUES (1, 0, DEFAULT), (2, 0, DEFAULT)", 2, "`id` = 1 OR `id` = 2 LIMIT 3"},
		{"INSERT INTO t (a) VALUES (1), (2)", 7, ""},
		{"INSERT INTO t (id) VALUES (1 + 1)", 0, ""},
		{"INSERT IGNORE INTO t (id) VALUES (1)", 0, ""},
		{"INSERT INTO t (id) VALUES (1) ON DUPLICATE KEY UPDATE a = 1", 0, ""},
		{"INSERT INTO t (id) SELECT 1", 0, ""},
		{"INSERT INTO other (id) VALUES (1)", 0, ""},
	} {
		want := ""
		if tt.where != "" {
			want = head + tt.where
		}
		if got, _ := c.Query([]byte(tt.sql), parse.Mode{}, tt.insertID); got != want {
			t.Errorf("%s:\n got %s\nwant %s", tt.sql, got, want)
		}
	}
	for row, want := range map[string]string{
		"37,00FF": "UPDATE `t` SET `secret` = _binary x'00FF' WHERE `id` = CAST(_utf8mb4 x'37' AS SIGNED)",
		"37,NULL": "UPDATE `t` SET `secret` = NULL WHERE `id` = CAST(_utf8mb4 x'37' AS SIGNED)",
		"37":      "",
		"37,0'0":  "",
	} {
		if got := c.Restore(row); got != want {
			t.Errorf("row %s:\n got %s\nwant %s", row, got, want)
		}
	}

	if newCapture("k", table, []string{"id"}) != nil {
		t.Error("captured a table whose key differs in a replay")
	}
	table.Triggers = []catalog.Trigger{{Timing: "AFTER", Event: "UPDATE"}}
	if newCapture("k", table, []string{"secret"}) != nil {
		t.Error("captured a table on which the restoring UPDATE fires a trigger")
	}
}
