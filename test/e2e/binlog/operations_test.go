package binlog

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOperationsKeepReplicasRunning runs the operations that write rows without a gateway. The IDs
// 1 and 4 are on different shards.
func TestOperationsKeepReplicasRunning(t *testing.T) {
	withBackups := func(t *testing.T) options {
		return options{Options: cluster.Options{Args: []string{"--backup-url", "file://" + servers.TempDir(t)}}}
	}
	eachFlavorWithLog(t, withBackups, func(l ddlLog) {
		step := func(name string, test func(ddlLog)) {
			l.run(name, func(fx fixture) { test(ddlLog{fixture: fx}) })
		}
		step("restore", ddlLog.restoreAroundCutover)
		step("undo", ddlLog.undoInRevertWindows)
		step("unfinished", ddlLog.unfinishedStatement)
		step("import", ddlLog.importExchanges)
		step("movetables", ddlLog.reverseExchanges)
		step("duplicates", ddlLog.keepDuplicates)
		step("refused keys", ddlLog.keepRefusedKeys)
		step("shadows", ddlLog.keepShadows)
		step("materialize", ddlLog.rebuildResults)
		step("trash", ddlLog.restoreFromTrash)
		step("unlogged duplicates", ddlLog.keepWithoutLog)
	})
}

func (l ddlLog) writeFile(text string) string {
	path := filepath.Join(l.t.TempDir(), "file")
	l.must(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// vschemaFile returns a vschema whose entries are given as JSON, with @COLUMN for a sharded table.
func (l ddlLog) vschemaFile(tables string) string {
	const sharded = `{"column_vindexes": [{"column": "$1", "name": "hash"}]}`
	return l.writeFile(`{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {` +
		regexp.MustCompile(`@(\w+)`).ReplaceAllString(tables, sharded) + "}}")
}

// awaitSame waits until a query has the same result on the replica.
func (l ddlLog) awaitSame(query string) {
	l.t.Helper()
	l.WaitFor(query, func() error {
		if err := l.replica.Check(l.t.Context()); errors.Is(err, follower.ErrStopped) {
			l.t.Fatal(err)
		}
		return l.replica.CompareQuery(l.t.Context(), l.db, query)
	})
}

// awaitKeys waits until the replica has the rows and the unique keys of a database.
func (l ddlLog) awaitKeys(database string) {
	l.t.Helper()
	l.awaitReplica(database)
	l.awaitSame("SELECT TABLE_NAME, INDEX_NAME, NON_UNIQUE FROM information_schema.STATISTICS " +
		"WHERE TABLE_SCHEMA = '" + database + "'")
}

// exchangeMails makes a change for which no order of the two shards satisfies the unique key.
func (l ddlLog) exchangeMails(table, first, second string) {
	l.t.Helper()
	set := "UPDATE " + table + " SET mail = "
	l.exec("BEGIN", set+"'none' WHERE id = 1", set+"'"+second+"' WHERE id = 4", set+"'"+first+"' WHERE id = 1",
		"COMMIT")
}

// onPrimaries runs statements in an administrator's session on each primary.
func (l ddlLog) onPrimaries(statements ...string) (all error) {
	for i := range l.PrimaryServers() {
		all = errors.Join(all, l.admin(i).ExecAll(l.t.Context(), statements...))
	}
	return all
}

func (l ddlLog) tryReadLock() error {
	db := l.DB(keyspace)
	defer db.Close()
	db.SetMaxOpenConns(1)
	_, err := db.ExecContext(l.t.Context(), "SET lock_wait_timeout = 2")
	l.must(err)
	_, err = db.ExecContext(l.t.Context(), "FLUSH TABLES WITH READ LOCK")
	return err
}

func (l ddlLog) importExchanges() {
	external := servers.StartExternal(l.t, servers.Binary(l.t, l.Flavor))
	source, err := sql.Open("mysql", "root@tcp("+external.Addr+")/?multiStatements=true")
	l.must(err)
	defer source.Close()
	_, err = source.ExecContext(l.t.Context(), `CREATE DATABASE crm; USE crm;
		CREATE TABLE acct (id INT PRIMARY KEY, mail VARCHAR(9), UNIQUE KEY by_mail (mail));
		CREATE TABLE deal (id INT AUTO_INCREMENT PRIMARY KEY, acct INT, FOREIGN KEY (acct) REFERENCES acct (id));
		CREATE TABLE late (id INT PRIMARY KEY, mail VARCHAR(9));
		INSERT INTO acct VALUES (1, 'a'), (4, 'b'); INSERT INTO late SELECT * FROM acct;
		INSERT INTO deal VALUES (1, 1), (2, 4)`)
	l.must(err)
	hosted.CreateAccount(l.t, source, hosted.RDS, "admin", password)
	l.Pelorus("import", "create", "--wait", "--skip-users", "--keyspace", keyspace,
		"--source", "mysql://admin@"+external.Addr+"/crm", "--password-file", l.writeFile(password),
		"--vschema", l.vschemaFile(`"acct": @id, "deal": @acct, "late": @id`), "crm")
	l.awaitReplica("crm")
	l.WaitFor("the refusal of a dump", func() error {
		err := l.tryReadLock()
		if err == nil {
			l.t.Fatal("a dump of the source's rows has got a position in the log")
		}
		if strings.Contains(err.Error(), "workflow shop.crm fills tables") {
			return nil
		}
		return err
	})
	l.exec("ALTER TABLE crm.acct RENAME INDEX by_mail TO mail", "CREATE UNIQUE INDEX mail ON crm.late (mail)",
		"INSERT INTO crm.late VALUES (2, 'c')")
	l.awaitReplica("crm")
	handOver := func(first, second string) {
		l.t.Helper()
		l.exchangeMails("crm.acct", first, second)
		l.exchangeMails("crm.late", first, second)
		l.exec("UPDATE crm.deal SET acct = 5 - acct")
		l.awaitReplica("crm")
	}
	handOver("b", "a")
	l.Pelorus("workflow", "switch-traffic", "shop.crm", "--wait")
	l.awaitKeys("crm")
	l.WaitFor("a dump", l.tryReadLock)

	l.Pelorus("workflow", "reverse-traffic", "shop.crm", "--wait")
	handOver("a", "b")
	l.exec("TRUNCATE crm.late", "INSERT INTO crm.late VALUES (1, 'x'), (4, 'y')")
	l.awaitReplica("crm")
	l.Pelorus("workflow", "cancel", "shop.crm", "--keep-data", "--wait")
	l.awaitKeys("crm")
}

// reverseExchanges has reverse streams fill a sharded table, which cannot be kept with a duplicate.
func (l ddlLog) reverseExchanges() {
	l.exec("CREATE DATABASE club SHARDING = AUTO",
		"CREATE TABLE club.member (id INT PRIMARY KEY, mail VARCHAR(9) UNIQUE) SHARD BY (id)",
		"INSERT INTO club.member VALUES (1, 'a'), (4, 'b')")
	l.Pelorus("database", "move-tables", "shop.members", "--source", "club", "--tables", "member", "--wait")
	l.Pelorus("workflow", "switch-traffic", "shop.members", "--wait")
	l.exchangeMails("shop.member", "b", "a")
	l.awaitSame("SELECT * FROM club.member")
	// This stands for streams that stop in the middle of an exchange of values.
	l.must(l.onPrimaries(append(move.UnblockWritesSQL("club", "member"), "UPDATE club.member SET mail = 'a'")...))
	complete := strings.Fields("workflow complete shop.members --keep-data --wait --discard-late-changes")
	out, err := l.Command(l.t.Context(), complete...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "its shards have duplicates") {
		l.t.Fatalf("the command was not refused:\n%s", out)
	}
	l.must(l.onPrimaries("UPDATE club.member SET mail = 'b' WHERE id = 1"))
	l.Pelorus(complete...)
	l.awaitSame("SELECT INDEX_NAME, NON_UNIQUE FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = 'club'")
	l.exec("DROP DATABASE club")
	l.awaitSame("SHOW DATABASES LIKE 'club'")
}

// unfinishedStatement has the second shard refuse a statement that the first has run.
func (l ddlLog) unfinishedStatement() {
	ctx := l.t.Context()
	l.exec("CREATE TABLE halfway (id INT PRIMARY KEY, old INT, n INT, UNIQUE (old, id)) SHARD BY (id)",
		"INSERT INTO halfway VALUES (1, 1, 1), (4, 4, 4)")
	onSecond := func(statement string) {
		l.must(l.admin(1).ExecAll(ctx, "SET sql_log_bin = 0", statement, "SET sql_log_bin = 1"))
	}
	onSecond("CREATE TABLE _pelorus.obstacle (a INT, b INT, FOREIGN KEY (a, b) REFERENCES shop.halfway (old, id))")
	l.exec("CREATE TABLE beside (id INT PRIMARY KEY, n INT) SHARD BY (id)", "INSERT INTO beside VALUES (1, 1), (4, 4)",
		"CREATE EVENT counting ON SCHEDULE EVERY 1 SECOND DO UPDATE halfway SET n = n + 1")
	awaitEvent := func() {
		lowest := func() (n int) {
			l.must(l.db.QueryRow("SELECT MIN(n) FROM halfway").Scan(&n))
			return n
		}
		before := lowest()
		l.WaitFor("the event", func() error {
			if lowest() == before {
				return errors.New("it has not run on both shards")
			}
			return nil
		})
	}
	awaitEvent()
	l.exec("ALTER TABLE halfway DROP KEY old, DROP COLUMN old")
	const write = "UPDATE halfway SET n = n + 1"
	impatient := l.session(l.db)
	impatient.exec("SET lock_wait_timeout = 1")
	// If the event wrote new rows before a cross-shard transaction and old rows after it, no
	// position of the statement would be right.
	for range 3 {
		impatient.wantError(write, "PLR1859")
		l.exec("UPDATE beside SET n = n + 1")
		l.must(l.admin(1).ExecAll(ctx, "UPDATE shop.halfway SET old = old + 1, n = n + 1"))
	}
	l.awaitSame("SELECT * FROM shop.beside")
	impatient.exec("SET lock_wait_timeout = DEFAULT")
	onSecond("DROP TABLE _pelorus.obstacle")
	_, rows, _ := strings.Cut(l.Pelorus("workflow", "list", "--kind", "ddl"), "\n")
	id, _, _ := strings.Cut(rows, " ")
	l.Pelorus("workflow", "resume", id, "--wait")
	awaitEvent()
	l.exec("DROP EVENT counting", write)
	l.awaitSame("SELECT * FROM shop.halfway")
}

func (l ddlLog) rebuildResults() {
	l.exec("CREATE DATABASE reports SHARDING = AUTO",
		"CREATE TABLE sale (id INT PRIMARY KEY, buyer INT NOT NULL, seller INT)",
		"INSERT INTO sale VALUES (1, 1, 1), (2, 4, 4)")
	l.Pelorus("vschema", "apply", "reports", "--file",
		l.vschemaFile(`"bought": @buyer, "sold": @seller, "everywhere": {"type": "reference"}`))
	results := []string{"bought", "sold", "everywhere"}
	for _, name := range results {
		l.Pelorus("database", "materialize", "shop."+name, "--source", keyspace, "--target", "reports",
			"--into", name, "--wait", "--query", "SELECT id, buyer, seller FROM sale")
	}
	await := func() {
		l.t.Helper()
		for _, name := range results {
			l.WaitFor("the rows of "+name, func() error {
				const rows = "SELECT GROUP_CONCAT(id, buyer, seller ORDER BY id) FROM "
				var got, want string
				err := errors.Join(l.db.QueryRowContext(l.t.Context(), rows+"reports."+name).Scan(&got),
					l.db.QueryRowContext(l.t.Context(), rows+"sale").Scan(&want))
				if err == nil && got != want {
					err = fmt.Errorf("got %s, want %s", got, want)
				}
				return err
			})
			l.awaitSame("SELECT * FROM reports." + name)
		}
	}
	const exchange = "UPDATE sale SET buyer = 5 - buyer, seller = 5 - seller"
	for _, statements := range [][]string{
		{}, {exchange}, {"ALTER TABLE sale MODIFY id BIGINT", "INSERT INTO sale VALUES (1 << 40, 1, 4)"}, {exchange},
	} {
		l.exec(statements...)
		await()
	}
	for _, name := range results {
		l.Pelorus("workflow", "cancel", "shop."+name, "--keep-data", "--wait")
	}
	l.awaitKeys("reports")
}

func (l ddlLog) entryOf(name string) string {
	return regexp.MustCompile(`(drop-\w+) .*` + name).FindStringSubmatch(l.Pelorus("undo", "trash", "list"))[1]
}

func (l ddlLog) restoreFromTrash() {
	l.exec("CREATE TABLE memo (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO memo VALUES (1), (4)", "TRUNCATE memo")
	// The first check of the restore cannot see this row.
	txn, err := l.db.BeginTx(l.t.Context(), nil)
	l.must(err)
	_, err = txn.ExecContext(l.t.Context(), "INSERT INTO memo VALUES (1)")
	l.must(err)
	id, refused := l.entryOf("memo"), make(chan string, 1)
	go func() { refused <- fmt.Sprint(l.Try("undo", "trash", "restore", id)) }()
	store, err := etcd.Open(l.EtcdConfig())
	l.must(err)
	defer store.Close()
	l.WaitFor("the restore to wait for the row", func() error {
		d, err := topo.New(store).Database(l.t.Context(), keyspace)
		if err == nil && len(d.Barriers) == 0 {
			return errors.New("it has raised no barrier")
		}
		return err
	})
	l.must(txn.Commit())
	if out := <-refused; !strings.Contains(out, "it has new rows") {
		l.t.Errorf("the restore was not refused: %s", out)
	}
	l.exec("DELETE FROM memo")
	l.Pelorus("undo", "trash", "restore", id)
	l.awaitReplica()

	if l.Flavor == servers.MariaDB {
		l.restoreSpecialTables()
		return
	}
	// The server refuses the rename, when the consumers have the rows already.
	l.exec("CREATE DATABASE odd", "CREATE TABLE odd.parent (id INT PRIMARY KEY)", "INSERT INTO odd.parent VALUES (1)",
		"DROP TABLE odd.parent")
	_ = l.onPrimaries("SET sql_log_bin = 0, foreign_key_checks = 0", // only the home has the database
		"CREATE TABLE odd.child (id BIGINT, FOREIGN KEY (id) REFERENCES odd.parent (id))")
	out := fmt.Sprint(l.Try("undo", "trash", "restore", l.entryOf("parent")))
	if !strings.Contains(out, "server says") {
		l.t.Errorf("the server has not refused the restore: %s", out)
	}
	l.exec("CREATE TABLE odd.pause (id INT PRIMARY KEY)")
	l.awaitSame("SHOW TABLES FROM odd LIKE 'p%'")
}

func (l ddlLog) restoreSpecialTables() {
	l.exec("CREATE DATABASE vault", "USE vault", "CREATE SEQUENCE ticket", "SELECT NEXTVAL(ticket)", "USE shop",
		"CREATE TABLE vault.price (id INT PRIMARY KEY, n INT) WITH SYSTEM VERSIONING",
		"INSERT INTO vault.price VALUES (1, 1), (2, 2)", "UPDATE vault.price SET n = 3", "DROP DATABASE vault")
	l.Pelorus("undo", "trash", "restore", l.entryOf("vault"))
	l.exec("UPDATE vault.price SET n = 4")
	l.awaitReplica("vault")
	l.awaitSame("SELECT id, n, row_start, row_end FROM vault.price FOR SYSTEM_TIME ALL")

	l.exec("DROP TABLE vault.price", "DROP TABLE vault.ticket")
	l.moveElsewhere("vault")
	l.Pelorus("undo", "trash", "restore", l.entryOf("ticket"))
	l.awaitReplica("vault")
	var next int
	l.must(l.DB("vault").QueryRowContext(l.t.Context(), "SELECT NEXTVAL(ticket)").Scan(&next))
	if next <= 1 {
		l.t.Errorf("the restored sequence repeats %d", next)
	}
}

// moveElsewhere moves a compact database to the other shard.
func (l ddlLog) moveElsewhere(database string) {
	l.t.Helper()
	if _, err := l.Try("database", "move", database, "--to-shard=80-", "--wait"); err != nil {
		l.t.Log(err)
		l.Pelorus("database", "move", database, "--to-shard=-80", "--wait")
	}
}

func (l ddlLog) undoInRevertWindows() {
	l.exec("CREATE TABLE addr (id INT PRIMARY KEY, zip INT) SHARD BY (id)", "INSERT INTO addr VALUES (1, 1), (4, 4)")
	undoAfter := func(alter string) (string, error) {
		l.Pelorus("schema", "apply", keyspace, "--strategy", "online", "--wait", "--sql", alter)
		l.exec("DELETE FROM addr")
		list := l.Pelorus("undo", "list", keyspace, "--table", "addr", "--newest", "--json")
		var found struct{ Transactions []struct{ ID string } }
		l.must(json.Unmarshal([]byte(list), &found))
		return l.Try("undo", found.Transactions[0].ID)
	}
	_, err := undoAfter("ALTER TABLE addr ADD n INT FIRST, MODIFY zip BIGINT")
	l.must(err)
	var rows int
	l.must(l.db.QueryRowContext(l.t.Context(), "SELECT COUNT(*) FROM addr WHERE zip = id").Scan(&rows))
	if rows != 2 {
		l.t.Errorf("the undo has restored %d rows", rows)
	}
	if out := fmt.Sprint(undoAfter("ALTER TABLE addr DROP zip")); !strings.Contains(out, "end its revert window") {
		l.t.Errorf("an undo has restored rows without their original values: %s", out)
	}
	l.awaitReplica()
}

// restoreAroundCutover moves a database between the steps copy and publish of a restore.
func (l ddlLog) restoreAroundCutover() {
	l.exec("CREATE DATABASE tenant", "CREATE TABLE tenant.note (id INT PRIMARY KEY)",
		"INSERT INTO tenant.note VALUES (1), (4)",
		"CREATE TABLE tenant.rate (id INT AUTO_INCREMENT PRIMARY KEY, f FLOAT DEFAULT 1.0000001)",
		"INSERT INTO tenant.rate () VALUES (), ()", "DELETE FROM tenant.rate WHERE id = 2", "DROP TABLE tenant.rate")
	l.Pelorus("backup", "create", keyspace, "--wait")
	store, err := etcd.Open(l.EtcdConfig())
	l.must(err)
	defer store.Close()
	tp := topo.New(store)
	var id string
	// This fake cutover keeps the restore from publishing.
	fake := []*claim.Claim{claim.CutsOver.On(claim.Path{Keyspace: keyspace})}
	l.must(run.Hold(l.t.Context(), tp, "a test", fake, func(ctx context.Context) error {
		id = regexp.MustCompile(`shop\.restore-table[\w-]*`).FindString(
			l.Pelorus("backup", "restore", "tenant", "--table", "note", "--into-table", "note_old"))
		l.WaitFor("the copy", func() error {
			w, _, err := tp.Workflow(ctx, id)
			if err == nil && w.GetFacts()["filled"] == nil {
				err = errors.New("it has not ended")
			}
			return err
		})
		l.moveElsewhere("tenant")
		return nil
	}))
	l.awaitSame("SELECT * FROM tenant.note_old")
	l.awaitReplica("tenant")
	var rows int
	l.must(l.db.QueryRowContext(l.t.Context(), "SELECT COUNT(*) FROM tenant.note_old").Scan(&rows))
	if rows != 2 {
		l.t.Errorf("the restored table has %d rows", rows)
	}

	// The trash of the old home still has this table.
	l.Pelorus("undo", "trash", "restore", l.entryOf("rate"))
	l.exec("INSERT INTO tenant.rate () VALUES ()")
	const exact = "SELECT COUNT(*) FROM tenant.rate WHERE id > 2 AND f > 1"
	l.must(l.db.QueryRowContext(l.t.Context(), exact).Scan(&rows))
	if rows != 1 {
		l.t.Error("the table from the trash has lost its counter or its default")
	}
	l.awaitReplica("tenant")
}
