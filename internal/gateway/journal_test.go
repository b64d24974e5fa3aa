package gateway

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// journalTest has two gateways and no control node. The IDs 1 to 3 belong on the first server, and
// 4 and 6 on the second.
type journalTest struct {
	*fixture
	other   *fixture
	c, peer *client.Conn
}

// TestJournaledDDL checks that a DDL statement changes all shards and the vschema, or nothing.
func TestJournaledDDL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{{"app", `{"sharded": true}`, []string{"-80", "80-"}}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces},
			func(cfg *Config) { cfg.WaitPrimary = 3 * time.Second })
		other := b.peerGateway(t)
		for _, step := range []struct {
			name string
			run  func(journalTest, *testing.T)
		}{
			{"rows that do not fit", journalTest.rowsDoNotFit}, {"a shard differs", journalTest.shardDiffers},
			{"open transaction", journalTest.openTransaction}, {"placement", journalTest.placement},
			{"renames", journalTest.renames}, {"create select", journalTest.createSelect},
			{"create select hides the table", journalTest.createSelectHidesTable},
			{"conversions", journalTest.conversions}, {"hidden failure", journalTest.hiddenFailure},
			{"stored code", journalTest.storedCode}, {"concurrent", journalTest.concurrent},
			{"dump", journalTest.dump}, {"direct", journalTest.directStrategy},
			{"renames a referenced column", journalTest.renamesReferencedColumn},
			{"reserved names", journalTest.reservedNames},
			{"renames under a foreign key", journalTest.renamesUnderKey}, {"without etcd", journalTest.withoutEtcd},
			{"shard down", journalTest.shardDown}, // it must be the last
		} {
			t.Run(step.name, func(t *testing.T) {
				x := journalTest{b, other, b.dial(t, "app"), other.dial(t, "app")}
				mustExec(t, x.c, "DROP TABLE IF EXISTS t, u, v, w")
				mustExec(t, x.c, "CREATE TABLE t (id INT PRIMARY KEY, s VARCHAR(20), n INT) SHARD BY (id)")
				mustExec(t, x.peer, "INSERT INTO t VALUES (1, 'a', 1), (4, 'long long long', NULL), (6, 'b', 7)")
				step.run(x, t)
				if open, err := b.topo.OpenDDL(t.Context(), "app", ""); err != nil || len(open) > 0 {
					t.Errorf("unfinished statements: %v, %v", open, err)
				}
			})
		}
	})
}

// state returns the vschema and the definitions on both servers.
func (x journalTest) state(t *testing.T) string {
	t.Helper()
	record, _, err := x.topo.VSchema(t.Context(), "app")
	if err != nil {
		t.Fatal(err)
	}
	return record.GetJson() + x.definitions(t, 0) + x.definitions(t, 1)
}

func (x journalTest) definitions(t *testing.T, server int) (text string) {
	t.Helper()
	db := x.direct(t, server, "app")
	defer db.Close()
	for table := range strings.Lines(rows(t, db, "SHOW TABLES")) {
		text += rows(t, db, "SHOW CREATE TABLE `"+strings.TrimSpace(table)+"`")
	}
	return text
}

// expectRefusal requires a statement to fail with one of the errors, and to change nothing.
func (x journalTest) expectRefusal(t *testing.T, sql string, numbers ...uint16) {
	t.Helper()
	before := x.state(t)
	if _, err := x.c.Exec(t.Context(), sql); !errno.Is(err, numbers...) {
		t.Errorf("%s: got %v, want one of %v", sql, err, numbers)
	}
	if after := x.state(t); after != before {
		t.Errorf("%s has changed\n%s\ninto\n%s", sql, before, after)
	}
}

// expectRows requires the three rows in a table, each on its shard.
func (x journalTest) expectRows(t *testing.T, table string) {
	t.Helper()
	expect(t, x.peer, "SELECT COUNT(*) FROM "+table, "3")
	for server, want := range []string{"1\n", "2\n"} {
		if got := rows(t, x.direct(t, server, "app"), "SELECT COUNT(*) FROM "+table); got != want {
			t.Errorf("server %d has %q rows of %s, want %q", server, got, table, want)
		}
	}
}

