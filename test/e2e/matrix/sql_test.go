package matrix

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// The hash vindex puts the IDs 1 to 3 and 5 on shard -80, and 4 and 6 on shard 80-.

func crossShardStatements(f *fixture) {
	f.exec(`INSERT INTO note VALUES (1, 4, 'Zoë 🙂', 'Zoë 🙂', 'Zoë', '{"n": 1}'), (2, 6, 'abc', 'abc', 'abc', NULL),
		(4, 1, 'ABC', 'ABC', 'ABC', NULL)`)
	f.exec("INSERT INTO note (id, owner, body, general, latin) VALUES (?, ?, ?, ?, ?)", 6, 2, "Été", "Été", "Été")
	var second int
	must(f.t, f.DB("bank:80-").QueryRowContext(f.t.Context(), "SELECT COUNT(*) FROM note").Scan(&second))
	if second != 2 {
		f.t.Errorf("shard 80- has %d of the 4 rows, want 2", second)
	}
	f.expect("4000", "SELECT SUM(a.balance) FROM note n JOIN account a ON a.id = n.owner")
	f.expect("2000", "SELECT SUM(a.balance) FROM note n JOIN account a ON a.id = n.owner WHERE n.body = ?", "abc")
	f.expect("4", "SELECT COUNT(*) FROM account WHERE id IN (SELECT owner FROM note)")
	f.expect("4", "WITH r AS (SELECT id, RANK() OVER (ORDER BY owner) AS n FROM note) SELECT id FROM r WHERE n = 1")
	f.expect("1", "SELECT JSON_EXTRACT(doc, '$.n') FROM note WHERE id = ?", 1)
	f.exec("UPDATE note SET owner = owner + 10 WHERE id > ?", 0)
	f.expect("53", "SELECT SUM(owner) FROM note")
}

// commitAfterRead commits transactions whose snapshots are older than their redo records, which
// MariaDB's snapshot isolation does not let them lock.
func commitAfterRead(f *fixture) {
	ctx := f.t.Context()
	conn, err := f.db.Conn(ctx)
	must(f.t, err)
	defer conn.Close()
	for _, begin := range []string{"BEGIN", "START TRANSACTION WITH CONSISTENT SNAPSHOT"} {
		for _, statement := range []string{
			begin, "SELECT COUNT(*) FROM note", "UPDATE note SET owner = owner - 5 WHERE id IN (1, 2)",
			"UPDATE note SET owner = owner - 5 WHERE id IN (4, 6)", "COMMIT",
		} {
			if _, err := conn.ExecContext(ctx, statement); err != nil {
				f.t.Fatalf("%s after %s: %v", statement, begin, err)
			}
		}
	}
	f.expect("13", "SELECT SUM(owner) FROM note")
}

// characterSets depends on neither the default character set of the build, which is utf8mb3 in
// some, nor the default collation of the version.
func characterSets(f *fixture) {
	f.expect("utf8mb4", "SELECT CHARSET(body) FROM note WHERE id = 1")
	f.expect("5A6FC3AB20F09F9982", "SELECT HEX(body) FROM note WHERE id = 1")
	f.expect("5A6FEB", "SELECT HEX(latin) FROM note WHERE id = 1")
	f.expect("Zoë 🙂", "SELECT n.body FROM note n JOIN account a ON a.id = n.owner WHERE n.body LIKE ?", "z%")
	for _, column := range []string{"body", "general", "latin"} {
		f.expect("3", fmt.Sprintf("SELECT COUNT(DISTINCT %s) FROM note", column))
		f.expect("6", fmt.Sprintf("SELECT id FROM note ORDER BY %s, id LIMIT 2, 1", column))
		f.expect("6", fmt.Sprintf("SELECT COUNT(*) FROM note a JOIN note b ON a.%s = b.%[1]s", column))
	}
}

func users(f *fixture) {
	ctx := f.t.Context()
	f.exec("CREATE USER teller IDENTIFIED BY 'secret'")
	f.exec("GRANT SELECT, UPDATE ON bank.note TO teller")
	var conn *client.Conn
	f.WaitFor("the new user to log in", func() (err error) {
		conn, err = client.Dial(ctx,
			client.Config{Addr: f.Gateway, User: "teller", Password: "secret", Database: bank.Keyspace})
		return err
	})
	defer conn.Close()
	must(f.t, conn.ExecAll(ctx, "BEGIN", "UPDATE note SET owner = owner + 1", "COMMIT"))
	f.expect("17", "SELECT SUM(owner) FROM note")
	for _, statement := range []string{"DELETE FROM note", "SELECT * FROM account"} {
		if _, err := conn.Exec(ctx, statement); !errno.Is(err, errno.TableAccessDenied) {
			f.t.Errorf("%s without the privilege: %v", statement, err)
		}
	}
}
