package txn

import (
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// The keyspace other sorts before shop, so whatever takes the first keyspace takes that one.
const outageConfig = `
gateways: 2
keyspaces:
  - name: other
    shards: ["-"]
    replicas: 0
  - name: shop
    shards: ["-40", "40-80", "80-c0", "c0-"]
    replicas: 0
    vschema: %s
`

// outageVSchema has %s for the tables that are sharded by their column owner.
const outageVSchema = `{"sharded": true,
 "vindexes": {"xxhash": {"type": "xxhash"},
  "by_code": {"type": "consistent_lookup_unique", "owner": "badges",
   "params": {"table": "shop.badge_codes", "from": "code", "to": "keyspace_id"}}},
 "tables": {%s
  "badges": {"column_vindexes": [{"column": "owner", "name": "xxhash"}, {"column": "code", "name": "by_code"}]},
  "badge_codes": {"column_vindexes": [{"column": "code", "name": "xxhash"}]},
  "country": {"type": "reference"}}}`

const (
	// outageRows is the number of rows in plain. The operations try as many values of their own.
	outageRows = 24
	// numberedTables is the number of tables with a counter. Each counter is on one shard.
	numberedTables = 6
)

// TestOutages checks that a shard or keyspace that is down affects only the statements that need
// it. No shard has a replica, so a statement that waits for one that is down fails.
func TestOutages(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := startShop(t, flavor)
			for _, sub := range []struct {
				name string
				run  func(*shop)
			}{
				{"shards that change nothing", (*shop).idleShardsDoNotCommit},
				{"reads are spread", (*shop).anyShardIsSpread},
				{"snapshot of one keyspace", (*shop).snapshotPausesOneKeyspace},
				{"first shard down", func(s *shop) { s.withShardDown("-40") }},
				{"last shard down", func(s *shop) { s.withShardDown("c0-") }},
				{"keyspace down", (*shop).withKeyspaceDown},
				// From here on, a snapshot of either keyspace includes both.
				{"snapshot of two keyspaces", (*shop).snapshotSpansKeyspaces},
				{"peer keyspace down", (*shop).withKeyspaceDown},
			} {
				t.Run(sub.name, func(t *testing.T) {
					sub.run(&shop{Cluster: c.For(t), t: t, gateways: bank.GatewaysFor(t, c, "shop")})
				})
			}
		})
	}
}

func startShop(t *testing.T, flavor string) *cluster.Cluster {
	tables := map[string]string{
		"plain":    "owner bigint PRIMARY KEY, v int",
		"accounts": "owner bigint PRIMARY KEY, email varchar(80) UNIQUE",
		"notes":    "id char(36) PRIMARY KEY, owner bigint, v int",
	}
	for i := range numberedTables {
		tables[fmt.Sprint("numbered", i)] = "id bigint AUTO_INCREMENT, owner bigint, PRIMARY KEY (id, owner)"
	}
	entries := ""
	for name := range tables {
		entries += fmt.Sprintf(`%q: {"column_vindexes": [{"column": "owner", "name": "xxhash"}]},`, name)
	}
	vschema := filepath.Join(t.TempDir(), "vschema.json")
	if err := os.WriteFile(vschema, fmt.Appendf(nil, outageVSchema, entries), 0o600); err != nil {
		t.Fatal(err)
	}
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Config: fmt.Sprintf(outageConfig, vschema)})
	s := open(t, c.DB("shop"))
	for name, columns := range tables {
		s.exec("CREATE TABLE " + name + " (" + columns + ")")
	}
	s.exec("CREATE TABLE badge_codes (code bigint PRIMARY KEY, keyspace_id varbinary(8))",
		"CREATE TABLE badges (owner bigint PRIMARY KEY, code bigint UNIQUE)",
		"CREATE TABLE country (id int PRIMARY KEY, v int)", "INSERT INTO country VALUES (1, 7)",
		"CREATE TABLE other.ledger (id int PRIMARY KEY, v int)", "INSERT INTO other.ledger VALUES (1, 0)")
	for n := range outageRows {
		s.exec(fmt.Sprintf("INSERT INTO plain VALUES (%d, %[1]d)", n))
	}
	return c
}

// shop is the cluster of TestOutages during one subtest.
type shop struct {
	*cluster.Cluster
	t        *testing.T
	gateways []*sql.DB
}

