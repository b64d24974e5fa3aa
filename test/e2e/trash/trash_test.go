package trash

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// The servers' errors that package errno has no use for.
const truncateParent, noParentRow = 1701, 1452

const columns = "id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(20)"

type scenario struct {
	name string
	run  func(*fixture)
}

func runScenarios(t *testing.T, args []string, scenarios []scenario) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			common := []string{"--keyspace", "shop", "--backup-url", "file://" + servers.TempDir(t)}
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: slices.Concat(common, args)})
			for _, s := range scenarios {
				t.Run(s.name, func(t *testing.T) { s.run(bind(t, c)) })
			}
		})
	}
}

func TestTrash(t *testing.T) {
	runScenarios(t, []string{"--shards", "-80,80-", "--replicas", "0"}, []scenario{
		{"sharded", (*fixture).sharded},
		{"placements", (*fixture).placements},
		{"dependents", (*fixture).dependents},
		{"broken dependents", (*fixture).brokenDependents},
		{"refusals", (*fixture).refusals},
		{"plain statements", (*fixture).plainStatements},
		{"lookup table", (*fixture).lookupTable},
		{"compact database", (*fixture).compactDatabase},
		{"damaged table", (*fixture).damagedTable},
		{"spread database", (*fixture).spreadDatabase},
		{"code under a new name", (*fixture).renamedCode},
		{"gateway dies", (*fixture).gatewayDies},
		{"write after a copy", (*fixture).writeAfterCopy},
		{"in a procedure", (*fixture).inProcedure},
		{"rows return", (*fixture).rowsReturn},
		{"event on a parent", (*fixture).eventOnParent},
		{"busy parents", (*fixture).busyParents},
		{"killed late", (*fixture).killedLate},
		{"refused early", (*fixture).refusedEarly},
		{"partitioned", (*fixture).partitioned},
		{"agent is down", (*fixture).agentIsDown},
		{"primary returns", (*fixture).primaryReturns},
		{"first database", (*fixture).firstDatabase},
		{"purge", (*fixture).purge},
	})
}

// TestBinlogReaders starts with one shard and a replica.
func TestBinlogReaders(t *testing.T) {
	runScenarios(t, []string{"--shards", "-", "--replicas", "1"}, []scenario{
		{"failover", (*fixture).failover},
		{"change feed", (*fixture).changeFeed},
		{"feed with a cascade", (*fixture).feedWithCascade},
		{"migration", (*fixture).migration},
		{"backups", (*fixture).backups},
		{"reshard", (*fixture).reshard},
	})
}

func (fx *fixture) sharded() {
	fx.exec("CREATE TABLE item (" + columns + ", UNIQUE KEY (name), " +
		"CONSTRAINT positive CHECK (name <> '')) SHARD BY (id)")
	fx.fill("item", 20)
	definition := fx.rows("SHOW CREATE TABLE item")
	isBack := func() {
		fx.t.Helper()
		fx.want("SELECT COUNT(*), SUM(id) FROM item", "20 210")
		fx.want("SELECT id FROM item WHERE name = 'n7'", "7")
		fx.want("SELECT name FROM item WHERE id = 4", "n4")
		for i := 1; i <= 4; i++ { // on both shards
			fx.wantError(fmt.Sprintf("INSERT INTO item VALUES (100, 'n%d')", i), errno.DuplicateEntry)
		}
	}

	id := fx.remove("DROP TABLE item")
	if e := fx.entries()[0]; e.GetUser() != "root" || e.GetStatement() != "DROP TABLE item" || e.GetBytes() == 0 {
		fx.t.Errorf("the entry is %v", e)
	}
	fx.want("SHOW TABLES", "")
	fx.want("SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_NAME = 'item'", "0")
	fx.run("undo trash restore --dry-run " + id)
	fx.want("SHOW TABLES", "")
	fx.run("undo trash restore " + id)
	fx.want("SHOW CREATE TABLE item", definition)
	isBack()
	fx.refused("undo trash restore "+id, "PLR2401")

	id = fx.remove("TRUNCATE item")
	fx.exec("INSERT INTO item (name) VALUES ('n7')")
	fx.want("SELECT * FROM item", "1 n7")
	fx.refused("undo trash restore "+id, "it has new rows")
	fx.exec("DELETE FROM item")
	fx.run("undo trash restore " + id)
	isBack()
	fx.exec("INSERT INTO item (name) VALUES ('next')")
	fx.want("SELECT id > 20 FROM item WHERE name = 'next'", "1")

	// The names of the table and of its constraint are free at once.
	id = fx.remove("DROP TABLE item")
	fx.exec("CREATE TABLE item (id INT PRIMARY KEY, CONSTRAINT positive CHECK (id > 0))")
	fx.refused("undo trash restore "+id, "--into")
	fx.run("undo trash restore --into item_old " + id)
	fx.want("SELECT COUNT(*) FROM item_old", "21")
	fx.want("SELECT name FROM item_old WHERE id = 4", "n4")
	fx.want("SELECT COUNT(*) FROM item", "0")
}

