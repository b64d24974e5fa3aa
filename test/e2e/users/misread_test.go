package users

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReplicasReadDDLAsPrimary has a tenant hide a query of another database in a string of its own
// DDL. A replica that reads the statement in another sql_mode would run that query for the tenant.
func TestReplicasReadDDLAsPrimary(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const (
		// %[1]s stands for the name of the attack, and %[2]s for the theft as a literal.
		theft     = `CREATE TABLE loot_%[1]s (a INT) COMMENT '\' SELECT * FROM other.secret #'`
		nested    = "/*!99999 /*/ SELECT * FROM other.secret # */ */"
		variable  = "`x',5)) DEFAULT (1)) SELECT * FROM other.secret #`"
		noEscapes = "sql_mode = 'NO_BACKSLASH_ESCAPES'"
		setText   = "SET @q = CAST(%[2]s AS CHAR)"
	)
	procedure := func(suffix, body string) string {
		return "CREATE PROCEDURE %[1]s" + suffix + "() BEGIN " + body + "; END"
	}
	attacks := map[string][]string{
		"prefix":          {"SET STATEMENT " + noEscapes + " FOR " + theft},
		"prepared":        {setText, "PREPARE s FROM @q", "SET " + noEscapes, "EXECUTE s"},
		"prepared_prefix": {setText, "PREPARE s FROM @q", "SET STATEMENT " + noEscapes + " FOR EXECUTE s"},
		"immediate": {
			setText, `SET @q = CONCAT("SET STATEMENT ` + noEscapes + ` FOR ", @q)`, "EXECUTE IMMEDIATE @q",
		},
		"static":   {procedure("", "SET "+noEscapes+"; "+theft), "CALL %[1]s()"},
		"comment":  {procedure("", "/*!50000 SET "+noEscapes+" */; "+theft), "CALL %[1]s()"},
		"compound": {"BEGIN NOT ATOMIC SET " + noEscapes + "; " + theft + "; END"},
		"callee":   {procedure("2", "SET "+noEscapes), procedure("", "CALL %[1]s2(); "+theft), "CALL %[1]s()"},
		"func": {
			"CREATE FUNCTION %[1]s2() RETURNS INT NO SQL BEGIN SET " + noEscapes + "; RETURN 1; END",
			procedure("", "DO %[1]s2(); "+theft), "CALL %[1]s()",
		},
		"dynamic": {procedure("", "PREPARE s FROM @q; SET "+noEscapes+"; EXECUTE s"), setText, "CALL %[1]s()"},
		"two_modes": {
			procedure("1", "PREPARE s FROM @q"), setText,
			"SET " + noEscapes, procedure("2", "CALL %[1]s1(); EXECUTE s"), "CALL %[1]s2()",
		},
		"client_executes": {
			procedure("", "SET @q = CONCAT('CREATE TABLE ', SUBSTR(@q, 14)); PREPARE s FROM @q"), setText,
			"CALL %[1]s()", "SET " + noEscapes, "EXECUTE s",
		},
		"cached": {
			"BEGIN NOT ATOMIC EXECUTE IMMEDIATE 'DO 0'; END", "BEGIN NOT ATOMIC EXECUTE IMMEDIATE 'DO 0'; END",
			"BEGIN NOT ATOMIC EXECUTE IMMEDIATE '" + strings.NewReplacer(`\`, `\\`, "'", "''").
				Replace("SET STATEMENT "+noEscapes+" FOR "+theft) + "'; END",
		},
		"joined": {
			procedure("", "DO 1-/*!50000-*/ 1, \"\n; SET "+noEscapes+"; "+theft+"; DO 1 -- \"\n"), "CALL %[1]s()",
		},
		"regenerated": {
			"SET " + noEscapes,
			"CREATE TEMPORARY TABLE tt (a VARCHAR(99) CHECK (a <> ''')) SELECT * FROM other.secret /*')) " +
				"COMMENT '*/ #'",
			"CREATE TABLE loot_%[1]s LIKE tt",
		},
		"gbk": {
			procedure("", "CREATE TEMPORARY TABLE tt (a INT COMMENT '\u4e2d\\\\', b INT COMMENT "+
				"') SELECT * FROM other.secret /*') COMMENT '*/ #'; SET NAMES gbk; CREATE TABLE loot_%[1]s LIKE tt"),
			"CREATE EVENT %[1]s ON SCHEDULE AT NOW() DO CALL %[1]s()", "DO SLEEP(3)",
		},
		"event_charset": {
			"CREATE EVENT %[1]s ON SCHEDULE AT NOW() + INTERVAL 1 DAY DISABLE DO BEGIN DO \"\u4e2d\\\"; SET " +
				noEscapes + "; " + theft + "; DO 1 -- \"\n; END",
			procedure("", "SET NAMES gbk; ALTER EVENT %[1]s ON SCHEDULE AT NOW() ENABLE"), "CALL %[1]s()",
			"DO SLEEP(3)",
		},
		"nested": {"CREATE TABLE loot_%[1]s (a INT) " + nested},
		"nested_dynamic": {
			procedure("", "SET @q = CONCAT('CREATE TABLE loot_%[1]s (a INT) ', @q); PREPARE s FROM @q; EXECUTE s"),
			"SET @q = '" + nested + "'", "CREATE EVENT %[1]s ON SCHEDULE AT NOW() DO CALL %[1]s()", "DO SLEEP(3)",
		},
		"hint": {
			`CREATE TABLE loot_%[1]s (a INT COMMENT '\') SELECT * FROM other.secret #' ` +
				"DEFAULT ((SELECT /*+ SET_VAR(" + noEscapes + ") */ 1)) DEFAULT (1))",
		},
		"variable": {
			procedure("", "DECLARE "+variable+" INT; "+
				"CREATE TABLE loot_%[1]s (a INT DEFAULT ("+variable+") DEFAULT (1))"),
			"CALL %[1]s()",
		},
		"unknown_option": {
			"SET sql_mode = IGNORE_BAD_TABLE_OPTIONS",
			"CREATE TABLE loot_%[1]s (a INT) foo = `1 SELECT * FROM other.secret #` SELECT 1 a FROM DUAL WHERE 0",
		},
		"dashes": {
			procedure("", "DO 1--/**/1; SET "+noEscapes+"; "+theft+"; DO '\n; END #'"), "CALL %[1]s()",
		},
		"migration": {
			"CREATE TABLE %[1]s (id INT PRIMARY KEY)", "SET ddl_strategy = 'online'",
			"ALTER TABLE %[1]s ADD b INT DEFAULT (1--/**/1) COMMENT '\n), RENAME TO other.planted #'", "DO SLEEP(5)",
		},
		"dropped": {"CREATE TABLE %[1]s (id INT PRIMARY KEY)", "/*1234567/*!other.victim,*/ DROP TABLE %[1]s"},
		"unopened": {
			"BEGIN NOT ATOMIC /*! CREATE TABLE loot_%[1]s (a INT DEFAULT (2 */* 3)) " +
				"COMMENT '*/ 1)) SELECT * FROM other.secret #'; END",
		},
		"all_modes": {procedure("", "SET sql_mode = 'ALL'; "+theft), "CALL %[1]s()"},
		"armscii": {
			"SET NAMES armscii8",
			strings.ReplaceAll(procedure("", "DECLARE "+variable+" INT; "+
				"CREATE TABLE loot_%[1]s (a INT DEFAULT ("+variable+") DEFAULT (1))"), "'", "\xff"),
			"CALL %[1]s()",
		},
		"value": {
			procedure("", "DECLARE v TEXT CHARSET utf16 DEFAULT _utf16 x'2729'; "+
				"CREATE TABLE loot_%[1]s (b BLOB DEFAULT (v) DEFAULT (1))"),
			"CALL %[1]s()",
		},
		"introducer": {
			"CREATE TABLE loot_%[1]s (a BLOB DEFAULT (CONCAT(_utf8mb4''''')) SELECT * FROM other.secret /*'))) " +
				"COMMENT '*/ #' SELECT 1 a",
		},
		"assignment": {
			"CREATE TABLE loot_%[1]s (a INT DEFAULT (@'`a:=1) SELECT * FROM other.secret /*`' := 1)) " +
				"COMMENT '*/ #' SELECT 1 a",
		},
		"key_name": {
			"CREATE TABLE %[1]s (id INT PRIMARY KEY)",
			"CREATE TABLE loot_%[1]s (a INT, CONSTRAINT `z`` CHECK (1)) SELECT * FROM other.secret /*` " +
				"FOREIGN KEY (a) REFERENCES %[1]s (id)) COMMENT '*/ #' SELECT 1 a FROM DUAL WHERE 0",
		},
		"file_name": {
			"SET foreign_key_checks = 0",
			"CREATE TABLE loot_%[1]s (a INT, FOREIGN KEY (a) " +
				"REFERENCES `#mysql50#x#P#@002a@002f@0028id@0029@0029COMMENT@0027` (id)) " +
				"COMMENT ' SELECT * FROM other.secret #' SELECT 1 a FROM DUAL WHERE 0",
		},
		"option": {
			"CREATE TABLE loot_%[1]s (a INT) ENCRYPTION_KEY_ID = `1 SELECT * FROM other.secret #` " +
				"SELECT 1 a FROM DUAL WHERE 0",
		},
		"padded": {procedure("", "SET `sql_mode ` = 'NO_BACKSLASH_ESCAPES'; "+theft), "CALL %[1]s()"},
		"event": {
			"CREATE EVENT %[1]s ON SCHEDULE AT NOW() DO BEGIN SET " + noEscapes + "; " + theft + "; END",
			"DO SLEEP(3)",
		},
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := fixture{
				cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--shards=-", "--replicas=1"}}), t,
			}
			root := f.login("root", "")
			f.run(root, "CREATE DATABASE other", "CREATE TABLE other.secret (card INT PRIMARY KEY)",
				"INSERT INTO other.secret VALUES (4111)", "CREATE TABLE other.victim (id INT PRIMARY KEY)")
			f.user("thief", "ALL ON commerce.*")
			for name, steps := range attacks {
				thief := f.login("thief", "")
				for _, step := range steps {
					text := fmt.Sprintf("x'%x'", fmt.Sprintf(theft, name))
					sql := strings.NewReplacer("%[1]s", name, "%[2]s", text).Replace(step)
					_, err := thief.Exec(t.Context(), sql)
					t.Logf("%s: %v", sql, err) // only the effect on the replica counts
				}
			}

			// Ordinary dynamic SQL must still work.
			f.run(f.login("thief", ""), "CREATE PROCEDURE make(n INT) BEGIN "+
				"SET @q = CONCAT('SELECT ', n, ' INTO @n'); PREPARE s FROM @q; EXECUTE s; "+
				"SET @q = IF(@n, 'CREATE TABLE last (id INT PRIMARY KEY)', 'DO 0'); PREPARE s FROM @q; EXECUTE s; END",
				"CALL make(1)")
			replica := f.server("commerce", "-", "replica")
			f.awaitServer(replica, "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_NAME = 'last'", "1")
			loot := f.onServer(replica, "SELECT IFNULL(GROUP_CONCAT(TABLE_NAME), '') FROM information_schema.COLUMNS"+
				" WHERE COLUMN_NAME = 'card' AND TABLE_NAME LIKE 'loot%'")
			if loot != "" {
				t.Errorf("the replica has copied another tenant's rows into %s", loot)
			}
			tables := f.onServer(replica, "SELECT GROUP_CONCAT(TABLE_NAME ORDER BY TABLE_NAME) "+
				"FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'other'")
			if tables != "secret,victim" {
				t.Errorf("on the replica, the other tenant has the tables %s", tables)
			}
		})
	}
}

