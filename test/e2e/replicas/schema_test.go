package replicas

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestReadsAroundChanges(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, "-80,80-", 1)
			run := func(name string, f func(fixture)) {
				t.Run(name, func(t *testing.T) { f(fixture{fx.For(t), t}) })
			}
			run("types", testLaggingTypes)
			run("other databases", testCodeOfOtherDatabases)
			run("swap", testLaggingSwap)
			run("database move", testSplitAfterMove)
			run("paused gateway", testSwapWithoutGateway)
			run("running statements", testRunningStatements)
			run("renaming code", testRenamingCode)
			run("indirect events", testIndirectEvents)
			run("restored code", testRestoredCode)
		})
	}
}

// outcome returns the first value of a query, or its error.
func (c conn) outcome(q string) string { return <-c.background(c.t.Context(), q) }

func (c conn) expectError(code, q string) {
	c.t.Helper()
	if got := c.outcome(q); !strings.Contains(got, code) {
		c.t.Errorf("%s: got %s, want %s", q, got, code)
	}
}

// catchUp waits until the replicas have all changes so far.
func (fx fixture) catchUp() {
	const query = "SELECT MIN(n) FROM latch"
	primary, replica := fx.connect("root", "app"), fx.connect("root", "app@replica")
	primary.exec("UPDATE latch SET n = n + 1")
	fx.WaitFor("the replicas", func() error {
		if got, want := replica.outcome(query), primary.value(query); got != want {
			return fmt.Errorf("got %s, want %s", got, want)
		}
		return nil
	})
}

func (fx fixture) migrate(database, statement string) {
	fx.Pelorus("schema", "apply", database, "--strategy", "online", "--no-throttle", "--wait", "--sql", statement)
}

func testLaggingTypes(fx fixture) {
	primary, replica := fx.connect("root", "app"), fx.connect("root", "app@replica")
	primary.exec("CREATE TABLE typed (id BIGINT PRIMARY KEY, c VARCHAR(9) COLLATE utf8mb4_bin, e ENUM('x', 'y'), "+
		"s SET('x', 'y'), b BIT(16), longer ENUM('x', 'y')) SHARD BY (id)",
		"INSERT INTO typed VALUES (1, 'a', 'x', 'x', 9, 'x'), (4, 'B', 'y', 'y', 10, 'y')")
	fx.catchUp()
	firstBy := func(column string) string { return "SELECT id FROM typed ORDER BY " + column + " LIMIT 1" }
	replica.expect("4", firstBy("c"))

	resume := fx.stall()
	defer resume()
	primary.exec("ALTER TABLE typed MODIFY c VARCHAR(9) COLLATE utf8mb4_general_ci, MODIFY e ENUM('y', 'x'), " +
		"MODIFY s SET('y', 'x'), MODIFY b INT UNSIGNED, MODIFY longer ENUM('x', 'y', 'z')")
	changed := []string{
		firstBy("c"), firstBy("e"), firstBy("s"), firstBy("b"),
		"SELECT COUNT(*) FROM typed x JOIN typed y ON x.c < y.c",
	}
	for _, mode := range []string{"BEGIN", "COMMIT"} {
		replica.exec(mode)
		for _, q := range changed {
			replica.expectError("PLR1132", q)
		}
		replica.expect("1", firstBy("longer"))
		replica.expect("2", "SELECT COUNT(*) FROM typed")
		replica.expect("B", "SELECT c FROM typed WHERE id > 1")
		replica.expect("B", "SELECT c FROM typed WHERE id = 4")
	}
	resume()
	fx.catchUp()
	for _, q := range changed {
		replica.expect(primary.value(q), q)
	}
}

