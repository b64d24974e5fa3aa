package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// server is an administrator's session on a shard's primary. Unlike a gateway, it sees helper
// tables.
type server struct {
	t    *testing.T
	conn *client.Conn
}

func (f fixture) server(keyspace, shard, database string) server {
	f.t.Helper()
	logins, err := credentials.Load(filepath.Join(f.Dir, "credentials.yaml"))
	must(f.t, err)
	alias := f.primary(keyspace, shard)
	for _, p := range f.Processes() {
		if p.Role == "mysqld" && p.Tablet == alias {
			conn, err := client.Dial(f.t.Context(), client.Config{
				Addr: fmt.Sprint("127.0.0.1:", p.Port), User: logins.DBA.User, Password: logins.DBA.On(p).Secret(),
			})
			must(f.t, err)
			f.t.Cleanup(func() { conn.Close() })
			s := server{f.t, conn}
			s.query("USE " + database)
			return s
		}
	}
	f.t.Fatalf("tablet %s has no server", alias)
	return server{}
}

// query runs statements, and returns the first column of the last one, sorted and joined by spaces.
func (s server) query(statements ...string) (joined string) {
	s.t.Helper()
	for _, sql := range statements {
		_, rows, err := s.conn.QueryAll(s.t.Context(), sql)
		if err != nil {
			s.t.Fatalf("%s: %v", sql, err)
		}
		var values []string
		for _, row := range rows {
			values = append(values, row[0].String())
		}
		slices.Sort(values)
		joined = strings.Join(values, " ")
	}
	return joined
}

func (s server) expect(query, want string) {
	s.t.Helper()
	if got := s.query(query); got != want {
		s.t.Errorf("%s = %q, want %q", query, got, want)
	}
}

func (f fixture) await(s server, query, want string) {
	f.t.Helper()
	f.WaitFor(query+" to give "+want, func() error {
		if got := s.query(query); got != want {
			return fmt.Errorf("it gives %q", got)
		}
		return nil
	})
}

// outlast waits until the archive is well past the present, beyond any margin of the planner.
func (f fixture) outlast(keyspace string) (after time.Time) {
	f.t.Helper()
	for start := time.Now(); after.Sub(start) < 3*time.Second; {
		after = f.awaitRestorable(keyspace)
	}
	return after
}

// discard removes a restored keyspace and its servers.
func (f fixture) discard(keyspace string) {
	f.t.Helper()
	f.run("local remove-keyspace --force --dir " + f.Dir + " " + keyspace)
}

func expectText(t *testing.T, got string, want ...string) {
	t.Helper()
	for _, text := range want {
		if !strings.Contains(got, text) {
			t.Errorf("%q is missing from:\n%s", text, got)
		}
	}
}

