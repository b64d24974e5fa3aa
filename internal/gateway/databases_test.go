package gateway

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
)

func TestSessionsInManyDatabases(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		reference := borrowServer(t, flavor)
		single := connect(t, reference.Addr, "")
		// tb and tc have the same home, whereas ta and ta-2 merely share a shard.
		for name, home := range map[string]byte{"ta": 0x10, "ta-2": 0x20, "tb": 0x90, "tc": 0x90} {
			b.addDatabase(t, name, "shop", home, `{"sharded": false}`)
			mustExec(t, single, "CREATE DATABASE `"+name+"`")
		}
		b.addDatabase(t, "wide", "shop", 0xa0, `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
			"tables": {"s": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`)
		mustExec(t, single, "CREATE DATABASE wide")
		// The subtests that follow use the script's tables.
		b.runScripts(t, "testdata/differential/databases/*.sql", reference.Addr, "ta")
		b.addDatabase(t, "site", "shop", 0x90, `{"sharded": false}`)
		mustExec(t, single, "CREATE DATABASE site")
		b.runScripts(t, "testdata/differential/migrations/*.sql", reference.Addr, "site")
		t.Run("transactions", b.transactionsOverDatabases)
		t.Run("refusals", b.objectsOverDatabases)
		t.Run("tenant", b.tenantSession)
		t.Run("named locks", b.ownNamedLocks)
		t.Run("unserved copy", b.unservedCopy)
		t.Run("dropped", b.droppedDatabase)
		t.Run("moved", b.movedDatabase)
		t.Run("other shard down", b.tenantWithOtherShardDown)
	})
}

func (b *fixture) transactionsOverDatabases(t *testing.T) {
	c := connect(t, b.addr, "ta")
	// This mode refuses to write through two connections.
	expectAll(t, c, "SET transaction_mode = 'single'", "BEGIN", "INSERT INTO t VALUES (30, '')",
		"INSERT INTO `ta-2`.t VALUES (30, '')", "0 INSERT INTO tb.t VALUES (30, '')", "COMMIT",
		"SELECT COUNT(*) FROM t JOIN `ta-2`.t AS o USING (id) WHERE id = 30 => 1")
	c = connect(t, b.addr, "ta")

	participant := connect(t, b.servers[1].Addr, "")
	mustExec(t, participant, "CREATE TABLE _pelorus.kept (db VARBINARY(256), statement LONGBLOB)")
	mustExec(t, participant, "CREATE TRIGGER _pelorus.keep AFTER INSERT ON _pelorus.redo FOR EACH ROW "+
		"INSERT INTO kept VALUES (NEW.db, NEW.statement)")
	expectAll(t, c, "BEGIN", "INSERT INTO t VALUES (31, '')", "USE tb", "INSERT INTO t VALUES (31, '')",
		"USE tc", "INSERT INTO t VALUES (31, '')", "USE tb", "INSERT INTO t VALUES (32, '')", "COMMIT")
	mustExec(t, participant, "DROP TRIGGER _pelorus.keep")
	_, records, err := participant.QueryAll(t.Context(), "SELECT db, statement FROM _pelorus.kept")
	if err != nil || len(records) != 1 {
		t.Fatalf("%d redo records: %v", len(records), err)
	}
	statements, err := redo.Unpack(records[0][1])
	databases := []string{records[0][0].String()}
	for _, st := range statements {
		if !st.Kind.IsCheck() { // a check names its database itself
			databases = append(databases, st.Database)
		}
	}
	if want := []string{"tb", "", "tc", ""}; err != nil || !slices.Equal(databases, want) {
		t.Errorf("the record and its statements have the databases %q, want %q: %v", databases, want, err)
	}
}

