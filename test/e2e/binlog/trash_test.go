package binlog

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	restores "github.com/pelorusdb/pelorus/internal/ops/trash"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestInterruptedTrashRestores requires a replica to stay equal, whatever happens to a restore. The
// workflow also loses its executor once at each of its points. The IDs 1 and 2 are on the first
// shard, and 4 is on the second.
func TestInterruptedTrashRestores(t *testing.T) {
	var crashes string
	withCrashes := func(t *testing.T) options {
		crashes = servers.TempDir(t)
		return options{Options: cluster.Options{Failpoints: true, Env: []string{"PELORUS_WORKFLOW_CRASHES=" + crashes}}}
	}
	eachFlavorWithLog(t, withCrashes, func(l ddlLog) {
		step := func(name string, test func(ddlLog)) {
			l.run(name, func(fx fixture) {
				test(ddlLog{fixture: fx})
				fx.awaitReplica()
				ddlLog{fixture: fx}.wantNoGuards()
			})
		}
		step("crashes", func(l ddlLog) {
			l.restoreUnderWrites("crashed", func() {})
			if points, _ := os.ReadDir(filepath.Join(crashes, restores.KindRestore)); len(points) < 14 {
				l.t.Errorf("the restore has crashed only at %v", points)
			}
		})
		step("half refused", ddlLog.refuseOnOneShard)
		step("event", ddlLog.refuseForEvent)
		step("other database", ddlLog.refuseForOtherDatabase)
		step("unknown code", ddlLog.holdUnknownCode)
		step("cancel", ddlLog.cancelRestore)
		step("parallel", ddlLog.restoreInParallel)
		step("purge", ddlLog.purgeDuringRestore)
		step("killed processes", func(l ddlLog) {
			l.restoreUnderWrites("killed", func() {
				for _, p := range l.Processes() {
					if p.Role == devcluster.RoleControl || p.Role == devcluster.RoleTablet {
						l.Kill(p.Name)
					}
				}
			})
		})
		l.enableDuringMigration()
	})
}

// admin returns an administrator's session on the ith primary.
func (l ddlLog) admin(i int) *client.Conn {
	logins, err := credentials.Load(filepath.Join(l.Dir, "credentials.yaml"))
	l.must(err)
	conn, err := client.Dial(l.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", l.PrimaryServers()[i].Port),
		User: logins.DBA.User, Password: logins.DBA.On(l.PrimaryServers()[i]).Secret(),
	})
	l.must(err)
	l.t.Cleanup(func() { conn.Close() })
	return conn
}

// awaitLockWait returns when a statement with some text waits for a table on the ith primary.
func (l ddlLog) awaitLockWait(i int, text string) {
	conn := l.admin(i)
	l.WaitFor("a wait for "+text, func() error {
		_, rows, err := conn.QueryAll(l.t.Context(), "SELECT 1 FROM information_schema.PROCESSLIST "+
			"WHERE STATE LIKE 'Waiting for table%' AND INFO LIKE '%"+text+"%'")
		if err == nil && len(rows) == 0 {
			return errors.New(fmt.Sprint(l.Try("workflow", "list", "--all", "--json", "--kind", restores.KindRestore)))
		}
		return err
	})
}

// stallRestore starts a restore, and returns when the second shard is about to log the rows of a
// table. finish lets it go on, and returns the command's output when the workflow has ended.
func (l ddlLog) stallRestore(table string) (id string, finish func() string) {
	return l.stallRestoreOn(1, table)
}

