package diff_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// orders lists keys whose leading columns have few distinct values, with the values of the nth row.
var orders = []struct {
	columns, key, values, flavor string
	// slow is true if the server cannot seek on the key.
	slow bool
}{
	{columns: "a INT, b INT", key: "a, b", values: "n % 2, n"},
	{columns: "a BIGINT UNSIGNED, b INT, c INT", key: "a, b, c", values: "18446744073709551615, n % 2, n"},
	{
		columns: "a VARCHAR(255) COLLATE utf8mb4_unicode_ci, b CHAR(9) COLLATE utf8mb4_bin", key: "a, b",
		values: "ELT(1 + n % 4, 'é', 'E ', 'x', 'X'), n",
	},
	{
		columns: "a VARCHAR(9) COLLATE latin1_german2_ci, b VARCHAR(9) CHARSET utf16", key: "a, b",
		values: "ELT(1 + n % 3, 'ä', 'ae', 'z'), CONCAT('語', n)",
	},
	{
		columns: "a VARCHAR(9) CHARSET utf8mb3, b VARCHAR(9) COLLATE ascii_bin", key: "a, b",
		values: "ELT(1 + n % 2, '', 'é'), n",
	},
	{
		columns: "a BINARY(16), b DATETIME(3)", key: "a, b",
		values: "CHAR(n % 2 * 255), '2020-01-01' + INTERVAL n SECOND",
	},
	{
		columns: "a DATE, b DECIMAL(30, 10)", key: "a, b",
		values: "ELT(1 + n % 3, '0000-00-00', '2024-00-00', '2024-02-31'), n / 7",
	},
	{
		columns: "a TIMESTAMP(3), b TIME(3)", key: "a, b",
		values: "ELT(1 + n % 2, '0000-00-00', '2024-01-01'), SEC_TO_TIME(n / 8 - 100)",
	},
	{columns: "a YEAR, b BIT(64)", key: "a, b", values: "n % 2 * 2000, 9223372036854775808 - 1000 + n"},
	{
		columns: "a UUID, b INT", key: "a, b", values: "CONCAT('123e4567-e89b-12d3-a456-', LPAD(n % 2, 12, '0')), n",
		flavor: servers.MariaDB,
	},
	{columns: "a ENUM('z', '3', ''), b INT", key: "a, b", values: "n % 4, n"},
	{columns: "a ENUM('it''s', 'x,y'), b INT", key: "a, b", values: "1 + n % 2, n"},
	{columns: "a SET('z', '1'), b INT", key: "a, b", values: "n % 4, n"},
	{columns: "a INT, b ENUM('z', 'y'), c INT", key: "a, b, c", values: "7, 1 + n % 2, n"},
	{columns: "a ENUM('z', 'y'), b SET('z'), c INT", key: "a, b, c", values: "1 + n % 2, n DIV 2 % 2, n"},
	{
		columns: "a " + setOf(2) + ", b " + setOf(2) + ", c " + setOf(2) + ", d " + setOf(2) + ", e INT",
		key:     "a, b, c, d, e", values: "1, 1, 1 + n % 2, 1, n",
	},
	{columns: "a " + setOf(8) + ", b " + setOf(8) + ", c INT", key: "a, b, c", values: "100 + n % 2, 7, n"},
	{columns: "a INT, b ENUM('z', 'y', 'x')", key: "a, b", values: "n DIV 3, 1 + n % 3"},
	{columns: "a INT, b INT", key: "a, b DESC", values: "n % 2, n"},
	{columns: "a INT, b INT", key: "a DESC, b DESC", values: "n % 2, n"},
	{columns: "a INT, b ENUM('z', 'y'), c INT", key: "a DESC, b, c DESC", values: "n % 2, 1 + n DIV 2 % 2, n"},
	{columns: "a INT, b " + setOf(64), key: "a, b", values: "n DIV 3, (1 + n % 3) << 62"},
	{columns: "a " + setOf(64) + ", b INT", key: "a, b", values: "(n % 4) << 62 | 1, n", slow: true},
}

func setOf(n int) string {
	members := make([]string, n)
	for i := range members {
		members[i] = fmt.Sprintf("'m%d'", i)
	}
	return "SET(" + strings.Join(members, ", ") + ")"
}

