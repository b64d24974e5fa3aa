package applier_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestEdgeCaseValues checks that JSON decimals, negative zero and invalid dates are copied
// unchanged.
func TestEdgeCaseValues(t *testing.T) {
	servers.ForEachOr(t, servers.MySQL, func(t *testing.T, s *servers.Server) {
		c := dial(t, s)
		const columns = " (d DATE, id INT, x DOUBLE, f FLOAT, at DATETIME(3), doc JSON, PRIMARY KEY (d, id))"
		run(t, c, "CREATE DATABASE shop", "CREATE TABLE shop.item"+columns, "CREATE TABLE shop.copy"+columns,
			`INSERT INTO shop.item VALUES ('2024-02-31', 1, -0e0, -0e0, '2023-02-29 01:02:03.5', JSON_SET('{"a": "x"}', '$.price', 19.90)),
			('2024-02-31', 2, 1e300, 0.1, '0000-00-00', JSON_ARRAY(10.00, 0.00, -0.50, 19.5, 123456789012345678901234567890., -123456789012345678901., 1e30, 1.5e-20, 1e15, 123456789012345.67e0,
				18446744073709551615, 9223372036854775807, -9223372036854775808, 1234567890123456.5e0, 1e14, -0e0, 1.234567890123456789e-10, 1.2345678901234567e-15)),
			('2024-04-31', 3, 0.1, -1.5, NULL, JSON_OBJECT('ü*/', 2.20, 'none', NULL, 'deep', JSON_ARRAY(JSON_OBJECT(), JSON_ARRAY(), JSON_ARRAY('"1.10"', '\\\\', '*/', 'ä', 0.000000000000000000000000000001)))),
			('2024-04-31', 4, 0, 0, NULL, JSON_ARRAY('1.10', '\\"', 7, 1.5, 5000000000)), ('2024-04-31', 5, 0, 0, NULL, '19.90'), ('2024-04-31', 6, 0, 0, NULL, NULL)`)
		tables, err := tabledef.Load(t.Context(), c, "shop", []string{"item"})
		if err != nil {
			t.Fatal(err)
		}
		item, same := tables[0], tables[0].WithName("", "copy")
		ask := func(query string) [][]client.Value {
			t.Helper()
			_, rows, err := c.QueryAll(t.Context(), query)
			if err != nil {
				t.Fatalf("%s: %v", query, err)
			}
			return rows
		}
		var after move.Key
		for range 6 { // each read starts after an invalid date
			b := same.NewBatch()
			for _, r := range ask(item.SelectRangeSQL(move.Range{After: after}, 1)) {
				row := item.RowFromText(client.Raw(r))
				b.AddCopied(row)
				after = row.Key()
			}
			for sql := range b.Statements(1 << 20) {
				run(t, c, sql)
			}
		}
		want, got := ask(item.RowDigestsSQL(move.Range{})), ask(same.RowDigestsSQL(move.Range{}))
		if len(want) != 6 || len(got) != len(want) {
			t.Fatalf("%d rows, want %d", len(got), len(want))
		}
		for i := range want {
			if last := len(want[i]) - 1; want[i][last].String() != got[i][last].String() {
				t.Errorf("row %v:\n%q\n%q",
					want[i], ask("SELECT * FROM shop.item")[i], ask("SELECT * FROM shop.copy")[i])
			}
		}
		if s.Flavor == servers.MySQL {
			if r := ask("SELECT JSON_TYPE(doc->'$.price') FROM shop.copy WHERE id = 1"); r[0][0].String() != "DECIMAL" {
				t.Errorf("price has JSON type %s, want DECIMAL", r[0][0])
			}
			if r := ask("SELECT JSON_TYPE(doc->'$[4]') FROM shop.copy WHERE id = 4"); r[0][0].String() != "INTEGER" {
				t.Errorf("a large integer has JSON type %s, want INTEGER", r[0][0])
			}
		}
	})
}
