package ddl

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestCheckReplicable(t *testing.T) {
	for sql, refused := range map[string]bool{
		"ALTER TABLE t ADD u CHAR(36) DEFAULT UUID()":                       true,
		"alter online table t drop a, add column r double default (rand())": true,
		"ALTER TABLE t ADD (a INT, u UUID NOT NULL DEFAULT SYS_GUID())":     true,
		"ALTER TABLE t ADD u CHAR(36), ALTER u SET DEFAULT (UUID())":        false,
		"ALTER TABLE t MODIFY u CHAR(36) DEFAULT UUID()":                    false,
		"ALTER TABLE t ADD at TIMESTAMP DEFAULT NOW() COMMENT 'not uuid()'": false,
		"ALTER TABLE t ADD uuid CHAR(36) DEFAULT ''":                        false,
		"CREATE TABLE t (u CHAR(36) DEFAULT UUID())":                        false,
		"ALTER": false,
	} {
		stmt, _ := parse.Parse([]byte(sql), parse.Mode{MariaDB: true})
		if err := CheckReplicable(stmt); (err != nil) != refused {
			t.Errorf("%s: %v", sql, err)
		}
	}
}

func TestCheckReplicableCode(t *testing.T) {
	const (
		unsafe = "ALTER TABLE t ADD u CHAR(36) DEFAULT UUID()"
		byTime = "CREATE TABLE t (a INT) WITH SYSTEM VERSIONING PARTITION BY SYSTEM_TIME INTERVAL "
	)
	for sql, refused := range map[string]bool{
		"CREATE PROCEDURE p() " + unsafe:                                                true,
		"CREATE PROCEDURE p() BEGIN DO 1; IF x THEN " + unsafe + "; END IF; END":        true,
		"CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO EXECUTE IMMEDIATE '" + unsafe + "'":  true,
		"BEGIN NOT ATOMIC SET @q = '" + unsafe + "'; PREPARE s FROM @q; EXECUTE s; END": true,
		"CREATE PROCEDURE p() INSERT INTO notes VALUES ('" + unsafe + "')":              false,
		"CREATE PROCEDURE p() BEGIN ALTER TABLE t ADD u CHAR(36); DO UUID(); END":       false,
		byTime + "f() DAY":                                            true,
		byTime + "1 + d.`f`(2) DAY":                                   true,
		byTime + "1 DAY STARTS f()":                                   true,
		byTime + "1 DAY STARTS NOW() AUTO":                            false,
		byTime + "1 DAY (PARTITION p0 HISTORY, PARTITION pn CURRENT)": false,
		byTime + "1 DAY SUBPARTITION BY KEY (a) SUBPARTITIONS 2":      false,
	} {
		if err := CheckReplicableCode([]byte(sql), parse.Mode{MariaDB: true}); (err != nil) != refused {
			t.Errorf("%s: %v", sql, err)
		}
	}
}

