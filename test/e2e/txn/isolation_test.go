package txn

import (
	"database/sql"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// The IDs 1, 2, 3 and 5 are on shard -80, and 4, 6, 7 and 8 are on 80-.

// TestIsolation checks the guarantees across shards through two gateways.
func TestIsolation(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := bank.StartCluster(t, bank.Options{
				Flavor: flavor, Gateways: 2, Failpoints: true, Tables: map[string]string{
					"counter": "id int PRIMARY KEY, n int NOT NULL",
					"token": "id int PRIMARY KEY, u char(36) DEFAULT (UUID()), r double, f float, b varbinary(40), " +
						"at timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6)",
					"audited": "id int PRIMARY KEY, n int", "audit": "id int, u char(36), PRIMARY KEY (id, u)",
					"stamped": "id int PRIMARY KEY, n int, s varchar(40), u char(36) DEFAULT (UUID()), " +
						"at timestamp(6) NULL ON UPDATE CURRENT_TIMESTAMP(6)",
					"sealed": "id int PRIMARY KEY, n int, s varchar(40), u char(36), " +
						"at timestamp(6) NULL ON UPDATE CURRENT_TIMESTAMP(6)",
					"parent": "id int PRIMARY KEY, u char(36) DEFAULT (UUID())",
					"child":  "id int PRIMARY KEY, u char(36)",
				},
			})
			open(t, c.DB(bank.Keyspace)).exec(
				"INSERT INTO counter VALUES (1, 0), (2, 0), (3, 0), (4, 0), (6, 0), (7, 0)",
				"CREATE TRIGGER fill BEFORE INSERT ON token FOR EACH ROW "+
					"SET NEW.r = RAND(), NEW.f = RAND(), NEW.b = UNHEX(SHA2(UUID(), 256))",
				// With both triggers, no statement can restore u in a replay.
				"CREATE TRIGGER seal BEFORE INSERT ON sealed FOR EACH ROW SET NEW.u = UUID()",
				"CREATE TRIGGER watch AFTER UPDATE ON sealed FOR EACH ROW BEGIN END",
				"CREATE TRIGGER note AFTER INSERT ON audited FOR EACH ROW INSERT INTO audit VALUES (NEW.id, UUID())",
				"CREATE TRIGGER copy AFTER INSERT ON parent FOR EACH ROW INSERT INTO child VALUES (NEW.id, NEW.u)")
			for _, sub := range []struct {
				name string
				run  func(*testing.T, *cluster.Cluster)
			}{
				{"lost update", testLostUpdate}, {"lost update without hold", testLostUpdateWithoutHold},
				{"replay", testExactReplay}, {"volatile reads", testVolatileReads},
				{"returning", testReturningReplay}, {"unread columns", testUnreadColumns},
				{"autocommit locking read", testAutocommitLockingRead},
				{"deadlock", testDeadlocks}, {"long wait", testLongWait}, {"dump", testDump},
			} {
				t.Run(sub.name, func(t *testing.T) { sub.run(t, c.For(t)) })
			}
		})
	}
}

// session is one client connection.
type session struct {
	t *testing.T
	c *sql.Conn
}

func open(t *testing.T, db *sql.DB) session {
	t.Helper()
	db.SetMaxIdleConns(0)
	c, err := db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return session{t, c}
}

func (s session) exec(statements ...string) {
	s.t.Helper()
	for _, statement := range statements {
		if _, err := s.c.ExecContext(s.t.Context(), statement); err != nil {
			s.t.Fatalf("%s: %v", statement, err)
		}
	}
}

// start runs a statement in the background.
func (s session) start(statement string, args ...any) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := s.c.ExecContext(s.t.Context(), statement, args...)
		done <- err
	}()
	return done
}

// column returns the values of a query with one column, separated by spaces.
func (s session) column(query string) string {
	s.t.Helper()
	rows, err := s.c.QueryContext(s.t.Context(), query)
	if err != nil {
		s.t.Fatalf("%s: %v", query, err)
	}
	defer rows.Close()
	var values []string
	for rows.Next() {
		var v string
		if err := rows.Scan(&v); err != nil {
			s.t.Fatal(err)
		}
		values = append(values, v)
	}
	if err := rows.Err(); err != nil {
		s.t.Fatalf("%s: %v", query, err)
	}
	return strings.Join(values, " ")
}

