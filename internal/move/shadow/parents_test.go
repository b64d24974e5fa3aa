package shadow

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestAlteredParent changes the parent of a table during the revert window of its migration.
func TestAlteredParent(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const setup = "CREATE TABLE p (a int, id int PRIMARY KEY, b int); CREATE TABLE t (id int PRIMARY KEY, " +
		"p int, v int, CONSTRAINT k FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE); " +
		"INSERT INTO p VALUES (4, 1, 4), (4, 2, 4), (4, 3, 4), (1, 4, 1), (4, 5, 4); " +
		"INSERT INTO t VALUES (1, 1, 0), (2, 2, 0), (3, 3, 0), (4, 4, 0)"
	const keepsKey, dropsKey = "MODIFY v bigint", "MODIFY v bigint, DROP FOREIGN KEY k"
	forServers(t, func(t *testing.T, s *servers.Server) {
		run := func(name, clauses string, test func(*fixture)) {
			t.Run(name, func(t *testing.T) {
				f := newFixture(t, s, setup)
				f.in("online", "SET GLOBAL binlog_row_metadata = FULL")
				must(t, f.begin(clauses))
				f.swap()
				must(t, f.settle())
				test(f)
			})
		}
		run("cascades", keepsKey, func(f *fixture) {
			f.both("ALTER TABLE p DROP a; DELETE FROM p WHERE id = 1")
			must(f.t, f.settle())
			f.stop() // the next run has a later definition than its first events
			f.both("DELETE FROM p WHERE id = 2; ALTER TABLE p MODIFY b int FIRST; DELETE FROM p WHERE id = 3")
			f.run()
			f.swap()
			f.compare()
		})
		run("a key that the revert brings back", dropsKey, func(f *fixture) {
			f.both("CREATE INDEX b ON p (b); ALTER TABLE p DROP a, DROP INDEX b; DELETE FROM p WHERE id = 5")
			f.swap()
			f.compare()
		})
		run("an orphan", dropsKey, func(f *fixture) {
			f.both("ALTER TABLE p DROP a; DELETE FROM p WHERE id = 2")
			if err := f.settle(); !errno.Is(err, errno.NoParentRow) {
				f.t.Errorf("got %v", err)
			}
		})
		for _, sql := range []string{
			"TRUNCATE p", "ALTER TABLE p DROP PRIMARY KEY", "ALTER TABLE p MODIFY id bigint",
			"ALTER TABLE p ADD FOREIGN KEY (a) REFERENCES t (id) ON DELETE CASCADE",
			"ALTER TABLE p ADD up int REFERENCES t (id) ON DELETE CASCADE",
		} {
			run(sql, dropsKey, func(f *fixture) {
				f.in("online", sql)
				if err := f.settle(); !errors.Is(err, ErrAltered) {
					f.t.Errorf("got %v", err)
				}
			})
		}
		run("another column takes the name", keepsKey, func(f *fixture) {
			f.in("online", "ALTER TABLE p RENAME COLUMN id TO old_id; ALTER TABLE p ADD id int UNIQUE")
			if err := f.cutover().Prepare(f.t.Context()); !errcode.Has(err, errcode.NotOnline) {
				f.t.Errorf("got %v", err)
			}
		})
	})
}
