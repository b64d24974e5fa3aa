package props

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestNamedDatabases(t *testing.T) {
	for code, want := range map[string]string{
		"RETURN (SELECT MAX(x) AS a FROM t, a.v)":                             "a",
		"SELECT t.c, t.d FROM ((a.t JOIN b.u ON f(t.c, u.c)), c.v)":           "a b c",
		"SELECT STRAIGHT_JOIN t.c FROM t STRAIGHT_JOIN a.u ON t.set, b.v":     "a b",
		"SELECT 1 FROM (SELECT t.c, t.d FROM a.t) x, b.u ORDER BY x.c, x.d":   "a b",
		"SELECT 1 FROM t USE INDEX FOR ORDER BY (i), a.u INTO NEW.c, NEW.d":   "a",
		"UPDATE LOW_PRIORITY IGNORE a.t, b.u SET t.c = 1, u.c = 2":            "a b",
		"INSERT a.t SELECT * FROM u ON DUPLICATE KEY UPDATE t.c = 1, t.d=2":   "a",
		"REPLACE INTO `a`.`t` SET c = REPLACE(NEW.c, OLD.c, '')":              "a",
		"DELETE FROM t USING a.t, b.u; DO @@session.x, NEW.c":                 "a b",
		"SELECT EXTRACT(YEAR FROM t.c), TRIM((SELECT 1 FROM a.u) FROM t.c)":   "a",
		"SELECT * FROM (VALUES (NEW.c), (NEW.d)) v, a.t":                      "a",
		"DELETE FROM t FOR PORTION OF p FROM NEW.c TO NEW.d":                  "",
		"SELECT 1 FROM t FOR SYSTEM_TIME FROM OLD.c TO NOW(), a.u":            "a",
		"SELECT victim.secret INTO x FROM t victim":                           "",
		"CREATE TRIGGER x AFTER UPDATE ON t FOR EACH ROW DO NEW.c, NEW.d":     "",
		"BEGIN NOT ATOMIC IF a.f() THEN CALL b.p; TRUNCATE c.t; END IF; END":  "a b c",
		"CREATE TABLE t LIKE a.t; CREATE TABLE IF NOT EXISTS b.t (LIKE c.t)":  "a b c",
		"CREATE TRIGGER x AFTER INSERT ON t FOR EACH ROW DO NEW.c LIKE NEW.d": "",
		"DROP TABLE IF EXISTS a.t, b.t; DROP VIEW c.v; DO t.c, t.d":           "a b c",
		"CREATE TABLE IF NOT EXISTS a.t SELECT IF(t.c, t.d, NOT t.e) FROM t":  "a",
		"RENAME TABLE a.t TO b.t, u TO c.u; ALTER TABLE t RENAME d.t":         "a b c d",
		"DROP INDEX i ON a.t; DROP EVENT IF EXISTS b.e; DO event.c":           "a b",
		"SELECT 1 FROM t JOIN u ON t.c AND NOT u.c WHERE EXISTS (SELECT t.c)": "",
		"DROP INDEX IF EXISTS i ON a.t; CREATE INDEX i USING HASH ON b.t (c)": "a b",
		"DESCRIBE a.t; SHOW COLUMNS IN b.t; DO 1 IN (t.c)":                    "a b",
		"SELECT tables(NEW.c) FROM t JOIN a.index i ON t.c ORDER BY t.c DESC": "a",
		"CREATE TABLE .t LIKE a.t":                                            "a",
		"CREATE TABLE t (c text, CHECK (c LIKE t.d))":                         "",
		"DO a.nextval(NEW.c), NEXTVAL(b.s), NEXT VALUE FOR c.s":               "a b c",
	} {
		if got := namedDatabases(code, parse.Mode{MariaDB: true}); got != want {
			t.Errorf("%s: got %q, want %q", code, got, want)
		}
	}
	if got := namedDatabases("DO nextval(NEW.c)", parse.Mode{}); got != "" {
		t.Errorf("the argument of a function on MySQL names the database %q", got)
	}
}

func namedDatabases(code string, mode parse.Mode) string {
	return strings.Join(NamedDatabases(parse.Lexemes([]byte(code), mode), mode), " ")
}
