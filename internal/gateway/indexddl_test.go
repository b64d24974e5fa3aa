package gateway

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const indexDDLVSchema = `{"sharded": true, "vindexes": {"xxhash": {"type": "xxhash"}},
 "tables": {
  "t": {"column_vindexes": [{"column": "s", "name": "xxhash"}]},
  "u": {"column_vindexes": [{"column": "s", "name": "xxhash"}]},
  "ref": {"type": "reference"}}}`

// indexedColumns has a primary key and a declared index that both lack the sharding column.
const indexedColumns = " (id BIGINT PRIMARY KEY, s BIGINT NOT NULL, a VARCHAR(20), global INT, " +
	"GLOBAL INDEX by_a (a) COMMENT 'mine')"

// indexDDLTest has two gateways and no control node, so only DDL can make an index readable.
type indexDDLTest struct {
	*fixture
	c, peer *client.Conn
}

// TestIndexDDL checks that DDL treats a global index as part of its table, and that no client can
// see or use an index table.
func TestIndexDDL(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			keyspaces := []keyspaceLayout{{"indexed", indexDDLVSchema, []string{"-80", "80-"}}}
			b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
			x := indexDDLTest{b, b.dial(t, "indexed"), b.peerGateway(t).dial(t, "indexed")}
			for _, step := range []struct {
				name string
				run  func(*testing.T)
			}{
				{"create", x.create}, {"concurrent", x.concurrent}, {"change", x.change}, {"pending", x.pending},
				{"vschema", x.declareLater}, {"hidden", x.hidden}, {"privileges", x.privileges},
				{"half done", x.halfDone},
			} {
				t.Run(step.name, func(t *testing.T) {
					if step.name != "create" && step.name != "hidden" {
						testenv.Require(t, testenv.Full)
					}
					step.run(t)
					mustExec(t, x.c, "DROP TABLE IF EXISTS t, u, ref, late, filled")
					x.expectIndexes(t, "")
				})
			}
		})
	}
}

// indexTables returns the names of a server's index tables, and for each "TABLE:STATE", sorted.
func (x indexDDLTest) indexTables(t *testing.T, server int) (names, states []string) {
	t.Helper()
	list := rows(t, x.direct(t, server, "indexed"), "SELECT t.table_name, t.table_comment, c.column_name "+
		"FROM information_schema.tables t JOIN information_schema.columns c ON c.table_name = t.table_name "+
		"WHERE t.table_schema = 'indexed' AND c.table_schema = 'indexed' AND c.data_type = 'tinyint' ORDER BY 1")
	for line := range strings.Lines(list) {
		f := strings.Fields(line) // name, marker, identities, state
		if reserved.IsIndexTable(f[0]) {
			owner, _, _ := strings.Cut(f[2], "/")
			names = append(names, f[0])
			states = append(states, owner+":"+f[len(f)-1])
		}
	}
	slices.Sort(states)
	return names, states
}

// expectIndexes compares the owners of the index tables on each server with want. All must be
// readable. It returns their names.
func (x indexDDLTest) expectIndexes(t *testing.T, want string) (names []string) {
	t.Helper()
	for i := range x.servers {
		var states []string
		names, states = x.indexTables(t, i)
		if got := strings.ReplaceAll(strings.Join(states, " "), ":readable", ""); got != want {
			t.Errorf("server %d has the index tables %q, want %q", i, got, want)
		}
	}
	return names
}

// fill writes through the second gateway, and finds each row by both indexes through the first.
func (x indexDDLTest) fill(t *testing.T, table string) {
	t.Helper()
	mustExec(t, x.peer, "INSERT INTO "+table+" (id, s, a) VALUES (1, 1, 'a'), (2, 2, 'b'), (3, 3, 'c'), (4, 4, 'd')")
	x.expectRows(t, table)
}

func (x indexDDLTest) expectRows(t *testing.T, table string) {
	t.Helper()
	for i, a := range []string{"a", "b", "c", "d"} {
		expect(t, x.c, fmt.Sprintf("SELECT a FROM %s WHERE id = %d", table, i+1), a)
		expect(t, x.c, fmt.Sprintf("SELECT id FROM %s WHERE a = '%s'", table, a), fmt.Sprint(i+1))
	}
}

