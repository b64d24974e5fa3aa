package replicas

import (
	"cmp"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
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
			run("swap", testLaggingSwap)
			run("database move", testSplitAfterMove)
			run("paused gateway", testSwapWithoutGateway)
			run("renaming code", testRenamingCode)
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

// testRenamingCode migrates a table of a database whose event could move the copy into another.
func testRenamingCode(fx fixture) {
	const read = "SELECT SUM(n) FROM item"
	root := fx.connect("root", "app")
	for _, defined := range []string{"before", "directly", "after", "never"} {
		fx.t.Logf("the event is defined %s", defined)
		db := "origin_" + defined
		create := "CREATE EVENT " + db + ".e ON SCHEDULE AT '2037-01-01' DO BEGIN PREPARE s FROM @q; EXECUTE s; END"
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
