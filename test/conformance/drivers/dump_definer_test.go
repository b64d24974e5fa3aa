package drivers

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// testDumpWithDefiners loads a standalone server's dump whose objects belong to several accounts,
// and then a dump of the result.
func testDumpWithDefiners(t *testing.T, c *cluster.Cluster) {
	testenv.Require(t, testenv.Full)
	exec := func(db *sql.DB, statements ...string) {
		t.Helper()
		for _, q := range statements {
			if _, err := db.Exec(q); err != nil {
				t.Fatalf("%s: %v", q, err)
			}
		}
	}
	plain := servers.Start(t, c.Flavor)
	single := plainDB(t, plain)
	exec(single,
		"CREATE USER author@localhost, gone@localhost", "GRANT ALL ON dumped.* TO author@localhost, gone@localhost",
		"CREATE TABLE note (id INT PRIMARY KEY, n INT)", "INSERT INTO note VALUES (1, 1)",
		"CREATE DEFINER = author@localhost TRIGGER doubles BEFORE INSERT ON note FOR EACH ROW SET NEW.n = 2 * NEW.n",
		"CREATE DEFINER = author@localhost FUNCTION bonus() RETURNS INT DETERMINISTIC RETURN 1",
		"CREATE DEFINER = author@localhost VIEW total AS SELECT SUM(n) + bonus() AS n FROM note",
		"CREATE DEFINER = author@localhost EVENT purges ON SCHEDULE EVERY 1 DAY DISABLE DO DELETE FROM note",
		"CREATE DEFINER = gone@localhost PROCEDURE adds() INSERT INTO note VALUES (2, 2)")
	exec(c.DB("app"), "CREATE USER author", "GRANT ALL ON `defined%`.* TO author")

	dump, load := mysqlTool(t, "mysqldump"), mysqlTool(t, "mysql")
	options := []string{"--routines", "--events", "--set-gtid-purged=OFF"}
	if c.Flavor == servers.MariaDB {
		dump, load = tool(t, "mariadb-dump"), tool(t, "mariadb")
		options = options[:2]
	}
	addr, from := plain.Addr, "dumped"
	for _, to := range []string{"defined1", "defined2"} {
		text := run(t, c, nil, dump, append(append(clientArgs(addr), options...), from)...)
		exec(c.DB("app"), "CREATE DATABASE "+to+" KEYSPACE app")
		run(t, c, []byte(text), load, append(clientArgs(c.Gateway), to)...)
		addr, from = c.Gateway, to

		again := run(t, c, nil, dump, append(append(clientArgs(addr), options...), from)...)
		owner := "DEFINER=`" + users.Owner(to).User
		if strings.Count(again, "DEFINER=`author`@`%`") != 4 || strings.Count(again, owner) != 1 {
			t.Errorf("the definers in %s are wrong:\n%s", to, again)
		}
	}
	// The view works on the standalone server only if its definer exists there.
	exec(single, "CREATE USER author", "GRANT ALL ON returned.* TO author", "CREATE DATABASE returned")
	text := run(t, c, nil, dump, append(append(clientArgs(addr), options...), from)...)
	run(t, c, []byte(text), load, append(clientArgs(plain.Addr), "returned")...)
	exec(single, "INSERT INTO returned.note VALUES (3, 3)", "SELECT n FROM returned.total")

	var total int
	exec(c.DB(from), "CALL adds()")
	if err := c.DB(from).QueryRow("SELECT n FROM total").Scan(&total); err != nil || total != 6 {
		t.Errorf("the total is %d, want 6: %v", total, err)
	}
}
