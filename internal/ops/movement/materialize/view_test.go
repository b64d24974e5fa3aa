package materialize

import (
	"errors"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// TestParseView checks that queries that cannot be maintained incrementally are rejected.
func TestParseView(t *testing.T) {
	for query, want := range map[string]string{
		"SELECT id, name FROM item":                                           "",
		"SELECT id, UPPER(name) AS name FROM item WHERE n > 5":                "",
		"SELECT city, COUNT(*) AS n, SUM(total) AS s FROM item GROUP BY city": "",
		"SELECT city AS place, COUNT(x) AS n FROM item GROUP BY city":         "",
		"SELECT * FROM item":                                          "name the columns",
		"SELECT UPPER(name) FROM item":                                "with AS",
		"SELECT id FROM item ORDER BY id":                             "no DISTINCT",
		"SELECT id FROM a, b":                                         "one table",
		"SELECT id FROM shop.item":                                    "without a qualifier",
		"SELECT COUNT(*) AS n FROM item":                              "GROUP BY",
		"SELECT city, MAX(n) AS n FROM item GROUP BY city":            "and not MAX",
		"SELECT city, COUNT(DISTINCT n) AS n FROM item GROUP BY city": "DISTINCT",
		"SELECT city, name, COUNT(*) AS n FROM item GROUP BY city":    "they must match",
		"SELECT COUNT(*) AS n FROM item GROUP BY city":                "must be in the select list",
		"SELECT id, NOW() AS at FROM item":                            "NOW",
		"SELECT id FROM item WHERE id IN (SELECT id FROM other)":      "subquery",
		"DELETE FROM item":                                            "expected a single SELECT",
		"SELECT FROM":                                                 "syntax",
	} {
		_, err := parseView(query)
		if (err == nil) != (want == "") ||
			err != nil && (!errors.Is(err, errQuery) || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", query, err, want)
		}
	}
}

func TestTriggers(t *testing.T) {
	v, err := parseView("SELECT city AS place, COUNT(*) AS n, SUM(a * b) AS s FROM item i WHERE i.n > 0 AND `x y` = " +
		"'n' GROUP BY city")
	if err != nil {
		t.Fatal(err)
	}
	got := v.triggers("shop", "_copy", "by`city", []string{"id"})[1]
	const want = "CREATE TRIGGER `shop`.`_copy_u` AFTER UPDATE ON `shop`.`_copy` FOR EACH ROW BEGIN " +
		"IF OLD.`n` > 0 AND OLD.`x y` = 'n' THEN UPDATE `shop`.`by``city` SET `n` = `n` - 1, `s` = `s` - " +
		"COALESCE(OLD.`a` * OLD.`b`, 0) WHERE `place` <=> (OLD.`city`); " +
		"DELETE FROM `shop`.`by``city` WHERE `place` <=> (OLD.`city`) AND `n` = 0; END IF; " +
		"IF NEW.`n` > 0 AND NEW.`x y` = 'n' THEN INSERT INTO `shop`.`by``city` (`place`, `n`, `s`) VALUES " +
		"(NEW.`city`, 1, COALESCE(NEW.`a` * NEW.`b`, 0)) " +
		"ON DUPLICATE KEY UPDATE `n` = `n` + VALUES(`n`), `s` = `s` + VALUES(`s`); END IF; END"
	if got != want {
		t.Errorf("%s,\nwant %s", got, want)
	}
}

// TestCheck checks that queries are rejected, with a suggested fix, if the column types prevent
// materializing them.
func TestCheck(t *testing.T) {
	table, err := move.NewTable("shop", &catalog.Table{
		Name: "item",
		Columns: []catalog.Column{
			{Name: "id", Type: catalog.ParseType("int", "")},
			{Name: "city", Type: catalog.ParseType("varchar(9)", "utf8mb4_bin"), Nullable: true},
			{Name: "price", Type: catalog.ParseType("double", "")},
			{Name: "at", Type: catalog.ParseType("timestamp", "")},
			{Name: "n", Type: catalog.ParseType("int", ""), Nullable: true},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	for query, want := range map[string]string{
		"SELECT id, city, at FROM item": "",
		"SELECT COALESCE(city, '') AS c, COUNT(*) AS n, COUNT(n) AS m FROM item GROUP BY c": "",
		"SELECT id, SUM(CAST(price AS DECIMAL(30, 2))) AS s FROM item GROUP BY id":          "",
		"SELECT id, SUM(CAST(price / 3 AS DECIMAL(30, 2))) AS s FROM item GROUP BY id":      "",
		"SELECT city, COUNT(*) AS n FROM item GROUP BY city":                                "COALESCE(city",
		"SELECT id, SUM(price) AS s FROM item GROUP BY id":                                  "not exact",
		"SELECT id, SUM(id / 3) AS s FROM item GROUP BY id":                                 "CAST(id / 3",
		"SELECT id, SUM(n) AS s FROM item GROUP BY id":                                      "SUM(COALESCE(n",
		"SELECT DATE(at) AS day, COUNT(*) AS n FROM item GROUP BY day":                      "TIMESTAMP",
		"SELECT id FROM item WHERE at >= '2024-06-01'":                                      "TIMESTAMP",
		"SELECT id, at FROM item WHERE city = 'x' AND n > 1 AND price > 0.5":                "",
		"SELECT id FROM item WHERE at IS NOT NULL":                                          "",
		"SELECT id FROM item WHERE gone IS NULL":                                            "no column gone",
		"SELECT id FROM item WHERE gone = 1":                                                "no column gone",
		"SELECT id, gone FROM item":                                                         "no column gone",
	} {
		v, err := parseView(query)
		if err != nil {
			t.Fatalf("%s: %v", query, err)
		}
		if err := v.check(table); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", query, err, want)
		}
	}
}
