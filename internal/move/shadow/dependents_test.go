package shadow

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	// related has a table t with triggers, a self-reference, a child c, and a cycle through p.
	related = "CREATE TABLE log (n int AUTO_INCREMENT PRIMARY KEY, what varchar(20) CHARSET utf8mb4); " +
		"CREATE TABLE p (id int PRIMARY KEY, t int); " +
		"CREATE TABLE t (id int PRIMARY KEY, code int UNIQUE, up int, p int, v int, " +
		"FOREIGN KEY (up) REFERENCES t (id) ON DELETE CASCADE, CONSTRAINT t_p FOREIGN KEY (p) REFERENCES p (id)); " +
		"ALTER TABLE p ADD CONSTRAINT p_t FOREIGN KEY (t) REFERENCES t (id); " +
		"CREATE TABLE c (id int PRIMARY KEY, t int, code int, FOREIGN KEY (t) REFERENCES t (id) ON DELETE CASCADE, " +
		"CONSTRAINT by_code FOREIGN KEY (code) REFERENCES t (code) ON DELETE SET NULL); " +
		"INSERT INTO p VALUES (1, NULL); " +
		"INSERT INTO t VALUES (1, 1, NULL, 1, 0), (2, 2, 1, 1, 0), (3, 3, 2, 1, 0), (4, 4, 3, 1, 0), " +
		"(5, 5, NULL, 1, 0), (6, 6, 5, 1, 0), (7, 7, NULL, 1, 0); " +
		"INSERT INTO c VALUES (1, 4, 1), (2, 6, 7), (3, 7, 6); " +
		"CREATE TRIGGER a_second BEFORE INSERT ON t FOR EACH ROW SET NEW.v = NEW.v * 2; " +
		"SET sql_mode = 'PIPES_AS_CONCAT'; SET NAMES latin1; " +
		"CREATE TRIGGER b_first BEFORE INSERT ON t FOR EACH ROW PRECEDES a_second SET NEW.v = NEW.v + 1; " +
		"CREATE DEFINER = app@'127.0.0.1' TRIGGER logs AFTER INSERT ON t FOR EACH ROW " +
		"INSERT INTO log (what) VALUES ('é' || NEW.id); SET NAMES utf8mb4; SET sql_mode = 'ALLOW_INVALID_DATES'"
	triggersSQL = "SELECT trigger_name, event_object_table, action_timing, action_order, action_statement, definer, " +
		"sql_mode, character_set_client, collation_connection FROM information_schema.triggers " +
		"WHERE trigger_schema = '%s' AND LOCATE('" + move.ReplaceTriggerPrefix + "', trigger_name) = 0 ORDER BY 1"
)

func (f *fixture) compareRelated() {
	f.t.Helper()
	f.compare()
	f.compareQueries(triggersSQL, "SHOW CREATE TABLE %s.c", "SHOW CREATE TABLE %s.p", "SELECT * FROM %s.c ORDER BY 1",
		"SELECT what FROM %s.log ORDER BY n")
}

func TestDependents(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		must(t, (&fixture{t: t, server: s}).dial("root").ExecAll(t.Context(),
			"GRANT TRIGGER ON *.* TO app@'127.0.0.1'"))
		t.Run("cutover and revert", func(t *testing.T) { moveAndRevert(newFixture(t, s, related)) })
		t.Run("the cutover is interrupted", func(t *testing.T) { interruptCutover(newFixture(t, s, related)) })
		t.Run("a subtree is deleted", func(t *testing.T) { deleteSubtree(newFixture(t, s, related)) })
		t.Run("the root of a deleted subtree is reused", func(t *testing.T) { reuseRoot(newFixture(t, s, related)) })
		t.Run("an instant rename", func(t *testing.T) { renameInstantly(newFixture(t, s, related)) })
		t.Run("a key is added and one dropped", func(t *testing.T) { exchangeKeys(newFixture(t, s, related)) })
		t.Run("a trigger whose text has two character sets", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t ("+id+"v int); SET NAMES latin1; "+
				"CREATE TRIGGER `caf\xe9` BEFORE INSERT ON t FOR EACH ROW SET NEW.v = 1; SET NAMES utf8mb4")
			if err := f.begin("FORCE"); !errcode.Has(err, errcode.NotOnline) {
				t.Errorf("got %v, but the trigger could get another name", err)
			}
		})
		t.Run("a trigger that differs from a write block in an accent", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t ("+id+"v int); "+
				"CREATE TRIGGER p\u00e9lorus_block_plr_x BEFORE INSERT ON t FOR EACH ROW SET NEW.v = 1")
			must(t, f.begin("FORCE"))
			must(t, f.settle())
			f.swap()
			f.compareQueries(triggersSQL)
		})
		t.Run("a child in another database", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t ("+id+"v int)")
			f.in("plain", "CREATE TABLE far (t int, FOREIGN KEY (t) REFERENCES online.t (id))")
			defer f.in("plain", "DROP TABLE far")
			if err := f.begin("FORCE"); !errcode.Has(err, errcode.NotOnline) {
				t.Errorf("got %v, but the key would stay with the old table", err)
			}
		})
	})
}

