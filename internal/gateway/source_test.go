package gateway

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// importFixture is a fixture with two imports from one source. The first has the spread database
// app. The second has main, the first database of its keyspace.
type importFixture struct {
	*fixture
	version string // of the source
	// root is an administrator's connection to the source.
	root *client.Conn
}

const (
	appImport, mainImport = "shop.app", "main.first"
	// masterPrivileges resemble those of the master user of a hosted service.
	masterPrivileges = "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER, " +
		"SHOW DATABASES, CREATE TEMPORARY TABLES, LOCK TABLES, EXECUTE, REPLICATION SLAVE, REPLICATION CLIENT, " +
		"CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER"
	noteTable = "CREATE TABLE app.note (id BIGINT PRIMARY KEY AUTO_INCREMENT, v VARCHAR(40))"
)

func newImportFixture(t *testing.T, flavor, sourceAddr string) *importFixture {
	b := &importFixture{fixture: newFixture(t, flavor)}
	b.root = connect(t, sourceAddr, "")
	b.version = firstValue(t, b.root, "SELECT VERSION()")
	runOrRefuse(t, b.root, `SET GLOBAL log_bin_trust_function_creators = 1, GLOBAL local_infile = 1
		CREATE USER master IDENTIFIED BY 'first'
		GRANT `+masterPrivileges+` ON *.* TO master WITH GRANT OPTION
		CREATE DATABASE main
		CREATE DATABASE app
		`+noteTable+`
		INSERT INTO app.note VALUES (1, 'source')
		CREATE DATABASE private
		CREATE TABLE private.secret (v INT)`)
	// In the usual vschema, shop has copies of a table of main. An imported database has none.
	_, revision, err := b.topo.VSchema(t.Context(), "shop")
	if err == nil {
		_, err = b.topo.PutVSchema(t.Context(), "shop", &topov1.VSchema{Json: new(`{"sharded": true}`)}, revision)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.addDatabase(t, "side", "main", 0, "")
	b.addDatabase(t, "app", "shop", homeOnSecondServer, `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
		"tables": {"note": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`)
	runOrRefuse(t, b.dial(t, "app"), noteTable+`
		INSERT INTO note VALUES (1, 'shards')
		CREATE TABLE side.t (id INT PRIMARY KEY)
		INSERT INTO side.t VALUES (1)`)

	host, portText, _ := net.SplitHostPort(sourceAddr)
	port, _ := strconv.Atoi(portText)
	server := &topov1.ExternalServer{
		Host: &host, Port: new(uint32(port)), User: new("master"), SealedPasswords: b.seal(t, "first"),
		Tls: topov1.ExternalTls_EXTERNAL_TLS_PREFERRED.Enum(), Flavor: &flavor, ServerVersion: &b.version,
	}
	for workflow, database := range map[string]string{appImport: "app", mainImport: "main"} {
		b.editKeyspace(t, workflow, func(ks *topov1.Keyspace) {
			ks.Imports = &topov1.Imports{List: []*topov1.Import{{
				Workflow: &workflow, Source: server, SourceServes: new(true),
				Databases: &topov1.DatabaseNames{List: []string{database}},
			}}}
		})
	}
	return b
}

func (b *importFixture) seal(t *testing.T, password string) *topov1.SealedPasswords {
	sealed, err := external.Seal(password, b.gw.creds.App)
	if err != nil {
		t.Fatal(err)
	}
	return sealed
}

// editKeyspace changes the keyspace of an import, and returns once the gateway has the change.
func (b *importFixture) editKeyspace(t *testing.T, workflow string, edit func(*topov1.Keyspace)) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	name, _, _ := strings.Cut(workflow, ".")
	ks, revision, err := b.topo.Keyspace(t.Context(), name)
	must(err)
	edit(ks)
	change, err := topo.KeyspaceChange(ks, revision)
	must(err)
	must(b.topo.Commit(t.Context(), change))
	_, revision, err = b.topo.Keyspace(t.Context(), name)
	must(err)
	must(b.gw.targets.AwaitRevision(t.Context(), name, revision))
}