func testLaggingSwap(fx fixture) {
	const read, other = "SELECT n FROM copied WHERE id = 1", "SELECT SUM(n) FROM item"
	const joined = "SELECT COUNT(*) FROM copied x JOIN copied y ON x.id < y.id"
	fx.connect("root", "app").exec("CREATE TABLE copied (id BIGINT PRIMARY KEY, n INT) SHARD BY (id)",
		"INSERT INTO copied VALUES (1, 7), (4, 7)",
		"CREATE TABLE moved (id BIGINT PRIMARY KEY) SHARD BY NONE", "INSERT INTO moved VALUES (1), (4)")
	fx.connect("root", "app").exec("CREATE PROCEDURE report() BEGIN START TRANSACTION; SELECT 5; COMMIT; END")
	fx.catchUp()
	resume := fx.stall()
	defer resume()
	fx.migrate("app", "ALTER TABLE copied MODIFY n BIGINT")
	fx.migrate("app", "ALTER TABLE moved SHARD BY (id)")

	c := fx.connect("reader", "app@replica")
	expectWorking := func() {
		c.expect("1", joined)
		c.exec("BEGIN", other)
		c.expect("7", read)
		c.expect("1", joined)
		c.exec("COMMIT")
	}
	expectWorking()
	// Unlike a cutover, a replica would not wait for a procedure.
	fx.connect("root", "app@replica").expectError("PLR1009", "CALL report()")

	// These transactions are younger than the cutover, but older than the swap on their servers.
	older := map[string]conn{}
	for _, q := range []string{read, joined, "SELECT COUNT(*) FROM moved"} {
		older[q] = fx.connect("reader", "app@replica")
		older[q].exec("BEGIN", other)
	}
	resume()
	fx.catchUp()
	fx.await(c, true, "SELECT @@port FROM moved")
	for q, c := range older {
		c.expect("0", other)
		c.expectError("was altered after it began", q)
	}
	expectWorking()
}

func testSplitAfterMove(fx fixture) {
	root := fx.connect("root", "app")
	root.exec("CREATE DATABASE tenant", "CREATE TABLE tenant.t (id INT PRIMARY KEY, n INT)",
		"INSERT INTO tenant.t VALUES (1, 0)")
	if fx.Flavor == servers.MariaDB { // one of the two rows is not on the tenant's shard
		root.exec("CREATE SEQUENCE tenant.ids", "CREATE TABLE ticket (id BIGINT PRIMARY KEY, n INT) SHARD BY (id)",
			"INSERT INTO ticket VALUES (1, NEXTVAL(tenant.ids))", "INSERT INTO ticket VALUES (4, NEXTVAL(tenant.ids))")
		root.expect("3", "SELECT NEXTVAL(tenant.ids)")
		root.expect("12", "SELECT SUM(n + NEXTVAL(tenant.ids)) FROM ticket")
	}
	c := fx.connect("root", "tenant")
	c.exec("SET read_splitting = 'read_your_writes'", "SET max_replica_lag = 3600")
	target := map[string]string{"-80": "80-", "80-": "-80"}[fx.await(c, true, "SELECT @@port FROM t").Shard]

	// The target's replica gets a watermark from after the write, but never the row.
	c.exec("UPDATE t SET n = 1")
	for _, id := range []string{"1", "4"} {
		fx.await(c, true, "SELECT @@port FROM app.item WHERE id = "+id)
	}
	resume := fx.stall()
	defer resume()
	fx.Pelorus("database", "move", "tenant", "--to-shard="+target, "--no-throttle", "--wait")
	for range 20 {
		c.expect("1", "SELECT n FROM t")
	}
	resume()
	fx.catchUp()
}