// placements drops tables of each placement, with a foreign key that gateways enforce.
func (fx *fixture) placements() {
	fx.exec("CREATE TABLE member ("+columns+") SHARD BY (id)", "CREATE TABLE country ("+columns+") SHARD BY REFERENCE",
		"CREATE TABLE note ("+columns+", member_id INT, FOREIGN KEY (member_id) REFERENCES member (id))")
	var definitions []string
	tables := []string{"note", "member", "country"}
	for _, table := range tables {
		fx.fill(table, 8)
		definitions = append(definitions, fx.rows("SHOW CREATE TABLE "+table))
	}
	id := fx.remove("DROP TABLE note, member, country")
	fx.refused("undo trash restore --into x "+id, "--table")
	fx.run("undo trash restore " + id)
	for i, table := range tables {
		fx.want("SHOW CREATE TABLE "+table, definitions[i])
		fx.want("SELECT COUNT(*) FROM "+table, "8")
	}
	fx.want("SELECT COUNT(*) FROM member JOIN country USING (id)", "8")
	fx.wantError("UPDATE note SET member_id = 99", noParentRow)

	// Only its home truncates an unsharded table.
	fx.exec("CREATE TABLE setting (" + columns + ")")
	for _, table := range []string{"setting", "country"} {
		fx.exec("DELETE FROM " + table)
		fx.fill(table, 8)
		fx.run("undo trash restore " + fx.remove("TRUNCATE "+table))
		id = fx.remove("TRUNCATE " + table)
		fx.fill(table, 1)
		fx.run("undo trash restore --into old_" + table + " " + id)
		fx.want("SELECT COUNT(*) FROM member JOIN old_"+table+" USING (id)", "8")
	}
	fx.want("SHOW PELORUS DRIFT", "")
}

// createRelated creates a compact database with a parent, its child, and triggers whose order
// matters.
func (fx *fixture) createRelated(database string) (definitions func() string) {
	fx.exec("CREATE DATABASE "+database, "USE "+database, "CREATE TABLE parent ("+columns+")",
		"CREATE TABLE child ("+columns+", parent_id INT, boss INT, CHECK (name <> ''), "+
			"FOREIGN KEY (parent_id) REFERENCES parent (id) ON DELETE CASCADE, "+
			"CONSTRAINT to_boss FOREIGN KEY (boss) REFERENCES child (id))")
	fx.fill("parent", 3)
	fx.fill("child", 3)
	fx.exec("UPDATE child SET parent_id = id",
		"CREATE TRIGGER z BEFORE INSERT ON child FOR EACH ROW SET NEW.name = CONCAT(NEW.name, 'z')",
		"CREATE TRIGGER a BEFORE INSERT ON child FOR EACH ROW SET NEW.name = CONCAT(NEW.name, 'a')")
	return func() string {
		return fx.rows("SHOW CREATE TABLE parent") + fx.rows("SHOW CREATE TABLE child") + fx.rows(
			"SELECT TRIGGER_NAME, ACTION_ORDER, DEFINER, SQL_MODE FROM information_schema.TRIGGERS "+
				"WHERE TRIGGER_SCHEMA = DATABASE() ORDER BY 1")
	}
}

func (fx *fixture) dependents() {
	definitions := fx.createRelated("kin")
	original := definitions()
	restore := func(id string) {
		fx.t.Helper()
		fx.run("undo trash restore " + id)
		if got := definitions(); got != original {
			fx.t.Errorf("got %s\nwant %s", got, original)
		}
		fx.want("SELECT COUNT(*) FROM parent JOIN child ON parent.id = parent_id", "3")
	}

	id := fx.remove("TRUNCATE child")
	fx.exec("INSERT INTO child (name, parent_id) VALUES ('x', 1)")
	fx.want("SELECT id, name FROM child", "1 xza")
	fx.wantError("INSERT INTO child (parent_id) VALUES (9)", noParentRow)
	// The cascade must not reach the kept rows.
	fx.exec("DELETE FROM parent WHERE id = 1", "INSERT INTO parent VALUES (1, 'n1')")
	restore(id)
	restore(fx.remove("DROP TABLE child"))
	restore(fx.remove("DROP TABLE child, parent"))

	for _, sql := range []string{"TRUNCATE parent", "DROP TABLE parent"} {
		fx.exec("SET foreign_key_checks = 0")
		id = fx.remove(sql)
		fx.exec("SET foreign_key_checks = 1")
		// The child refers to the name, not to the kept rows.
		fx.wantError("UPDATE child SET parent_id = 2 WHERE id = 1", noParentRow)
		restore(id)
	}
	fx.exec("DELETE FROM parent WHERE id = 2")
	fx.want("SELECT id FROM child ORDER BY id", "1;3")
}

