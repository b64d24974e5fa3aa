package misread

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	run      = " PREPARE s FROM @q; EXECUTE s; "
	hiding   = ` ALTER TABLE t COMMENT 'a\', RENAME TO other.t -- '; `
	alter    = " ALTER TABLE t COMMENT 'caf\u00e9'; "
	notFound = " DECLARE CONTINUE HANDLER FOR NOT FOUND SET @done = 1; "
	anyError = " DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; "
)

var bodies = []struct {
	statements string
	want       fault
}{
	// DDL in the body.
	{alter + "SET sql_mode = '';", fault{}},
	{"CALL other(); SET foreign_key_checks = 0;" + alter, fault{}},
	{"SET sql_mode = 'STRICT_ALL_TABLES'; SET NAMES utf8mb4;" + alter, fault{}},
	{"SET sql_mode = 'ALL';" + alter, changedSettings},
	{"DO 1--/**/1; SET sql_mode = @m;" + alter + "DO '\n; END #';", changedSettings},
	{"SET sql_mode = '1048576';" + hiding, changedSettings},
	{"SET `sql_mode ` = @m;" + hiding, changedSettings},
	{"SET NAMES gbk; CREATE TABLE a LIKE b;", changedSettings},
	{"SET NAMES gbk; ALTER EVENT e ENABLE;", changedSettings},
	{"ALTER EVENT e DO DO 1;", nestedCode},
	{"DECLARE EXIT HANDLER FOR 1146 CREATE TABLE t (a INT); SET @q = 'DO 1';" + run, fault{}},
	{"SET sql_mode = @m; DROP TEMPORARY TABLE t; INSERT INTO t VALUES ('\\\\');", fault{}},
	{"SET sql_mode = 'NO_BACKSLASH_ESCAPES';" + hiding, changedSettings},
	{"SET @a = 1, @@SESSION.`SQL_MODE` = @m;" + hiding, changedSettings},
	{"SET sql_mod\u00e9 = @m;" + hiding, changedSettings},
	{"SET @a = 1, NAMES gbk; DROP TABLE `\u8868`;", changedSettings},
	{"SET CHARSET latin1; DROP TABLE t\u00e0;", changedSettings},
	{"SET character_set_client = gbk; DROP TABLE `\u8868`;", changedSettings},
	{"SET STATEMENT sql_mode = @m FOR" + hiding, changedSettings},
	{"LOOP" + hiding + "SET sql_mode = @m; END LOOP;", changedSettings},
	{"DECLARE EXIT HANDLER FOR 1146" + hiding + "SET sql_mode = @m; DO 1;", changedSettings},
	{"DECLARE CONTINUE HANDLER FOR 1146 SET sql_mode = @m; DO 1;" + hiding, changedSettings},
	{"SET @q = 'SET @a = 1, sql_mode = @m';" + run + hiding, unknownText},
	{"/*!50003 SET sql_mode = @m */;" + hiding, changedSettings},
	{"DO 1 /*!999999 ; SET sql_mode = @m */;" + alter, fault{}},

	// The spelling of DDL.
	{hiding, unplainDDL},
	{"IF @a THEN DROP TABLE `\u8868`; END IF;", unplainDDL},
	{"DROP #1234/*!other.t,*/\nTABLE t;", unplainDDL},
	{"TRUNCATE `my-app`.t; SELECT TRUNCATE(1, 2), '\\n';", fault{}},
	{"CREATE TEMPORARY TABLE t SELECT name AS `\u8868`, '\\n';", fault{}},
	{"CREATE TABLE t (name TEXT DEFAULT NULL, a INT CHECK (a > 0)) SELECT name; DO NULL;", fault{}},
	{"ALTER TABLE t ADD PARTITION (PARTITION p1 VALUES IN (1)); INSERT INTO t VALUES (1);", fault{}},
	{"CREATE TABLE t (a BLOB DEFAULT (NAME) DEFAULT (1));", variableInDDL},
	{"CREATE TABLE t (a INT DEFAULT (1), name TEXT DEFAULT '', KEY (a, name));", fault{}},
	{"CREATE INDEX i ON t (a, (CONCAT(a, name)));", variableInDDL},
	{"DECLARE \u00e9 TEXT; ALTER TABLE t ADD CHECK (a <> e);", variableInDDL},
	{"DECLARE repair, v TEXT; ALTER TABLE t PARTITION BY HASH (a + v);", variableInDDL},
	{"ALTER EVENT e ON SCHEDULE AT name;", variableInDDL},
	{"ALTER TABLE t SECONDARY_ENGINE 'a b';", secondaryEngine},
	{"SET @q = '';" + run, unknownText},
	{"SET DEFAULT ROLE NONE;", defaultRole},
	{"SET @q = 'SET DEFAULT ROLE NONE';" + run, unknownText},
	{`SET @q = 'ALTER TABLE t COMMENT "\\""';` + run, unknownText},
	{"SET @q = 'ALTER TABLE `t` ADD `a #` INT';" + run, unknownText},
	{"SET @q = 'ALTER TABLE `t` ADD `a` INT';" + run, fault{}},

	// The settings between PREPARE and EXECUTE.
	{run, unknownText},
	{"PREPARE s FROM 'DO ?'; WHILE @n DO SET @n = f(); EXECUTE s USING @n; END WHILE;", fault{}},
	{"DECLARE EXIT HANDLER FOR 1146 CALL note(); PREPARE s FROM 'DO 1'; EXECUTE S;", fault{}},
	{"IF @a THEN PREPARE s FROM 'DO 1'; ELSE PREPARE s FROM 'DO 2'; END IF; EXECUTE s;", fault{}},
	{"EXECUTE s;", staleExecute},
	{"IF @a THEN PREPARE s FROM 'DO 1'; END IF; EXECUTE s;", staleExecute},
	{"b: BEGIN LEAVE b; PREPARE s FROM 'DO 1'; END; EXECUTE s;", staleExecute},
	{"PREPARE s FROM 'DO 1'; SET sql_mode = @m; EXECUTE s;", changedSettings},
	{"LOOP" + run + "END LOOP;", unknownText},
	{"PREPARE s FROM 'DO 1'; PREPARE u FROM 'DO 1'; EXECUTE u; EXECUTE s;", fault{}},
	{"PREPARE s FROM 'DO 1'; LOOP EXECUTE s; CALL other(); END LOOP;", staleExecute},
	{"PREPARE s FROM 'DO 1'; PREPARE u FROM 'CALL o'; EXECUTE u; EXECUTE s;", staleExecute},
	{"DECLARE CONTINUE HANDLER FOR 1 CALL other(); PREPARE s FROM 'DO 1'; EXECUTE s;", staleExecute},
	{"PREPARE s FROM 'DO 1'; BEGIN DECLARE EXIT HANDLER FOR 1 CALL o(); END; EXECUTE s;", staleExecute},

	// The first words of a text.
	{notFound + "SET @q = CONCAT('create  temporary table t as select ', name);" + run, fault{}},
	{"SET @q = 'SELECT 1'; WHILE @a DO SET @q = CONCAT(@q, ', 2'); END WHILE;" + run, fault{}},
	{"IF @a THEN SET @q = 'SELECT 1'; ELSE SET @q = 'DO 1'; END IF;" + run, fault{}},
	{"SET @q = (SELECT IF(COUNT(*), 'DO 0', 'DROP TABLE t') FROM u);" + run, fault{}},
	{"DECLARE v TEXT DEFAULT CONCAT('SELECT ', name); SET @q = v;" + run, fault{}},
	{"SET @q = 'SET STATEMENT sql_mode = @m FOR DO 1';" + run, unknownText},
	{"SET @q = CONCAT('CREATE ', name);" + run, unknownText},
	{"SET @q = IF(@a, 'DO 1', name);" + run, unknownText},
	{"SET @q = 'DO 1'; SET @a = f();" + run, unknownText},
	{"SET @q = 'DO 1'; SET @a = (@q := name);" + run, unknownText},
	{"SET @q = 'DO 1'; INSERT INTO t VALUES (1);" + run, unknownText},
	{"SET @e = 'DO 1'; SET @`\u00e9` = name; PREPARE s FROM @e; EXECUTE s;", unknownText},
	{anyError + "SET @q = CONCAT('DO ', name);" + run, unknownText},
	{notFound + "SET @q = CONCAT('DO ', f());" + run, unknownText},
	{"DECLARE v CHAR(2) DEFAULT 'SELECT'; SET @q = CONCAT(v, name);" + run, unknownText},
	{"DECLARE v TEXT DEFAULT 'DO 1'; CALL other(v); SET @q = v;" + run, unknownText},
	{"DECLARE v TEXT DEFAULT 'DO 1'; SELECT name INTO v; SET @q = v;" + run, unknownText},
	{"DECLARE v VARCHAR(100); SET v = 'SELECT 1'; SET v = CONCAT(v, name); SET @q = v;" + run, fault{}},
	{"SELECT CONCAT('DELETE FROM ', name) INTO @q;" + run + "SET @q = 'DO 1';" + run, fault{}},
	{"SELECT 'DO 1' INTO @q FROM DUAL WHERE 0;" + run, unknownText},
	{"DECLARE e TEXT DEFAULT 'DO 1'; SELECT name INTO \u00e9; SET @q = e;" + run, unknownText},
	{"DECLARE v SET('a', 'DO 0') DEFAULT 'DO 0,a'; SET @q = v;" + run, unknownText},
	{"SET @q = `IF`(1, 'DO 0', 'DO 0');" + run, unknownText},
	{"SET @q = CONCAT('DROP TABLE t', name);" + run, unknownText},
	{"SET @q = 'DROP TABLE t'; SET @q = CONCAT(@q, name);" + run, unknownText},
	{"SET @q = 'DROP TABLE t /*!50000 /*/ , other.t # */ */';" + run, unknownText},
	{"DECLARE `x'` INT; DROP TABLE t;", quoteInName},
	{"SET sql_mode = 'ignore_bad_table_options'; CREATE TEMPORARY TABLE t (a INT);", changedSettings},
	{"EXECUTE IMMEDIATE name;", unknownText},
	{"SET @q = 'DO 1'; GOTO x;" + run, unreadable},
}

