package shadow

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// An alteration is compared with a plain ALTER TABLE. The rows are copied, and later runs
// afterward, so that its rows arrive through the binlog.
type alteration struct {
	name, columns, rows, later, clauses string
	// row is a part of the error, if a row does not fit. lenient is true if ALTER TABLE alters that
	// row instead of failing.
	row     string
	lenient bool
	// only names the flavor that has the types.
	only string
}

const id = "id int PRIMARY KEY, "

var alterations = []alteration{
	{name: "duplicate after the copy", columns: id + "v int", rows: "(1, 1), (2, 2)",
		later: "INSERT INTO t VALUES (3, 1)", clauses: "ADD UNIQUE (v)", row: "(id = 3)"},
	{name: "duplicate in the copy", columns: id + "v int", rows: "(1, 1), (2, 2), (3, 2), (4, NULL), (5, NULL)",
		clauses: "ADD UNIQUE (v)", row: "(id = 3)"},
	{name: "unique values are exchanged", columns: id + "v int", rows: "(1, 1), (2, 2), (3, 3)",
		later:   "UPDATE t SET v = v % 3 + 1",
		clauses: "ADD UNIQUE (v)"},
	{name: "a collation makes keys equal", columns: "k varchar(9) COLLATE utf8mb4_bin PRIMARY KEY, v int",
		rows: "('a', 1)", later: "INSERT INTO t VALUES ('A', 2)",
		clauses: "MODIFY k varchar(9) COLLATE utf8mb4_general_ci", row: "(k = 'A')"},
	{name: "a key changes its case", columns: "k varchar(9) COLLATE utf8mb4_bin PRIMARY KEY, v int",
		rows: "('a', 1), ('b', 2)", later: "UPDATE t SET k = 'A' WHERE v = 1; " +
			"BEGIN; INSERT INTO t VALUES ('B', 3); DELETE FROM t WHERE v = 3; COMMIT",
		clauses: "MODIFY k varchar(9) COLLATE utf8mb4_general_ci"},
	{name: "NULL", columns: id + "v int", rows: "(1, 1), (2, NULL)", clauses: "MODIFY v int NOT NULL",
		row: "(id = 2) of table t does not fit the other definition: column v is NULL"},
	{name: "out of range", columns: id + "v int", rows: "(1, 1)", later: "INSERT INTO t VALUES (2, 300)",
		clauses: "MODIFY v tinyint", row: "(id = 2)"},
	{name: "too long", columns: id + "v varchar(9)", rows: "(1, 'abc'), (2, 'abcd')", clauses: "MODIFY v varchar(3)",
		row: "(id = 2)"},
	{name: "too long for a text", columns: id + "v text", rows: "(1, REPEAT('x', 256))", clauses: "MODIFY v tinytext",
		row: "(id = 1)"},
	{name: "not a number", columns: id + "v varchar(9)", rows: "(1, '12'), (2, '1x')", clauses: "MODIFY v int",
		row: "(id = 2)"},
	{name: "not a date", columns: id + "v varchar(19)", rows: "(1, '2020-02-31')", clauses: "MODIFY v date",
		row: "(id = 1)"},
	{name: "character set lacks a character", columns: id + "v varchar(9) CHARSET utf8mb4", rows: "(1, 'é'), (2, '😀')",
		clauses: "MODIFY v varchar(9) CHARSET latin1", row: "(id = 2)"},
	{name: "check", columns: id + "v int", rows: "(1, 1), (2, -1)", clauses: "ADD CHECK (v > 0)", row: "(id = 2)"},
	{name: "rounded decimal", columns: id + "v decimal(9, 4)", rows: "(1, 1.5), (2, 1.2345)",
		clauses: "MODIFY v decimal(9, 2)", row: "(id = 2)", lenient: true},
	{name: "rounded double", columns: id + "v double", rows: "(1, 1.1), (2, 1.125)",
		clauses: "MODIFY v decimal(9, 2)", row: "(id = 2)", lenient: true},
	{name: "rounded time", columns: id + "v datetime(6)", rows: "(1, '2020-01-01'), (2, '2020-01-01 00:00:00.5')",
		clauses: "MODIFY v datetime", row: "(id = 2)", lenient: true},
	{name: "ENUM loses a member", columns: id + "v enum('a', 'b')", rows: "(1, 'a'), (2, 'b')",
		clauses: "MODIFY v enum('a', 'c')", row: "(id = 2)"},
	{name: "ENUM and SET members move", columns: id + "e enum('a', 'b', 'c'), s set('x', 'y'), w enum('p', 'q')",
		rows: "(1, 'a', 'x', 'q'), (2, 'c', 'x,y', NULL)", later: "INSERT INTO t VALUES (3, 'b', 'y', 'p')",
		clauses: "MODIFY e enum('c', 'n', 'b', 'a'), MODIFY s set('z', 'y', 'x'), MODIFY w varchar(5)"},
	{name: "latin1 to utf8mb4", columns: "k varchar(9) CHARSET latin1 PRIMARY KEY, v text CHARSET latin1",
		rows: "('é', 'ñ'), ('ü', '€')", later: "INSERT INTO t VALUES ('ç', 'ø'); DELETE FROM t WHERE k = 'ü'",
		clauses: "CONVERT TO CHARACTER SET utf8mb4"},
	{name: "DATETIME and TIMESTAMP", columns: id + "d datetime, s timestamp NULL",
		rows: "(1, '2020-01-01 12:00:00', '2020-01-01 12:00:00')", later: "INSERT INTO t SELECT 2, d, s FROM t",
		clauses: "MODIFY d timestamp NULL, MODIFY s datetime"},
	{name: "names in another case", columns: id + "Name varchar(9), Other int, gone int", rows: "(1, 'a', 2, 3)",
		later:   "INSERT INTO t VALUES (2, 'b', 4, 5)",
		clauses: "CHANGE NAME title varchar(20), MODIFY OTHER bigint, DROP GONE"},
	{name: "columns exchange names", columns: id + "a int, b int, c int", rows: "(1, 2, 3, 4)",
		clauses: "CHANGE a b int, RENAME COLUMN b TO a, DROP c, ADD c int DEFAULT 9"},
	{name: "the highest ids were deleted", columns: "id int AUTO_INCREMENT PRIMARY KEY, v int",
		rows:    "(1, 1), (2, 2), (90, 3)",
		later:   "BEGIN; INSERT INTO t VALUES (99, 4); DELETE FROM t WHERE id > 2; COMMIT",
		clauses: "MODIFY id bigint unsigned AUTO_INCREMENT"},
	{name: "new columns", columns: id + "v int", rows: "(1, 1)", later: "INSERT INTO t VALUES (2, 2)",
		clauses: "ADD a int NOT NULL, ADD b text NOT NULL, ADD c enum('x', 'y') NOT NULL, ADD d bit(3) NOT NULL, " +
			"ADD e time NOT NULL, ADD f binary(2) NOT NULL, ADD g int AS (v + 1) STORED, " +
			"ADD h char(2) DEFAULT 'h' AFTER id"},
	{name: "unchanged values", columns: id + "f float, d double, z date, b bit(9), j json, g geometry, y year, " +
		"e enum('a'), x blob, n int AS (id * 2)",
		later: "INSERT IGNORE INTO t (id, f, d, z, b, j, g, y, e, x) VALUES (1, 1.2345678, 1e-300, '0000-00-00', " +
			"257, JSON_OBJECT('a', 1.50), POINT(1, 2), 0, 'a', x'00ff')",
		clauses: "ADD INDEX (f)"},
	{name: "conversions", columns: id + "a int, b varchar(9), c float, d date, e bit(4), f varchar(9), g char(3)",
		rows: "(1, 5, '7', 1.5, '2020-01-02', 3, '[1]', 'ab')", later: "UPDATE t SET a = 6",
		clauses: "MODIFY a varchar(9), MODIFY b int, MODIFY c double, MODIFY d datetime, MODIFY e int, " +
			"MODIFY f json, MODIFY g varbinary(5)"},
	{name: "the primary key gains a column", columns: id + "d date NOT NULL", rows: "(1, '2020-01-01')",
		later:   "UPDATE t SET d = '2022-01-01'; INSERT INTO t VALUES (2, '2020-05-05')",
		clauses: "DROP PRIMARY KEY, ADD PRIMARY KEY (id, d) PARTITION BY HASH (YEAR(d)) PARTITIONS 2"},
	{name: "composite key", columns: "a binary(2), b enum('x', 'y'), c decimal(4, 1), d datetime(3), v int, " +
		"PRIMARY KEY (a, b, c, d)", rows: "(x'ff00', 'y', 1.5, '2020-01-01', 1), (x'0001', 'x', 2, '2021-01-01', 2)",
		later: "UPDATE t SET v = 3 - v; UPDATE t SET c = 9 WHERE v = 1", clauses: "ADD UNIQUE (v)"},
	{name: "constraint names", columns: id + "v int, CHECK (v > 0), CONSTRAINT small CHECK (v < 99), " +
		"CONSTRAINT gone CHECK (v <> 5)", rows: "(1, 1)", clauses: "DROP CONSTRAINT gone, MODIFY v bigint"},
	{name: "TRUNCATE", columns: id + "v int", rows: "(1, 1), (2, 2)", later: "TRUNCATE t; INSERT INTO t VALUES (3, 3)",
		clauses: "MODIFY v bigint"},
	{name: "typed JSON", only: servers.MySQL, columns: id + "j json", rows: "(1, JSON_OBJECT('d', DATE'2031-05-06'))",
		clauses: "ADD k varchar(9) AS (JSON_TYPE(j->'$.d')) STORED, ADD n json NOT NULL"},
	{name: "UUID key", only: servers.MariaDB, columns: "k uuid PRIMARY KEY, v int",
		rows: "('6ccd780c-baba-1026-9564-5b8c656024db', 1)", later: "UPDATE t SET v = 2",
		clauses: "ADD u uuid NOT NULL, ADD i inet6 NOT NULL, MODIFY v text"},
}