// brokenDependents removes tables whose trigger and foreign key no server would create again. The
// agents copy a small table at once, and try to rename a large one first.
func (fx *fixture) brokenDependents() {
	const triggers = "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_TABLE = 'marked' " +
		"AND TRIGGER_SCHEMA = DATABASE()"
	fx.exec("CREATE DATABASE broken")
	for database, bytes := range map[string]int{"shop": 1, "broken": 5 << 20} {
		insert := fmt.Sprintf(" VALUES (1, 1, REPEAT('x', %d))", bytes)
		fx.exec("USE "+database, "CREATE TABLE marked (id INT PRIMARY KEY, seen INT, pad LONGBLOB)",
			"INSERT INTO marked"+insert, "CREATE TRIGGER mark BEFORE UPDATE ON marked FOR EACH ROW SET NEW.seen = 1",
			"ALTER TABLE marked RENAME COLUMN seen TO was_seen")
		id := fx.remove("TRUNCATE marked")
		fx.want("SELECT COUNT(*) FROM marked", "0")
		fx.refused("undo trash restore "+id, "--into")
		fx.want(triggers, "mark")
		fx.run("undo trash restore --into marked_old " + id)
		fx.want("SELECT LENGTH(pad) FROM marked_old", fmt.Sprint(bytes))

		fx.exec("CREATE TABLE account (id INT PRIMARY KEY)", "INSERT INTO account VALUES (1)",
			"CREATE TABLE bill (id INT PRIMARY KEY, account INT, pad LONGBLOB, "+
				"FOREIGN KEY (account) REFERENCES account (id))",
			"INSERT INTO bill"+insert, "SET foreign_key_checks = 0", "DROP TABLE account")
		if fx.Flavor == servers.MariaDB { // MySQL refuses a parent with another type
			fx.exec("CREATE TABLE account (id BIGINT PRIMARY KEY)")
		}
		fx.run("undo trash restore " + fx.remove("DROP TABLE bill"))
		fx.want("SELECT LENGTH(pad) FROM bill", fmt.Sprint(bytes))
		fx.exec("DROP TABLE IF EXISTS bill, account, marked, marked_old", "SET foreign_key_checks = 1")
	}
}

func (fx *fixture) refusals() {
	definitions := fx.createRelated("refused")
	original := definitions()
	fx.exec("CREATE USER reader IDENTIFIED BY 'a password'", "GRANT SELECT ON *.* TO reader")
	fx.keepsNothing(func() {
		fx.wantError("TRUNCATE parent", truncateParent)
		fx.wantError("DROP TABLE parent", errno.CannotDropParent, errno.RowIsReferenced)
		// The server refuses this one after its table has been kept.
		fx.exec("SET SESSION TRANSACTION READ ONLY")
		fx.wantError("TRUNCATE child", errno.ReadOnlyTransaction)
		fx.exec("SET SESSION TRANSACTION READ WRITE")
		if fx.Flavor == servers.MySQL {
			fx.wantError("DROP TABLE child, missing", errno.DropMissingTable)
		}
	})
	if got := definitions(); got != original {
		fx.t.Errorf("got %s\nwant %s", got, original)
	}
	fx.want("SELECT COUNT(*) FROM parent JOIN child ON parent.id = parent_id", "3")

	fx.exec("CREATE TABLE other (" + columns + ")")
	fx.fill("other", 1)
	if fx.Flavor == servers.MariaDB { // it drops what it can
		fx.wantError("DROP TABLE other, parent", errno.RowIsReferenced)
	} else {
		fx.exec("DROP TABLE IF EXISTS other, missing")
		fx.want("SHOW WARNINGS", "Note 1051 Unknown table 'refused.missing'")
	}
	if e := fx.entries()[0]; strings.Join(e.GetTables(), " ") != "other" {
		fx.t.Errorf("the entry is %v", e)
	}

	fx.connect("reader", "a password")
	fx.keepsNothing(func() { fx.wantError("TRUNCATE refused.child", errno.TableAccessDenied) })
	listed := fx.rows("SHOW DATABASES") + fx.rows("SELECT SCHEMA_NAME FROM information_schema.SCHEMATA")
	if strings.Contains(listed, "trash") {
		fx.t.Errorf("a user sees the databases %s", listed)
	}
}