// incrementAroundCrash increments a counter in two transactions by reading and writing it. The
// gateway of the first dies after the decision, while the agent of the counter's shard is paused.
// It returns the final value.
func incrementAroundCrash(t *testing.T, c *cluster.Cluster, keepsLocks bool) string {
	gateways := bank.Gateways(t, c)
	a, b := open(t, gateways[0]), open(t, gateways[1])
	a.exec("UPDATE counter SET n = 0", "BEGIN", "UPDATE counter SET n = 1 WHERE id = 1")
	a.exec("UPDATE counter SET n = " + a.column("SELECT n + 1 FROM counter WHERE id = 4 FOR UPDATE") + " WHERE id = 4")
	agent := c.Running()[processOf(t, c, devcluster.RoleTablet, "80-")]
	signal(t, agent, syscall.SIGSTOP)
	defer signal(t, agent, syscall.SIGCONT)
	c.Failpoint("kill-decided")
	if err := <-a.start("COMMIT"); err == nil {
		t.Fatal("the gateway survived the commit")
	}
	if keepsLocks {
		b.exec("SET innodb_lock_wait_timeout = 2")
		if err := <-b.start("UPDATE counter SET n = 7 WHERE id = 4"); errnoOf(err) != 1205 {
			t.Errorf("a write to a row of the orphaned transaction: %v, want a lock wait timeout", err)
		}
		b.exec("SET innodb_lock_wait_timeout = 100")
		signal(t, agent, syscall.SIGCONT)
	}
	b.exec("BEGIN")
	b.exec("UPDATE counter SET n = "+b.column("SELECT n + 1 FROM counter WHERE id = 4 FOR UPDATE")+" WHERE id = 4",
		"COMMIT")
	signal(t, agent, syscall.SIGCONT)
	c.Up()
	if !keepsLocks { // only an operator can let the replay overwrite the second increment
		c.WaitFor("the finding", func() error {
			out, err := c.Try("doctor")
			if isCritical := err != nil; !isCritical || !strings.Contains(out, "runbooks/unresolved-transaction.md") {
				return fmt.Errorf("doctor reports %s: %w", out, err)
			}
			return nil
		})
		c.WaitFor("the accepted replay", func() error { return bank.AcceptDifferences(c) })
	}
	bank.WaitResolved(c)
	return b.column("SELECT n FROM counter WHERE id = 4")
}

func testLostUpdate(t *testing.T, c *cluster.Cluster) {
	if got := incrementAroundCrash(t, c, true); got != "2" {
		t.Errorf("the counter is %s after two increments", got)
	}
}

func testLostUpdateWithoutHold(t *testing.T, c *cluster.Cluster) {
	c.Failpoint(string(txn.NoHold))
	if got := incrementAroundCrash(t, c, false); got != "1" {
		t.Errorf("the counter is %s, so the test cannot show a lost update", got)
	}
}

func processOf(t *testing.T, c *cluster.Cluster, role, shard string) string {
	t.Helper()
	for _, p := range c.Processes() {
		if p.Role == role && p.Shard == shard {
			return p.Name
		}
	}
	t.Fatalf("%s has no %s", shard, role)
	return ""
}

func signal(t *testing.T, pid int, sig syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(pid, sig); err != nil {
		t.Error(err)
	}
}

