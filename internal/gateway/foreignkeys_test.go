package gateway

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// TestRemoteForeignKeys checks the foreign keys that gateways enforce. With hash, the keys 1, 2, 3
// and 5 are on server 0, and 4, 6, 7 and 8 on server 1.
func TestRemoteForeignKeys(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "fk", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		// The limit is below the size of the large cascade.
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}},
			func(c *Config) { c.MergeRows = 1500 })
		b.addDatabase(t, "tenant", "fk", 0x90, "{}")
		t.Run("script", b.foreignKeyScript)
		t.Run("inexact cascades", b.inexactCascades)

		expectAll(t, b.dial(t, "fk"),
			"CREATE TABLE p (id int PRIMARY KEY) SHARD BY (id)",
			"CREATE TABLE restricting (id int PRIMARY KEY, p int, FOREIGN KEY (p) REFERENCES p (id)) SHARD BY (id)",
			"CREATE TABLE cascading (id int PRIMARY KEY, p int, "+
				"FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE) SHARD BY (id)",
			"CREATE TABLE grandchild (id int PRIMARY KEY, c int, "+
				"FOREIGN KEY (c) REFERENCES cascading (id) ON DELETE CASCADE) SHARD BY (id)")
		for _, test := range []struct {
			name string
			run  func(*testing.T)
		}{
			{"a child blocks the deletion of its parent", b.childBlocksParent},
			{"a deletion blocks new children", b.parentBlocksChild},
			{"child behind the search", b.childBehindSearch},
			{"child behind a unique search", b.childBehindUniqueSearch},
			{"level changes", b.levelChanges},
			{"level of stored code", b.levelOfCode},
			{"access mode changes", b.accessModeChanges},
			{"new key under locks", b.keyUnderLocks},
			{"hot parent", b.hotParent},
			{"killed connection", b.killedParentLock},
			{"killed hold step", b.killedHoldStep},
			{"killed START TRANSACTION", b.killedBegin},
			{"restricted START TRANSACTION", b.restrictedBegin},
			{"refused savepoint", b.refusedSavepoint},
			{"fenced parent", b.fencedParent},
			{"deadlock", b.parentDeadlock},
			{"concurrent writes", b.concurrentChildren},
			{"several parents", b.severalParents},
			{"privileges", b.foreignKeyPrivileges},
			{"load data", b.loadChildren},
			{"large cascade", b.largeCascade},
			{"costs", b.foreignKeyCosts},
			{"default level changes", b.defaultLevelChanges},
		} {
			t.Run(test.name, func(t *testing.T) {
				expectAll(t, b.dial(t, "fk"), "DELETE FROM restricting", "DELETE FROM p",
					"INSERT INTO p VALUES (1), (2), (4), (6)")
				test.run(t)
			})
		}
	})
}

// foreignKeyScript runs testdata/foreignkeys.sql on a single server and through the gateway. A
// write runs as a prepared statement in a transaction that is rolled back, and then as text with
// autocommit. Its response and the tables of its section must match each time. A line can start
// with @mysql or @mariadb, and with:
//
//	@section NAME  begins a subtest, which compares the tables that it creates
//	@tables NAMES  adds the tables of an earlier section
//	@plain         runs the write only once, as it is
func (b *fixture) foreignKeyScript(t *testing.T) {
	script, err := os.ReadFile("testdata/foreignkeys.sql")
	if err != nil {
		t.Fatal(err)
	}
	addr := borrowServer(t, b.flavor).Addr
	expectAll(t, connect(t, addr, ""), "CREATE DATABASE fk", "CREATE DATABASE tenant")
	for _, section := range strings.Split(string(script), "\n@section ")[1:] {
		name, body, _ := strings.Cut(section, "\n")
		t.Run(name, func(t *testing.T) {
			pair := &keyPair{t: t, single: connect(t, addr, "fk"), gateway: connect(t, b.addr, "fk")}
			for line := range strings.SplitSeq(body, "\n") {
				pair.runLine(strings.TrimPrefix(line, "@"+b.flavor+" "))
			}
		})
	}
}