// testSwapWithoutGateway uses a database on one server, whose writes need no fence.
func testSwapWithoutGateway(fx fixture) {
	c := fx.connect("root", "app")
	c.exec("CREATE DATABASE solo", "USE solo", "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
		"CREATE TABLE u (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1, 1)", "BEGIN", "SELECT * FROM u")
	gateway := fx.gateway().Name
	pid := fx.Running()[gateway]
	func() {
		fx.Pause(gateway)
		defer func() { _ = syscall.Kill(pid, syscall.SIGCONT) }()
		fx.migrate("solo", "ALTER TABLE t MODIFY n BIGINT")
		// The gateway may yet receive the announcements, so the test asks the servers.
		for _, s := range fx.servers() {
			s.expect("0", "SELECT COUNT(*) FROM information_schema.innodb_trx JOIN information_schema.processlist "+
				"ON id = trx_mysql_thread_id WHERE db = 'solo' AND command = 'Sleep' AND time > 1")
		}
	}()
	c.expectError("PLR1204", "SELECT COUNT(*) FROM t")
}

// testRunningStatements migrates a table that statements with old snapshots will open later.
func testRunningStatements(fx fixture) {
	root := fx.connect("root", "app")
	root.exec("CREATE DATABASE late", "USE late", "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
		"INSERT INTO t VALUES (1, 1)", "CREATE TABLE seen (id INT PRIMARY KEY, n INT)")
	direct := fx.await(root, false, "SELECT @@port FROM t")
	lock := func(table string) conn {
		root.exec("CREATE TABLE " + table + " (id INT PRIMARY KEY)")
		c := fx.await(root, false, "SELECT @@port FROM t").conn
		c.exec("LOCK TABLES late." + table + " WRITE")
		return c
	}
	program := func(id, table string) string {
		return "BEGIN DECLARE x INT; START TRANSACTION; SELECT COUNT(*) INTO x FROM seen; " +
			"SELECT COUNT(*) INTO x FROM " + table + "; SELECT COUNT(*) INTO x FROM t; " +
			"INSERT INTO seen VALUES (" + id + ", x); COMMIT; END"
	}
	await := func(want string, read func() string) {
		fx.WaitFor(want, func() error {
			if got := read(); !strings.Contains(got, want) {
				return fmt.Errorf("got %s", got)
			}
			return nil
		})
	}
	ofEvent, ofCall, ofQuery := lock("a"), lock("b"), lock("c")
	root.exec("CREATE PROCEDURE p() "+program("1", "b"), "CREATE EVENT e ON SCHEDULE AT NOW() DO "+program("2", "a"))
	called := fx.connect("root", "late").background(fx.t.Context(), "CALL p()")
	reader := fx.connect("root", "late")
	reader.exec("BEGIN", "SELECT * FROM seen")
	read := reader.background(fx.t.Context(), "SELECT COUNT(*) FROM c UNION ALL SELECT n FROM t")
	countWaiting := func() string {
		return direct.value("SELECT COUNT(*) FROM information_schema.processlist " +
			"WHERE db = 'late' AND state = 'Waiting for table metadata lock'")
	}
	await("3", countWaiting)

	migrate := func(alter string) (id string) {
		out := fx.Pelorus("schema", "apply", "late", "--strategy", "online", "--no-throttle", "--sql", alter)
		return regexp.MustCompile(`app\.t-\w+`).FindString(out)
	}
	id := migrate("ALTER TABLE t MODIFY n BIGINT")
	show := func() string {
		out, _ := fx.Try("workflow", "show", id)
		return strings.Join(strings.Fields(out), " ")
	}
	await("an event is still running", show)
	ofEvent.exec("UNLOCK TABLES")
	await("a compound statement is still running", show)
	ofCall.exec("UNLOCK TABLES")
	<-called
	columnType := func() string {
		return direct.outcome("SELECT data_type FROM information_schema.columns " +
			"WHERE table_schema = 'late' AND table_name = 't' AND column_name = 'n'")
	}
	await("bigint", columnType)
	ofQuery.exec("UNLOCK TABLES")
	if got := <-read; !strings.Contains(got, "was altered after it began") {
		fx.t.Errorf("the waiting query has returned %s, want a rollback", got)
	}
	reader.expect("2", "SELECT SUM(n) FROM seen")

	// Only --force ends code that would wait forever.
	defer lock("d").exec("UNLOCK TABLES")
	root.exec("CREATE PROCEDURE q() "+program("3", "d"), "CREATE EVENT f ON SCHEDULE AT NOW() DO "+program("4", "d"))
	called = fx.connect("root", "late").background(fx.t.Context(), "CALL q()")
	await("2", countWaiting)
	id = migrate("ALTER TABLE t MODIFY n DECIMAL(20)")
	await("an event is still running", show)
	fx.Pelorus("workflow", "switch-traffic", id, "--force")
	if got := <-called; !strings.Contains(got, "1317") {
		fx.t.Errorf("the call has returned %s, want an interruption", got)
	}
	await("decimal", columnType)
	await("0", countWaiting)
}

