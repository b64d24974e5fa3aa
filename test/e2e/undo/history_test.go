package undo

import (
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestHiddenDDL runs DDL at the times and places where it is hardest to notice.
func TestHiddenDDL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 0)
			fx.run("under a snapshot", fixture.renamedCopy)
			fx.run("in a repair", fixture.renamedCopyInRepair)
			fx.run("in stored code", func(fx fixture) { fx.renamedCopyInCode(flavor) })
			fx.run("between moves", fixture.renamedBetweenMoves)
			fx.run("during the undo", fixture.renamedDuringUndo)
			fx.run("purged", fixture.purgedKey)
		})
	}
}

func (fx fixture) renamedCopy() {
	fx.exec("CREATE DATABASE solo")
	for database, placement := range map[string]string{"solo": "", "shop": "(id)"} {
		in := func(text string) string { return strings.ReplaceAll(text, "$", database) }
		for _, table := range []string{"$.copied", "$.spare", "$.other"} {
			fx.create(in(table), placement)
		}
		tx, err := fx.db.BeginTx(fx.t.Context(), nil)
		fx.must(err)
		var n int
		fx.must(tx.QueryRow(in("SELECT COUNT(*) FROM $.other")).Scan(&n))
		fx.Pelorus("schema", "apply", database, "--strategy", "online", "--wait", "--sql",
			"ALTER TABLE copied MODIFY k BIGINT")
		fx.command("workflow complete --wait " + fx.mistakes(database + " --table copied")[0].GetId())
		fx.exec(in("RENAME TABLE $.copied TO $.renamed, $.spare TO $.copied"))
		fx.must(tx.QueryRow(in("SELECT COUNT(*) FROM $.other")).Scan(&n))
		err = tx.QueryRow(in("SELECT COUNT(*) FROM $.renamed")).Scan(&n)
		if !strings.Contains(fmt.Sprint(err), "renamed was altered after it began") {
			fx.t.Errorf("the old snapshot of %s has %d rows: %v", database, n, err)
		}
		fx.must(tx.Rollback())
		fx.Pelorus("schema", "apply", database, "--wait", "--sql", "RENAME TABLE renamed TO locked")
		fx.exec(in("LOCK TABLES $.locked WRITE"), in("ALTER TABLE $.locked RENAME TO $.final"), "UNLOCK TABLES")
		fx.wantRows(fx.rows("SELECT 20"), in("SELECT COUNT(*) FROM $.final"))
	}
}

// renamedCopyInRepair is like renamedCopy, but the renames go to selected shards.
func (fx fixture) renamedCopyInRepair() {
	got := fmt.Sprint(fx.Try("schema", "apply", "shop", "--shards=-80", "--sql", "RENAME TABLE far.a TO a"))
	if !strings.Contains(got, "changes far") {
		fx.t.Errorf("a rename from another database was not refused: %s", got)
	}
	for prefix, runOn := range map[string]func(shard, statement string){
		"used": func(shard, statement string) { fx.exec("USE `shop:"+shard+"`", statement, "USE shop") },
		"applied": func(shard, statement string) {
			fx.Pelorus("schema", "apply", "shop", "--shards="+shard, "--sql", statement)
		},
	} {
		in := func(text string) string { return strings.ReplaceAll(text, "$", prefix) }
		for _, table := range []string{"$_copied", "$_spare", "$_other"} {
			fx.create(in(table), "(id)")
		}
		tx, err := fx.db.BeginTx(fx.t.Context(), nil)
		fx.must(err)
		var n int
		fx.must(tx.QueryRow(in("SELECT COUNT(*) FROM $_other")).Scan(&n))
		fx.Pelorus("schema", "apply", "shop", "--strategy", "online", "--wait", "--sql",
			in("ALTER TABLE $_copied MODIFY k BIGINT"))
		fx.command("workflow complete --wait " + fx.mistakes(in("shop --table $_copied"))[0].GetId())
		for _, server := range fx.PrimaryServers() {
			runOn(server.Shard, in("RENAME TABLE $_copied TO $_tmp, $_spare TO $_copied, $_tmp TO $_spare"))
		}
		fx.must(tx.QueryRow(in("SELECT COUNT(*) FROM $_other")).Scan(&n))
		err = tx.QueryRow(in("SELECT COUNT(*) FROM $_spare")).Scan(&n)
		if !strings.Contains(fmt.Sprint(err), in("$_spare was altered after it began")) {
			fx.t.Errorf("the old snapshot of %s_spare has %d rows: %v", prefix, n, err)
		}
		fx.must(tx.Rollback())
		fx.wantRows(fx.rows("SELECT 20"), in("SELECT COUNT(*) FROM $_spare"))
	}
}