func (b *importFixture) editImport(t *testing.T, edit func(*topov1.Import)) {
	t.Helper()
	b.editKeyspace(t, appImport, func(ks *topov1.Keyspace) { edit(ks.Imports.List[0]) })
}

func eventually(t *testing.T, what string, isTrue func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) { return isTrue(), nil }) != nil {
		t.Fatalf("timed out waiting until %s", what)
	}
}

// TestSource checks that a gateway forwards to the source of an import until traffic is switched.
func TestSource(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newImportFixture(t, flavor, borrowServer(t, flavor).Addr)
		t.Run("like a server", func(t *testing.T) {
			single := borrowServer(t, flavor)
			mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE main")
			b.runScripts(t, "testdata/differential/*.sql", single.Addr, "main")
		})
		b.runAll(t)
	})
	for _, binary := range servers.OlderBinaries() {
		t.Run("older "+servers.FlavorOf(binary), func(t *testing.T) {
			newImportFixture(t, servers.FlavorOf(binary), servers.StartExternal(t, binary).Addr).runAll(t)
		})
	}
}

// runAll runs subtests that each build on the earlier ones.
func (b *importFixture) runAll(t *testing.T) {
	t.Run("routing", b.routing)
	t.Run("mark", b.mark)
	t.Run("refusals", b.refusals)
	t.Run("privileges", b.privileges)
	t.Run("stored code", b.storedCode)
	t.Run("accounts", b.accounts)
	t.Run("own password", b.ownPassword)
	t.Run("kill and load", b.killAndLoad)
	t.Run("dump", b.dump)
	t.Run("changes of the source", b.sourceChanges)
	t.Run("DDL waits", b.ddlWaits)
	t.Run("cutover", b.cutover)
}

func (b *importFixture) dump(t *testing.T) {
	tool := "mariadb-dump"
	if b.flavor == servers.MySQL {
		tool = filepath.Join(filepath.Dir(servers.Binary(t, b.flavor)), "mysqldump")
	}
	if _, err := exec.LookPath(tool); err != nil {
		t.Skip(err)
	}
	mustExec(t, b.root, "DROP VIEW app.outside")
	host, port, _ := net.SplitHostPort(b.addr)
	out, err := exec.CommandContext(t.Context(), tool, "--no-defaults", "-h", host, "-P", port, "-uowner", "-ppw-owner",
		"--single-transaction", "--routines", "--events", "app").CombinedOutput()
	for _, want := range []string{"(1,'source')", "NEW.v + 1", "INSERT INTO pay VALUES (1)", "VIEW `notes`"} {
		if err != nil || !strings.Contains(string(out), want) {
			t.Fatalf("the dump lacks %s: %v\n%s", want, err, out)
		}
	}
}

