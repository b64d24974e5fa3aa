package placement

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestJournaledDDL covers what the gateway's own test cannot: control nodes, and processes that
// die.
func TestJournaledDDL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			f := &fixture{Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: config}), t: t}
			f.run("schema apply", (*fixture).applyScript)
			f.run("numbered rows", (*fixture).numberedRows)
			f.run("large table", (*fixture).largeTable)
			f.run("no SELECT privilege", (*fixture).withoutSelect)
			f.run("gateway dies during writes of remote keys", (*fixture).diesDuringKeyWrites)
			f.run("gateway dies during a swap", (*fixture).diesDuringSwap)
			f.run("gateway dies during a create", (*fixture).diesDuringCreate)
			f.run("gateway dies during a view", (*fixture).diesDuringView)
		})
	}
}

func (f *fixture) applyScript() {
	apply := func(sql string, flags ...string) (string, error) {
		return f.Try(append([]string{"schema", "apply", f.database, "--sql", sql}, flags...)...)
	}
	mustApply := func(sql string, flags ...string) {
		f.t.Helper()
		if out, err := apply(sql, flags...); err != nil {
			f.t.Fatalf("%s: %v\n%s", sql, err, out)
		}
	}
	mustApply("CREATE TABLE tag (id INT PRIMARY KEY, s VARCHAR(20)) SHARD BY (id); RENAME TABLE tag TO label; " +
		"CREATE TABLE setting (k INT); INSERT INTO setting VALUES (1)")
	f.exec("INSERT INTO label VALUES (1, 'a'), (6, 'long long long')")
	for query, want := range map[string][2]int64{"label": {1, 1}, "setting": {1, 0}} {
		if got := f.onShards("SELECT COUNT(*) FROM " + query); got != want {
			f.t.Errorf("the shards have %v rows of %s, want %v", got, query, want)
		}
	}

	out, err := apply("ALTER TABLE label ADD z INT; ALTER TABLE label MODIFY s VARCHAR(5); DROP TABLE label")
	if err == nil || strings.Count(out, "1 of 3") != 2 {
		f.t.Errorf("%v\n%s", err, out)
	}
	f.wantNumber("SELECT SUM(LENGTH(s)) FROM label WHERE z IS NULL", 15)

	for range 2 {
		mustApply("ALTER TABLE label ADD INDEX (z); ALTER TABLE setting SHARD BY (k)", "--request-id", "job-1")
	}
	const indexes = "SELECT COUNT(*) FROM information_schema.statistics WHERE table_schema = DATABASE() AND " +
		"table_name = 'label'"
	if got := f.onShards(indexes); got != [2]int64{2, 2} {
		f.t.Errorf("the shards have %v indexes", got)
	}
	if out := f.Pelorus("workflow", "list", "--all", "--kind", "ddl"); !strings.Contains(out, "shop.ddl--") {
		f.t.Errorf("the statements are not listed:\n%s", out)
	}

	// The first sharded table spreads its database.
	f.exec("CREATE DATABASE tenant")
	f.use("tenant")
	mustApply("CREATE TABLE plain (k INT); CREATE TABLE wide (id INT) SHARD BY (id); INSERT INTO plain VALUES (1)")
	f.exec("INSERT INTO wide VALUES (1), (4)")
	if got := f.onShards("SELECT COUNT(*) FROM wide"); got != [2]int64{1, 1} {
		f.t.Errorf("the shards have %v rows", got)
	}
	f.wantNumber("SELECT COUNT(*) FROM plain", 1)
}

// numberedRows adds a key whose values no shard can choose by itself.
func (f *fixture) numberedRows() {
	f.exec("CREATE TABLE entry (k INT PRIMARY KEY) SHARD BY (k)", "INSERT INTO entry VALUES (1), (2), (4), (6)",
		"ALTER TABLE entry ADD id INT AUTO_INCREMENT UNIQUE")
	f.wantNumber("SELECT COUNT(DISTINCT id) FROM entry", 4)
}

// largeTable sends what frameworks do to a table that is too large for the journal.
func (f *fixture) largeTable() {
	f.exec("CREATE TABLE author (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO author VALUES (1), (4)",
		"CREATE TABLE book (id INT PRIMARY KEY, n INT, CONSTRAINT book_n CHECK (n > 0)) SHARD BY (id)")
	values := make([]string, 42_000)
	for i := range values {
		values[i] = fmt.Sprintf("(%d, 1)", i)
	}
	f.exec("INSERT INTO book VALUES " + strings.Join(values, ", "))
	migrates := func(statement string) {
		f.t.Helper()
		before := len(f.migrations())
		f.exec(statement)
		state := f.newest("book").State
		hasSwapped := state == "switched" || state == "complete"
		if len(f.migrations()) != before+1 || !hasSwapped {
			f.t.Errorf("%s has not run as a migration: %v", statement, f.migrations())
		}
	}
	const key = ", ADD CONSTRAINT book_author FOREIGN KEY (author) REFERENCES author (id)"
	f.wantError("ALTER TABLE book ADD author INT DEFAULT 2 NOT NULL"+key, "1452")
	f.wantError("SELECT author FROM book", "1054")

	f.parentIsBeingDeleted("ALTER TABLE book ADD author INT DEFAULT 1 NOT NULL" + key)

	migrates("ALTER TABLE book ADD author INT DEFAULT 4 NOT NULL" + key)
	f.wantError("UPDATE book SET author = 2 WHERE id = 1", "1452")
	f.wantError("DELETE FROM author WHERE id = 4", "1451")
	migrates("ALTER TABLE book DROP FOREIGN KEY book_author, DROP COLUMN author")
	f.exec("DELETE FROM author WHERE id = 4", "ALTER TABLE book DROP CONSTRAINT book_n",
		"UPDATE book SET n = 0 WHERE id = 1")
}

