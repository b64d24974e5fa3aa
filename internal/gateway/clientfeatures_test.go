package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// TestClientFeatures covers what dumps, loaders and MariaDB's drivers send.
func TestClientFeatures(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		p := newInsertPair(t, b)
		t.Run("definers", p.definers)
		t.Run("client functions", p.clientFunctions)
		t.Run("atomic load", p.atomicLoad)
		t.Run("repeated steps", p.repeatedSteps)
		t.Run("session status", p.sessionStatus)
		t.Run("changed sql_mode", p.changedMode)
		if flavor == "mariadb" {
			t.Run("bulk execution", p.bulkExecution)
			t.Run("extended metadata", p.extendedMetadata)
		}
	})
}

func (p *insertPair) definers(t *testing.T) {
	app := p.confinedUser(t, "app", "shop", "ALL ON shop.*", "ALL ON main.*").gateway
	manager := p.confinedUser(t, "manager", "shop", "CREATE USER ON *.*", "ALL ON shop.*").gateway
	p.confinedUser(t, "reader", "shop", "SELECT ON shop.*")
	root := connect(t, p.addr, "shop")
	expectAll(t, root, "CREATE TABLE x (k INT PRIMARY KEY, n INT)", "CREATE USER locked ACCOUNT LOCK",
		"GRANT ALL ON shop.* TO locked")
	account := func(user, keyspace string) string {
		return privilege.AccountName(grant.Name{User: user, Host: "%"}, keyspace)
	}
	views := 0
	// create creates a view, and checks its definer on the servers and the statement's warnings.
	create := func(c *client.Conn, database, clause, wantUser string, wantWarnings uint16) {
		t.Helper()
		views++
		ok, err := c.Exec(t.Context(), fmt.Sprintf("/*!50001 CREATE */ /*!50013 DEFINER=%s SQL SECURITY DEFINER */ "+
			"/*!50001 VIEW %s.v%d AS SELECT 1 AS one */", clause, database, views))
		if err != nil || ok.Warnings != wantWarnings {
			t.Errorf("%s: %d warnings, %v", clause, ok.Warnings, err)
		}
		query := fmt.Sprintf("SELECT definer FROM information_schema.views WHERE table_schema = '%s' AND "+
			"table_name = 'v%d'", database, views)
		got := ""
		for _, server := range p.servers {
			got += runLine(connect(t, server.Addr, ""), query)
		}
		wantCopies := map[string]int{"shop": 2, "main": 1}[database]
		if strings.Count(got, account(wantUser, database)) != wantCopies {
			t.Errorf("%s: want user %s, got\n%s", clause, wantUser, got)
		}
	}
	for _, database := range []string{"shop", "main"} {
		create(root, database, "`app`@`localhost`", "app", 0)
		create(root, database, "`"+account("app", "shop")+"`@`%`", "app", 0)
		create(root, database, "`gone`@`localhost`", "owner:"+database, 1)
		create(root, database, "`pelorus_dba`@`%`", "owner:"+database, 1)
		create(root, database, "`root`@`localhost`", "root", 0)
		create(app, database, "`"+account("root", database)+"`@`%`", "app", 1)
	}
	create(root, "shop", "locked", "locked", 0)
	expectAll(t, app, "1227 CREATE DEFINER = root VIEW w AS SELECT 1", "1227 CREATE DEFINER = gone VIEW w AS SELECT 1")
	expectAll(t, manager, "1227 CREATE DEFINER = root VIEW w AS SELECT 1")
	expectAll(t, root, "1227 CREATE DEFINER = reader VIEW w AS SELECT 1",
		"CREATE DEFINER = app TRIGGER marks BEFORE INSERT ON x FOR EACH ROW SET NEW.n = CURRENT_USER = 'app@%'",
		"INSERT INTO x VALUES (1, 0), (4, 0)", "SELECT SUM(n) FROM x => 2",
		"CREATE DEFINER = app PROCEDURE main.p() SELECT 1", "CALL main.p()")

	// The session has its own privileges again, even after a failure.
	expectAll(t, root, "SET autocommit = 0",
		"1050 CREATE DEFINER = app VIEW main.v7 AS SELECT 1")
	create(root, "main", "CURRENT_USER", "root", 0)
	create(root, "main", "app", "app", 0)
	create(root, "main", "CURRENT_USER", "root", 0)
	expectAll(t, root, "DO GET_LOCK('migration', 0)", "1227 CREATE DEFINER = app VIEW w AS SELECT 1",
		"SELECT RELEASE_LOCK('migration') => 1")

	// In a spread database, gateways run the code that asks for its user, although one shard could.
	mustExec(t, root, "CREATE TRIGGER signs BEFORE UPDATE ON x FOR EACH ROW SET NEW.n = 2 + (USER() LIKE 'app@%')")
	expectAll(t, app, "UPDATE x SET n = 0 WHERE k = 1", "SELECT n FROM x WHERE k = 1 => 3")
	expectAll(t, root, "UPDATE x SET n = 0 WHERE k = 1", "SELECT n FROM x WHERE k = 1 => 2",
		"CREATE FUNCTION me() RETURNS TEXT NO SQL RETURN SUBSTRING_INDEX(SESSION_USER(), '@', 1)",
		"CREATE VIEW own AS SELECT k FROM x WHERE HEX(me()) = HEX('app')", "SELECT COUNT(*) FROM own => 0")
	expectAll(t, app, "SELECT me() => app", "SELECT COUNT(*) FROM own => 2")

	// Such code spreads a compact database.
	p.addDatabase(t, "signed", "main", 0x10, "{}")
	expectAll(t, root, "USE signed", "CREATE TABLE note (id INT PRIMARY KEY, author VARCHAR(99))",
		"CREATE TRIGGER signs BEFORE INSERT ON note FOR EACH ROW SET NEW.author = SUBSTRING_INDEX(USER(), '@', 1)",
		"INSERT INTO note (id) VALUES (1)", "SELECT author FROM note => root")
	p.addDatabase(t, "timed", "main", 0x11, "{}")
	const event = " ON SCHEDULE EVERY 1 DAY DISABLE DO SET @who = CURRENT_USER()"
	mustExec(t, root, "CREATE EVENT timed.e"+event)
	p.await(t, "the event's database is spread", func() bool {
		return p.gw.targets.Current().VSchema.Database("timed").Sharded
	})
	// An agent would now hand that event to the gateways. The fixture has none, so this checks an
	// event whose database is already spread.
	mustExec(t, root, "CREATE EVENT signed.e"+event)
	expectAll(t, connect(t, p.servers[0].Addr, ""), "SELECT event_definition LIKE 'pelorus_gateway%' "+
		"FROM information_schema.events WHERE event_schema = 'signed' => 1")
}