func (fx *fixture) plainStatements() {
	fx.exec("CREATE DATABASE plain", "USE plain", "CREATE TABLE t ("+columns+")")
	fx.keepsNothing(func() {
		fx.exec("TRUNCATE t")
		fx.fill("t", 2)
		fx.exec("CREATE TEMPORARY TABLE t (id INT)", "INSERT INTO t VALUES (1)", "TRUNCATE t", "DROP TABLE t")
		fx.want("SELECT COUNT(*) FROM t", "2")

		fx.exec("LOCK TABLES t WRITE", "TRUNCATE t")
		if warnings := fx.rows("SHOW WARNINGS"); !strings.Contains(warnings, "PLR2400") {
			fx.t.Errorf("under LOCK TABLES, the warnings are %q", warnings)
		}
		fx.exec("UNLOCK TABLES")

		fx.run("keyspace set shop --trash-period 0")
		fx.fill("t", 2)
		fx.exec("TRUNCATE t")
		fx.fill("t", 2)
		fx.exec("DROP DATABASE plain")
		fx.run("keyspace set shop --trash-period 1d")
	})

	// The statement commits the session's transaction, and must not wait for it.
	fx.exec("CREATE DATABASE plain", "USE plain", "CREATE TABLE t ("+columns+")", "SET autocommit = 0")
	fx.fill("t", 2)
	fx.run("undo trash restore " + fx.remove("TRUNCATE t"))
	fx.want("SELECT COUNT(*) FROM t", "2")
	fx.exec("COMMIT")
	fx.Pelorus("schema", "apply", "plain", "--sql", "DROP TABLE t")
	if e := fx.entries()[0]; e.GetUser() != "schema apply" {
		fx.t.Errorf("the entry is %v", e)
	}
}

func (fx *fixture) lookupTable() {
	fx.exec("CREATE TABLE by_name (name VARCHAR(20) PRIMARY KEY, keyspace_id VARBINARY(16)) SHARD BY (name)",
		"CREATE TABLE person ("+columns+") SHARD BY (id)",
		"ALTER VSCHEMA ON person ADD VINDEX person_name (name) USING consistent_lookup_unique "+
			"WITH owner = person, `table` = `shop.by_name`, `from` = name, `to` = keyspace_id")
	fx.fill("person", 8)
	id := fx.remove("TRUNCATE person")
	fx.want("SELECT COUNT(*) FROM by_name", "0")
	fx.run("undo trash restore " + id)
	fx.want("SELECT id FROM person WHERE name = 'n5'", "5")

	id = fx.remove("DROP TABLE person")
	fx.run("undo trash restore " + id)
	fx.want("SELECT id FROM person WHERE name = 'n5'", "5")
}

func (fx *fixture) compactDatabase() {
	definitions := fx.createRelated("tenant")
	fx.exec("CREATE TABLE unused (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES parent (id))",
		"CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
		"CREATE VIEW z AS SELECT twice(id) n FROM parent", "CREATE VIEW a AS SELECT SUM(n) FROM z",
		"CREATE EVENT daily ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM unused")
	original := definitions()
	isBack := func(database, eventStatus string) {
		fx.t.Helper()
		fx.exec("USE " + database)
		if got := definitions(); got != original {
			fx.t.Errorf("got %s\nwant %s", got, original)
		}
		fx.want("SELECT * FROM a", "12")
		fx.wantError("INSERT INTO unused VALUES (9)", noParentRow)
		fx.want("SELECT STATUS FROM information_schema.EVENTS WHERE EVENT_SCHEMA = DATABASE()", eventStatus)
	}
	fx.run("undo trash restore " + fx.remove("DROP DATABASE tenant"))
	isBack("tenant", "ENABLED")

	id := fx.remove("DROP DATABASE tenant")
	if out := fx.run("undo trash list tenant"); !strings.Contains(out, id) {
		fx.t.Errorf("the list lacks %s:\n%s", id, out)
	}
	fx.createRelated("tenant")
	fx.refused("undo trash restore "+id, "--into")
	fx.run("undo trash restore --into tenant_old " + id)
	fx.exec("DELETE FROM tenant.parent")
	isBack("tenant_old", "DISABLED")
}