func moveAndRevert(f *fixture) {
	must(f.t, f.begin("RENAME COLUMN code TO serial_no, ADD extra int"))
	must(f.t, f.settle())
	f.both("INSERT INTO t (id, v) VALUES (10, 1); CREATE TRIGGER late BEFORE UPDATE ON t FOR EACH ROW SET NEW.v = 9")
	f.swap()
	// MySQL fails with error 1146 if one statement makes both changes to this table.
	must(f.t, f.alterPlain("RENAME COLUMN code TO serial_no"))
	must(f.t, f.alterPlain("ADD extra int"))
	f.both("INSERT INTO t (id, v) VALUES (11, 2); DELETE FROM t WHERE id = 2; UPDATE t SET p = NULL WHERE id = 7")
	f.compareRelated()
	f.swap()
	must(f.t, f.alterPlain("RENAME COLUMN serial_no TO code"))
	must(f.t, f.alterPlain("DROP extra"))
	f.both("INSERT INTO t (id, v) VALUES (12, 3); DELETE FROM t WHERE id = 5")
	f.compareRelated()
}

// interruptCutover stops after the children have their keys, and before the triggers have moved.
func interruptCutover(f *fixture) {
	const clauses = "MODIFY v bigint"
	t, ctx := f.t, f.t.Context()
	must(t, f.begin(clauses))
	must(t, f.settle())
	c := f.cutover()
	c.DialAdmin = func(context.Context) (*client.Conn, error) { return nil, errors.New("the node has died") }
	must(t, errors.Join(c.Prepare(ctx), c.Block(ctx), c.Drain(ctx, longWait), c.Swap(ctx, false)))
	// These are the states between two statements of moveChildKeys and of moveTriggers.
	f.in("online", "SET foreign_key_checks = 0; ALTER TABLE p DROP FOREIGN KEY p_t, "+
		"ADD CONSTRAINT _plr_0123abcd_fk2 FOREIGN KEY (t) REFERENCES t (id); SET foreign_key_checks = 1; "+
		"DROP TRIGGER b_first")
	if err := c.Unblock(ctx); err == nil {
		t.Fatal("the table was unblocked without its triggers")
	}
	must(t, c.Conn.Close())
	app := f.dial("app")
	if _, err := app.Exec(ctx, "INSERT INTO online.t (id, v) VALUES (10, 1)"); !errno.Is(err, errno.ReadOnlyMode) {
		t.Errorf("a write while the triggers are missing: %v", err)
	}
	if _, err := app.Exec(ctx, "INSERT INTO online.c VALUES (9, 99, NULL)"); !errno.Is(err, errno.NoParentRow) {
		t.Errorf("an orphan in the child: %v", err)
	}

	// An agent without etcd knows no more than this.
	recovering := f.cutover()
	recovering.Change = Change{&migrationv1.SchemaChange{Id: f.Id, Database: f.Database}}
	must(t, recovering.Unblock(ctx))
	must(t, f.alterPlain(clauses))
	f.both("INSERT INTO t (id, v) VALUES (10, 1); DELETE FROM t WHERE id = 1")
	f.compareRelated()
	if got := f.query("SELECT id FROM " + move.StreamTable + " WHERE id LIKE '%dependents'"); got != "[]" {
		t.Errorf("the saved definitions are left: %s", got)
	}
}

// deleteSubtree removes rows by a cascade, through a row that the shadow table has never had.
func deleteSubtree(f *fixture) {
	const clauses = "MODIFY v bigint"
	must(f.t, f.begin(clauses))
	must(f.t, f.settle())
	f.stop()
	f.both("INSERT INTO t (id, up, v) VALUES (20, 5, 0); UPDATE t SET up = 20 WHERE id = 7")
	f.in("online", "UPDATE "+f.Target()+" SET up = 20 WHERE id = 7")
	f.both("DELETE FROM t WHERE id IN (2, 5)")
	f.run()
	f.swap()
	must(f.t, f.alterPlain(clauses))
	f.compareRelated()
}