func TestAlterations(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		for _, a := range alterations {
			if a.only == "" || a.only == s.Flavor {
				t.Run(a.name, func(t *testing.T) { a.check(t, s) })
			}
		}
	})
}

func (a alteration) check(t *testing.T, s *servers.Server) {
	f := newFixture(t, s, "CREATE TABLE t ("+a.columns+")")
	if a.rows != "" {
		f.both("INSERT INTO t VALUES " + a.rows)
	}
	must(t, f.begin(a.clauses))
	err := f.settle()
	f.both(a.later)
	if err == nil {
		err = f.settle()
	}
	if a.row == "" {
		must(t, err)
		f.verify()
		f.swap()
		if a.name == "unchanged values" { // a strict ALTER TABLE can refuse the zero date
			f.in("plain", "ALTER TABLE t "+a.clauses)
		} else {
			must(t, f.alterPlain(a.clauses))
		}
		f.compare()
		f.checkRevertStatements()
		return
	}
	if !errcode.Has(err, errcode.RowDoesNotFit) || !strings.Contains(rowdata.Reveal(err), a.row) {
		t.Errorf("got %v, want an error about row %s", err, a.row)
	}
	f.compare()
	if err := f.alterPlain(a.clauses); (err == nil) != a.lenient {
		t.Errorf("a plain ALTER TABLE returned %v", err)
	}
}

