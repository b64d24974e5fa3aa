package trash

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// oddities returns scripts that make the table t hard to keep. $DB is its database. They run
// without foreign_key_checks, and a statement that a flavor refuses is skipped.
func oddities() map[string]string {
	const ownKey = "ALTER TABLE t ADD FOREIGN KEY (pid) REFERENCES p (id) ON DELETE CASCADE"
	const child = " (id INT PRIMARY KEY, tid INT, CONSTRAINT to_t FOREIGN KEY (tid) REFERENCES $DB.t (id))"
	const onUpdate = " BEFORE UPDATE ON t FOR EACH ROW SET NEW.pid = "
	return map[string]string{
		"own key":        ownKey,
		"dangling key":   ownKey + "; DROP TABLE p",
		"mismatched key": ownKey + "; DROP TABLE p; CREATE TABLE p (id BIGINT PRIMARY KEY)",
		"self reference": "ALTER TABLE t ADD boss INT; " +
			"ALTER TABLE t ADD CONSTRAINT `to boss` FOREIGN KEY (boss) REFERENCES t (id) ON DELETE RESTRICT",
		"float with a key": ownKey + "; ALTER TABLE t ADD e INT, ADD f FLOAT NOT NULL DEFAULT 1.0000001",
		"children":         "CREATE TABLE c" + child + "; CREATE TABLE $DB_out.c" + child,
		// MySQL refuses the parent, which then exists only after the child is gone.
		"mismatched child": "CREATE TABLE u LIKE t; DROP TABLE t; " +
			"CREATE TABLE $DB_out.d (id BIGINT, FOREIGN KEY (id) REFERENCES $DB.t (id)); CREATE TABLE t LIKE u; " +
			"/*!80000 DROP TABLE $DB_out.d */; CREATE TABLE IF NOT EXISTS t LIKE u",
		"triggers": "CREATE TRIGGER z" + onUpdate + "1; CREATE TRIGGER $DB.a BEFORE UPDATE ON $DB.t FOR EACH ROW " +
			"PRECEDES z SET NEW.pid = 2",
		"broken trigger": "CREATE TRIGGER good" + onUpdate + "1; CREATE TRIGGER bad" + onUpdate + "NEW.seen; " +
			"ALTER TABLE t RENAME COLUMN seen TO was_seen",
		"missing definer": "CREATE DEFINER = gone@nowhere TRIGGER ghost" + onUpdate + "1",
		"sql_mode":        `SET sql_mode = 'ANSI'; CREATE TRIGGER "a b"` + onUpdate + `1 || 2; SET sql_mode = DEFAULT`,
		"old collation":   "CREATE TRIGGER early" + onUpdate + "1; ALTER DATABASE $DB COLLATE latin1_bin",
		"latin1 trigger":  "SET NAMES latin1; CREATE TRIGGER `caf\xe9`" + onUpdate + "1; SET NAMES utf8mb4",
		"lossy text":      "ALTER TABLE t ADD e ENUM('a', '😀') DEFAULT '😀', ADD f FLOAT DEFAULT 1.23456789",
		"checks":          "ALTER TABLE t ADD CONSTRAINT small CHECK (id < 1000), ADD CHECK (id > -5)",
		"partitions":      "ALTER TABLE t PARTITION BY HASH (id) PARTITIONS 2; CREATE VIEW v AS SELECT id FROM t",
		"generated": "ALTER TABLE t ADD g INT AS (seen + 1) VIRTUAL, ADD s INT AS (seen + 2) STORED, " +
			"ADD h INT INVISIBLE DEFAULT 7",
		"old values": "SET sql_mode = 'ALLOW_INVALID_DATES'; ALTER TABLE t ADD d DATE DEFAULT '2020-02-31', " +
			"ADD at TIMESTAMP NULL DEFAULT '2020-10-25 00:30:00'; SET sql_mode = DEFAULT",
		"MyISAM": "ALTER TABLE t ENGINE = MyISAM",
	}
}

