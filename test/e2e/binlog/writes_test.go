package binlog

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/gen"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// These tests show that a replica with all foreign keys and unique keys can apply what gateways
// write, and then has the same rows.

// forEachKeyHandling runs a test on both flavors and on MySQL 9, which would handle foreign keys
// above the engine without the required settings.
func forEachKeyHandling(t *testing.T, test func(*testing.T, cluster.Options)) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) { test(t, cluster.Options{Flavor: flavor}) })
	}
	t.Run("mysql-9", func(t *testing.T) {
		test(t, cluster.Options{Flavor: servers.MySQL, Server: servers.BinaryOf(t, "mysql-9")})
	})
}

// TestWrites runs the sections of testdata/writes.sql, and cases that need more than SQL.
func TestWrites(t *testing.T) {
	text, err := os.ReadFile("testdata/writes.sql")
	if err != nil {
		t.Fatal(err)
	}
	mysql.RegisterReaderHandler("ids", func() io.Reader { return strings.NewReader("1\n4\n2\n6\n") })
	forEachKeyHandling(t, func(t *testing.T, o cluster.Options) {
		fx := start(t, options{Options: o, gateways: 2}).withReplica()
		fx.inDatabase("placement of the IDs", (*scratch).testPlacement)
		for _, section := range strings.Split(string(text), "\n## ")[1:] {
			name, lines, _ := strings.Cut(section, "\n")
			fx.inDatabase(name, func(s *scratch) { s.runScript(strings.Split(lines, "\n")...) })
		}
		fx.inDatabase("a move is one update", (*scratch).testMove)
		fx.inDatabase("the order of one client", (*scratch).testClientOrder)
		fx.inDatabase("a copy in another database", (*scratch).testCopyElsewhere)
		fx.inDatabase("costs", (*scratch).testCosts)
		fx.inDatabase("undo", (*scratch).testUndo)
		fx.inDatabase("concurrent clients", (*scratch).testConcurrentClients)
	})
}

// TestRandomWrites runs the SQL fuzzer's scripts with foreign keys.
func TestRandomWrites(t *testing.T) {
	const schemas, scripts, statements = 10, 3, 80
	forEachKeyHandling(t, func(t *testing.T, o cluster.Options) {
		fx := start(t, options{Options: o}).withReplica()
		written := 0
		for i := range schemas {
			g := gen.NewRelated(testenv.Rand(t, "schema", i), o.Flavor == servers.MariaDB, 2, false)
			fx.inDatabase(fmt.Sprint(i), func(s *scratch) {
				for n := range scripts {
					random := g.Script(statements)
					if n == 0 {
						s.runScript(random.Schema...)
					}
					written += s.runRandom(random.Statements)
				}
			})
		}
		t.Logf("seed %d: %d writes have changed rows", testenv.Seed(), written)
		if written < schemas*scripts*statements/10 {
			t.Error("too few writes have succeeded")
		}
	})
}

// TestReplayedBranch has transactions whose participant an agent replays from the redo record.
func TestReplayedBranch(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o := options{Options: cluster.Options{Flavor: flavor, Failpoints: true}, gateways: 2}
			fx := start(t, o).withReplica()
			fx.inDatabase("after a crash of the server", func(s *scratch) {
				s.beginInterleaved()
				stopped := s.Failpoint("stop-decided")
				var committing sync.WaitGroup
				defer committing.Wait()
				committing.Go(func() { _, _ = s.conn.ExecContext(s.t.Context(), "COMMIT") }) // its gateway is killed
				stopped()
				s.killPrimary("80-")
				s.Kill("gateway-2")
				committing.Wait()
				s.Pelorus("local", "restart", "--dir", s.Dir, "gateway-2")
				s.connect()
				bank.WaitResolved(s.Cluster)
				s.wantLostLocks(false)
			})
			fx.inDatabase("after lost locks", func(s *scratch) {
				s.beginInterleaved()
				s.Failpoint(string(txn.NoHold))
				s.Failpoint(string(txn.LoseParticipants))
				s.runScript("COMMIT")
				s.wantLostLocks(true)
			})
		})
	}
}

// beginInterleaved begins a transaction whose coordinator is -80. The rows of 80- need their places
// and their roles from each kind of statement.
func (s *scratch) beginInterleaved() {
	s.runScript(
		"CREATE TABLE kind (id INT PRIMARY KEY) SHARD BY REFERENCE",
		"CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE child (id INT PRIMARY KEY, parent INT, "+
			"FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE) SHARD BY (id)",
		"BEGIN",
		"INSERT INTO parent VALUES (1), (2)",
		"INSERT INTO child VALUES (4, 1), (6, 2)",
		"@exec INSERT INTO parent VALUES (?{4})",
		"INSERT INTO child VALUES (1, 4)",
		"INSERT INTO kind VALUES (1)",
		"DELETE FROM parent WHERE id = 2",
		"@exec INSERT INTO parent VALUES (?{6})",
		"INSERT INTO child VALUES (2, 6)")
}