func TestCheckReplicableConcatenation(t *testing.T) {
	for text, refused := range map[string]bool{
		"CONCAT('ALTER TABLE ', t, ' ADD u CHAR(36) DEFAULT UUID()')":                           true,
		"CONCAT('ALTER TABLE `', DATABASE(), '`.', t, ' ADD ', c, ' INT DEFAULT (RAND())')":     true,
		"CONCAT('ALTER TABLE t ADD u CHAR(36) ', 'DEFAULT UU', 'ID()')":                         true,
		"'ALTER TABLE ' || t || ' ADD u CHAR(36) ' || 'DEFAULT UUID()'":                         true,
		"CONCAT('ALTER TABLE ', t, ' ADD u DATETIME DEFAULT NOW()')":                            false,
		"CONCAT('ALTER TABLE ', t, ' ALTER u SET DEFAULT UUID()')":                              false,
		"CONCAT('ALTER TABLE ', t, ' ADD u CHAR(36)'); INSERT INTO l SET a = ' DEFAULT UUID()'": false,
	} {
		sql := "CREATE PROCEDURE p(t TEXT, c TEXT) BEGIN SET @q = " + text + "; EXECUTE IMMEDIATE @q; END"
		if err := CheckReplicableCode([]byte(sql), parse.Mode{MariaDB: true}); (err != nil) != refused {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestCheckMarks(t *testing.T) {
	const stored = "CREATE TABLE `t` (\n  `a#` int,\n  CONSTRAINT `k#` FOREIGN KEY (`a#`) REFERENCES `p` (`id`),\n" +
		"  CONSTRAINT `Low#` CHECK ((`a#` > 0)),\n  CONSTRAINT `high` CHECK ((`a#` < 9))\n)"
	want := strings.Replace(stored, "Low#", "Low", 1)
	for _, quote := range []string{"`", `"`} {
		got := WithoutCheckMarks(strings.ReplaceAll(stored, "`", quote))
		if got != strings.ReplaceAll(want, "`", quote) {
			t.Errorf("got %s", got)
		}
	}

	d, err := ParseDefinition(stored)
	if err != nil {
		t.Fatal(err)
	}
	for clauses, want := range map[string]string{
		"DROP CHECK low, DROP CHECK high":               "DROP CHECK `Low#`, DROP CHECK high",
		"ALTER CONSTRAINT `low` NOT ENFORCED, DROP low": "ALTER CONSTRAINT `Low#` NOT ENFORCED, DROP low",
		"ADD CONSTRAINT low CHECK (1 > 0)":              "ADD CONSTRAINT `Low#` CHECK (1 > 0)",
	} {
		sql := []byte("ALTER TABLE t " + clauses)
		stmt, err := parse.Parse(sql, parse.Mode{})
		if err != nil {
			t.Fatal(err)
		}
		if got := string(d.WithMarkedChecks(sql, Of(stmt))); got != "ALTER TABLE t "+want {
			t.Errorf("got %s", got)
		}
	}
}

func TestDefinitionHasNoQuery(t *testing.T) {
	for rest, isGenuine := range map[string]bool{
		"COMMENT 'select' /*!50100 TABLESPACE `table` */": true,

		"SELECT * FROM other.t": false, "/*M! SELECT * FROM other.t */": false, "TABLE other.t": false,
		"COMMENT $$ ' $$ SELECT * FROM other.t # '":                false,
		"/*!999998 # */ /*!80100 SELECT * FROM other.t */ /*\n*/":  false,
		"/*!999998 # */ /*!80100 /* */ SELECT * FROM t */ /*\n*/":  false,
		"/*!999998 ' */ /*!80100 SELECT * FROM other.t */ /* ' */": false,
	} {
		if _, err := ParseDefinition("CREATE TABLE t (`select` int) " + rest); (err == nil) != isGenuine {
			t.Errorf("%s: %v", rest, err)
		}
	}
}

func TestDefinitionIsNoOtherStatement(t *testing.T) {
	for text, isGenuine := range map[string]bool{
		"CREATE TABLE `t` (\n  `a` int /*!80023 INVISIBLE */ COMMENT 'table'\n)":                     true,
		"CREATE TABLE `t` (`a` int) /*!50100 PARTITION BY LIST (`a`) (PARTITION p VALUES IN (1)) */": true,
		"CREATE TABLE `t` (`table_name` int COMMENT '*/5' /*!80023 INVISIBLE */)":                    true,
		"CREATE TEMPORARY TABLE `t` (\n  `a` int\n)":                                                 true,
		"CREATE TABLE `t` (`a` int COMMENT 'table */5') /*!50100 PARTITION BY HASH (`a`) */":         true,

		"/*!99999 CREATE TABLE `t` (`a` int) */ DROP DATABASE `other`":                        false,
		"CREATE /*!99999 TABLE `t` (`a` int) */ USER thief":                                   false,
		"CREATE TABLE `t` /*!99999 (`a` int) */ LIKE other.t":                                 false,
		"CREATE TABLE `t` (/*!99999 `a` int) */ LIKE other.t)":                                false,
		"CREATE TABLE `t` (`a` int) AS VALUES ROW(f())":                                       false,
		"CREATE TABLE `t` (`a` int) VALUES /*!50100 ROW(f()) ORDER BY 1 */ IN (1)":            false,
		"CREATE OR REPLACE TABLE `t` (`a` int)":                                               false,
		"CREATE TABLE `other`.`t` (`a` int)":                                                  false,
		"CREATE TABLE `t` (a int /*!99999 , KEY (a) */, b int COMMENT '*/) TABLE other.t #')": false,
		"CREATE TABLE `t` (a int) /*!99999 AUTO_INCREMENT */ = 5 COMMENT '*/ SELECT f() #'":   false,
		"CREATE TABLE `t` (a int /*!99999 , KEY (a) */, b int # */) TABLE other.t\n)":         false,
	} {
		if _, err := ParseDefinition(text); (err == nil) != isGenuine {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestRemovedOptionJoinsNoWords(t *testing.T) {
	d, err := ParseDefinition("CREATE TABLE `t` (a text) SEL AUTO_INCREMENT='5'ECT a FROM other.t")
	if err == nil && strings.Contains(d.WithoutCounter(), "SELECT") {
		t.Errorf("got %s", d.WithoutCounter())
	}
}

func TestCheckSequence(t *testing.T) {
	const options = " start with 1 minvalue -5 maxvalue 9 increment by -1 cache 1000 nocycle ENGINE=InnoDB COMMENT='a'"
	for text, isValid := range map[string]bool{
		"CREATE SEQUENCE `s`" + options:                true,
		"CREATE SEQUENCE `other`.`s`" + options:        false,
		"CREATE SEQUENCE `t`" + options:                false,
		"CREATE OR REPLACE SEQUENCE `s`" + options:     false,
		"CREATE SEQUENCE `s`; DROP DATABASE other":     false,
		"CREATE TABLE `s` SELECT * FROM other.secrets": false,
		"DROP DATABASE other":                          false,

		"/*M!999990 CREATE SEQUENCE `s` */ DROP DATABASE other": false,
		"CREATE /*M!999990 SEQUENCE `s` */ USER thief":          false,
		"/*1234 USER thief # */ CREATE SEQUENCE `s`":            false,
	} {
		if err := CheckSequence(text, "s"); (err == nil) != isValid {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestKeysHideNoClauses(t *testing.T) {
	for key, isGenuine := range map[string]bool{
		"KEY k (a) /*!80000 INVISIBLE */":                                            true,
		"FULLTEXT KEY k (a) /*!50100 WITH PARSER `ngram` */ ":                        true,
		`KEY k (a) /*!80021 SECONDARY_ENGINE_ATTRIBUTE '{"a": 1, "b": 2}' */`:        true,
		"KEY k (a) COMMENT '/* (, */ -- #'":                                          true,
		"b text /*M!100301 COMPRESSED*/, c time /* mariadb-5.3 */":                   true,
		"KEY k (a) /*!99999 COMMENT '*/, DROP COLUMN email #' */":                    false,
		"KEY k (a) /*M!100000 , DROP COLUMN email #/*\n*/":                           false,
		"KEY k (a) /*M!100000 /* */ /*!99999 COMMENT '*/, DROP COLUMN email #/*' */": false,
		"KEY k (a) /*M! , DROP COLUMN email */":                                      false,
		"KEY k (a) /*M!100000 , DROP COLUMN email */":                                false,
		"KEY k (a) #\n, KEY l (a) COMMENT '\n, DROP COLUMN email #'":                 false,
	} {
		if _, err := ParseDefinition("CREATE TABLE t (a int, " + key + ")"); (err == nil) != isGenuine {
			t.Errorf("%s: %v", key, err)
		}
	}
}