// keyPair runs one section of the script.
type keyPair struct {
	t               *testing.T
	single, gateway *client.Conn
	tables          []string
}

var (
	createdTableRE = regexp.MustCompile(`^CREATE TABLE (\S+)`)
	writeRE        = regexp.MustCompile(`^(INSERT|REPLACE|UPDATE|DELETE) `)
)

func (p *keyPair) runLine(line string) {
	if names, ok := strings.CutPrefix(line, "@tables "); ok {
		p.tables = strings.Fields(names)
		return
	}
	line, plain := strings.CutPrefix(line, "@plain ")
	switch {
	case line == "" || line[0] == '@':
	case plain:
		p.write(line, false)
	case writeRE.MatchString(line):
		p.both("BEGIN")
		p.write(line, true)
		p.both("ROLLBACK")
		p.write(line, false)
	case strings.HasPrefix(line, "SELECT"):
		p.compare(line, runLine(p.single, line), runLine(p.gateway, line))
	default:
		p.both(line)
		if created := createdTableRE.FindStringSubmatch(line); created != nil {
			p.tables = append(p.tables, created[1])
		}
	}
}

// both runs a statement that must succeed.
func (p *keyPair) both(sql string) {
	mustExec(p.t, p.single, strings.ReplaceAll(sql, "GLOBAL INDEX", "INDEX"))
	mustExec(p.t, p.gateway, sql)
}

func (p *keyPair) compare(what, want, got string) {
	if got != want {
		p.t.Errorf("%s\n--- server:\n%s\n--- gateway:\n%s", what, want, got)
	}
}

func (p *keyPair) write(sql string, prepared bool) {
	what := fmt.Sprintf("%s (prepared: %t)", sql, prepared)
	p.compare(what, p.response(p.single, sql, prepared), p.response(p.gateway, sql, prepared))
	p.compareTables(what)
}

func (p *keyPair) compareTables(what string) {
	for _, table := range p.tables {
		all := "SELECT * FROM " + table
		p.compare(table+" after "+what, sortLines(runLine(p.single, all)), sortLines(runLine(p.gateway, all)))
	}
}

// response is like runLine, but includes the message of an error about a foreign key.
func (p *keyPair) response(c *client.Conn, sql string, prepared bool) string {
	var ok wire.OK
	var err error
	if prepared {
		ok, err = execPrepared(p.t, c, sql)
	} else {
		ok, err = c.Exec(p.t.Context(), sql)
	}
	// In strict mode, MariaDB's REPLACE fails with a number that is internal to its engines.
	const engineRowIsReferenced = 152
	if strings.HasPrefix(sql, "REPLACE") && errno.Is(err, engineRowIsReferenced, errno.EngineMessage) {
		return "the cascade is too deep"
	}
	return describeWrite(ok, err)
}

func describeWrite(ok wire.OK, err error) string {
	switch {
	case errno.Is(err, errno.NoParentRow, errno.RowIsReferenced, errno.CascadeTooDeep, errno.EngineMessage):
		refusal, _ := errors.AsType[*wire.MySQLError](err)
		return formatError(err) + refusal.Message
	case err != nil:
		return formatError(err)
	}
	return fmt.Sprintf("affected %d id %d warnings %d info %q", ok.Affected, ok.InsertID, ok.Warnings, ok.Info)
}

func execPrepared(t *testing.T, c *client.Conn, sql string) (wire.OK, error) {
	stmt, err := c.Prepare(t.Context(), sql)
	if err != nil {
		t.Fatalf("prepare %s: %v", sql, err)
	}
	defer stmt.Close(t.Context())
	result, err := stmt.Execute(t.Context())
	if err != nil {
		return wire.OK{}, err
	}
	err = result.Close()
	return result.OK(), err
}

// startBlocked runs a statement on a new connection, and returns when a server is running a query
// that contains text. The returned function waits for the statement, and checks the start of its
// response.
func (b *fixture) startBlocked(t *testing.T, sql string, server int, text string) (finish func(want string)) {
	t.Helper()
	c := b.dial(t, "fk")
	response := make(chan string, 1)
	go func() { response <- runLine(c, sql) }()
	b.awaitStatement(t, server, text)
	return func(want string) {
		t.Helper()
		if got := <-response; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s, want %s", sql, got, want)
		}
	}
}

