package onlineddl

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const widen = "ALTER TABLE t MODIFY n bigint NOT NULL, ADD extra int AFTER id"

func TestMigrations(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		f := start(t, flavor, "--replicas=0")
		f.run("copy and revert under load", copyAndRevert)
		f.run("instant and revert under load", instantAndRevert)
		f.run("pause, postpone and cancel", pauseAndCancel)
		f.run("a row on one shard does not fit", misfit)
		f.run("a duplicate commits during the cutover", lateDuplicate)
		f.run("SQL", fromSQL)
		f.run("open transactions", openTransactions)
		f.run("foreign keys", foreignKeys)
		f.run("instant DDL is used up on one shard", instantUsedUp)
		f.run("the rename fails", renameFails)
		f.run("global indexes", globalIndexes)
	})
}

func copyAndRevert(f *fixture) {
	l := f.load()
	m := f.want("switched", apply("auto", widen+", DROP note", "--wait")...)
	f.t.Log(f.Pelorus("workflow", "show", m.ID))
	f.wantType("n", "bigint")
	if out := f.text("SHOW FULL TABLES") + f.Pelorus("schema", "show", "shop"); m.Method != "copy" ||
		strings.Contains(out, "_plr_") {
		f.t.Errorf("method %s, tables:\n%s", m.Method, out)
	}
	l.progress()
	f.wantError("workflow reverse-traffic", "workflow", "cancel", m.ID)
	f.want("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
	f.wantType("n", "int")
	l.progress()
	f.want("switched", "workflow", "switch-traffic", m.ID, "--wait", "--no-verify")
	f.want("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
	l.check(false)
	if out := f.text("SELECT COUNT(*) FROM t WHERE note = CONCAT('row ', id)"); !strings.Contains(out,
		fmt.Sprint(rows)) {
		f.t.Errorf("the revert restored the dropped column in these rows: %s", out)
	}
	// A new migration ends the revert window of the previous one, and its own ends by itself.
	f.awaitState(f.want("", apply("online", "CREATE INDEX n ON t (n)", "--revert-window=1s")...).ID, "complete")
}

func instantAndRevert(f *fixture) {
	l := f.load()
	m := f.want("switched", apply("auto", "ALTER TABLE t ADD extra int DEFAULT 7", "--wait")...)
	f.wantType("extra", "int")
	if m.Method != "instant" {
		f.t.Errorf("method %s", m.Method)
	}
	l.progress()
	f.want("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
	f.wantType("extra", "")
	l.check(false)
}

func pauseAndCancel(f *fixture) {
	id := f.want("", apply("online", widen, "--postpone")...).ID
	f.want("paused", "workflow", "pause", id)
	f.wantError("cannot claim shop.t", apply("online", "ALTER TABLE t FORCE")...)
	f.want("", "workflow", "resume", id)
	f.awaitState(id, "ready")
	f.want("paused", "workflow", "pause", id)
	f.wantError("paused", "workflow", "switch-traffic", id, "--wait")
	f.exec(fmt.Sprintf("UPDATE t SET n = 5 WHERE id = %d", lowKey))
	f.want("ready", "workflow", "resume", id)
	f.wantType("n", "int")
	f.want("cancelled", "workflow", "cancel", id, "--wait")
	f.wantType("extra", "")
	f.want("cancelled", "workflow", "cancel", f.want("", apply("online", widen, "--postpone")...).ID, "--wait")
}

func misfit(f *fixture) {
	const narrow = "ALTER TABLE t MODIFY n tinyint NOT NULL"
	set := func(n int) { f.exec(fmt.Sprintf("UPDATE t SET n = %d WHERE id = %d", n, highKey)) }
	set(300)
	f.wantError("shard 80-: PLR2021: row (id = 4) of table t", apply("online", narrow, "--wait")...)
	f.checkNoOrphans()
	set(0)
	id := f.want("ready", apply("online", narrow, "--postpone", "--wait")...).ID
	set(300)
	f.awaitState(id, "failed")
	if out, _ := f.Try("doctor"); !strings.Contains(out, "critical "+id) {
		f.t.Errorf("doctor does not report it:\n%s", out)
	}
	f.wantError("(id = 4)", "workflow", "switch-traffic", id, "--wait")
	f.wantType("n", "int")
	set(1)
	f.want("switched", "workflow", "switch-traffic", id, "--wait")
	f.wantType("n", "tinyint")
	f.wantError("vindex", apply("online", "ALTER TABLE t MODIFY id decimal(9, 2)", "--wait")...)
	f.wantError("error 1054", apply("auto", "ALTER TABLE t MODIFY missing int", "--wait")...)
	// Only a trial on a real table finds these.
	f.wantError("error 1426", apply("online", "ALTER TABLE t ADD price DECIMAL(70, 2)", "--wait")...)
	f.wantError("must use InnoDB", apply("online", "ALTER TABLE t ENGINE = MyISAM", "--wait")...)
	f.want("switched", "workflow", "show", id) // rejected statements have not ended its revert window
}

// lateDuplicate commits a duplicate on another shard after the rows have been checked.
func lateDuplicate(f *fixture) {
	set := func(n int) string { return fmt.Sprintf("UPDATE t SET n = %d WHERE id = %d", n, highKey) }
	f.exec("UPDATE t SET n = id")
	id := f.want("ready", apply("online", "ALTER TABLE t ADD UNIQUE (n)", "--postpone", "--wait")...).ID
	writer := f.session("BEGIN", set(lowKey))
	done := make(chan error, 1)
	go func() {
		_, err := f.migrate("workflow", "switch-traffic", id, "--wait", "--no-verify")
		done <- err
	}()
	f.WaitFor("the cutover to wait for the transaction", func() error {
		if out, _ := f.Try("workflow", "show", id); !strings.Contains(out, "cannot lock table") {
			return fmt.Errorf("the migration is at %s", out)
		}
		return nil
	})
	if _, err := writer.ExecContext(f.t.Context(), "COMMIT"); err != nil {
		f.t.Fatal(err)
	}
	if err := <-done; err == nil || !strings.Contains(err.Error(), "Duplicate entry") {
		f.t.Fatalf("the cutover has returned %v", err)
	}
	f.exec(set(highKey))
	f.want("switched", "workflow", "switch-traffic", id, "--wait", "--no-verify")

	// A revert brings a key back, so it needs the same check.
	id = f.want("switched", apply("online", "ALTER TABLE t DROP KEY n, FORCE", "--wait")...).ID
	f.exec(set(lowKey))
	f.wantError("Duplicate entry", "workflow", "reverse-traffic", id, "--wait", "--no-verify")
	f.exec(set(highKey))
	f.want("reverted", "workflow", "reverse-traffic", id, "--wait", "--no-verify")
}

func fromSQL(f *fixture) {
	ctx := f.t.Context()
	conn := f.session("SET ddl_strategy = 'online --wait'", "SET time_zone = '+02:00'",
		"CREATE TABLE other (id int)", "DROP TABLE other",
		"ALTER TABLE t ADD at datetime DEFAULT '2030-01-01 12:00:00'", "ALTER TABLE shop.t MODIFY at timestamp NULL")
	var at, strategy, id string
	if err := conn.QueryRowContext(ctx, "SELECT CAST(at AS char), @@ddl_strategy FROM t WHERE id = 1").Scan(&at,
		&strategy); err != nil || at != "2030-01-01 12:00:00" || strategy != "online --wait" {
		f.t.Errorf("got %s, %s, %v", at, strategy, err)
	}
	if _, err := conn.ExecContext(ctx, "ALTER TABLE t MODIFY note char(2)"); err == nil ||
		!strings.Contains(err.Error(), "too long") {
		f.t.Errorf("a value that does not fit: %v", err)
	}
	conn = f.session("SET @@ddl_strategy = online")
	if _, err := conn.ExecContext(ctx, "ALTER TABLE t ADD n int"); errno(err) != 1060 {
		f.t.Errorf("a duplicate column: %v", err)
	}
	if err := conn.QueryRowContext(ctx, widen).Scan(&id); err != nil {
		f.t.Fatal(err)
	}
	f.awaitState(id, "switched")
	if out := f.text("SHOW PELORUS MIGRATIONS LIKE '" + id + "'"); !strings.Contains(out, "switched") {
		f.t.Errorf("SHOW PELORUS MIGRATIONS:\n%s", out)
	}
	f.exec("CREATE USER writer IDENTIFIED BY 'secret-1234'",
		"GRANT SELECT, UPDATE, INDEX, CREATE TEMPORARY TABLES ON shop.* TO writer")
	db := f.as("writer", "secret-1234")
	for _, statement := range []string{"ALTER TABLE t DROP note", "CREATE INDEX x ON t (n)"} {
		if _, err := db.Exec(statement); errno(err) != 1142 {
			f.t.Errorf("%s without the ALTER privilege: %v", statement, err)
		}
	}
}

func openTransactions(f *fixture) {
	ctx := f.t.Context()
	f.exec("CREATE TABLE other (id int PRIMARY KEY)", "ALTER VSCHEMA ON other ADD VINDEX hash(id)")
	defer f.exec("DROP TABLE other")
	id := f.want("ready", apply("online", widen, "--postpone", "--wait")...).ID
	old := f.session("BEGIN", "SELECT * FROM other")
	f.exec("UPDATE t SET n = 1")
	f.want("switched", "workflow", "switch-traffic", id, "--wait")
	if _, err := old.ExecContext(ctx, "SELECT COUNT(*) FROM t"); errno(err) != 1213 {
		f.t.Errorf("a snapshot that is older than the cutover: %v", err)
	}
	// Instant DDL waits for a transaction. It neither copies nor kills, until it is forced.
	holder := f.session("BEGIN", fmt.Sprintf("UPDATE t SET n = 9 WHERE id = %d", highKey))
	defer func() { _, _ = holder.ExecContext(ctx, "ROLLBACK") }()
	id = f.want("", apply("auto", "ALTER TABLE t ADD more int")...).ID
	f.await(id, "the lock wait", func(m migration) bool {
		return m.Method == "instant" && strings.Contains(m.Detail, "cannot lock table t: it is in use by connection")
	})
	f.exec(fmt.Sprintf("UPDATE t SET n = 2 WHERE id = %d", lowKey))
	f.wantType("more", "")
	if _, err := holder.ExecContext(ctx, "SELECT * FROM other"); err != nil {
		f.t.Errorf("the transaction did not survive: %v", err)
	}
	f.want("switched", "workflow", "switch-traffic", id, "--force", "--wait")
	f.wantType("more", "int")
}

func foreignKeys(f *fixture) {
	f.exec("CREATE TABLE child (id int, t int, v int, PRIMARY KEY (t, id), CONSTRAINT positive CHECK (v > 0))",
		"ALTER VSCHEMA ON child ADD VINDEX hash(t)",
		"ALTER TABLE child ADD CONSTRAINT child_t FOREIGN KEY (t) REFERENCES t (id) ON DELETE CASCADE",
		"INSERT INTO child SELECT 1, id, 1 FROM t WHERE id <= 10")
	defer f.exec("DROP TABLE child")
	id := f.want("ready", apply("online", "ALTER TABLE child MODIFY v bigint", "--postpone", "--wait")...).ID
	f.exec("DELETE FROM t WHERE id <= 4")
	f.want("switched", "workflow", "switch-traffic", id, "--wait", "--no-verify")
	f.exec("DELETE FROM t WHERE id <= 8")
	f.want("reverted", "workflow", "reverse-traffic", id, "--wait", "--no-verify")
	if _, err := f.db.Exec("INSERT INTO child VALUES (1, 1, 1)"); errno(err) != 1452 {
		f.t.Errorf("an orphan: %v", err)
	}
	out := f.text("SELECT GROUP_CONCAT(t ORDER BY t) FROM child") + f.text("SHOW PELORUS DRIFT")
	if !strings.Contains(out, "9,10") || strings.Contains(out, "8") || strings.Contains(out, "child") {
		f.t.Errorf("children and drift:\n%s", out)
	}
	f.want("switched", apply("auto", "ALTER TABLE t ADD extra int", "--wait")...) // instant DDL needs no shadow table
}

func instantUsedUp(f *fixture) {
	// The empty copy of the table accepts instant DDL in both cases.
	conn := f.session("USE `shop:80-`")
	statements := []string{"ALTER TABLE t ADD FULLTEXT x (note)", "ALTER TABLE t DROP INDEX x"}
	if f.Flavor == servers.MySQL {
		statements = nil
		// MySQL 9.1 has raised the limit of row versions.
		versions := 255
		switch version, err := f.onShard("80-", "SELECT VERSION()"); {
		case err != nil:
			f.t.Fatal(err)
		case strings.HasPrefix(version, "8."):
			versions = 64
		}
		for i := range versions {
			statements = append(statements,
				fmt.Sprintf("ALTER TABLE t ADD x%d int, DROP x%d, ALGORITHM = INSTANT", i+1, i))
		}
		statements[0] = "ALTER TABLE t ADD x1 int"
		statements[versions-1] = fmt.Sprint("ALTER TABLE t DROP x", versions-1)
	}
	for _, s := range statements {
		if _, err := conn.ExecContext(f.t.Context(), s); err != nil {
			f.t.Fatalf("%s: %v", s, err)
		}
	}
	if m := f.want("switched", apply("auto", "ALTER TABLE t ADD extra int", "--wait")...); m.Method != "copy" {
		f.t.Errorf("method %s", m.Method)
	}
	f.wantType("extra", "int")
}

func renameFails(f *fixture) {
	id := f.want("ready", apply("online", widen, "--postpone", "--wait")...).ID
	name, err := f.onShard("80-", "SELECT REPLACE(table_name, '_new', '_old') FROM information_schema.tables WHERE "+
		"table_schema = 'shop' AND table_name LIKE '%plr%'")
	if err != nil {
		f.t.Fatal(err)
	}
	conn, l := f.session("USE `shop:80-`", "CREATE TABLE "+name+" (id int)"), f.load()
	f.want("", "workflow", "switch-traffic", id)
	f.await(id, "the failure", func(m migration) bool { return strings.Contains(m.Detail, "already exists") })
	f.exec(fmt.Sprintf("UPDATE t SET note = 'open' WHERE id = %d", highKey))
	if _, err := conn.ExecContext(f.t.Context(), "DROP TABLE "+name); err != nil {
		f.t.Fatal(err)
	}
	f.awaitState(id, "switched")
	f.want("reverted", "workflow", "reverse-traffic", id, "--wait")
	l.check(true)
}
