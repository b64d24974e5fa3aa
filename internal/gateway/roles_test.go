package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// setDefaultRole returns the statement in the syntax of the fixture's flavor.
func (b *fixture) setDefaultRole(role, user string) string {
	if b.flavor == servers.MariaDB {
		return "SET DEFAULT ROLE " + role + " FOR " + user
	}
	return "SET DEFAULT ROLE " + role + " TO " + user
}

func (b *fixture) roles(t *testing.T) {
	root := b.dial(t, "main")
	b.newUser(t, "member", "SELECT ON main.other")
	expectAll(t, root, "CREATE ROLE reading, writing", "GRANT SELECT ON shop.* TO reading", "GRANT reading TO writing",
		"1396 GRANT writing TO reading", "GRANT UPDATE, CREATE, DROP, CREATE VIEW ON shop.* TO writing",
		"GRANT SELECT ON t TO reading", "GRANT reading, writing TO member", b.setDefaultRole("reading", "member"),
		"1396 ALTER USER reading ACCOUNT UNLOCK",
		"CREATE PROCEDURE as_caller() SQL SECURITY INVOKER SELECT COUNT(*) FROM t",
		"GRANT EXECUTE ON PROCEDURE as_caller TO member")
	const read, write = "SELECT COUNT(*) FROM shop.sbtest1", "UPDATE shop.sbtest1 SET v = v WHERE id = 4"
	current := map[bool]string{false: "`writing`@`%`", true: "writing"}[root.IsMariaDB()]
	c, other := b.login(t, "member", "main"), b.login(t, "member", "main")
	expectAll(t, c, read, "1142 "+write, "CALL as_caller()", "1227 GRANT reading TO root",
		"SET ROLE writing", "SELECT CURRENT_ROLE() => "+current, read, write,
		"CREATE TABLE shop.by_role (id INT PRIMARY KEY)", "DROP TABLE shop.by_role",
		"1235 CREATE VIEW shop.by_role AS SELECT 1", "BEGIN", write, "1235 SET ROLE NONE", "COMMIT")
	expectAll(t, other, "1142 "+write)
	// Only a server sees what the procedure reads.
	expectAll(t, c, "SET ROLE NONE", "0 "+read, "1142 CALL as_caller()", "SET ROLE DEFAULT", "CALL as_caller()")
	expectAll(t, c, "SET ROLE writing", write)
	expectAll(t, root, "REVOKE SELECT ON shop.* FROM reading")
	expectAll(t, c, "1142 "+read)
	expectAll(t, other, "0 "+read)
	expectAll(t, root, "DROP ROLE writing", "CREATE ROLE writing", "GRANT ALL ON shop.* TO writing")
	expectAll(t, c, "0 "+write, "0 SET ROLE writing", "SELECT COUNT(*) FROM other")

	// CREATE USER must give no way to the privileges of a role, even one that is not active.
	b.newUser(t, "manager", "CREATE USER ON *.*", "SELECT, CREATE VIEW ON main.*")
	b.newUser(t, "latent", "CREATE VIEW ON main.*")
	expectAll(t, root, "GRANT writing TO latent")
	manager := b.login(t, "manager", "")
	expectAll(t, manager, "1227 GRANT writing TO manager", "1227 CREATE USER puppet DEFAULT ROLE writing",
		"1227 ALTER USER latent IDENTIFIED BY 'x'", "1227 DROP ROLE writing", "GRANT reading TO latent",
		"1227 CREATE DEFINER = latent VIEW main.as_latent AS SELECT 1")
	expectAll(t, root, "GRANT writing TO manager WITH ADMIN OPTION")
	expectAll(t, manager, "REVOKE writing FROM latent")
	expectAll(t, root, "DROP ROLE reading, writing", "DROP PROCEDURE as_caller", "DROP USER member, manager, latent")
}

func (b *fixture) narrowGrants(t *testing.T) {
	root := b.dial(t, "shop")
	b.newUser(t, "helper", "SELECT (id, Name, absent), UPDATE (name), INSERT (id, name) ON shop.person",
		"EXECUTE ON PROCEDURE shop.Count_All", "EXECUTE ON FUNCTION shop.never_created")
	c := b.login(t, "helper", "shop")
	expectAll(t, c, "SELECT 1 + 1") // no server has any of the objects yet
	expectAll(t, root, "CREATE TABLE person (id INT PRIMARY KEY, name TEXT, pin INT)",
		"INSERT INTO person VALUES (1, 'a', 11), (4, 'a', 44)", "CREATE GLOBAL INDEX by_pin ON person (pin)",
		"CREATE PROCEDURE Count_All() SELECT COUNT(pin) FROM person",
		"CREATE PROCEDURE count_other() SELECT COUNT(pin) FROM person",
		"GRANT SELECT (id) ON sbtest1 TO helper") // a change spares the wait for an audit
	expectAll(t, c, "SELECT name FROM person WHERE id = 4 => a", "SELECT COUNT(*) FROM person => 2",
		"SELECT COUNT(*) FROM person a JOIN person b USING (name) => 4", "UPDATE person SET name = 'b' WHERE id = 1",
		"1143 SELECT pin FROM person", "0 SELECT * FROM person", "1143 SELECT v FROM sbtest1 WHERE id = 1",
		"1143 SELECT a.id FROM sbtest1 a JOIN sbtest1 b ON a.v = b.v + 0",
		// The index would tell the two values apart.
		"1143 SELECT id FROM person WHERE pin = 11", "1143 SELECT id FROM person WHERE pin = 12",
		"1143 UPDATE person SET pin = 1 WHERE id = 1", "1143 INSERT INTO person VALUES (2, 'c', 11)",
		"1142 DELETE FROM person", "CALL count_all()", "1370 CALL count_other()", "1370 DROP PROCEDURE count_all",
		"SELECT COUNT(*) FROM information_schema.COLUMN_PRIVILEGES => 7")
	// The copies of a reference table get the grants on its columns.
	expectAll(t, root, "CREATE TABLE main.currency (code CHAR(3) PRIMARY KEY, rate INT)",
		"CREATE TABLE IF NOT EXISTS currency (code CHAR(3) PRIMARY KEY, rate INT)",
		"GRANT SELECT (code) ON main.currency TO helper")
	expectAll(t, c, "SELECT code FROM person JOIN main.currency WHERE id = 4",
		"1143 SELECT rate FROM person JOIN main.currency WHERE id = 4")
	expectAll(t, root, "DROP TABLE IF EXISTS currency", "DROP TABLE IF EXISTS main.currency")
	expectAll(t, root, "REVOKE SELECT ON person FROM helper", "GRANT ALTER ROUTINE ON PROCEDURE count_other TO helper",
		"REVOKE EXECUTE ON PROCEDURE count_all FROM helper", "1403 REVOKE EXECUTE ON PROCEDURE count_all FROM helper")
	expectAll(t, c, "1142 SELECT name FROM person", "1370 CALL count_all()", "DROP PROCEDURE count_other")
	expectAll(t, root, "DROP PROCEDURE count_all", "DROP TABLE person", "DROP USER helper")
}