// parentIsBeingDeleted runs a statement that gives all books the author 1. A transaction has
// deleted that author, and commits only after the cutover has checked the new key.
func (f *fixture) parentIsBeingDeleted(alter string) {
	deletion, err := f.open(0, f.database).Begin()
	if err == nil {
		_, err = deletion.Exec("DELETE FROM author WHERE id = 1")
	}
	if err != nil {
		f.t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := f.db.Exec(alter)
		ended <- err
	}()
	f.WaitFor("the cutover to wait for the author, or to add the column", func() error {
		for _, server := range f.PrimaryServers() {
			found, err := f.QueryServer(server, "SELECT 1 FROM information_schema.processlist "+
				"WHERE info LIKE 'SELECT 1 FROM `author`%SHARE MODE' UNION SELECT 1 FROM information_schema.columns "+
				"WHERE table_name = 'book' AND column_name = 'author'")
			if found != "" && err == nil {
				return nil
			}
		}
		return errors.New("it has done neither")
	})
	if err := deletion.Commit(); err != nil {
		f.t.Fatal(err)
	}
	if err := <-ended; !strings.Contains(fmt.Sprint(err), "1452") {
		f.t.Fatalf("a key whose parent row was deleted during the cutover: got %v, want error 1452", err)
	}
	f.wantError("SELECT author FROM book", "1054")
	f.exec("INSERT INTO author VALUES (1)")
}

func (f *fixture) withoutSelect() {
	f.exec("CREATE TABLE note (id INT PRIMARY KEY, s VARCHAR(20)) SHARD BY (id)",
		"INSERT INTO note VALUES (1, 'a'), (4, 'long')", "CREATE USER migrator", "GRANT ALTER ON shop.* TO migrator")
	root := f.db
	f.db = f.openAs("migrator", 0, "shop")
	f.wantError("ALTER TABLE note MODIFY s VARCHAR(2)", "Error")
	f.exec("ALTER TABLE note MODIFY s VARCHAR(4) NOT NULL")
	f.db = root
	f.wantError("INSERT INTO note VALUES (2, NULL)", "1048")
	f.wantNumber("SELECT SUM(LENGTH(s)) FROM note", 5)
}

func (f *fixture) diesDuringSwap() {
	f.exec("CREATE TABLE live (id INT PRIMARY KEY, v INT) SHARD BY (id)", "CREATE TABLE spare LIKE live",
		"INSERT INTO live VALUES (1, 1), (4, 1)", "INSERT INTO spare VALUES (1, 2), (4, 2)")
	f.killBetweenShards("SELECT v FROM shop.live", func(int) string {
		return "RENAME TABLE live TO passing, spare TO live, passing TO spare"
	})
	f.wantNumber("SELECT (SELECT SUM(v) FROM live) + (SELECT SUM(v) FROM spare)", 6)
}

func (f *fixture) diesDuringCreate() {
	const count = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shop' AND " +
		"table_name LIKE 'new%'"
	f.killBetweenShards(count, func(i int) string {
		return fmt.Sprintf("CREATE TABLE new%d (id INT) SHARD BY (id)",
			i)
	})
	last := fmt.Sprint("new", f.onShards(count)[0]-1)
	f.exec("INSERT INTO " + last + " VALUES (1), (4)")
	if got := f.onShards("SELECT COUNT(*) FROM " + last); got != [2]int64{1, 1} {
		f.t.Errorf("the shards have %v rows of %s", got, last)
	}
}

// diesDuringView requires the user's account and session settings on the shard that a control node
// has completed.
func (f *fixture) diesDuringView() {
	f.killBetweenShards("SELECT view_definition, definer, character_set_client FROM information_schema.views "+
		"WHERE table_schema = 'shop'", func(i int) string {
		if i == 0 {
			return "SET NAMES latin1"
		}
		return fmt.Sprint("CREATE OR REPLACE VIEW counter AS SELECT ", i, " AS n")
	})
}

// killBetweenShards sends statements to the second gateway, and kills it at a moment when a query
// has different results on the primaries. It returns once a control node has made them agree.
func (f *fixture) killBetweenShards(query string, statement func(i int) string) {
	primaries := f.PrimaryServers()
	differ := func() (bool, error) {
		first, err := f.QueryServer(primaries[0], query)
		second, secondErr := f.QueryServer(primaries[1], query)
		err = errors.Join(err, secondErr)
		return err == nil && first != second, err
	}
	conn, err := f.open(1, "shop").Conn(f.t.Context())
	if err != nil {
		f.t.Fatal(err)
	}
	failed := make(chan error, 1)
	go func() {
		defer conn.Close()
		var err error
		for i := 0; err == nil; i++ {
			_, err = conn.ExecContext(f.t.Context(), statement(i))
		}
		failed <- err
	}()

	pid := f.Running()["gateway-2"]
	f.WaitFor("a statement between two shards", func() error {
		if len(failed) > 0 {
			f.t.Fatal(<-failed)
		}
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			return err
		}
		// A server may still be running the statement during the first comparison.
		_, _ = differ()
		if found, _ := differ(); found {
			return nil
		}
		return errors.Join(errors.New("the shards agree"), syscall.Kill(pid, syscall.SIGCONT))
	})
	f.Kill("gateway-2")
	<-failed
	f.WaitFor("a control node", func() error {
		if out := f.Pelorus("workflow", "list", "--kind", "ddl"); strings.Contains(out, "shop.ddl--") {
			return errors.New(out)
		}
		return nil
	})
	if found, err := differ(); found || err != nil {
		f.t.Errorf("%s differs between the shards: %v", query, err)
	}
	f.Pelorus("local", "restart", "gateway-2", "--dir", f.Dir)
}