// TestScanOrder checks that each chunk has the same rows as that section of a full scan. It also
// checks that the server examines few other rows to find, read, checksum or delete them. Otherwise
// the copy time would be quadratic in the number of rows with the same key prefix.
func TestScanOrder(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) { checkAllScans(t, s.Addr, s.Flavor) })
	for _, binary := range servers.OlderBinaries() { // skip version-specific types
		t.Run(binary, func(t *testing.T) { checkAllScans(t, servers.StartExternal(t, binary).Addr, "") })
	}
}

func checkAllScans(t *testing.T, addr, flavor string) {
	conn, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", InitSQL: move.SessionSQL()})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	w, rows := &fixture{t: t, source: conn}, make([]string, 2500)
	for n := range rows {
		rows[n] = fmt.Sprintf("(%d)", n)
	}
	w.run(conn, "CREATE DATABASE shop", "USE shop", "CREATE TABLE s (n INT PRIMARY KEY)",
		"INSERT INTO s VALUES "+strings.Join(rows, ", "))
	for _, o := range orders {
		if o.flavor != "" && o.flavor != flavor {
			continue
		}
		w.run(conn, "DROP TABLE IF EXISTS t", fmt.Sprintf("CREATE TABLE t (%s, v INT, PRIMARY KEY (%s))",
			o.columns, o.key), "INSERT INTO t SELECT "+o.values+", 0 FROM s")
		w.query("ANALYZE TABLE t") // make plans independent of background statistics updates
		table := w.table("t")
		if err := w.checkScan(table, o.slow); err != nil || table.Seekable() == o.slow {
			t.Errorf("PRIMARY KEY (%s) of %.80s, seekable %v: %v", o.key, o.columns, table.Seekable(), err)
		}
	}
}

// checkScan scans a table whose key is its leading columns and returns the first problem.
func (w *fixture) checkScan(t *move.Table, slow bool) error {
	const chunkRows = 125
	all, _ := w.queryKeys(t, t.SelectRangeSQL(move.Range{}, 1<<20))
	var after move.Key
	var ends []move.Key
	type expected struct {
		query string
		rows  []move.Key
	}
	var steps []expected
	deletes := t.NewBatch()
	for rows := range slices.Chunk(all, chunkRows) {
		r := move.Range{After: after, Upto: rows[len(rows)-1]}
		steps = append(steps, expected{t.NthKeySQL(move.Range{After: after}, len(rows)), rows[len(rows)-1:]},
			expected{t.NthKeySQL(r, 1), rows[:1]},
			expected{t.SelectRangeSQL(move.Range{After: after}, chunkRows), rows},
			expected{t.SelectRangeSQL(r, 2*chunkRows), rows}, expected{t.RowDigestsSQL(r), rows})
		after, ends = r.Upto, append(ends, r.Upto)
		deletes.AddChange(t.KeyOnlyRow(after), move.Row{})
	}
	steps = append(steps, expected{t.RowDigestsSQL(move.Range{After: after}), nil}, expected{
		t.RowDigestsAtSQL(ends...), ends,
	}, expected{statements(deletes, 1<<20)[0], nil}, expected{t.RowDigestsAtSQL(ends...), nil})
	sorted := func(rows []move.Key) []move.Key { return slices.SortedFunc(slices.Values(rows), slices.Compare) }
	for _, s := range steps {
		switch got, touched := w.queryKeys(t, s.query); {
		case !slices.EqualFunc(sorted(got), sorted(s.rows), slices.Equal):
			return fmt.Errorf("got %d rows that differ from the %d expected for %.600s", len(got), len(s.rows), s.query)
		case touched > 2*chunkRows && !slow:
			return fmt.Errorf("%d rows examined for %.600s", touched, s.query)
		}
	}
	return nil
}

// queryKeys returns the keys of a query's rows and the number of rows that the server examined.
func (w *fixture) queryKeys(t *move.Table, query string) (out []move.Key, touched int) {
	w.run(w.source, "FLUSH LOCAL STATUS")
	for _, row := range w.query(query) {
		out = append(out, t.KeyOf(client.Raw(row)))
	}
	for _, row := range w.query("SHOW SESSION STATUS WHERE Variable_name IN ('Handler_read_next', " +
		"'Handler_read_prev', 'Handler_read_rnd_next')") {
		n, err := strconv.Atoi(row[1].String())
		if err != nil {
			w.t.Fatal(err)
		}
		touched += n
	}
	return out, touched
}

func (w *fixture) query(sql string) [][]client.Value {
	_, rows, err := w.source.QueryAll(w.t.Context(), sql)
	if err != nil {
		w.t.Fatalf("%.300s: %v", sql, err)
	}
	return rows
}
