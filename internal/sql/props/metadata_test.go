package props

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestMayDescribeOtherDatabases(t *testing.T) {
	const (
		join = "SELECT 1 FROM $.TABLES t JOIN $.COLUMNS c ON "
		left = "SELECT 1 FROM $.TABLES t LEFT JOIN $.COLUMNS c ON "
	)
	limited := []string{
		"SET NEW.n = (SELECT AUTO_INCREMENT FROM $.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 't')",
		"BEGIN DECLARE a, n int; SELECT COUNT(*) INTO n FROM $.ROUTINES WHERE 'shop' = routine_schema; END",
		"select count(0) from `$`.`TABLES` where (`$`.`tables`.`TABLE_SCHEMA` = _utf8mb4'shop')",
		"IF EXISTS (SELECT 1 FROM (SELECT 1) d, $.VIEWS v WHERE v.table_schema = SCHEMA()) THEN DO 1; END IF",
		join + "c.table_schema = t.table_schema WHERE c.table_schema = 'shop'",
		left + "c.table_schema = t.table_schema WHERE t.table_schema = 'shop'",
		"SELECT 1 FROM $.KEY_COLUMN_USAGE WHERE constraint_schema = DATABASE()",
		"SELECT 1 FROM $.PROCESSLIST",
	}
	unlimited := []string{
		"RETURN (SELECT COUNT(*) FROM $.TABLES)",
		"SELECT 1 FROM $.TABLES WHERE table_schema = 'other'",
		"SELECT 1 FROM $.TABLES WHERE table_schema = wanted",
		"SELECT 1 FROM $.TABLES WHERE table_schema = table_schema",
		"SELECT 1 FROM $.TABLES WHERE table_schema = 'shop' OR table_name = 't'",
		"SELECT 1 FROM $.TABLES WHERE NOT table_schema = 'shop'",
		"SELECT 1 FROM $.TABLES WHERE table_schema = 'shop' UNION SELECT 1 FROM $.VIEWS",
		"SELECT 1 FROM $.TABLES WHERE table_schema = 'shop' AND EXISTS (SELECT 1 FROM $.VIEWS)",
		"SELECT 1 FROM $.TABLES WHERE table_schema = 'shop' AND EXISTS (TABLE $.VIEWS)",
		"BEGIN DECLARE n, table_schema text; SELECT 1 FROM $.TABLES WHERE table_schema = 'shop'; END",
		"SELECT 1 FROM $.TABLES t, $.TABLES T WHERE t.table_schema = 'shop'",
		"UPDATE t, $.TABLES SET n = 1",
		join + "c.table_name = t.table_name WHERE t.table_schema = 'shop'",
		left + "c.table_schema = 'shop' AND t.table_schema = 'shop'",
	}
	for want, list := range map[bool][]string{false: limited, true: unlimited} {
		for _, code := range list {
			text := []byte(strings.ReplaceAll(code, "$", "information_schema"))
			if got := MayDescribeOtherDatabases(&catalog.Database{Name: "shop"}, text, parse.Mode{}); got != want {
				t.Errorf("%s: got %t", text, got)
			}
		}
	}
}
