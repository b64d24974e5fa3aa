package txn

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// claim makes 80- the coordinator, so that the other statements run on a participant. The ids 1, 2
// and 3 are on -80, as are the unsharded tables.
const claim = "UPDATE item SET s = UUID() WHERE id = 4"

// replayCase is a part of a transaction that begins with claim.
type replayCase struct {
	name       string
	statements []string
	args       []any    // of each statement
	queries    []string // that show what the statements have stored
}

// TestReplayMatchesOriginal commits transactions whose text alone does not determine their rows.
// The participant's server crashes after the decision, and must end up with what the client saw.
func TestReplayMatchesOriginal(t *testing.T) {
	testenv.Require(t, testenv.Full)
	large := "UPDATE item SET s = CRC32(CONCAT(s, '" + strings.Repeat("x", 1<<20) + "')) WHERE id = 1"
	const history = "SELECT CONCAT_WS('/', id, page, u, at) FROM history ORDER BY id"
	const items = "SELECT CONCAT_WS('/', id, n, s) FROM item ORDER BY id"
	rowsOf := func(table string) string { return "SELECT CONCAT_WS('/', id, n, s) FROM " + table + " ORDER BY id" }
	mysql.RegisterReaderHandler("ids", func() io.Reader { return strings.NewReader("1\n2\n4\n") })
	inOneRow := []replayCase{
		{name: "by key", statements: []string{
			"UPDATE item SET s = UUID() WHERE id = 1", "UPDATE reply SET s = RAND() WHERE id = 1 LIMIT 1",
			"DELETE FROM reply WHERE id = 1 AND s = '' LIMIT 1", "UPDATE item SET s = token() WHERE id = 2",
			"INSERT INTO item VALUES (3, 0, token())",
			"INSERT INTO item VALUES (3, 0, '') ON DUPLICATE KEY UPDATE n = RAND() * 1e9",
			"INSERT INTO reply SELECT id, 100 + k, UUID() FROM reply WHERE id = 1",
			"INSERT INTO reply VALUES (1, 3, ''), (1, 4, ''), (2, 1, UUID()), (4, 1, ''), (4, 1, '') " +
				"ON DUPLICATE KEY UPDATE s = UUID()",
		}, queries: []string{items, "SELECT CONCAT_WS('/', id, k, s) FROM reply ORDER BY id, k"}},
		{name: "procedure", statements: []string{"CALL bump(2)", "CALL bump(2)"}, queries: []string{items}},
		{name: "generated keys", statements: []string{
			"INSERT INTO note (s) VALUES (UUID()), (UUID())", "INSERT INTO note (s) SELECT s FROM note",
		}, queries: []string{"SELECT CONCAT_WS('/', id, s) FROM note ORDER BY id"}},
		// The audit table already has a row with the id 1.
		{name: "given key before a trigger", statements: []string{"INSERT INTO page VALUES (1, 0)"},
			queries: []string{"SELECT id FROM page ORDER BY id"}},
		// Plain literals would give other results: MySQL adds the string as an integer, and the
		// second value is a DOUBLE.
		{name: "typed parameters", statements: []string{
			"UPDATE amount SET n = n + ?, s = ? / 3 WHERE id = ?",
			"UPDATE amount SET n = n + ?, s = ? / 7 WHERE id > ?",
		}, args: []any{"9007199254740993", 0.1, "1"}, queries: []string{rowsOf("amount")}},
		{name: "load", statements: []string{
			"LOAD DATA LOCAL INFILE 'Reader::ids' INTO TABLE reply (id) SET k = 500, s = UUID()",
		}, queries: []string{"SELECT CONCAT_WS('/', id, s) FROM reply WHERE k = 500 ORDER BY id"}},
		{name: "UUID trigger beside a time trigger", statements: []string{
			"INSERT INTO ticket (id, n) VALUES (1, 1)", "INSERT INTO ticket (id, n) VALUES (2, 1), (4, 1)",
			"UPDATE ticket SET n = 2 WHERE id = 1",
		}, queries: []string{"SELECT CONCAT_WS('/', id, n, s, at) FROM ticket ORDER BY id"}},
		{name: "trigger that fills an empty column", statements: []string{
			"INSERT INTO voucher (id, n) VALUES (1, 1)", "INSERT INTO voucher (id, n) VALUES (2, 1), (4, 1)",
		}, queries: []string{"SELECT CONCAT_WS('/', id, n, s, at) FROM voucher ORDER BY id"}},
		// No replay can restore permit.s or edits.who, but the queries do not read them.
		{name: "unread columns", statements: []string{
			"INSERT INTO permit (id, n) VALUES (1, 1), (4, 1)",
			"UPDATE permit SET n = n + 1 WHERE id = 1", "UPDATE permit SET n = n + 1 WHERE id = 4",
		}, queries: []string{
			"SELECT COUNT(*) FROM (SELECT * FROM permit) x", "SELECT CONCAT_WS('/', id, n) FROM permit ORDER BY id",
			"SELECT CONCAT_WS('/', id, n, at) FROM edits ORDER BY id, n",
		}},
	}
	withImages := []replayCase{
		{name: "audit rows",
			statements: []string{"INSERT INTO page (n) VALUES (1), (2)", "INSERT INTO page (n) VALUES (3)"},
			queries:    []string{history}},
		{name: "triggers and defaults", statements: []string{
			"UPDATE tagged SET n = 1 WHERE id = 1 AND n = 0", "UPDATE tagged SET n = n + 1 WHERE id IN (2, 4)",
			"UPDATE stamped SET n = 1 WHERE id = 4", "UPDATE stamped SET n = 1 WHERE id = 1",
			"UPDATE logged SET n = 1 WHERE id = 1", "UPDATE logged SET n = 2 WHERE id = 1",
			"INSERT INTO stamped (id, n) VALUES (3, 0)",
			// Some of the index entries are on another shard than their rows.
			"INSERT INTO member (id, n) VALUES (1, 1), (4, 2), (6, 3), (7, 4), (8, 5)",
			"INSERT INTO keyed (id, n) VALUES (1, 0), (4, 0) ON DUPLICATE KEY UPDATE n = 1",
		}, queries: []string{
			rowsOf("tagged"), "SELECT id FROM label", rowsOf("stamped"), rowsOf("logged"), rowsOf("keyed"),
			rowsOf("member"), "SELECT CONCAT_WS('/', id, s) FROM journal ORDER BY id",
			"SELECT CONCAT_WS('/', id, s) FROM trail ORDER BY id",
		}},
	}
	inParts := []replayCase{
		{name: "large", statements: slices.Repeat([]string{large}, 101), queries: []string{items}},
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := bank.StartCluster(t, bank.Options{
				Flavor: flavor, Gateways: 2, Failpoints: true, Tables: map[string]string{
					"item":  "id int PRIMARY KEY, n int, s varchar(40)",
					"reply": "id int, k int, s varchar(40), PRIMARY KEY (id, k)",

					"amount":  "id int PRIMARY KEY, n bigint, s varchar(40)",
					"tagged":  "id int PRIMARY KEY, n int, s varchar(40)",
					"label":   "id int PRIMARY KEY",
					"stamped": "id int PRIMARY KEY, n int, s varchar(40)",
					"trail":   "id int, s varchar(200), PRIMARY KEY (id, s)",
					"member":  "id int PRIMARY KEY, n int UNIQUE, s varchar(40) DEFAULT (UUID())",
					"ticket":  "id int PRIMARY KEY, n int, s varchar(40), at datetime(6) DEFAULT NOW(6)",
					"voucher": "id int PRIMARY KEY, n int, s varchar(40), at datetime(6)",
					"permit":  "id int PRIMARY KEY, n int, s varchar(40)",
					"edits":   "id int, n int, who varchar(99), at datetime(6) DEFAULT NOW(6)",
					"keyed":   "id int PRIMARY KEY, n int, s varchar(40) DEFAULT (UUID())",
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
				"INSERT INTO amount SELECT * FROM item",
				"INSERT INTO tagged SELECT * FROM item",
				"ALTER TABLE label ADD FOREIGN KEY (id) REFERENCES tagged (id) ON DELETE CASCADE",
				"INSERT INTO label VALUES (1)",
				"CREATE TRIGGER tag BEFORE UPDATE ON tagged FOR EACH ROW SET NEW.s = UUID()",
				"INSERT INTO stamped SELECT * FROM item",
				"CREATE TRIGGER created BEFORE INSERT ON stamped FOR EACH ROW SET NEW.s = NOW(6)",
				"CREATE TRIGGER updated BEFORE UPDATE ON stamped FOR EACH ROW BEGIN "+
					"INSERT INTO trail VALUES (NEW.id, CONCAT(USER(), UUID())); SET NEW.s = NOW(6); END",
				"CREATE TRIGGER counted BEFORE UPDATE ON keyed FOR EACH ROW SET NEW.n = OLD.n + 1",
				"CREATE TABLE logged (id int PRIMARY KEY, n int, s varchar(40))",
				"INSERT INTO logged VALUES (1, 0, '')",
				"CREATE TABLE journal (id int AUTO_INCREMENT PRIMARY KEY, s varchar(40))",
				"CREATE TRIGGER log_change BEFORE UPDATE ON logged FOR EACH ROW BEGIN "+
					"SET NEW.s = SYSDATE(6); INSERT INTO journal (s) VALUES (NEW.s); END",
				"CREATE TRIGGER ticket_added BEFORE INSERT ON ticket FOR EACH ROW SET NEW.s = UUID()",
				"CREATE TRIGGER ticket_changed BEFORE UPDATE ON ticket FOR EACH ROW SET NEW.at = NOW(6)",
				"CREATE TRIGGER voucher_added BEFORE INSERT ON voucher FOR EACH ROW "+
					"IF NEW.s IS NULL THEN SET NEW.s = UUID(); END IF",
				"CREATE TRIGGER voucher_changed BEFORE UPDATE ON voucher FOR EACH ROW SET NEW.at = NOW(6)",
				"CREATE TRIGGER permit_added BEFORE INSERT ON permit FOR EACH ROW SET NEW.s = UUID()",
				"CREATE TRIGGER permit_old AFTER UPDATE ON permit FOR EACH ROW "+
					"INSERT INTO edits (id, n) VALUES (OLD.id, OLD.n)",
				"CREATE TRIGGER permit_new AFTER UPDATE ON permit FOR EACH ROW "+
					"INSERT INTO edits (id, n, who) VALUES (NEW.id, NEW.n, UUID())",
				"CREATE FUNCTION token() RETURNS char(36) NO SQL RETURN UUID()",
				"CREATE PROCEDURE bump(x int) UPDATE item SET n = n + 1, s = NOW(6) WHERE id = x",
				"CREATE PROCEDURE scramble(x int) UPDATE item SET s = UUID() WHERE id = x",
				"CREATE FUNCTION scrambles(x int) RETURNS int DETERMINISTIC "+
					"BEGIN UPDATE item SET s = UUID() WHERE id = x; RETURN 1; END")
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
			// The cases share three crashes, because the agent waits longer before each restart.
			t.Run("one row", func(t *testing.T) { commitAcrossCrash(t, c.For(t), inOneRow) })
			t.Run("images", func(t *testing.T) { commitAcrossCrash(t, c.For(t), withImages) })
			t.Run("parts", func(t *testing.T) { commitAcrossCrash(t, c.For(t), inParts) })
			// The gateway leaves the parts of a replayed record to the agent.
			c.WaitFor("the deletion of all parts", func() error {
				for _, p := range c.Processes() {
					if p.Role != devcluster.RoleMysqld {
						continue
					}
					if n, err := c.QueryServer(p, "SELECT COUNT(*) FROM _pelorus.redo"); n != "0" {
						return errors.Join(fmt.Errorf("%s has %s rows", p.Name, n), err)
					}
				}
				return nil
			})
		})
	}
}

