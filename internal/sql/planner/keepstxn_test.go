package planner

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestFindsEndOfTransaction(t *testing.T) {
	for want, bodies := range map[bool][]string{
		true: {
			"COMMIT", "DECLARE EXIT HANDLER FOR 1062 ROLLBACK;", "START TRANSACTION", "ROLLBACK TO theirs",
			"RELEASE SAVEPOINT theirs", "SAVEPOINT a; ROLLBACK WORK;", "TRUNCATE t", "CREATE TABLE t (a INT)",
			"DROP TABLE t", "SET @a = 1, @@session.autocommit = 1", "SET PASSWORD = 'x'", "CALL unknown()",
			"CALL other.p()", "PREPARE s FROM @text; EXECUTE s", "PREPARE s FROM 'COMMIT'; EXECUTE s",
			"EXECUTE theirs; DEALLOCATE PREPARE theirs", "EXECUTE IMMEDIATE 'BEGIN'",
			"EXECUTE IMMEDIATE 'COM' || 'MIT'", "IF a THEN ANALYZE TABLE t; END IF", "PREPARE s FROM",
		},
		false: {
			"BEGIN SELECT commit, t.rollback, 'COMMIT', TRUNCATE(1, 2) FROM t LOCK IN SHARE MODE; END",
			"SAVEPOINT a; ROLLBACK WORK TO SAVEPOINT a; RELEASE SAVEPOINT a", "UPDATE t SET password = 1, start = 2",
			"CREATE TEMPORARY TABLE t (a INT CHECK (a > 0)); DROP TEMPORARY TABLE t", "SELECT @@autocommit",
			"PREPARE s FROM 'DELETE FROM t'; EXECUTE s; DROP PREPARE s",
		},
	} {
		for _, body := range bodies {
			var f txnEndFinder
			if got := f.inCode(parse.Lexemes([]byte(body), f.mode), f.mode); got != want {
				t.Errorf("%s: got %t, want %t", body, got, want)
			}
		}
	}
}