func (b *fixture) childBlocksParent(t *testing.T) {
	c := b.dial(t, "fk")
	expectAll(t, c, "BEGIN", "INSERT INTO restricting VALUES (4, 1)")
	finish := b.startBlocked(t, "DELETE FROM p WHERE id = 1", 0, "DELETE FROM")
	mustExec(t, c, "COMMIT")
	finish("error 1451")

	expectAll(t, c, "BEGIN", "INSERT INTO cascading VALUES (4, 2)")
	finish = b.startBlocked(t, "DELETE FROM p WHERE id = 2", 0, "DELETE FROM")
	mustExec(t, c, "COMMIT")
	finish("ok rows 0 affected 1 ")
	expectAll(t, c, "SELECT COUNT(*) FROM cascading => 0")
}

// parentBlocksChild checks that the deletion does not deadlock with a child that waits for it.
func (b *fixture) parentBlocksChild(t *testing.T) {
	c := b.dial(t, "fk")
	mustExec(t, c, "INSERT INTO restricting VALUES (6, 4)")
	for parent, write := range map[string]string{
		"1": "INSERT INTO restricting VALUES (4, 1)",
		"2": "UPDATE restricting SET p = 2 WHERE id = 6",
	} {
		expectAll(t, c, "BEGIN", "SELECT id FROM p WHERE id = "+parent+" FOR UPDATE")
		finish := b.startBlocked(t, write, 0, "SHARE")
		expectAll(t, c, "DELETE FROM p WHERE id = "+parent, "COMMIT")
		finish("error 1452")
	}
}

func (b *fixture) hotParent(t *testing.T) {
	first, second := b.dial(t, "fk"), b.dial(t, "fk")
	expectAll(t, first, "BEGIN", "INSERT INTO restricting VALUES (4, 1)")
	expectAll(t, second, "SET innodb_lock_wait_timeout = 1", "INSERT INTO restricting VALUES (6, 1)")
	expectAll(t, first, "COMMIT", "SELECT COUNT(*) FROM restricting => 2")
}

func (b *fixture) killedParentLock(t *testing.T) {
	c := b.dial(t, "fk")
	expectAll(t, c, "BEGIN", "INSERT INTO restricting VALUES (4, 1)")
	server := connect(t, b.servers[0].Addr, "")
	_, ids, err := server.QueryAll(t.Context(),
		"SELECT id FROM information_schema.processlist WHERE user LIKE 'plr_u_%'")
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range ids {
		_, _ = server.Exec(t.Context(), "KILL "+id[0].String()) // an idle one may have been closed since
	}
	// The parent is free now, but its deletion meets the child's own lock.
	finish := b.startBlocked(t, "DELETE FROM p WHERE id = 1", 1, "FORCE INDEX")
	expectAll(t, c, "0 COMMIT")
	finish("ok rows 0 affected 1 ")
	expectAll(t, c, "SELECT COUNT(*) FROM restricting => 0")
}