func (x journalTest) expectAlike(t *testing.T) {
	t.Helper()
	if first, second := x.definitions(t, 0), x.definitions(t, 1); first != second {
		t.Errorf("the shards differ:\n%s\n%s", first, second)
	}
}

func (x journalTest) rowsDoNotFit(t *testing.T) {
	const truncated, tooLong, invalidNull = 1265, 1406, 1138
	// Each of these fails on the second shard only.
	x.expectRefusal(t, "ALTER TABLE t MODIFY s VARCHAR(5)", truncated, tooLong)
	x.expectRefusal(t, "ALTER TABLE t MODIFY n INT NOT NULL", truncated, invalidNull)
	x.expectRefusal(t, "ALTER TABLE t ADD z INT, ADD CHECK (n < 5)", 3819, 4025)
	mustExec(t, x.c, "CREATE TABLE u (id INT PRIMARY KEY, owner INT, code INT) SHARD BY (owner)")
	mustExec(t, x.c, "INSERT INTO u VALUES (1, 1, 1), (2, 4, 1), (3, 4, 1), (4, 7, 1)")
	x.expectRefusal(t, "CREATE UNIQUE INDEX k ON u (owner, code)", errno.DuplicateEntry)
	x.expectRefusal(t, "ALTER TABLE u ADD FOREIGN KEY (owner) REFERENCES t (id)", errno.NoParentRow)
	expect(t, x.peer, "SELECT s FROM t ORDER BY id", "a long long long b")

	// The trial has the session's settings.
	mustExec(t, x.c, "SET sql_mode = ''")
	if ok, err := x.c.Exec(t.Context(), "ALTER TABLE t MODIFY s VARCHAR(4)"); err != nil || ok.Warnings != 1 {
		t.Errorf("without a strict mode: %+v, %v", ok, err)
	}
	expect(t, x.peer, "SELECT s FROM t ORDER BY id", "a long b")
	x.expectAlike(t)
}

func (x journalTest) shardDiffers(t *testing.T) {
	shard := x.dial(t, "app:80-")
	runOrRefuse(t, shard, "ALTER TABLE t ADD z INT\nCREATE TABLE u (id INT PRIMARY KEY)\nINSERT INTO u VALUES (4)")
	x.expectRefusal(t, "ALTER TABLE t ADD z INT", errno.DuplicateColumn)
	x.expectRefusal(t, "CREATE TABLE u (id INT PRIMARY KEY) SHARD BY (id)", errno.TableExists)
	x.expectRefusal(t, "RENAME TABLE t TO u", errno.TableExists)
	runOrRefuse(t, shard, "ALTER TABLE t DROP z\nDROP TABLE u")

	// The empty copy of an unsharded table follows its home.
	mustExec(t, x.c, "CREATE TABLE w (id INT)")
	mustExec(t, shard, "ALTER TABLE w ADD z INT")
	mustExec(t, x.c, "ALTER TABLE w ADD z BIGINT")
	x.expectAlike(t)
}

func (x journalTest) openTransaction(t *testing.T) {
	reader := x.other.dial(t, "app")
	runOrRefuse(t, reader, "BEGIN\nUPDATE t SET n = 2 WHERE id = 4")
	mustExec(t, x.c, "SET lock_wait_timeout = 2")
	for _, sql := range []string{"ALTER TABLE t ADD z INT", "RENAME TABLE t TO u", "TRUNCATE t", "DROP TABLE t"} {
		x.expectRefusal(t, sql, errno.LockWaitTimeout)
	}
	// As on a server, these do not wait.
	mustExec(t, x.c, "CREATE TABLE IF NOT EXISTS t (id INT)")
	x.expectRefusal(t, "CREATE TABLE t (id INT)", errno.TableExists)

	mustExec(t, x.c, "SET lock_wait_timeout = 3600")
	alter := func() <-chan error {
		result := make(chan error, 1)
		go func() {
			_, err := x.c.Exec(t.Context(), "ALTER TABLE t ADD z INT")
			result <- err
		}()
		x.waitFor(t, "the statement", func() bool {
			open, _ := x.topo.OpenDDL(t.Context(), "app", "")
			return len(open) > 0
		})
		return result
	}
	before := x.state(t)
	result := alter()
	// The table stays in use while the statement waits.
	mustExec(t, x.peer, "UPDATE t SET n = 3 WHERE id = 6")
	expect(t, x.peer, "SELECT n FROM t WHERE id = 6", "3")
	mustExec(t, x.dial(t, "app"), fmt.Sprint("KILL QUERY ", x.c.ConnectionID()))
	if err := <-result; !errno.Is(err, errno.Interrupted) || x.state(t) != before {
		t.Errorf("after KILL QUERY: %v\n%s", err, x.state(t))
	}

	result = alter()
	mustExec(t, reader, "COMMIT")
	if err := <-result; err != nil {
		t.Error(err)
	}
	expect(t, x.peer, "SELECT n FROM t WHERE z IS NULL ORDER BY id", "1 2 3")
}