func (b *fixture) objectsOverDatabases(t *testing.T) {
	c := connect(t, b.addr, "ta")
	expectRejected(t, c, "CREATE VIEW v AS SELECT * FROM `ta-2`.t", 1235, "--beside")
	expectRejected(t, c, "RENAME TABLE t TO tb.other", 1235, "--beside")
	// The trigger's server has only the empty copy of wide.u.
	expectRejected(t, c, "CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW INSERT INTO wide.u (v) VALUES (NEW.v)",
		1235, "--beside")

	// These would lose the name of the database, and then confuse the two tables.
	expectAll(t, c, "USE wide", "CREATE VIEW seen AS SELECT * FROM spread", "CREATE TABLE tb.seen (id int PRIMARY KEY)")
	const isInBoth = "EXISTS (SELECT 1 FROM tb.seen WHERE tb.seen.id = wide.seen.id)"
	for _, sql := range []string{
		"UPDATE seen JOIN same ON same.id <> seen.id SET seen.n = 8 WHERE " + isInBoth,
		"WITH seen AS (SELECT * FROM spread) SELECT wide.seen.id FROM wide.seen WHERE EXISTS (SELECT 1 FROM seen)",
		"INSERT INTO seen VALUES (1, 0), (4, 0) ON DUPLICATE KEY UPDATE n = " + isInBoth,
		"UPDATE spread JOIN tb.spread ON wide.spread.id = tb.spread.id SET wide.spread.n = tb.spread.n",
	} {
		expectRejected(t, c, sql, 1235, "an alias")
	}
	// The shards would evaluate DATABASE() in another database, and find no table.
	expectAll(t, c, "CREATE VIEW own AS SELECT COUNT(*) AS n FROM information_schema.tables "+
		"WHERE table_schema = DATABASE()")
	expectRejected(t, c, "SELECT n FROM own", 1235, "DATABASE()")
	expectAll(t, c, "DROP VIEW seen, own", "DROP TABLE same, spread", "DROP TABLE ta.same", "DROP TABLE `ta-2`.same",
		"DROP TABLE tb.same, tb.spread, tb.seen")
}

func (b *fixture) tenantSession(t *testing.T) {
	b.newUser(t, "tenant", "SELECT, INSERT ON tb.*")
	c := b.login(t, "tenant", "tb")
	expect(t, c, "SHOW DATABASES", "information_schema performance_schema tb")
	expect(t, c, "SELECT schema_name FROM information_schema.schemata WHERE schema_name NOT LIKE '%schema'", "tb")
	// The named lock is on a server on which the user has no database.
	expectAll(t, c, "SELECT v FROM t WHERE id = 1 => tb", "SELECT GET_LOCK('job', 0) => 1",
		"SELECT RELEASE_LOCK('job') => 1", "1044 USE tc", "0 SELECT * FROM t JOIN tc.t AS o USING (id)")
	expectAll(t, b.login(t, "tenant", ""), "SELECT 1 => 1", "SELECT v FROM tb.t WHERE id = 1 => tb")
}