// stallRestoreOn is stallRestore for the ith shard.
func (l ddlLog) stallRestoreOn(i int, table string) (id string, finish func() string) {
	id = l.entryOf(table)
	holding, gate, lock := trash.HoldingDatabase(id, keyspace), l.admin(i), l.admin(i)
	// The guard tables are filled from the kept table, so that can be locked only afterward.
	scratch := holding + "._pelorus_logged_rows"
	l.must(gate.ExecAll(l.t.Context(), "SET sql_log_bin = 0",
		"CREATE TABLE IF NOT EXISTS "+scratch+" (id INT PRIMARY KEY)", "LOCK TABLES "+scratch+" WRITE"))
	output := make(chan string, 1)
	go func() { output <- fmt.Sprint(l.Try("undo", "trash", "restore", id)) }()
	l.awaitLockWait(i, "logged_rows")
	l.must(lock.ExecAll(l.t.Context(), "LOCK TABLES "+holding+"."+table+" WRITE"))
	gate.Close()
	l.awaitLockWait(i, "logged_rows LIKE")
	return id, func() string {
		lock.Close()
		l.WaitFor("the end of the restore", func() error {
			out, err := l.Try("workflow", "list", "--kind", restores.KindRestore)
			if strings.Contains(out, id) {
				return errors.New(out)
			}
			return err
		})
		return <-output
	}
}

func (l ddlLog) createChild(child string) {
	l.exec("CREATE TABLE a_"+child+" (id INT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO a_"+child+" VALUES (1), (2), (4)",
		"CREATE TABLE "+child+" (id INT PRIMARY KEY, n INT, FOREIGN KEY (id) REFERENCES a_"+child+" (id)) "+
			"SHARD BY (id)",
		"INSERT INTO "+child+" VALUES (1, 0), (4, 0)")
}

func (l ddlLog) wantChildren(table, want string) {
	l.t.Helper()
	var got string
	query := "SELECT IFNULL(GROUP_CONCAT(id, ':', n ORDER BY id), '') FROM " + table
	l.must(l.db.QueryRowContext(l.t.Context(), query).Scan(&got))
	if got != want {
		l.t.Errorf("%s has %q, want %q", table, got, want)
	}
}

// restoreUnderWrites sends writes whose outcome shows whether they have waited for the restore.
func (l ddlLog) restoreUnderWrites(table string, fault func()) {
	l.createChild(table)
	l.exec("CREATE TABLE b_"+table+" (id INT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO b_"+table+" VALUES (1), (2), (4)",
		"ALTER TABLE a_"+table+" ADD FOREIGN KEY (id) REFERENCES b_"+table+" (id) ON DELETE CASCADE", "TRUNCATE "+table)
	_, finish := l.stallRestore(table)
	fault()
	writes := map[string]string{
		"INSERT INTO " + table + " VALUES (1, 7)":     "Error 1062",
		"UPDATE " + table + " SET n = 1 WHERE id = 4": "<nil>",
		"DELETE FROM b_" + table + " WHERE id = 4":    "Error 1451",
		"DELETE FROM a_" + table + " WHERE id = 1":    "Error 1451",
	}
	results := make(chan error, len(writes))
	write := func(ctx context.Context, sql, want string) error {
		if _, err := l.db.ExecContext(ctx, sql); !strings.Contains(fmt.Sprint(err), want) {
			return fmt.Errorf("%s: got %v, want %s", sql, err, want)
		}
		return nil
	}
	for sql, want := range writes {
		go func() { results <- write(l.t.Context(), sql, want) }()
	}
	l.Up() // it restarts the processes that the fault has ended
	l.t.Log(finish())
	for range writes {
		l.must(<-results)
	}
	l.wantChildren(table, "1:0,4:1")
}

// refuseOnOneShard has a client of the first server fill the table, as an event could.
func (l ddlLog) refuseOnOneShard() {
	l.createChild("half")
	l.exec("TRUNCATE half")
	id, finish := l.stallRestore("half")
	direct, inserted := l.admin(0), make(chan error, 1)
	go func() { inserted <- direct.ExecAll(l.t.Context(), "INSERT INTO shop.half VALUES (2, 2)") }()
	l.awaitLockWait(0, "shop.half")
	if out := finish(); !strings.Contains(out, "it has new rows") {
		l.t.Errorf("the restore was not refused: %s", out)
	}
	l.must(<-inserted)
	l.wantChildren("half", "2:2,4:0")
	l.awaitReplica()
	l.exec("DELETE FROM half WHERE id = 2", "UPDATE half SET n = 5")
	l.Pelorus("undo", "trash", "restore", id)
	l.wantChildren("half", "1:0,4:5")
}