// clientFunctions uses views, defaults and stored code that ask for the client. As after an
// adoption, a server has created those of the compact database.
func (p *insertPair) clientFunctions(t *testing.T) {
	p.addDatabase(t, "adopted", "main", 0x20, "{}")
	const user = "SUBSTRING_INDEX(USER(), '@', 1)"
	expectAll(t, connect(t, p.servers[0].Addr, "adopted"),
		"CREATE PROCEDURE who() SQL SECURITY INVOKER SELECT "+user,
		"CREATE FUNCTION me() RETURNS TEXT NO SQL SQL SECURITY INVOKER RETURN "+user,
		"CREATE TABLE note (id INT PRIMARY KEY, author VARCHAR(99))",
		"CREATE TRIGGER signs BEFORE INSERT ON note FOR EACH ROW SET NEW.author = USER()")
	c := connect(t, p.addr, "adopted")
	p.await(t, "the catalog has the trigger", func() bool {
		runLine(c, "SELECT * FROM note")
		def := p.gw.targets.Current().Catalog.Table("adopted", "note")
		return def != nil && len(def.Triggers) > 0
	})
	expectAll(t, c, "CALL who() => root", "SELECT me() => root", "1235 INSERT INTO note (id) VALUES (1)",
		"SELECT COUNT(*) FROM note => 0", "DROP TRIGGER signs", "INSERT INTO note (id) VALUES (1)",
		"UPDATE note SET author = me()", "SELECT author FROM note => root",
		// In a view, the function would need the privileges of the view's definer.
		"CREATE VIEW named AS SELECT id FROM note WHERE author = me()", "1235 SELECT * FROM named")

	for _, database := range []string{"adopted", "shop"} {
		c := p.dialWithLocalFile(t, p.addr, database)
		expectAll(t, c, "CREATE TABLE memo (k INT PRIMARY KEY, n INT, author VARCHAR(300) DEFAULT (CURRENT_USER()))",
			"1235 INSERT INTO memo (k) VALUES (1)", "1235 INSERT INTO memo VALUES (1, 1, DEFAULT)",
			"1235 INSERT INTO memo SET k = 1", "1235 INSERT INTO memo (k) SELECT 1",
			"1235 LOAD DATA LOCAL INFILE '1' INTO TABLE memo (k)",
			"INSERT INTO memo VALUES (1, DEFAULT, "+user+")", "INSERT INTO memo (k, author) SELECT 4, 'ann'",
			"UPDATE memo SET n = DEFAULT", "1235 UPDATE memo SET author = DEFAULT", "DELETE FROM memo WHERE k = 4",
			"CREATE VIEW mine AS SELECT k FROM memo WHERE author = "+user, "1235 SELECT * FROM mine",
			"LOCK TABLES mine READ", "SHOW CREATE VIEW mine", "UNLOCK TABLES",
			"CREATE VIEW here AS SELECT DATABASE() AS d FROM memo", "SELECT * FROM here => "+database,
			"USE main", "1235 SELECT * FROM "+database+".here")
	}
	expectAll(t, connect(t, p.addr, "shop"), "CREATE TABLE visit (k INT PRIMARY KEY, client BIGINT)",
		"CREATE TRIGGER visits BEFORE INSERT ON visit FOR EACH ROW SET NEW.client = CONNECTION_ID()",
		"CREATE PROCEDURE leaves() DELETE FROM visit WHERE k = 1 AND client = CONNECTION_ID()",
		"INSERT INTO visit (k) VALUES (1), (4)", "CALL leaves()",
		"SELECT k FROM visit WHERE client = CONNECTION_ID() => 4")
}

