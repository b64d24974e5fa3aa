package binlog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestStatements runs DDL in all the ways that a gateway has, while clients write the tables.
func TestStatements(t *testing.T) {
	eachFlavorWithLog(t, func(*testing.T) options { return options{} }, func(l ddlLog) {
		l.step("journal", ddlLog.journaled)
		l.step("foreign keys", ddlLog.foreignKeys)
		l.step("takeover", ddlLog.takeover)
		l.step("stored code", ddlLog.storedCode)
		l.step("databases", ddlLog.databases)
		l.step("backlog", ddlLog.backlog)
	})
}

// TestStatementsOfWorkflows covers the DDL that control nodes and agents run.
func TestStatementsOfWorkflows(t *testing.T) {
	withBackups := func(t *testing.T) options {

		return options{Options: cluster.Options{Args: []string{
			"--backup-url", "file://" + servers.TempDir(t),
		}}}
	}
	eachFlavorWithLog(t, withBackups, func(l ddlLog) {
		l.step("migrations", ddlLog.migrations)
		l.step("placement", ddlLog.placement)
		l.step("moves", ddlLog.moves)
		l.step("restore of a table", ddlLog.restoreTable)
		l.step("reshard", ddlLog.reshard)
		l.step("trash", ddlLog.trash)
	})
}

func (l ddlLog) journaled() {
	l.same("CREATE TABLE note (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0) COMMENT 'unsharded'")
	l.shows("CREATE TABLE item (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0) SHARD BY (id);",
		"CREATE TABLE item (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0)")
	l.shows("CREATE TABLE color (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0) /*!999999 SHARD BY REFERENCE */",
		"CREATE TABLE color (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0)")
	load := l.startWrites("note", "item", "color")
	for _, table := range []string{"note", "item", "color"} {
		for _, clause := range []string{
			"ADD a INT DEFAULT 7 FIRST", "ADD INDEX by_n (n)", "MODIFY n BIGINT NOT NULL DEFAULT 0 -- wider",
			"ADD at DATETIME(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6) AFTER a", "DROP a",
		} {
			l.same("ALTER TABLE " + table + " " + clause)
			load.await(l)
		}
	}
	l.exec("SET ddl_strategy = 'direct'", "ALTER TABLE item ADD b CHAR(3) DEFAULT 'b' FIRST",
		"SET ddl_strategy = 'atomic'")
	l.expect("ALTER TABLE item ADD b CHAR(3) DEFAULT 'b' FIRST")
	l.Pelorus("schema", "apply", keyspace, "--sql", "ALTER TABLE item DROP b")
	l.expect("ALTER TABLE item DROP b")
	for range 2 {
		l.same("TRUNCATE item", "TRUNCATE TABLE note")
		load.await(l)
	}
	load.stop()

	l.shows("CREATE GLOBAL INDEX by_at ON item (at)", "CREATE INDEX by_at ON item (at) COMMENT 'pelorus:global'")
	l.same("ALTER TABLE item DISABLE KEYS", "ALTER TABLE item ENABLE KEYS", "CREATE TABLE twin LIKE item",
		"RENAME TABLE item TO old, twin TO item")
	l.shows("CREATE TABLE copy (PRIMARY KEY (id)) SHARD BY (id) AS SELECT id, n FROM old", "CREATE TABLE `copy` (...")
	l.shows("DROP TABLE old, note", "DROP TABLE ...`old`,`note` ...")
	l.exec("ANALYZE TABLE copy", "OPTIMIZE TABLE copy", "CREATE TEMPORARY TABLE scratch (id INT)", "DROP TABLE scratch",
		"CREATE USER visitor", "DROP USER visitor")
}

func (l ddlLog) foreignKeys() {
	l.shows("CREATE TABLE member (id INT PRIMARY KEY) SHARD BY (id)", "CREATE TABLE member (id INT PRIMARY KEY)")
	const doc = "CREATE TABLE doc (id INT PRIMARY KEY, member_id INT, editor INT, " +
		"FOREIGN KEY (member_id) REFERENCES member (id))"
	l.shows(doc+" SHARD BY (id)", doc)
	l.fill("member", 8, "#")
	l.fill("doc", 8, "#, 9 - #, #")
	l.same("ALTER TABLE doc ADD CONSTRAINT edited FOREIGN KEY (editor) REFERENCES member (id)",
		"ALTER TABLE doc DROP FOREIGN KEY edited")
	// The next key takes over the index of the first, on the shards as on the replica.
	l.same("ALTER TABLE doc ADD CONSTRAINT revised FOREIGN KEY (editor) REFERENCES member (id)",
		"ALTER TABLE doc DROP FOREIGN KEY revised, DROP INDEX revised")
	// The servers log their own text for this, which lacks the key.
	l.shows("CREATE TABLE draft (id INT PRIMARY KEY, member_id INT, CONSTRAINT drafted FOREIGN KEY (member_id) "+
		"REFERENCES member (id)) SHARD BY (id) AS SELECT id, member_id FROM doc",
		"CREATE TABLE `draft` (...", "ALTER TABLE `draft` ADD CONSTRAINT `drafted` FOREIGN KEY ...")
}

