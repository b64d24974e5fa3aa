package onlineddl

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/failpoint"
)

// value returns the result of a query for one value.
func (f *fixture) value(query string) (out string) {
	f.t.Helper()
	if err := f.db.QueryRow(query).Scan(&out); err != nil {
		f.t.Fatalf("%s: %v", query, err)
	}
	return out
}

func (f *fixture) wantValue(query, want string) {
	f.t.Helper()
	if got := f.value(query); got != want {
		f.t.Errorf("%s: got %s, want %s", query, got, want)
	}
}

// onServers waits until all servers return what check accepts. It gets their results.
func (f *fixture) onServers(query string, check func(results []string) bool) {
	f.t.Helper()
	f.WaitFor(query, func() error {
		var results []string
		for _, p := range f.Processes() {
			if p.Role != devcluster.RoleMysqld {
				continue
			}
			out, err := f.QueryServer(p, query)
			if err != nil {
				return err
			}
			results = append(results, strings.TrimSpace(out))
		}
		if !check(results) {
			return fmt.Errorf("the servers return %q", results)
		}
		return nil
	})
}

func distinct(results []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(results)))
}

// addDependents gives t two triggers and a child. The result checks them, and drops the child.
func (f *fixture) addDependents() (check func()) {
	f.exec("CREATE TRIGGER b_first BEFORE UPDATE ON t FOR EACH ROW SET NEW.note = 'n '",
		"CREATE TRIGGER a_second BEFORE UPDATE ON t FOR EACH ROW SET NEW.note = CONCAT(NEW.note, NEW.n)",
		"CREATE TABLE child (t int PRIMARY KEY)")
	_, _ = f.db.Exec("ALTER VSCHEMA ON child ADD VINDEX hash(t)") // it exists after the first call
	f.exec("ALTER TABLE child ADD CONSTRAINT child_t FOREIGN KEY (t) REFERENCES t (id)")
	const describe = "SELECT trigger_name, event_object_table, action_order, definer, sql_mode, " +
		"character_set_client FROM information_schema.triggers WHERE trigger_schema = 'shop' AND " +
		"LOCATE('" + move.ReplaceTriggerPrefix + "', trigger_name) = 0 UNION ALL " +
		"SELECT constraint_name, referenced_table_name, 0, '', '', '' FROM " +
		"information_schema.referential_constraints WHERE constraint_schema = 'shop' ORDER BY 1"
	var before []string
	f.onServers(describe, func(results []string) bool {
		before = distinct(results)
		return len(before) == 1 && strings.Contains(before[0], "child_t")
	})
	return func() {
		defer f.exec("DROP TABLE child")
		f.onServers(describe, func(results []string) bool { return slices.Equal(distinct(results), before) })
		// Each update of the load must have run both triggers, in their order.
		f.wantValue("SELECT COUNT(*) FROM t WHERE n <> 0 AND note <> CONCAT('n ', n)", "0")
		f.exec(fmt.Sprintf("INSERT INTO child VALUES (%d), (%d)", lowKey, highKey))
		if _, err := f.db.Exec(fmt.Sprintf("DELETE FROM t WHERE id = %d", highKey)); errno(err) != 1451 {
			f.t.Errorf("deleting a parent row: %v", err)
		}
	}
}

// TestDependents kills the control node at each point of a cutover. The agents must move the
// triggers and keys by themselves, and the replicas must follow.
func TestDependents(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		f := start(t, flavor, "--replicas=1")
		f.run("cutover and revert under load", func(f *fixture) {
			check, l := f.addDependents(), f.load()
			m := f.want("switched", apply("online", widen, "--wait")...)
			l.progress()
			f.want("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
			l.check(false)
			check()
		})
		f.run("AUTO_INCREMENT without a key", numberWithoutKey)
		f.run("a transaction waits for a blocking copy", waitForCopy)
		f.run("AUTO_INCREMENT online", numberOnline)
		f.run("AUTO_INCREMENT in a reference table", numberReference)
		f.run("a sharding column is renamed", renameShardingColumn)
		f.run("a foreign key is added", addForeignKey)
		f.run("another database", otherDatabase)

		c := newCrashingControl(f)
		for _, point := range []string{"blocked", "decided", "swapped"} {
			f.run("the control node dies when "+point, func(f *fixture) {
				check, l := f.addDependents(), f.load()
				c.fire(f, inside(point), "online", widen)
				<-c.exited
				l.progress()
				c.start()
				f.awaitState(f.newest(), "switched")
				l.check(true)
				check()
			})
		}
		for _, point := range []string{"blocked", "decided"} {
			f.run("the control node dies when a blocking copy is "+point, func(f *fixture) {
				f.crashWhileNumbering(c, point)
			})
		}
	})
}