func (p *insertPair) atomicLoad(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, pad TEXT, n INT NOT NULL)")
	// The file is longer than the part that the gateway can repeat.
	const rows = 1000
	var file strings.Builder
	for k := range rows {
		fmt.Fprintf(&file, "%d\t%s\t1\n", k, strings.Repeat("x", 8<<10))
	}
	const load = "LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE t"
	count := "SELECT COUNT(*) FROM t => "
	p.file = file.String() + "1000\tx\tword\n"
	expectAll(t, p.sharded, "1366 "+load, count+"0")
	expectAll(t, p.sharded, "BEGIN", "INSERT INTO t VALUES (2000, '', 0)", "1366 "+load, "COMMIT", count+"1")

	p.file = file.String()
	expectAll(t, p.sharded, "LOCK TABLES t WRITE", "ALTER TABLE t DISABLE KEYS", load,
		"1100 SELECT * FROM x WHERE k = 1", "UNLOCK TABLES")
	expectAll(t, connect(t, p.addr, "shop"), count+fmt.Sprint(rows+1), "DELETE FROM t")
	expectAll(t, p.sharded, load)
	expectAll(t, connect(t, p.addr, "shop"), count+fmt.Sprint(rows))
}

// repeatedSteps has a shard reject the last row of a statement as a fenced primary would. The
// statement must start again, and store each row once.
func (p *insertPair) repeatedSteps(t *testing.T) {
	whileFenced := func(wantRows int, run func() string) {
		t.Helper()
		p.createTable(t, "t", "(k INT, u INT)")
		mustExec(t, p.sharded, "CREATE TRIGGER fence BEFORE INSERT ON t FOR EACH ROW IF NEW.u = 1 THEN "+
			"SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1836; END IF")
		first, second := connect(t, p.servers[0].Addr, ""), connect(t, p.servers[1].Addr, "")
		signals := func() string {
			const show = "SHOW GLOBAL STATUS LIKE 'Com_signal'"
			return runLine(first, show) + runLine(second, show)
		}
		before, outcome := signals(), make(chan string, 1)
		go func() { outcome <- run() }()
		if err := retry.Poll(t.Context(), 10*time.Millisecond, func() (bool, error) {
			return signals() != before || len(outcome) > 0, nil
		}); err != nil {
			t.Fatal(err)
		}
		mustExec(t, p.sharded, "DROP TRIGGER fence")
		if got := <-outcome; strings.HasPrefix(got, "error") {
			t.Errorf("the statement gave %s", got)
		}
		expectAll(t, p.sharded, fmt.Sprint("SELECT COUNT(*) FROM t => ", wantRows))
	}
	p.file = strings.Repeat("1\t0\n4\t0\n", 1500) + "4\t1\n" // two batches
	loader := p.dialWithLocalFile(t, p.addr, "shop")
	whileFenced(3001, func() string { return runLine(loader, "LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE t") })
	if p.flavor == "mariadb" {
		c := p.dialBulk(t, p.addr)
		whileFenced(3, func() string {
			return executeBulk(t, c, "INSERT INTO t VALUES (?, ?)", [][]int64{{1, 0}, {4, 0}, {4, 1}})
		})
	}
}