// takeover has a control node remove a table whose gateway has died while it filled it.
func (l ddlLog) takeover() {
	failed := make(chan error, 1)
	go func() {
		_, err := l.db.ExecContext(l.t.Context(),
			"CREATE TABLE half (PRIMARY KEY (id)) SHARD BY (id) AS SELECT id FROM member WHERE SLEEP(600) = 0")
		failed <- err
	}()
	hasTable := func(want int) func() error {
		return func() error {
			var n int
			err := l.replica.DB.QueryRowContext(l.t.Context(),
				"SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_NAME = 'half'").Scan(&n)
			if err == nil && n != want {
				err = fmt.Errorf("the replica has %d such tables", n)
			}
			return err
		}
	}
	l.WaitFor("the new table", hasTable(1))
	l.Kill("gateway-1")
	if <-failed == nil {
		l.t.Fatal("the statement has outlived its gateway")
	}
	l.Pelorus("local", "restart", "--dir", l.Dir, "gateway-1")
	l.WaitFor("the removal of the table", hasTable(0))
	l.expect("CREATE TABLE `half` (...", "DROP TABLE ...`half` ...")
}

func (l ddlLog) storedCode() {
	l.shows("CREATE TABLE task (id INT PRIMARY KEY, n INT) SHARD BY (id)",
		"CREATE TABLE task (id INT PRIMARY KEY, n INT)")
	const byRoot = "CREATE ...DEFINER=`root`@`%` "
	l.shows("CREATE VIEW tasks AS SELECT id FROM task", byRoot+"...VIEW `tasks` AS ...")
	l.shows("CREATE TRIGGER count_task BEFORE INSERT ON task FOR EACH ROW SET NEW.n = NEW.id + 1",
		byRoot+"TRIGGER count_task ...")
	l.fill("task", 8, "#, 0")
	// The journal of the replica must not show these statements.
	unlogged, err := l.replica.DB.Conn(l.t.Context())
	l.must(err)
	defer unlogged.Close()
	for _, statement := range []string{
		"SET sql_log_bin = 0", "CREATE USER 'owner:shop' ACCOUNT LOCK", "GRANT ALL ON shop.* TO 'owner:shop'",
		"SET sql_log_bin = 1",
	} {
		_, err := unlogged.ExecContext(l.t.Context(), statement)
		l.must(err)
	}
	l.Pelorus("schema", "apply", keyspace, "--sql", "CREATE VIEW numbers AS SELECT n FROM task")
	l.expect("CREATE ...DEFINER=`owner:shop`@`%` ...VIEW `numbers` AS ...")
	l.check(keyspace)
	l.must(l.replica.CompareQuery(l.t.Context(), l.db, "SELECT * FROM shop.numbers"))

	l.shows("CREATE PROCEDURE rebuild() BEGIN DROP TABLE IF EXISTS tmp; CREATE TABLE tmp (id INT PRIMARY KEY); "+
		"INSERT INTO tmp VALUES (1); END", byRoot+"PROCEDURE `rebuild`...")
	for range 2 {
		l.shows("CALL rebuild()", "DROP TABLE IF EXISTS ...`tmp` ...", "CREATE TABLE tmp (id INT PRIMARY KEY)")
	}
	l.shows("CREATE EVENT sweep ON SCHEDULE EVERY 1 DAY DISABLE DO DELETE FROM tmp", byRoot+"EVENT sweep ...")
	l.same("DROP EVENT sweep", "DROP PROCEDURE rebuild", "DROP TRIGGER count_task", "DROP VIEW tasks")
	// The other shard lacks this table.
	l.shows("DROP TABLE tmp", "DROP TABLE ...`tmp` ...")
}

