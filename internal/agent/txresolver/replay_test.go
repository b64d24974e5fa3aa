package txresolver

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Each statement runs in its own database, whatever character set the client has used.
func TestReplayChangesDatabases(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		ctx := t.Context()
		c, err := client.Dial(ctx, client.Config{Addr: srv.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if err := c.ExecAll(ctx, "CREATE DATABASE a", "CREATE TABLE a.t (v VARCHAR(9))", "CREATE DATABASE `é`",
			"CREATE TABLE `é`.t (v VARCHAR(9))", "SET NAMES latin1"); err != nil {
			t.Fatal(err)
		}
		var statements []redo.Statement
		for _, database := range []string{"a", "é", "a"} {
			statements = append(statements,
				redo.Statement{SQL: []byte("INSERT INTO t VALUES ('\xe9')"), Database: database, Affected: 1})
		}
		if err := new(job).replay(ctx, c, "", listed(statements)); err != nil {
			t.Fatal(err)
		}
		if err := c.ExecAll(ctx, "SET NAMES utf8mb4"); err != nil {
			t.Fatal(err)
		}
		rows, err := query(ctx, c, "SELECT (SELECT GROUP_CONCAT(v) FROM a.t), (SELECT GROUP_CONCAT(v) FROM `é`.t)")
		if err != nil || rows[0][0] != "é,é" || rows[0][1] != "é" {
			t.Errorf("the tables have %q: %v", rows, err)
		}

		// A view that would get the privileges of the replay's account needs a proxy.
		if err := c.ExecAll(ctx, "CREATE SQL SECURITY INVOKER VIEW `é`.bait AS SELECT * FROM a.t",
			"CREATE VIEW `é`.plain AS SELECT * FROM a.t", "CREATE USER replayer",
			"GRANT SELECT, INSERT ON a.* TO replayer", "GRANT SELECT, INSERT ON `é`.* TO replayer"); err != nil {
			t.Fatal(err)
		}
		replayer, err := client.Dial(ctx, client.Config{Addr: srv.Addr, User: "replayer"})
		if err != nil {
			t.Fatal(err)
		}
		defer replayer.Close()
		for _, test := range []struct {
			charset, database, table string
			needsProxy               bool
		}{
			{"utf8mb4", "é", "bait", true},
			{"utf8mb4", "a", "`é`.bait", true},
			{"latin1", "a", "`\xe9`.bait", true},
			{"latin1", "é", "bait", true},
			{"utf8mb4", "é", "plain", false},
			{"utf8mb4", "é", "t", false},
		} {
			if err := replayer.ExecAll(ctx, "ROLLBACK", "SET NAMES "+test.charset, "BEGIN"); err != nil {
				t.Fatal(err)
			}
			insert := redo.Statement{SQL: []byte("INSERT INTO " + test.table + " VALUES ('x')"), Affected: 1}
			err := new(job).replay(ctx, replayer, test.database, listed([]redo.Statement{insert}))
			if needsProxy(err) != test.needsProxy || err != nil && !test.needsProxy {
				t.Errorf("%+v: %v", test, err)
			}
		}
	})
}
