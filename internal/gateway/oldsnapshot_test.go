package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// In these texts, {t} stands for a table with the columns id and v.
var (
	snapshotCode = []string{
		"CREATE FUNCTION {t}_returns(i int) RETURNS int READS SQL DATA RETURN (SELECT v FROM {t} WHERE id = i)",
		"CREATE FUNCTION {t}_selects(i int) RETURNS int READS SQL DATA " +
			"BEGIN DECLARE n int; SELECT v INTO n FROM {t} WHERE id = i; RETURN n; END",
	}
	// snapshotQueries all return the rows of the table, unless their parts read different states.
	snapshotQueries = []string{
		"SELECT id, v FROM {t}",
		"SELECT id, SUM(v) AS v FROM {t} GROUP BY id",
		"SELECT id, SUM(DISTINCT v) AS v FROM {t} GROUP BY id WITH ROLLUP HAVING id > 0",
		"SELECT id, v FROM {t} UNION SELECT id, v FROM {t}",
		"SELECT id, v FROM {t} a WHERE v = (SELECT MAX(v) FROM {t} b WHERE b.id = a.id)",
		"SELECT id, v FROM {t} a WHERE EXISTS (SELECT 1 FROM {t}_1 b WHERE b.id = a.id AND b.v = a.v)",
		"SELECT a.id, b.v FROM {t} a LEFT JOIN {t} b ON b.id = a.id AND b.v IN (SELECT v FROM {t}_0 WHERE id = b.id)",
		"SELECT a.id, b.v FROM {t} a LEFT JOIN {t} b ON b.id = a.id AND b.v IN (SELECT v FROM {t}_1 WHERE id = b.id)",
		"SELECT id, (SELECT v FROM {t} b WHERE b.id = a.id) AS v FROM {t} a",
		"SELECT id, {t}_returns(id) AS v FROM {t}",
		"SELECT id, {t}_selects(id) AS v FROM {t}",
		"SELECT id, {t}_selects(4) AS v FROM sharded",
		"SELECT id, v FROM {t} WHERE (SELECT COUNT(*) FROM information_schema.schemata WHERE schema_name = 'app')",
	}
)

// snapshotStatements read the view or derived table {r}, and write the table target or @v.
var snapshotStatements = []string{
	"INSERT INTO target SELECT id + 10, v FROM {r}",
	"INSERT INTO target SELECT id + 10, v FROM {t} s WHERE EXISTS (SELECT 1 FROM {r} WHERE r.id = s.id AND r.v = s.v)",
	"INSERT INTO target WITH c AS (SELECT * FROM {r}) SELECT id + 10, v FROM c",
	"INSERT INTO target VALUES (11, (SELECT SUM(v) FROM {r})), (12, (SELECT v FROM {r} WHERE id = 1))",
	"UPDATE target SET v = (SELECT v FROM {r} WHERE r.id = target.id)",
	"UPDATE target JOIN {r} ON r.id = 5 - target.id SET target.v = r.v",
	// As a materialized semijoin, MySQL 8.4 can omit the comparison with an expression of a view.
	"DELETE FROM target WHERE id + 100 IN (SELECT /*+ SUBQUERY(MATERIALIZATION) */ v FROM {r})",
	"SET @v = (SELECT SUM(v) FROM {r})",
	"SELECT SUM(v) INTO @v FROM {r}",
}

// TestOldSnapshots runs each kind of write over each kind of view, in a transaction whose snapshot
// is out of date. The gateway must read the same versions of the rows as a single server.
func TestOldSnapshots(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		single := borrowServer(t, flavor).Addr
		mustExec(t, connect(t, single, ""), "CREATE DATABASE app")
		var sides [2]snapshotSide
		for i, addr := range []string{single, b.addr} {
			sides[i] = snapshotSide{reader: connect(t, addr, "app"), writer: connect(t, addr, "app")}
			sides[i].create(t)
		}
		total, refused := 0, 0
		for _, table := range snapshotTables {
			for _, sql := range snapshotCases(table.name, flavor) {
				want, err := sides[0].run(t, table.name, sql)
				if err != nil {
					t.Fatalf("the server rejects %s: %v", sql, err)
				}
				total++
				switch got, err := sides[1].run(t, table.name, sql); {
				case errno.Is(err, errno.NotSupportedYet):
					refused++
					t.Logf("%s: %s", sql, messageOf(err))
				case err != nil:
					t.Errorf("%s: %s", sql, messageOf(err))
				case got != want:
					t.Errorf("%s leaves %s, and on one server %s", sql, got, want)
				}
			}
		}
		if refused > total/20 {
			t.Errorf("the gateway refused %d of %d statements", refused, total)
		}
	})
}

var snapshotTables = []struct{ name, placement string }{
	{"sharded", script.Placement + "(id) */"}, {"unsharded", ""}, {"copied", script.Placement + "REFERENCE */"},
}

// snapshotCases returns the statements that read a table.
func snapshotCases(table, flavor string) (cases []string) {
	for i, query := range snapshotQueries {
		for _, relation := range []string{fmt.Sprintf("{t}_%d r", i), "(" + query + ") r"} {
			for _, statement := range snapshotStatements {
				cases = append(cases, strings.ReplaceAll(statement, "{r}", relation))
			}
		}
	}
	if flavor != servers.MariaDB {
		cases = append(cases, "UPDATE target SET v = 7 WHERE (id, id + 100) IN (TABLE {t})",
			"SET @v = (1, 101) IN (TABLE {t} UNION TABLE {t})")
	}
	for i := range cases {
		cases[i] = strings.ReplaceAll(cases[i], "{t}", table)
	}
	return cases
}

// snapshotSide has two sessions of the single server, or of the gateway.
type snapshotSide struct{ reader, writer *client.Conn }

func (s snapshotSide) create(t *testing.T) {
	const columns = " (id int PRIMARY KEY, v int) "
	expectAll(t, s.writer, "CREATE TABLE target"+columns+script.Placement+"(id) */",
		"INSERT INTO target VALUES (1, 0), (4, 0)")
	for _, table := range snapshotTables {
		expectAll(t, s.writer, "CREATE TABLE "+table.name+columns+table.placement,
			"INSERT INTO "+table.name+" VALUES (1, 1), (4, 4)")
		for _, code := range snapshotCode {
			mustExec(t, s.writer, strings.ReplaceAll(code, "{t}", table.name))
		}
		for i, query := range snapshotQueries {
			view := fmt.Sprintf("CREATE VIEW {t}_%d AS %s", i, query)
			mustExec(t, s.writer, strings.ReplaceAll(view, "{t}", table.name))
		}
	}
}

// run runs sql after another session has changed both rows of the table, and after its own
// transaction has changed one. It returns the rows of the table target, and the variable.
func (s snapshotSide) run(t *testing.T, table, sql string) (string, error) {
	mustExec(t, s.writer, "UPDATE "+table+" SET v = id")
	expectAll(t, s.reader, "SET @v = NULL", "BEGIN", "SELECT SUM(v) FROM "+table+" => 5",
		"SELECT SUM(v) FROM target => 0")
	defer mustExec(t, s.reader, "ROLLBACK")
	mustExec(t, s.writer, "UPDATE "+table+" SET v = id + 100")
	mustExec(t, s.reader, "UPDATE "+table+" SET v = v + 1000 WHERE id = 4")
	if _, err := s.reader.Exec(t.Context(), sql); err != nil {
		return "", err
	}
	_, rows, err := s.reader.QueryAll(t.Context(), "SELECT id, v, CAST(@v AS SIGNED) FROM target ORDER BY id")
	return fmt.Sprintf("%s", rows), err
}