// testExactReplay kills the participant's server after the decision. Once COMMIT returns, another
// gateway must show the rows that the transaction had read.
func testExactReplay(t *testing.T, c *cluster.Cluster) {
	gateways := bank.Gateways(t, c)
	a, b := open(t, gateways[0]), open(t, gateways[1])
	const query = "SELECT CONCAT_WS('/', id, u, r, f + 0e0, HEX(b), at) FROM token ORDER BY id"
	a.exec("BEGIN", "INSERT INTO token (id) VALUES (1)", "INSERT INTO token (id) VALUES (4), (2), (6)",
		"INSERT INTO token SET id = 7", "UPDATE token SET r = r + 1 WHERE id = 6",
		"INSERT INTO parent (id) VALUES (4)")
	if err := errors.Join(<-a.start("INSERT INTO token (id) VALUES (?)", 8),
		<-a.start("UPDATE token SET r = r + ? WHERE id = ?", 1, 7)); err != nil {
		t.Fatal(err)
	}
	seen := a.column(query)
	stopped := c.Failpoint("stop-decided")
	commit := a.start("COMMIT")
	stopped()
	c.Kill(processOf(t, c, devcluster.RoleMysqld, "80-"))
	signal(t, c.Running()["gateway-1"], syscall.SIGCONT)
	if err := <-commit; err != nil {
		t.Fatal(err)
	}
	if stored := b.column(query); stored != seen || strings.Count(seen, "/") != 6*5 {
		t.Errorf("the transaction saw\n%s\nbut stored\n%s", seen, stored)
	}
	if got := b.column("SELECT id FROM parent JOIN child USING (id, u)"); got != "4" {
		t.Error("the replayed trigger copied another value than its row has")
	}
}

// testReturningReplay kills a server after the decision of an autocommit INSERT ... RETURNING. Only
// MariaDB has that clause.
func testReturningReplay(t *testing.T, c *cluster.Cluster) {
	if c.Flavor == servers.MySQL {
		t.Skip("MySQL has no RETURNING")
	}
	gateways := bank.Gateways(t, c)
	a, b := open(t, gateways[0]), open(t, gateways[1])
	stopped := c.Failpoint("stop-decided")
	insert := make(chan string, 1)
	go func() {
		defer close(insert)
		insert <- a.column("INSERT INTO stamped (id, s) VALUES (5, UUID()), (8, UUID()) RETURNING CONCAT(id, s, u)")
	}()
	stopped()
	for _, shard := range []string{"-80", "80-"} { // either may be the participant
		c.Kill(processOf(t, c, devcluster.RoleMysqld, shard))
	}
	signal(t, c.Running()["gateway-1"], syscall.SIGCONT)
	seen := strings.Fields(<-insert)
	slices.Sort(seen)
	if stored := b.column("SELECT CONCAT(id, s, u) FROM stamped ORDER BY id"); stored != strings.Join(seen, " ") {
		t.Errorf("the client saw\n%s\nbut the table has\n%s", seen, stored)
	}
}

// testUnreadColumns checks that generated values do not matter until a statement reads or copies
// their columns.
func testUnreadColumns(t *testing.T, c *cluster.Cluster) {
	s := open(t, c.DB(bank.Keyspace))
	const ignore, stamp = "INSERT IGNORE INTO sealed (id) VALUES (1), (4)", "UPDATE sealed SET n = 1 WHERE id = 1"
	const unsafe = "UPDATE counter SET n = n + 1 + RAND() WHERE id = 4"
	for _, x := range []struct {
		accepted   bool // the last statement
		statements []string
	}{
		{true, []string{ignore, "SELECT id, n FROM sealed", "SELECT COUNT(*) FROM sealed"}},
		{true, []string{stamp, "SELECT n FROM sealed WHERE id = 1", unsafe}},
		{true, []string{stamp, "SELECT * FROM sealed WHERE id = 1", unsafe}},
		{true, []string{"UPDATE sealed SET s = NOW(6) WHERE id = 1", "SELECT s FROM sealed WHERE id = 1", unsafe}},
		{false, []string{ignore, "SELECT id FROM sealed ORDER BY U"}},
		{false, []string{ignore, "UPDATE sealed SET s = u WHERE id IN (1, 4)", "SELECT s FROM sealed"}},
		{false, []string{ignore, "UPDATE sealed SET s = u"}}, // it first selects its rows
	} {
		// A statement that changes no row is never replayed, so each case needs rows to change.
		s.exec("DELETE FROM sealed WHERE id IN (1, 4)")
		if x.statements[0] != ignore {
			s.exec(ignore)
		}
		s.exec("BEGIN")
		last := len(x.statements) - 1
		s.exec(x.statements[:last]...)
		err := <-s.start(x.statements[last])
		if x.accepted != (err == nil) || err != nil && !strings.Contains(err.Error(), "PLR1215") {
			t.Errorf("%q: the last statement returned %v", x.statements, err)
		}
		s.exec("COMMIT")
	}
}