// checkRevertStatements requires that the statements which describe a revert to the consumers of a
// change feed or a merged binlog give a table its old definition.
func (f *fixture) checkRevertStatements() {
	f.t.Helper()
	ctx := f.t.Context()
	c := f.cutover()
	reversal, err := c.describeRevert(ctx)
	must(f.t, errors.Join(err, c.Conn.Close()))
	revert := strings.Join(reversal.statements, "; ")
	f.in("plain", "CREATE TABLE u LIKE online.t; "+strings.ReplaceAll(revert, "`t`", "u"))
	got, err := tabledef.Normalized(ctx, f.conn, "plain", "u")
	must(f.t, err)
	want, err := tabledef.Normalized(ctx, f.conn, "online", f.Target())
	must(f.t, err)
	if tabledef.StripConstraints(got) != tabledef.StripConstraints(want) {
		f.t.Errorf("%s gives\n%s\nwant\n%s", revert, got, want)
	}
}

func TestRefusals(t *testing.T) {
	forServers(t, func(t *testing.T, s *servers.Server) {
		const table = "CREATE TABLE t (" + id + "v int)"
		for _, c := range [][3]string{
			{table + "; CREATE TRIGGER x BEFORE INSERT ON t FOR EACH ROW SET NEW.v = 1", "DROP v", "trigger x uses"},
			{table + "; CREATE TABLE c (p int, CONSTRAINT fk FOREIGN KEY (p) REFERENCES t (id))", "MODIFY id bigint",
				"fk'"},
			{"CREATE TABLE g (id int PRIMARY KEY); " +
				"CREATE TABLE p (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES g (id) ON UPDATE CASCADE); " +
				"CREATE TABLE t (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES p (id) ON UPDATE CASCADE)",
				"FORCE", "the binlog does not show them"},
			{"CREATE TABLE g (id int PRIMARY KEY); CREATE TABLE p (id int PRIMARY KEY, code int UNIQUE, " +
				"FOREIGN KEY (id) REFERENCES g (id) ON DELETE CASCADE); " +
				"CREATE TABLE t (id int PRIMARY KEY, v int, CONSTRAINT k FOREIGN KEY (v) REFERENCES p (code))",
				"DROP FOREIGN KEY k, MODIFY id bigint", "could not be reverted"},
			{table + "; INSERT INTO t VALUES (0, 1)", "MODIFY id int AUTO_INCREMENT", "need new values"},
			{"CREATE TABLE t (v int)", "ADD PRIMARY KEY (v)", "both definitions need a primary key"},
			{table, "MODIFY id varchar(9)", "keep their values"},
			{table, "ENGINE = MyISAM", "must use InnoDB"},
			{table, "ADD v int", "Duplicate column name 'v' (error 1060)"},
			{"CREATE TABLE t (id int, at timestamp, d datetime, PRIMARY KEY (id, at))", "MODIFY d timestamp NULL",
				"UTC"},
		} {
			t.Run(c[1], func(t *testing.T) {
				err := newFixture(t, s, c[0]).begin(c[1])
				if err == nil || !strings.Contains(rowdata.Reveal(err), c[2]) {
					t.Errorf("%s: got %v, want %q", c[0], err, c[2])
				}
			})
		}
	})
}