func (x journalTest) placement(t *testing.T) {
	x.expectRows(t, "t")
	for _, create := range []string{
		"CREATE TABLE u LIKE t",
		"CREATE TABLE u (id INT, s TEXT, n INT) /*!999999 SHARD BY (id) */",
		"CREATE TABLE u (id INT, s TEXT, n INT)\nALTER TABLE u SHARD BY (id)\nALTER TABLE u SHARD BY (id)",
	} {
		runOrRefuse(t, x.c, create)
		mustExec(t, x.peer, "INSERT INTO u SELECT * FROM t")
		x.expectRows(t, "u")
		mustExec(t, x.c, "DROP TABLE u")
	}
	// The entry has gone with its table.
	mustExec(t, x.c, "CREATE TABLE u (k INT)")
	mustExec(t, x.peer, "INSERT INTO u VALUES (1), (4)")
	// Only a control node moves rows.
	runOrRefuse(t, x.c, "ALTER TABLE u SHARD BY (k) => PLR2022")
	expect(t, x.peer, "SELECT k FROM u ORDER BY k", "1 4")
	x.expectRefusal(t, "CREATE TABLE v (id INT, id INT) SHARD BY (id)", errno.DuplicateColumn)
}

func (x journalTest) renames(t *testing.T) {
	mustExec(t, x.c, "ALTER TABLE t RENAME TO u")
	x.expectRows(t, "u")
	mustExec(t, x.c, "ALTER TABLE u CHANGE id k INT NOT NULL")
	expect(t, x.peer, "SELECT s FROM u WHERE k = 6", "b")
	mustExec(t, x.c, "ALTER TABLE u RENAME COLUMN k TO id")

	// A reader finds either table under the name, and never a part of one.
	mustExec(t, x.c, "CREATE TABLE t (id INT PRIMARY KEY, s VARCHAR(20), n INT)")
	mustExec(t, x.c, "INSERT INTO t (id) VALUES (1), (2), (3), (4), (6)")
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
			}
			_, counts, err := x.peer.QueryAll(t.Context(), "SELECT COUNT(*) FROM t")
			if err != nil || counts[0][0].String() != "3" && counts[0][0].String() != "5" {
				t.Errorf("during the swaps: %s, %v", counts, err)
				return
			}
		}
	})
	runOrRefuse(t, x.c, strings.Repeat("RENAME TABLE t TO w, u TO t, w TO u\n", 7))
	close(done)
	wg.Wait()
	x.expectRows(t, "t")
	expect(t, x.peer, "SELECT COUNT(*) FROM u", "5")
}

