package binlog

import (
	"errors"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// TestParentsOfRestoredRows writes the ancestors of restored rows directly on a server, where no
// gateway can hold the writer. The IDs 1 and 2 are on the first shard, and 4 is on the second.
func TestParentsOfRestoredRows(t *testing.T) {
	eachFlavorWithLog(t, func(*testing.T) options { return options{replicas: 1} }, func(l ddlLog) {
		step := func(name string, test func(ddlLog)) {
			l.run(name, func(fx fixture) {
				l := ddlLog{fixture: fx}
				test(l)
				l.awaitReplica()
				l.wantNoGuards()
			})
		}
		step("key types", ddlLog.guardKeyTypes)
		step("earlier transaction", ddlLog.deleteBeforeRestore)
		step("migration", ddlLog.migrateGuardedParent)
		step("failover", ddlLog.deleteAfterFailover)
		step("crash", ddlLog.deleteAfterCrash)
	})
}

func (l ddlLog) wantNoGuards() {
	for i := range l.PrimaryServers() {
		l.must(l.admin(i).EachRow(l.t.Context(), "SHOW DATABASES LIKE '%guards'", func(row []string) {
			l.t.Errorf("the restore has left %s on shard %d", row[0], i)
		}))
	}
}

// createCascade creates tables in which a delete cascades from b_CHILD through a_CHILD to CHILD.
func (l ddlLog) createCascade(child string) {
	key := ""
	for _, table := range []string{"b_" + child, "a_" + child, child} {
		l.exec("CREATE TABLE "+table+" (id INT PRIMARY KEY, n INT"+key+") SHARD BY (id)",
			"INSERT INTO "+table+" VALUES (1, 0), (2, 0), (4, 0)")
		key = ", FOREIGN KEY (id) REFERENCES " + table + " (id) ON DELETE CASCADE"
	}
}

// wantGuarded requires the first primary to refuse statements because of a foreign key.
func (l ddlLog) wantGuarded(statements ...string) {
	l.t.Helper()
	direct := l.admin(0)
	for _, sql := range statements {
		if err := direct.ExecAll(l.t.Context(), "USE shop", sql); !errno.Is(err, errno.RowIsReferenced) {
			l.t.Errorf("%s: got %v, want error 1451", sql, err)
		}
	}
}

func (l ddlLog) guardKeyTypes() {
	const columns = "s VARCHAR(9) COLLATE latin1_german1_ci, e ENUM('a', 'it''s'), d DECIMAL(6, 2), " +
		"at TIMESTAMP(3) NULL, b BINARY(2)"
	const key = "'\u00e4', 'it''s', 1.5, '2020-01-02 03:04:05.678', x'ff00'"
	l.exec("CREATE TABLE kind (id INT PRIMARY KEY, "+columns+", UNIQUE (s, e, d, at, b))",
		"CREATE TABLE thing (id INT PRIMARY KEY, n INT, "+columns+", FOREIGN KEY (n) REFERENCES thing (id), "+
			"FOREIGN KEY (s, e, d, at, b) REFERENCES kind (s, e, d, at, b) ON DELETE SET NULL ON UPDATE CASCADE)",
		"INSERT INTO kind VALUES (1, "+key+")", "INSERT INTO thing (id) VALUES (1)",
		"INSERT INTO thing VALUES (2, 1, "+key+"), (3, 1, "+key+")", "DROP TABLE thing")
	_, finish := l.stallRestoreOn(0, "thing")
	l.wantGuarded("UPDATE kind SET d = 2", "DELETE FROM kind")
	l.t.Log(finish())
	l.exec("DELETE FROM kind")
	l.wantChildren("thing", "2:1,3:1")

	// The child returns while its parent is still in the trash.
	l.exec("DROP TABLE thing", "INSERT INTO kind (id) VALUES (1)", "DROP TABLE kind")
	l.Pelorus("undo", "trash", "restore", l.entryOf("thing"))
	l.Pelorus("undo", "trash", "restore", l.entryOf("kind"))
	l.wantChildren("thing", "2:1,3:1")
}

// deleteBeforeRestore has a cascade that no guard table has seen. If it committed after the rows
// were logged, only the replica would lose a child. If it committed after the guard table was
// filled, the shard's own replica would stop, and deleteAfterFailover could not promote it.
func (l ddlLog) deleteBeforeRestore() {
	l.createCascade("early")
	l.exec("DROP TABLE early")
	id, direct, observer := l.entryOf("early"), l.admin(0), l.admin(0)
	l.must(direct.ExecAll(l.t.Context(), "BEGIN", "DELETE FROM shop.b_early WHERE id = 1"))
	restored := make(chan error, 1)
	go func() {
		_, err := l.Try("undo", "trash", "restore", id)
		restored <- err
	}()
	l.WaitFor("the restore to wait for the parent", func() error {
		_, rows, err := observer.QueryAll(l.t.Context(), "SELECT 1 FROM information_schema.PROCESSLIST "+
			"WHERE TIME > 1 AND INFO LIKE '%a_early%' AND ID <> CONNECTION_ID()")
		if err == nil && len(rows) == 0 {
			return errors.New("no statement waits")
		}
		return err
	})
	l.must(direct.ExecAll(l.t.Context(), "COMMIT"))
	l.must(<-restored)
	l.wantChildren("early", "1:0,2:0,4:0")
}

func (l ddlLog) migrateGuardedParent() {
	l.createChild("ward")
	l.exec("DROP TABLE ward")
	_, finish := l.stallRestore("ward")
	migrated := make(chan error, 1)
	go func() {
		_, err := l.Try("schema", "apply", keyspace, "--strategy", "online", "--wait",
			"--sql", "ALTER TABLE a_ward ADD COLUMN twice INT AS (2 * id) STORED")
		migrated <- err
	}()
	l.WaitFor("the cutover to wait", func() error {
		if len(migrated) > 0 {
			l.t.Fatalf("the migration has not waited: %v", <-migrated)
		}
		if out := l.Pelorus("workflow", "list", "--json"); !strings.Contains(out, "is being restored from the trash") {
			return errors.New(out)
		}
		return nil
	})
	l.wantGuarded("DELETE FROM a_ward WHERE id = 1")
	l.t.Log(finish())
	l.must(<-migrated)
	l.wantChildren("ward", "1:0,4:0")
}

func (l ddlLog) deleteAfterFailover() {
	l.createCascade("heir")
	l.exec("CREATE TABLE later (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO later VALUES (4)",
		"DROP TABLE heir, later")
	_, finish := l.stallRestore("later") // the rows of heir are in the log
	l.wantGuarded("DELETE FROM a_heir WHERE id = 1")
	old := l.PrimaryServers()[0].Port
	l.Pelorus("reparent", "planned", "shop/-80")
	l.WaitFor("the new primary", func() error {
		if primaries := l.PrimaryServers(); len(primaries) != 2 || primaries[0].Port == old {
			return errors.New("it is not listed")
		}
		return nil
	})
	l.wantGuarded("DELETE FROM b_heir WHERE id = 2")
	l.t.Log(finish())
	l.exec("DELETE FROM b_heir WHERE id = 1")
	l.wantChildren("heir", "2:0,4:0")
}

// deleteAfterCrash writes while no control node has a session that could hold a lock.
func (l ddlLog) deleteAfterCrash() {
	l.createCascade("alone")
	l.exec("TRUNCATE alone")
	_, finish := l.stallRestore("alone")
	direct := l.admin(0)
	l.Kill("control-1")
	err := direct.ExecAll(l.t.Context(), "DELETE FROM shop.b_alone")
	if !errno.Is(err, errno.RowIsReferenced) {
		l.t.Errorf("deleting the ancestors got %v, want error 1451", err)
	}
	l.Up()
	l.t.Log(finish())
	l.wantChildren("alone", "1:0,2:0,4:0")
}