func (s *scratch) wantLostLocks(want bool) {
	s.t.Helper()
	var events string
	for _, p := range s.Processes() {
		if p.Role != devcluster.RoleMysqld || p.Shard != "80-" {
			continue
		}
		files, err := s.QueryServer(p, "SHOW BINARY LOGS")
		s.must(err)
		for line := range strings.Lines(files) {
			more, err := s.QueryServer(p, "SHOW BINLOG EVENTS IN '"+strings.Fields(line)[0]+"'")
			s.must(err)
			events += more
		}
	}
	if got := strings.Contains(events, string(stamp.LostLocks)); got != want {
		s.t.Errorf("a replay is marked as having lost its locks: %t, want %t", got, want)
	}
}

// scratch is a database for one subtest, and a session in it on the last gateway.
type scratch struct {
	fixture
	database string
	conn     *sql.Conn
	compared int
}

// inDatabase runs a subtest in a new database, and then requires that the replica has its rows.
func (fx fixture) inDatabase(name string, test func(*scratch)) {
	database := strings.ToLower(regexp.MustCompile(`\W`).ReplaceAllString("w_"+name, "_"))
	passed := fx.run(name, func(fx fixture) {
		s := &scratch{fixture: fx, database: database}
		fx.exec("CREATE DATABASE "+database, "CREATE TABLE "+database+".compared (n INT PRIMARY KEY)")
		s.connect()
		test(s)
		s.compare()
	})
	if passed {
		return
	}
	// The remaining subtests need a replica that runs.
	filter := "CHANGE REPLICATION FILTER REPLICATE_WILD_IGNORE_TABLE = ('" + database + ".%')"
	if fx.Flavor == servers.MariaDB {
		filter = "SET GLOBAL replicate_wild_ignore_table = '" + database + ".%'"
	}
	fx.replica.Exec("STOP REPLICA", filter, "START REPLICA")
}

func (s *scratch) connect() {
	pools := bank.GatewaysFor(s.t, s.Cluster, s.database)
	conn, err := pools[len(pools)-1].Conn(s.t.Context())
	s.must(err)
	s.t.Cleanup(func() { _ = conn.Close() }) // its gateway may have been killed
	s.conn = conn
}

// compare waits until the replica has applied all writes so far, and has the same rows.
func (s *scratch) compare() {
	s.t.Helper()
	// Without this row, a replica could be equal merely because it is behind.
	s.compared++
	s.exec(fmt.Sprintf("INSERT INTO %s.compared VALUES (%d)", s.database, s.compared))
	s.WaitFor("the replica", func() error {
		s.must(s.replica.Check(s.t.Context()))
		return s.replica.CompareQuery(s.t.Context(), s.db, "SELECT * FROM "+s.database+".compared")
	})
	s.must(s.replica.Compare(s.t.Context(), s.db, s.database))
}

// runScript runs lines that are described in testdata/writes.sql.
func (s *scratch) runScript(lines ...string) {
	s.t.Helper()
	for _, line := range lines {
		line = strings.NewReplacer("$DB", s.database, "$NEWLINE", "\n").Replace(line)
		line = strings.TrimPrefix(line, "@"+s.Flavor+" ")
		var err error
		switch word, rest, _ := strings.Cut(line, " "); word {
		case "", "#", "@mysql", "@mariadb":
		case "@compare":
			s.compare()
		case "@fails":
			if _, err := s.send(rest); err == nil {
				s.t.Fatalf("%s has succeeded", rest)
			}
		case "@home":
			err = s.sendToHome(rest)
		case "@as":
			user, statement, _ := strings.Cut(rest, " ")
			err = s.execAs(user, statement)
		default:
			_, err = s.send(line)
		}
		if err != nil {
			s.t.Fatalf("%s: %v", line, err)
		}
	}
}

// sendToHome selects the shard of a compact database for one statement. The server then runs any
// stored code.
func (s *scratch) sendToHome(statement string) error {
	if _, err := s.send("USE `" + s.database + ":-80`"); err != nil {
		s.runScript("USE `$DB:80-`")
	}
	defer s.runScript("USE $DB")
	_, err := s.send(statement)
	return err
}

func (s *scratch) execAs(user, statement string) error {
	db, err := sql.Open("mysql", user+"@tcp("+s.Gateway+")/"+s.database)
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(s.t.Context(), statement)
	return err
}