func (p *insertPair) sessionStatus(t *testing.T) {
	for _, compress := range []bool{false, true} {
		answer := func(addr string) (out string) {
			c, err := client.Dial(t.Context(), client.Config{
				Addr: addr, User: "root", Database: "shop", Compress: compress,
			})
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = c.Close() }()
			const show = "SHOW STATUS WHERE Variable_name IN ('Questions', 'Compression', 'Com_stmt_prepare', " +
				"'Com_stmt_execute', 'Com_stmt_close')"
			for _, line := range []string{
				"SELECT 1", "@ping", "@exec SELECT 2", "@init shop", "PREPARE s FROM 'SELECT 3'", "EXECUTE s",
				"DEALLOCATE PREPARE s", "@reset",
			} {
				runLine(c, line)
				out += line + "\n" + sortLines(runLine(c, show))
			}
			return out
		}
		sameAnswer(t, "SHOW STATUS", answer(p.singleAddr), answer(p.addr))
	}
}

// changedMode checks that EXECUTE never gives a text another meaning than PREPARE did.
func (p *insertPair) changedMode(t *testing.T) {
	expectAll(t, connect(t, p.addr, "shop"),
		`PREPARE pipes FROM 'SELECT 1 || 0'`, `PREPARE quotes FROM 'SELECT "a" FROM (SELECT 1 a) d'`,
		"PREPARE plain FROM 'SELECT 7'", "SET sql_mode = 'ANSI'",
		"1615 EXECUTE pipes", "1615 EXECUTE quotes", "EXECUTE plain => 7", "SET sql_mode = DEFAULT",
		"EXECUTE pipes => 1")
}

// executeBulk returns the response to COM_STMT_BULK_EXECUTE, without column definitions.
func executeBulk(t *testing.T, c *client.Conn, sql string, values [][]int64) string {
	st, err := c.Prepare(t.Context(), sql)
	if err != nil {
		t.Fatal(err)
	}
	rows := make([][]wire.Param, len(values))
	for i := range values {
		for _, v := range values[i] {
			rows[i] = append(rows[i], wire.IntParam(v))
		}
	}
	var out strings.Builder
	for line := range strings.Lines(packets(t, c, wire.ResponseQuery, wire.AppendBulk(nil, st.ID, rows))) {
		const definition, okLength = "03646566", 14 // in hexadecimal digits; the server adds a message
		if !strings.HasPrefix(line, definition) {
			fmt.Fprintf(&out, "%.*s\n", okLength, strings.TrimSpace(line))
		}
	}
	return out.String()
}

