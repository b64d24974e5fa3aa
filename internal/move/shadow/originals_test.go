package shadow

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// conversions has an old and a new type, a value from before the cutover, and one that a client
// writes afterward.
var conversions = [][4]string{
	{"varchar(9) NOT NULL DEFAULT '00000'", "int NOT NULL DEFAULT 0", "'00742'", "'5'"},
	{"varchar(3)", "int", "'1e3'", "'5'"}, // the new value does not fit the old type
	{"varchar(9)", "decimal(9, 2)", "'1.5'", "'2.25'"},
	{"varchar(19)", "datetime", "'2020-1-2 3:4:5'", "'2021-01-01 00:00:01'"},
	{"varchar(9)", "enum('a', 'b')", "'A'", "'b'"},
	{"varchar(9)", "set('a', 'b')", "'b,a'", "'a'"},
	{"text", "json", `'{"b":1,  "a":2}'`, "'[]'"},
	{"varchar(9) CHARSET cp932", "varchar(9) CHARSET utf8mb4", "_cp932 x'8790'", "'x'"},
	{"varbinary(4)", "binary(4)", "'a'", "'abcd'"},
	{"binary(2)", "binary(4)", "'a'", "NULL"},
	{"double", "float", "1.23456789012", "0.5"},
	{"float", "varchar(20)", "1.2345678", "'0.5'"},
	{"bigint", "double", "9007199254740993", "7"},
	{"int", "year", "5", "2020"},
	{"bit(9)", "int", "257", "49"},
	{"decimal(9, 4)", "decimal(9, 2)", "1.5", "2.25"},
	{"datetime(6)", "datetime", "'2020-01-01'", "'2021-01-01'"},
	{"char(3)", "varchar(3)", "'a '", "'b'"},
	{"enum('1', '2', 'c')", "enum('c', '2', '1')", "'1'", "'c'"},
	{"timestamp NULL ON UPDATE CURRENT_TIMESTAMP", "datetime", "'2020-01-01'", "NULL"},
}

func TestRevertRestoresOriginals(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		for _, verifies := range []bool{true, false} {
			t.Run(fmt.Sprint("all conversions, verified ", verifies), func(t *testing.T) {
				revertConversions(t, s, verifies)
			})
		}
		t.Run("a converted key with constraints", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t (zip varchar(5) NOT NULL PRIMARY KEY, u int NOT NULL UNIQUE, "+
				"v int UNIQUE, CONSTRAINT five CHECK (LENGTH(zip) = 5)); "+
				"INSERT INTO t VALUES ('00742', 1, 1), ('00009', 2, 2)")
			must(t, f.begin("DROP CONSTRAINT five, MODIFY zip int NOT NULL"))
			f.swap()
			f.both("UPDATE t SET v = -v; UPDATE t SET v = 3 + v")
			f.verify()
			f.swap()
			f.compareQueries("SELECT * FROM %s.t ORDER BY u")
		})
		t.Run("the second cutover restores what was written before the revert", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t ("+id+"zip int, n int); INSERT INTO t VALUES (1, 1, 0), (2, 2, 0)")
			must(t, f.begin("MODIFY zip varchar(9)"))
			f.swap()
			f.in("online", "UPDATE t SET zip = '007'")
			f.swap()
			f.in("online", "UPDATE t SET n = 1; UPDATE t SET zip = 8 WHERE id = 2")
			f.verify()
			f.swap()
			if got, want := f.query("SELECT zip FROM online.t ORDER BY id"), `[["007"] ["8"]]`; got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
		t.Run("the table is ahead of the binlog", func(t *testing.T) { departAheadOfBinlog(t, s) })
		t.Run("a cascade changes a key", func(t *testing.T) { cascadeIntoKey(t, s) })
		t.Run("a row leaves its shard and returns", func(t *testing.T) { leaveAndReturn(t, s) })
		for name, c := range map[string]struct{ columns, rows, clauses, later, refusal string }{
			"a later value would be rounded": {id + "v int", "(1, 1)", "MODIFY v double", "UPDATE t SET v = 1.5",
				"column v would be rounded"},
			"a new row has no valid value for a dropped column": {id + "v varchar(9) NOT NULL CHECK (v <> '')",
				"(1, 'a')", "DROP v", "INSERT INTO t VALUES (2)", "(id = 2)"},
			"a new key would lose a converted value": {id + "v varchar(9), w varchar(9)", "(1, '007', '7')",
				"MODIFY v int, MODIFY w int", "UPDATE t SET id = 2", "original values of v;"},
			"a new key would lose a dropped value": {id + "v int", "(1, 7)", "DROP v", "UPDATE t SET id = 2",
				"original values of v;"},
			"rows swap their keys": {id + "v int", "(1, 7), (2, 8)", "DROP v",
				"BEGIN; UPDATE t SET id = 3 WHERE id = 1; UPDATE t SET id = 1 WHERE id = 2; " +
					"UPDATE t SET id = 2 WHERE id = 3; COMMIT", "original values of v;"},
			"a key cannot be converted back": {"k varchar(9) CHARSET cp932 PRIMARY KEY", "(_cp932 x'8790')",
				"MODIFY k varchar(9) CHARSET utf8mb4", "", "cannot give back"},
			"a column becomes generated": {id + "v int", "(1, 7)", "MODIFY v int AS (id) STORED", "",
				"generated in only one"},
		} {
			t.Run(name, func(t *testing.T) {
				f := newFixture(t, s, "CREATE TABLE t ("+c.columns+"); INSERT INTO t VALUES "+c.rows)
				err := f.begin(c.clauses)
				if err == nil {
					err = f.settle()
				}
				if err == nil {
					f.swap()
					f.in("online", c.later)
					err = f.settle()
				}
				if err == nil || !strings.Contains(rowdata.Reveal(err), c.refusal) {
					t.Errorf("got %v, want %q", err, c.refusal)
				}
			})
		}
	})
}