func (l ddlLog) databases() {
	l.shows("CREATE DATABASE auto CHARSET latin1 KEYSPACE shop SHARDING = AUTO",
		"CREATE DATABASE `auto` CHARSET 'latin1'")
	l.same("CREATE TABLE auto.t (id INT PRIMARY KEY, name CHAR(5))")
	l.fill("auto.t", 8, "#, 'x'")
	l.exec("ALTER DATABASE auto SHARDING = MANUAL")
	l.same("ALTER DATABASE auto CHARSET utf8mb4")
	l.check("auto")
	l.shows("DROP DATABASE auto", "DROP DATABASE IF EXISTS `auto`")

	l.shows("DROP DATABASE shop", "DROP DATABASE IF EXISTS `shop`")
	_, err := l.DB("").ExecContext(l.t.Context(), "CREATE DATABASE shop")
	l.must(err)
	l.expect("CREATE DATABASE `shop`")
	l.exec("USE shop") // as on one server, the session has lost its default database
}

// backlog lets the merge find all statements at once, when the topology no longer describes them.
func (l ddlLog) backlog() {
	l.Kill("control-1")
	for i := range 3 {
		// The second database takes the first one's place, so the next home is on the other shard.
		l.shows("CREATE DATABASE tenant", "CREATE DATABASE `tenant`")
		l.same("CREATE TABLE tenant.t (id INT PRIMARY KEY)")
		l.fill("tenant.t", 3, "#")
		l.shows("DROP DATABASE tenant", "DROP DATABASE IF EXISTS `tenant`")
		l.shows(fmt.Sprint("CREATE DATABASE filler", i), fmt.Sprintf("CREATE DATABASE `filler%d`", i))
	}
	for range 2 {
		l.shows("CREATE TABLE late (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0) SHARD BY (id)",
			"CREATE TABLE late (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0)")
		load := l.startWrites("late")
		for _, statement := range []string{"ALTER TABLE late ADD a INT FIRST", "TRUNCATE late",
			"ALTER TABLE late DROP a"} {
			load.await(l)
			l.same(statement)
		}
		load.stop()
		l.shows("DROP TABLE late", "DROP TABLE ...`late` ...")
	}
	l.Pelorus("local", "restart", "--dir", l.Dir, "control-1")
}

func (l ddlLog) migrations() {
	const columns = "(id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0, name VARCHAR(9), " +
		"CONSTRAINT positive CHECK (n >= 0))"
	l.shows("CREATE TABLE item "+columns+" SHARD BY (id)", "CREATE TABLE item "+columns)
	const part = "CREATE TABLE part (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES item (id))"
	l.shows(part+" SHARD BY (id)", part)
	l.shows("CREATE TRIGGER name_item BEFORE INSERT ON item FOR EACH ROW SET NEW.name = 'x'",
		"CREATE ...TRIGGER name_item ...")
	load := l.startWrites("item")
	migrate := func(strategy, statement string) (id string) {
		l.Pelorus("schema", "apply", keyspace, "--strategy", strategy, "--wait", "--sql", statement)
		load.await(l)
		var list struct{ Migrations []struct{ ID string } }
		l.must(json.Unmarshal([]byte(l.Pelorus("workflow", "list", "--kind", "migration", "--all", "--json")), &list))
		return list.Migrations[0].ID
	}
	id := migrate("online",
		"ALTER TABLE item ADD a INT DEFAULT 3 FIRST, MODIFY n BIGINT NOT NULL DEFAULT 0, LOCK = NONE")
	l.expect("ALTER TABLE `item` ADD a INT DEFAULT 3 FIRST, MODIFY n BIGINT NOT NULL DEFAULT 0")
	l.Pelorus("workflow", "reverse-traffic", id, "--wait")
	l.expect("ALTER TABLE `item` DROP COLUMN `a`, MODIFY ...")
	l.Pelorus("workflow", "complete", id, "--wait")
	for _, m := range [][2]string{{"auto", "ALTER TABLE item ADD b INT DEFAULT 4"}, {"online",
		"CREATE INDEX by_b ON item (b)"}} {
		l.Pelorus("workflow", "complete", migrate(m[0], m[1]), "--wait")
		l.expect(m[1])
	}
	load.stop()
	l.same("ALTER TABLE item DROP CONSTRAINT positive")

	// This table is so large that a plain statement becomes a migration. No server has its key.
	const review = "CREATE TABLE review (id INT PRIMARY KEY, item INT, " +
		"CONSTRAINT of_item FOREIGN KEY (item) REFERENCES item (id))"
	l.shows(review+" SHARD BY (id)", review)
	l.fill("review", 44_000, "#, NULL")
	l.same("ALTER TABLE review DROP FOREIGN KEY of_item, ADD stars INT DEFAULT 5 FIRST")
	if list := l.Pelorus("workflow", "list", "--kind", "migration", "--all"); !strings.Contains(list, "review") {
		l.t.Errorf("the statement was no migration:\n%s", list)
	}
	l.check(keyspace)
	l.shows("DROP TABLE review", "DROP TABLE ...`review` ...")

	_, err := l.Try("schema", "apply", keyspace, "--strategy", "online", "--wait", "--sql",
		"ALTER TABLE item ADD at DATETIME DEFAULT (NOW() + INTERVAL n DAY)")
	if err == nil {
		l.t.Error("a migration has filled a column with times that a replica does not get")
	}
}

