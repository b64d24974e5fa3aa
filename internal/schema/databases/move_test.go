package databases

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestDDLDuringMove(t *testing.T) {
	cluster, problems := vschema.NewCluster(map[string]vschema.Input{"shop": {JSON: `{"sharded": true,
		"vindexes": {"h": {"type": "xxhash"}},
		"tables": {"wide": {"column_vindexes": [{"column": "id", "name": "h"}]}}}`}}, "", 0)
	db := cluster.Database("shop")
	if db == nil || !db.Sharded {
		t.Fatal(problems)
	}
	const runs, waits, refused = "runs", "waits for a cutover", "refused"
	for sql, want := range map[string]string{
		"CREATE TABLE t (id INT)":     waits,
		"ALTER TABLE wide ADD c INT":  waits,
		"RENAME TABLE wide TO wider":  waits,
		"CREATE VIEW v AS SELECT 1":   waits,
		"ALTER SCHEMA COLLATE binary": waits,
		"ALTER TABLE t ADD c INT":     refused,
		"TRUNCATE TABLE shop.t":       refused,
		"DROP TABLE wide, t":          refused,
		"CREATE INDEX i ON t (c)":     refused,
		"DROP TRIGGER g":              refused,
		"ANALYZE TABLE t":             runs,
		"DROP TEMPORARY TABLE t":      runs,
		"DROP TABLE other.t":          runs,

		"CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.c = 1": refused,
	} {
		stmt, err := parse.Parse([]byte(sql), parse.Mode{})
		if err != nil {
			t.Fatal(err)
		}
		got := runs
		if x := ddl.Of(stmt); slices.Contains(ChangedBy(x, "shop"), "shop") {
			copying := CheckDDLDuringMove(&topov1.Database{Move: new(topov1.DatabaseMove)}, db, x)
			switch {
			case errcode.Has(copying, errcode.DatabaseMoving):
				got = refused
			case copying == nil: // a barrier holds all DDL that changes its database
				got = waits
			}
		}
		if got != want {
			t.Errorf("%s: %s, want %s", sql, got, want)
		}
	}
}