// killedHoldStep leaves the servers as a KILL of two hold steps does: each has a redo record
// without row locks. No agent replays them here.
func (b *fixture) killedHoldStep(t *testing.T) {
	c := b.dial(t, "fk")
	meter := tally.New(t, tally.Of(b.servers...)...)
	for sql, mark := range map[string]redo.Mark{
		"INSERT INTO cascading VALUES (1, 1), (4, 1)": redo.AddsChildren,
		"DELETE FROM p WHERE id IN (2, 6)":            redo.RemovesParents,
	} {
		got := meter.Count(t, func() { mustExec(t, c, sql) })
		hasMark := func(s tally.Statement) bool { return strings.Contains(s.SQL, fmt.Sprintf("%x'", mark)) }
		if !slices.ContainsFunc(got.Statements(tally.Foreground), hasMark) {
			t.Errorf("%s: the transaction's ID does not end with %s\n%v", sql, mark, got)
		}
	}

	// One transaction has deleted a parent on server 0, and the other added a child on server 1.
	for i, mark := range []redo.Mark{redo.RemovesParents, redo.AddsChildren} {
		server := connect(t, b.servers[i].Addr, "")
		record := &redo.Record{TxnID: "0" + string(mark)}
		mustExec(t, server, string(redo.InsertRecord(record)))
		defer mustExec(t, server, redo.DeleteRecord(record.TxnID))
	}
	remover := b.dial(t, "fk")
	response := make(chan string, 1)
	go func() { response <- runLine(remover, "DELETE FROM p WHERE id = 4") }()
	expectAll(t, c, "BEGIN", "INSERT INTO restricting VALUES (4, 1)", "1213 COMMIT")
	if got := <-response; !strings.HasPrefix(got, "error 1205") {
		t.Errorf("the deletion did not wait for the replay: %s", got)
	}
	// A record about children does not delay another child.
	expectAll(t, c, "INSERT INTO restricting VALUES (1, 4)")
	// An atomic read of both shards would wait for the records.
	expectAll(t, c, "SET read_atomicity = 'off'", "SELECT GROUP_CONCAT(id) FROM restricting => 1")
}

// fencedParent checks a failover of the parent's shard of which the gateway has not heard.
func (b *fixture) fencedParent(t *testing.T) {
	c := b.dial(t, "fk")
	expectAll(t, c, "BEGIN", "INSERT INTO restricting VALUES (4, 1)")
	server := connect(t, b.servers[0].Addr, "")
	mustExec(t, server, "SET GLOBAL read_only = 1")
	expectAll(t, c, "0 COMMIT")
	mustExec(t, server, "SET GLOBAL read_only = 0")
	expectAll(t, c, "SELECT COUNT(*) FROM restricting => 0")
}

// parentDeadlock makes a cycle of a wait on each server, which only the gateway can see.
func (b *fixture) parentDeadlock(t *testing.T) {
	older, younger := b.dial(t, "fk"), b.dial(t, "fk")
	expectAll(t, older, "BEGIN", "INSERT INTO cascading VALUES (6, 1)")
	expectAll(t, younger, "BEGIN", "INSERT INTO cascading VALUES (2, 4)")
	response := make(chan string, 1)
	go func() { response <- runLine(older, "DELETE FROM p WHERE id = 4") }()
	b.awaitStatement(t, 1, "DELETE FROM")
	got := runLine(younger, "DELETE FROM p WHERE id = 1") + <-response
	if strings.Count(got, "error 1213") != 1 || strings.Count(got, "ok ") != 1 {
		t.Errorf("want one victim and one deletion, got\n%s", got)
	}
}