// processes returns the names of the processes with a role in a keyspace. shard may be empty.
func (s *shop) processes(role, keyspace, shard string) (names []string) {
	for _, p := range s.Processes() {
		inShard := p.Keyspace == keyspace && (shard == "" || p.Shard == shard)
		if p.Role == role && inShard {
			names = append(names, p.Name)
		}
	}
	if len(names) == 0 {
		s.t.Fatalf("%s/%s has no process of role %s", keyspace, shard, role)
	}
	return names
}

// kill kills the agents and servers of a keyspace or shard, and returns the function that restarts
// them.
func (s *shop) kill(keyspace, shard string) (restart func()) {
	// An agent would restart its server.
	for _, role := range []string{devcluster.RoleTablet, devcluster.RoleMysqld} {
		for _, name := range s.processes(role, keyspace, shard) {
			if _, running := s.Running()[name]; running {
				s.Kill(name)
			}
		}
	}
	return func() {
		s.Up()
		for _, db := range s.gateways {
			for _, table := range []string{"plain", "other.ledger"} {
				s.WaitFor("writes to "+table, func() error {
					_, err := db.ExecContext(s.t.Context(), "UPDATE "+table+" SET v = v")
					return err
				})
			}
		}
	}
}

// serversUsed returns the names of the servers that did foreground work.
func serversUsed(r tally.Result) (names []string) {
	for _, work := range r {
		if work.Counts().Servers > 0 {
			names = append(names, work.Server)
		}
	}
	return names
}

func (s session) expect(query, want string) {
	s.t.Helper()
	if got := s.column(query); got != want {
		s.t.Errorf("%s: %q, want %q", query, got, want)
	}
}

func (s session) expectError(statement, code string) {
	s.t.Helper()
	if err := <-s.start(statement); err == nil || !strings.Contains(err.Error(), code) {
		s.t.Errorf("%s: %v, want %s", statement, err, code)
	}
}

func (s *shop) idleShardsDoNotCommit() {
	meter := s.Tally()
	c := open(s.t, s.gateways[0])
	for _, op := range []struct {
		statements []string
		commits    int
	}{
		{[]string{"UPDATE plain SET v = -5 WHERE v = 5"}, 1},
		{[]string{"BEGIN", "DELETE FROM plain WHERE v = -1", "UPDATE plain SET v = 5 WHERE v = -5", "COMMIT"}, 1},
		{[]string{"UPDATE plain SET v = v"}, 0},
	} {
		got := meter.Count(s.t, func() { c.exec(op.statements...) })
		if got.Counts().Commits != op.commits {
			s.t.Errorf("%q: want %d commits\n%v", op.statements, op.commits, got)
		}
	}
	c.expect("SELECT v FROM plain WHERE owner = 5", "5")

	// A shard that changes nothing still keeps its locks until the commit.
	c.exec("BEGIN", "UPDATE plain SET v = v WHERE v = 5")
	other := open(s.t, s.gateways[1])
	other.exec("SET innodb_lock_wait_timeout = 1")
	other.expectError("UPDATE plain SET v = 5 WHERE owner = 6", "1205")
	c.exec("COMMIT")
}

func (s *shop) anyShardIsSpread() {
	meter := s.Tally()
	// Consecutive sessions of a gateway prefer consecutive shards.
	got := meter.Count(s.t, func() {
		for range 8 {
			open(s.t, s.gateways[0]).expect("SELECT v FROM country", "7")
		}
	})
	if used := serversUsed(got); len(used) != 4 {
		s.t.Errorf("eight sessions have read a reference table on %v, want all four shards", used)
	}
	c := open(s.t, s.gateways[0])
	for n := range 8 {
		got = meter.Count(s.t, func() {
			c.exec("BEGIN", fmt.Sprint("SELECT v FROM plain WHERE owner = ", n), "SELECT v FROM country", "COMMIT")
		})
		if got.Counts().Servers != 1 {
			s.t.Errorf("a transaction has left its shard to read a reference table\n%v", got)
		}
	}
}