// testRenamingCode migrates a table of a database whose event could give the copy another name.
func testRenamingCode(fx fixture) {
	const read = "SELECT SUM(n) FROM item"
	root := fx.connect("root", "app")
	for _, defined := range []string{"before", "directly", "after", "never"} {
		fx.t.Logf("the event is defined %s", defined)
		db := "origin_" + defined
		create := "CREATE EVENT " + db + ".e ON SCHEDULE AT '2037-01-01' DO RENAME TABLE t TO u"
		root.exec("CREATE DATABASE "+db, "USE "+db, "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
			"INSERT INTO t VALUES (1, 1)")
		switch defined {
		case "before": // an execution would go on after the drop
			root.exec(create, "DROP EVENT e")
		case "directly":
			fx.await(root, false, "SELECT @@port FROM t").exec(create)
		}
		fx.catchUp()
		onPrimary, onReplica := fx.connect("root", "app"), fx.connect("reader", "app@replica")
		onPrimary.exec("BEGIN", read)
		onReplica.exec("BEGIN", read)

		stop := fx.connect("root", "app").repeat("BEGIN", read, "DO SLEEP(0.05)", read, "COMMIT")
		fx.migrate(db, "ALTER TABLE t MODIFY n BIGINT")
		if err := stop(); err != nil {
			fx.t.Errorf("a short transaction has failed: %v", err)
		}
		if defined == "after" {
			root.exec(create)
		}
		fx.catchUp()
		if defined == "never" {
			onPrimary.exec(read, "COMMIT")
			onReplica.exec(read, "COMMIT")
			continue
		}
		onReplica.expectError("was altered after it began", read)
		root.exec("DROP DATABASE " + db)
		onPrimary.expectError("was altered after it began", read)
	}
}

// testRestoredCode restores an event that could rename the copy of an earlier migration.
func testRestoredCode(fx fixture) {
	const read = "SELECT SUM(n) FROM item"
	root, old := fx.connect("root", "app"), fx.connect("root", "app")
	root.exec("CREATE DATABASE returning_code", "CREATE TABLE returning_code.t (id INT PRIMARY KEY)",
		"INSERT INTO returning_code.t VALUES (1)",
		"CREATE EVENT returning_code.e ON SCHEDULE AT '2037-01-01' DO RENAME TABLE t TO u",
		"DROP DATABASE returning_code")
	old.exec("BEGIN", read)
	for line := range strings.Lines(fx.Pelorus("undo", "trash", "list", "returning_code")) {
		if strings.Contains(line, "returning_code") {
			fx.Pelorus("undo", "trash", "restore", strings.Fields(line)[0])
			break
		}
	}
	old.expectError("was altered after it began", read)
}

