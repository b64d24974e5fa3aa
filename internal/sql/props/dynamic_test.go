package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestDynamicSQLMayAddColumn(t *testing.T) {
	const run = "; PREPARE s FROM @q; EXECUTE s"
	for body, want := range map[string]bool{
		"ALTER TABLE t ADD c INT":                                                  false,
		"EXECUTE IMMEDIATE CONCAT('SELECT * FROM ', arg) USING 1":                  false,
		"EXECUTE IMMEDIATE 'DELETE FROM ' || arg":                                  false,
		"SET @q = 'SELECT 1'; IF arg THEN SET @Q = CONCAT(@q, arg); END IF" + run:  false,
		"SET @q = CONCAT('ALTER TABLE ', arg, ' ADD PARTITION (', arg, ')')" + run: false,
		"DECLARE v TEXT DEFAULT 'UPDATE t SET '; SET @q = CONCAT(v, arg)" + run:    false,
		"DECLARE v TEXT; SET v = 'DO 1', @x = 2; EXECUTE IMMEDIATE v":              false,
		"EXECUTE IMMEDIATE arg":                                                    true,
		"SET arg = CONCAT(arg, ''); EXECUTE IMMEDIATE arg":                         true,
		"DO 1" + run: true,
		"SET @q = CONCAT(@q, ' DEFAULT UUID()')" + run:                             true,
		"SET @q = CONCAT('ALTER TABLE t ADD c ', arg)" + run:                       true,
		"SET @q = CONCAT('ALTER TABLE t ', arg)" + run:                             true,
		"SET @q = CONCAT('AL', 'TER TABLE t ', arg)" + run:                         true,
		"SET @q = CONCAT('', arg, 'SELECT')" + run:                                 true,
		"SET @q = CONCAT('SET STATEMENT a = 1 FOR ', arg)" + run:                   true,
		"SET @q = 'SELECT 1'; SET @q = arg" + run:                                  true,
		"SET @q = 'SELECT 1'; SET @q = REPLACE(@q, 'SELECT 1', arg)" + run:         true,
		"SET @q = 'SELECT 1'; SELECT id, step INTO @id, @q FROM migration" + run:   true,
		"SET @q = 'SELECT 1'; SELECT @q := step FROM migration" + run:              true,
		"SET @q = 'SELECT 1'; CALL next_step(@q)" + run:                            true,
		"DECLARE v TEXT DEFAULT 'DO 1'; FETCH steps INTO v; EXECUTE IMMEDIATE v":   true,
		"EXECUTE IMMEDIATE 'SELECT 1'; EXECUTE IMMEDIATE IF(arg, arg, 'SELECT 1')": true,
		"SET @a = @q; SET @q = @a" + run:                                           true,
	} {
		mode := parse.Mode{MariaDB: true}
		params := []catalog.Param{{Name: "arg"}}
		if got := dynamicSQLMayAddColumn(tokensOf(body, "", mode), params, mode); got != want {
			t.Errorf("%s: got %t", body, got)
		}
	}
}
