package reshard

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// tenantCount exceeds the number of databases that a reshard reads one at a time.
const tenantCount = 70

// Every database of TestReshardDatabases has these tables, each with other rows.
const (
	tenantItemDDL = "CREATE TABLE item (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, n INT NOT NULL)"
	tenantNoteDDL = "CREATE TABLE note (id INT AUTO_INCREMENT PRIMARY KEY, body VARCHAR(50) NOT NULL)"
)

// wideVSchema does not declare the table note.
const wideVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}}, "tables": {
	"item": {"column_vindexes": [{"column": "id", "name": "hash"}]},
	"extra": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "country": {"type": "reference"}}}`

// databasesFixture is a keyspace whose first database has no vschema. It also has the spread
// database wide, and many compact tenants.
type databasesFixture struct {
	*fixture
	// names lists all those databases. low and high are tenants whose homes are in -80 and 80-.
	names, low, high []string
	// answers holds the rows of queries that no step may change.
	answers map[string][]string
	mirrors []*mirror
	// withSequences lists the databases of createSequences.
	withSequences []string
}

// TestReshardDatabases splits and merges a keyspace with many databases while clients write to all
// of them, create and drop others, and read change feeds.
func TestReshardDatabases(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := newDatabasesFixture(t, flavor)
			fx.step("objects across databases", (*databasesFixture).keepsLinkedDatabasesTogether)
			fx.step("cancel", (*databasesFixture).cancels)
			fx.step("a reserved name", (*databasesFixture).refusesReservedName)
			if flavor == servers.MariaDB {
				fx.createSequences()
			}
			if !fx.step("split", (*databasesFixture).splits) {
				return
			}
			fx.step("sequences after the split", (*databasesFixture).drawsFromSequences)
			fx.step("rows away from the home", (*databasesFixture).findsStrayRows)
			fx.step("movetables", (*databasesFixture).movesTables)
			fx.step("materialize", (*databasesFixture).materializes)
			fx.step("partial split and merge", (*databasesFixture).splitsOneShardAndMerges)
			fx.step("sequences after the merge", (*databasesFixture).drawsFromSequences)
			for _, m := range fx.mirrors {
				m.waitInSync("-")
			}
		})
	}
}

func newDatabasesFixture(t *testing.T, flavor string) *databasesFixture {
	c := cluster.Start(t, cluster.Options{
		Flavor: flavor, Config: `keyspaces: [{name: shop, shards: ["-"], replicas: 0}]`,
	})
	fx := &databasesFixture{
		fixture: &fixture{t: t, Cluster: c, db: c.DB("shop")},
		names:   []string{"shop", "wide"}, answers: map[string][]string{},
	}
	fx.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", fx.Dir)
	fx.exec("CREATE DATABASE wide")
	file := filepath.Join(t.TempDir(), "vschema.json")
	must(t, os.WriteFile(file, []byte(wideVSchema), 0o600))
	fx.expect(0, "vschema apply wide --file "+file)
	for i := range tenantCount {
		name := fmt.Sprintf("Tenant-%02d", i)
		fx.names = append(fx.names, name)
		fx.exec("CREATE DATABASE `" + name + "` COLLATE " + []string{"utf8mb4_bin", "latin1_german1_ci"}[i%2])
	}
	for _, d := range fx.databases() {
		switch {
		case d.GetSpread(), d.GetName() == "shop":
		case d.GetHome() < "80":
			fx.low = append(fx.low, d.GetName())
		default:
			fx.high = append(fx.high, d.GetName())
		}
	}
	if len(fx.low) < 4 || len(fx.high) < 4 {
		t.Fatalf("the homes are uneven: %q and %q", fx.low, fx.high)
	}
	for _, name := range fx.names {
		db := fx.DB(name)
		execOn(t, db, tenantItemDDL, tenantNoteDDL,
			"INSERT INTO note (body) VALUES ('of "+name+"'), ('second'), ('deleted')", "DELETE FROM note WHERE id = 3")
		if slices.Contains([]string{"shop", "wide", fx.high[0]}, name) {
			own := &fixture{t: t, Cluster: c, db: fx.DB(name)}
			fx.mirrors = append(fx.mirrors, own.startMirrorOf(name))
		}
		execOn(t, db, "INSERT INTO item VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0)")
		must(t, db.Close())
		fx.remember("SELECT * FROM `"+name+"`.note WHERE id < 3", "SELECT id FROM `"+name+"`.item")
	}
	const purge = "CREATE EVENT purge_notes ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01 00:00:00' DO " +
		"DELETE FROM note WHERE id < 0"
	execOn(t, fx.DB("wide"), "CREATE TABLE country (code CHAR(2) PRIMARY KEY)", "INSERT INTO country VALUES ('is')",
		"CREATE TABLE extra (id BIGINT UNSIGNED PRIMARY KEY)", "INSERT INTO extra VALUES (1), (2), (3), (4)", purge)
	execOn(t, fx.DB(fx.high[0]), purge, "CREATE VIEW bodies AS SELECT body FROM note WHERE id < 3",
		"CREATE FUNCTION twice(x INT) RETURNS INT DETERMINISTIC RETURN 2 * x",
		"CREATE TRIGGER shout BEFORE INSERT ON note FOR EACH ROW SET NEW.body = UPPER(NEW.body)")
	fx.remember("SELECT * FROM wide.country", "SELECT * FROM `"+fx.high[0]+"`.bodies",
		"SELECT `"+fx.high[0]+"`.twice(id) FROM `"+fx.high[0]+"`.item",
		"SELECT schema_name, default_collation_name FROM information_schema.schemata WHERE schema_name LIKE 'Tenant%'")
	return fx
}

// createSequences gives a spread and a compact database a sequence, and a table that uses it.
func (fx *databasesFixture) createSequences() {
	fx.withSequences = []string{"wide", fx.high[2]}
	for _, name := range fx.withSequences {
		execOn(fx.t, fx.DB(name), "CREATE SEQUENCE ids INCREMENT BY 50",
			"CREATE TABLE numbered (id BIGINT PRIMARY KEY DEFAULT NEXT VALUE FOR ids)")
	}
	fx.drawsFromSequences()
}

// drawsFromSequences fails with a duplicate key if a sequence has started again.
func (fx *databasesFixture) drawsFromSequences() {
	for _, name := range fx.withSequences {
		db := fx.DB(name)
		id := rowsOf(fx.t, db, "SELECT NEXT VALUE FOR ids")[0]
		execOn(fx.t, db, "INSERT INTO numbered VALUES ("+id+")", "INSERT INTO numbered VALUES (), ()")
	}
}

// step runs a subtest, and reports whether it has passed.
func (fx *databasesFixture) step(name string, test func(*databasesFixture)) bool {
	return fx.t.Run(name, func(t *testing.T) {
		sub := *fx
		sub.fixture = &fixture{t: t, Cluster: fx.For(t), db: fx.db}
		test(&sub)
	})
}

func (fx *databasesFixture) databases() []*controlv1.DatabaseSummary {
	list := new(controlv1.ListDatabasesResponse)
	must(fx.t, protojson.Unmarshal([]byte(fx.Pelorus("database", "list", "--json")), list))
	return list.GetDatabases()
}

// remember adds the present results of queries to fx.answers.
func (fx *databasesFixture) remember(queries ...string) {
	for _, query := range queries {
		if fx.answers[query] = rowsOf(fx.t, fx.db, query); len(fx.answers[query]) == 0 {
			fx.t.Fatalf("%s returns no rows", query)
		}
	}
}

func (fx *databasesFixture) checkAnswers() {
	fx.t.Helper()
	for query, want := range fx.answers {
		if got := rowsOf(fx.t, fx.db, query); !slices.Equal(got, want) {
			fx.t.Errorf("%s returns %q, want %q", query, got, want)
		}
	}
}

// furtherDatabasesSQL lists the databases of the test on a server, except the first.
const furtherDatabasesSQL = "SELECT schema_name FROM information_schema.schemata " +
	"WHERE schema_name = 'wide' OR schema_name LIKE 'Tenant%' OR schema_name LIKE 'scratch%'"

// checkHolders checks that the given shards have just the databases that they serve.
func (fx *databasesFixture) checkHolders(shards ...string) {
	fx.t.Helper()
	serving, databases := fx.serving(), fx.databases()
	for _, shard := range shards {
		var want []string
		for _, d := range databases {
			isHere := d.GetHomeShard() == shard || d.GetSpread() && slices.Contains(serving, shard)
			if isHere && d.GetName() != "shop" {
				want = append(want, d.GetName())
			}
		}
		slices.Sort(want)
		if got := rowsOf(fx.t, fx.adminOf("shop/"+shard), furtherDatabasesSQL); !slices.Equal(got, want) {
			fx.t.Errorf("shard %s has the databases %q, want %q", shard, got, want)
		}
	}
}

const createSplit = "reshard create shop.split --source-shards=- --target-shards=-80,80- --no-throttle"

func (fx *databasesFixture) keepsLinkedDatabasesTogether() {
	user, used := fx.low[1], fx.high[1]
	// A gateway would refuse the view, but an adopted server can have it.
	execOn(fx.t, fx.adminOf("shop/-"),
		"CREATE VIEW `"+user+"`.theirs AS SELECT body FROM `"+used+"`.note WHERE id < 3")
	fx.acceptCode(createSplit)
	fix := "database move " + user + " --beside " + used
	fx.expect(3, createSplit+" --dry-run", "theirs", fix)
	fx.expect(0, fix+" --wait")
	fx.remember("SELECT * FROM `" + user + "`.theirs")
	fx.expect(0, createSplit+" --dry-run", "more on 1 disk")
}

func (fx *databasesFixture) cancels() {
	before := fx.topology()
	fx.expect(0, createSplit+" --wait")
	fx.expect(0, "reshard cancel shop.split --wait")
	fx.checkHolders("-", "-80", "80-")
	fx.checkNoOrphans()

	fx.expect(0, createSplit+" --wait")
	fx.expect(0, "reshard cancel shop.split --keep-data --wait")
	if got := rowsOf(fx.t, fx.adminOf("shop/80-"), "SELECT id FROM `"+fx.high[0]+"`.item"); len(got) != 8 {
		fx.t.Errorf("--keep-data left the rows %q", got)
	}
	if out, _ := fx.Try("workflow", "doctor"); !strings.Contains(out, "is not serving but has databases") {
		fx.t.Errorf("the doctor does not list the kept databases:\n%s", out)
	}
	fx.expect(3, createSplit+" --dry-run", "database "+fx.high[0]+": .* already has tables")
	for _, shard := range []string{"shop/-80", "shop/80-"} {
		admin := fx.adminOf(shard)
		for _, name := range rowsOf(fx.t, admin, furtherDatabasesSQL) {
			execOn(fx.t, admin, "DROP DATABASE `"+name+"`")
		}
		execOn(fx.t, admin, "DROP TABLE item, note")
	}
	fx.checkNoOrphans()
	fx.checkAnswers()
	if now := fx.topology(); now != before {
		fx.t.Errorf("the topology is\n%s\nand was\n%s", now, before)
	}
}

// refusesReservedName gives a tenant a table that a reshard would leave behind, first before the
// reshard and then before its cutover.
func (fx *databasesFixture) refusesReservedName() {
	admin, table := fx.adminOf("shop/-"), "`"+fx.high[1]+"`._plr_mine"
	create := "CREATE TABLE " + table + " (id INT PRIMARY KEY)"
	execOn(fx.t, admin, create)
	fx.expect(3, createSplit+" --dry-run", "_plr_mine.*reserved")
	execOn(fx.t, admin, "DROP TABLE "+table)

	fx.expect(0, createSplit+" --wait")
	execOn(fx.t, admin, create)
	out, err := fx.Try("reshard", "switch-traffic", "shop.split", "--wait")
	if err == nil || !strings.Contains(out+err.Error(), "_plr_mine") {
		fx.t.Errorf("the cutover gives %v:\n%s", err, out)
	}
	execOn(fx.t, admin, "DROP TABLE "+table)
	fx.expect(0, "reshard cancel shop.split --wait")
}

func (fx *databasesFixture) splits() {
	clients := fx.startClients()
	fx.expect(0, createSplit+" --wait")
	fx.WaitFor("one binlog reader for all databases and feeds", func() error {
		const readers = "SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%' " +
			"AND user = 'pelorus_dba'"
		if n := fx.queryTablet(fx.primary("shop/-"), readers); n != "1" {
			return fmt.Errorf("there are %s", n)
		}
		return nil
	})
	// The view that was created on the server has no user as its definer. It passes to the owner of
	// its database, who needs a grant for the other one.
	fx.expect(3, "reshard switch-traffic shop.split --wait", "theirs", "grant that user")
	fx.exec("GRANT SELECT ON `" + fx.high[1] + "`.note TO " + users.Owner(fx.low[1]).SQL())
	for i, verb := range []string{"switch-traffic", "reverse-traffic", "switch-traffic"} {
		late := fmt.Sprintf("`%s`.late%d", fx.high[2], i)
		fx.exec("CREATE TABLE "+late+" (id INT PRIMARY KEY)", "INSERT INTO "+late+" VALUES (1)")
		fx.remember("SELECT * FROM " + late)
		fx.PelorusWithin(moveTimeout, "reshard", verb, "shop.split", "--wait")
		fx.checkAnswers()
	}
	clients.stopAndCheck()
	fx.expect(0, "reshard reverse-traffic shop.split --wait")
	fx.switchesWithLateTable()
	fx.expect(0, "reshard verify shop.split --wait", "no_difference")
	fx.expect(0, "reshard complete shop.split --wait")
	fx.checkHolders("-", "-80", "80-")
	fx.checkNoOrphans()
	fx.expect(0, "vschema show shop", `"sharded": *true`)

	shards := []*sql.DB{fx.adminOf("shop/-80"), fx.adminOf("shop/80-")}
	for query, want := range map[string]int{
		"SELECT id FROM shop.item": 8, "SELECT id FROM wide.item": 8, "SELECT id FROM wide.note": 2,
		"SELECT code FROM wide.country": 2,
		"SELECT event_schema FROM information_schema.events WHERE event_name = 'purge_notes' AND " +
			"status = 'ENABLED'": 2,
	} {
		if got := queryAll(shards, query); len(got) != want {
			fx.t.Errorf("the shards together return %q for %s, want %d rows", got, query, want)
		}
	}
	for _, name := range []string{"shop", "wide", fx.low[0], fx.high[0]} {
		fx.exec("INSERT INTO `" + name + "`.note (body) VALUES ('new')")
		if id := fx.count("SELECT MAX(id) FROM `" + name + "`.note"); id <= 3 {
			fx.t.Errorf("%s has used the ID of a deleted row again: %d", name, id)
		}
	}
	if got := rowsOf(fx.t, fx.db, "SELECT body FROM `"+fx.high[0]+"`.note WHERE id > 3"); !slices.Equal(got,
		[]string{"NEW"}) {
		fx.t.Errorf("the trigger has not run: %q", got)
	}
}

// switchesWithLateTable creates a table while the verification of a cutover waits for a lock.
func (fx *databasesFixture) switchesWithLateTable() {
	admin := fx.adminOf("shop/80-")
	locker, err := admin.Conn(fx.t.Context())
	must(fx.t, err)
	defer locker.Close()
	_, err = locker.ExecContext(fx.t.Context(), "LOCK TABLES `"+fx.high[3]+"`.note WRITE")
	must(fx.t, err)
	fx.expect(0, "reshard switch-traffic shop.split")
	fx.WaitFor("the verification to reach the lock", func() error {
		const waiting = "SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting for table%'"
		if len(rowsOf(fx.t, admin, waiting)) == 0 {
			return errors.New("no session waits")
		}
		return nil
	})
	// All other tables together have fewer than 1,000 rows.
	const digits = "(SELECT id FROM item)"
	execOn(fx.t, fx.DB(fx.high[2]), "CREATE TABLE latest (id INT AUTO_INCREMENT PRIMARY KEY, n INT)",
		"INSERT INTO latest (n) SELECT 0 FROM "+digits+" a, "+digits+" b, "+digits+" c, "+digits+" d")
	_, err = locker.ExecContext(fx.t.Context(), "UNLOCK TABLES")
	must(fx.t, err)
	fx.expect(0, "workflow show shop.split --wait", `\b4,\d{3} rows were compared`)
	fx.checkAnswers()
}

func (fx *databasesFixture) findsStrayRows() {
	away := "shop/80-"
	for _, d := range fx.databases() {
		if d.GetName() == "wide" && d.GetHomeShard() == "80-" {
			away = "shop/-80"
		}
	}
	fx.expect(0, "verify shop --wait")
	admin := fx.adminOf(away)
	execOn(fx.t, admin, "INSERT INTO wide.note VALUES (99, 'stray')")
	defer execOn(fx.t, admin, "DELETE FROM wide.note WHERE id = 99")
	for _, scope := range []string{"wide", "shop"} {
		fx.expect(1, "verify "+scope+" --wait", "wide.*note", "has rows but is unsharded")
	}
	fx.expect(0, "verify "+fx.high[0]+" --wait")
	fx.expect(3, "reshard create shop.merge --source-shards=-80,80- --target-shards=- --dry-run",
		"note.*it is unsharded, but has rows on "+away)
}

// movesTables moves a sharded table to a compact database of the same keyspace, and back without a
// vschema entry.
func (fx *databasesFixture) movesTables() {
	tenant := fx.low[2]
	want := rowsOf(fx.t, fx.db, "SELECT id FROM wide.extra")
	for i, ends := range [][2]string{{"wide", tenant}, {tenant, "wide"}} {
		source, target := ends[0], ends[1]
		id := fmt.Sprint("shop.move", i)
		fx.expect(0, "database move-tables "+id+" --tables=extra --source="+source+" --target="+target+" --wait")
		fx.expect(0, "workflow switch-traffic "+id+" --wait")
		fx.expect(0, "workflow complete "+id+" --wait")
		if got := rowsOf(fx.t, fx.db, "SELECT id FROM `"+target+"`.extra"); !slices.Equal(got, want) {
			fx.t.Errorf("%s has the rows %q, want %q", target, got, want)
		}
		if got := rowsOf(fx.t, fx.db, "SHOW TABLES FROM `"+source+"` LIKE 'extra'"); len(got) > 0 {
			fx.t.Errorf("%s still has the table", source)
		}
		if out := fx.Pelorus("vschema", "show", "wide"); strings.Contains(out, "extra") {
			fx.t.Errorf("the vschema has an entry for the table: %s", out)
		}
	}
	fx.checkNoOrphans()
}

func (fx *databasesFixture) materializes() {
	tenant := fx.high[3]
	fx.Pelorus("database", "materialize", "shop.m", "--source=wide", "--target="+tenant, "--into=copied",
		"--query=SELECT id, n FROM item", "--wait")
	defer fx.expect(0, "workflow cancel shop.m --wait")
	fx.exec("UPDATE wide.item SET n = n + 1 WHERE id > 1")
	want := rowsOf(fx.t, fx.db, "SELECT id, n FROM wide.item")
	fx.WaitFor("the result to match the source", func() error {
		if got := rowsOf(fx.t, fx.db, "SELECT id, n FROM `"+tenant+"`.copied"); !slices.Equal(got, want) {
			return fmt.Errorf("%q, want %q", got, want)
		}
		return nil
	})
}

// splitsOneShardAndMerges first reshards a key range without the home of the first database.
func (fx *databasesFixture) splitsOneShardAndMerges() {
	fx.Pelorus("local", "add-shards", "shop", "80-c0,c0-", "--replicas=0", "--dir", fx.Dir)
	for _, shards := range []string{
		"--source-shards=80- --target-shards=80-c0,c0-", "--source-shards=-80,80-c0,c0- --target-shards=-",
	} {
		clients := fx.startClients()
		id := fmt.Sprint("shop.r", len(fx.serving()))
		fx.expect(0, "reshard create "+id+" --no-throttle --wait "+shards)
		fx.PelorusWithin(moveTimeout, "reshard", "switch-traffic", id, "--wait")
		clients.stopAndCheck()
		fx.expect(0, "reshard complete "+id+" --wait")
		fx.checkAnswers()
		fx.checkHolders("-", "-80", "80-", "80-c0", "c0-")
	}
	fx.checkNoOrphans()
}

// databaseClients updates a row in one database after the other, and creates and drops scratch
// databases as a test runner does. No statement may fail.
type databaseClients struct {
	fx   *databasesFixture
	stop func()
	// want maps a query to the number that it must return in the end.
	want, scratchWant map[string]int
	errs              [2]error
}

func (fx *databasesFixture) startClients() *databaseClients {
	c := &databaseClients{fx: fx, want: map[string]int{}, scratchWant: map[string]int{}}
	counterSQL := func(name string) string { return "SELECT n FROM `" + name + "`.item WHERE id = 1" }
	for _, name := range fx.names {
		c.want[counterSQL(name)] = fx.count(counterSQL(name))
	}
	ctx, cancel := context.WithCancel(fx.t.Context())
	var running sync.WaitGroup
	c.stop = func() {
		cancel()
		running.Wait()
	}
	fx.t.Cleanup(c.stop)
	running.Go(func() {
		for i := 0; c.errs[0] == nil && retry.Sleep(ctx, 10*time.Millisecond) == nil; i++ {
			name := fx.names[i%len(fx.names)]
			_, c.errs[0] = fx.db.Exec("UPDATE `" + name + "`.item SET n = n + 1 WHERE id = 1")
			c.want[counterSQL(name)]++
		}
	})
	running.Go(func() {
		// A name is used again after a while, then with another home.
		const names = 4
		for i := 0; c.errs[1] == nil && retry.Sleep(ctx, 300*time.Millisecond) == nil; i++ {
			name := fmt.Sprint("scratch", i%names)
			for _, statement := range []string{
				"DROP DATABASE IF EXISTS " + name, "CREATE DATABASE " + name,
				"CREATE TABLE " + name + ".item (id INT PRIMARY KEY)",
				fmt.Sprintf("INSERT INTO %s.item VALUES (%d)", name, i),
			} {
				if _, err := fx.db.Exec(statement); err != nil && c.errs[1] == nil {
					c.errs[1] = fmt.Errorf("%s: %w", statement, err)
				}
			}
			c.scratchWant["SELECT SUM(id) FROM "+name+".item"] = i
		}
	})
	return c
}

func (c *databaseClients) stopAndCheck() {
	c.fx.t.Helper()
	c.stop()
	if err := errors.Join(c.errs[:]...); err != nil {
		c.fx.t.Errorf("a client has failed: %v", err)
		return
	}
	maps.Copy(c.want, c.scratchWant)
	for query, want := range c.want {
		if got := c.fx.count(query); got != want {
			c.fx.t.Errorf("%s returns %d, want %d", query, got, want)
		}
	}
}