func (x indexDDLTest) create(t *testing.T) {
	mustExec(t, x.c, "CREATE TABLE t"+indexedColumns)
	names := x.expectIndexes(t, "t t")
	x.fill(t, "t")
	expect(t, x.c, "SELECT index_comment FROM information_schema.statistics "+
		"WHERE table_schema = 'indexed' AND index_name = 'by_a'", "pelorus:global mine")

	// None of these may put an empty index beside the rows of t, or leave a table behind.
	runOrRefuse(t, x.c, `CREATE TABLE IF NOT EXISTS t (id BIGINT PRIMARY KEY, s BIGINT, b INT UNIQUE)
		CREATE TABLE t (id BIGINT PRIMARY KEY, s BIGINT) => already exists
		CREATE TABLE u (id BIGINT PRIMARY KEY, s BIGINT, s BIGINT) => Duplicate column
		CREATE TABLE u (s BIGINT, f FLOAT, GLOBAL KEY (f)) => PLR1680
		CREATE GLOBAL INDEX i ON t (misspelled) => doesn't exist
		ALTER TABLE t MISSPELLED CLAUSE => SQL syntax
		CREATE TABLE ref (id INT PRIMARY KEY, f FLOAT, GLOBAL KEY (f))`)
	if now := x.expectIndexes(t, "t t"); !slices.Equal(now, names) {
		t.Errorf("the index tables %v have become %v", names, now)
	}

	mustExec(t, x.c, "CREATE TABLE u LIKE t")
	x.expectIndexes(t, "t t u u")
	mustExec(t, x.c, "DROP TABLE IF EXISTS u")
	mustExec(t, x.c, "CREATE TABLE u (PRIMARY KEY (id), GLOBAL KEY (a)) SELECT * FROM t")
	x.expectIndexes(t, "t t u u")
	x.expectRows(t, "u")
	if x.flavor == servers.MariaDB {
		mustExec(t, x.c, "CREATE OR REPLACE TABLE u (id BIGINT, s BIGINT, a CHAR(1) UNIQUE)")
		x.expectIndexes(t, "t t u")
		x.fill(t, "u")
	}
}