func (l ddlLog) placement() {
	l.shows("CREATE DATABASE app", "CREATE DATABASE `app`")
	l.same("CREATE TABLE app.post (id INT PRIMARY KEY, n INT NOT NULL DEFAULT 0)",
		"CREATE TABLE app.tag (id INT PRIMARY KEY)")
	l.shows("CREATE VIEW app.posts AS SELECT id FROM app.post", "CREATE ...VIEW ...`posts` AS ...")
	load := l.startWrites("app.post")
	load.await(l)
	l.exec("ALTER TABLE app.post SHARD BY (id)", "ALTER TABLE app.tag SHARD BY (id)")
	l.fill("app.tag", 8, "#")
	load.await(l)
	load.stop()
	l.check("app")
}

func (l ddlLog) moves() {
	l.shows("CREATE DATABASE tenant", "CREATE DATABASE `tenant`")
	l.same("CREATE TABLE tenant.item (id INT AUTO_INCREMENT PRIMARY KEY, n INT NOT NULL DEFAULT 0, KEY (n))")
	l.shows("CREATE TRIGGER tenant.count_item BEFORE INSERT ON tenant.item FOR EACH ROW SET NEW.n = 1",
		"CREATE ...TRIGGER ...count_item ...")
	l.shows("CREATE EVENT tenant.sweep ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM tenant.item",
		"CREATE ...EVENT tenant.sweep ...")
	l.moveTenant()
	l.check("tenant")

	// This really creates a table in one database, and drops it in another.
	l.same("CREATE TABLE tenant.bill (id INT PRIMARY KEY)")
	l.fill("tenant.bill", 8, "#")
	l.Pelorus("database", "move-tables", "shop.bills", "--source", "tenant", "--tables", "bill", "--wait")
	l.Pelorus("workflow", "switch-traffic", "shop.bills", "--wait")
	l.Pelorus("workflow", "complete", "shop.bills", "--wait")
	l.expect("CREATE TABLE ...`bill` (...", "DROP TABLE IF EXISTS ...`bill` ...")

	l.Pelorus("database", "materialize", "shop.totals", "--source", "tenant", "--into", "totals", "--wait",
		"--query", "SELECT n, COUNT(*) AS items FROM item GROUP BY n")
	l.expect("DROP TABLE IF EXISTS ...`totals` ...", "CREATE TABLE ...`totals` (...")
	// The gateway also lists the view's staging table, which is not in the log.
	l.WaitFor("the totals", func() error {
		return l.replica.CompareQuery(l.t.Context(), l.db, "SELECT * FROM shop.totals")
	})
	l.Pelorus("workflow", "cancel", "shop.totals", "--wait")
	l.expect("DROP TABLE IF EXISTS ...`totals` ...")
	l.check("tenant")
}

func (l ddlLog) restoreTable() {
	l.shows("CREATE TABLE color (id INT PRIMARY KEY) SHARD BY REFERENCE", "CREATE TABLE color (id INT PRIMARY KEY)")
	l.fill("color", 8, "#")
	l.Pelorus("backup", "create", keyspace, "--wait")
	l.Pelorus("backup", "restore", keyspace, "--table", "color", "--into-table", "color_old", "--wait")
	l.expect("CREATE TABLE `_plr_restore_...", "RENAME TABLE `_plr_restore_...", "RENAME TABLE ... TO `color_old`")
}