// checkProcedure returns the error of the parser or of CheckUntrusted.
func checkProcedure(statements string, isMariaDB bool) error {
	sql := []byte("CREATE PROCEDURE p(name TEXT) BEGIN " + statements + " END")
	mode := parse.Mode{MariaDB: isMariaDB, Version: 80400}
	tree, sql, err := parseResolved(sql, mode)
	if err != nil {
		return err
	}
	return CheckUntrusted(tree, sql, Client{Mode: mode, IsUTF8: true})
}

// parseResolved returns a statement as a gateway checks it.
func parseResolved(sql []byte, mode parse.Mode) (parse.Statement, []byte, error) {
	tree, err := parse.Parse(sql, mode)
	if err != nil {
		return nil, nil, err
	}
	resolved, err := Resolve(tree, sql, mode)
	if resolved == nil || err != nil {
		return tree, sql, err
	}
	return parseResolved(resolved, mode)
}

func TestResolve(t *testing.T) {
	for sql, want := range map[string]string{
		"/*!50003 CREATE*/ /*!50003 PROCEDURE p() DO /* a */ 1 */": " CREATE  PROCEDURE p() DO /* a */ 1 ",
		"CREATE FUNCTION f() RETURNS INT RETURN 1-/*!50000-*/ 1":   "CREATE FUNCTION f() RETURNS INT RETURN 1- - 1",
		"CREATE TABLE t (a INT /*!90000 x */) /*!999999 SHARD BY (a) */": "CREATE TABLE t (a INT ) " +
			"/*!999999 SHARD BY (a) */",
		"ALTER TABLE t COMMENT '/*!1*/' # /*!2*/": "ALTER TABLE t COMMENT '/*!1*/' # /*!2*/",
		"SELECT /*!40001 SQL_NO_CACHE */ 1":       "SELECT /*!40001 SQL_NO_CACHE */ 1",
	} {
		if _, got, err := parseResolved([]byte(sql), parse.Mode{Version: 80400}); string(got) != want {
			t.Errorf("%s became %q (%v), want %q", sql, got, err, want)
		}
	}
}

