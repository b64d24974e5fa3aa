package trash

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// renamedBytes is a size from which an agent renames a table.
const renamedBytes = 5 << 20

// createChain creates three generations of one row each. A delete of grand cascades to parent,
// where the large child prevents it.
func (fx *fixture) createChain(database, parentPlacement string) {
	fx.exec("CREATE DATABASE "+database, "USE "+database, "CREATE TABLE grand (id INT PRIMARY KEY)"+parentPlacement,
		"CREATE TABLE parent (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES grand (id) ON DELETE CASCADE)"+
			parentPlacement,
		"CREATE TABLE child (id INT PRIMARY KEY, pad LONGBLOB, FOREIGN KEY (id) REFERENCES parent (id))",
		"INSERT INTO grand VALUES (4)", "INSERT INTO parent VALUES (4)",
		fmt.Sprintf("INSERT INTO child VALUES (4, REPEAT('x', %d))", renamedBytes))
}

// interrupt runs a statement, and calls meanwhile when the agent has decided to keep the table
// child and has not yet touched it. meanwhile gets a connection to that agent's server.
func (fx *fixture) interrupt(sql string, meanwhile func(server *client.Conn)) error {
	// This creates the table of records on all servers.
	fx.exec("CREATE TABLE shop.first (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO shop.first VALUES (1)",
		"DROP TABLE shop.first")
	database := fx.rows("SELECT DATABASE()")
	all := fx.processes("mysqld")
	server := all[slices.IndexFunc(all, func(p devcluster.Process) bool {
		id, _ := fx.QueryServer(p, "SELECT id FROM "+database+".child") // the other server may lack it
		return id != ""
	})]
	blocker := fx.dialServer(server)
	fx.must(blocker.ExecAll(fx.t.Context(), "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ", "BEGIN",
		"SELECT COUNT(*) FROM _pelorus.trash FOR UPDATE"))
	ended := make(chan error, 1)
	go func() { ended <- fx.conn.ExecAll(fx.t.Context(), sql) }()
	fx.WaitFor("the agent to write its record", func() error {
		id, err := fx.QueryServer(server, "SELECT ID FROM information_schema.PROCESSLIST "+
			"WHERE INFO LIKE 'REPLACE INTO %trash%"+database+"%'")
		if id == "" {
			return fmt.Errorf("it has not begun: %v", err)
		}
		return nil
	})
	conn := fx.dialServer(server)
	fx.must(conn.ExecAll(fx.t.Context(), "USE "+database))
	meanwhile(conn)
	fx.must(blocker.Close())
	return <-ended
}

// failTruncate has the server refuse a TRUNCATE after the agent has kept the table.
func (fx *fixture) failTruncate() {
	var server *client.Conn
	err := fx.interrupt("TRUNCATE child", func(c *client.Conn) {
		server = c
		fx.must(c.ExecAll(fx.t.Context(), "CREATE TABLE late (id INT, FOREIGN KEY (id) REFERENCES child (id))"))
	})
	if !errno.Is(err, truncateParent) {
		fx.t.Errorf("TRUNCATE of a parent: %v", err)
	}
	fx.must(server.ExecAll(fx.t.Context(), "DROP TABLE late"))
	fx.want("SELECT LENGTH(pad) FROM child JOIN parent USING (id)", fmt.Sprint(renamedBytes))
}

// killedLate kills a statement too late. It must complete, and its rows must be in the trash.
func (fx *fixture) killedLate() {
	fx.createChain("killed", "")
	kill := "KILL QUERY " + fx.rows("SELECT CONNECTION_ID()")
	fx.must(fx.interrupt("TRUNCATE child", func(*client.Conn) { bind(fx.t, fx.Cluster).exec(kill) }))
	fx.want("SELECT COUNT(*) FROM child", "0")
	fx.run("undo trash restore " + fx.entries()[0].GetId())
	fx.want("SELECT COUNT(*) FROM child", "1")
}

// refusedEarly sends statements that the server will refuse. No agent may rename a table for them.
func (fx *fixture) refusedEarly() {
	fx.createChain("early", "")
	fx.exec("CREATE VIEW v AS SELECT 1")
	renames := func() (counts []string) {
		for _, server := range fx.processes("mysqld") {
			count, err := fx.QueryServer(server, "SHOW GLOBAL STATUS LIKE 'Com_rename_table'")
			fx.must(err)
			counts = append(counts, count)
		}
		return counts
	}
	before := renames()
	fx.wantError("DROP TABLE child, child", errno.NonUniqueTable)
	if fx.Flavor == servers.MySQL {
		fx.wantError("DROP TABLE child, v", errno.DropMissingTable)
	}
	fx.exec("SET SESSION TRANSACTION READ ONLY")
	fx.wantError("TRUNCATE child", errno.ReadOnlyTransaction)
	if after := renames(); !slices.Equal(before, after) {
		fx.t.Errorf("the counters have gone from %q to %q", before, after)
	}
}

// rowsReturn keeps trying writes that the rows of a table forbid, while those rows go into the
// trash and return.
func (fx *fixture) rowsReturn() {
	for database, placement := range map[string]string{"local_key": "", "remote_key": " SHARD BY (id)"} {
		fx.createChain(database, placement)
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
		fx.failTruncate()
		isDone.Store(true)
		writers.Wait()
		fx.run("undo trash restore " + fx.remove("TRUNCATE child"))
		fx.remove("DROP TABLE child")
		fx.exec("DELETE FROM grand")
	}
}

// eventOnParent is rowsReturn for a writer that no gateway can stop.
func (fx *fixture) eventOnParent() {
	fx.createChain("swept", "")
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
	fx.exec("DROP EVENT sweeper") // it goes on running
	fx.failTruncate()
	fx.exec("DELETE FROM running")
	fx.run("undo trash restore " + fx.remove("TRUNCATE child"))
}

// busyParents removes large tables while transactions use their parents. The trash must keep the
// tables, and the transactions must succeed.
func (fx *fixture) busyParents() {
	other := bind(fx.t, fx.Cluster)
	fx.createChain("reported", " SHARD BY (id)")
	other.exec("BEGIN")
	other.want("SELECT id FROM reported.parent", "4")
	fx.remove("TRUNCATE child")
	other.exec("COMMIT")

	fx.createChain("busy", "")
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