// testIndirectEvents checks which code makes the events of other databases count for a fence.
func testIndirectEvents(fx fixture) {
	s := fx.await(fx.connect("root", "app"), false, point)
	s.exec("CREATE DATABASE jobs", "CREATE DATABASE third", "CREATE TABLE third.t (id INT PRIMARY KEY)",
		"CREATE EVENT jobs.e ON SCHEDULE AT '2037-01-01' DO DELETE FROM third.t")
	defer s.exec("DROP DATABASE jobs", "DROP DATABASE third")
	eachRow := func(_ context.Context, query string, row func([]string)) error {
		if s.value("SELECT EXISTS ("+query+")") == "1" {
			row(nil)
		}
		return nil
	}
	for _, code := range []struct{ kind, definition, want string }{
		{"PROCEDURE", "() DELETE FROM myapp.item", "0"},
		{"PROCEDURE", "() DELETE FROM app.item", "1"},
		{"PROCEDURE", "() BEGIN PREPARE s FROM @q; EXECUTE s; END", "1"},
		{"VIEW", "AS SELECT n FROM app.item", "1"},
		{"TRIGGER", "AFTER DELETE ON third.t FOR EACH ROW DELETE FROM `app`.item", "1"},
	} {
		s.exec("CREATE " + code.kind + " third.x " + code.definition)
		events, err := gatewayfence.FindEvents(fx.t.Context(), eachRow, "app")
		if err != nil {
			fx.t.Fatal(err)
		}
		s.expect(code.want, "SELECT EXISTS ("+events.Enabled+")")
		s.exec(events.Running, "DROP "+code.kind+" third.x")
	}
}

// repeat runs statements in a loop. stop ends it, and returns the first error.
func (c conn) repeat(statements ...string) (stop func() error) {
	var isStopped atomic.Bool
	done := make(chan error, 1)
	go func() {
		var err error
		for err == nil && !isStopped.Load() {
			for _, q := range statements {
				_, failure := c.ExecContext(c.t.Context(), q)
				err = cmp.Or(err, failure)
			}
		}
		done <- err
	}()
	return func() error {
		isStopped.Store(true)
		return <-done
	}
}

// testCodeOfOtherDatabases reads a migrated table through code that is not in its database.
func testCodeOfOtherDatabases(fx fixture) {
	root := fx.connect("root", "app")
	root.exec("CREATE DATABASE far", "USE far", "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
		"INSERT INTO t VALUES (1, 7)", "CREATE TABLE still (id INT PRIMARY KEY)",
		"CREATE FUNCTION total() RETURNS INT READS SQL DATA RETURN (SELECT SUM(n) FROM t)",
		"CREATE DATABASE near", "USE near", "CREATE TABLE own (id INT PRIMARY KEY)")
	fx.Pelorus("database", "move", "near", "--beside", "far", "--wait")
	root.exec("CREATE VIEW v AS SELECT SUM(n) AS n FROM far.t", "CREATE VIEW unaffected AS SELECT id FROM far.still",
		"CREATE FUNCTION direct() RETURNS INT READS SQL DATA RETURN (SELECT SUM(n) FROM far.t)",
		"CREATE FUNCTION nested_call() RETURNS INT READS SQL DATA RETURN far.total()")
	old := map[string]conn{}
	for _, query := range []string{"SELECT n FROM v", "SELECT direct()", "SELECT nested_call()"} {
		old[query] = fx.connect("root", "near")
		old[query].exec("BEGIN", "SELECT COUNT(*) FROM own")
	}
	root.exec("BEGIN", "SELECT COUNT(*) FROM own")
	fx.migrate("far", "ALTER TABLE t MODIFY n BIGINT")
	for query, c := range old {
		c.expectError("was altered after it began", query)
	}
	root.exec("SELECT COUNT(*) FROM unaffected", "COMMIT")

	fx.Pelorus("user", "set", "neighbor", "--no-password", "--no-grants")
	root.exec("GRANT ALL ON near.* TO neighbor")
	for _, database := range []string{"far", "absent"} {
		fx.connect("neighbor", "near").expectError("1044", "CREATE PROCEDURE probe() DO "+database+".total()")
		fx.connect("neighbor", "near").expectError("1044", "CREATE PROCEDURE probe() SELECT 1 FROM own, "+database+".t")
	}
}
