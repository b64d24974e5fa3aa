package gateway

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// TestUnfencedDefinitions changes a table of a database that one server has, and whose DDL
// therefore raises no fence, after the gateway has planned a write.
func TestUnfencedDefinitions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspaces := []keyspaceLayout{
			{"app", `{"sharded": true}`, []string{"-80", "80-"}},
			{"plain", `{}`, []string{"-"}},
			{"single", `{"sharded": true}`, []string{"-"}},
		}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: keyspaces}, func(*Config) {})
		expectAll(t, b.dial(t, "app"), "CREATE TABLE price (id INT PRIMARY KEY, v DECIMAL(5, 2)) SHARD BY (id)",
			"INSERT INTO price VALUES (1, 1.25), (4, 2.25)")
		t.Run("DDL during the write", b.writeMeetsUnfencedDDL)
		t.Run("no announcement", b.writeFollowsUnannouncedDDL)
		t.Run("cost", b.definitionIsCheckedOnce)
	})
}

// writeMeetsUnfencedDDL alters the target while the query of an INSERT waits for a row lock.
func (b *fixture) writeMeetsUnfencedDDL(t *testing.T) {
	admin, locker, writer := b.dial(t, "plain"), b.dial(t, "app"), b.dial(t, "plain")
	server := b.direct(t, 1, "")
	const waiting = "SELECT 1 FROM information_schema.PROCESSLIST " +
		"WHERE INFO LIKE '%price%SHARE%' AND ID <> CONNECTION_ID()"
	const widen, sum = "MODIFY v DECIMAL(5, 2)", "SELECT SUM(v) FROM total => "
	for _, test := range []struct{ clause, write, check string }{
		{widen, "INSERT INTO total SELECT id, v FROM app.price", sum + "3.50"},
		{"MODIFY v INT FIRST", "INSERT INTO total SELECT id, id + 10 FROM app.price", sum + "5"},
		// A second attempt would assign the variable again.
		{widen, "1412 INSERT INTO total SELECT @n := @n + 1, v FROM app.price", "SELECT COUNT(*) FROM total => 0"},
	} {
		for _, begin := range []string{"DO 0", "BEGIN"} {
			expectAll(t, admin, "DROP TABLE IF EXISTS total", "CREATE TABLE total (id INT, v INT DEFAULT 0)")
			expectAll(t, locker, "BEGIN", "SELECT * FROM price WHERE id = 4 FOR UPDATE")
			done := make(chan struct{})
			go func() {
				defer close(done)
				expectAll(t, writer, "SET @n = 0", begin, test.write, "COMMIT")
			}()
			awaitCatalog(t, "the query to wait", func() bool { return rows(t, server, waiting) != "" })
			expectAll(t, admin, "ALTER TABLE total "+test.clause)
			expectAll(t, locker, "COMMIT")
			<-done
			expectAll(t, admin, test.check)
		}
	}
}

// writeFollowsUnannouncedDDL runs DDL on the server. For the gateway, that is the same as a missed
// announcement of another one.
func (b *fixture) writeFollowsUnannouncedDDL(t *testing.T) {
	c, server := b.dial(t, "plain"), b.direct(t, 0, "plain")
	expectAll(t, c, "CREATE TABLE flat (v INT) ENGINE = MyISAM")
	run(t, server, "ALTER TABLE flat MODIFY v DECIMAL(5, 2)")
	expectAll(t, c, "INSERT INTO flat SELECT v FROM app.price", "SELECT SUM(v) FROM flat => 3.50")

	// A DELETE starts again in the same way.
	expectAll(t, c, "CREATE TABLE line (id INT PRIMARY KEY, price INT NOT NULL)")
	run(t, server, "ALTER TABLE line DROP PRIMARY KEY, ADD PRIMARY KEY (id, price)")
	run(t, server, "INSERT INTO line VALUES (1, 4), (1, 5)")
	expectAll(t, c, "DELETE line FROM line JOIN app.price p ON p.id = line.price WHERE line.price = 4",
		"SELECT SUM(price) FROM line => 5")

	// Without a trigger, the gateway would update the rows in one batch, in the order of their key.
	expectAll(t, c, "CREATE TABLE task (id INT PRIMARY KEY, v INT)", "INSERT INTO task VALUES (1, 0), (4, 0)",
		"CREATE TABLE done (n INT AUTO_INCREMENT PRIMARY KEY, id INT)")
	const update = "UPDATE task SET v = v + 1 WHERE id IN (SELECT id FROM app.price) ORDER BY id DESC LIMIT 2"
	expectAll(t, c, update)
	run(t, server, "CREATE TRIGGER note AFTER UPDATE ON task FOR EACH ROW INSERT INTO done (id) VALUES (NEW.id)")
	expectAll(t, c, update, "SELECT id FROM done ORDER BY n LIMIT 1 => 4")

	expectAll(t, c, "USE single", "CREATE TABLE pair (id INT AUTO_INCREMENT PRIMARY KEY, a INT, b INT) SHARD BY (id)")
	run(t, b.direct(t, 0, "single"), "ALTER TABLE pair MODIFY a INT AFTER b")
	expectAll(t, c, "INSERT INTO pair VALUES (NULL, 1, 2)", "SELECT SUM(a) FROM pair => 2",
		"LOCK TABLES pair WRITE", "ALTER TABLE pair DISABLE KEYS", "INSERT INTO pair VALUES (NULL, 1, 2)",
		"UNLOCK TABLES", "SELECT SUM(a) FROM pair => 4")
}

func (b *fixture) definitionIsCheckedOnce(t *testing.T) {
	c := b.dial(t, "plain")
	expectAll(t, c, "CREATE TABLE report (id INT AUTO_INCREMENT PRIMARY KEY, v INT)")
	insert := func() { expectAll(t, c, "INSERT INTO report (v) SELECT id FROM app.price") }
	insert()
	work := tally.New(t, tally.Of(b.servers...)...).Count(t, insert)
	checks := 0
	for _, s := range work.Statements(tally.Foreground, tally.Background) {
		if strings.HasPrefix(s.SQL, "SHOW CREATE TABLE") {
			checks++
		}
	}
	if checks != 1 {
		t.Errorf("got %d checks of the definition, want one:\n%v", checks, work)
	}
}