// renamesUnderKey has another gateway try to violate a remote key while each of its names changes.
func (x journalTest) renamesUnderKey(t *testing.T) {
	runOrRefuse(t, x.c, `CREATE TABLE u (k INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES t (id)) SHARD BY (k)
		INSERT INTO u VALUES (1, 4)`)
	done := make(chan struct{})
	var wg sync.WaitGroup
	for _, sql := range []string{
		"DELETE FROM t WHERE n IS NULL", "DELETE FROM w WHERE n IS NULL",
		"INSERT INTO u VALUES (2, 99)", "INSERT INTO v VALUES (2, 99)",
	} {
		c := x.other.dial(t, "app")
		wg.Go(func() {
			for {
				if _, err := c.Exec(t.Context(), sql); err == nil {
					t.Errorf("%s has succeeded", sql)
					return
				}
				select {
				case <-done:
					return
				case <-time.After(time.Millisecond):
				}
			}
		})
	}
	runOrRefuse(t, x.c, strings.Repeat(`RENAME TABLE u TO v
		ALTER TABLE v RENAME COLUMN p TO parent
		ALTER TABLE t RENAME TO w
		ALTER TABLE w CHANGE id code INT NOT NULL
		RENAME TABLE w TO t, v TO u
		ALTER TABLE t RENAME COLUMN code TO id
		ALTER TABLE u RENAME COLUMN parent TO p`+"\n", 2))
	close(done)
	wg.Wait()
	x.expectRows(t, "t")
	x.expectRefusal(t, "INSERT INTO u VALUES (2, 99)", errno.NoParentRow)
	mustExec(t, x.c, "DROP TABLE u")
}

func (x journalTest) createSelect(t *testing.T) {
	if ok, err := x.c.Exec(t.Context(), "CREATE TABLE u SHARD BY (id) SELECT * FROM t"); err != nil ||
		ok.Affected != 3 {
		t.Fatalf("%+v, %v", ok, err)
	}
	x.expectRows(t, "u")
	mustExec(t, x.c, "CREATE TABLE IF NOT EXISTS u SELECT * FROM t")
	x.expectRows(t, "u")
	for _, mode := range []string{"1", "0"} {
		mustExec(t, x.c, "SET autocommit = "+mode)
		x.expectRefusal(t, "CREATE TABLE v (k INT PRIMARY KEY) SHARD BY (k) SELECT id DIV 4 AS k FROM t",
			errno.DuplicateEntry)
	}
}

// createSelectHidesTable has another gateway insert a row while the query is running.
func (x journalTest) createSelectHidesTable(t *testing.T) {
	for _, test := range []struct{ create, outcome, insert, count string }{
		{"CREATE TABLE u (k INT PRIMARY KEY) SHARD BY (k) SELECT id DIV 4 AS k FROM t", "error 1062", "error 1146", ""},
		{"CREATE TABLE u (k INT PRIMARY KEY) SELECT id DIV 4 AS k FROM t", "error 1062", "error 1146", ""},
		{"CREATE TABLE u (k INT PRIMARY KEY) SHARD BY (k) SELECT id AS k FROM t", "ok", "ok", "4"},
		{"CREATE TABLE u (k INT PRIMARY KEY) SELECT id AS k FROM t", "ok", "ok", "4"},
	} {
		first, second := x.direct(t, 0, "app"), x.direct(t, 1, "app")
		isQueryRunning := func() bool {
			const sleepers = "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'"
			return rows(t, first, sleepers)+rows(t, second, sleepers) != ""
		}
		// After an error, the previous statement's query can still be running on the other shard.
		awaitCatalog(t, "the end of the previous query", func() bool { return !isQueryRunning() })
		created := make(chan string, 1)
		go func() { created <- runLine(x.c, test.create+" WHERE SLEEP(1) = 0") }()
		awaitCatalog(t, "the query", func() bool { return len(created) > 0 || isQueryRunning() })
		if len(created) > 0 {
			t.Errorf("%s has ended too early", test.create)
		}
		inserted := runLine(x.peer, "INSERT INTO u VALUES (99)")
		if got := <-created; !strings.HasPrefix(got, test.outcome) {
			t.Errorf("%s: got %s, want %s", test.create, got, test.outcome)
		}
		if !strings.HasPrefix(inserted, test.insert) {
			t.Errorf("INSERT during %s: got %s, want %s", test.create, inserted, test.insert)
		}
		if test.count != "" {
			expectAll(t, x.peer, "SELECT COUNT(*) FROM u => "+test.count, "DROP TABLE u")
		}
	}
}