func (fx *fixture) spreadDatabase() {
	fx.exec("CREATE DATABASE wide", "USE wide", "CREATE TABLE small ("+columns+")",
		"CREATE TABLE big ("+columns+", UNIQUE KEY (name)) SHARD BY (id)")
	fx.fill("small", 3)
	fx.fill("big", 20)
	fx.run("undo trash restore " + fx.remove("DROP DATABASE wide"))
	fx.exec("USE wide", "INSERT INTO big (name) VALUES ('next')")
	fx.want("SELECT COUNT(*), MAX(id) > 20 FROM big", "21 1")
	fx.want("SELECT COUNT(*) FROM small", "3")
	fx.want("SELECT id FROM big WHERE name = 'n9'", "9")
	fx.wantError("INSERT INTO big (name) VALUES ('n9')", errno.DuplicateEntry)
}

// renamedCode restores a procedure that needs its record in package coderegistry.
func (fx *fixture) renamedCode() {
	fx.exec("CREATE TABLE counted (" + columns + ") SHARD BY (id)")
	fx.fill("counted", 20)
	fx.exec("CREATE DATABASE tools", "CREATE TABLE tools.t AS SELECT 1 AS n", "CREATE PROCEDURE tools.tally() "+
		"BEGIN PREPARE s FROM 'SELECT COUNT(*) INTO @n FROM shop.counted'; EXECUTE s; END")
	fx.run("undo trash restore --into tools_old " + fx.remove("DROP DATABASE tools"))
	fx.exec("CALL tools_old.tally()")
	fx.want("SELECT @n", "20")
}

// gatewayDies kills the gateway while one shard has kept the table, and the other has not.
func (fx *fixture) gatewayDies() {
	fx.exec("CREATE TABLE doomed (" + columns + ") SHARD BY (id)")
	fx.fill("doomed", 20)
	fx.WaitFor("the restored entries to be removed", fx.holdsOnlyEntries)
	before := fx.heldTables()
	// The agent of this server cannot write its record.
	blocker := fx.dialServer(fx.processes("mysqld")[1])
	fx.must(blocker.ExecAll(fx.t.Context(), "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ", "BEGIN",
		"SELECT COUNT(*) FROM _pelorus.trash FOR UPDATE"))
	ended := make(chan error)
	go func() {
		_, err := fx.conn.Exec(fx.t.Context(), "DROP TABLE doomed")
		ended <- err
	}()
	fx.WaitFor("one shard to keep the table", func() error {
		if fx.heldTables() == before {
			return fmt.Errorf("the servers hold %d tables", before)
		}
		return nil
	})
	fx.Kill("gateway-1")
	<-ended
	fx.must(blocker.Close())
	fx.Up()

	fx.connect("root", "")
	fx.WaitFor("a control node to finish the statement", func() error {
		// The name stays among the former placements, but not as a key.
		if strings.Contains(fx.run("vschema show shop"), `"doomed":`) {
			return fmt.Errorf("the vschema has the table")
		}
		return nil
	})
	fx.run("undo trash restore " + fx.entries()[0].GetId())
	fx.want("SELECT COUNT(*) FROM doomed", "20")
}

// writeAfterCopy inserts a row on a shard that has copied its table, while the statement has no
// owner. If the insert is acknowledged, a restore must bring the row back.
func (fx *fixture) writeAfterCopy() {
	fx.exec("CREATE TABLE copied (" + columns + ") SHARD BY (id)")
	fx.fill("copied", 20)
	all := fx.processes("mysqld")
	blocker := fx.dialServer(all[1])
	fx.must(blocker.ExecAll(fx.t.Context(), "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ", "BEGIN",
		"SELECT COUNT(*) FROM _pelorus.trash FOR UPDATE"))
	ended := make(chan error)
	go func() { ended <- fx.conn.ExecAll(fx.t.Context(), "TRUNCATE copied") }()
	fx.WaitFor("one shard to copy the table", func() error {
		holding, _ := fx.QueryServer(all[0], "SELECT TABLE_SCHEMA FROM information_schema.TABLES "+
			"WHERE TABLE_NAME = 'copied' AND TABLE_SCHEMA LIKE '_pelorus_trash%'")
		if id, err := fx.QueryServer(all[0], "SELECT id FROM `"+holding+"`.copied LIMIT 1"); id == "" || err != nil {
			return fmt.Errorf("there is no copy with rows: %v", err)
		}
		return nil
	})
	fx.Kill("control-1")
	fx.Kill("gateway-1")
	<-ended
	fx.Pelorus("local", "restart", "gateway-1", "--dir", fx.Dir)
	fx.WaitFor("the gateway", func() error { return fx.DB("shop").Ping() })

	fx.connect("root", "")
	fx.exec("SET lock_wait_timeout = 1")
	want := "24"
	const insert = "INSERT INTO copied (id) VALUES (-1), (21), (22), (23)" // on both shards
	if _, err := fx.conn.Exec(fx.t.Context(), insert); errno.Is(err, errno.LockWaitTimeout) {
		want = "20"
	} else {
		fx.must(err)
	}
	fx.must(blocker.Close())
	fx.Up()

	fx.connect("root", "")
	fx.WaitFor("a control node to finish the statement", func() error {
		if count := fx.rows("SELECT COUNT(*) FROM copied"); count != "0" {
			return fmt.Errorf("the table has %s rows", count)
		}
		return nil
	})
	fx.exec("DELETE FROM copied WHERE id = 1") // writes resume at the end of the statement
	fx.run("undo trash restore " + fx.entries()[0].GetId())
	fx.want("SELECT COUNT(*) FROM copied", want)
}