// createTag creates a sharded table with ten rows and no key.
func (f *fixture) createTag() {
	f.exec("DROP TABLE IF EXISTS tag", "CREATE TABLE tag (doc_id int, label varchar(20))")
	_, _ = f.db.Exec("ALTER VSCHEMA ON tag ADD VINDEX hash(doc_id)") // it exists after the first call
	f.exec("INSERT INTO tag SELECT id % 8, 'x' FROM t WHERE id <= 10")
}

const numberTag = "ALTER TABLE tag ADD id bigint AUTO_INCREMENT PRIMARY KEY FIRST"

func numberWithoutKey(f *fixture) {
	f.createTag()
	f.wantError("blocks writes", apply("online", numberTag, "--wait")...)
	// This statement fails on one shard, and must leave nothing behind.
	f.exec(fmt.Sprintf("UPDATE tag SET label = 'long long' WHERE doc_id = %d", highKey))
	_, err := f.db.Exec(numberTag + ", MODIFY label varchar(5)")
	if errno(err) != 1265 || !strings.HasSuffix(err.Error(), ": Data truncated for column 'label' at row 1") {
		f.t.Errorf("a value that does not fit: %v", err)
	}
	f.checkNoOrphans()
	f.exec(numberTag, "INSERT INTO tag (doc_id) VALUES (1)")
	f.wantValue("SELECT CONCAT_WS(' ', COUNT(DISTINCT id), MIN(id), MAX(id)) FROM tag", "11 1 11")
	f.wantIndexes("tag", 1)
	// Each replica has the values of its primary.
	f.onServers("SELECT id, doc_id FROM shop.tag ORDER BY id", func(results []string) bool {
		return len(distinct(results)) == len(shards)
	})
}

func waitForCopy(f *fixture) {
	const doublings = 15
	f.createTag()
	defer f.exec("DROP TABLE tag")
	for range doublings {
		f.exec("INSERT INTO tag SELECT * FROM tag")
	}
	txn := f.session("BEGIN", "SELECT COUNT(*) FROM t")
	done := make(chan error, 1)
	go func() {
		_, err := f.db.Exec("ALTER TABLE tag MODIFY label varchar(10), LOCK = SHARED")
		done <- err
	}()
	primaries := f.PrimaryServers()
	f.WaitFor("the copy", func() error {
		for _, p := range primaries {
			out, _ := f.QueryServer(p, "SELECT info FROM information_schema.processlist WHERE id <> CONNECTION_ID() "+
				"AND info LIKE '%INSERT %INTO%SELECT%tag%'")
			if strings.Contains(out, "INSERT") {
				return nil
			}
		}
		return errors.New("no server is copying")
	})
	insert := fmt.Sprintf("INSERT INTO tag VALUES (%d, 'y'), (%d, 'y')", lowKey, highKey)
	for _, sql := range []string{insert, insert, "COMMIT"} {
		if _, err := txn.ExecContext(f.t.Context(), sql); err != nil {
			f.t.Errorf("%s: %v", sql, err)
		}
	}
	if err := <-done; err != nil {
		f.t.Fatal(err)
	}
	f.wantValue("SELECT COUNT(*) FROM tag", fmt.Sprint(10<<doublings+4))
}