func (l ddlLog) refuseForEvent() {
	l.exec("CREATE TABLE tick (id INT PRIMARY KEY, n INT)", "INSERT INTO tick VALUES (1, 0)",
		"CREATE PROCEDURE add_tick() INSERT INTO tick VALUES (1, 7)",
		"CREATE EVENT ticker ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO CALL add_tick()", "TRUNCATE tick")
	id := l.entryOf("tick")
	out := fmt.Sprint(l.Try("undo", "trash", "restore", id, "--dry-run"))
	if !strings.Contains(out, "event shop.ticker may write") {
		l.t.Fatalf("the restore was not refused: %s", out)
	}
	l.exec("ALTER EVENT ticker DISABLE")
	l.Pelorus("undo", "trash", "restore", id)
	l.wantChildren("tick", "1:0")
}

func (l ddlLog) refuseForOtherDatabase() {
	const later = " ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO "
	l.exec("CREATE DATABASE jobs")
	l.Pelorus("database", "move", "jobs", "--beside", keyspace, "--wait")
	l.exec("CREATE TABLE jobs.tock (id INT PRIMARY KEY)",
		"CREATE EVENT jobs.harmless"+later+"DELETE FROM tock", "CREATE TABLE clock (id INT PRIMARY KEY)",
		"CREATE TABLE tock (id INT PRIMARY KEY, n INT, FOREIGN KEY (id) REFERENCES clock (id))",
		"INSERT INTO clock VALUES (1)", "INSERT INTO tock VALUES (1, 0)",
		"CREATE PROCEDURE add_tock() INSERT INTO tock VALUES (1, 7)", "TRUNCATE tock")
	id := l.entryOf("tock")
	for _, c := range []struct{ object, definition, named string }{
		{"EVENT jobs.e", later + "INSERT INTO shop.tock VALUES (1, 7)", "event jobs.e"},
		{"EVENT jobs.e", later + "CALL shop.add_tock()", "event jobs.e"},
		{"EVENT jobs.e", later + "DELETE FROM shop.clock", "event jobs.e"},
		{"PROCEDURE jobs.p", "() DELETE FROM shop.tock", "code of jobs.p"},
		{"TRIGGER jobs.t", " AFTER DELETE ON jobs.tock FOR EACH ROW DELETE FROM shop.tock", "code of jobs.tock"},
	} {
		l.exec("CREATE " + c.object + c.definition)
		if out := fmt.Sprint(l.Try("undo", "trash", "restore", id)); !strings.Contains(out, c.named+" may write") {
			l.t.Errorf("%s%s has not prevented the restore: %s", c.object, c.definition, out)
		}
		l.exec("DROP " + c.object)
	}
	l.exec("CREATE EVENT jobs.e"+later+"CALL shop.add_tock()", "ALTER EVENT jobs.e DISABLE")
	l.Pelorus("undo", "trash", "restore", id)
	l.wantChildren("tock", "1:0")
}