// conversions has statements that fail on one server, although their parts would succeed.
func (x journalTest) conversions(t *testing.T) {
	expectAll(t, x.c, "CREATE TABLE u (k INT PRIMARY KEY, d DOUBLE) SHARD BY (k)",
		"1292 INSERT INTO u SELECT id + 1, s + 1 FROM t", "1292 INSERT INTO u SELECT id, s + 1 FROM t",
		"1292 CREATE TABLE v SHARD BY (k) SELECT id + 1 AS k, s + 1 AS d FROM t",
		"1292 CREATE TABLE v SELECT id, s + 1 AS d FROM t",
		"1292 CREATE TABLE v (id INT PRIMARY KEY) SHARD BY (id) SELECT id, s + 1 AS d FROM t",
		"1292 CREATE TABLE v (k INT AUTO_INCREMENT PRIMARY KEY, z INT) SHARD BY (k) SELECT s + 1 AS d FROM t",
		"CREATE TABLE v (k INT AUTO_INCREMENT PRIMARY KEY, z INT) SHARD BY (k) SELECT id + 1 AS d FROM t",
		"SELECT SUM(d) FROM v => 14", "INSERT INTO u SELECT id + 1, id / 4 FROM t", "SELECT SUM(d) FROM u => 2.75")
	if x.flavor != servers.MySQL {
		return
	}
	expectAll(t, x.c, "CREATE TABLE w (k INT PRIMARY KEY, mail INT UNIQUE, day DATE, y YEAR) SHARD BY (k)",
		"INSERT INTO w VALUES (1, 1, '2020-03-04', NULL)",
		"1264 INSERT INTO w (k, mail, day) VALUES (4, 1, '2020-03-04') "+
			"ON DUPLICATE KEY UPDATE y = VALUES(day), mail = 2",
		"1264 INSERT INTO w (k) SELECT o.k + 0 FROM w o ON DUPLICATE KEY UPDATE y = o.day",
		"1265 UPDATE u, w SET w.y = (SELECT MAX(day) FROM (SELECT day FROM w LIMIT 9) d)")
}

// hiddenFailure has a duplicate on the second shard. On both shards, a trial first meets a row
// whose virtual column fails, which the statement itself does not compute.
func (x journalTest) hiddenFailure(t *testing.T) {
	expectAll(t, x.c, "CREATE TABLE u (k INT, id INT, a INT, b INT, PRIMARY KEY (k, id)) SHARD BY (k)",
		"INSERT INTO u VALUES (1, 1, 0, 1), (4, 1, 0, 1), (4, 2, 1, 1)", "ALTER TABLE u ADD g INT AS (1 / a)")
	before := x.state(t)
	if _, err := x.c.Exec(t.Context(), "ALTER TABLE u ADD UNIQUE (k, b)"); err == nil || x.state(t) != before {
		t.Errorf("got %v, and\n%s\nwant an error and no change", err, x.state(t))
	}
	expectAll(t, x.c, "SET sql_mode = ''", "DELETE FROM u WHERE k = 1", "INSERT INTO u (k, id, a) VALUES (1, 1, 1)",
		"SET sql_mode = DEFAULT", "1062 ALTER TABLE u ADD UNIQUE (k, b)",
		"DELETE FROM u WHERE k = 4 AND id = 2", "ALTER TABLE u ADD UNIQUE (k, b)")
	x.expectAlike(t)
}