// commitAcrossCrash runs the statements and the queries in a transaction. It kills the server of
// -80 after the decision, and checks that another gateway then gives the same answers.
func commitAcrossCrash(t *testing.T, c *cluster.Cluster, cases []replayCase) {
	gateways := bank.Gateways(t, c)
	a, b := open(t, gateways[0]), open(t, gateways[1])
	// read returns the answers of each case.
	read := func(s session) []string {
		answers := make([]string, len(cases))
		for i, x := range cases {
			for _, query := range x.queries {
				answers[i] += s.column(query) + "\n"
			}
		}
		return answers
	}
	before := read(b)
	// A server runs a procedure only while no other shard has written.
	a.exec("BEGIN", "CALL bump(2)", claim)
	for _, x := range cases {
		for _, statement := range x.statements {
			if err := <-a.start(statement, x.args...); err != nil {
				t.Errorf("%s: %.200s: %v", x.name, statement, err)
			}
		}
	}
	seen := read(a)
	stopped := c.Failpoint("stop-decided")
	commit := a.start("COMMIT")
	stopped()
	c.Kill(processOf(t, c, devcluster.RoleMysqld, "-80"))
	signal(t, c.Running()["gateway-1"], syscall.SIGCONT)
	if err := <-commit; err != nil {
		t.Fatal(err)
	}
	for i, stored := range read(b) {
		if stored != seen[i] || seen[i] == before[i] {
			t.Errorf("%s: the transaction changed\n%s\nto\n%s\nbut stored\n%s",
				cases[i].name, before[i], seen[i], stored)
		}
	}
}

// testRefusalKeepsTransaction checks that only the statement fails that no replay can repeat.
func testRefusalKeepsTransaction(t *testing.T, c *cluster.Cluster) {
	s := open(t, c.DB(bank.Keyspace))
	s.exec("BEGIN", "CALL scramble(4)")
	if err := <-s.start("SELECT scrambles(1)"); err == nil || !strings.Contains(err.Error(), "PLR1215") {
		t.Errorf("the second call: %v, want PLR1215", err)
	}
	s.exec("UPDATE item SET n = 7 WHERE id = 1", "COMMIT")
	if got := s.column("SELECT CONCAT(n, '/', LENGTH(s)) FROM item WHERE id IN (1, 4) ORDER BY id"); got != "7/0 0/36" {
		t.Errorf("the rows are %s", got)
	}
}
