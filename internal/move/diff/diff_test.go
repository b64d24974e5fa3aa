package diff_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fixture holds two servers of the same flavor.
type fixture struct {
	t              *testing.T
	flavorKind     string
	source, target *client.Conn
	socket         string // of the source
}

func newFixture(t *testing.T, flavorKind string) *fixture {
	t.Helper()
	w := &fixture{t: t, flavorKind: flavorKind}
	for i, c := range []**client.Conn{&w.source, &w.target} {
		s := servers.StartWith(t, flavorKind, servers.Options{ServerID: uint32(i + 1)})
		conn, err := client.Dial(t.Context(), client.Config{
			Network: "unix", Addr: s.Socket, User: "root", FoundRows: true, InitSQL: move.SessionSQL(),
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		*c = conn
		if i == 0 {
			w.socket = s.Socket
		}
	}
	w.runOnBoth("CREATE DATABASE shop", "USE shop")
	return w
}

func (w *fixture) run(c *client.Conn, statements ...string) {
	w.t.Helper()
	for _, s := range statements {
		if _, err := c.Exec(w.t.Context(), s); err != nil {
			w.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

func (w *fixture) runOnBoth(statements ...string) {
	w.t.Helper()
	w.run(w.source, statements...)
	w.run(w.target, statements...)
}

func (w *fixture) table(name string) *move.Table {
	w.t.Helper()
	tables, err := tabledef.Load(w.t.Context(), w.source, "shop", []string{name})
	if err != nil {
		w.t.Fatal(err)
	}
	return tables[0]
}

// oldServer is a session that reports the oldest supported version. Checksums must agree across
// versions.
type oldServer struct{ *client.Conn }

func (oldServer) ServerVersion() string { return "5.7.44" }

// compare compares a table in chunks of n rows and returns the row count and the differences. It
// treats the target as the oldest version first. If the rows match, it repeats the comparison with
// the real version.
func (w *fixture) compare(t *move.Table, n int) (rows int, found []string) {
	w.t.Helper()
	if rows, found = w.compareWith(oldServer{w.target}, t, n); found != nil {
		return rows, found
	}
	return w.compareWith(w.target, t, n)
}

func (w *fixture) compareWith(target diff.Session, t *move.Table, n int) (rows int, found []string) {
	w.t.Helper()
	waited := false
	p := diff.Pair{
		Source: []diff.Session{w.source}, Target: []diff.Session{target}, WaitCaughtUp: func(context.Context) error {
			waited = true
			return nil
		},
	}
	p.SetChunkRows(n)
	err := p.Compare(w.t.Context(), t, nil, func(g diff.Progress) error {
		p.SetChunkRows(n)
		rows += int(g.Rows)
		for _, d := range g.Differences {
			found = append(found, fmt.Sprintf("(%s) %s", d.Row, d.Kind))
		}
		return nil
	})
	if err != nil {
		w.t.Errorf("compare %s: %v", t, err)
	}
	if waited && len(found) == 0 {
		w.t.Errorf("the rows of %s are equal but their checksums differ", t)
	}
	return rows, found
}

// column is a type with values that must all compare as different. An empty flavorKind means that
// both flavors have the type.
type column struct {
	def, flavorKind string
	values          []string
}

var columns = []column{
	{def: "TINYINT", values: []string{"-1", "0", "127"}},
	{def: "BIGINT UNSIGNED", values: []string{"18446744073709551615", "18446744073709551614"}},
	{def: "INT(7) UNSIGNED ZEROFILL", values: []string{"42", "43"}},
	{def: "DECIMAL(30,10)", values: []string{"0.0000000001", "0", "-12345678901234567890.1"}},
	{def: "FLOAT", values: []string{"16777216", "16777215", "0.1", "0.10000001"}},
	{def: "DOUBLE", values: []string{"0.1", "0.10000000000000002", "1e300"}},
	{def: "BIT(64)", values: []string{"18446744073709551615", "18446744073709551614", "0"}},
	{def: "YEAR", values: []string{"1999", "0"}},
	{def: "DATE", values: []string{"'0000-00-00'", "'2024-00-00'", "'2024-02-29'"}},
	{def: "TIME(6)", values: []string{"'-00:00:00.000001'", "'00:00:00.000001'"}},
	{def: "DATETIME(6)", values: []string{"'0000-00-00'", "'2024-02-29 23:59:59.000001'"}},
	{def: "TIMESTAMP(3) NULL", values: []string{"'2024-02-29 23:59:59.001'", "'2024-02-29 23:59:59.002'"}},
	{def: "CHAR(10) CHARACTER SET latin1", values: []string{"'a'", "'A'", "'ä'"}},
	{def: "VARCHAR(30) CHARACTER SET utf8mb4", values: []string{"'a'", "'a '", "'é'", "'e'", "'😀'", `'it''s \\ \0'`}},
	{def: "VARCHAR(30) CHARACTER SET utf16", values: []string{"'a'", "'語'"}},
	{def: "VARCHAR(30) CHARACTER SET gbk", values: []string{"_gbk x'bf5c'", "'a'"}},
	{def: "VARBINARY(30)", values: []string{"''", "x'00'", "x'0000'", "x'1f'"}},
	{def: "BINARY(3)", values: []string{"'a'", "'b'"}},
	{
		def: "LONGTEXT CHARACTER SET latin1", values: []string{
			"'ä'", "''", "REPEAT('x', 1000000)", "REPEAT('x', 1000001)",
		},
	},
	{def: "LONGBLOB", values: []string{"x'00'", "''", "REPEAT('x', 3000000)"}},
	{def: "ENUM('s','m','ä') CHARACTER SET latin1", values: []string{"'s'", "'ä'", "''"}},
	{def: "SET('a','b','c')", values: []string{"'a'", "'a,c'", "''"}},
	{def: "ENUM('','x')", values: []string{"0", "1", "2"}},
	{def: "SET('','x')", values: []string{"0", "1", "2", "3"}},
	{def: "JSON", values: []string{`'{"a": 1}'`, `'{"a": "1"}'`, `'[]'`, `'null'`}},
	{
		def: "GEOMETRY", values: []string{
			"ST_GeomFromText('POINT(1 2)')", "ST_GeomFromText('POINT(1 3)')", "ST_GeomFromText('POINT(1 2)', 4326)",
		},
	},
	{
		def: "UUID", flavorKind: servers.MariaDB,
		values: []string{"'123e4567-e89b-12d3-a456-426655440000'", "'123e4567-e89b-12d3-a456-426655440001'"},
	},
	{def: "INET6", flavorKind: servers.MariaDB, values: []string{"'::1'", "'::2'"}},
	{def: "VECTOR(2)", flavorKind: servers.MySQL, values: []string{"TO_VECTOR('[1,2]')", "TO_VECTOR('[1,3]')"}},
}

// TestTypes checks that each value of each type equals itself on another server and differs from
// all other values, including NULL.
func TestTypes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavorKind := range servers.Flavors() {
		t.Run(flavorKind, func(t *testing.T) {
			w := newFixture(t, flavorKind)
			for i, c := range columns {
				if c.flavorKind != "" && c.flavorKind != flavorKind {
					continue
				}
				if strings.HasPrefix(c.def, "VECTOR") && !servers.HasVectors(w.source.ServerVersion()) {
					continue
				}
				name := fmt.Sprintf("t%d", i)
				null := ""
				if !strings.Contains(c.def, "NULL") {
					null = " NULL"
				}
				w.runOnBoth(
					fmt.Sprintf("CREATE TABLE %s (id INT PRIMARY KEY, v %s%s, other INT NULL, twice INT AS (id * 2))",
						name, c.def, null))
				values := append([]string{"NULL"}, c.values...)
				for k, v := range values {
					w.runOnBoth(fmt.Sprintf("INSERT INTO %s (id, v) VALUES (%d, %s)", name, k, v))
				}
				table := w.table(name)
				if rows, found := w.compare(table, 2); rows != len(values) || found != nil {
					t.Errorf("%s: %d rows are equal, found %v", c.def, rows, found)
				}
				w.copyRows(table)
				if rows, found := w.compare(table, 2); rows != len(values) || found != nil {
					t.Errorf("%s: %d rows are equal after they were copied as text, found %v", c.def, rows, found)
				}
				// Each row now gets the value of the next.
				for k := range values {
					w.run(w.target, fmt.Sprintf("UPDATE %s SET v = %s WHERE id = %d",
						name, values[(k+1)%len(values)], k))
				}
				if _, found := w.compare(table, 1000); len(found) != len(values) {
					t.Errorf("%s: %d of %d differences were found: %v", c.def, len(found), len(values), found)
				}
			}
		})
	}
}

// copyRows copies the source's rows to the target through the text encoding.
func (w *fixture) copyRows(t *move.Table) {
	w.t.Helper()
	rows, err := w.source.Query(w.t.Context(), t.SelectRangeSQL(move.Range{}, 1000))
	if err != nil {
		w.t.Fatal(err)
	}
	batch := t.NewBatch()
	for rows.Next() {
		batch.AddCopied(t.RowFromText(rows.Values()))
	}
	if err := rows.Close(); err != nil {
		w.t.Fatal(err)
	}
	w.run(w.target, "DELETE FROM "+t.String())
	w.run(w.target, statements(batch, 1<<20)...)
}

// keys lists primary keys, with expressions of n that give each row a distinct value.
var keys = []struct {
	columns, key, flavorKind string
	values                   []string
}{
	{"a BIGINT", "a", "", []string{"n * 7 - 300"}},
	{"a INT, b INT", "b, a", "", []string{"n % 5", "n DIV 5"}},
	{"a INT, b VARCHAR(20) CHARACTER SET utf8mb4, c DATE", "a, b, c", "",
		[]string{"n % 3", "CONCAT('é''', n % 7)", "DATE '2020-01-01' + INTERVAL n DAY"}},
	{"a VARCHAR(20) CHARACTER SET latin1 COLLATE latin1_german2_ci", "a", "",
		[]string{"CONCAT(CHAR(97 + n % 26), 'ß', n)"}},
	{"a VARCHAR(20) CHARACTER SET utf16", "a", "", []string{"CONCAT('語', n)"}},
	{"a VARBINARY(20)", "a", "", []string{"UNHEX(LPAD(HEX(n * 65521), 10, '0'))"}},
	{"a ENUM('z','y','x','w'), b BIT(9)", "a, b", "", []string{"1 + n % 4", "n"}},
	{"a SET('z','y','x','w'), b INT", "a, b", "", []string{"n % 16", "n"}},
	{"a DECIMAL(20,5), b TIME(3)", "a, b", "", []string{"n / 1000", "SEC_TO_TIME(n)"}},
	{"a DATETIME(6)", "a", "", []string{"TIMESTAMP '2020-01-01 00:00:00' + INTERVAL n * 37 MICROSECOND"}},
	{"a TIMESTAMP(0)", "a", "", []string{"FROM_UNIXTIME(1700000000 + n)"}},
	{"a YEAR, b SMALLINT UNSIGNED", "a, b", "", []string{"2000 + n % 9", "65535 - n"}},
	{"a UUID", "a", servers.MariaDB, []string{"CONCAT('123e4567-e89b-12d3-a456-', LPAD(n, 12, '0'))"}},
}

// TestKeys checks that a scan visits each row once, for all key types and chunk sizes.
func TestKeys(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const n = 300
	for _, flavorKind := range servers.Flavors() {
		t.Run(flavorKind, func(t *testing.T) {
			w := newFixture(t, flavorKind)
			for i, k := range keys {
				if k.flavorKind != "" && k.flavorKind != flavorKind {
					continue
				}
				name := fmt.Sprintf("k%d", i)
				w.runOnBoth(fmt.Sprintf("CREATE TABLE %s (%s, v INT, PRIMARY KEY (%s))", name, k.columns, k.key),
					fmt.Sprintf(
						"INSERT INTO %s WITH RECURSIVE s AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM s "+
							"WHERE n < %d) "+
							"SELECT %s, 0 FROM s", name, n, strings.Join(k.values, ", ")))
				table := w.table(name)
				for _, chunkRows := range []int{1, 7, 300, 301} {
					if rows, found := w.compare(table, chunkRows); rows != n || found != nil {
						t.Errorf("PRIMARY KEY (%s) of %s in chunks of %d: %d rows, found %v",
							k.key, k.columns, chunkRows, rows, found)
					}
				}
				w.run(w.target, fmt.Sprintf("UPDATE %s SET v = 1 ORDER BY %s LIMIT 1", name, k.key),
					fmt.Sprintf("DELETE FROM %s WHERE v = 0 ORDER BY %s LIMIT 1", name, k.key))
				if _, found := w.compare(table, 7); len(found) != 2 || !strings.HasSuffix(strings.Join(found, "|"),
					"missing") && !strings.Contains(strings.Join(found, "|"), "missing|") {
					t.Errorf("PRIMARY KEY (%s) of %s: want one changed and one missing row, found %v",
						k.key, k.columns, found)
				}
			}
		})
	}
}

// TestKeysMatchBinlog checks that a row has the same Key in a query result and in the binlog. The
// copier relies on this to detect which copied rows have changed.
func TestKeysMatchBinlog(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavorKind := range servers.Flavors() {
		t.Run(flavorKind, func(t *testing.T) {
			w := newFixture(t, flavorKind)
			stream := w.stream()
			for i, k := range append(keys, struct {
				columns, key, flavorKind string
				values                   []string
			}{
				"a INT(7) ZEROFILL, b DECIMAL(9,3) ZEROFILL, c CHAR(9) CHARACTER SET utf8mb3", "a, b, c", "",
				[]string{"n - 1", "n / 10 - 0.1", "'x '"},
			}) {
				if k.flavorKind != "" && k.flavorKind != flavorKind {
					continue
				}
				name := fmt.Sprintf("p%d", i)
				w.run(w.source, fmt.Sprintf("CREATE TABLE %s (%s, v INT, PRIMARY KEY (%s))", name, k.columns, k.key),
					fmt.Sprintf(
						"INSERT INTO %s WITH RECURSIVE s AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM s "+
							"WHERE n < 50) "+
							"SELECT %s, 0 FROM s", name, strings.Join(k.values, ", ")))
				table := w.table(name)
				fromBinlog := map[string]bool{}
				for len(fromBinlog) < 50 {
					e, err := stream.Next()
					if err != nil {
						t.Fatal(err)
					}
					rows, ok := e.Body.(*event.Rows)
					if !ok {
						continue
					}
					if err := table.Define(rows.Table); err != nil {
						t.Fatal(err)
					}
					for rows.Next() {
						row, err := table.RowFromEvent(rows.After())
						if err != nil {
							t.Fatal(err)
						}
						fromBinlog[row.Key().String()] = true
					}
				}
				_, rows, err := w.source.QueryAll(t.Context(), table.SelectRangeSQL(move.Range{}, 100))
				if err != nil {
					t.Fatal(err)
				}
				for _, r := range rows {
					values := make([][]byte, len(r))
					for i := range r {
						values[i] = r[i]
					}
					if at := table.RowFromText(values).Key().String(); !fromBinlog[at] {
						t.Errorf(
							"PRIMARY KEY (%s) of %s: key (%s) from the query matches none of the %d keys "+
								"from the binlog", k.key, k.columns, at, len(fromBinlog))
						break
					}
				}
			}
		})
	}
}

// TestUnusualTables checks that tables without a key are compared as a whole, that invisible
// indexes are not used, and that a missing table is an error.
func TestUnusualTables(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavorKind := range servers.Flavors() {
		t.Run(flavorKind, func(t *testing.T) {
			w := newFixture(t, flavorKind)
			w.runOnBoth("CREATE TABLE `it``s` (a INT, `b c` VARCHAR(20))",
				"INSERT INTO `it``s` VALUES (1, 'x'), (1, 'x'), (2, NULL)", "CREATE VIEW seen AS SELECT 1 AS a")
			if rows, found := w.compare(w.table("it`s"), 1); rows != 3 || found != nil {
				t.Errorf("without a key: %d rows, found %v", rows, found)
			}
			w.run(w.target, "DELETE FROM `it``s` WHERE a = 1", "INSERT INTO `it``s` VALUES (3, 'y'), (3, 'y')")
			if _, found := w.compare(w.table("it`s"), 1); len(found) != 1 {
				t.Errorf("pairs of equal rows were replaced by pairs of others: found %v", found)
			}
			hidden := map[string]string{servers.MySQL: "INVISIBLE", servers.MariaDB: "IGNORED"}[flavorKind]
			w.runOnBoth("CREATE TABLE hidden (a INT NOT NULL, b INT NOT NULL, UNIQUE KEY l (b, a), UNIQUE KEY k (a) "+
				hidden+")", "INSERT INTO hidden VALUES (1, 2)")
			if rows, found := w.compare(w.table("hidden"), 1); rows != 1 || found != nil {
				t.Errorf("with a hidden key: %d rows, found %v", rows, found)
			}
			for _, name := range []string{"gone", "seen"} {
				if _, err := tabledef.Load(t.Context(), w.source, "shop", []string{name}); !errors.Is(err,
					tabledef.ErrNoTable) {
					t.Errorf("table %s: %v", name, err)
				}
			}
		})
	}
}

// TestBatches checks that applying random binlog changes in batches makes the target equal to the
// source. It covers unique keys, key changes and repeated batches.
func TestBatches(t *testing.T) {
	for _, flavorKind := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavorKind, func(t *testing.T) {
			rnd := testenv.Rand(t)
			w := newFixture(t, flavorKind)
			w.runOnBoth("CREATE TABLE r (a INT, b VARCHAR(9) CHARACTER SET latin1, u INT UNIQUE, txt TEXT, twice INT "+
				"AS (u * 2), PRIMARY KEY (a, b))",
				"SET SESSION foreign_key_checks = 0")
			table := w.table("r")
			stream, writer := w.stream(), w.writer()
			for range 30 {
				batch, changes := table.NewBatch(), 0
				w.run(w.source, "BEGIN")
				for range 200 {
					a, b, u := rnd.IntN(12), string("aAbBé"[rnd.IntN(4)]), rnd.IntN(60)
					for _, q := range []string{
						fmt.Sprintf("INSERT IGNORE INTO r (a, b, u, txt) VALUES (%d, '%s', %d, 'it''s %d')",
							a, b, u, rnd.IntN(1000)),
						fmt.Sprintf("UPDATE IGNORE r SET u = %d, txt = NULL WHERE a = %d", u, a),
						fmt.Sprintf("UPDATE IGNORE r SET a = %d, b = '%s' WHERE u = %d", rnd.IntN(12), b, u),
						fmt.Sprintf("DELETE FROM r WHERE u = %d", rnd.IntN(60)),
					}[rnd.IntN(4):][:1] {
						w.run(w.source, q)
					}
				}
				w.run(w.source, "COMMIT")
				for end := false; !end; {
					e, err := stream.Next()
					if err != nil {
						t.Fatal(err)
					}
					switch e := e.Body.(type) {
					case *event.XID:
						end = true
					case *event.Rows:
						changes += w.collect(table, batch, e)
					}
				}
				for range 1 + rnd.IntN(2) {
					if err := writer.Write(t.Context(), []*move.Batch{batch}, "", ""); err != nil {
						t.Fatal(err)
					}
				}
				if rows, found := w.compare(table, 50); found != nil {
					t.Fatalf("after %d changes to %d rows: %v", changes, rows, found)
				}
			}
		})
	}
}

// writer returns an applier for the target, which handles the conditional writes of a batch.
func (w *fixture) writer() *applier.Writer {
	w.t.Helper()
	w.run(w.target, "CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
		move.CreateStreamSQL("s", 0, "", ""))
	writer, _, _, err := applier.Acquire(w.t.Context(), w.target, "s", 1)
	if err != nil {
		w.t.Fatal(err)
	}
	return writer
}

// stream opens the source's binlog at its current position.
func (w *fixture) stream() *dump.Stream {
	w.t.Helper()
	fl, _, err := flavor.Detect(w.source.ServerVersion())
	if err != nil {
		w.t.Fatal(err)
	}
	columns, rows, err := w.source.QueryAll(w.t.Context(), fl.StateQuery())
	if err != nil {
		w.t.Fatal(err)
	}
	state := map[string]string{}
	for i, c := range columns {
		state[c.Name] = rows[0][i].String()
	}
	from, err := gtid.Parse(fl.Kind(), *fl.ParseState(state).Executed)
	if err != nil {
		w.t.Fatal(err)
	}
	conn, err := client.Dial(w.t.Context(), client.Config{Network: "unix", Addr: w.socket, User: "root"})
	if err != nil {
		w.t.Fatal(err)
	}
	s, err := dump.Open(w.t.Context(), conn, dump.Config{From: from, ServerID: 99})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { s.Close() })
	return s
}

// collect puts the rows of an event into a batch.
func (w *fixture) collect(table *move.Table, batch *move.Batch, e *event.Rows) (n int) {
	w.t.Helper()
	for e.Next() {
		before, err := table.RowFromEvent(e.Before())
		if err != nil {
			w.t.Fatal(err)
		}
		after, err := table.RowFromEvent(e.After())
		if err != nil {
			w.t.Fatal(err)
		}
		batch.AddChange(before, after)
		n++
	}
	if err := e.Err(); err != nil {
		w.t.Fatal(err)
	}
	return n
}

func statements(b *move.Batch, maxBytes int) (out []string) {
	for sql := range b.Statements(maxBytes) {
		out = append(out, sql)
	}
	return out
}