func TestRevertKeepsLaterWritesAndDroppedValues(t *testing.T) {
	forServers(t, func(t *testing.T, s *servers.Server) {
		f := newFixture(t, s, "CREATE TABLE t ("+id+"v int, u int UNIQUE, gone varchar(9) NOT NULL DEFAULT 'new', "+
			"bare int NOT NULL); INSERT INTO t VALUES (1, 1, 1, 'one', 1), (2, 2, 2, 'two', 2), (3, 3, 3, 'three', 3)")
		must(t, f.begin("MODIFY id bigint, CHANGE v w bigint, DROP gone, DROP bare, ADD extra int"))
		f.swap()
		const writes = "UPDATE t SET %s = 7 WHERE id = 1; DELETE FROM t WHERE id = 3; " +
			"INSERT INTO t (id, u) VALUES (4, 4); UPDATE t SET u = 9 WHERE id = 1; UPDATE t SET u = 1 WHERE id = 2"
		f.in("online", fmt.Sprintf(writes, "w")+"; UPDATE t SET extra = id; INSERT INTO t (id) VALUES (5000000000)")
		f.in("plain", fmt.Sprintf(writes, "v"))
		if err := f.settle(); err == nil || !strings.Contains(rowdata.Reveal(err), "(id = 5000000000)") {
			t.Fatalf("a row that the old definition cannot store: %v", err)
		}
		f.in("online", "DELETE FROM t WHERE id > 9")
		f.verify()
		f.checkRevertStatements()
		f.swap()
		f.compare()
		f.in("online", "UPDATE t SET v = 8")
		f.swap()
		if got, want := f.query("SELECT id, w, extra FROM online.t ORDER BY id"),
			`[["1" "8" "1"] ["2" "8" "2"] ["4" "8" "4"]]`; got != want {
			t.Errorf("after the second cutover: %s, want %s", got, want)
		}
	})
}