// twins are two databases of one server that get the same statements. Only kept uses the trash.
type twins struct {
	t           *testing.T
	conn        *client.Conn
	service     *Service
	plain, kept string
}

// newTwins returns twins whose databases have no names yet.
func newTwins(t *testing.T, s *servers.Server) twins {
	conn, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: "root"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.ExecAll(t.Context(), "SET NAMES utf8mb4", "CREATE DATABASE IF NOT EXISTS _pelorus"); err != nil {
		t.Fatal(err)
	}
	return twins{t: t, conn: conn, service: New(Config{
		Admin:  func() *dba.DB { return dba.Open(dba.Config{Network: "tcp", Addr: s.Addr, User: "root"}) },
		Term:   func() uint64 { return 1 },
		Status: func() *tabletv1.FullStatus { return nil },
		Log:    slog.New(slog.DiscardHandler),
	})}
}

// run runs a script in a database, and returns the number of each statement's error.
func (w twins) run(database, script string) (numbers []uint16) {
	_, _ = w.conn.Exec(w.t.Context(), "USE "+database) // it may not exist
	for sql := range strings.SplitSeq(strings.ReplaceAll(script, "$DB", database), "; ") {
		_, err := w.conn.Exec(w.t.Context(), sql)
		if err != nil && errno.Of(err) == 0 {
			w.t.Fatalf("%s: %v", sql, err)
		}
		numbers = append(numbers, errno.Of(err))
	}
	return numbers
}

// query returns the rows of a query as text, or the number of its error.
func (w twins) query(sql string) (lines []string) {
	err := w.conn.EachRow(w.t.Context(), sql, func(row []string) {
		for i := range row {
			row[i] = row[i][:min(len(row[i]), 2000)]
		}
		lines = append(lines, strings.Join(row, " | "))
	})
	if err != nil {
		return []string{fmt.Sprint("error ", errno.Of(err))}
	}
	return lines
}

func (w twins) rowsOf(table string) string {
	return strings.Join(slices.Concat(w.query("SELECT *, MD5(pad) FROM "+table+" ORDER BY id"),
		w.query("SELECT HEX(e), f + 0e0 FROM "+table+" ORDER BY id"), w.query("SELECT h FROM "+table),
		w.query("SELECT DEFAULT(f) + 0e0 FROM "+table)), "\n")
}

// state returns all that a client can see of a database and of its neighbor.
func (w twins) state(database string) string {
	w.run(database, "USE mysql") // the text of a view depends on the default database
	in := " IN ('" + database + "', '" + database + "_out') "
	lines := w.query("SELECT TRIGGER_NAME, ACTION_ORDER, ACTION_STATEMENT, DEFINER, SQL_MODE, DATABASE_COLLATION " +
		"FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA" + in + "ORDER BY 1")
	for _, name := range w.query("SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES " +
		"WHERE TABLE_SCHEMA" + in + "ORDER BY 1") {
		lines = append(lines, w.query("SHOW CREATE TABLE "+name)...)
	}
	lines = append(lines, w.rowsOf(database+".t"))
	return strings.ReplaceAll(strings.Join(lines, "\n"), database, "$DB")
}

func (w twins) compare(when string) {
	w.t.Helper()
	if got, want := w.state(w.kept), w.state(w.plain); got != want {
		w.t.Errorf("%s, with the trash:\n%s\nwithout it:\n%s", when, got, want)
	}
}

// keep does what the journal asks of the agent before a statement.
func (w twins) keep(kind string, tables []string, checksKeys bool) {
	record := &tabletv1.TrashRecord{
		Id: &w.kept, Kind: &kind, Database: &topov1.Database{Name: &w.kept, DbName: &w.kept},
		Databases: []string{w.kept},
	}
	if kind == trash.DropDatabase {
		warnings, err := w.service.KeepDatabase(w.t.Context(), record)
		if err := errors.Join(append(warnings, err)...); err != nil {
			w.t.Fatal(err)
		}
		return
	}
	for _, name := range tables {
		record.Tables = append(record.Tables, &tabletv1.KeptTable{Name: &name})
	}
	resp, err := w.service.KeepTables(w.t.Context(),
		connect.NewRequest(&tabletv1.KeepTablesRequest{Record: record, SkipForeignKeyChecks: new(!checksKeys)}))
	if err != nil || resp.Msg.Refusal != nil {
		w.t.Fatalf("keep the tables: %v %s", err, resp.Msg.GetRefusal())
	}
}