// send runs a line of a fuzzer's script, and returns the affected rows.
func (s *scratch) send(line string) (int64, error) {
	st := script.Decode(line)
	// The driver prepares a statement that has arguments.
	var args []any
	for _, literal := range st.Params {
		if n, err := strconv.ParseInt(literal, 10, 64); err == nil {
			args = append(args, n)
		} else {
			args = append(args, sql.NullString{String: strings.Trim(literal, "'"), Valid: literal != "NULL"})
		}
	}
	result, err := s.conn.ExecContext(s.t.Context(), st.SQL, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

// runRandom runs the writes of a script, many of which violate a key. It compares the rows along
// the way, because later writes could hide a difference, and then empties the tables.
func (s *scratch) runRandom(lines []string) (written int) {
	const compareEvery = 25
	var history []string
	defer func() {
		if s.t.Failed() {
			s.t.Logf("the statements that have succeeded:\n%s", strings.Join(history, "\n"))
		}
	}()
	for i, line := range lines {
		if st := script.Decode(line); st.Query {
			continue
		}
		if affected, err := s.send(line); err == nil {
			history = append(history, script.Unmarked(line))
			written += int(min(affected, 1))
		}
		if i%compareEvery == compareEvery-1 {
			s.runScript("COMMIT", "@compare")
		}
	}
	s.runScript("COMMIT", "SET autocommit = 1", "@compare", "SET foreign_key_checks = 0",
		"DELETE FROM t1", "DELETE FROM t2", "DELETE FROM t3", "DELETE FROM t4", "SET foreign_key_checks = 1")
	return written
}

// testPlacement checks what the other cases assume.
func (s *scratch) testPlacement() {
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO t VALUES (1), (2), (3), (4), (5), (6), (7), (8)", "USE `$DB:-80`")
	var ids string
	s.must(s.conn.QueryRowContext(s.t.Context(), "SELECT GROUP_CONCAT(id ORDER BY id) FROM t").Scan(&ids))
	if ids != "1,2,3,5" {
		s.t.Fatalf("the first shard has the IDs %s", ids)
	}
}

// changesOf returns what the replica applies to table t for some statements.
func (s *scratch) changesOf(lines ...string) string {
	s.compare()
	journal := s.replica.OpenJournal()
	s.runScript(lines...)
	s.compare()
	commits, err := journal.Read(s.t.Context())
	s.must(err)
	var changes []string
	for _, commit := range commits {
		for _, c := range commit.Changes {
			if c.Table == "t" {
				changes = append(changes, c.Before["id"]+">"+c.After["id"])
			}
		}
	}
	return strings.Join(changes, " ")
}

func (s *scratch) testMove() {
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY) SHARD BY (id)", "INSERT INTO t VALUES (1)")
	if got := s.changesOf("UPDATE t SET id = 4 WHERE id = 1"); got != "1>4" {
		s.t.Errorf("the replica has applied %s, want one update", got)
	}
}

func (s *scratch) testClientOrder() {
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY) SHARD BY (id)")
	var inserts, want []string
	for id := range 200 {
		inserts = append(inserts, fmt.Sprintf("INSERT INTO t VALUES (%d)", id))
		want = append(want, fmt.Sprint(">", id))
	}
	if got := s.changesOf(inserts...); got != strings.Join(want, " ") {
		s.t.Errorf("the replica has applied the inserts in the order %s", got)
	}
}

func (s *scratch) testCopyElsewhere() {
	source := s.database + "_source"
	const table = " (id INT PRIMARY KEY, n INT)"
	s.runScript("CREATE DATABASE "+source, "CREATE TABLE "+source+".rate"+table,
		"CREATE TABLE rate"+table+" SHARD BY REFERENCE")
	apply := s.Command(s.t.Context(), "vschema", "apply", s.database, "--file", "-")
	apply.Stdin = strings.NewReader(`{"sharded": true, "tables": {"compared": {"pinned": "00"}, ` +
		`"rate": {"type": "reference", "source": "` + source + `.rate"}}}`)
	if out, err := apply.CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	s.runScript("INSERT INTO rate VALUES (1, 0), (2, 0), (3, 0)", "UPDATE rate SET n = 1 WHERE id = 1",
		"DELETE FROM "+source+".rate WHERE id = 2", "@compare")
	s.must(s.replica.Compare(s.t.Context(), s.db, source))
	var count int
	s.must(s.replica.DB.QueryRowContext(s.t.Context(), "SELECT COUNT(*) FROM "+s.database+".rate").Scan(&count))
	if count != 2 {
		s.t.Errorf("the replica's copy has %d rows, want 2", count)
	}
}