// renamedCopyInCode is like renamedCopy, but stored code does the renames.
func (fx fixture) renamedCopyInCode(flavor string) {
	const (
		rename  = "RENAME TABLE copied TO tmp, spare TO copied, tmp TO spare"
		static  = "CREATE PROCEDURE p() " + rename
		dynamic = "CREATE PROCEDURE p() BEGIN PREPARE s FROM @q; EXECUTE s; END"
		drop    = "DROP PROCEDURE p"
	)
	type steps struct{ before, after, applied []string }
	cases := map[string]steps{
		"lasting": {before: []string{dynamic}, after: []string{"SET @q = '" + rename + "'", "CALL p()"}},
		"dropped": {before: []string{static}, after: []string{"CALL p()"}, applied: []string{drop}},
		"passing": {after: []string{static, "CALL p()", drop}},
	}
	if flavor == "mariadb" {
		cases["compound"] = steps{after: []string{"BEGIN NOT ATOMIC " + rename + "; END"}}
	}
	for database, steps := range cases {
		fx.exec("CREATE DATABASE " + database)
		for _, table := range []string{".copied", ".spare", ".other"} {
			fx.create(database+table, "")
		}
		run := func(statements []string) {
			fx.exec(slices.Concat([]string{"USE " + database}, statements, []string{"USE shop"})...)
		}
		var n int
		begin := func() *sql.Tx {
			tx, err := fx.db.BeginTx(fx.t.Context(), nil)
			fx.must(err)
			fx.must(tx.QueryRow("SELECT COUNT(*) FROM " + database + ".other").Scan(&n))
			return tx
		}
		run(steps.before)
		older := begin()
		fx.Pelorus("schema", "apply", database, "--strategy", "online", "--wait", "--sql",
			"ALTER TABLE copied MODIFY k BIGINT")
		fx.command("workflow complete --wait " + fx.mistakes(database + " --table copied")[0].GetId())
		newer := begin()
		run(steps.after)
		for _, statement := range steps.applied {
			fx.Pelorus("schema", "apply", database, "--wait", "--sql", statement)
		}
		read := "SELECT COUNT(*) FROM " + database + ".spare"
		if err := older.QueryRow(read).Scan(&n); !strings.Contains(fmt.Sprint(err), "was altered after it began") {
			fx.t.Errorf("the older snapshot of %s has %d rows: %v", database, n, err)
		}
		if err := newer.QueryRow(read).Scan(&n); err != nil || n != 20 {
			fx.t.Errorf("the newer snapshot of %s has %d rows: %v", database, n, err)
		}
		fx.must(errors.Join(older.Rollback(), newer.Rollback()))
	}
	fx.command("database move passing --beside lasting --wait")
	fx.exec("CREATE PROCEDURE passing.far() RENAME TABLE spare TO lasting.t")
	if _, err := fx.db.Exec("CALL passing.far()"); !strings.Contains(fmt.Sprint(err), "involves another database") {
		fx.t.Errorf("a rename into another database was not refused: %v", err)
	}
}