// departAheadOfBinlog changes the key of a row while the stream is about to copy an earlier change.
func departAheadOfBinlog(t *testing.T, s *servers.Server) {
	f := newFixture(t, s, "CREATE TABLE t ("+id+"zip varchar(9), n int); INSERT INTO t VALUES (1, '007', 0)")
	must(t, f.begin("MODIFY zip int"))
	f.swap()
	must(t, f.settle())
	release := f.holdCopy("UPDATE t SET n = 1")
	f.in("online", "UPDATE t SET id = 2")
	release()
	if err := f.settle(); err == nil || !strings.Contains(rowdata.Reveal(err), "original values of zip;") {
		t.Errorf("got %v, want a refusal", err)
	}
}

// cascadeIntoKey updates a parent whose key is a part of the table's key.
func cascadeIntoKey(t *testing.T, s *servers.Server) {
	f := newFixture(t, s, "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2); "+
		"CREATE TABLE t (p int, k int, zip varchar(9), PRIMARY KEY (p, k), "+
		"FOREIGN KEY (p) REFERENCES p (id) ON UPDATE CASCADE); INSERT INTO t VALUES (1, 1, '007'), (2, 1, '8')")
	must(t, f.begin("MODIFY zip int"))
	f.swap()
	f.in("online", "UPDATE p SET id = 4 WHERE id = 2") // its child has nothing to lose
	must(t, f.settle())
	f.in("online", "UPDATE p SET id = 3 WHERE id = 1")
	if err := f.settle(); err == nil || !strings.Contains(rowdata.Reveal(err), "original values of zip;") {
		t.Errorf("got %v, want a refusal", err)
	}
	const want = `[["1" "1" "007"] ["4" "1" "8"]]`
	if got := f.query("SELECT * FROM " + f.qualified(f.Target()) + " ORDER BY p"); got != want {
		t.Errorf("the previous table has %s, want %s", got, want)
	}
}