func (w twins) restore(into string) error {
	_, err := w.service.RestoreTables(w.t.Context(), connect.NewRequest(&tabletv1.RestoreTablesRequest{
		Id: &w.kept, Database: &w.kept, DbName: &w.kept, Table: new("t"), Into: &into,
	}))
	return err
}

// removal is a statement that removes the rows of t.
type removal struct {
	kind, sql string
	tables    []string
}

// check runs one statement on both twins, and then restores t.
func (w twins) check(r removal, checksKeys bool) {
	rows := w.rowsOf(w.kept + ".t")
	w.keep(r.kind, r.tables, checksKeys)
	script := fmt.Sprint("SET foreign_key_checks = ", checksKeys, "; ", r.sql)
	got, want := w.run(w.kept, script), w.run(w.plain, script)
	if !slices.Equal(got, want) {
		w.t.Errorf("the errors are %d, want %d", got, want)
	}
	if got[1] != 0 {
		if _, err := w.service.ReturnTables(w.t.Context(),
			connect.NewRequest(&tabletv1.ReturnTablesRequest{Id: &w.kept, Database: &w.kept})); err != nil {
			w.t.Errorf("return the tables: %v", err)
		}
	}
	// The new row shows the defaults, and whether the keys are enforced.
	const probe = "SET foreign_key_checks = 1; INSERT INTO t (id) VALUES (50); INSERT INTO t (pid) VALUES (77)"
	w.run(w.kept, probe)
	w.run(w.plain, probe)
	w.compare("after the statement")
	if got[1] != 0 {
		return
	}

	const makeRoom = "CREATE DATABASE IF NOT EXISTS $DB; SET foreign_key_checks = 0; DELETE FROM $DB.t"
	w.run(w.kept, makeRoom)
	w.run(w.plain, makeRoom)
	name, err := "t", w.restore("")
	if errcode.Has(err, errcode.RestoreNameTaken) {
		w.t.Log(err)
		w.compare("after the refused restore")
		name, err = "back", w.restore("back")
	} else if r.kind == trash.Truncate {
		// The restore must leave the table that stays as it was, apart from its rows and counter.
		defer func() {
			w.run(w.kept, "TRUNCATE t")
			w.run(w.plain, "TRUNCATE t")
			w.compare("after the restore")
		}()
	}
	if restored := w.rowsOf(w.kept + "." + name); err != nil || restored != rows {
		w.t.Errorf("restore: %v, with the rows\n%s\nwant\n%s", err, restored, rows)
	}
}