// holdUnknownCode tries to delete a parent of the restored rows in ways that no plan shows.
func (l ddlLog) holdUnknownCode() {
	const remove = "DELETE FROM shop.owner"
	const removingBody = " BEGIN " + remove + "; RETURN 1; END"
	l.exec("CREATE DATABASE tools")
	l.Pelorus("database", "move", "tools", "--beside", keyspace, "--wait")
	l.exec("CREATE TABLE owner (id INT PRIMARY KEY)", "CREATE TABLE tools.notes (id INT PRIMARY KEY)",
		"CREATE TABLE pet (id INT PRIMARY KEY, n INT, FOREIGN KEY (id) REFERENCES owner (id))",
		"INSERT INTO owner VALUES (1)", "INSERT INTO pet VALUES (1, 0)", "TRUNCATE pet",
		"CREATE FUNCTION disown() RETURNS INT READS SQL DATA"+removingBody,
		"CREATE VIEW disowning AS SELECT disown() AS n",
		"CREATE PROCEDURE tools.run(q TEXT) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END",
		"CREATE PROCEDURE tools.relay(q TEXT) CALL run(q)",
		"CREATE PROCEDURE tools.note() INSERT INTO notes VALUES (1)",
		"CREATE EVENT tools.e ON SCHEDULE EVERY 1 SECOND DISABLE DO "+remove,
		"CREATE USER toolsmith IDENTIFIED BY 'Tool-smith-1'", "GRANT ALL ON tools.* TO toolsmith",
		"CREATE DEFINER = toolsmith EVENT tools.borrower ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' "+
			"DO CALL relay('DO 1')")
	id := l.entryOf("pet")
	if out := fmt.Sprint(l.Try("undo", "trash", "restore", id, "--dry-run")); !strings.Contains(out, "tools.borrower") {
		l.t.Errorf("an event that borrows privileges has not prevented the restore: %s", out)
	}
	l.exec("DROP EVENT tools.borrower", "CREATE DATABASE guest")
	l.Pelorus("database", "move", "guest", "--beside", keyspace, "--wait")
	l.exec("CREATE USER visitor IDENTIFIED BY 'Visi-tor-1'", "GRANT ALL ON guest.* TO visitor",
		"CREATE DEFINER = visitor PROCEDURE guest.invoked() SQL SECURITY INVOKER "+remove)

	direct := l.admin(0)
	checkScheduler := func(want string) error {
		_, rows, err := direct.QueryAll(l.t.Context(), "SELECT 1 FROM DUAL WHERE @@event_scheduler = '"+want+"'")
		if err == nil && len(rows) == 0 {
			return errors.New("the event scheduler is not " + want)
		}
		return err
	}
	l.WaitFor("events to run", func() error { return checkScheduler("ON") })
	_, finish := l.stallRestoreOn(0, "pet")
	l.must(checkScheduler("OFF"))
	for _, sql := range []string{"CREATE EVENT late ON SCHEDULE AT NOW() DO DELETE FROM pet", "DELETE FROM pet"} {
		if out := fmt.Sprint(l.Try("schema", "apply", keyspace, "--sql", sql)); !strings.Contains(out, "may reach") {
			l.t.Errorf("schema apply has not refused %s: %s", sql, out)
		}
	}
	try := func(database, sql string) error {
		conn, err := l.db.Conn(l.t.Context())
		if err != nil {
			return err
		}
		defer conn.Raw(func(any) error { return driver.ErrBadConn }) // the pool must not reuse it
		for _, step := range []string{"USE `" + database + "`", "SET lock_wait_timeout = 1", sql} {
			if _, err := conn.ExecContext(l.t.Context(), step); err != nil {
				return err
			}
		}
		return nil
	}
	held := [][2]string{
		{"tools", "ALTER EVENT e ENABLE"},
		{"tools", "CREATE EVENT soon ON SCHEDULE AT NOW() DO CALL run('" + remove + "')"},
		{"tools", "CALL run('" + remove + "')"},
		{"tools", "CALL relay('" + remove + "')"},
		{"guest", "CALL invoked()"},
		{"shop", "SET @n = disown()"},
		{"shop", "SELECT n FROM disowning"},
		{"shop:-80", remove},
	}
	fanout.Do(len(held), held, func(_ int, c [2]string) {
		if err := try(c[0], c[1]); !strings.Contains(fmt.Sprint(err), "PLR1859") {
			l.t.Errorf("%s in %s was not held: %v", c[1], c[0], err)
		}
	})
	if err := try("tools", "CALL note()"); err != nil {
		l.t.Errorf("a procedure whose reach is known got %v", err)
	}
	waiting := make(chan error, 1)
	go func() {
		_, err := l.db.ExecContext(l.t.Context(), "SET @n = disown()")
		waiting <- err
	}()
	l.t.Log(finish())
	for _, err := range []error{<-waiting, try("guest", "CALL invoked()"), try("tools", "CALL run('"+remove+"')")} {
		if !strings.Contains(fmt.Sprint(err), "Error 1451") {
			l.t.Errorf("after the restore, deleting the parent got %v", err)
		}
	}
	l.wantChildren("pet", "1:0")
	l.WaitFor("events to run again", func() error { return checkScheduler("ON") })
}

