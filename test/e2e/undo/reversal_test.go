package undo

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReversals checks one property of undo and of "workflow reverse-traffic" on generated schemas:
// the result is the state from before the mistake, or a refusal that has changed nothing. A replica
// of the merged binlog must agree.
func TestReversals(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 0)
			replica := fx.startReplica()
			fx.run("trigger examples", fixture.triggerExamples)
			fx.run("own writers", fixture.ownWriters)
			fx.run("revert examples", func(fx fixture) { fx.revertExamples(replica.For(fx.t)) })
			fx.run("revert", func(fx fixture) {
				fx.checkProperty(6, func(fx fixture, s *generated) bool { return fx.revertRound(s, replica.For(fx.t)) })
			})
			fx.run("undo", func(fx fixture) { fx.checkProperty(24, fixture.undoRound) })
			replica.AwaitEqual(fx.db, "shop")
		})
	}
}

// startReplica enables the merged binlog, and starts a plain server that follows it.
func (fx fixture) startReplica() *follower.Follower {
	fx.Pelorus("changes", "binlog", "enable", "shop")
	replica := follower.Start(fx.t, fx.Flavor, "")
	var name, create string
	fx.must(fx.db.QueryRowContext(fx.t.Context(), "SHOW CREATE DATABASE shop").Scan(&name, &create))
	fixture{fx.Cluster, fx.t, replica.DB}.exec("SET sql_log_bin = 0", create, "SET sql_log_bin = 1")
	replica.Follow(follower.Source{Addr: fx.Gateway, User: "root"})
	return replica
}

// checkProperty runs rounds that each report whether the reversal was refused. An implementation
// that always refuses would have the property too.
func (fx fixture) checkProperty(rounds int, round func(fixture, *generated) (refused bool)) {
	refusals := 0
	for n := range rounds {
		fx.run(fmt.Sprint(n), func(fx fixture) {
			s := generate(testenv.Rand(fx.t), fmt.Sprintf("_%d_%d", rounds, n), n)
			defer func() {
				if fx.t.Failed() {
					fx.t.Logf("the statements were:\n%s", strings.Join(s.history, ";\n"))
				}
			}()
			if round(fx, s) {
				refusals++
			}
		})
	}
	fx.t.Logf("%d of %d were refused", refusals, rounds)
	if 2*refusals > rounds {
		fx.t.Error("most reversals were refused")
	}
}

// conversion is a change of a column's type. value is an SQL literal for the old type, and later is
// one that both types hold alike.
type conversion struct{ from, to, value, later string }

func conversions() []conversion {
	return []conversion{
		{"VARCHAR(9)", "INT", "'00742'", "'5'"},
		{"VARCHAR(9)", "DECIMAL(9, 2)", "'1.5'", "'2.25'"},
		{"VARCHAR(19)", "DATETIME", "'2020-1-2 3:4:5'", "'2021-01-01 00:00:01'"},
		{"VARCHAR(9)", "ENUM('a', 'b')", "'A'", "'b'"},
		{"VARBINARY(4)", "BINARY(4)", "'a'", "'abcd'"},
		{"DOUBLE", "FLOAT", "1.23456789012", "0.5"},
		{"BIGINT", "DOUBLE", "9007199254740993", "7"},
		{"VARCHAR(9) CHARSET latin1", "VARCHAR(9) CHARSET utf8mb4", "'é'", "'ü'"},
	}
}