func TestOtherCharacterSets(t *testing.T) {
	for sql, want := range map[string]fault{
		"CREATE TABLE t\xe9 (a ENUM('\xe9'))":                      {},
		"CREATE TABLE t SELECT '\xe9'":                             regeneratedCharset,
		"CREATE PROCEDURE p() CREATE TABLE t SELECT 1":             regeneratedCharset,
		"CREATE VIEW v AS SELECT '\xe9'":                           {},
		"CREATE VIEW v (\xe9) AS SELECT 1":                         regeneratedName,
		"DROP VIEW v, v\xe9":                                       regeneratedName,
		"CREATE PROCEDURE p() /* \xe9 */ SELECT '\xe9'":            {},
		"CREATE PROCEDURE p() COMMENT '\xe9' DO 1":                 mixedCharsets,
		"CREATE FUNCTION f() RETURNS ENUM('\xe9') RETURN 1":        mixedCharsets,
		"CREATE TRIGGER g AFTER INSERT ON t\xe9 FOR EACH ROW DO 1": mixedCharsets,
		"ALTER EVENT e RENAME TO \xe9":                             mixedCharsets,
		"DROP TRIGGER g\xe9":                                       {},
		"DROP PROCEDURE p\xe9":                                     regeneratedName,
	} {
		tree, err := parse.Parse([]byte(sql), parse.Mode{})
		if err != nil {
			t.Fatal(err)
		}
		if got := faultOfStatement(tree, []byte(sql), Client{}); got != want {
			t.Errorf("%q: got %q, want %q", sql, got.what, want.what)
		}
	}
}