func (l ddlLog) cancelRestore() {
	l.createChild("unwanted")
	l.exec("DROP TABLE unwanted, a_unwanted")
	id, finish := l.stallRestore("unwanted")
	l.Pelorus("workflow", "cancel", "shop.restore-"+id)
	l.t.Log(finish())
	l.wantNoGuards()
	l.awaitSame("SHOW TABLES FROM shop LIKE '%unwanted'")
	// Outside its entries, a vschema remembers the placements of dropped tables.
	doc, err := vschema.Parse(l.Pelorus("vschema", "show", keyspace))
	l.must(err)
	if strings.Contains(fmt.Sprint(doc.Tables), "unwanted") {
		l.t.Errorf("the cancel has left entries: %s", doc.Encode())
	}

	// The second attempt finds the parent and its child on the replica.
	_, finish = l.stallRestore("unwanted")
	find := "SET @id = IS_USED_LOCK('" + trash.HoldingDatabase(id, keyspace) + "')"
	l.must(l.admin(1).ExecAll(l.t.Context(), find, "KILL @id"))
	l.t.Log(finish())
	l.wantChildren("unwanted", "1:0,4:0")
}

func (l ddlLog) purgeDuringRestore() {
	l.createChild("purged")
	l.exec("TRUNCATE purged")
	id, finish := l.stallRestore("purged")
	l.Pelorus("undo", "trash", "purge", id)
	l.t.Log(finish())
	l.exec("INSERT INTO purged VALUES (1, 1)")
	l.wantChildren("purged", "1:1")
}

// enableDuringMigration ends the log, and so must come last.
func (l ddlLog) enableDuringMigration() {
	l.Pelorus("changes", "binlog", "disable", keyspace)
	store, err := etcd.Open(l.EtcdConfig())
	l.must(err)
	defer store.Close()
	fake := claim.Migration(claim.Path{Keyspace: keyspace, Database: keyspace, Tables: []string{"t"}}, false)
	l.must(run.Hold(l.t.Context(), topo.New(store), "a fake cutover", fake, func(context.Context) error {
		l.wantOutput("changes binlog enable shop", "a fake cutover")
		return nil
	}))
	l.wantOutput("changes binlog enable shop", "enabled the merged binlog")
}

// restoreInParallel has several restores write the vschema. One of them ends a revert window.
func (l ddlLog) restoreInParallel() {
	var ids []string
	for _, table := range []string{"altered", "second", "third", "fourth"} {
		l.exec("CREATE TABLE "+table+" (id INT PRIMARY KEY, n INT) SHARD BY (id)",
			"INSERT INTO "+table+" VALUES (1, 0), (4, 0)")
		if table == "altered" {
			l.Pelorus("schema", "apply", keyspace, "--strategy", "online", "--wait",
				"--sql", "ALTER TABLE altered MODIFY n BIGINT")
			l.exec("TRUNCATE altered")
		} else {
			l.exec("DROP TABLE " + table)
		}
		ids = append(ids, l.entryOf(table))
	}
	out, err := l.Command(l.t.Context(), "undo", ids[0], "--dry-run").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "can no longer be reverted") {
		l.t.Errorf("the dry run does not name the revert window: %v\n%s", err, out)
	}
	l.must(fanout.All(len(ids), ids, func(_ int, id string) error {
		_, err := l.Try("undo", id)
		return err
	}))
}
