package props

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestSetsPassword(t *testing.T) {
	for body, want := range map[string]bool{
		"SET PASSWORD = ''":                                      true,
		"SET @a = REPLACE(1, 2, 3), PASSWORD := ''":              true,
		"CREATE OR REPLACE PROCEDURE p() SET PASSWORD FOR u = 1": true,
		"UPDATE t SET a = 1; SET PASSWORD = ''":                  true,
		"IF r.update OR INSERT(1) THEN SET PASSWORD = ''":        true,
		"IF (SELECT 1 FOR UPDATE) THEN SET PASSWORD = ''":        true,
		"UPDATE t SET password = 1":                              false,
		"INSERT INTO t SET a = 1, password = 1":                  false,
		"SET NEW.password = 1, ok = IF(a, password = 1, 0)":      false,
		"SET a = 1; SELECT a, password = 1 FROM t":               false,
		"SET `password` = 1":                                     false,
	} {
		if got := SetsPassword(parse.Lexemes([]byte(body), parse.Mode{MariaDB: true})); got != want {
			t.Errorf("%s: got %v", body, got)
		}
	}
}

func TestDDLOfStoredCode(t *testing.T) {
	for body, want := range map[string]string{
		"BEGIN DROP TABLE t; TRUNCATE u; DROP TABLE v; END":                "DROP TABLE, TRUNCATE TABLE",
		"CREATE OR REPLACE VIEW v AS SELECT TRUNCATE(1, 2)":                "CREATE VIEW",
		"EXECUTE IMMEDIATE CONCAT('ALTER TABLE ', p, ' DROP COLUMN c')":    "ALTER TABLE",
		"BEGIN CREATE TEMPORARY TABLE t (a INT); SHOW CREATE TABLE t; END": "",
		"BEGIN SELECT 'DROP TABLE t', @a; DROP PREPARE event; END":         "",

		"EXECUTE IMMEDIATE CONCAT('DROP ', 'TABLE ', p)":                         "DROP TABLE",
		"EXECUTE IMMEDIATE CONCAT('DROP ', p, ' t')":                             unknownDDL,
		"EXECUTE IMMEDIATE CONCAT('SET ', p)":                                    unknownDDL,
		"EXECUTE IMMEDIATE CONCAT('CALL ', p)":                                   unknownDDL,
		"EXECUTE IMMEDIATE p":                                                    unknownDDL,
		"EXECUTE IMMEDIATE ''":                                                   unknownDDL,
		"EXECUTE of_the_client":                                                  unknownDDL,
		"BEGIN SELECT q INTO @s FROM t; PREPARE s FROM @s; EXECUTE s; END":       unknownDDL,
		"BEGIN SET @s = CONCAT('SELECT ', p); PREPARE s FROM @s; EXECUTE s; END": "",
		"EXECUTE IMMEDIATE CONCAT('DROP TEMPORARY TABLE ', p)":                   "",
	} {
		if got := strings.Join(effectsOfBody(body).DDL, ", "); got != want {
			t.Errorf("%s: got %q, want %q", body, got, want)
		}
	}
}