// reuseRoot inserts a row with the key of one whose deletion has cascaded.
func reuseRoot(f *fixture) {
	const clauses = "MODIFY v bigint"
	must(f.t, f.begin(clauses))
	must(f.t, f.settle())
	f.stop()
	f.both("DELETE FROM t WHERE id = 2; INSERT INTO t (id, v) VALUES (2, 0)")
	f.run()
	f.swap()
	must(f.t, f.alterPlain(clauses))
	f.compareRelated()
}

// renameInstantly tries a statement that would damage the child's key if MySQL ran it instantly.
func renameInstantly(f *fixture) {
	must(f.t, f.create("RENAME COLUMN code TO serial_no, ADD extra int"))
	for _, skipsChecks := range []bool{false, true} {
		f.SkipForeignKeyChecks = &skipsChecks
		_, instant, err := CreateShadow(f.t.Context(), f.dial("root"), f.Change, f.admin())
		if err != nil || instant.Algorithm != "" && !f.conn.IsMariaDB() {
			f.t.Errorf("without checks %v: got instant %v, %v", skipsChecks, instant, err)
		}
	}
}

func exchangeKeys(f *fixture) {
	const clauses = "DROP FOREIGN KEY t_p, ADD FOREIGN KEY (v) REFERENCES kind (id)"
	f.both("CREATE TABLE kind (id int PRIMARY KEY); INSERT INTO kind VALUES (0), (2)")
	must(f.t, f.begin(clauses))
	must(f.t, f.settle())
	for _, c := range []struct{ violate, repair string }{
		{"UPDATE t SET v = 1 WHERE id = 3", "UPDATE t SET v = 2 WHERE id = 3"},
		{"DELETE FROM kind WHERE id = 2", "INSERT INTO kind VALUES (2)"},
	} {
		f.both(c.violate)
		if err := f.settle(); !errcode.Has(err, errcode.RowDoesNotFit) || !errno.Is(err, errno.NoParentRow) {
			f.t.Errorf("%s: got %v", c.violate, err)
		}
		f.both(c.repair)
		f.run()
		must(f.t, f.settle())
	}
	f.swap()
	must(f.t, f.alterPlain(clauses))
	f.compareRelated()
	// A revert brings the dropped key back.
	f.in("online", "UPDATE t SET p = 99 WHERE id = 1")
	if err := f.settle(); !errno.Is(err, errno.NoParentRow) {
		f.t.Errorf("a row that violates the dropped key: %v", err)
	}
}

func TestUsesDatabaseCollation(t *testing.T) {
	for body, want := range map[string]bool{
		"SET NEW.a = CAST(1 AS CHAR)":                                                false,
		"BEGIN DECLARE n INT; SET n = CAST(1 AS CHAR); END":                          false,
		"BEGIN DECLARE CONTINUE HANDLER FOR NOT FOUND SET done = 1; END":             false,
		"BEGIN DECLARE s VARCHAR(9) CHARACTER SET latin1; END":                       false,
		"BEGIN DECLARE s TEXT CHARSET latin1; DECLARE u varchar(9) DEFAULT 'a'; END": true,
		"BEGIN DECLARE s SET('a'); END":                                              true,
	} {
		if got := (trigger{SQL: []byte(body)}).usesDatabaseCollation(); got != want {
			t.Errorf("%s: got %v", body, got)
		}
	}
}

func TestHasMovingKey(t *testing.T) {
	for name, want := range map[string]bool{"_plr_0123abcd_fk2": true, "_plr_ibfk_1": false} {
		definition := "CREATE TABLE t (a int, CONSTRAINT " + name + " FOREIGN KEY (a) REFERENCES p (a))"
		if got := HasMovingKey(definition); got != want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestForeignKeyClauses(t *testing.T) {
	clauses := []string{
		"CONSTRAINT `a``b` FOREIGN KEY (`x`, `y`) REFERENCES `p` (`k`, `l`) ON DELETE SET NULL ON UPDATE NO ACTION",
		"CONSTRAINT `c` FOREIGN KEY (`x`) REFERENCES `other`.`p` (`k`)",
	}
	keys, err := parseForeignKeys(clauses)
	if got := strings.Join(clausesOf(keys), ", "); err != nil || got != strings.Join(clauses, ", ") {
		t.Errorf("got %s, %v", got, err)
	}
}