// TestRestoreInsideSchemaChanges holds one shard back in an online and in a direct schema change,
// and restores to the time in between.
func TestRestoreInsideSchemaChanges(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		store := servers.TempDir(t)
		f := on(t, bank.StartCluster(t, bank.Options{
			Flavor: flavor, Args: []string{"--backup-url", "file://" + store},
			Tables: map[string]string{"parent": "id int PRIMARY KEY, n int"},
		}))
		const (
			columns  = "SHOW COLUMNS FROM card"
			tables   = "account card log parent"
			triggers = "SELECT COUNT(*) FROM information_schema.triggers WHERE trigger_schema = 'bank'"
			keys     = "SELECT table_name FROM information_schema.referential_constraints " +
				"WHERE constraint_schema = 'bank'"
		)
		low, high := f.server(bank.Keyspace, "-80", "bank"), f.server(bank.Keyspace, "80-", "bank")
		f.applyVSchema(bank.Keyspace, strings.Replace(f.run("vschema show bank"), `"tables": {`,
			`"tables": {"card": {"column_vindexes": [{"column": "id", "name": "hash"}]},`, 1))
		f.run("schema apply bank --sql",
			"CREATE TABLE card (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES parent (id))")
		load := bank.StartLoad(t, f.DB(bank.Keyspace))
		load.WaitProgress(f.Cluster)
		f.backUp(bank.Keyspace)
		// check audits a restored copy, and checks that each shard has the columns and nothing
		// else.
		check := func(name string, point, limit time.Time, wantColumns string) {
			t.Helper()
			load.AuditRestored(t, f.Cluster, name, point, limit)
			for _, shard := range bank.Shards() {
				s := f.server(name, shard, "bank")
				s.expect(columns, wantColumns)
				s.expect("SHOW TABLES", tables)
				s.expect(triggers, "0")
				s.expect(keys, "card")
			}
			f.discard(name)
		}
		// planned returns the notes of a restore.
		planned := func(args ...string) string {
			return f.run("backup restore bank --into plan --dry-run --json", args...)
		}
		const movedBack = "a schema change of card in bank was incomplete"

		// A table under the name that the swap needs keeps 80- from swapping after the decision.
		f.run("schema apply bank --strategy online --postpone --wait --sql", "ALTER TABLE card ADD c3 int")
		migration := strings.Fields(strings.Split(f.run("workflow list --kind migration --all"), "\n")[1])[0]
		obstacle := strings.Replace(high.query(`SHOW TABLES LIKE '\_plr\_%'`), "_new", "_old", 1)
		high.query("CREATE TABLE " + obstacle + " (id int PRIMARY KEY)")
		f.run("workflow switch-traffic " + migration)
		f.await(low, columns, "c3 id")
		swapped := time.Now()
		f.backUp(bank.Keyspace) // it is of no use until the other shard has swapped
		between := f.outlast(bank.Keyspace)
		high.expect(columns, "id")
		expectText(t, planned(), movedBack) // as after a disaster now
		high.query("DROP TABLE " + obstacle)
		f.WaitFor("the cutover", func() error {
			_, _ = f.Try("workflow", "resume", migration) // it fails unless the workflow waits
			if out := f.run("workflow list --kind migration --all"); !strings.Contains(out, "switched") {
				return fmt.Errorf("%s", out)
			}
			return nil
		})
		f.outlast(bank.Keyspace)
		check("online", f.restore(bank.Keyspace, "online", "--to-time", rfc3339(between)), swapped, "id")
		added := lastLogged(t, store, "ALTER TABLE `bank`.`card` ADD CONSTRAINT")
		expectText(t, planned("--before", added), movedBack)
		f.run("workflow complete --wait " + migration)

		// A reader keeps a direct statement waiting on 80-, until the end of the archive.
		reader := f.server(bank.Keyspace, "80-", "bank")
		reader.query("BEGIN", "SELECT 1 FROM card")
		altered := make(chan error, 1)
		direct, err := f.DB(bank.Keyspace).Conn(t.Context())
		must(t, err)
		defer direct.Close()
		_, err = direct.ExecContext(t.Context(), "SET ddl_strategy = 'direct'")
		must(t, err)
		go func() {
			_, err := direct.ExecContext(t.Context(), "ALTER TABLE card ADD c4 int")
			altered <- err
		}()
		f.await(low, columns, "c3 c4 id")
		swapped = time.Now()
		between = f.outlast(bank.Keyspace)
		id := f.started("backup restore bank --into direct --replicas 0")
		reader.query("COMMIT")
		must(t, <-altered)
		f.run("workflow show --wait " + id)
		check("direct", f.point(f.run("workflow show --json "+id)), swapped, "c3 id")
		expectText(t, planned("--to-time", rfc3339(between)), movedBack)

		// A statement that failed on one shard stays. A change outside the binlog has no
		// explanation.
		high.query("INSERT INTO parent VALUES (4, 1000)")
		if _, err := f.Try("schema", "apply", "bank", "--strategy=direct", "--sql",
			"ALTER TABLE parent MODIFY n tinyint"); err == nil {
			t.Fatal("the statement did not fail on 80-")
		}
		low.expect("SELECT data_type FROM information_schema.columns WHERE table_name = 'parent' AND column_name = 'n'",
			"tinyint")
		low.query("SET sql_log_bin = 0", "CREATE INDEX extra ON log (amount)")
		f.backUp(bank.Keyspace)
		end := f.outlast(bank.Keyspace)
		load.Stop()
		id = f.started("backup restore bank --into drift --replicas 0")
		f.awaitOutput("workflow show "+id, "differ in the definition of drift.log;")
		f.run("workflow resume --wait " + id)
		result := f.run("workflow show --json " + id)
		expectText(t, result, "drift.log, drift.parent (as in the original cluster")
		if point := f.point(result); point.Before(end) {
			t.Errorf("the restore point %s precedes %s", point, end)
		}
	})
}