func TestForeignKeysAndCascades(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		f := newFixture(t, s, "CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE q (id int PRIMARY KEY); "+
			"CREATE TABLE t (id int, p int, q int, r int, PRIMARY KEY (p, id), "+
			"FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE, "+
			"CONSTRAINT "+strings.Repeat("n", 64)+" FOREIGN KEY (q) REFERENCES q (id) ON DELETE SET NULL, "+
			"FOREIGN KEY (r) REFERENCES q (id)); INSERT INTO p VALUES (1), (2), (3); INSERT INTO q SELECT * FROM p; "+
			"INSERT INTO t VALUES (1, 1, 1, NULL), (2, 2, 2, 3), (3, 3, 1, NULL), (4, 3, NULL, NULL)")
		const clauses = "MODIFY id bigint, ADD v int"
		must(t, f.begin(clauses))
		must(t, f.settle())
		f.both("DELETE FROM p WHERE id = 2; DELETE FROM q WHERE id IN (1, 3); UPDATE p SET id = 7 WHERE id = 3")
		f.swap()
		must(t, f.alterPlain(clauses))
		f.compare()
		f.both("DELETE FROM p WHERE id = 1")
		f.swap()
		must(t, f.alterPlain("MODIFY id int, DROP v"))
		f.compare()
	})
}

func TestEventsDuringTheCopy(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		const clauses = "MODIFY v bigint"
		start := func(t *testing.T, options string) *fixture {
			f := newFixture(t, s,
				"CREATE TABLE t ("+id+"v int) "+options+"; INSERT INTO t VALUES (1, 1), (2, 2), (15, 3)")
			must(t, f.begin(clauses))
			must(t, f.settle())
			return f
		}
		finish := func(f *fixture) {
			f.t.Helper()
			f.swap()
			must(f.t, f.alterPlain(clauses))
			f.compare()
		}
		t.Run("a row beyond the checkpoint is deleted", func(t *testing.T) {
			f := start(t, "")
			f.stop()
			f.in("online", "UPDATE "+move.StreamTable+" SET progress = '"+
				Progress{Phase: Copy, LastKey: [][]byte{[]byte("1")}}.encode()+"'")
			f.both("DELETE FROM t WHERE id = 2")
			seen, conn := "", f.dial("root")
			f.throttle = func(ctx context.Context) error { // verification would also remove the row
				rows, err := texts(ctx, conn, "SELECT COUNT(*) FROM "+f.qualified(f.Target())+" WHERE id = 2")
				seen += fmt.Sprint(rows)
				return err
			}
			f.run()
			finish(f)
			if strings.Contains(seen, "1") {
				t.Errorf("the deleted row stayed in the shadow table: %s", seen)
			}
		})
		t.Run("verification repairs unlogged changes", func(t *testing.T) {
			f := start(t, "")
			f.in("online", "SET sql_log_bin = 0; INSERT INTO "+f.Target()+" VALUES (9, 9)")
			f.both("UPDATE t SET v = 5 WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (3, 3)")
			f.in("online", "SET sql_log_bin = 1")
			f.verify()
			finish(f)
		})
		t.Run("partitions rotate", func(t *testing.T) {
			f := start(t,
				"PARTITION BY RANGE (id) (PARTITION a VALUES LESS THAN (10), PARTITION b VALUES LESS THAN (20))")
			f.both("ALTER TABLE t ADD PARTITION (PARTITION c VALUES LESS THAN (30)); INSERT INTO t VALUES (25, 4); " +
				"ALTER TABLE t DROP PARTITION a")
			finish(f)
		})
		t.Run("the binlog is purged", func(t *testing.T) {
			f := start(t, "")
			f.stop()
			f.both("DELETE FROM t WHERE id = 2; FLUSH BINARY LOGS; FLUSH BINARY LOGS")
			for strings.Count(f.query("SHOW BINARY LOGS"), "] [") > 0 { // MariaDB purges after a checkpoint
				f.in("online", "PURGE BINARY LOGS BEFORE '2037-01-01'; DO SLEEP(0.05)")
			}
			f.run()
			finish(f)
		})
		t.Run("a logged commit awaits its ACK at the start", func(t *testing.T) {
			f, ctx := start(t, ""), t.Context()
			f.stop()
			variable := "rpl_semi_sync_master_"
			if s.Flavor == servers.MySQL {
				variable = "rpl_semi_sync_source_"
				f.in("online", "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")
			}
			f.in("plain",
				fmt.Sprintf("UPDATE t SET v = 9; SET GLOBAL %swait_point = AFTER_SYNC, GLOBAL %[1]stimeout = "+
					"600000, GLOBAL %[1]senabled = 1", variable))
			await := func(sessions string) {
				for f.query("SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'UPDATE %' OR "+
					"info LIKE 'INSERT %'") != `[["`+sessions+`"]]` {
					must(t, retry.Sleep(ctx, 10*time.Millisecond))
				}
			}
			var wg sync.WaitGroup
			writer, control, errs := f.dial("root"), f.dial("root"), [2]error{}
			wg.Go(func() { errs[0] = writer.ExecAll(ctx, "UPDATE online.t SET v = 9") })
			await("1")
			wg.Go(func() { errs[1] = Start(ctx, control, f.Change, false) })
			await("2") // Start has read its position
			f.in("online", "SET GLOBAL "+variable+"enabled = 0")
			wg.Wait()
			must(t, errors.Join(errs[:]...))
			// Only the binlog can now bring the update into the shadow table.
			f.in("online", "UPDATE "+move.StreamTable+" SET progress = '"+Progress{Phase: Ready}.encode()+"'")
			f.run()
			finish(f)
		})
		t.Run("the table is altered", func(t *testing.T) {
			f := start(t, "")
			f.in("online", "CREATE INDEX v ON t (v)")
			if !errors.Is(f.settle(), ErrAltered) {
				t.Error("the cutover would drop the new index")
			}
		})
		t.Run("a reader delays the swap", func(t *testing.T) {
			f, ctx := start(t, ""), t.Context()
			c, reader, writer := f.cutover(), f.dial("app"), f.dial("app")
			must(t, errors.Join(c.Prepare(ctx), c.Block(ctx), c.Drain(ctx, longWait),
				reader.ExecAll(ctx, "USE online", "BEGIN", "DO (SELECT 1 FROM "+f.Target()+" LIMIT 1)")))
			var wg sync.WaitGroup
			wg.Go(func() {
				if _, err := writer.Exec(ctx, "UPDATE online.t SET v = 9"); errno.Of(err) != 1836 {
					t.Errorf("a write during the swap: %v", err)
				}
			})
			must(t, c.Swap(ctx, false))
			wg.Wait()
			must(t, c.Unblock(ctx))
			must(t, f.alterPlain(clauses))
			f.compare()
			if got := f.query("SELECT n_rows FROM mysql.innodb_table_stats WHERE database_name = 'online' AND " +
				"table_name = 't'"); got != `[["3"]]` {
				t.Errorf("the statistics have %s rows", got)
			}
			if got := f.query("SHOW TRIGGERS FROM online"); got != "[]" {
				t.Errorf("triggers are left: %s", got)
			}
		})
	})
}