func (p *insertPair) bulkExecution(t *testing.T) {
	p.createTable(t, "t", "(k INT PRIMARY KEY, u INT UNIQUE)")
	p.createTable(t, "main.plain", "(id INT AUTO_INCREMENT PRIMARY KEY, u INT UNIQUE)")
	single, sharded := p.dialBulk(t, p.singleAddr), p.dialBulk(t, p.addr)
	same := func(sql string, values ...[]int64) {
		t.Helper()
		answer := func(c *client.Conn) (out string) {
			if values == nil {
				out = runLine(c, sql)
			} else {
				out = executeBulk(t, c, sql, values)
			}
			return out + runLine(c, "SELECT k, u, LAST_INSERT_ID() AS id FROM t ORDER BY k") +
				runLine(c, "SELECT * FROM main.plain ORDER BY id")
		}
		sameAnswer(t, fmt.Sprint(sql, values), answer(single), answer(sharded))
	}
	type row = []int64
	const insert = "INSERT INTO t VALUES (?, ?)"
	same(insert, row{1, 1}, row{4, 4}, row{2, 2})
	same(insert, row{3, 3}, row{6, 6}, row{7, 1}, row{8, 8})
	same(insert, row{4, 5})
	same("BEGIN")
	same(insert, row{3, 3}, row{6, 6})
	same(insert, row{5, 5}, row{7, 7}, row{1, 9})
	same("COMMIT")
	same("INSERT IGNORE INTO t VALUES (?, ?)", row{1, 10}, row{7, 7}, row{4, 11})
	same(insert+" ON DUPLICATE KEY UPDATE u = u + ?", row{1, 0, 20}, row{8, 8, 0}, row{4, 0, 20})
	same(insert+" RETURNING k", row{10, 100}, row{11, 101})
	same("UPDATE t SET u = ? WHERE k = ?", row{30, 1}, row{31, 4}, row{30, 6}, row{32, 7})
	same("DELETE FROM t WHERE k = ?", row{1}, row{99}, row{4})
	same("INSERT INTO t SELECT ?, ?", row{1, 1}, row{4, 4})
	same("INSERT INTO main.plain (u) VALUES (?)", row{1}, row{2}, row{3})
	same("INSERT INTO main.plain VALUES (?, ?)", row{20, 4}, row{10, 5})
	same("INSERT INTO main.plain VALUES (?, ?)", row{30, 6}, row{31, 1})
	same("SET autocommit = 0")
	same(insert, row{1, 1}, row{4, 4})
	same(insert, row{12, 12}, row{13, 4})
	same("ROLLBACK")
}

func (p *insertPair) dialBulk(t *testing.T, addr string) *client.Conn {
	c, err := client.Dial(t.Context(), client.Config{
		Addr: addr, User: "root", Database: "shop", Bulk: true, ExtendedMetadata: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func (p *insertPair) extendedMetadata(t *testing.T) {
	p.createTable(t, "s", "(k INT PRIMARY KEY, n INT, doc JSON, place POINT, address INET6, id UUID)")
	p.same(t, `INSERT INTO s (k, n, doc) VALUES (1, 4, '{"a": 1}'), (4, 1, '[2]')`)
	single, sharded := p.dialBulk(t, p.singleAddr), p.dialBulk(t, p.addr)
	for _, query := range []string{
		"SELECT * FROM s WHERE k = 1",
		"SELECT *, JSON_OBJECT('k', k) FROM s",
		"SELECT * FROM s ORDER BY n LIMIT 1 OFFSET 1",
		"SELECT a.doc, b.doc, b.place, b.address, b.id, JSON_ARRAY(a.doc) FROM s a JOIN s b ON b.k = a.n",
		"SELECT JSON_ARRAYAGG(k) FROM s",
		"SELECT doc, COUNT(*) FROM s GROUP BY doc",
		"DELETE FROM s WHERE n = 4 RETURNING doc",
	} {
		describe := func(c *client.Conn) (out string) {
			st, err := c.Prepare(t.Context(), query)
			if err != nil {
				t.Fatal(err)
			}
			columns, _, err := c.QueryAll(t.Context(), query)
			if err != nil {
				t.Fatal(err)
			}
			for i, column := range append(columns, st.Columns...) {
				out += fmt.Sprintf("%d %q\n", i, column.Extended)
			}
			return out
		}
		want := describe(single)
		if !strings.Contains(want, "json") {
			t.Errorf("%s: the server reports no JSON column:\n%s", query, want)
		}
		sameAnswer(t, query, want, describe(sharded))
	}
}