func numberOnline(f *fixture) {
	l := f.load()
	m := f.want("switched", apply("online", "ALTER TABLE t ADD seq bigint AUTO_INCREMENT UNIQUE", "--wait")...)
	l.check(false)
	f.exec("INSERT INTO t (id, n) VALUES (-1, 0)")
	f.wantValue("SELECT COUNT(DISTINCT seq) FROM t", fmt.Sprint(rows+1))
	f.wantValue("SELECT id FROM t ORDER BY seq DESC LIMIT 1", "-1")
	f.want("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
	f.wantError("submit the statement again", "workflow", "switch-traffic", m.ID, "--wait")

	// Only the row with 0 needs a value, and gets one above those of all shards.
	f.exec("UPDATE t SET n = id + 1", "ALTER TABLE t MODIFY n int NOT NULL AUTO_INCREMENT UNIQUE")
	f.wantValue("SELECT n FROM t WHERE id = -1", fmt.Sprint(rows+2))
}

func numberReference(f *fixture) {
	f.exec("CREATE TABLE unit (name varchar(9)) SHARD BY REFERENCE", "INSERT INTO unit VALUES ('a'), ('b'), ('c')")
	defer f.exec("DROP TABLE unit")
	// One copy now stores its rows in another order.
	f.session("USE `shop:80-`", "DELETE FROM unit WHERE name = 'a'", "INSERT INTO unit VALUES ('a')")
	f.exec("ALTER TABLE unit ADD id serial", "INSERT INTO unit (name) VALUES ('d')")
	f.onServers("SELECT GROUP_CONCAT(id, name ORDER BY id) FROM shop.unit", func(results []string) bool {
		return slices.Equal(distinct(results), []string{"1a,2b,3c,4d"})
	})
}

// crashWhileNumbering requires that the table accepts writes without a control node, and that its
// values end up unique.
func (f *fixture) crashWhileNumbering(c *crashingControl, point string) {
	f.createTag()
	trigger := failpoint.Trigger{Workflow: "shop.tag-", Step: "cut over", At: run.Inside, Name: point}
	if err := trigger.Arm(c.triggerFile); err != nil {
		f.t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := f.db.Exec(numberTag)
		done <- err
	}()
	<-c.exited
	f.WaitFor("a write", func() error {
		_, err := f.db.Exec(fmt.Sprintf("INSERT INTO tag (doc_id) VALUES (%d), (%d)", lowKey, highKey))
		return err
	})
	c.start()
	if err := <-done; err != nil {
		f.t.Fatal(err)
	}
	f.wantValue("SELECT CONCAT_WS(' ', COUNT(*), COUNT(DISTINCT id)) FROM tag", "12 12")
}

func renameShardingColumn(f *fixture) {
	m := f.want("switched", apply("online", "ALTER TABLE t CHANGE id k bigint", "--wait")...)
	f.exec("INSERT INTO t (k, n) VALUES (-1, 5)")
	f.wantValue("SELECT n FROM t WHERE k = -1", "5")
	f.want("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
	f.exec("INSERT INTO t (id, n) VALUES (-2, 6)")
	f.wantValue("SELECT SUM(n) FROM t WHERE id IN (-1, -2)", "11")
	f.wantError("use two statements", apply("online", "ALTER TABLE t CHANGE id k int, ADD id int", "--wait")...)
}

func addForeignKey(f *fixture) {
	const add = "ALTER TABLE line ADD CONSTRAINT line_t FOREIGN KEY (t) REFERENCES t (id)"
	f.exec("CREATE TABLE line (t int PRIMARY KEY)", "ALTER VSCHEMA ON line ADD VINDEX hash(t)",
		fmt.Sprintf("INSERT INTO line VALUES (%d), (%d)", lowKey, rows+1))
	defer f.exec("DROP TABLE line")
	conn := f.session("SET ddl_strategy = 'online --wait --revert-window=0'")
	if _, err := conn.ExecContext(f.t.Context(), add); errno(err) != 1452 {
		f.t.Errorf("an orphan: %v", err)
	}
	f.session("SET ddl_strategy = 'online --wait'", "SET foreign_key_checks = 0", add)
	if _, err := f.db.Exec(fmt.Sprintf("DELETE FROM t WHERE id = %d", lowKey)); errno(err) != 1451 {
		f.t.Errorf("deleting a parent row: %v", err)
	}
}

func otherDatabase(f *fixture) {
	f.exec("CREATE DATABASE `tenant-1`", "CREATE TABLE `tenant-1`.t (id int PRIMARY KEY, n int)",
		"INSERT INTO `tenant-1`.t VALUES (1, 2)")
	defer f.exec("DROP DATABASE `tenant-1`")
	m := f.want("switched", "schema", "apply", "tenant-1", "--strategy=online", "--wait", "--sql", widen)
	f.wantValue("SELECT CONCAT_WS(' ', n, extra IS NULL) FROM `tenant-1`.t", "2 1")
	f.wantType("extra", "")
	f.want("reverted", "workflow", "reverse-traffic", m.ID, "--wait")
	f.want("", "workflow", "complete", m.ID, "--wait")
}