// inProcedure truncates a table in a procedure that the gateway runs. The stop of the table's
// writes must not wait for that CALL.
func (fx *fixture) inProcedure() {
	fx.exec("CREATE TABLE staged ("+columns+") SHARD BY (id)", "CREATE PROCEDURE restage() "+
		"BEGIN INSERT INTO staged (id) VALUES (1), (4); TRUNCATE staged; INSERT INTO staged (id) VALUES (2); END",
		"SET lock_wait_timeout = 5", "CALL restage()")
	fx.want("SHOW WARNINGS", "")
	fx.want("SELECT id FROM staged", "2")
}

// damagedTable drops a database with a table that the server cannot read.
func (fx *fixture) damagedTable() {
	fx.exec("CREATE DATABASE damaged", "CREATE TABLE damaged.lost (id INT)", "CREATE TABLE damaged.kept (id INT)",
		"INSERT INTO damaged.kept VALUES (1)")
	for _, p := range fx.Processes() {
		if p.Tablet != "" && p.Role != "tablet" {
			_, _ = fx.QueryServer(p, "ALTER TABLE damaged.lost DISCARD TABLESPACE") // only one has it
		}
	}
	fx.exec("DROP DATABASE damaged")
	if warnings := fx.rows("SHOW WARNINGS"); !strings.Contains(warnings, "PLR2400") {
		fx.t.Errorf("the warnings are %q", warnings)
	}
}

func (fx *fixture) agentIsDown() {
	fx.Kill(fx.processes("tablet")[1].Name)
	defer fx.Up()
	fx.exec("TRUNCATE doomed")
	if warnings := fx.rows("SHOW WARNINGS"); !strings.Contains(warnings, "PLR2400") {
		fx.t.Errorf("the warnings are %q", warnings)
	}
	fx.want("SELECT COUNT(*) FROM doomed", "0")
}

// primaryReturns starts a restore while a primary does not answer, as during a planned reparent.
func (fx *fixture) primaryReturns() {
	fx.exec("CREATE TABLE patient (" + columns + ") SHARD BY (id)")
	fx.fill("patient", 20)
	id := fx.remove("DROP TABLE patient")
	fx.Kill(fx.processes("tablet")[1].Name)
	restored := make(chan error, 1)
	go func() {
		_, err := fx.Try("undo", "trash", "restore", id)
		restored <- err
	}()
	select {
	case err := <-restored:
		fx.Up()
		fx.t.Fatalf("the restore did not wait for the shard: %v", err)
	case <-time.After(2 * time.Second):
	}
	fx.Up()
	if err := <-restored; err != nil {
		fx.t.Fatal(err)
	}
	fx.want("SELECT COUNT(*) FROM patient", "20")
}

// holdsOnlyEntries returns nil if no server has a record that is waiting to be released.
func (fx *fixture) holdsOnlyEntries() error {
	listed := map[string]bool{}
	for _, e := range fx.entries() {
		listed[e.GetId()] = true
	}
	for _, server := range fx.processes("mysqld") {
		ids, err := fx.QueryServer(server, "SELECT id FROM _pelorus.trash")
		if err != nil && !errno.IsMissingTable(err) {
			return err
		}
		for id := range strings.FieldsSeq(ids) {
			if !listed[id] {
				return fmt.Errorf("%s has a record of %s", server.Name, id)
			}
		}
	}
	return nil
}

func (fx *fixture) firstDatabase() {
	fx.exec("CREATE TABLE last (" + columns + ") SHARD BY (id)")
	fx.fill("last", 20)
	tables := fx.rows("SHOW TABLES")
	fx.run("undo trash restore " + fx.remove("DROP DATABASE shop"))
	fx.exec("USE shop")
	fx.want("SHOW TABLES", tables)
	fx.want("SELECT COUNT(*) FROM last", "20")
	fx.want("SELECT name FROM last WHERE id = 4", "n4")
}

