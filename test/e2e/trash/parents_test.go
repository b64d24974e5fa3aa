package trash

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/retry"
)

// renamedBytes is a size from which an agent renames a table.
const renamedBytes = 5 << 20

// createFamily creates three generations of one row each. A delete of grand cascades to parent,
// where the large child prevents it.
func (fx *fixture) createFamily(database, childPlacement string) {
	fx.exec("CREATE DATABASE "+database, "USE "+database, "CREATE TABLE grand (id INT PRIMARY KEY)",
		"CREATE TABLE parent (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES grand (id) ON DELETE CASCADE)",
		"CREATE TABLE child (id INT PRIMARY KEY, pad LONGBLOB, FOREIGN KEY (id) REFERENCES parent (id))"+childPlacement,
		"INSERT INTO grand VALUES (4)", "INSERT INTO parent VALUES (4)",
		fmt.Sprintf("INSERT INTO child VALUES (4, REPEAT('x', %d))", renamedBytes))
}

// failRemovals runs statements that the server refuses after the agent has kept child.
func (fx *fixture) failRemovals() {
	fx.exec("SET SESSION TRANSACTION READ ONLY")
	fx.wantError("TRUNCATE child", errno.ReadOnlyTransaction)
	fx.wantError("DROP TABLE child", errno.ReadOnlyTransaction)
	fx.exec("SET SESSION TRANSACTION READ WRITE")
	fx.want("SELECT LENGTH(pad) FROM child JOIN parent USING (id)", fmt.Sprint(renamedBytes))
}

// rowsReturn keeps trying writes that the rows of a table forbid, while those rows go into the
// trash and return.
func (fx *fixture) rowsReturn() {
	for database, placement := range map[string]string{"local_key": "", "remote_key": " SHARD BY (id)"} {
		fx.createFamily(database, placement)
		var isDone atomic.Bool
		var writers sync.WaitGroup
		for _, sql := range []string{"DELETE FROM parent", "DELETE FROM grand", "INSERT INTO child VALUES (4, '')"} {
			writer := bind(fx.t, fx.Cluster)
			writer.exec("USE " + database)
			writers.Go(func() {
				for !isDone.Load() && retry.Sleep(fx.t.Context(), 5*time.Millisecond) == nil {
					if _, err := writer.conn.Exec(fx.t.Context(), sql); err == nil {
						fx.t.Errorf("%s has succeeded in %s", sql, database)
						return
					}
				}
			})
		}
		fx.failRemovals()
		isDone.Store(true)
		writers.Wait()
		fx.run("trash restore " + fx.remove("TRUNCATE child"))
		fx.remove("DROP TABLE child")
		fx.exec("DELETE FROM grand")
	}
}

// eventOnParent is rowsReturn for a writer that no gateway can stop.
func (fx *fixture) eventOnParent() {
	fx.createFamily("swept", "")
	fx.exec("CREATE TABLE running (id INT PRIMARY KEY)",
		"CREATE PROCEDURE sweep() BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION DO SLEEP(0.005); "+
			"INSERT INTO running VALUES (1); "+
			"WHILE EXISTS (SELECT 1 FROM running) DO DELETE FROM grand; END WHILE; END",
		"CREATE EVENT sweeper ON SCHEDULE AT NOW() DO CALL sweep()")
	fx.WaitFor("the event", func() error {
		if fx.rows("SELECT id FROM running") == "" {
			return fmt.Errorf("it has not started")
		}
		return nil
	})
	fx.failRemovals()
	fx.exec("DELETE FROM running")
	fx.run("trash restore " + fx.remove("TRUNCATE child"))
}

// busyParents removes large tables while transactions use their parents. The trash must keep the
// tables, and the transactions must succeed.
func (fx *fixture) busyParents() {
	other := bind(fx.t, fx.Cluster)
	fx.createFamily("reported", " SHARD BY (id)")
	other.exec("BEGIN")
	other.want("SELECT id FROM reported.parent", "4")
	fx.remove("TRUNCATE child")
	other.exec("COMMIT")

	fx.createFamily("busy", "")
	other.exec("USE busy", "CREATE TABLE sibling (id INT, FOREIGN KEY (id) REFERENCES parent (id))")
	var isDone atomic.Bool
	var writer sync.WaitGroup
	defer writer.Wait()
	defer isDone.Store(true)
	writer.Go(func() {
		for !isDone.Load() {
			if err := other.conn.ExecAll(fx.t.Context(), "BEGIN", "INSERT INTO sibling VALUES (4)", "DO SLEEP(0.05)",
				"UPDATE parent SET id = id", "COMMIT"); err != nil {
				fx.t.Errorf("a transaction on the parent: %v", err)
				return
			}
		}
	})
	fx.remove("TRUNCATE child")
}