func (b *fixture) ownNamedLocks(t *testing.T) {
	shared := connect(t, b.addr, "ta")
	expectAll(t, shared, "SELECT GET_LOCK('cron', 0) => 1")
	expectAll(t, connect(t, b.addr, "tb"), "SELECT GET_LOCK('cron', 0) => 0")

	b.addDatabase(t, "own", "shop", 0x90, `{"sharded": false, "own_named_locks": true}`)
	holder, other := connect(t, b.addr, "own"), connect(t, b.addr, "own")
	expectAll(t, holder, "SELECT GET_LOCK('cron', 0) => 1",
		"CREATE PROCEDURE p() SET @got = GET_LOCK('cron', 0)")
	expectAll(t, connect(t, b.servers[1].Addr, ""), "SELECT IS_FREE_LOCK('cron') => 0")
	expectAll(t, other, "CALL p()", "SELECT @got => 0", "SET @free = IS_FREE_LOCK('cron')", "SELECT @free => 0")
	// The gateway runs the procedure of the database that is on another shard.
	expectAll(t, holder, "SELECT GET_LOCK('nightly', 0) => 1")
	for _, library := range []string{"ta", "tb"} {
		expectAll(t, connect(t, b.addr, library), "CREATE PROCEDURE take() SET @got = GET_LOCK('nightly', 0)")
		expectAll(t, other, "SET @got = NULL", "CALL "+library+".take()", "SELECT @got => 0")
		expectAll(t, connect(t, b.addr, library), "DROP PROCEDURE take")
	}
	expectAll(t, holder, "CREATE PROCEDURE take() SET @got = GET_LOCK('nightly', 0)")
	expectAll(t, connect(t, b.addr, ""), "CALL own.take()", "SELECT @got => 0")
	b.addDatabase(t, "helper", "shop", 0x90, `{"sharded": false}`)
	expectAll(t, connect(t, b.addr, "helper"), "CREATE PROCEDURE take() SET @got = GET_LOCK('nightly', 0)")
	expectAll(t, holder, "CREATE PROCEDURE delegate() CALL helper.take()")
	// A procedure without tables can run on the shard that has the other locks of its caller.
	for _, caller := range []string{"ta", "tb"} {
		expectAll(t, connect(t, b.addr, caller), "CALL own.take()", "SELECT @got => 0",
			"CALL own.delegate()", "SELECT @got => 0")
	}

	mustExec(t, connect(t, b.servers[0].Addr, ""), "CREATE DATABASE own")
	if err := b.topo.UpdateDatabase(t.Context(), "own", func(d *topov1.Database) error {
		d.Home = []byte{0x10}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	b.awaitSnapshot(t, func() bool { return b.gw.targets.Current().Databases["own"].Home()[0] == 0x10 })
	if _, err := holder.Exec(t.Context(), "DO 1"); err == nil {
		t.Error("a session goes on although its named lock has stayed on the old home")
	}
	expectAll(t, shared, "SELECT RELEASE_LOCK('cron') => 1")
}

// unservedCopy creates a database on a shard that does not serve it, as a move does.
func (b *fixture) unservedCopy(t *testing.T) {
	other := connect(t, b.servers[0].Addr, "")
	expectAll(t, other, "CREATE DATABASE tc", "CREATE TABLE tc.t (id INT PRIMARY KEY)")
	defer mustExec(t, other, "DROP DATABASE tc")
	expectAll(t, connect(t, b.addr, "ta"),
		"SELECT SUM(schema_name = 'tc') FROM information_schema.schemata => 1",
		"SELECT SUM(table_schema = 'tc') FROM information_schema.tables WHERE table_name = 't' => 1")
}

func (b *fixture) droppedDatabase(t *testing.T) {
	b.addDatabase(t, "brief", "shop", 0x10, `{"sharded": false}`)
	c := connect(t, b.addr, "brief")
	expectAll(t, c, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	if err := b.topo.UpdateDatabase(t.Context(), "brief", func(d *topov1.Database) error {
		d.State = topov1.DatabaseState_DATABASE_STATE_DROPPING.Enum()
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	b.awaitSnapshot(t, func() bool { return b.gw.targets.Current().Databases["brief"] == nil })
	// ta has a table t too, which must not take its place.
	expectAll(t, c, "SELECT 1 => 1", "SELECT DATABASE() => brief", "SET sql_mode = ''", "1049 SHOW TABLES",
		"0 SELECT * FROM t", "0 SELECT f(1)", "SELECT v FROM tb.t WHERE id = 1 => tb",
		"SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'brief' => 0")

	mustExec(t, connect(t, b.servers[0].Addr, ""), "DROP DATABASE brief")
	d, err := b.topo.Database(t.Context(), "brief")
	if err == nil {
		err = b.topo.DeleteDatabase(t.Context(), d)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.addDatabase(t, "brief", "shop", 0x90, `{"sharded": false}`)
	expectAll(t, c, "CREATE TABLE t (id INT PRIMARY KEY)", "SELECT COUNT(*) FROM t => 0")
}

// movedDatabase changes the home of a database while a write is blocked and transactions are open.
func (b *fixture) movedDatabase(t *testing.T) {
	b.addDatabase(t, "mover", "shop", 0x10, `{"sharded": false}`)
	from, to := connect(t, b.servers[0].Addr, ""), connect(t, b.servers[1].Addr, "")
	mustExec(t, to, "CREATE DATABASE mover")
	writer, used, older := connect(t, b.addr, "ta"), connect(t, b.addr, "mover"), connect(t, b.addr, "tb")
	expectAll(t, writer, "CREATE TABLE mover.m (id INT PRIMARY KEY, v VARCHAR(20))",
		"INSERT INTO mover.m VALUES (1, 'old')")
	const join = "SELECT m.v FROM t JOIN mover.m USING (id) WHERE id = 1"
	expectAll(t, writer, join+" => old")
	expectAll(t, older, "BEGIN", "SELECT v FROM t WHERE id = 1 => tb")
	expectAll(t, to, "CREATE TABLE mover.m (id INT PRIMARY KEY, v VARCHAR(20))",
		"INSERT INTO mover.m VALUES (1, 'new')")
	mustExec(t, from, "CREATE TRIGGER mover.block BEFORE INSERT ON mover.m FOR EACH ROW "+
		"SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = 'the table is read-only'")
	expectAll(t, used, "BEGIN", "SELECT v FROM m => old")

	// The statement goes to the shard of ta, which does not move.
	before := signalsOn(t, from)
	written := make(chan error, 1)
	go func() {
		_, err := writer.Exec(t.Context(), "INSERT INTO mover.m SELECT 2, v FROM t WHERE id = 1")
		written <- err
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) { return signalsOn(t, from) != before, nil })
	if err == nil {
		err = b.topo.UpdateDatabase(ctx, "mover", func(d *topov1.Database) error {
			d.Home = []byte{0x90}
			return nil
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := <-written; err != nil {
		t.Errorf("the buffered write: %v", err)
	}
	expectAll(t, to, "SELECT COUNT(*) FROM mover.m => 2")
	expectAll(t, writer, join+" => new")
	// One has lost its locks, and the snapshot of the other lacks the rows.
	expectRejected(t, used, "SELECT v FROM m", 1213, "has moved")
	expectRejected(t, older, "SELECT v FROM mover.m", 1213, "has moved")
	expectAll(t, older, "SELECT COUNT(*) FROM mover.m => 2")
}

// tenantWithOtherShardDown must be the last subtest.
func (b *fixture) tenantWithOtherShardDown(t *testing.T) {
	b.addDatabase(t, "alone", "shop", 0x90, `{"sharded": false, "own_named_locks": true}`)
	b.cutOffPrimary(t, "shop", "-80")
	b.cutOffPrimary(t, "main", "-") // it has the named locks of other databases
	// The second gateway has yet to load the catalog.
	for _, addr := range []string{b.addr, b.peerGateway(t).addr} {
		expectAll(t, connect(t, addr, "alone"), "SET NAMES utf8mb4, sql_mode = CONCAT(@@sql_mode, ',NO_ZERO_DATE')",
			"SELECT GET_LOCK('migrate', 0) => 1", "CREATE TABLE t (id INT PRIMARY KEY)", "ALTER TABLE t ADD v INT",
			"BEGIN", "SELECT 1 => 1", "INSERT INTO t VALUES (1, 2)", "COMMIT", "SHOW TABLES => t",
			"SELECT COUNT(*) FROM information_schema.columns WHERE table_schema = DATABASE() => 2",
			"SELECT COUNT(*) FROM information_schema.key_column_usage WHERE referenced_table_schema = 'alone' => 0",
			"START TRANSACTION WITH CONSISTENT SNAPSHOT", "SELECT v FROM t => 2", "COMMIT",
			"SELECT o.v FROM t JOIN tb.t AS o USING (id) => tb", "DROP TABLE t", "SELECT RELEASE_LOCK('migrate') => 1")
	}
}

func signalsOn(t *testing.T, server *client.Conn) string {
	t.Helper()
	_, rows, err := server.QueryAll(t.Context(), "SHOW GLOBAL STATUS LIKE 'Com_signal'")
	if err != nil || len(rows) != 1 {
		t.Fatalf("count the SIGNAL statements: %v", err)
	}
	return rows[0][1].String()
}