// concurrentChildren inserts, moves and deletes children and parents at random, and then looks for
// orphans. READ COMMITTED takes no gap locks, which could hide a missing lock on a parent.
func (b *fixture) concurrentChildren(t *testing.T) {
	const sessions, rounds, statements, keys = 4, 8, 10, 8
	forms := []string{
		"INSERT INTO p VALUES (%[1]d)", "INSERT INTO p VALUES (%[2]d)", "DELETE FROM p WHERE id = %[1]d",
		"INSERT INTO cascading VALUES (%d, %d)", "INSERT INTO grandchild VALUES (%d, %d)",
		"INSERT INTO restricting VALUES (%d, %d)", "DELETE FROM restricting WHERE id = %[1]d",
		"UPDATE cascading SET p = %d WHERE id = %d", "UPDATE restricting SET id = %d WHERE id = %d",
	}
	const orphans = "SELECT (SELECT COUNT(*) FROM restricting WHERE p NOT IN (SELECT id FROM p)) + " +
		"(SELECT COUNT(*) FROM cascading WHERE p NOT IN (SELECT id FROM p)) + " +
		"(SELECT COUNT(*) FROM grandchild WHERE c NOT IN (SELECT id FROM cascading)) => 0"
	seeds := testenv.Rand(t)
	var conns []*client.Conn
	for range sessions {
		c := b.dial(t, "fk")
		mustExec(t, c, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
		conns = append(conns, c)
	}
	// A later statement can give an orphan a new parent, so the rounds are short.
	for range rounds {
		var wg sync.WaitGroup
		for _, c := range conns {
			random := rand.New(rand.NewPCG(seeds.Uint64(), 0))
			wg.Go(func() {
				for range statements {
					sql := fmt.Sprintf(forms[random.IntN(len(forms))], 1+random.IntN(keys), 1+random.IntN(keys))
					_, err := c.Exec(t.Context(), sql)
					expected := errno.Is(err, errno.DuplicateEntry, errno.NoParentRow, errno.RowIsReferenced,
						errno.Deadlock)
					if err != nil && !expected {
						t.Errorf("%s: %v", sql, err)
					}
				}
			})
		}
		wg.Wait()
		expectAll(t, conns[0], orphans)
	}
}

func (b *fixture) foreignKeyPrivileges(t *testing.T) {
	root := b.dial(t, "fk")
	expectAll(t, root, "CREATE USER author", "GRANT INSERT ON fk.cascading TO author",
		"CREATE USER remover", "GRANT SELECT, DELETE ON fk.p TO remover")
	login := func(user string) *client.Conn {
		c, err := b.dialAs("fk", user, "")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	author, remover := login("author"), login("remover")
	expectAll(t, author, "INSERT INTO cascading VALUES (4, 1), (1, 1), (6, 2)", "1142 SELECT * FROM p")
	// MySQL does not name a table on which the user has no privilege.
	_, err := author.Exec(t.Context(), "INSERT INTO cascading VALUES (7, 9)")
	refusal, _ := errors.AsType[*wire.MySQLError](err)
	if !errno.Is(err, errno.NoParentRow) || strings.Contains(refusal.Message, "`p`") != (b.flavor == "mariadb") {
		t.Errorf("a missing parent gave %v", err)
	}
	expectAll(t, root, "INSERT INTO grandchild VALUES (1, 4), (4, 6)", "INSERT INTO restricting VALUES (1, 4)")
	expectAll(t, remover, "DELETE FROM p WHERE id = 1", "1451 DELETE FROM p WHERE id = 4",
		"1142 SELECT * FROM cascading", "1142 DELETE FROM cascading")
	expectAll(t, root, "SELECT GROUP_CONCAT(id) FROM cascading => 6", "SELECT GROUP_CONCAT(id) FROM grandchild => 4")
}

func (b *fixture) loadChildren(t *testing.T) {
	c := b.dialWithLocalFile(t, b.addr, "fk")
	b.file = "1\t4\n2\t9\n4\t1\n"
	ok, err := c.Exec(t.Context(), loadSQL("restricting", ""))
	if err != nil || ok.Affected != 2 || ok.Warnings != 1 {
		t.Errorf("LOAD DATA with a missing parent gave %+v, %v", ok, err)
	}
	expectAll(t, c, "SELECT SUM(id) FROM restricting => 5")
}

// numberedRows returns the rows (1, parent(1)) to (count, parent(count)).
func numberedRows(count int, parent func(int) int) string {
	list := make([]string, count)
	for i := range list {
		list[i] = fmt.Sprintf("(%d, %d)", i+1, parent(i+1))
	}
	return strings.Join(list, ", ")
}

func (b *fixture) largeCascade(t *testing.T) {
	const children = 5000
	c := b.dial(t, "fk")
	mustExec(t, c, "INSERT INTO cascading VALUES "+numberedRows(children, func(int) int { return 1 }))
	mustExec(t, c, "INSERT INTO grandchild VALUES "+numberedRows(children,
		func(id int) int { return children + 1 - id }))
	if ok, err := c.Exec(t.Context(), "DELETE FROM p WHERE id = 1"); err != nil || ok.Affected != 1 {
		t.Errorf("the deletion gave %+v, %v", ok, err)
	}
	expectAll(t, c, "SELECT COUNT(*) FROM cascading => 0", "SELECT COUNT(*) FROM grandchild => 0")
}

// foreignKeyCosts has the costs that TestOneRowCosts lacks.
func (b *fixture) foreignKeyCosts(t *testing.T) {
	const children = 100
	c := b.dial(t, "fk")
	for id := range children {
		mustExec(t, c, fmt.Sprintf("INSERT IGNORE INTO p VALUES (%d)", id+1))
	}
	meter := tally.New(t, tally.Of(b.servers...)...)
	got := meter.Count(t, func() {
		mustExec(t, c, "INSERT INTO restricting VALUES "+numberedRows(children,
			func(id int) int { return children + 1 - id }))
	})
	lookups := 0
	for _, s := range got.Statements(tally.Foreground) {
		if strings.Contains(s.SQL, "`p` FORCE INDEX") {
			lookups++
		}
	}
	if lookups != len(b.servers) {
		t.Errorf("%d lookups of parents, want one for each shard\n%v", lookups, got)
	}

	// Only the shard that a statement uses gets its savepoint, the parent's lock and the row.
	expectAll(t, c, "BEGIN", "INSERT INTO cascading VALUES (1, 1), (4, 4)")
	meter.Count(t, func() { mustExec(t, c, "INSERT INTO cascading VALUES (2, 1)") }).
		Expect(t, tally.Counts{Statements: 3, Servers: 1})
	expectAll(t, c, "1062 INSERT INTO cascading VALUES (6, 4), (4, 4)",
		"1452 INSERT INTO cascading VALUES (3, 1), (7, 4), (5, 999)",
		"SELECT GROUP_CONCAT(id ORDER BY id) FROM cascading FOR UPDATE => 1,2,4", "ROLLBACK")

	mustExec(t, c, "SET foreign_key_checks = 0")
	for _, sql := range []string{"INSERT INTO cascading VALUES (4, 1)", "DELETE FROM p WHERE id = 2"} {
		meter.Count(t, func() { mustExec(t, c, sql) }).Expect(t, tally.Counts{Statements: 1, Commits: 1, Servers: 1})
	}
}

func (b *fixture) keyUnderLocks(t *testing.T) {
	const add = "ALTER TABLE said ADD FOREIGN KEY (w) REFERENCES fk.word (w)"
	const settings = "SELECT @@time_zone, @@sql_mode, @@collation_connection, @@group_concat_max_len, " +
		"FROM_UNIXTIME(id), CHARSET('') FROM said WHERE id = 1"
	var filler strings.Builder // more than one batch on each shard
	for id := 10; id < 5000; id++ {
		fmt.Fprintf(&filler, ", (%d, 'b')", id)
	}
	for _, test := range []struct{ database, key, placement, autocommit string }{
		{"fk", "PRIMARY KEY", "SHARD BY (id)", "1"},
		{"fk", "NOT NULL", "SHARD BY (id)", "0"},
		{"tenant", "PRIMARY KEY", "", "1"},
	} {
		c := connect(t, b.addr, test.database)
		expectAll(t, c, "CREATE TABLE fk.word (w varchar(9) PRIMARY KEY) SHARD BY (w)",
			"CREATE TABLE said (id int "+test.key+", w varchar(9)) "+test.placement,
			"INSERT INTO fk.word VALUES ('a'), ('b'), ('é')",
			"INSERT INTO said VALUES (1, 'A'), (2, NULL), (4, 'é'), (6, 'none')"+filler.String(),
			"SET NAMES latin1, time_zone = '+03:00', autocommit = "+test.autocommit,
			"LOCK TABLES said WRITE", "1235 "+add, "LOCK TABLES said WRITE, fk.word READ")
		before := runLine(c, settings)
		expectAll(t, c, "1452 "+add, "1452 "+add+", MODIFY w varchar(10)", "UPDATE said SET w = 'no' WHERE id = 6",
			"DELETE FROM said WHERE id = 6", add, "1100 SELECT * FROM fk.p WHERE id = 4",
			"1452 INSERT INTO said VALUES (7, 'none')", "INSERT INTO said VALUES (7, 'b')")
		if after := runLine(c, settings); after != before {
			t.Errorf("%v: the settings have changed from %s to %s", test, before, after)
		}
		expectAll(t, c, "UNLOCK TABLES", "1451 DELETE FROM fk.word", "DROP TABLE said", "DROP TABLE fk.word")
	}
}