// testAutocommitLockingRead starts a sum after the first update of a transfer. While it waits, the
// sum must keep its locks on the other shard, or it would miss the second update.
func testAutocommitLockingRead(t *testing.T, c *cluster.Cluster) {
	db := c.DB(bank.Keyspace)
	a, b, probe := open(t, db), open(t, db), open(t, db)
	for _, x := range [][2]string{
		{"REPEATABLE READ", " FOR UPDATE"}, {"REPEATABLE READ", " LOCK IN SHARE MODE"}, {"SERIALIZABLE", ""},
	} {
		a.exec("UPDATE counter SET n = 0", "BEGIN", "UPDATE counter SET n = -1 WHERE id = 4")
		b.exec("SET SESSION TRANSACTION ISOLATION LEVEL " + x[0])
		total, read := 0, make(chan error, 1)
		go func() { read <- b.c.QueryRowContext(t.Context(), "SELECT SUM(n) FROM counter"+x[1]).Scan(&total) }()
		c.WaitFor("the sum to lock the other shard", func() error {
			for range 5 { // a lock that ends with the shard's query is not seen five times
				if <-probe.start("SELECT n FROM counter WHERE id = 1 FOR UPDATE NOWAIT") == nil {
					return errors.New("the row is not locked")
				}
			}
			return nil
		})
		a.exec("ROLLBACK")
		if err := <-read; err != nil || total != 0 {
			t.Errorf("%v: the sum is %d, error %v", x, total, err)
		}
	}
}

// testVolatileReads checks that a transaction can read the rows that its triggers have added on
// two shards.
func testVolatileReads(t *testing.T, c *cluster.Cluster) {
	s := open(t, c.DB(bank.Keyspace))
	s.exec("BEGIN", "INSERT INTO audited VALUES (1, 0), (4, 0)", "SELECT * FROM audited",
		"SELECT * FROM audit WHERE id = 4", "COMMIT")
	s.exec("BEGIN", "INSERT INTO audited VALUES (2, 0), (6, 0)", "SELECT * FROM audit", "COMMIT")
	if got := s.column("SELECT id FROM audit ORDER BY id"); got != "1 2 4 6" {
		t.Errorf("the audit has the rows %s", got)
	}
}

// testDump runs the flavor's own mysqldump under transfers through both gateways.
func testDump(t *testing.T, c *cluster.Cluster) {
	load := bank.StartLoad(t, bank.Gateways(t, c)...)
	tool := "mariadb-dump"
	if c.Flavor == servers.MySQL {
		tool = filepath.Join(filepath.Dir(servers.Binary(t, c.Flavor)), "mysqldump")
	}
	host, port, _ := strings.Cut(c.Gateway, ":")
	balance, amount := regexp.MustCompile(`\(\d+,(-?\d+)\)`), regexp.MustCompile(`\(\d+,'[^']*',\d,(-?\d+),`)
	for range 10 {
		load.WaitProgress(c)
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), tool, "--no-defaults", "-h", host, "-P", port, "-u", "root",
			"--single-transaction", bank.Keyspace, "account", "log")
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v\n%s", tool, err, stderr.String())
		}
		if got := fmt.Sprint(sum(balance, out), " ", sum(amount, out)); got != "40000 0" {
			t.Fatalf("the balances and the ledger of the dump add up to %s, want 40000 0", got)
		}
	}
	load.Stop()
	load.Audit(t, c)
}

func sum(pattern *regexp.Regexp, dump []byte) (total int) {
	for _, m := range pattern.FindAllSubmatch(dump, -1) {
		n, _ := strconv.Atoi(string(m[1])) // the pattern matches only numbers
		total += n
	}
	return total
}