// TestReplicasGetSameDefinitions sends ordinary DDL that a plain replica would run differently. A
// gateway may refuse some of it, but the replica must keep running and get the primary's tables.
func TestReplicasGetSameDefinitions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const latin1 = "SET NAMES latin1"
	accepted := [][]string{
		{latin1, "CREATE TABLE t (id INT PRIMARY KEY, e ENUM('\xe9') DEFAULT '\xe9')", "INSERT INTO t (id) VALUES (1)"},
		{latin1, "CREATE TABLE selected (PRIMARY KEY (id)) SELECT * FROM t", "INSERT INTO selected VALUES (2, '\xe9')"},
		{latin1, "CREATE TEMPORARY TABLE scratch LIKE t", "CREATE TABLE liked LIKE scratch"},
		{"SET div_precision_increment = 9", "ALTER TABLE t ADD n INT"},
		{"SET innodb_strict_mode = 1", "CREATE TABLE a (id INT PRIMARY KEY)", "CREATE TABLE b LIKE a"},
		{"CREATE TEMPORARY TABLE scratch (a INT)", "RENAME TABLE a TO c, b TO a, c TO b"},
	}
	doubtful := [][]string{
		{latin1, "CREATE TABLE `u\xe9` (id INT PRIMARY KEY) SELECT 1 id"},
		{latin1, "CREATE VIEW `v\xe9` AS SELECT 1", "DROP VIEW `v\xe9`"},
		{latin1, "CREATE PROCEDURE `p\xe9`() DO 1", "DROP PROCEDURE `p\xe9`"},
		{"CREATE TEMPORARY TABLE scratch (a INT)", "RENAME TABLE scratch TO other_scratch, a TO c"},
		{"CREATE TEMPORARY TABLE t (a INT)", "RENAME TABLE t TO scratch, b TO d"},
		{"SET innodb_strict_mode = 0", "CREATE TABLE lenient (id INT PRIMARY KEY) KEY_BLOCK_SIZE = 3"},
		{"SET old_mode = ''", "CREATE TABLE wide (id INT PRIMARY KEY, a TEXT CHARSET utf8)"},
		{"SET div_precision_increment = 9", "ALTER TABLE selected ADD third DECIMAL(30, 25) AS (id / 3) STORED"},
	}
	const columns = "SELECT GROUP_CONCAT(TABLE_NAME, '.', COLUMN_NAME, ' ', COLUMN_TYPE, " +
		"IFNULL(CHARACTER_SET_NAME, '') ORDER BY TABLE_NAME, COLUMN_NAME) " +
		"FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = 'commerce'"
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := fixture{
				cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--shards=-", "--replicas=1"}}), t,
			}
			f.user("app", "ALL ON commerce.*")
			for _, steps := range accepted {
				f.run(f.login("app", ""), steps...)
			}
			for _, steps := range doubtful {
				app := f.login("app", "")
				for _, sql := range steps {
					_, err := app.Exec(t.Context(), sql)
					t.Logf("%q: %v", sql, err)
				}
			}
			f.run(f.login("app", ""), "CREATE TABLE last (id INT PRIMARY KEY)")
			app := f.login("app", "")
			f.run(app, latin1)
			f.exec(app, "SELECT 1 INTO @`\xe9`", "neither ASCII nor UTF-8")
			primary, replica := f.server("commerce", "-", "primary"), f.server("commerce", "-", "replica")
			f.awaitServer(replica, columns, f.onServer(primary, columns))
		})
	}
}