// leaveAndReturn deletes a row as a gateway does that moves it.
func leaveAndReturn(t *testing.T, s *servers.Server) {
	f := newFixture(t, s, "CREATE TABLE t ("+id+"zip varchar(9), note int DEFAULT 5); "+
		"INSERT INTO t VALUES (1, '007', 5), (2, '8', 5), (3, '009', 1)")
	f.settings.Shards = []string{"own", "other"}
	must(t, f.begin("MODIFY zip int, DROP note"))
	f.swap()
	// Row 2 has nothing to lose, and row 3 is really deleted.
	f.in("online", "UPDATE t SET id = 4 WHERE id = 2; DELETE FROM t WHERE id = 3")
	must(t, f.settle())
	f.in("online", "SET foreign_key_checks = 0; DELETE FROM t WHERE id = 1; SET foreign_key_checks = 1")
	if err := f.settle(); err == nil || !strings.Contains(rowdata.Reveal(err), "original values of zip;") {
		t.Fatalf("got %v, want a refusal", err)
	}
	f.in("online", "INSERT INTO t VALUES (1, 7)")
	f.run()
	f.verify()
	f.swap()
	if got, want := f.query("SELECT * FROM online.t ORDER BY id"), `[["1" "007" "5"] ["4" "8" "5"]]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// revertConversions compares a reverted table with one that got the same writes and was never
// altered. The staging table must have the same rows.
func revertConversions(t *testing.T, s *servers.Server, verifies bool) {
	var columns, clauses, originals, assignments, shown []string
	for i, c := range conversions {
		name := fmt.Sprint("c", i)
		columns = append(columns, name+" "+c[0])
		clauses = append(clauses, "MODIFY "+name+" "+c[1])
		originals = append(originals, c[2])
		assignments = append(assignments, name+" = "+c[3])
		shown = append(shown, name)
		if c[0] == "float" {
			shown = append(shown, name+" + 0e0")
		}
	}
	f := newFixture(t, s, "CREATE TABLE t ("+id+"n int, "+strings.Join(columns, ", ")+")")
	for row := range 5 {
		f.both(fmt.Sprintf("INSERT INTO t VALUES (%d, 0, %s)", row, strings.Join(originals, ", ")))
	}
	f.settings.Shards = []string{"own"}
	must(t, f.begin(strings.Join(clauses, ", ")))
	f.swap()

	// Row 0 is never written. The assignment keeps the last column from getting the current time.
	keepTime := fmt.Sprintf(", c%d = c%[1]d", len(conversions)-1)
	f.both("UPDATE t SET n = 1" + keepTime + " WHERE id = 1; UPDATE t SET " + strings.Join(assignments, ", ") +
		" WHERE id = 2; INSERT INTO t (id, c0) VALUES (9, '9')")
	f.Staging = &migrationv1.Staging{Generation: f.Generation, Shards: f.GetShards()}
	f.Request = new(f.GetRequest() + 1)
	f.run()
	if verifies {
		f.verify()
	}
	must(t, f.settle())
	f.both("UPDATE t SET " + assignments[0] + keepTime + " WHERE id = 3; DELETE FROM t WHERE id = 4")
	must(t, f.settle())

	selectAll := "SELECT id, n, " + strings.Join(shown, ", ") + " FROM %s ORDER BY id"
	want := f.query(fmt.Sprintf(selectAll, "plain.t"))
	if got := f.query(fmt.Sprintf(selectAll, f.qualified(f.StagingTable()))); got != want {
		t.Errorf("the staging table has\n%s\nwant\n%s", got, want)
	}
	altered := f.query(fmt.Sprintf(selectAll, "online.t"))
	f.swap()
	if got := f.query(fmt.Sprintf(selectAll, "online.t")); got != want {
		t.Errorf("the reverted table has\n%s\nwant\n%s", got, want)
	}
	f.verify()
	f.swap()
	if got := f.query(fmt.Sprintf(selectAll, "online.t")); got != altered {
		t.Errorf("after the second cutover, the table has\n%s\nwant\n%s", got, altered)
	}
	if got := f.query("SHOW TABLES FROM online LIKE '%revert%'"); got != "[]" {
		t.Errorf("staging tables are left: %s", got)
	}
}