func (fx *fixture) purge() {
	fx.remove("TRUNCATE last")
	if out, _ := fx.Try("doctor"); strings.Contains(out, "trash") {
		fx.t.Errorf("doctor reports:\n%s", out)
	}
	for _, e := range fx.entries() {
		fx.run("undo trash purge " + e.GetId())
		fx.refused("undo trash restore "+e.GetId(), "PLR2401")
	}
	fx.WaitFor("the agents to drop the tables", fx.holdsOnlyEntries)
	if n := fx.heldTables(); n > 0 {
		fx.t.Errorf("the servers still hold %d tables", n)
	}
}

func (fx *fixture) failover() {
	fx.exec("CREATE TABLE item (" + columns + ") SHARD BY (id)")
	fx.fill("item", 20)
	id := fx.remove("DROP TABLE item")
	fx.run("reparent planned shop/-")
	fx.run("undo trash restore " + id)
	fx.want("SELECT COUNT(*) FROM item", "20")
}

// changeFeed checks that a feed reports the user's statements, and none of the agent's.
func (fx *fixture) changeFeed() {
	fx.exec("CREATE TABLE fed ("+columns+", boss INT, FOREIGN KEY (boss) REFERENCES fed (id))",
		"CREATE TRIGGER fed BEFORE INSERT ON fed FOR EACH ROW SET NEW.boss = NULL")
	fx.fill("fed", 2)
	var start struct{ Cursor string }
	fx.must(json.Unmarshal([]byte(fx.FirstLine("cursor", "changes", "feed", "shop")), &start))
	fx.remove("TRUNCATE fed")
	line := fx.FirstLine("fed", "changes", "feed", "shop", "--cursor", start.Cursor)
	if !strings.Contains(line, "TRUNCATE fed") {
		fx.t.Errorf("the feed begins with %s", line)
	}
}

// feedWithCascade checks that no feed lacks the rows of a cascade without its consumer's consent.
func (fx *fixture) feedWithCascade() {
	const feed, refusal = "changes feed shop", "--without-cascades"
	fx.exec("CREATE TABLE folder (id INT PRIMARY KEY)", "CREATE TABLE page (id INT PRIMARY KEY)",
		"INSERT INTO folder VALUES (1), (2)", "INSERT INTO page VALUES (1), (2)")
	var start struct{ Cursor string }
	fx.must(json.Unmarshal([]byte(fx.FirstLine("cursor", strings.Fields(feed)...)), &start))
	resume := feed + " --cursor " + start.Cursor
	fx.exec("ALTER TABLE page ADD CONSTRAINT filed FOREIGN KEY (id) REFERENCES folder (id) ON DELETE CASCADE",
		"DELETE FROM folder WHERE id = 1")
	fx.refused(feed, refusal)
	fx.FirstLine("delete", strings.Fields(resume+" --table folder")...)
	fx.FirstLine("delete", strings.Fields(resume+" --without-cascades")...)

	// The key is gone, but the feed has yet to pass its cascade.
	fx.exec("ALTER TABLE page DROP FOREIGN KEY filed")
	fx.refused(resume, refusal)
	fx.FirstLine("cursor", strings.Fields(feed)...)
}

// migration truncates a table whose online schema change waits for its cutover.
func (fx *fixture) migration() {
	fx.exec("CREATE TABLE altered (" + columns + ")")
	fx.fill("altered", 20)
	fx.exec("SET ddl_strategy = 'online --postpone'")
	id := fx.rows("ALTER TABLE altered MODIFY name CHAR(30)")
	fx.connect("root", "")
	fx.WaitFor("the copy", func() error {
		out, err := fx.QueryServer(fx.processes("mysqld")[0], "SHOW TABLES FROM shop LIKE '_plr_%'")
		if out == "" {
			return fmt.Errorf("there is no shadow table: %v", err)
		}
		return nil
	})
	fx.remove("TRUNCATE altered")
	fx.fill("altered", 2)
	fx.WaitFor("the cutover", func() error {
		_, err := fx.Try("workflow", "switch-traffic", id, "--wait")
		return err
	})
	fx.run("workflow complete --wait " + id)
	fx.want("SELECT id FROM altered ORDER BY id", "1;2")
}