func (x journalTest) storedCode(t *testing.T) {
	runOrRefuse(t, x.c, `CREATE VIEW named AS SELECT s FROM t
		CREATE TRIGGER fill BEFORE INSERT ON t FOR EACH ROW SET NEW.n = 9
		CREATE FUNCTION unity() RETURNS INT DETERMINISTIC RETURN 1`)
	mustExec(t, x.peer, "INSERT INTO t (id) VALUES (2), (7)")
	expect(t, x.peer, "SELECT SUM(n) FROM t WHERE s IS NULL", "18")
	expect(t, x.peer, "SELECT unity()", "1")
	expect(t, x.peer, "SELECT COUNT(*) FROM named", "5")

	// The first shard keeps an object that the second lacks.
	runOrRefuse(t, x.dial(t, "app:80-"), "DROP FUNCTION unity\nDROP TRIGGER fill")
	x.expectRefusal(t, "DROP FUNCTION unity", errno.NoSuchRoutine)
	x.expectRefusal(t, "DROP TRIGGER fill", errno.NoSuchTrigger)
	if got := rows(t, x.direct(t, 0, "app"), "SELECT unity(), COUNT(*) FROM information_schema.triggers "+
		"WHERE trigger_schema = 'app'"); got != "1\t1\n" {
		t.Errorf("the first shard has %q", got)
	}
	runOrRefuse(t, x.c, "DROP FUNCTION IF EXISTS unity\nDROP TRIGGER IF EXISTS fill\nDROP VIEW named")
}

func (x journalTest) concurrent(t *testing.T) {
	var wg sync.WaitGroup
	for i, c := range []*client.Conn{x.c, x.peer} {
		wg.Go(func() {
			// The order of the columns shows that of the statements.
			for n := range 5 {
				runOrRefuse(t, c, fmt.Sprintf("ALTER TABLE t ADD c%d_%d INT", i, n))
			}
			runOrRefuse(t, c, "CREATE TABLE "+[]string{"u", "v"}[i]+" (id INT) SHARD BY (id)")
		})
	}
	wg.Wait()
	x.expectAlike(t)
	for _, table := range []string{"u", "v"} {
		mustExec(t, x.c, "INSERT INTO "+table+" SELECT id FROM t")
		x.expectRows(t, table)
	}
}

func (x journalTest) dump(t *testing.T) {
	runOrRefuse(t, x.c, `SET foreign_key_checks = 0
		DROP TABLE IF EXISTS u
		CREATE TABLE u (id INT PRIMARY KEY) /*!999999 SHARD BY (id) */
		LOCK TABLES u WRITE
		/*!40000 ALTER TABLE u DISABLE KEYS */
		INSERT INTO u VALUES (1), (4), (6)
		/*!40000 ALTER TABLE u ENABLE KEYS */
		ALTER TABLE u ADD z INT => run UNLOCK TABLES first
		UNLOCK TABLES
		LOCK TABLES u WRITE
		ALTER TABLE u ADD z INT, ADD CHECK (id > 0)
		ALTER TABLE u ADD CHECK (id < 5) => mysql error
		UNLOCK TABLES
		TRUNCATE t`)
	x.expectRows(t, "u")
	expect(t, x.peer, "SELECT COUNT(*) FROM t", "0")
	x.expectAlike(t)
	if x.flavor == servers.MariaDB {
		mustExec(t, x.c, "SET STATEMENT max_statement_time = 100 FOR ALTER TABLE u DROP z")
		x.expectAlike(t)
	}
}

func (x journalTest) directStrategy(t *testing.T) {
	runOrRefuse(t, x.c, `SET ddl_strategy = 'direct'
		ALTER TABLE t MODIFY s VARCHAR(5) => PLR1021
		RENAME TABLE t TO u`)
	x.expectRows(t, "u")
}

func (x journalTest) withoutEtcd(t *testing.T) {
	link := &partition{Store: x.topo.Store}
	x.c = x.peerGatewayOn(t, x.gw.cfg, topo.New(link)).dial(t, "app")
	expect(t, x.c, "SELECT COUNT(*) FROM t", "3")
	link.set(true)
	defer link.set(false)
	before := x.state(t)
	runOrRefuse(t, x.c, `CREATE TABLE IF NOT EXISTS t (id INT)
		DROP TABLE IF EXISTS u
		CREATE TABLE main.compact (id INT)
		DROP TABLE main.compact
		ALTER TABLE t ADD z INT => PLR1855`)
	if after := x.state(t); after != before {
		t.Errorf("the statements have changed\n%s\ninto\n%s", before, after)
	}
}

