package txn

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReplayMatchesOriginal commits transactions whose text alone does not determine their rows.
// The participant's server crashes after the decision, and must end up with what the client saw.
func TestReplayMatchesOriginal(t *testing.T) {
	testenv.Require(t, testenv.Full)
	// This makes 80- the coordinator, so that the other statements run on a participant. The ids
	// 1, 2 and 3 are on -80, as are the unsharded tables.
	const claim = "UPDATE item SET s = UUID() WHERE id = 4"
	large := "UPDATE item SET s = CRC32(CONCAT(s, '" + strings.Repeat("x", 1<<20) + "')) WHERE id = 1"
	const items = "SELECT CONCAT_WS('/', id, n, s) FROM item ORDER BY id"
	cases := []struct {
		name       string
		statements []string
		query      string
	}{
		{"by key", []string{
			"UPDATE item SET s = UUID() WHERE id = 1", "UPDATE reply SET s = RAND() WHERE id = 1 LIMIT 1",
			"DELETE FROM reply WHERE id = 1 AND s = '' LIMIT 1", "UPDATE item SET s = token() WHERE id = 2",
			"INSERT INTO item VALUES (3, 0, token())",
			"INSERT INTO item VALUES (3, 0, '') ON DUPLICATE KEY UPDATE n = RAND() * 1e9",
			"INSERT INTO reply SELECT id, 100 + k, UUID() FROM reply WHERE id = 1",
		},
			"SELECT CONCAT_WS('/', id, n, s) v FROM item UNION ALL " +
				"SELECT CONCAT_WS('/', id, k, s) FROM reply ORDER BY v"},
		{"procedure", []string{"CALL bump(1)", "CALL bump(2)"}, items},
		{"generated keys", []string{
			"INSERT INTO note (s) VALUES (UUID()), (UUID())", "INSERT INTO note (s) SELECT s FROM note",
		}, "SELECT CONCAT_WS('/', id, s) FROM note ORDER BY id"},
		// The audit table already has a row with the id 1.
		{"given key before a trigger", []string{"INSERT INTO page VALUES (1, 0)"}, "SELECT id FROM page ORDER BY id"},
		{"audit rows", []string{"INSERT INTO page (n) VALUES (1), (2)", "INSERT INTO page (n) VALUES (3)"},
			"SELECT CONCAT_WS('/', id, page, u, at) FROM history ORDER BY id"},
		{"large", slices.Repeat([]string{large}, 30), items},
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := bank.StartCluster(t, bank.Options{
				Flavor: flavor, Gateways: 2, Failpoints: true, Tables: map[string]string{
					"item":  "id int PRIMARY KEY, n int, s varchar(40)",
					"reply": "id int, k int, s varchar(40), PRIMARY KEY (id, k)",
				},
			})
			open(t, c.DB(bank.Keyspace)).exec(
				"INSERT INTO item VALUES (1, 0, ''), (2, 0, ''), (4, 0, '')",
				"INSERT INTO reply VALUES (1, 1, ''), (1, 2, ''), (1, 3, ''), (1, 4, '')",
				"CREATE TABLE note (id int AUTO_INCREMENT PRIMARY KEY, s varchar(40))",
				"CREATE TABLE page (id int AUTO_INCREMENT PRIMARY KEY, n int)",
				"CREATE TABLE history (id int AUTO_INCREMENT PRIMARY KEY, page int, u char(36), at datetime(6))",
				"CREATE TRIGGER remember AFTER INSERT ON page FOR EACH ROW "+
					"INSERT INTO history (page, u, at) VALUES (NEW.id, UUID(), SYSDATE(6))",
				"INSERT INTO page VALUES (50, 0)",
				"CREATE FUNCTION token() RETURNS char(36) NO SQL RETURN UUID()",
				"CREATE PROCEDURE bump(x int) UPDATE item SET n = n + 1, s = NOW(6) WHERE id = x",
				"CREATE PROCEDURE scramble(x int) UPDATE item SET s = UUID() WHERE id = x")
			t.Run("refusal", func(t *testing.T) { testRefusalKeepsTransaction(t, c.For(t)) })
			// The connection of a temporary table cannot survive the crash, so this has none.
			t.Run("temporary table", func(t *testing.T) {
				s := open(t, c.DB(bank.Keyspace))
				s.exec("BEGIN", claim, "CREATE TEMPORARY TABLE scratch (s char(36))",
					"INSERT INTO scratch VALUES ('a'), ('b')", "INSERT INTO note (s) SELECT s FROM scratch", "COMMIT")
				if got := s.column("SELECT s FROM note ORDER BY s"); got != "a b" {
					t.Errorf("the notes are %s", got)
				}
			})
			for _, x := range cases {
				t.Run(x.name, func(t *testing.T) {
					commitAcrossCrash(t, c.For(t), append([]string{claim}, x.statements...), x.query)
				})
			}
		})
	}
}

// commitAcrossCrash runs the statements and the query in a transaction. It kills the server of -80
// after the decision, and checks that another gateway then gives the same answer.
func commitAcrossCrash(t *testing.T, c *cluster.Cluster, statements []string, query string) {
	gateways := bank.Gateways(t, c)
	a, b := open(t, gateways[0]), open(t, gateways[1])
	before := b.column(query)
	a.exec("BEGIN")
	a.exec(statements...)
	seen := a.column(query)
	stopped := c.Failpoint("stop-decided")
	commit := a.start("COMMIT")
	stopped()
	c.Kill(processOf(t, c, devcluster.RoleMysqld, "-80"))
	signal(t, c.Running()["gateway-1"], syscall.SIGCONT)
	if err := <-commit; err != nil {
		t.Fatal(err)
	}
	if stored := b.column(query); stored != seen || seen == before {
		t.Errorf("the transaction changed\n%s\nto\n%s\nbut stored\n%s", before, seen, stored)
	}
}

// testRefusalKeepsTransaction checks that only the statement fails that no replay can repeat.
func testRefusalKeepsTransaction(t *testing.T, c *cluster.Cluster) {
	s := open(t, c.DB(bank.Keyspace))
	s.exec("BEGIN", "CALL scramble(4)")
	if err := <-s.start("CALL scramble(1)"); err == nil || !strings.Contains(err.Error(), "PLR1215") {
		t.Errorf("the second call: %v, want PLR1215", err)
	}
	s.exec("UPDATE item SET n = 7 WHERE id = 1", "COMMIT")
	if got := s.column("SELECT CONCAT(n, '/', LENGTH(s)) FROM item WHERE id IN (1, 4) ORDER BY id"); got != "7/0 0/36" {
		t.Errorf("the rows are %s", got)
	}
}
