package cluster_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// checkPlainDDL takes a new user's path on the default cluster, with SQL only. The ID 1 belongs on
// -80, which is also the home, and 4 on 80-.
func checkPlainDDL(t *testing.T, c *cluster.Cluster) {
	db := c.DB("commerce")
	run := func(statements ...string) {
		t.Helper()
		for _, statement := range statements {
			if _, err := db.Exec(statement); err != nil {
				t.Fatalf("%s: %v", statement, err)
			}
		}
	}
	wantError := func(statement string, number uint16) {
		t.Helper()
		_, err := db.Exec(statement)
		if answer, answered := errors.AsType[*mysql.MySQLError](err); !answered || answer.Number != number {
			t.Errorf("%s: %v, want error %d", statement, err, number)
		}
	}
	wantIDs := func(database, table, want string) {
		t.Helper()
		var got string
		query := fmt.Sprintf("SELECT COALESCE(GROUP_CONCAT(id ORDER BY id), '') FROM %s", table)
		if err := c.DB(database).QueryRow(query).Scan(&got); err != nil || got != want {
			t.Errorf("%s has the IDs %q in %s, want %q (%v)", table, got, database, want, err)
		}
	}

	run("CREATE TABLE member (id INT PRIMARY KEY)", "INSERT INTO member VALUES (1), (4)",
		"CREATE TABLE doc (id INT PRIMARY KEY, member_id INT, "+
			"FOREIGN KEY (member_id) REFERENCES member (id) ON DELETE CASCADE)",
		"INSERT INTO doc VALUES (1, 4)")
	wantIDs("commerce:-80", "member", "1,4")

	run("ALTER TABLE member SHARD BY (id)")
	wantIDs("commerce:-80", "member", "1")
	wantIDs("commerce:80-", "member", "4")

	// The documents have stayed at the home, so their key is now remote.
	run("INSERT INTO doc VALUES (2, 4), (3, 1)")
	wantError("INSERT INTO doc VALUES (4, 9)", errno.NoParentRow)
	run("DELETE FROM member WHERE id = 4")
	wantIDs("commerce", "doc", "3")

	run("CREATE DATABASE tenant", "CREATE TABLE tenant.t (id INT PRIMARY KEY)", "INSERT INTO tenant.t VALUES (7)")
	wantIDs("tenant", "t", "7")
	run("DROP DATABASE tenant")
	wantError("SHOW TABLES FROM tenant", errno.NoSuchDatabase)
}