func (x journalTest) shardDown(t *testing.T) {
	primary := func() string { return x.gw.targets.Current().Databases["app"].Shard("80-").Primary.Addr }
	alias, addr := x.gw.targets.Current().Databases["app"].Shard("80-").Primary.Alias, primary()
	if err := x.topo.UpdateTablet(t.Context(), alias, func(tablet *topov1.Tablet) error {
		tablet.MysqlPort = new(uint32(servers.FreePort(t)))
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	x.awaitSnapshot(t, func() bool { return primary() != addr })
	before := x.state(t)
	for _, sql := range []string{"ALTER TABLE t ADD z INT", "CREATE TABLE u (id INT) SHARD BY (id)", "DROP TABLE t"} {
		if _, err := x.c.Exec(t.Context(), sql); err == nil || x.state(t) != before {
			t.Errorf("%s: %v\n%s", sql, err, x.state(t))
		}
		expect(t, x.c, "SELECT s FROM t WHERE id = 1", "a")
	}
}

// renamesReferencedColumn uses statements after which MySQL 8.4 would reject valid children, if it
// ran them instantly.
func (x journalTest) renamesReferencedColumn(t *testing.T) {
	mustExec(t, x.c, "CREATE TABLE u (id INT PRIMARY KEY, code INT UNIQUE, n INT)")
	mustExec(t, x.c, "CREATE TABLE v (id INT PRIMARY KEY, code INT, FOREIGN KEY (code) REFERENCES u (code))")
	mustExec(t, x.c, "INSERT INTO u VALUES (1, 1, 1)")
	defer mustExec(t, x.c, "DROP TABLE v")
	for i, script := range []string{
		"ALTER TABLE u ADD a INT, RENAME COLUMN code TO c1",
		"ALTER TABLE u ALGORITHM = DEFAULT, DROP a, CHANGE c1 c2 INT",
		"SET ddl_strategy = 'direct'; ALTER TABLE u RENAME COLUMN C2 TO c3, ADD (a INT, b INT)",
		// Without a key on the renamed column, the server may copy the table.
		"ALTER TABLE u DROP b, CHANGE n m BIGINT",
	} {
		for sql := range strings.SplitSeq(script+fmt.Sprintf("; INSERT INTO v VALUES (%d, 1)", i), "; ") {
			if _, err := x.c.Exec(t.Context(), sql); err != nil {
				t.Errorf("%s: %v", sql, err)
			}
		}
		x.expectAlike(t)
	}
	if !x.c.IsMariaDB() {
		x.expectRefusal(t, "ALTER TABLE u DROP a, RENAME COLUMN c3 TO c4, ALGORITHM = INSTANT", errno.AlterNotSupported)
	}
}

// reservedNames checks that clients can neither use the names of Pelorus's objects in code, nor see
// the trigger that a migration keeps for its revert.
func (x journalTest) reservedNames(t *testing.T) {
	const denied = 1142
	x.expectRefusal(t, "CREATE TABLE _PLR_mine (id INT PRIMARY KEY)", denied)
	x.expectRefusal(t, "ALTER TABLE u ADD CONSTRAINT _plr_mine FOREIGN KEY (id) REFERENCES t (id)", denied)
	x.expectRefusal(t, "CREATE VIEW w AS SELECT * FROM _rows_of_mine", denied)
	x.expectRefusal(t, "CREATE PROCEDURE hides() RENAME TABLE u TO `_plr_mine`", denied)
	if x.c.IsMariaDB() {
		x.expectRefusal(t, "BEGIN NOT ATOMIC CREATE TABLE _plr_mine (id INT); END", denied, 1235)
	}
	create := "CREATE TRIGGER " + move.ReplaceTriggerPrefix + "0123abcd_new AFTER DELETE ON t FOR EACH ROW BEGIN END"
	for server := range 2 {
		if _, err := x.direct(t, server, "app").Exec(create); err != nil {
			t.Fatal(err)
		}
	}
	for _, sql := range []string{
		"SHOW TRIGGERS LIKE 't'",
		"SELECT 1 FROM information_schema.triggers WHERE trigger_schema = 'app' AND event_object_table = 't'",
	} {
		if _, found, err := x.c.QueryAll(t.Context(), sql); err != nil || len(found) > 0 {
			t.Errorf("%s returns %v, %v", sql, found, err)
		}
	}
}