// testCosts counts the statements that servers get. A savepoint shares the round trip of the next.
func (s *scratch) testCosts() {
	const prepared = "@exec UPDATE t SET n = n + 1 WHERE id = ?{1}"
	s.runScript("CREATE TABLE t (id INT PRIMARY KEY, n INT) SHARD BY (id)",
		"INSERT INTO t VALUES (1, 0), (4, 0)", prepared)
	meter := s.Tally()
	for _, c := range []struct {
		lines      []string
		statements int
	}{
		{[]string{"UPDATE t SET n = n + 1 WHERE id = 1"}, 1},
		{[]string{prepared}, 1},
		{[]string{"BEGIN", "SELECT n FROM t WHERE id = 1", "COMMIT"}, 3},
		{[]string{"BEGIN", prepared, prepared, prepared, "COMMIT"}, 5 + 1},
	} {
		if work := meter.Count(s.t, func() { s.runScript(c.lines...) }); work.Counts().Statements != c.statements {
			s.t.Errorf("%q: want %d statements, got %s", c.lines, c.statements, work)
		}
	}
}

func (s *scratch) testUndo() {
	const mistake = "DELETE FROM parent WHERE id < 5"
	s.runScript("CREATE TABLE parent (id INT PRIMARY KEY, name VARCHAR(9) UNIQUE) SHARD BY (id)",
		"CREATE TABLE child (id INT PRIMARY KEY, parent INT, "+
			"FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE) SHARD BY (id)",
		"INSERT INTO parent VALUES (1, 'a'), (4, 'b')", "INSERT INTO child VALUES (1, 4), (4, 1)", mistake, "@compare")
	list := s.Pelorus("undo", "list", s.database, "--table", "parent")
	id := regexp.MustCompile(`(?m)^(\S+) .* root .*` + mistake + `$`).FindStringSubmatch(list)
	if id == nil {
		s.t.Fatalf("the list lacks the statement with its user:\n%s", list)
	}
	s.Pelorus("undo", id[1], "--wait")
	var count int
	s.must(s.conn.QueryRowContext(s.t.Context(), "SELECT COUNT(*) FROM child").Scan(&count))
	if count != 2 {
		s.t.Errorf("the undo has restored %d children, want 2", count)
	}
}

// testConcurrentClients has clients on two gateways compete for a few unique values and parents.
// Most of their transactions write to one shard, and depend on the latest commits of the other.
func (s *scratch) testConcurrentClients() {
	const clients, commitsPerPhase = 6, 750
	s.runScript("CREATE TABLE holder (id INT PRIMARY KEY, token INT UNIQUE) SHARD BY (id)",
		"CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE child (id INT PRIMARY KEY, parent INT, "+
			"FOREIGN KEY (parent) REFERENCES parent (id)) SHARD BY (id)",
		"CREATE TABLE follower (id INT PRIMARY KEY, parent INT, "+
			"FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE) SHARD BY (id)")
	// Each # is a random ID, and each $ a random token.
	writes := []string{
		"INSERT INTO holder VALUES (#, $)", "DELETE FROM holder WHERE id = #",
		"UPDATE holder SET token = $ WHERE id = #", "REPLACE INTO holder VALUES (#, $)",
		"INSERT INTO parent VALUES (#)", "DELETE FROM parent WHERE id = #",
		"INSERT INTO child VALUES (#, #)", "DELETE FROM child WHERE id = #", "DELETE FROM child WHERE id = #",
		"INSERT INTO follower VALUES (#, #)", "UPDATE follower SET parent = # WHERE id = #",
	}
	placeholder := regexp.MustCompile(`[#$]`)
	pools := bank.GatewaysFor(s.t, s.Cluster, s.database)
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	var commits atomic.Int64
	for client := range clients {
		rng := testenv.Rand(s.t, "client", client)
		db := pools[client%len(pools)]
		db.SetMaxIdleConns(clients)
		running.Go(func() {
			for ctx.Err() == nil {
				var args []any
				isPrepared := rng.IntN(3) == 0
				statement := placeholder.ReplaceAllStringFunc(writes[rng.IntN(len(writes))], func(kind string) string {
					value := 1 + rng.IntN(map[string]int{"#": 8, "$": 3}[kind])
					if isPrepared {
						args = append(args, value)
						return "?"
					}
					return fmt.Sprint(value)
				})
				// Duplicates, missing parents and deadlocks are the point, and change nothing.
				if result, err := db.ExecContext(s.t.Context(), statement, args...); err == nil {
					affected, _ := result.RowsAffected() // the driver always knows it
					commits.Add(min(affected, 1))
				}
			}
		})
	}
	awaitCommits := func() {
		goal := commits.Load() + commitsPerPhase
		s.WaitFor("the clients", func() error {
			if missing := goal - commits.Load(); missing > 0 {
				return fmt.Errorf("%d commits are missing", missing)
			}
			return nil
		})
	}
	awaitCommits()
	// So far, commits have mostly arrived in their order. In a backlog, only stamps give it.
	s.Kill("control-1")
	awaitCommits()
	s.Pelorus("local", "restart", "--dir", s.Dir, "control-1")
}
