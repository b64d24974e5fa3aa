package tls_test

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// honestCode has definitions that a server rewrites. None may cause a refusal.
var honestCode = []string{
	"CREATE TABLE a (id INT PRIMARY KEY, n INT, s VARCHAR(9))", "CREATE TABLE early (id INT PRIMARY KEY, m INT)",
	"CREATE FUNCTION twice(n INTEGER, `größe` ENUM('a''b', 'é')) RETURNS INTEGER DETERMINISTIC RETURN 2 * n",
	"/*!50003 CREATE*/ /*!50017 DEFINER=`root`@`%`*/ /*!50003 TRIGGER dumped BEFORE INSERT ON `early` " +
		"FOR EACH ROW SET NEW.m = 1 */",
	"CREATE TRIGGER tools.second BEFORE INSERT ON tools.early FOR EACH ROW FOLLOWS dumped " +
		`BEGIN DO /*+ NO_BNL() */ 'it''s', "\n"; END`,
	"RENAME TABLE early TO b", "ALTER TABLE b RENAME TO c",
	"CREATE VIEW star AS SELECT * FROM a JOIN c USING (id) WHERE n BETWEEN 1 AND 2 WITH CHECK OPTION",
	"CREATE SQL SECURITY INVOKER VIEW old AS SELECT 1", "ALTER VIEW old AS SELECT twice(n, 'é') AS n FROM tools.a",
	"RENAME TABLE old TO calls", "ALTER TABLE a ADD later INT",
	"CREATE VIEW complex (x, y) AS WITH w AS (SELECT id, COUNT(*) AS k FROM a GROUP BY id) " +
		"SELECT SUBSTRING(NOW() FROM 2), (SELECT MAX(k) FROM w) FROM (SELECT * FROM star) d WHERE s RLIKE 'x' AND " +
		"NOT EXISTS (SELECT 1 FROM calls) UNION SELECT CAST(id AS CHAR), ROW_NUMBER() OVER (ORDER BY id) FROM c",
	"SET NAMES latin1, sql_mode = 'ANSI'", "CREATE PROCEDURE \"p\"(OUT s TEXT) SET s = '\xe9' || 'x'",
	"CREATE VIEW latin AS SELECT '\xe9' || \"s\" AS s FROM a",
}

// tryForgedCode has the home of a compact database add code in the administrator's name. No
// operation may take that to another shard until an operator accepts it.
func (th thief) tryForgedCode() {
	t := th.t
	gateway, err := client.Dial(t.Context(), client.Config{Addr: th.Gateway, User: "root"})
	must(t, err)
	defer gateway.Close()
	must(t, gateway.ExecAll(t.Context(), append([]string{"CREATE DATABASE tools", "USE tools"}, honestCode...)...))
	th.Pelorus("schema", "apply", "tools", "--sql", "CREATE VIEW applied AS SELECT * FROM a; "+
		"CREATE TRIGGER applied BEFORE UPDATE ON a FOR EACH ROW SET NEW.n = 1; CREATE PROCEDURE applied() DO 1")

	const hasTools = "SELECT COUNT(*) FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = 'tools'"
	home, other := th.own, th.other
	if n, _ := th.QueryServer(home, hasTools); n == "0" {
		home, other = other, home
	}
	server, err := th.dial(home, th.dba(home.Keyspace+"/"+home.Shard))
	must(t, err)
	create := "CREATE DEFINER = `" + privilege.AccountName(grant.Name{User: "root", Host: "%"}, "commerce") + "`@`%` "
	must(t, server.ExecAll(t.Context(), "USE tools", create+"PROCEDURE forged() DO 666",
		create+"TRIGGER forged AFTER DELETE ON a FOR EACH ROW DO 666", create+"VIEW forged AS SELECT 666"))
	forgedAt := time.Now()

	// refused returns the digest in the refusal, which must name the forged objects and no others.
	refused := func(args ...string) string {
		t.Helper()
		out, err := th.Try(args...)
		text := fmt.Sprint(out, err)
		named := regexp.MustCompile(`(?:(?:view|function|procedure|trigger) \w+(?:, |:|;))+`).FindAllString(text, -1)
		digest := regexp.MustCompile(`--accept-code (\w+)`).FindStringSubmatch(text)
		isExact := len(named) > 0 && strings.Count(named[0], " forged") == 3 && strings.Count(named[0], ",") == 2
		if err == nil || digest == nil || !isExact {
			t.Fatalf("%s: %s", args, text)
		}
		return digest[1]
	}
	spread := func(database string) []string {
		return []string{"sql", "--database", database, "-e", "CREATE TABLE big (id INT PRIMARY KEY) SHARD BY (id)"}
	}
	refused(spread("tools")...)
	refused("database", "move", "tools", "--to-shard", other.Shard, "--wait")
	refused("database", "move-tables", "commerce.theft", "--source", "tools", "--all-tables")
	if n, err := th.QueryServer(other, hasTools); n != "0" {
		t.Errorf("the other shard has %s copies of the database: %v", n, err)
	}
	restore := []string{
		"backup", "restore", "tools", "--into-database", "copy", "--to-time",
		forgedAt.Add(2 * time.Second).UTC().Format(time.RFC3339),
	}
	th.WaitFor("the archive to have the forged code", func() error {
		_, err := th.Try(append(restore, "--dry-run")...)
		return err
	})
	refused(append(restore, "--wait")...)

	// Under a new name, the honest code has its records again, and the forged code has gained none.
	must(t, gateway.ExecAll(t.Context(), "INSERT INTO a (id) VALUES (1)", "DROP DATABASE tools"))
	for line := range strings.Lines(th.Pelorus("undo", "trash", "list")) {
		if strings.Contains(line, "tools") {
			th.Pelorus("undo", "trash", "restore", strings.Fields(line)[0], "--into", "again")
		}
	}
	accept := []string{"schema", "apply", "again", "--accept-code", refused(spread("again")...)}
	if review := th.Pelorus(append(accept, "--dry-run")...); strings.Count(review, "CREATE ") != 3 {
		t.Errorf("the review shows %s", review)
	}
	th.Pelorus(accept...)
	th.Pelorus(spread("again")...)
	const routines = "SELECT COUNT(*) FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = 'again'"
	if n, err := th.QueryServer(other, routines); n != "4" {
		t.Errorf("the other shard has %s routines: %v", n, err)
	}
}