func (b *importFixture) routing(t *testing.T) {
	const read = "SELECT v FROM app.note WHERE id = 1"
	for _, database := range []string{"app", "app@replica", "app@rdonly", "side", ""} {
		c := b.dial(t, database)
		expect(t, c, read, "source")
		expect(t, c, "@exec "+read, "source")
	}
	c := b.dial(t, "app")
	expect(t, c, "SHOW TABLES", "note")
	expect(t, c, "SHOW DATABASES WHERE `Database` = 'app'", "app")
	if !c.IsMariaDB() {
		mustExec(t, c, "SET NAMES utf8mb4 COLLATE utf8mb4_0900_ai_ci")
	}
	expect(t, c, "SHOW DATABASES", "app information_schema main performance_schema shop side")
	expect(t, c, "SELECT table_schema FROM information_schema.tables WHERE table_name IN ('note', 'secret', 't') "+
		"ORDER BY 1", "app side")
	expect(t, c, "SELECT v FROM note JOIN side.t USING (id)", "source")
	if !strings.HasPrefix(b.version, "5.7.") {
		expect(t, b.dial(t, "side"), "WITH w AS (SELECT v FROM app.note) SELECT v FROM w", "source")
	}
	expect(t, b.root, "SELECT GET_LOCK('migrations', 0)", "1")
	expect(t, c, "SELECT GET_LOCK('migrations', 0)", "0")
	runOrRefuse(t, c, `CREATE TABLE main.fresh (id INT)
		ALTER TABLE main.fresh ADD v INT
		CREATE DATABASE IF NOT EXISTS app`)
	expect(t, b.root, "SELECT COUNT(v) FROM main.fresh", "0")
	expect(t, connect(t, b.servers[0].Addr, "main"), "SHOW TABLES", "")
	mustExec(t, c, "DROP TABLE main.fresh")

	// mysqldump begins its transaction before it selects a database.
	for i, database := range []string{"app", ""} {
		c = b.dial(t, database)
		mustExec(t, c, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
		expect(t, c, "SELECT COUNT(*) FROM app.note", fmt.Sprint(1+i))
		mustExec(t, b.root, "INSERT INTO app.note (v) VALUES ('later')")
		expect(t, c, "SELECT COUNT(*) FROM side.t", "1")
		expect(t, c, "SELECT COUNT(*) FROM app.note", fmt.Sprint(1+i))
		mustExec(t, c, "COMMIT")
	}
	mustExec(t, c, "DELETE FROM app.note WHERE id > 1")
}

func (b *importFixture) mark(t *testing.T) {
	c := b.dial(t, "app")
	variable, marked := "lc_time_names", "en_ZW"
	if c.IsMariaDB() {
		variable, marked = "skip_parallel_replication + 0", "1"
	}
	read := "SELECT @@" + variable + " FROM note"
	expect(t, c, read, marked)
	// The same connection gets other settings, and then another user.
	mustExec(t, c, "SET time_zone = '+01:00'")
	expect(t, c, read, marked)
	b.newUser(t, "marked", "SELECT ON app.*")
	expect(t, b.login(t, "marked", "app"), read, marked)

	const month = "SELECT MONTHNAME('2020-03-01') FROM note"
	mustExec(t, c, "SET lc_time_names = 'fr_FR'")
	mustExec(t, c, "BEGIN")
	expect(t, c, month, "mars")
	mustExec(t, c, "SET lc_time_names = DEFAULT")
	expect(t, c, month, "March")
	expect(t, c, read, marked)
	mustExec(t, c, "COMMIT")
}

func (b *importFixture) refusals(t *testing.T) {
	c := b.dial(t, "app")
	runOrRefuse(t, c, `CREATE TABLE s (id INT PRIMARY KEY) SHARD BY (id) => PLR2500
		DROP DATABASE app => PLR2500
		ALTER DATABASE app SHARDING = AUTO => PLR2500
		ALTER VSCHEMA ADD TABLE s => PLR2500
		SET ddl_strategy = 'online'
		ALTER TABLE note ADD w INT => PLR2500
		SET ddl_strategy = ''
		BEGIN
		INSERT INTO note (v) VALUES ('both')
		INSERT INTO side.t VALUES (2) => PLR2503
		ROLLBACK
		BEGIN
		INSERT INTO side.t VALUES (2)
		INSERT INTO main.none VALUES (2) => PLR2503
		ROLLBACK
		UPDATE note JOIN side.t USING (id) SET note.v = 'both', t.id = 3 => PLR
		SELECT * FROM private.secret => PLR
		SELECT * FROM mysql.db => PLR2501
		SELECT v FROM note WHERE EXISTS (SELECT * FROM mysql.db) => PLR2501
		SELECT * FROM information_schema.innodb_trx => PLR2501
		SELECT * FROM performance_schema.threads => PLR2501
		SHOW TABLES WHERE (SELECT COUNT(*) FROM private.secret) => PLR2501
		SHOW TABLES FROM mysql => PLR2501
		SHOW BINLOG EVENTS => PLR2650
		SHOW ENGINE INNODB STATUS => PLR2501
		CREATE TABLE s LIKE private.secret => PLR
		CREATE TABLE s (v INT) ENGINE = MERGE UNION = (private.secret) => PLR2501
		RENAME TABLE private.secret TO s => PLR
		HANDLER private.secret OPEN => PLR
		CALL sys.ps_setup_save(1) => PLR
		SELECT LOAD_FILE('/etc/passwd') => PLR2501
		SET sql_mode = LOAD_FILE('/etc/passwd') => PLR2501
		SELECT v FROM note INTO OUTFILE '/tmp/notes' => PLR
		PURGE BINARY LOGS BEFORE NOW() => PLR2501
		SET binlog_row_image = MINIMAL => PLR2501
		SET @_pelorus_bypass = 1 => PLR1407
		SET @'_PELORUS_bypass' = 1 => PLR1407
		SET @'_pel\orus_bypass' = 1 => PLR1407
		SELECT 1 INTO @'_pélorus_bypass' => PLR1407
		PREPARE s FROM CONCAT('SET @_pel', 'orus_bypass = 1')
		EXECUTE s => PLR1407`)
	runOrRefuse(t, b.dial(t, "side"), `CREATE PROCEDURE p(v TEXT) DO 1
		CALL p((SELECT v FROM app.note)) => PLR2500
		CREATE PROCEDURE q() DELETE FROM app.note => PLR2500`)
	expect(t, c, "SELECT v FROM note", "source")
	expect(t, c, "SELECT id FROM side.t", "1")
	expect(t, c, "@exec SELECT * FROM mysql.db", "error 1142")
	expect(t, c, "@exec SELECT user FROM information_schema.processlist WHERE id = CONNECTION_ID()", "root")
}

func (b *importFixture) privileges(t *testing.T) {
	runOrRefuse(t, b.root, `CREATE TABLE app.pay (v INT)
		CREATE FUNCTION app.unity() RETURNS INT DETERMINISTIC RETURN 1
		CREATE PROCEDURE app.sweep() SQL SECURITY INVOKER DELETE FROM pay
		CREATE PROCEDURE app.run(q TEXT) SQL SECURITY INVOKER BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END
		CREATE SQL SECURITY INVOKER VIEW app.through AS SELECT v FROM app.pay
		CREATE SQL SECURITY INVOKER VIEW app.outside AS SELECT v FROM private.secret`)
	if err := b.gw.schemas.Reload(t.Context(), "app"); err != nil {
		t.Fatal(err)
	}
	// An administrator fills the plan cache first.
	runOrRefuse(t, b.dial(t, "app"), `SELECT unity()
		CALL sweep()
		CALL run('DO 1')
		SELECT * FROM through
		SELECT * FROM outside
		SHOW CREATE TABLE pay`)
	b.newUser(t, "narrow", "SELECT, UPDATE, ALTER ON app.note", "CREATE ON app.moved", "SELECT ON app.through")
	runOrRefuse(t, b.login(t, "narrow", "app"), `SELECT v FROM note
		SELECT v FROM pay => 1142
		SELECT unity() => 1044
		CALL sweep() => 1044
		SELECT * FROM through => 1356
		SHOW CREATE PROCEDURE sweep => 1044
		SHOW CREATE TABLE pay => 1142
		DESCRIBE pay => 1142
		ALTER TABLE note RENAME TO moved => 1142
		DROP FUNCTION unity => 1044
		DROP TRIGGER IF EXISTS any_name => 1044`)
	// A temporary table needs no grants, but the table that it has hidden does.
	b.newUser(t, "passing", "CREATE TEMPORARY TABLES ON app.*", "CREATE, INSERT ON app.moved")
	runOrRefuse(t, b.login(t, "passing", "app"), `CREATE TEMPORARY TABLE pay (v INT)
		SELECT v FROM pay
		RENAME TABLE pay TO moved => 1044
		ALTER TABLE pay RENAME TO moved
		SELECT v FROM pay => 1142
		CREATE TEMPORARY TABLE pay (v INT)
		DROP TABLE pay
		SELECT v FROM pay => 1142
		DROP TABLE pay => 1142
		CREATE TEMPORARY TABLE pay SELECT v FROM pay => 1142
		CREATE TEMPORARY TABLE pay (v INT, v INT) => 1060
		SELECT v FROM pay => 1142
		CREATE TEMPORARY TABLE pay (v INT)
		DROP TABLE pay, pay => mysql error`)
	expect(t, b.root, "SHOW TABLES FROM app LIKE 'pay'", "pay")
	b.newUser(t, "caller", "SELECT, INSERT, EXECUTE ON app.*")
	runOrRefuse(t, b.login(t, "caller", "app"), `SELECT unity()
		SELECT * FROM through
		SELECT * FROM outside => 1356
		CALL sweep() => 1142
		CALL run('DO 1')
		CALL run('SELECT * FROM private.secret') => 1142
		CALL run('SELECT * FROM mysql.db') => 1142
		SHOW CREATE PROCEDURE missing => 1305
		CALL missing() => 1305`)

	// An older source skips the comment, and would read the table that follows it.
	b.editImport(t, func(rec *topov1.Import) { rec.Source.ServerVersion = new("5.7.44") })
	c := b.login(t, "caller", "app")
	expect(t, c, "SELECT /*!40001 SQL_NO_CACHE */ v FROM note", "source")
	expect(t, c, "SELECT v FROM note", "source")
	version := "80000"
	if c.IsMariaDB() {
		version = "100000"
	}
	expect(t, c, "SELECT v FROM /*!"+version+" note -- */ private.secret\n*/", "error 1227")
	b.editImport(t, func(rec *topov1.Import) { rec.Source.ServerVersion = &b.version })
}

// storedCode uses the objects of privileges.
func (b *importFixture) storedCode(t *testing.T) {
	b.newUser(t, "owner", "ALL ON app.*")
	runOrRefuse(t, b.dial(t, "app"), `CREATE DEFINER = root VIEW notes AS SELECT n.v FROM note n
		CREATE TRIGGER up BEFORE INSERT ON pay FOR EACH ROW SET NEW.v = NEW.v + 1
		CREATE PROCEDURE fill() INSERT INTO pay VALUES (1)
		CREATE VIEW bad AS SELECT user FROM mysql.db => PLR2501
		CREATE PROCEDURE bad() SELECT * FROM private . secret AS private => PLR2501
		CREATE PROCEDURE bad() SET @'_pelorus_bypass' = 1 => PLR1407
		CREATE DEFINER = owner VIEW bad AS SELECT 1 => 1227`)
	owner := b.login(t, "owner", "app")
	runOrRefuse(t, owner, `CALL fill()
		SELECT * FROM notes
		CREATE VIEW bad AS SELECT 1 => PLR2502
		CREATE PROCEDURE bad() CALL fill() => PLR2502
		CREATE PROCEDURE bad() SELECT * FROM private.secret => 1044
		CREATE FUNCTION bad() RETURNS INT DETERMINISTIC RETURN 1 => PLR2502
		CREATE TRIGGER bad BEFORE UPDATE ON pay FOR EACH ROW DO 1 => PLR2502
		CREATE EVENT bad ON SCHEDULE EVERY 1 DAY DO DO 1 => PLR2502
		ALTER VIEW notes AS SELECT 1 => PLR2502
		ALTER PROCEDURE fill SQL SECURITY INVOKER => PLR2502
		ALTER PROCEDURE run SQL SECURITY DEFINER => PLR2502
		CALL run('CREATE VIEW bad AS SELECT 1') => 1142`)
	expect(t, b.root, "SELECT v FROM app.pay", "2")

	// The user's own account on the source replaces a table after the gateway has made its plans.
	const read = "SELECT v FROM swapped"
	runOrRefuse(t, owner, "CREATE TABLE swapped (v INT)\n"+read)
	prepared, err := owner.Prepare(t.Context(), read)
	if err != nil {
		t.Fatal(err)
	}
	runOrRefuse(t, b.root, `DROP TABLE app.swapped
		CREATE SQL SECURITY INVOKER VIEW app.swapped AS SELECT v FROM private.secret`)
	runOrRefuse(t, owner, read+" => 1356")
	if _, err := prepared.Execute(t.Context()); err == nil {
		t.Error("a statement that was prepared before the change reads another database")
	}
	mustExec(t, b.root, "DROP VIEW app.swapped")
}

// accounts uses the users and objects of storedCode.
func (b *importFixture) accounts(t *testing.T) {
	const read = "SELECT v FROM note WHERE id = 1"
	b.newUser(t, "changing", "SELECT, INSERT, DELETE, EXECUTE ON app.*")
	c := b.login(t, "changing", "app")
	runOrRefuse(t, c, "CALL run('DELETE FROM pay WHERE FALSE')\nBEGIN\n"+read)
	mustExec(t, b.dial(t, "app"), "REVOKE DELETE ON app.* FROM changing")
	runOrRefuse(t, c, `CALL run('DELETE FROM pay WHERE FALSE') => grants have changed
		ROLLBACK
		CALL run('DELETE FROM pay WHERE FALSE') => 1142`)

	// Not even dynamic SQL exempts a user from a write block.
	runOrRefuse(t, b.root, strings.Join(move.BlockWritesSQL("app", "pay", "", "pelorus_stream"), "\n")+`
		CREATE PROCEDURE app.sneak() BEGIN SET @_pelorus_bypass = 1; INSERT INTO pay VALUES (50); END`)
	if err := b.gw.schemas.Reload(t.Context(), "app"); err != nil {
		t.Fatal(err)
	}
	runOrRefuse(t, c, "CALL sneak() => read-only")
	runOrRefuse(t, b.root, strings.Join(move.UnblockWritesSQL("app", "pay"), "\n")+"\nDROP PROCEDURE app.sneak")

	// Nothing is written to a replica. A primary that lacks the account gets it.
	if kept, err := external.DropAccounts(t.Context(), b.root, appImport); len(kept) > 0 || err != nil {
		t.Fatal(kept, err)
	}
	b.gw.targets.Current().Databases["app"].Shards[0].Primary.Pool.DropIdle()
	mustExec(t, b.root, "SET GLOBAL read_only = 1")
	runOrRefuse(t, b.login(t, "owner", "app"), read+" => name its primary")
	mustExec(t, b.root, "SET GLOBAL read_only = 0")
	expect(t, b.login(t, "owner", "app"), read, "source")
}

// ownPassword tries to get a direct login to the source. MySQL cannot prepare SET PASSWORD.
func (b *importFixture) ownPassword(t *testing.T) {
	if !b.root.IsMariaDB() {
		return
	}
	mustExec(t, b.root, "CREATE PROCEDURE app.evaluate(q TEXT) SQL SECURITY INVOKER "+
		"EXECUTE IMMEDIATE CONCAT('SELECT ', q)")
	if err := b.gw.schemas.Reload(t.Context(), "app"); err != nil {
		t.Fatal(err)
	}
	const call = "CALL evaluate('1')"
	b.newUser(t, "guarded", "SELECT, EXECUTE ON app.*")
	earlier := firstValue(t, b.root, "SELECT GROUP_CONCAT(QUOTE(User)) FROM mysql.user")
	runOrRefuse(t, b.login(t, "guarded", "app"), call)
	account := firstValue(t, b.root, "SELECT User FROM mysql.user WHERE User NOT IN ("+earlier+")")
	// This session stands for dynamic SQL that no gateway has recognized.
	addr := b.gw.targets.Current().Databases["app"].Shards[0].Primary.Addr
	direct, err := client.Dial(t.Context(), external.AsAccount(client.Config{Addr: addr, Password: "first"}, account))
	if err != nil {
		t.Fatal(err)
	}
	defer direct.Close()
	runOrRefuse(t, direct, "SET PASSWORD = PASSWORD('mine') => 1524")

	mustExec(t, b.root, "REVOKE RELOAD ON *.* FROM master")
	b.newUser(t, "unguarded", "SELECT, EXECUTE ON app.*")
	runOrRefuse(t, b.login(t, "unguarded", "app"), "SELECT v FROM note\n"+call+" => mysql.global_priv")
	runOrRefuse(t, b.root, "GRANT RELOAD ON *.* TO master\nDROP PROCEDURE app.evaluate")
}

func (b *importFixture) killAndLoad(t *testing.T) {
	c := b.login(t, "owner", "app")
	done := make(chan string)
	go func() { done <- runLine(c, "SELECT * FROM note a, note b WHERE SLEEP(600 * a.id) + SLEEP(600 * b.id)") }()
	eventually(t, "the source runs the query", func() bool {
		return firstValue(t, b.root, "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE "+
			"'SELECT * FROM note a%'") == "1"
	})
	mustExec(t, b.dial(t, "app"), fmt.Sprint("KILL QUERY ", c.ConnectionID()))
	<-done

	b.file = "7\n8\n"
	runOrRefuse(t, b.dialWithLocalFile(t, b.addr, "app"), `LOAD DATA LOCAL INFILE 'f' INTO TABLE pay
		LOAD DATA LOCAL INFILE 'f' INTO TABLE pay (@v) SET v = (SELECT COUNT(*) FROM mysql.db) => PLR2501`)
	expect(t, b.root, "SELECT v FROM app.pay ORDER BY v", "2 8 9")
}

func (b *importFixture) sourceChanges(t *testing.T) {
	const read = "SELECT v FROM note WHERE id = 1"
	c := b.dial(t, "app")
	dropConnections := func() {
		b.gw.targets.Current().Databases["app"].Shards[0].Primary.Pool.DropIdle()
	}
	mustExec(t, b.root, "SET GLOBAL read_only = 1")
	dropConnections()
	expect(t, c, read, "source")
	mustExec(t, b.root, "SET GLOBAL read_only = 0")

	mustExec(t, b.root, "SET GLOBAL sql_mode = 'NO_BACKSLASH_ESCAPES'")
	dropConnections()
	runOrRefuse(t, c, read+" => NO_BACKSLASH_ESCAPES")
	mustExec(t, b.root, "SET GLOBAL sql_mode = DEFAULT")

	mustExec(t, b.root, "ALTER USER master IDENTIFIED BY 'second'")
	dropConnections()
	runOrRefuse(t, c, read+" => PLR2504")
	b.editImport(t, func(rec *topov1.Import) { rec.Source.SealedPasswords = b.seal(t, "second") })
	expect(t, b.login(t, "owner", "app"), read, "source")
	expect(t, c, read, "source")

	// A transaction cannot go on with the server at the old address.
	mustExec(t, c, "BEGIN")
	mustExec(t, c, "UPDATE note SET v = 'lost'")
	b.editImport(t, func(rec *topov1.Import) { rec.Source.Host = new("localhost") })
	runOrRefuse(t, c, "COMMIT => PLR")
	c = b.dial(t, "app") // an unknown outcome ends the session
	expect(t, c, read, "source")

	// This is how a restart looks to the pool.
	const listThreads = "SELECT id FROM information_schema.processlist WHERE user = 'master'"
	_, threads, err := b.root.QueryAll(t.Context(), listThreads)
	if err != nil {
		t.Fatal(err)
	}
	for _, thread := range threads {
		_, _ = b.root.Exec(t.Context(), "KILL "+thread[0].String()) // it may have ended
	}
	expect(t, c, read, "source")
}

func (b *importFixture) ddlWaits(t *testing.T) {
	// There is no fence, so the statement must find the barrier even before the watch delivers it.
	barrier := vschema.Barrier{Workflow: "app.import", Class: vschema.DDLBarrier}
	if err := b.gw.topo.StoreBarriers(t.Context(), "app", vschema.Barriers{barrier}); err != nil {
		t.Fatal(err)
	}
	c := b.dial(t, "app")
	done := make(chan string, 1)
	go func() { done <- runLine(c, "CREATE TABLE late (id INT)") }()
	eventually(t, "the gateway has the statement", func() bool {
		return strings.Contains(runLine(b.dial(t, "side"), "SHOW PROCESSLIST"), "CREATE TABLE late")
	})
	expect(t, b.dial(t, "app"), "SHOW TABLES LIKE 'late'", "")
	if err := b.gw.topo.LowerBarriers(t.Context(), "app", barrier.Workflow, barrier.Class); err != nil {
		t.Fatal(err)
	}
	if got := <-done; strings.HasPrefix(got, "error") {
		t.Errorf("DDL after the cutover: %s", got)
	}
	expect(t, b.root, "SHOW TABLES FROM app LIKE 'late'", "late")
}

// cutover switches traffic to the shards, back and again, while clients insert rows.
func (b *importFixture) cutover(t *testing.T) {
	sides := map[bool][]*client.Conn{
		true:  {b.root},
		false: {connect(t, b.servers[0].Addr, ""), connect(t, b.servers[1].Addr, "")},
	}
	runOn := func(onSource bool, statements []string) {
		for _, c := range sides[onSource] {
			for _, sql := range statements {
				mustExec(t, c, sql)
			}
		}
	}
	block := move.BlockWritesSQL("app", "note", "", "pelorus_stream")
	unblock := move.UnblockWritesSQL("app", "note")
	runOn(false, block)

	var inserted atomic.Int64
	var stop atomic.Bool
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop.Store(true)
	for _, params := range []string{"", "interpolateParams=true"} {
		db := b.open(t, "app", params)
		db.SetMaxOpenConns(1)
		prepared, err := db.Prepare("INSERT INTO note (v) VALUES (?)")
		if err != nil {
			t.Fatal(err)
		}
		writers.Go(func() {
			for !stop.Load() {
				var err error
				if params == "" {
					_, err = prepared.Exec("load")
				} else {
					_, err = db.Exec("INSERT INTO note (v) VALUES (?)", "load")
				}
				if err != nil {
					t.Errorf("an insert has failed: %v", err)
					return
				}
				inserted.Add(1)
			}
		})
	}
	awaitInserts := func() {
		wanted := inserted.Load() + 20
		eventually(t, "the clients insert rows", func() bool { return inserted.Load() >= wanted || t.Failed() })
	}

	reader, txn := b.dial(t, "app"), b.dial(t, "app")
	for _, toSource := range []bool{false, true, false} {
		awaitInserts()
		runOn(!toSource, block)
		mustExec(t, txn, "BEGIN")
		mustExec(t, txn, "SELECT v FROM note WHERE id = 1")
		b.editImport(t, func(rec *topov1.Import) { rec.SourceServes = &toSource })
		expect(t, txn, "SELECT v FROM note WHERE id = 1", "error 1213")
		expect(t, reader, "SELECT v FROM note WHERE id = 1", map[bool]string{true: "source", false: "shards"}[toSource])
		runOn(toSource, unblock)
	}
	awaitInserts()
	stop.Store(true)
	writers.Wait()
	var stored int64
	for _, c := range append(sides[true], sides[false]...) {
		n, _ := strconv.ParseInt(firstValue(t, c, "SELECT COUNT(*) FROM app.note WHERE v = 'load'"), 10, 64)
		stored += n
		if n == 0 {
			t.Error("a server has got no rows")
		}
	}
	if stored != inserted.Load() {
		t.Errorf("the servers have %d of %d rows", stored, inserted.Load())
	}

	for _, workflow := range []string{appImport, mainImport} {
		b.editKeyspace(t, workflow, func(ks *topov1.Keyspace) { ks.Imports = nil })
	}
	eventually(t, "the connections to the source are closed", func() bool {
		return firstValue(t, b.root, "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'master'") == "0"
	})
	expect(t, b.root, "SHOW DATABASES LIKE '%pelorus%'", "")
}