func (l ddlLog) reshard() {
	l.shows("CREATE EVENT cleanup ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM item WHERE n < 0",
		"CREATE ...EVENT cleanup ...")
	load := l.startWrites("item")
	l.Pelorus("local", "add-shards", "--dir", l.Dir, "--replicas", "0", keyspace, "80-c0,c0-")
	l.Pelorus("reshard", "create", "--wait", "--source-shards=80-", "--target-shards=80-c0,c0-", "shop.split")
	// Streams repeat each of these on the shards that do not serve.
	for i, command := range []string{"switch-traffic", "complete"} {
		l.same(fmt.Sprintf("ALTER TABLE item ADD c%d INT DEFAULT 1 FIRST", i))
		load.await(l)
		l.Pelorus("reshard", command, "--wait", "shop.split")
	}
	load.stop()
}

func (l ddlLog) trash() {
	restore := func(name string, flags ...string) {
		l.t.Helper()
		id := regexp.MustCompile(`(drop-\w+) .*` + name).FindStringSubmatch(l.Pelorus("undo", "trash", "list"))[1]
		l.Pelorus(append([]string{"undo", "trash", "restore", id}, flags...)...)
	}
	const owners = "CREATE TABLE owners (id INT PRIMARY KEY)"
	const lost = "CREATE TABLE lost (id INT PRIMARY KEY AUTO_INCREMENT, owner INT, twice INT AS (owner * 2), " +
		"CONSTRAINT its_owner FOREIGN KEY (owner) REFERENCES owners (id))"
	l.shows(owners+" SHARD BY REFERENCE", owners)
	l.shows(lost+" SHARD BY (id)", lost)
	l.shows("CREATE TRIGGER touch BEFORE UPDATE ON lost FOR EACH ROW SET NEW.owner = NEW.owner",
		"CREATE ...TRIGGER touch ...")
	l.fill("owners", 8, "#")
	l.fill("lost (id, owner)", 900, "#, 1")
	l.shows("DROP TABLE lost", "DROP TABLE ...`lost` ...")
	restore("lost")
	l.expect("DROP TABLE ...`lost` ...", "CREATE TABLE `lost` ...", "CREATE ...TRIGGER ...touch...")
	l.exec("UPDATE lost SET owner = 2 WHERE id < 9")
	l.check(keyspace)

	l.same("TRUNCATE lost")
	restore("lost")
	l.expect("TRUNCATE `lost`")
	l.check(keyspace)

	l.shows("DROP TABLE lost", "DROP TABLE ...`lost` ...")
	l.shows("DROP TABLE owners", "DROP TABLE ...`owners` ...")
	restore("owners", "--into", "former")
	l.expect("DROP TABLE ...`former` ...", "CREATE TABLE `former` ...")
	l.check(keyspace)

	l.shows("CREATE DATABASE gone", "CREATE DATABASE ...gone...")
	l.same("CREATE TABLE gone.keyless (n INT)")
	l.shows("CREATE VIEW gone.seen AS SELECT n FROM gone.keyless", "CREATE ...VIEW ...seen...")
	l.exec("INSERT INTO gone.keyless VALUES (1), (1)")
	l.shows("DROP DATABASE gone", "DROP DATABASE ...gone...")
	restore("gone")
	l.expect("CREATE DATABASE ...gone...", "DROP TABLE ...`keyless` ...", "CREATE TABLE `keyless` ...",
		"CREATE ...VIEW ...seen...")
	l.check("gone")
}

// ddlLog is a fixture that knows which statements its replica must run.
type ddlLog struct {
	fixture
	journal *follower.Journal
	// wanted has the statements since the last check. "..." stands for any text.
	wanted *[]string
}

func eachFlavorWithLog(t *testing.T, optionsFor func(*testing.T) options, test func(ddlLog)) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o := optionsFor(t)
			o.Flavor = flavor
			fx := start(t, o).withReplica()
			test(ddlLog{fixture: fx, journal: fx.replica.OpenJournal(), wanted: new([]string)})
		})
	}
}

// step runs a subtest, and then checks the first database.
func (l ddlLog) step(name string, test func(ddlLog)) {
	l.run(name, func(fx fixture) {
		l.fixture = fx
		*l.wanted = nil
		test(l)
		l.check(keyspace)
	})
}

func (l ddlLog) expect(statements ...string) { *l.wanted = append(*l.wanted, statements...) }

// shows runs a statement, and says what the log must have for it.
func (l ddlLog) shows(statement string, logged ...string) {
	l.t.Helper()
	l.exec(statement)
	l.expect(logged...)
}

// same runs statements that the log must have as they are.
func (l ddlLog) same(statements ...string) {
	l.t.Helper()
	l.exec(statements...)
	l.expect(statements...)
}