func TestCheckCode(t *testing.T) {
	for _, b := range bodies {
		for _, isMariaDB := range []bool{false, true} {
			err := checkProcedure(b.statements, isMariaDB)
			if (err == nil) != (b.want == fault{}) || !strings.Contains(fmt.Sprint(err), b.want.what) {
				t.Errorf("%s (MariaDB: %t): got %v, want %q", b.statements, isMariaDB, err, b.want.what)
			}
		}
	}
}

func TestUnknownTemporaryTable(t *testing.T) {
	const body = "SET @q = CONCAT('CREATE TEMPORARY TABLE t (', name);" + run
	if checkProcedure(body, false) != nil || checkProcedure(body, true) == nil {
		t.Error("only MySQL may get a temporary table with unknown columns")
	}
}

func TestForeignKeyInCopy(t *testing.T) {
	const create = "CREATE TABLE t (a INT REFERENCES u (a)) SELECT 1 a"
	for _, body := range []string{create + ";", "SET @q = '" + create + "';" + run} {
		if checkProcedure(body, true) == nil {
			t.Errorf("MariaDB may log the foreign key of %s", body)
		}
	}
}

func TestCheck(t *testing.T) {
	const other = "SET STATEMENT lock_wait_timeout = 1 FOR "
	for sql, isRefused := range map[string]bool{
		"SET STATEMENT sql_mode = '' FOR ALTER TABLE t COMMENT 'a'":                                           true,
		`SET STATEMENT sql_mode = '' FOR INSERT INTO t VALUES ('\\')`:                                         false,
		"SET STATEMENT sql_mode = '' FOR CREATE TABLE a LIKE b":                                               true,
		"CREATE FUNCTION f() RETURNS INT RETURN 1-/*!50000-*/ 1":                                              false,
		"CREATE FUNCTION f() RETURNS INT RETURN 1 /*!50000 --*/ 1":                                            true,
		"CREATE FUNCTION f() RETURNS INT RETURN 1/*!+2*/ --/* c */1":                                          false,
		"/*1234567/*!other.t,*/ DROP TABLE t":                                                                 true,
		"CREATE TABLE t (a TEXT DEFAULT (CONCAT(_utf8mb4'$.a', 'it''s', @v))) SELECT @`a b` := _latin1'\\\\'": false,
		"CREATE TEMPORARY TABLE t (a TEXT DEFAULT (_utf8mb4'it''s') DEFAULT 1)":                               true,
		"ALTER TABLE t ADD CHECK (a <> _latin1 x'27')":                                                        true,
		"ALTER TABLE t ADD a INT DEFAULT (@`a b` := 1)":                                                       true,
		"/* app */ DROP TABLE IF EXISTS /*! t */":                                                             false,
		"CREATE TABLE t (a INT) /*!999999 SHARD BY (`/*/ */`) */":                                             true,
		"/*!50003 CREATE*/ /*!50020 DEFINER=`u`@`%`*/ /*!50003 PROCEDURE p() DO 1 */":                         false,
		"CREATE EVENT e ON SCHEDULE AT NOW() DO DELETE FROM voil\u00e0":                                       true,
		"CREATE EVENT e ON SCHEDULE AT NOW() DO DELETE FROM `voil\u00e0`":                                     false,
		"ALTER TABLE t SECONDARY_ENGINE 'NULL COMMENT ''forged'''":                                            true,
		"CREATE TABLE t (a INT) SECONDARY_ENGINE = `a b`":                                                     true,
		"ALTER TABLE t ADD secondary_engine INT, SECONDARY_ENGINE = NULL":                                     false,
		other + hiding: false,
		"SET STATEMENT sql_mode = '' FOR" + hiding:                           true,
		other + "SET STATEMENT sql_mode = '' FOR" + hiding:                   true,
		"SET STATEMENT sql_mode = ORACLE FOR CREATE PROCEDURE p() EXECUTE s": true,
	} {
		mode := parse.Mode{MariaDB: true}
		tree, resolved, err := parseResolved([]byte(sql), mode)
		if err == nil {
			err = Check(tree, resolved, Client{Mode: mode, IsUTF8: true})
		}
		if errcode.Has(err, errcode.MisreadByReplicas) != isRefused {
			t.Errorf("%s: got %v", sql, err)
		}
	}
}

func FuzzCheckCode(f *testing.F) {
	for _, b := range bodies {
		f.Add(b.statements, true)
	}
	f.Fuzz(func(_ *testing.T, body string, isMariaDB bool) {
		_ = checkProcedure(body, isMariaDB) // it must end without a panic
	})
}