// generated is a schema around the table item. A $ in its statements stands for a suffix that keeps
// the names of all rounds apart.
type generated struct {
	*rand.Rand
	suffix string
	round  int
	// placement is the SHARD BY clause of all tables, or "".
	placement string
	// conversion belongs to the column item.c.
	conversion conversion
	// hasLocalCascade is true if a server's own foreign key deletes or changes the rows of part.
	hasLocalCascade bool
	setup, history  []string
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func generate(r *rand.Rand, suffix string, round int) *generated {
	s := &generated{Rand: r, suffix: suffix, round: round, conversion: pick(r, conversions()...)}
	if round%2 == 0 {
		s.placement = " SHARD BY (id)"
	}
	// Gateways fire the triggers of a sharded item that write unsharded tables.
	ofTargets := pick(r, s.placement, "")
	s.setup = []string{
		"CREATE TABLE item$ (id INT PRIMARY KEY, v INT NOT NULL DEFAULT 0, edits INT NOT NULL DEFAULT 0, " +
			"c " + s.conversion.from + ", extra INT DEFAULT 3, twice INT AS (v * 2) " + pick(r, "STORED", "VIRTUAL") +
			", at DATETIME(6) DEFAULT '2020-01-01' ON UPDATE CURRENT_TIMESTAMP(6), " +
			"CONSTRAINT small$ CHECK (v < 9999))" + s.placement,
		"CREATE TABLE total$ (id INT PRIMARY KEY, n INT)" + ofTargets,
		"CREATE TABLE grand$ (id INT PRIMARY KEY, n INT)" + ofTargets,
		"CREATE TABLE audit$ (id INT, what CHAR(1))" + ofTargets,
	}
	// Gateways enforce the key of a sharded part, because its parent is on another shard.
	key := ""
	if r.IntN(3) == 0 {
		key = ", CONSTRAINT of_item$ FOREIGN KEY (item) REFERENCES item$ (id) ON DELETE " +
			pick(r, "CASCADE", "SET NULL")
		s.hasLocalCascade = s.placement == ""
	}
	s.setup = append(s.setup, "CREATE TABLE part$ (id INT PRIMARY KEY, item INT"+key+")"+s.placement,
		"INSERT INTO item$ (id, v, c) VALUES "+rows(1, 6, "#, #, "+s.conversion.value),
		"INSERT INTO part$ VALUES "+rows(1, 6, "#, 7 - #"),
		"INSERT INTO total$ VALUES "+rows(1, 9, "#, 100"), "INSERT INTO grand$ VALUES "+rows(1, 9, "#, 100"))
	s.addTriggers()
	return s
}

// rows returns a list of rows. Each # in row stands for the row's number.
func rows(first, last int, row string) string {
	var list []string
	for i := first; i <= last; i++ {
		list = append(list, "("+strings.ReplaceAll(row, "#", fmt.Sprint(i))+")")
	}
	return strings.Join(list, ", ")
}

// mustSucceed reports whether the round has only triggers and changes of the definition that let an
// undo restore the earlier state.
func (s *generated) mustSucceed() bool { return s.round%4 < 2 }

func (s *generated) addTriggers() {
	count := 0
	add := func(when, table, body string) {
		count++
		s.setup = append(s.setup,
			fmt.Sprintf("CREATE TRIGGER tg%d$ %s ON %s FOR EACH ROW %s", count, when, table, body))
	}
	book := func(row, amount string) string {
		return "UPDATE total$ SET n = n + " + amount + " WHERE id = " + row + ".id"
	}
	if s.IntN(2) == 0 {
		s.setup = append(s.setup, "CREATE PROCEDURE book$ (k INT, d INT) UPDATE total$ SET n = n + d WHERE id = k")
		book = func(row, amount string) string { return "CALL book$(" + row + ".id, " + amount + ")" }
	}
	if s.IntN(2) == 0 {
		add("AFTER UPDATE", "total$", "UPDATE grand$ SET n = n + NEW.n - OLD.n WHERE id = NEW.id")
	}
	kinds := s.Perm(8)[:1+s.IntN(2)]
	if s.mustSucceed() {
		kinds = []int{pick(s.Rand, 0, 1, 4, 6, 7)}
	}
	for _, kind := range kinds {
		switch kind {
		case 0, 1: // a total that each write keeps right
			add("AFTER INSERT", "item$", book("NEW", "NEW.v"))
			add("AFTER UPDATE", "item$", book("NEW", "NEW.v - OLD.v"))
			add("AFTER DELETE", "item$", book("OLD", "-OLD.v"))
		case 2:
			add("AFTER INSERT", "item$", book("NEW", "-NEW.v"))
		case 3:
			add("AFTER DELETE", "item$", book("OLD", "OLD.v"))
		case 4:
			add("AFTER UPDATE", "item$", "INSERT INTO audit$ (id, what) VALUES (NEW.id, 'u')")
		case 5:
			add("AFTER DELETE", "item$", "INSERT INTO audit$ (id, what) VALUES (OLD.id, 'd')")
		case 6:
			add("BEFORE INSERT", "item$", "SET NEW.edits = NEW.edits + 1")
		case 7:
			add("BEFORE UPDATE", "item$", "SET NEW.edits = OLD.edits + 1")
		}
	}
}

// sql replaces the $ in statements, and records them.
func (s *generated) sql(statements ...string) []string {
	var out []string
	for _, statement := range statements {
		out = append(out, strings.ReplaceAll(statement, "$", s.suffix))
	}
	s.history = append(s.history, out...)
	return out
}

// queries returns those for the rows of all tables. itemColumns is the select list for item.
func (s *generated) queries(itemColumns string) []string {
	queries := []string{"SELECT " + itemColumns + " FROM item" + s.suffix}
	for _, table := range []string{"part", "total", "grand", "audit"} {
		queries = append(queries, "SELECT * FROM "+table+s.suffix)
	}
	return queries
}

func (fx fixture) undoRound(s *generated) (refused bool) {
	fx.exec(s.sql(s.setup...)...)
	item := "item" + s.suffix
	if s.hasLocalCascade {
		fx.awaitCascades(item)
	}
	queries := s.queries("id, v, edits, c, extra, twice, at")
	original := fx.rows(queries...)

	statements := []string{
		"DELETE FROM item$ WHERE id < 5", "UPDATE item$ SET v = v + 10, c = " + s.conversion.later + " WHERE id > 2",
		"INSERT INTO item$ (id, v) VALUES " + rows(7, 9, "#, #"),
	}
	s.Shuffle(len(statements), func(i, j int) { statements[i], statements[j] = statements[j], statements[i] })
	statements = statements[:pick(s.Rand, 1, 1, 2)]
	var since []string
	switch n := s.IntN(4); {
	case s.mustSucceed(): // with a newer column, the undo cannot avoid a trigger on UPDATE
	case n == 0:
		statements = []string{"DELETE FROM item$"} // the conversion must not change a remaining row
		since = []string{"ALTER TABLE item$ MODIFY c " + s.conversion.to}
	case n == 1:
		since = []string{"ALTER TABLE item$ ADD newer INT DEFAULT 1"}
	}
	statements = s.sql(statements...)
	fx.exec(slices.Concat([]string{"BEGIN"}, statements, []string{"COMMIT"})...)
	// A trigger's text can take the place of the client's in the binlog, so find would not do.
	id := fx.findMistake(item)
	fx.exec(s.sql(since...)...)
	damaged := fx.rows(queries...)

	out, err := fx.Try("undo", id)
	if err == nil {
		fx.wantRows(original, queries...)
		return false
	}
	if s.mustSucceed() {
		fx.t.Errorf("the undo was refused without need: %s %v", out, err)
	}
	namesCause := regexp.MustCompile(`trigger tg\d\w+ of shop\.\w+.* would change .* of shop\.\w+|` +
		`cannot hold the earlier values .*column c would be`)
	if all := fmt.Sprint(out, err); !namesCause.MatchString(all) {
		fx.t.Errorf("the refusal does not say what the undo would have changed: %s", all)
	}
	fx.wantRows(damaged, queries...)
	return true
}

// findMistake returns the ID of the one transaction on a table that is neither its fill nor a
// probe.
func (fx fixture) findMistake(table string) string {
	fx.t.Helper()
	for _, t := range fx.list("--table", table, "--inserts") {
		for _, count := range t.GetTables() {
			isFill := count.GetInserted() == 6
			isProbe := count.GetInserted()+count.GetUpdated()+count.GetDeleted() == 1
			if count.GetTable() == table && !isFill && !isProbe {
				return t.GetId()
			}
		}
	}
	fx.t.Fatalf("no transaction of %s is listed", table)
	return ""
}

// awaitCascades is like awaitRecorder for a table with triggers, which may refuse the probe's undo.
func (fx fixture) awaitCascades(table string) {
	fx.t.Helper()
	fx.WaitFor("the recording of cascades", func() error {
		fx.exec("INSERT INTO "+table+" (id) VALUES (100)", "DELETE FROM "+table+" WHERE id = 100")
		_, err := fx.Try("undo", fx.list("--table", table)[0].GetId(), "--dry-run")
		return err
	})
}

func (fx fixture) revertRound(s *generated, replica *follower.Follower) (refused bool) {
	fx.exec(s.sql(s.setup...)...)
	replica.AwaitEqual(fx.db, "shop")
	definitions := fx.definitionsOn(replica, s)
	// No write changes these columns, except that of c in row 6.
	const kept = "SELECT id, c, extra FROM item$ WHERE id < 6"
	original := fx.rows(s.sql(kept)...)

	alter := "ALTER TABLE item$ MODIFY c " + s.conversion.to +
		pick(s.Rand, "", ", DROP extra", ", ADD newer INT DEFAULT 1", ", DROP CONSTRAINT small$")
	id := fx.migrate(s.sql(alter)[0])
	fx.exec(s.sql("UPDATE item$ SET v = v + 1 WHERE id IN (1, 4)",
		"UPDATE item$ SET c = "+s.conversion.later+" WHERE id = 6", "INSERT INTO item$ (id) VALUES (7)")...)
	written := s.queries("id, v, edits, twice, at")
	afterWrites := fx.rows(written...)
	altered := fx.rows(s.queries("*")...)

	revert := []string{"workflow", "reverse-traffic", id, "--wait"}
	if s.round%3 == 1 {
		revert = append(revert, "--no-verify")
	}
	if out, err := fx.Try(revert...); err != nil {
		fx.t.Fatalf("all rows fit the old definition, but the revert has failed: %s %v", out, err)
	}
	fx.wantRows(original, s.sql(kept)...)
	fx.wantRows(afterWrites, written...)
	fx.wantRows(fx.rows("SELECT 6"), s.sql("SELECT id FROM item$ WHERE c = "+s.conversion.later)...)
	replica.AwaitEqual(fx.db, "shop")
	if got := fx.definitionsOn(replica, s); !slices.Equal(got, definitions) {
		fx.t.Errorf("after the revert, the replica has\n%s\nand before the migration\n%s", got, definitions)
	}
	if s.round%3 == 0 {
		fx.Pelorus("workflow", "switch-traffic", id, "--wait")
		fx.wantRows(altered, s.queries("*")...)
	}
	// The replica needs the keys of the children for the cascade.
	fx.exec(s.sql("DELETE FROM item$ WHERE id = 2")...)
	replica.AwaitEqual(fx.db, "shop")
	fx.Pelorus("workflow", "complete", id, "--wait")
	return false
}

// migrate runs a statement online, and returns the ID of its migration.
func (fx fixture) migrate(statement string) string {
	fx.t.Helper()
	fx.Pelorus("schema", "apply", "shop", "--strategy", "online", "--no-throttle", "--wait", "--sql", statement)
	var list struct{ Migrations []struct{ ID string } }
	fx.must(json.Unmarshal([]byte(fx.Pelorus("workflow", "list", "--kind", "migration", "--all", "--json")), &list))
	return list.Migrations[0].ID
}

// definitionsOn returns those of item, of its child and of its triggers on the replica.
func (fx fixture) definitionsOn(replica *follower.Follower, s *generated) []string {
	fx.t.Helper()
	// The triggers reach the replica after the rows.
	fx.WaitFor("the triggers on the replica", func() error {
		return replica.CompareQuery(fx.t.Context(), fx.db,
			"SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 'shop'")
	})
	onReplica := fixture{fx.Cluster, fx.t, replica.DB}
	definitions := onReplica.rows("SELECT TRIGGER_NAME, ACTION_ORDER, ACTION_STATEMENT, SQL_MODE, DEFINER " +
		"FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_TABLE = 'item" + s.suffix + "'")
	for _, table := range []string{"item", "part"} {
		var name, text string
		fx.must(replica.DB.QueryRowContext(fx.t.Context(), "SHOW CREATE TABLE shop."+table+s.suffix).Scan(&name, &text))
		d, err := ddl.ParseDefinition(text)
		fx.must(err)
		definitions = append(definitions, d.Normalized())
	}
	return definitions
}

// An undo must check the triggers that gateways fire. They can also write another keyspace.
func TestGatewayTriggers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const config = "keyspaces: [{name: shop, shards: 2, replicas: 0}, {name: depot, shards: 1, replicas: 0}]\n"
	c := cluster.Start(t, cluster.Options{Flavor: servers.FlavorsOr(servers.MySQL)[0], Config: config})
	for _, database := range []string{"shop", "depot"} {
		fixture{c, t, c.DB("shop")}.run(database, func(fx fixture) {
			stock, sale := database+".stock", "sale_"+database
			fx.exec("CREATE TABLE "+stock+" (id INT PRIMARY KEY, n INT)", "INSERT INTO "+stock+" VALUES (1, 100)",
				"CREATE TABLE "+sale+" (id INT PRIMARY KEY, qty INT) SHARD BY (id)",
				"CREATE TRIGGER take_"+database+" AFTER INSERT ON "+sale+" FOR EACH ROW "+
					"UPDATE "+stock+" SET n = n - NEW.qty",
				"INSERT INTO "+sale+" VALUES (1, 10), (4, 20)", "DELETE FROM "+sale)
			id := fx.list("--table", sale)[0].GetId()
			fx.wantRefusal("would change rows of "+stock, id)
			fx.wantRows(fx.rows("SELECT 70"), "SELECT n FROM "+stock, "SELECT * FROM "+sale)
			fx.Pelorus("undo", id, "--keep-trigger-changes", stock)
			fx.wantRows(fx.rows("SELECT 40", "SELECT 2"), "SELECT n FROM "+stock, "SELECT COUNT(*) FROM "+sale)
		})
	}
	fixture{c, t, c.DB("shop")}.run("an alias that is the name of a database", fixture.aliasOfDatabase)
}

