package drivers

import (
	"database/sql"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// placedSchema has each placement, and keys of both kinds. In a dump, children precede their
// parents, and the view and the trigger precede the tables that they use.
var placedSchema = []string{
	"CREATE TABLE member (id INT AUTO_INCREMENT PRIMARY KEY, email VARCHAR(20), GLOBAL INDEX (email)) SHARD BY (id)",
	"CREATE TABLE kind (id INT PRIMARY KEY) SHARD BY REFERENCE",
	"CREATE TABLE doc (id INT AUTO_INCREMENT PRIMARY KEY, member_id INT, kind_id INT, " +
		"FOREIGN KEY (member_id) REFERENCES member (id) ON DELETE CASCADE, " +
		"FOREIGN KEY (kind_id) REFERENCES kind (id)) SHARD BY (id)",
	"CREATE TABLE trail (member_id INT) SHARD BY (member_id)",
	"CREATE TABLE fee (member_id INT, FOREIGN KEY (member_id) REFERENCES member (id)) SHARD BY (member_id)",
	"CREATE TABLE banner (doc_id INT, FOREIGN KEY (doc_id) REFERENCES doc (id))",
	"CREATE TRIGGER paid AFTER INSERT ON fee FOR EACH ROW INSERT INTO trail VALUES (NEW.member_id)",
	"CREATE VIEW authors AS SELECT email FROM member JOIN doc ON member_id = member.id",
	"INSERT INTO member (email) VALUES ('a'), ('b'), ('c'), ('d'), ('gone')",
	"DELETE FROM member WHERE id = 5",
	"INSERT INTO kind VALUES (1)",
	"INSERT INTO doc (member_id, kind_id) VALUES (4, 1), (1, 1), (NULL, 1), (2, NULL)",
	"INSERT INTO fee VALUES (1), (4)",
	"INSERT INTO banner VALUES (4)",
}

// testDumpWithPlacement loads a dump of a database that DDL alone has sharded into a standalone
// server, and into a new database. It also checks the schema tools on that database.
func testDumpWithPlacement(t *testing.T, c *cluster.Cluster) {
	testenv.Require(t, testenv.Full)
	exec := func(db *sql.DB, statements ...string) {
		t.Helper()
		for _, q := range statements {
			if _, err := db.Exec(q); err != nil {
				t.Fatalf("%s: %v", q, err)
			}
		}
	}
	// describe returns the definitions of the tables, and the numbers of rows.
	describe := func(db *sql.DB) (text string) {
		t.Helper()
		for _, table := range []string{"banner", "doc", "fee", "kind", "member", "trail", "authors"} {
			var name, definition, count string
			err := db.QueryRow("SELECT COUNT(*) FROM " + table).Scan(&count)
			if err == nil && table != "authors" {
				err = db.QueryRow("SHOW CREATE TABLE "+table).Scan(&name, &definition)
			}
			if err != nil {
				t.Fatalf("%s: %v", table, err)
			}
			text += definition + ": " + count + " rows\n"
		}
		return text
	}
	exec(c.DB("app"), "CREATE DATABASE placed KEYSPACE app", "CREATE DATABASE reloaded KEYSPACE app")
	exec(c.DB("placed"), placedSchema...)
	want := describe(c.DB("placed"))
	if strings.Count(want, "SHARD BY") != 5 || strings.Count(want, "FOREIGN KEY") != 4 ||
		!strings.Contains(want, "AUTO_INCREMENT=6") {
		t.Fatalf("the definitions are incomplete:\n%s", want)
	}

	dump, load := mysqlTool(t, "mysqldump"), mysqlTool(t, "mysql")
	if c.Flavor == servers.MariaDB {
		dump, load = tool(t, "mariadb-dump"), tool(t, "mariadb")
	}
	text := []byte(run(t, c, nil, dump, append(clientArgs(c.Gateway), "placed")...))

	plain := servers.Start(t, c.Flavor)
	db := plainDB(t, plain)
	// As in any dump, the view and the trigger name an account that another server lacks.
	portable := regexp.MustCompile(`DEFINER=\S+@.%.`).ReplaceAll(text, nil)
	run(t, c, portable, load, append(clientArgs(plain.Addr), "dumped")...)
	if got := describe(db); strings.Count(got, "FOREIGN KEY") != 4 || !strings.Contains(got, "AUTO_INCREMENT=6") {
		t.Errorf("the plain server has:\n%s", got)
	}

	// The second load replaces tables that have keys and rows.
	for range 2 {
		run(t, c, text, load, append(clientArgs(c.Gateway), "reloaded")...)
		if got := describe(c.DB("reloaded")); got != want {
			t.Errorf("the new database has:\n%s\nwant\n%s", got, want)
		}
	}
	if _, err := c.DB("reloaded").Exec("INSERT INTO banner VALUES (9)"); err == nil {
		t.Error("the key of banner is not enforced")
	}

	file := filepath.Join(t.TempDir(), "dump.sql")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	c.Pelorus("schema", "diff", "reloaded", "--file", file, "--fail-on", "any")
	if got := c.Pelorus("schema", "show", "reloaded"); strings.Count(got, "SHARD BY") != 5 ||
		strings.Count(got, "FOREIGN KEY") != 4 {
		t.Errorf("schema show printed:\n%s", got)
	}

	c.Pelorus("verify", "reloaded", "--wait")
	run(t, c, []byte("SET foreign_key_checks = 0; INSERT INTO banner VALUES (9)"), load,
		append(clientArgs(c.Gateway), "reloaded")...)
	if out, err := c.Try("verify", "reloaded", "--wait"); !strings.Contains(out, "violates foreign key banner_ibfk_1") {
		t.Errorf("verify missed the orphan: %v\n%s", err, out)
	}
}
