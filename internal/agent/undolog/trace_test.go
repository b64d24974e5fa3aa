package undolog

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
)

func TestTrace(t *testing.T) {
	const exchange = "ALTER TABLE t CHANGE a b INT, RENAME COLUMN b TO a"
	swap := func(sql string) string {
		return fmt.Sprintf("%s%x */ RENAME TABLE t TO _plr_1_old, _plr_1_new TO t", marker.SwapComment, sql)
	}
	for _, c := range [][2]string{
		{"RENAME TABLE t TO u, v TO t", "renamed to db.u"},
		{"RENAME TABLE t TO u, v TO t;DROP TABLE t;ALTER TABLE u RENAME t", ""},
		{"DROP TABLE t;CREATE TABLE IF NOT EXISTS t (a INT)", "another table"},
		{"DROP DATABASE db;RENAME TABLE x.t TO t", "another table"},
		{"CREATE OR REPLACE TABLE t (a INT)", "another table"},
		{"CREATE TABLE IF NOT EXISTS t (a INT);TRUNCATE t;ALTER TABLE t MODIFY a TEXT, RENAME INDEX a TO c", ""},
		{"DROP TABLE t;RENAME TABLE _pelorus_trash_1.t TO t", ""},
		{exchange, "column a was renamed to b"},
		{swap(exchange), "column a was renamed to b"},
		{swap(exchange) + ";" + swap(exchange+"; ALTER TABLE t ADD c INT"), ""},
	} {
		traced := &undov1.TracedTable{Database: new("db"), Table: new("t"), Columns: []string{"a", "b"}}
		one := newTrace(traced, naming{})
		for text := range strings.SplitSeq(c[0], ";") {
			follow([]*trace{one}, tailer.Statement{Database: "db", Text: text, MariaDB: true})
		}
		if got := one.describe(); !strings.Contains(got, c[1]) || (got == "") != (c[1] == "") {
			t.Errorf("%s: got %q, want %q", c[0], got, c[1])
		}
	}
}
