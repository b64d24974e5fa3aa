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
				"INSERT INTO other.secret VALUES (4111)")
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
		})
	}
}