// randomGrants sends the same random account statements to a gateway and to a plain server, and
// compares what a user may then do.
func (b *fixture) randomGrants(t *testing.T) {
	random := testenv.Rand(t)
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	sides := []*fixture{b, {addr: b.servers[1].Addr}} // the gateway does not use its database main
	var roots []*client.Conn
	for _, side := range sides {
		root := side.dial(t, "main")
		roots = append(roots, root)
		expectAll(t, root, "CREATE TABLE probed (a INT, b INT)", "CREATE PROCEDURE Probe() DO 1",
			"CREATE FUNCTION probe() RETURNS INT DETERMINISTIC RETURN 1", "CREATE ROLE r1", "CREATE ROLE r2",
			"CREATE TABLE anchor (a INT)", "CREATE USER prober IDENTIFIED BY 'pw-prober'",
			"GRANT SELECT ON anchor TO prober")
	}
	probes := []string{
		"SELECT a FROM probed", "SELECT * FROM probed", "SELECT 1 FROM probed WHERE b = 1", "UPDATE probed SET a = 1",
		"UPDATE probed SET b = a", "INSERT INTO probed (b) VALUES (1)", "INSERT INTO probed VALUES (1, 1)",
		"DELETE FROM probed", "CALL probe()", "SELECT probe()",
	}
	// accepted returns "x" for each statement that succeeds, and "-" for each that is refused.
	accepted := func(c *client.Conn, statements ...string) (marks string) {
		for _, s := range statements {
			_, _, err := c.QueryAll(t.Context(), s)
			if err != nil && errno.Of(err) == 0 {
				t.Fatalf("%s: %v", s, err)
			}
			marks += map[bool]string{true: "x", false: "-"}[err == nil]
		}
		return marks
	}
	var history []string
	for range 80 {
		grantee, role := pick("prober", "r1", "r2"), pick("r1", "r2")
		what := pick("SELECT (a) ON probed", "SELECT (b), UPDATE (a) ON probed", "INSERT (b), UPDATE (b) ON probed",
			pick("SELECT", "INSERT", "UPDATE", "DELETE")+" ON "+pick("probed", "main.*"),
			"EXECUTE ON "+pick("PROCEDURE probe", "FUNCTION probe", "main.*"))
		statement := pick("GRANT "+what+" TO "+grantee, "REVOKE "+what+" FROM "+grantee,
			"REVOKE "+what+" FROM "+grantee,
			pick("GRANT "+role+" TO prober", "GRANT r1 TO r2", "REVOKE r1 FROM r2"),
			b.setDefaultRole(pick(role, "NONE"), "prober"))
		choice := "SET ROLE " + pick(role, "NONE")
		history = append(history, statement)
		var got [2]string
		for i, side := range sides {
			// The flavors disagree on whether it is an error to revoke what was not granted.
			// MySQL then revokes no other part of a list either, whereas the gateway does.
			isServer := i == 1
			first, rest, isList := strings.Cut(statement, ", ")
			if isServer && isList && strings.HasPrefix(statement, "REVOKE") {
				_, object, _ := strings.Cut(rest, " ON ")
				accepted(roots[i], first+" ON "+object, "REVOKE "+rest)
			} else {
				accepted(roots[i], statement)
			}
			c := side.login(t, "prober", "main")
			got[i] = accepted(c, probes...) + " " + accepted(c, choice) + " " + accepted(c, probes...)
			_ = c.Close() // it has served its purpose
		}
		if got[0] != got[1] {
			t.Fatalf("after\n%s\nthe gateway accepts\n%s\nand the server\n%s\nof %s", strings.Join(history, "\n"),
				got[0], got[1], fmt.Sprintf("%q, %s, and the same again", probes, choice))
		}
	}
	for _, root := range roots {
		expectAll(t, root, "DROP USER prober", "DROP ROLE r1, r2", "DROP TABLE probed, anchor", "DROP PROCEDURE probe",
			"DROP FUNCTION probe")
	}
}