// aliasOfDatabase checks that a tenant's trigger cannot make an undo lock depot.stock.
func (fx fixture) aliasOfDatabase() {
	fx.exec("CREATE USER tenant", "GRANT ALL ON shop.* TO tenant", "GRANT SELECT ON depot.* TO tenant",
		"CREATE TABLE bait (id INT PRIMARY KEY)", "CREATE TABLE decoy (stock INT)",
		"INSERT INTO bait VALUES (1)", "DELETE FROM bait",
		"CREATE DEFINER = tenant TRIGGER lures AFTER INSERT ON bait FOR EACH ROW "+
			"UPDATE decoy AS depot SET depot.stock = 0")
	id := fx.list("--table", "bait")[0].GetId()
	fx.wantRefusal("depot.stock, which the undo does not lock", id)
	fx.Pelorus("undo", id, "--keep-trigger-changes", "depot.stock")
	fx.wantRows(fx.rows("SELECT 1"), "SELECT id FROM bait")
}

func (fx fixture) triggerExamples() {
	fx.exec("CREATE TABLE stock (id INT PRIMARY KEY, n INT)", "INSERT INTO stock VALUES (1, 100)",
		"CREATE TABLE sale (id INT PRIMARY KEY, qty INT)",
		"CREATE TRIGGER take AFTER INSERT ON sale FOR EACH ROW UPDATE stock SET n = n - NEW.qty",
		"INSERT INTO sale VALUES (1, 30)", "DELETE FROM sale")
	id := fx.find("sale", "DELETE FROM sale").GetId()
	fx.wantRefusal("trigger take of shop.sale would change rows of shop.stock", id)
	fx.wantRows(fx.rows("SELECT 70"), "SELECT n FROM stock", "SELECT * FROM sale")
	if out := fx.Pelorus("undo", id, "--keep-trigger-changes", "stock"); !strings.Contains(out, "shop.stock stays") {
		fx.t.Errorf("the kept change is not reported: %s", out)
	}
	fx.wantRows(fx.rows("SELECT 40"), "SELECT n FROM stock")

	fx.exec("CREATE TABLE quiet (id INT PRIMARY KEY, v INT)", "INSERT INTO quiet VALUES (1, 1)",
		"CREATE TRIGGER counts BEFORE UPDATE ON quiet FOR EACH ROW SET NEW.v = NEW.v + 1", "DELETE FROM quiet")
	id = fx.find("quiet", "DELETE FROM quiet").GetId()
	if out := fx.Pelorus("undo", id, "--dry-run") + fx.Pelorus("undo", id); strings.Contains(out, "trigger") {
		fx.t.Errorf("no trigger fires, but the output is: %s", out)
	}

	fx.exec("CREATE TABLE tally (v INT)", "INSERT INTO tally VALUES (1), (1)",
		"CREATE TRIGGER doubles BEFORE INSERT ON tally FOR EACH ROW SET NEW.v = 2 * NEW.v", "DELETE FROM tally")
	fx.wantRefusal("trigger doubles", fx.find("tally", "DELETE FROM tally").GetId())

	fx.exec("CREATE TABLE timed (id INT PRIMARY KEY, at DATETIME(6))",
		"INSERT INTO timed VALUES (1, '2020-01-01 00:00:00.25')", "DELETE FROM timed")
	id = fx.find("timed", "DELETE FROM timed").GetId()
	fx.exec("ALTER TABLE timed MODIFY at DATETIME")
	fx.wantRefusal("column at would be 2020-01-01 00:00:00 instead", id)
	fx.exec("ALTER TABLE timed MODIFY at DATETIME(3)")
	fx.Pelorus("undo", id)
}