func (f fixture) applyVSchema(keyspace, text string) {
	f.t.Helper()
	file := filepath.Join(f.t.TempDir(), "vschema.json")
	must(f.t, os.WriteFile(file, []byte(text), 0o600))
	f.run("vschema apply " + keyspace + " --file " + file)
}

// TestRestoreInsideMoves restores a cluster with an open movetables workflow and a materialization,
// before and after the switch. The backups are taken while both are running.
func TestRestoreInsideMoves(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		url := "file://" + servers.TempDir(t)
		f := on(t, cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--backup-url", url}, Config: `
keyspaces:
  - {name: main, shards: ["-"], replicas: 0}
  - {name: shop, shards: ["-"], replicas: 0}
`}))
		db := f.DB("main")
		f.exec(db, "CREATE TABLE basket (id int PRIMARY KEY)",
			"CREATE TABLE item (id int PRIMARY KEY, basket int, FOREIGN KEY (basket) REFERENCES basket (id))",
			"CREATE VIEW items AS SELECT id FROM item", "CREATE TABLE visit (id int PRIMARY KEY, city int NOT NULL)",
			"INSERT INTO basket VALUES (1)", "INSERT INTO item VALUES (1, 1)", "INSERT INTO visit VALUES (1, 1)")
		f.exec(f.DB("shop"), "CREATE TABLE own (id int PRIMARY KEY)")
		f.applyVSchema("shop", `{"tables": {"basket": {}, "item": {}, "own": {}}}`)
		f.run("database move-tables shop.items --source main --tables basket,item --wait")
		f.run("database materialize shop.cities --source main --into cities --wait --query",
			"SELECT city, COUNT(*) AS visits FROM visit GROUP BY city")
		// No workflow has created these, so a restore must keep them.
		const stray = "_plr_mine _rows_of_mine "
		f.server("main", "-", "main").query("CREATE TABLE _plr_mine (id int PRIMARY KEY)",
			"CREATE TABLE _rows_of_mine (id int PRIMARY KEY)")
		f.backUp("main")
		f.backUp("shop")
		f.outlast("shop")
		f.exec(db, "INSERT INTO item VALUES (2, 1)")
		copying := f.outlast("main")
		f.outlast("shop")
		f.run("workflow switch-traffic shop.items --wait")
		f.exec(db, "INSERT INTO item VALUES (3, 1)")
		f.outlast("main")
		expectText(t, f.run("backup verify shop --wait"), "passed", "a restore from it reaches", "shop.cities")

		f.restore("shop", "target", "--to-time", rfc3339(copying))
		f.server("target", "-", "shop").expect("SHOW TABLES", "own")
		f.discard("target")
		f.restore("main", "source")
		f.server("source", "-", "main").expect("SHOW TABLES", stray+"visit")
		f.discard("source")
		f.destroy()

		for _, c := range []struct {
			args                    []string
			main, shop, rows, rules string
		}{
			{[]string{"--to-time", rfc3339(copying)}, "basket item items visit", "own", "2", ""},
			{nil, "visit", "basket item items own", "3", "shop.item"},
		} {
			r, _ := restoreCluster(t, flavor, url, c.args...)
			r.server("main", "-", "main").expect("SHOW TABLES", stray+c.main)
			r.server("shop", "-", "shop").expect("SHOW TABLES", c.shop)
			r.expect("main", "SELECT COUNT(*) FROM items", c.rows)
			r.exec(r.DB("main"), "INSERT INTO item VALUES (4, 1)")
			rules := r.run("vschema routing-rules show")
			if !strings.Contains(rules, c.rules) || c.rules == "" && strings.Contains(rules, "item") {
				t.Errorf("the routing rules are %s", rules)
			}
			if vschema := r.run("vschema show shop"); strings.Contains(vschema, "item") != (c.rules != "") {
				t.Errorf("the vschema of shop is %s", vschema)
			}
			if c.rules == "" { // nothing is in the way of a second attempt
				r.run("database move-tables shop.items --source main --tables basket,item --wait")
			}
			r.Down()
		}
	})
}