// backups restores the keyspace to just before the transaction that "backup find" shows.
func (fx *fixture) backups() {
	fx.run("backup create shop --wait")
	id := fx.remove("DROP TABLE item")
	found := new(controlv1.FindTransactionsResponse)
	fx.exec("CREATE TABLE afterward (id INT PRIMARY KEY)")
	fx.WaitFor("the archive", func() error {
		fx.must(protojson.Unmarshal([]byte(fx.run("backup find --json shop DROP|afterward|trash")), found))
		if !strings.Contains(found.String(), "afterward") {
			return fmt.Errorf("it has %v", found)
		}
		return nil
	})
	var drops []string
	for _, t := range found.GetTransactions() {
		isFromFeedScenario := t.GetText() == "ALTER TABLE page DROP FOREIGN KEY filed"
		if strings.Contains(t.GetText(), "DROP") && !isFromFeedScenario {
			drops = append(drops, t.GetGtid())
		}
	}
	// The first is that of the previous scenario, which may precede the archive.
	if len(drops) == 0 || len(drops) > 2 {
		fx.t.Fatalf("backup find shows %v", found)
	}
	fx.run("undo trash restore " + id)
	fx.run("backup restore shop --into past --replicas 0 --wait --before " + drops[len(drops)-1])
	defer fx.run("local remove-keyspace past --force --dir " + fx.Dir)
	fx.WaitFor("the gateway to serve the copy", func() error {
		_, err := fx.conn.Exec(fx.t.Context(), "SELECT COUNT(*) FROM past.item")
		return err
	})
	fx.want("SELECT COUNT(*) FROM past.item", "20")
}

// reshard removes and restores tables while the streams run, in both directions.
func (fx *fixture) reshard() {
	fx.exec("CREATE TABLE log ("+columns+") SHARD BY (id)", "CREATE TABLE old ("+columns+") SHARD BY (id)",
		"CREATE TRIGGER stamp BEFORE INSERT ON log FOR EACH ROW SET NEW.name = UPPER(NEW.name)")
	fx.fill("log", 20)
	fx.fill("old", 20)
	fx.run("local add-shards shop --replicas 0 --dir " + fx.Dir + " -- -80,80-")
	const create = "reshard create shop.split --source-shards=- --target-shards=-80,80- "
	options := "" // an ordinary table must not be listed
	if fx.Flavor == servers.MariaDB {
		options = "WITH SYSTEM VERSIONING"
	}
	fx.exec("CREATE TABLE odd (n int NOT NULL) "+options, "INSERT INTO odd VALUES (1)")
	stranded := fx.remove("DROP TABLE odd")
	out, err := fx.Command(fx.t.Context(), strings.Fields(create+"--dry-run")...).CombinedOutput()
	isListed := strings.Contains(string(out), stranded+") cannot be undone")
	if err != nil || isListed != (options != "") {
		fx.t.Errorf("the dry run is wrong about %s: %v\n%s", stranded, err, out)
	}
	fx.run(create + "--wait")

	fx.run("undo trash restore " + fx.remove("TRUNCATE item"))
	fx.remove("TRUNCATE log")
	fx.fill("log", 2)
	left := fx.remove("DROP TABLE old")
	fx.run("reshard switch-traffic shop.split --wait")
	fx.want("SELECT COUNT(*) FROM item", "20")
	fx.want("SELECT name FROM log ORDER BY id", "N1;N2")
	fx.run("undo trash restore --dry-run " + left)

	fx.run("undo trash restore " + fx.remove("DROP TABLE item"))
	fx.remove("TRUNCATE log")
	fx.exec("CREATE TABLE late (n int NOT NULL) "+options, "INSERT INTO late VALUES (1)")
	late := fx.remove("DROP TABLE late")
	fx.run("reshard reverse-traffic shop.split --wait")
	if options != "" {
		fx.refused("reshard cancel shop.split --wait", late)
		fx.run("undo trash purge " + late)
	}
	fx.run("reshard cancel shop.split --dry-run")
	fx.want("SELECT COUNT(*) FROM item", "20")
	fx.want("SELECT COUNT(*) FROM log", "0")
	fx.run("undo trash restore --dry-run " + stranded)
	fx.run("undo trash restore " + left)
	fx.want("SELECT COUNT(*) FROM old", "20")

	left = fx.remove("TRUNCATE old")
	fx.run("reshard switch-traffic shop.split --wait")
	complete := "reshard complete shop.split --wait"
	if options != "" {
		fx.refused(complete, stranded)
		complete += " --discard-undo"
	}
	fx.run(complete)
	fx.refused("shard delete shop/- --recursive", left)
	fx.run("undo trash restore " + left)
	fx.want("SELECT COUNT(*) FROM old", "20")
}