// TestUniqueValuesMoveUnderLoad exchanges unique values between rows during the copy, so that the
// shadow table sees duplicates that the table never has.
func TestUniqueValuesMoveUnderLoad(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		const rows, clauses = 4096, "ADD UNIQUE (v), MODIFY n varchar(20)"
		f := newFixture(t, s, "CREATE TABLE t ("+id+"v int, n int); INSERT INTO t VALUES (0, 0, 0)")
		for n := 1; n < rows; n *= 2 {
			f.both(fmt.Sprintf("INSERT INTO t SELECT id + %d, v + %[1]d, 0 FROM t", n))
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var wg sync.WaitGroup
		conn, random := f.dial("root"), testenv.Rand(t, "rows")
		wg.Go(func() {
			for n := 0; n < 1000 && ctx.Err() == nil; n++ {
				sql := fmt.Sprintf("UPDATE %%s.t a, %%[1]s.t b, (SELECT SUM(v) AS s FROM %%[1]s.t "+
					"WHERE id IN (%d, %d)) x "+
					"SET a.v = s - a.v, b.v = s - b.v, a.n = a.n + 1 WHERE a.id = %[1]d AND b.id = %[2]d",
					random.IntN(rows/2), rows/2+random.IntN(rows/2))
				if err := conn.ExecAll(t.Context(), fmt.Sprintf(sql, "online"),
					fmt.Sprintf(sql, "plain")); err != nil {
					t.Error(err)
					return
				}
			}
		})
		f.throttle = func(ctx context.Context) error { return retry.Sleep(ctx, 20*time.Millisecond) }
		must(t, f.begin(clauses))
		err := f.settle()
		stop()
		wg.Wait()
		must(t, err)
		f.swap()
		must(t, f.alterPlain(clauses))
		f.compare()
	})
}