// ownWriters writes to a server as a workflow does, and as a client that bypasses the gateways.
func (fx fixture) ownWriters() {
	fx.exec("CREATE TABLE copied (id INT PRIMARY KEY)")
	home := fx.dialHome()
	fx.must(home.ExecAll(fx.t.Context(), "INSERT INTO shop.copied VALUES (1)"))
	fx.must(home.ExecAll(fx.t.Context(), append(applier.SessionSQL(), "INSERT INTO shop.copied VALUES (2), (3)")...))
	fx.exec("SET foreign_key_checks = 0", "INSERT INTO copied VALUES (4), (5), (6)", "SET foreign_key_checks = 1")
	var sizes []uint64
	for _, t := range fx.list("--table", "copied", "--inserts") {
		sizes = append(sizes, t.GetTables()[0].GetInserted())
	}
	slices.Sort(sizes)
	if !slices.Equal(sizes, []uint64{1, 3}) {
		fx.t.Errorf("the listed transactions have %v rows; want those of the two clients, with 1 and 3", sizes)
	}
}

// dialHome connects to the server that has the unsharded tables, with the account of the streams.
func (fx fixture) dialHome() *client.Conn {
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	fx.must(err)
	processes := fx.Processes()
	at := slices.IndexFunc(processes, func(p devcluster.Process) bool {
		return p.Role == devcluster.RoleMysqld && p.Shard == "-80"
	})
	conn, err := client.Dial(fx.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", processes[at].Port), User: creds.Stream.User,
		Password: creds.Stream.On(processes[at]).Secret(),
	})
	fx.must(err)
	fx.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (fx fixture) revertExamples(replica *follower.Follower) {
	fx.exec("CREATE TABLE region (id INT PRIMARY KEY, name VARCHAR(9)) SHARD BY REFERENCE",
		"INSERT INTO region VALUES (1, 'north'), (2, 'south')",
		"CREATE TABLE member (id INT PRIMARY KEY, k INT, zip VARCHAR(9), mail INT UNIQUE, boss INT, "+
			"CONSTRAINT led FOREIGN KEY (boss) REFERENCES member (id)) SHARD BY (k)")
	fx.fill("member", 200, "#, #, '00#', #, NULL")
	// The row that will move must have no original value to lose, or the revert would refuse.
	fx.exec("UPDATE member SET zip = '200' WHERE id = 200")
	for table, clauses := range map[string]string{"region": "DROP name", "member": "MODIFY zip INT"} {
		original := fx.rows("SELECT * FROM " + table + " WHERE id < 190")
		id := fx.migrate("ALTER TABLE " + table + " " + clauses)
		// A row keeps moving between the shards, whose staging tables lag by different times.
		ctx, stop := context.WithCancel(fx.t.Context())
		var writer sync.WaitGroup
		writer.Go(func() {
			for n := 0; retry.Sleep(ctx, 20*time.Millisecond) == nil; n++ {
				_, _ = fx.db.Exec("UPDATE member SET k = ? WHERE id = 200", n) // it can meet the cutover
			}
		})
		_, err := fx.Try("workflow", "reverse-traffic", id, "--wait")
		stop()
		writer.Wait()
		fx.must(err)
		fx.wantRows(original, "SELECT * FROM "+table+" WHERE id < 190")
		replica.AwaitEqual(fx.db, "shop")
		fx.Pelorus("workflow", "complete", id, "--wait")
	}
	const keys = "SELECT CONSTRAINT_NAME FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE TABLE_NAME = 'member'"
	fixture{fx.Cluster, fx.t, replica.DB}.wantRows(fx.rows("SELECT 'led'"), keys)

	// One shard refuses the revert. The replica must not keep the staging table of the other.
	id := fx.migrate("ALTER TABLE member MODIFY zip BIGINT")
	fx.exec("UPDATE member SET zip = 12345678901 WHERE id = 1")
	before := fx.rows("SELECT * FROM member")
	if out, err := fx.Try("workflow", "reverse-traffic", id, "--wait"); !strings.Contains(fmt.Sprint(out, err),
		"PLR2021") {
		fx.t.Errorf("a row does not fit, but the revert says: %s %v", out, err)
	}
	fx.wantRows(before, "SELECT * FROM member")
	fx.WaitFor("the staging table on the replica", func() error {
		var name string
		return replica.DB.QueryRow("SHOW TABLES FROM shop LIKE '%revert%'").Scan(&name)
	})
	fx.Pelorus("workflow", "complete", id, "--wait")
	replica.AwaitEqual(fx.db, "shop")
}