func (x indexDDLTest) concurrent(t *testing.T) {
	var wg sync.WaitGroup
	for _, c := range []*client.Conn{x.c, x.peer} {
		wg.Go(func() {
			if _, err := c.Exec(t.Context(), "CREATE TABLE IF NOT EXISTS t"+indexedColumns); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	// Both statements may have made their index tables readable.
	if _, states := x.indexTables(t, 0); !slices.Equal(slices.Compact(states), []string{"t:readable"}) {
		t.Errorf("the index tables are %v", states)
	}
	x.fill(t, "t")
}

func (x indexDDLTest) change(t *testing.T) {
	mustExec(t, x.c, "CREATE TABLE t"+indexedColumns)
	x.fill(t, "t")
	full := x.expectIndexes(t, "t t")
	mustExec(t, x.c, "TRUNCATE t")
	names := x.expectIndexes(t, "t t")
	if slices.Contains(full, names[0]) || slices.Contains(full, names[1]) {
		t.Errorf("TRUNCATE has kept an index table of %v: %v", full, names)
	}

	// A dump loads its rows in this way.
	runOrRefuse(t, x.peer, "LOCK TABLES t WRITE\n/*!40000 ALTER TABLE t DISABLE KEYS */")
	mustExec(t, x.peer, "INSERT INTO t (id, s, a) VALUES (1, 1, 'a'), (2, 2, 'b'), (3, 3, 'c'), (4, 4, 'd')")
	runOrRefuse(t, x.peer, "/*!40000 ALTER TABLE t ENABLE KEYS */\nUNLOCK TABLES")

	runOrRefuse(t, x.c, `ALTER TABLE t ADD z INT, MODIFY a VARCHAR(40)
		ALTER TABLE t RENAME COLUMN a TO b
		ALTER TABLE t RENAME COLUMN b TO a
		RENAME TABLE t TO u`)
	if now := x.expectIndexes(t, "u u"); !slices.Equal(now, names) {
		t.Errorf("the index tables %v have become %v", names, now)
	}
	x.expectRows(t, "u")

	mustExec(t, x.c, "DROP INDEX by_a ON u")
	x.expectIndexes(t, "u")
	mustExec(t, x.c, "CREATE TABLE t LIKE u")
	mustExec(t, x.c, "RENAME TABLE t TO late, u TO t, late TO u")
	x.expectIndexes(t, "")
	x.expectRows(t, "t")
}

// halfDone checks an application's statements while an ALTER TABLE has finished on one shard.
func (x indexDDLTest) halfDone(t *testing.T) {
	for _, shard := range []string{"-80", "80-"} {
		for _, change := range []string{"ADD UNIQUE (global)", "ADD z INT", "MODIFY global BIGINT"} {
			mustExec(t, x.c, "DROP TABLE IF EXISTS t")
			mustExec(t, x.c, "CREATE TABLE t"+indexedColumns)
			x.fill(t, "t")
			mustExec(t, x.dial(t, "indexed:"+shard), "ALTER TABLE t "+change)
			x.expectIndexes(t, "t t")
			for id := 1; id <= 4; id++ {
				mustExec(t, x.c, fmt.Sprintf("INSERT INTO t (id, s, a, global) VALUES (1%d, %[1]d, 'x', 1%[1]d)", id))
				mustExec(t, x.c, fmt.Sprintf("UPDATE t SET global = id WHERE id = %d", id))
				mustExec(t, x.c, fmt.Sprintf("UPDATE t SET a = 'y%d' WHERE id = 1%[1]d", id))
				expect(t, x.c, fmt.Sprintf("SELECT global FROM t WHERE a = 'y%d'", id), fmt.Sprint(10+id))
				if got := runLine(x.c, fmt.Sprint("SELECT * FROM t WHERE id = ", id)); strings.HasPrefix(got, "error") {
					t.Errorf("after %s on %s: %s", change, shard, got)
				}
				mustExec(t, x.c, fmt.Sprintf("INSERT INTO t (id, s, a) VALUES (2%d, %[1]d, CONCAT('x', %[1]d))", id))
				mustExec(t, x.c, fmt.Sprintf("DELETE FROM t WHERE id IN (1%d, 2%[1]d)", id))
			}
			x.expectRows(t, "t")

			depends := "SELECT * FROM t WHERE id < 5"
			if change == "ADD UNIQUE (global)" {
				mustExec(t, x.c, "UPDATE t SET s = s + 6") // some rows move
				depends = "REPLACE INTO t (id, s, global) VALUES (8, 1, 1), (9, 4, 2)"
			}
			if _, err := x.c.Exec(t.Context(), depends); err == nil || !strings.Contains(err.Error(), "PLR1130") {
				t.Errorf("%s after %s on %s: got %v, want PLR1130", depends, change, shard, err)
			}
		}
	}
}

// pending covers the statements that warn, because only a control node can complete their indexes.
func (x indexDDLTest) pending(t *testing.T) {
	mustExec(t, x.c, "CREATE TABLE t"+indexedColumns)
	x.fill(t, "t")
	expectWarning(t, x.c, "CREATE GLOBAL INDEX i ON t (global)", "PLR1682")
	expectWarning(t, x.c, "ALTER TABLE t ADD z INT", "")
	x.expectIndexes(t, "t t")
	expectWarning(t, x.c, "ALTER TABLE t MODIFY a VARCHAR(5)", "PLR1682")
	x.expectIndexes(t, "t")
	x.expectRows(t, "t")

	shard := x.dial(t, "indexed:-80")
	expectWarning(t, shard, "UPDATE t SET z = 1", "")
	expectWarning(t, shard, "UPDATE t SET id = id", "PLR1683")
	mustExec(t, shard, "ALTER TABLE t DROP PRIMARY KEY")
	x.expectIndexes(t, "")
}

// expectWarning runs a statement that must give one warning with a text, or none if that is empty.
func expectWarning(t *testing.T, c *client.Conn, sql, text string) {
	t.Helper()
	ok, err := c.Exec(t.Context(), sql)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	warnings := runLine(c, "SHOW WARNINGS")
	if (ok.Warnings == 1) != (text != "") || !strings.Contains(warnings, text) {
		t.Errorf("%s: %d warnings, want %q:\n%s", sql, ok.Warnings, text, warnings)
	}
}

func (x indexDDLTest) declareLater(t *testing.T) {
	mustExec(t, x.c, "CREATE TABLE late"+indexedColumns)
	mustExec(t, x.c, "CREATE TABLE filled"+indexedColumns)
	x.expectIndexes(t, "")
	expectWarning(t, x.c, "ALTER VSCHEMA ON late ADD VINDEX xxhash (s)", "")
	x.expectIndexes(t, "late late")
	x.waitFor(t, "the other gateway's vschema", func() bool {
		_, _, err := x.peer.QueryAll(t.Context(), "SELECT 1 FROM late")
		return err == nil
	})
	x.fill(t, "late")

	// The row belongs where it is, because it is a copy of one that the gateway has placed.
	for i := range x.servers {
		run(t, x.direct(t, i, "indexed"), "INSERT INTO filled SELECT * FROM late")
	}
	expectWarning(t, x.c, "ALTER VSCHEMA ON filled ADD VINDEX xxhash (s)", "PLR1682")
	x.expectIndexes(t, "late late")
	x.expectRows(t, "filled")
}

func (x indexDDLTest) hidden(t *testing.T) {
	mustExec(t, x.c, "CREATE TABLE t"+indexedColumns)
	x.fill(t, "t")
	expect(t, x.c, "SELECT COUNT(*) FROM t", "4") // every shard now has it open
	name := x.expectIndexes(t, "t t")[0]
	for _, database := range []string{"indexed", "indexed:80-", "information_schema"} {
		c := x.dial(t, database)
		queries := []string{
			"SHOW FULL TABLES FROM indexed", "SHOW TABLE STATUS FROM indexed", "SHOW OPEN TABLES FROM indexed",
			"SELECT c.table_name FROM information_schema.tables t LEFT JOIN information_schema.columns c " +
				"ON c.table_schema = t.table_schema WHERE t.table_schema = 'indexed'",
		}
		const listings = "tables columns statistics partitions table_constraints key_column_usage"
		for table := range strings.FieldsSeq(listings) {
			queries = append(queries, "SELECT table_name FROM information_schema."+table,
				"SELECT table_name FROM information_schema."+table+" WHERE table_schema = 'indexed' OR FALSE")
		}
		for _, query := range queries {
			if got := runLine(c, query); strings.Contains(got, name) || !strings.Contains(got, `"t"`) {
				t.Errorf("%s in %s:\n%.2000s", query, database, got)
			}
		}
		for _, sql := range []string{
			"SELECT * FROM $", "DELETE FROM $", "DROP TABLE $", "RENAME TABLE indexed.t TO $x", "HANDLER $ OPEN",
			"CREATE TABLE $x (id INT)", "CREATE VIEW indexed.v AS SELECT * FROM $", "SHOW CREATE TABLE $",
			"CREATE PROCEDURE indexed.p() DELETE FROM $", "LOCK TABLES $ WRITE",
		} {
			runOrRefuse(t, c, strings.ReplaceAll(sql, "$", "indexed."+name)+" => PLR1407")
		}
	}
	if got := runLine(x.c, "@fields "+name); !strings.HasPrefix(got, "error") {
		t.Errorf("COM_FIELD_LIST: %s", got)
	}
	const prepared = "SELECT table_name FROM information_schema.tables WHERE table_schema = ?"
	if got := rows(t, x.open(t, "indexed", ""), prepared, "indexed"); got != "t\n" {
		t.Errorf("%s: %q", prepared, got)
	}
	expect(t, x.c, "SHOW PELORUS DRIFT", "")
}

// privileges checks that the grants on one table are enough for its indexes.
func (x indexDDLTest) privileges(t *testing.T) {
	runOrRefuse(t, x.c, `CREATE USER 'owner' IDENTIFIED BY 'secret'
		GRANT CREATE, DROP, SELECT, INSERT ON indexed.t TO 'owner'`)
	owner, err := x.dialAs("indexed", "owner", "secret")
	if err != nil {
		t.Fatal(err)
	}
	defer owner.Close()
	runOrRefuse(t, owner, "CREATE TABLE t"+indexedColumns+"\nINSERT INTO t (id, s) VALUES (1, 1)\nTRUNCATE t")
	x.expectIndexes(t, "t t")
	mustExec(t, owner, "DROP TABLE IF EXISTS t")
	x.expectIndexes(t, "")
}