func (fx fixture) renamedBetweenMoves() {
	fx.exec("CREATE DATABASE crm")
	for _, table := range []string{"crm.a", "crm.b", "crm.kept", "crm.saved"} {
		fx.create(table, "")
	}
	fx.exec("DELETE FROM crm.a", "DELETE FROM crm.b", "DELETE FROM crm.kept")
	move := func() {
		for _, server := range fx.PrimaryServers() {
			if rows, _ := fx.QueryServer(server, "SELECT COUNT(*) FROM crm.saved"); rows != "20" {
				fx.command("database move crm --no-switch --wait --to-shard=" + server.Shard)
				break
			}
		}
		id := moveID.FindString(fx.command("workflow list"))
		fx.command("workflow switch-traffic --wait " + id)
		fx.command("workflow complete --wait " + id)
	}
	move()
	fx.exec("RENAME TABLE crm.a TO crm.c, crm.b TO crm.a")
	move()
	fx.wantRefusal("renamed to crm.c", fx.mistakes("crm --table a")[0].GetId())
	fx.command("undo " + fx.mistakes("crm --table kept")[0].GetId())
	fx.wantRows(fx.rows("SELECT * FROM crm.saved"), "SELECT * FROM crm.kept")
}

// renamedDuringUndo replaces the second table while the undo waits for a row of the first.
func (fx fixture) renamedDuringUndo() {
	for _, table := range []string{"held", "later", "vacant"} {
		fx.create(table, "NONE")
	}
	fx.exec("DELETE FROM vacant", "BEGIN", "UPDATE held SET k = 0", "DELETE FROM later", "COMMIT")
	id := fx.mistakes("shop --table later")[0].GetId()
	tx, err := fx.db.BeginTx(fx.t.Context(), nil)
	fx.must(err)
	_, err = tx.Exec("UPDATE held SET k = 1")
	fx.must(err)
	outcome := make(chan string, 1)
	go func() { outcome <- fmt.Sprint(fx.Try("undo", id)) }()
	fx.WaitFor("the undo to reach the lock", func() error {
		const waiting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST " +
			"WHERE INFO LIKE '%held%FOR UPDATE%' AND ID <> CONNECTION_ID()"
		for _, server := range fx.PrimaryServers() {
			if n, _ := fx.QueryServer(server, waiting); n == "1" {
				return nil
			}
		}
		return fmt.Errorf("no statement of the undo of %s is waiting", id)
	})
	fx.exec("RENAME TABLE later TO aside, vacant TO later")
	fx.must(tx.Rollback())
	if got := <-outcome; !strings.Contains(got, "has changed during the undo") {
		fx.t.Errorf("the undo was not refused: %s", got)
	}
	fx.wantRows(nil, "SELECT * FROM later")
	fx.exec("RENAME TABLE later TO vacant, aside TO later")
	fx.command("undo " + id)
	fx.wantRows(fx.rows("SELECT 20"), "SELECT COUNT(*) FROM later")
}

// purgedKey is like unreadKey, but the statement that created the key is gone too.
func (fx fixture) purgedKey() {
	fx.create("box", "NONE")
	fx.exec("CREATE TABLE pear (id INT PRIMARY KEY, CONSTRAINT of_box FOREIGN KEY (id) REFERENCES box (id) "+
		"ON DELETE CASCADE) SHARD BY NONE", "INSERT INTO pear VALUES (1)")
	query := func(statement string) (results []string) {
		for _, primary := range fx.PrimaryServers() {
			result, err := fx.QueryServer(primary, statement)
			fx.must(err)
			results = append(results, strings.TrimSpace(result))
		}
		return results
	}
	query("FLUSH LOCAL BINARY LOGS")
	fx.WaitFor("the purge", func() error {
		query("PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY")
		if files := strings.Join(query("SHOW BINARY LOGS"), " "); strings.Count(files, ".0000") != 2 {
			return fmt.Errorf("the files are %s", files)
		}
		return nil
	})
	const cascading, plain = "DELETE FROM box WHERE id = 1", "DELETE FROM box WHERE id = 2"
	fx.exec(cascading, "ALTER TABLE pear DROP FOREIGN KEY of_box", plain, "ALTER TABLE pear ADD n INT")
	id := fx.find("box", cascading).GetId()
	_, _ = fx.Try("undo", id, "--dry-run") // it waits for the recorder
	query("DELETE FROM _pelorus.cascaded")
	query("DELETE FROM _pelorus.cascading_key")
	fx.wantRefusal("pear that were not recorded", id)
	fx.command("undo --without-cascades " + id)
	fx.command("undo " + fx.find("box", plain).GetId())
}