func (s *shop) snapshotPausesOneKeyspace() {
	meter := s.Tally()
	c := open(s.t, s.gateways[0])
	got := meter.Count(s.t, func() { c.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT") })
	c.exec("ROLLBACK")
	if slices.Contains(serversUsed(got), s.processes(devcluster.RoleMysqld, "other", "")[0]) {
		s.t.Errorf("a snapshot of shop has used another keyspace\n%v", got)
	}
	// Each primary gets four statements for the pause and two for the transaction. The turn
	// costs four.
	got.ExpectAtMost(s.t, tally.Counts{Statements: 4*6 + 4, Servers: 4})
}

// outageOperation is what a client does with some rows. In its statements, # stands for a number
// that selects the rows, and $ for the table with a counter. It leaves the rows as they were.
type outageOperation []string

func (op outageOperation) run(c session, n int) {
	values := strings.NewReplacer("#", strconv.Itoa(n), "$", fmt.Sprint("numbered", n%numberedTables))
	for _, statement := range op {
		c.exec(values.Replace(statement))
	}
}

func outageOperations() []outageOperation {
	const byOwner = " WHERE owner = 100#"
	const uuid = "'00000000-0000-4000-8000-#'"
	return []outageOperation{
		{"SELECT v FROM plain WHERE owner = #"},
		{"INSERT INTO plain VALUES (100#, 0)", "DELETE FROM plain" + byOwner},
		{"BEGIN", "INSERT INTO plain VALUES (100#, 0), (200#, 0), (300#, 0)", "COMMIT",
			"DELETE FROM plain WHERE owner IN (100#, 200#, 300#)"},
		{"SELECT RANK() OVER (ORDER BY a.v) FROM plain a JOIN plain b ON a.v < b.v " +
			"WHERE a.owner = # AND b.owner = 100#"},
		{"INSERT INTO badges VALUES (100#, 200#)", "DELETE FROM badges" + byOwner},
		{"INSERT INTO $ VALUES (5000#, 100#)", "DELETE FROM $" + byOwner},
		{"INSERT INTO $ (owner) VALUES (100#)", "DELETE FROM $" + byOwner},
		{"INSERT INTO accounts VALUES (100#, '#@example.com')", "DELETE FROM accounts" + byOwner},
		{"INSERT INTO notes VALUES (" + uuid + ", 100#, 0)", "SELECT v FROM notes WHERE id = " + uuid,
			"UPDATE notes SET v = 1 WHERE id = " + uuid, "DELETE FROM notes WHERE id = " + uuid},
	}
}

// findValue returns a number for which an operation uses the server, or for which it does not.
func (s *shop) findValue(meter *tally.Meter, op outageOperation, server string, uses bool) int {
	c := open(s.t, s.gateways[0])
	for n := range outageRows {
		op.run(c, n) // the first use of a counter reads every shard
		got := meter.Count(s.t, func() { op.run(c, n) })
		if slices.Contains(serversUsed(got), server) == uses {
			return n
		}
	}
	s.t.Fatalf("%q: no value for which the use of %s is %t", op, server, uses)
	return 0
}

func (s *shop) withShardDown(shard string) {
	server := s.processes(devcluster.RoleMysqld, "shop", shard)[0]
	operations := outageOperations()
	values := make([]int, len(operations))
	var lost int
	// The subtest closes the meter while its servers are still up.
	s.t.Run("find rows", func(t *testing.T) {
		finder := &shop{Cluster: s.For(t), t: t, gateways: s.gateways}
		meter := finder.Tally()
		for i, op := range operations {
			values[i] = finder.findValue(meter, op, server, false)
		}
		lost = finder.findValue(meter, operations[0], server, true)
	})
	if s.t.Failed() {
		return
	}
	defer s.kill("shop", shard)()

	// The second gateway has not used these tables yet. Neither knows that the shard is down.
	for _, db := range []*sql.DB{s.gateways[1], s.gateways[0]} {
		for range 4 { // one of them prefers the shard that is down
			s.runWithoutRows(open(s.t, db))
		}
		c := open(s.t, db)
		for i, op := range operations {
			op.run(c, values[i])
		}
		c.expect("SELECT GET_LOCK('job', 0)", "1") // on the unsharded keyspace
		c.expect("SELECT RELEASE_ALL_LOCKS()", "1")

		c.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT")
		c.expect(fmt.Sprint("SELECT v FROM plain WHERE owner = ", values[0]), strconv.Itoa(values[0]))
		c.expect("SELECT v FROM country", "7")
		c.expectError(fmt.Sprint("SELECT v FROM plain WHERE owner = ", lost), "PLR1231")
		c.exec("ROLLBACK")
	}
	// Every copy of a reference table must change.
	c := open(s.t, s.gateways[0])
	c.expectError("UPDATE country SET v = 8", "PLR1304")
	c.expect("SELECT v FROM country", "7")
}

// runWithoutRows runs the statements that any shard of shop can answer.
func (s *shop) runWithoutRows(c session) {
	c.exec("SET NAMES utf8mb4", "SET sql_mode = CONCAT(@@sql_mode, ',NO_DIR_IN_CREATE')", "SET time_zone = '+01:00'",
		"SET @a = 1 + 1", "SELECT NOW(), @@version", "SHOW CREATE TABLE plain", "SHOW VARIABLES LIKE 'version'",
		"PREPARE q FROM 'SELECT v FROM plain WHERE owner = ?'")
	c.expect("SELECT v FROM country", "7")
	c.expect("SHOW TABLES LIKE 'plain'", "plain")
	c.expect("SELECT COUNT(*) FROM plain WHERE owner = NULL", "0")
	c.expect("SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() "+
		"AND table_name = 'plain'", "1")
	if err := <-c.start("SELECT v FROM country WHERE id = ?", 1); err != nil {
		s.t.Errorf("a prepared read of a reference table: %v", err)
	}
	c.exec("BEGIN", "SELECT v FROM country", "COMMIT")
}

func (s *shop) withKeyspaceDown() {
	defer s.kill("other", "")()
	// A session without a database must find a keyspace that is up.
	for _, db := range bank.GatewaysFor(s.t, s.Cluster, "") {
		c := open(s.t, db)
		c.exec("SET time_zone = '+02:00'")
		c.expect("SELECT 1 + 1", "2")
	}
	c := open(s.t, s.gateways[0])
	s.runWithoutRows(c)
	for _, q := range []struct{ from, want string }{
		{"$triggers WHERE event_object_schema = DATABASE()", "0"},
		{"$key_column_usage WHERE constraint_schema = DATABASE() AND table_name = 'plain'", "1"},
		{"$key_column_usage WHERE referenced_table_schema = 'shop'", "0"},
		{"$schemata WHERE schema_name IN ('shop', 'nowhere')", "1"},
		{"$schemata WHERE schema_name LIKE 'sh%'", "1"},
		{"$tables t JOIN $columns c ON c.table_schema = t.table_schema AND c.table_name = t.table_name " +
			"WHERE t.table_schema = DATABASE() AND t.table_name = 'plain'", "2"},
	} {
		c.expect("SELECT COUNT(*) FROM "+strings.ReplaceAll(q.from, "$", "information_schema."), q.want)
	}
	const prepared = "SELECT COUNT(*) FROM information_schema.triggers WHERE event_object_schema = ?"
	if err := <-c.start(prepared, "shop"); err != nil {
		s.t.Errorf("%s: %v", prepared, err)
	}
	// A partial answer would tell a migration tool that the other keyspace's tables do not exist.
	c.expectError("SELECT COUNT(*) FROM information_schema.tables", "PLR1304")

	host, port, _ := strings.Cut(s.Gateway, ":")
	mysqldump := filepath.Join(filepath.Dir(servers.Binary(s.t, servers.MySQL)), "mysqldump")
	for _, tool := range []string{"mariadb-dump", mysqldump} {
		for _, mode := range []string{"--lock-tables", "--single-transaction"} {
			out, err := exec.CommandContext(s.t.Context(), tool, "--no-defaults", "--protocol=tcp", "--host="+host,
				"--port="+port, "--user=root", "--routines", mode, "shop", "plain", "country").CombinedOutput()
			isComplete := strings.Contains(string(out), "(23,23)") && strings.Contains(string(out), "Dump completed")
			if err != nil || !isComplete || strings.Contains(string(out), "PLR") {
				s.t.Errorf("%s %s: %v\n%s", tool, mode, err, out)
			}
		}
	}
}

func (s *shop) snapshotSpansKeyspaces() {
	reader, writer := open(s.t, s.gateways[0]), open(s.t, s.gateways[1])
	writeBoth := func(v string) {
		writer.exec("BEGIN", "UPDATE plain SET v = "+v+" WHERE owner = 0", "UPDATE other.ledger SET v = "+v, "COMMIT")
	}
	// A keyspace that no transaction connects with the first one joins when it is read.
	reader.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT")
	reader.expect("SELECT v FROM other.ledger", "0")
	writer.exec("UPDATE other.ledger SET v = -1")
	reader.expect("SELECT v FROM other.ledger", "0")

	// It cannot join after the first such transaction, of which the reader would see only a part.
	reader.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT")
	writeBoth("-2")
	reader.expectError("SELECT v FROM other.ledger", "PLR1231")

	// Later snapshots find the markers, and include both keyspaces from the start.
	reader.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT")
	writeBoth("0")
	reader.expect("SELECT v FROM other.ledger", "-2")
	reader.expect("SELECT v FROM plain WHERE owner = 0", "-2")
	reader.exec("COMMIT")
}
