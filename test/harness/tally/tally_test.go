package tally

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestMeter(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) { testMeter(t, Of(s)[0]) })
}

func testMeter(t *testing.T, server Server) {
	dial := func(user string) *client.Conn {
		login := server.Login
		login.User = user
		c, err := client.Dial(t.Context(), login)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	run := func(c *client.Conn, statements ...string) {
		t.Helper()
		if err := c.ExecAll(t.Context(), statements...); err != nil {
			t.Fatal(err)
		}
	}
	const userAccount = flavor.UserAccountPrefix + "tally"
	root := dial("root")
	run(root, "CREATE DATABASE tally", "CREATE DATABASE IF NOT EXISTS _pelorus",
		"CREATE TABLE tally.t (id int PRIMARY KEY, b varbinary(8))",
		"CREATE TABLE _pelorus.decision (txn_id varbinary(64) PRIMARY KEY)",
		"INSERT INTO _pelorus.decision VALUES ('a'), ('b')",
		"CREATE PROCEDURE tally.two() BEGIN INSERT tally.t VALUES (8, ''); INSERT tally.t VALUES (9, ''); END",
		"CREATE TABLE tally.audited (id int PRIMARY KEY)",
		"CREATE TRIGGER tally.audit AFTER INSERT ON tally.audited FOR EACH ROW INSERT INTO tally.t VALUES (7, '')")
	for _, account := range []string{GatewayAccount, userAccount} {
		run(root, "CREATE USER "+account+"@localhost", "GRANT ALL ON *.* TO "+account+"@localhost")
	}
	gateway, user := dial(GatewayAccount), dial(userAccount)
	meter := New(t, server)

	for _, tt := range []struct {
		name string
		work func()
		want Counts
	}{
		{"nothing", func() {}, Counts{}},
		{"another account", func() { run(root, "SELECT 1") }, Counts{}},
		{"a read", func() { run(user, "SELECT @@version") }, Counts{1, 0, 1}},
		{"a transaction", func() {
			run(user, "BEGIN", "INSERT INTO tally.t VALUES (1, _binary'\xff\x00\xfe')", "COMMIT")
		}, Counts{3, 1, 1}},
		{"a write that changes nothing", func() { run(user, "DELETE FROM tally.t WHERE id = 0") }, Counts{1, 0, 1}},
		{"a prepared statement", func() {
			st, err := user.Prepare(t.Context(), "INSERT INTO tally.t VALUES (2, '')")
			if err != nil {
				t.Fatal(err)
			}
			rows, err := st.Execute(t.Context())
			if err != nil || rows.Close() != nil {
				t.Fatalf("execute: %v", err)
			}
		}, Counts{1, 1, 1}},
		{"a procedure", func() { run(user, "CALL tally.two()") }, Counts{1, 2, 1}},
		{"a trigger", func() { run(user, "INSERT INTO tally.audited VALUES (1)") }, Counts{1, 1, 1}},
		{"a new binlog file", func() {
			run(user, "INSERT INTO tally.t VALUES (3, '')")
			run(root, "FLUSH BINARY LOGS")
			run(user, "INSERT INTO tally.t VALUES (4, '')")
		}, Counts{2, 2, 1}},
		{"a new connection", func() {
			run(dial(userAccount), "SELECT @@port", "SET sql_mode = ''", "SELECT @@GLOBAL.read_only LIMIT 1",
				"SET timestamp = 1")
		}, Counts{1, 0, 1}},
		{"another user on a connection", func() {
			if err := user.ChangeUser(t.Context(), userAccount, "", ""); err != nil {
				t.Fatal(err)
			}
			run(user, "SET sql_mode = ''", "SELECT 1")
		}, Counts{1, 0, 1}},
		{"a reset connection", func() {
			if err := user.ResetConnection(t.Context()); err != nil {
				t.Fatal(err)
			}
			run(user, "SET NAMES latin1", "SELECT 1")
		}, Counts{1, 0, 1}},
		{"background work", func() {
			run(gateway, "SHOW PROCESSLIST", "SELECT COUNT(*) FROM information_schema.PROCESSLIST", "DO 0",
				meter.logs[0].flavor.StateQuery(), "/* pelorus waits 1.1 */ ROLLBACK",
				redo.DeleteDecisions([]string{"a"}))
		}, Counts{}},
		{"the gateway's part of a commit", func() {
			run(gateway, "INSERT INTO _pelorus.decision VALUES ('c')", redo.ChangeLocks([]string{"a"}, []string{"b"}))
		}, Counts{2, 1, 1}},
		{"a user's catalog query", func() { run(user, "SHOW DATABASES") }, Counts{1, 0, 1}},
	} {
		if got := meter.Count(t, tt.work); got.Counts() != tt.want {
			t.Errorf("%s: got %v; want %v\n%v", tt.name, got.Counts(), tt.want, got)
		}
	}

	got := meter.Count(t, func() { run(dial(userAccount), "DELETE FROM tally.t") })
	if got[0].Logins != 1 || !slices.Equal(got[0].Commits[0].Tables, []string{"tally.t"}) {
		t.Errorf("%d logins and the commits %v", got[0].Logins, got[0].Commits)
	}
	if !strings.Contains(got.String(), "DELETE FROM tally.t") {
		t.Errorf("the report lacks the statement:\n%v", got)
	}
}