// TestKeepingChangesNothingElse checks that a statement has the same outcome, and leaves the same
// definitions, with and without the trash. Small tables are copied, and large ones are renamed.
func TestKeepingChangesNothingElse(t *testing.T) {
	testenv.Require(t, testenv.Full)
	removals := []removal{
		{trash.Truncate, "TRUNCATE t", []string{"t"}},
		{trash.DropTable, "DROP TABLE t", []string{"t"}},
		{trash.Truncate, "TRUNCATE t, this statement fails", []string{"t"}},
		{trash.DropTable, "DROP TABLE IF EXISTS c, t", []string{"c", "t"}},
		{trash.DropDatabase, "DROP DATABASE $DB", nil},
	}
	scripts := oddities()
	names := slices.Sorted(maps.Keys(scripts))
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		shared := newTwins(t, s)
		rng, n := testenv.Rand(t), 0
		for _, name := range names {
			// Each oddity meets TRUNCATE of both sizes, since that leaves the most behind.
			for i, bytes := range []int{1, 2 * smallBytes, 1, 2 * smallBytes} {
				r, also, checksKeys := removals[0], "DO 0", false
				if i >= 2 {
					r = removals[1+rng.IntN(len(removals)-1)]
					also = scripts[names[rng.IntN(len(names))]]
					checksKeys = r.kind != trash.DropDatabase && rng.IntN(2) == 0
				}
				// MariaDB refuses to rename this table, and DROP DATABASE prefers that to a copy.
				if name == "mismatched key" && i == 2 {
					r, also, checksKeys = removals[4], scripts["generated"], false
				}
				n++
				t.Run(fmt.Sprint(name, " ", bytes, " ", r.sql), func(t *testing.T) {
					w := twins{t, shared.conn, shared.service, fmt.Sprint("plain", n), fmt.Sprint("kept", n)}
					setup := "CREATE DATABASE $DB_out; CREATE DATABASE $DB; USE $DB; SET foreign_key_checks = 0; " +
						"CREATE TABLE p (id INT PRIMARY KEY); INSERT INTO p VALUES (1); " +
						"CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, pid INT, seen INT, pad LONGBLOB); " +
						"INSERT INTO t (pid) VALUES (1), (1); UPDATE t SET id = 0 WHERE id = 1; " +
						scripts[name] + "; " + also +
						fmt.Sprintf("; INSERT INTO t (pad) VALUES (REPEAT('x', %d))", bytes)
					t.Log(setup, w.run(w.plain, setup))
					w.run(w.kept, setup)
					w.check(r, checksKeys)
				})
			}
		}
	})
}

func FuzzParseKey(f *testing.F) {
	f.Add("CONSTRAINT `k` FOREIGN KEY (`a`) REFERENCES `d`.`p` (`id`) ON DELETE CASCADE")
	f.Add("a INT) COMMENT (")
	f.Fuzz(func(t *testing.T, text string) {
		clause, err := parseKey(text)
		if err == nil && len(clause.head)+len(clause.tail) > len(text) {
			t.Errorf("%q has the parts %q and %q", text, clause.head, clause.tail)
		}
	})
}

// TestChildrenKeepTheirKeys inserts orphans while their parent table is renamed and restored. The
// server must refuse each of them.
func TestChildrenKeepTheirKeys(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		w := newTwins(t, s)
		w.kept = "parents"
		w.run(w.kept, "CREATE DATABASE $DB; USE $DB; CREATE TABLE t (id INT PRIMARY KEY, pad LONGBLOB); "+
			"CREATE TABLE c (tid INT, FOREIGN KEY (tid) REFERENCES t (id)); "+
			"CREATE TRIGGER touch AFTER DELETE ON c FOR EACH ROW UPDATE t SET pad = '' WHERE id = OLD.tid; "+
			fmt.Sprintf("INSERT INTO t VALUES (1, REPEAT('x', %d))", 2*smallBytes))
		writer, err := client.Dial(t.Context(), client.Config{Addr: s.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer writer.Close()
		var isDone atomic.Bool
		var inserts sync.WaitGroup
		defer inserts.Wait()
		defer isDone.Store(true)
		inserts.Go(func() {
			for !isDone.Load() {
				_, _ = writer.Exec(t.Context(), "INSERT INTO parents.c VALUES (77)") // the rows are counted below
			}
		})
		w.keep(trash.Truncate, []string{"t"}, false)
		w.run(w.kept, "SET foreign_key_checks = 0; TRUNCATE t; SET foreign_key_checks = 1")
		if err := w.restore(""); err != nil {
			t.Fatal(err)
		}
		if got := w.query("SELECT COUNT(*) FROM parents.c"); got[0] != "0" {
			t.Errorf("the child has %s orphans", got[0])
		}
		if got := w.run(w.kept, "INSERT INTO c VALUES (1); DELETE FROM t"); got[0] != 0 || got[1] == 0 {
			t.Errorf("the errors of a new child and of deleting its parent are %d", got)
		}
	})
}