// check compares the statements that the replica has run, and the rows and definitions of a
// database.
func (l ddlLog) check(database string) {
	l.t.Helper()
	// A row on each shard shows that the replica has all that precedes it.
	l.exec("CREATE TABLE shop.barrier (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO shop.barrier VALUES (1), (4)")
	bank.WaitResolved(l.Cluster)
	l.awaitReplica(database)
	l.exec("DROP TABLE shop.barrier")
	l.awaitReplica()
	l.expect("CREATE TABLE shop.barrier (id INT PRIMARY KEY)", "DROP TABLE ...`barrier` ...")

	commits, err := l.journal.Read(l.t.Context())
	l.must(err)
	var got []string
	for _, commit := range commits {
		for _, statement := range commit.Statements {
			got = append(got, strings.Join(strings.Fields(statement), " "))
		}
	}
	// Statements in different databases may be on different shards, which have no order.
	rest := slices.Clone(got)
	for _, wanted := range *l.wanted {
		pattern := regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(wanted), `\.\.\.`, ".*") + "$")
		if at := slices.IndexFunc(rest, pattern.MatchString); at >= 0 {
			rest = slices.Delete(rest, at, at+1)
		} else {
			l.t.Errorf("the replica has not run %s", wanted)
		}
	}
	for _, statement := range rest {
		l.t.Errorf("the replica has also run %s", statement)
	}
	*l.wanted = nil
	l.compareDefinitions(database)
}

func (l ddlLog) compareDefinitions(database string) {
	l.t.Helper()
	ctx := l.t.Context()
	for _, objects := range []string{
		"TRIGGER_NAME FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA",
		"ROUTINE_NAME FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA",
		"EVENT_NAME FROM information_schema.EVENTS WHERE EVENT_SCHEMA",
		"DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME",
	} {
		l.must(l.replica.CompareQuery(ctx, l.db, "SELECT "+objects+" = '"+database+"'"))
	}
	tables, err := l.db.QueryContext(ctx, "SHOW FULL TABLES FROM "+database)
	l.must(err)
	defer tables.Close()
	placement := regexp.MustCompile(`\s*/\*!999999 .*\*/`)
	for tables.Next() {
		var name, kind string
		l.must(tables.Scan(&name, &kind))
		if kind == "VIEW" {
			continue
		}
		var onGateway, onReplica string
		show := "SHOW CREATE TABLE " + database + "." + name
		l.must(l.db.QueryRowContext(ctx, show).Scan(&name, &onGateway))
		l.must(l.replica.DB.QueryRowContext(ctx, show).Scan(&name, &onReplica))
		want, wantErr := ddl.ParseDefinition(placement.ReplaceAllString(onGateway, ""))
		got, gotErr := ddl.ParseDefinition(onReplica)
		l.must(errors.Join(wantErr, gotErr))
		if got.WithoutCounter() != want.WithoutCounter() {
			l.t.Errorf("the replica has\n%s\nand the gateway\n%s", onReplica, onGateway)
		}
	}
	l.must(tables.Err())
}

// writes is a client for each of some tables with the columns id and n.
type writes struct {
	commits []atomic.Int64
	stop    func()
}

func (l ddlLog) startWrites(tables ...string) *writes {
	ctx, cancel := context.WithCancel(l.t.Context())
	var running sync.WaitGroup
	w := &writes{commits: make([]atomic.Int64, len(tables)), stop: func() {
		cancel()
		running.Wait()
	}}
	l.t.Cleanup(w.stop)
	for i, table := range tables {
		running.Go(func() {
			// Each statement writes a new row, and an old one that may be on another shard.
			for n := 100; retry.Sleep(ctx, 5*time.Millisecond) == nil; n++ {
				_, err := l.db.ExecContext(l.t.Context(), fmt.Sprintf(
					"INSERT INTO %s (id) VALUES (%d), (%d) ON DUPLICATE KEY UPDATE n = n + 1", table, n, 1+n%8))
				if err == nil { // a statement can meet a cutover
					w.commits[i].Add(1)
				}
			}
		})
	}
	return w
}

// await waits until each client has written again.
func (w *writes) await(l ddlLog) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), follower.Timeout)
	defer cancel()
	for i := range w.commits {
		goal := w.commits[i].Load() + 2
		l.must(retry.Poll(ctx, 5*time.Millisecond, func() (bool, error) { return w.commits[i].Load() >= goal, nil }))
	}
}
