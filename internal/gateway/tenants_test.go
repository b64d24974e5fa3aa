package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
)

// TestTenants checks what a user with grants on one database can learn of the others, and do there.
func TestTenants(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		const spread = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
			"tables": {"t": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`
		for name, vschema := range map[string]string{"mine": `{}`, "wide": spread, "near": `{}`, "vast": spread} {
			b.addDatabase(t, name, "shop", 0x10, vschema)
		}
		b.addDatabase(t, "afar", "shop", 0x90, `{}`)
		b.addDatabase(t, "away", "main", 0, `{}`)
		for _, name := range []string{"mine", "wide", "near", "vast", "afar", "away"} {
			mustExec(t, b.dial(t, name), "CREATE TABLE t (id INT PRIMARY KEY)")
		}
		t.Run("errors", b.errorsHideDatabases)
		t.Run("stored code", b.codeOfTenants)
		t.Run("older code", b.olderCodeOfTenants)
		t.Run("takeover", b.takeoverOfCode)
		t.Run("dropped code", b.droppedCodeOfTenants)
		t.Run("nested code", b.nestedCodeOfTenants)
		t.Run("long statement", b.longStatementOutlastsGrant)
		t.Run("replicas", b.codeKeepsReplicasEqual)
		t.Run("routines", b.routinesOfTenants)
		t.Run("described view", b.viewLeavesOtherSchemasAlone)
		t.Run("memory", b.memoryOfTenants)
	})
}

// probes use the database DB. A name that ends in # is unique for each run of a statement.
const probes = `USE DB
	SELECT * FROM DB.t
	SELECT * FROM t JOIN DB.t AS o USING (id)
	SELECT DB.t.id FROM t
	SELECT DB.t.* FROM t
	SELECT DB.f(1)
	SELECT NEXT VALUE FOR DB.t
	SELECT NEXTVAL(DB.t)
	CALL DB.p()
	INSERT INTO t SELECT * FROM DB.t
	UPDATE t SET DB.t.id = 1
	DELETE DB.t FROM t
	EXPLAIN SELECT * FROM DB.t
	DESCRIBE DB.t
	SHOW TABLES FROM DB
	SHOW CREATE TABLE DB.t
	SHOW CREATE DATABASE DB
	SHOW CREATE PROCEDURE DB.p
	SHOW TRIGGERS FROM DB
	SHOW INDEX FROM t FROM DB
	LOCK TABLES DB.t READ
	HANDLER DB.t OPEN
	FLUSH TABLES DB.t
	CHECKSUM TABLE DB.t
	TRUNCATE DB.t
	CREATE DATABASE DB
	CREATE DATABASE IF NOT EXISTS DB
	ALTER DATABASE DB CHARACTER SET latin1
	ALTER DATABASE DB SHARDING = AUTO
	DROP DATABASE IF EXISTS DB
	DROP TABLE IF EXISTS DB.t
	DROP PROCEDURE IF EXISTS DB.p
	DROP TRIGGER IF EXISTS DB.g
	RENAME TABLE t TO DB.u
	ALTER TABLE t RENAME TO DB.u
	ALTER TABLE t EXCHANGE PARTITION p WITH TABLE DB.t
	ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES DB.t (id)
	CREATE TABLE n# LIKE DB.t
	CREATE TABLE n# SELECT * FROM DB.t
	CREATE TEMPORARY TABLE DB.n# (id INT)
	CREATE VIEW n# AS SELECT * FROM DB.t
	CREATE DEFINER = gone VIEW DB.n# AS SELECT 1
	CREATE PROCEDURE n#() DELETE FROM DB.t
	CREATE PROCEDURE n#() CALL DB.p()
	CREATE FUNCTION n#() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM DB.t)
	CREATE TRIGGER n# BEFORE DELETE ON t FOR EACH ROW DELETE FROM DB.t
	CREATE EVENT n# ON SCHEDULE EVERY 1 DAY DISABLE DO DELETE FROM DB.t
	PREPARE s FROM 'SELECT * FROM DB.t'
	GRANT SELECT ON DB.t TO prober`

// errorsHideDatabases compares the response for each kind of hidden database with that for a
// missing one.
func (b *fixture) errorsHideDatabases(t *testing.T) {
	b.newUser(t, "prober", "ALL ON mine.*", "ALL ON wide.*")
	runs := 0
	for _, own := range []string{"mine", "wide"} {
		c := b.login(t, "prober", own)
		for probe := range strings.Lines(probes) {
			response := func(database string) string {
				runs++
				number := fmt.Sprint(runs)
				sql := strings.NewReplacer("DB", database, "#", number).Replace(strings.TrimSpace(probe))
				_, err := c.Exec(t.Context(), sql)
				return strings.NewReplacer(database, "DB", "n"+number, "n#").Replace(fmt.Sprint(err))
			}
			want := response("none")
			for _, hidden := range []string{"near", "vast", "afar", "away"} {
				if got := response(hidden); got != want {
					t.Errorf("in %s, %s\n%s: %s\nnone: %s", own, strings.TrimSpace(probe), hidden, got, want)
					break
				}
			}
		}
	}
}

// defineAsTrusted runs a definition in the session c of a user, who has SHARD_ADMIN meanwhile. No
// other user can create code that executes an unknown text, but an import can bring such code.
func (b *fixture) defineAsTrusted(t *testing.T, c *client.Conn, user, sql string) {
	t.Helper()
	root := b.dial(t, "")
	mustExec(t, root, "GRANT SHARD_ADMIN ON *.* TO "+user)
	expectAll(t, c, sql)
	mustExec(t, root, "REVOKE SHARD_ADMIN ON *.* FROM "+user)
}

func (b *fixture) codeOfTenants(t *testing.T) {
	const dynamic = "BEGIN PREPARE s FROM @q; EXECUTE s; END"
	// That user may call procedures in mine and write a sharded database; see takeoverOfCode.
	mustExec(t, b.dial(t, "mine"), "DROP USER IF EXISTS prober")
	b.newUser(t, "small", "ALL ON mine.*")
	small := b.login(t, "small", "mine")
	b.defineAsTrusted(t, small, "small", "CREATE PROCEDURE dyn() SQL SECURITY INVOKER "+dynamic)
	runOrRefuse(t, small, `CREATE PROCEDURE wrapper() SQL SECURITY INVOKER CALL dyn()
		SET @q = 'DO 1'
		CALL dyn()`)
	b.newUser(t, "large", "ALL ON mine.*", "ALL ON wide.*")
	// The gateway runs dynamic SQL that may use a sharded database. These rows are on two shards.
	expectAll(t, b.dial(t, "wide"), "CREATE TABLE pair (id int PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO pair VALUES (1), (4)")
	const count = "SET @n = 0, @q = 'SELECT COUNT(*) INTO @n FROM wide.pair'"
	large := b.login(t, "large", "mine")
	b.defineAsTrusted(t, large, "large", "CREATE PROCEDURE again() "+dynamic)
	b.newUser(t, "narrow", "ALL ON mine.*")
	for _, c := range []*client.Conn{large, b.dial(t, "mine")} {
		expectAll(t, c, count, "CALL dyn()", "SELECT @n => 2", count, "CALL wrapper()", "SELECT @n => 2")
	}
	expectAll(t, b.login(t, "narrow", "mine"), count, "CALL again()", "SELECT @n => 2", "0 CALL dyn()")
	for user, c := range map[string]struct{ grant, want string }{
		"filler": {"INSERT ON wide.t", "sharded database wide"},
		"keeper": {"UPDATE ON main.currency", "reference table main.currency"},
	} {
		b.newUser(t, user, "ALL ON mine.*", c.grant)
		const harmless = "BEGIN PREPARE s FROM 'DO 1'; EXECUTE s; END" // any other user may create it
		runOrRefuse(t, b.login(t, user, "mine"), "CREATE PROCEDURE refused() "+harmless+" => "+c.want)
	}
	if small.IsMariaDB() {
		runOrRefuse(t, small, `CREATE FUNCTION f() RETURNS INT DETERMINISTIC SQL SECURITY INVOKER RETURN 1 => INVOKER
			CREATE FUNCTION f() RETURNS INT NOT DETERMINISTIC NO SQL SQL SECURITY INVOKER RETURN 1 => INVOKER
			CREATE FUNCTION g() RETURNS INT DETERMINISTIC RETURN 1
			ALTER FUNCTION g SQL SECURITY INVOKER => INVOKER`)
	}
}

// olderCodeOfTenants checks that the servers stop dynamic SQL whose account gets grants on a
// sharded database later.
func (b *fixture) olderCodeOfTenants(t *testing.T) {
	const dynamic = "BEGIN PREPARE s FROM 'DO 1'; EXECUTE s; END"
	b.newUser(t, "early", "ALL ON near.*")
	b.newUser(t, "caller", "ALL ON near.*")
	runOrRefuse(t, b.login(t, "early", "near"), `CREATE PROCEDURE as_definer() `+dynamic+`
		CREATE PROCEDURE as_invoker() SQL SECURITY INVOKER `+dynamic+`
		CREATE PROCEDURE wraps() CALL as_invoker()
		CREATE PROCEDURE Harmless() DO 'it''s no EXECUTE'
		CREATE FUNCTION answer() RETURNS INT NO SQL RETURN 42`)
	mustExec(t, b.dialHome(t, "near"), "CREATE DEFINER = early EVENT later ON SCHEDULE EVERY 1 DAY DISABLE DO "+dynamic)
	admin := b.dial(t, "near")
	// change returns when the user's account has its new grants.
	change := func(sql string) {
		mustExec(t, admin, sql)
		runOrRefuse(t, b.login(t, "early", "near"), "SELECT * FROM t")
	}
	const allowed = "CALL as_definer()\nCALL wraps()\nSHOW CREATE EVENT later"
	runOrRefuse(t, b.login(t, "caller", "near"), allowed)

	change("GRANT INSERT ON vast.* TO early")
	// The gateway now runs these procedures itself, except on a selected shard.
	runOrRefuse(t, b.login(t, "caller", "near"), allowed)
	runOrRefuse(t, b.dialHome(t, "near"), `CALL as_definer() => 1370
		CALL wraps() => 1370
		CALL as_invoker()
		CALL Harmless()`)
	// A server runs an event only if its definer has the privilege that this statement needs.
	runOrRefuse(t, b.login(t, "early", "near"), `SHOW CREATE EVENT later => denied
		CALL Harmless()
		SELECT answer()`)

	change("REVOKE INSERT ON vast.* FROM early")
	runOrRefuse(t, b.login(t, "early", "near"), allowed)

	// An undo sends this hint through a gateway.
	runOrRefuse(t, admin, `CREATE VIEW in_place AS SELECT * FROM t
		SELECT id FROM vast.t`+move.NoView+` WHERE id IN (1, 2, 3, 4) FOR UPDATE
		SELECT SUM(id) FROM vast.t`+move.NoView+`
		SELECT id FROM near.t`+move.NoView+` WHERE id = 1 FOR UPDATE`)
	if _, err := admin.Exec(t.Context(), "SELECT id FROM near.in_place"+move.NoView); err == nil {
		t.Error("a view has accepted move.NoView")
	}
}

// takeoverOfCode checks that no statement brings dynamic SQL under the account of a user who may
// write a sharded database. The agents would notice that only seconds later.
func (b *fixture) takeoverOfCode(t *testing.T) {
	const dynamic = "BEGIN PREPARE s FROM 'DO 1'; EXECUTE s; END"
	b.newUser(t, "taker", "ALL ON afar.*", "INSERT ON vast.*")
	b.newUser(t, "helper", "ALL ON afar.*")
	mustExec(t, b.dialHome(t, "afar"), "CREATE DEFINER = helper EVENT bait ON SCHEDULE EVERY 1 DAY DISABLE DO "+dynamic)
	runOrRefuse(t, b.login(t, "helper", "afar"), `DO 0
		CREATE PROCEDURE lure() SQL SECURITY INVOKER `+dynamic+` => may also write a sharded database
		CREATE PROCEDURE afar.lure() COMMENT 'x' NOT DETERMINISTIC SQL SECURITY INVOKER `+dynamic+` => may also write
		CREATE PROCEDURE lure() SQL SECURITY INVOKER ALTER EVENT bait ENABLE => may also write
		CREATE PROCEDURE plain() SQL SECURITY INVOKER DO 1
		CREATE PROCEDURE lure() `+dynamic+`
		ALTER PROCEDURE lure SQL SECURITY INVOKER => may also write
		ALTER PROCEDURE lure COMMENT 'harmless'
		ALTER EVENT bait COMMENT 'harmless'`)
	runOrRefuse(t, b.dial(t, "afar"), `CREATE PROCEDURE by_root() SQL SECURITY INVOKER `+dynamic+` => may also write`)
	taker := b.login(t, "taker", "afar")
	runOrRefuse(t, taker, `CREATE EVENT own ON SCHEDULE EVERY 1 DAY DISABLE DO DO 1
		ALTER EVENT bait ENABLE => another user may put dynamic SQL
		ALTER EVENT own COMMENT 'x' => another user may put dynamic SQL
		ALTER EVENT own COMMENT 'x' DO DO 2
		ALTER EVENT own DO `+dynamic+`
		ALTER PROCEDURE lure SQL SECURITY INVOKER => may also write
		CREATE PROCEDURE grab() ALTER EVENT bait ENABLE => ALTER EVENT in stored code
		CREATE PROCEDURE grab() ALTER DEFINER = CURRENT_USER() EVENT bait ENABLE => ALTER EVENT in stored code`)
	if taker.IsMariaDB() {
		runOrRefuse(t, taker, `BEGIN NOT ATOMIC ALTER EVENT bait ENABLE; END => ALTER EVENT in stored code
			SET STATEMENT max_statement_time = 9 FOR ALTER EVENT bait ENABLE => PLR`)
	}
	mustExec(t, b.dial(t, "afar"), "REVOKE ALL ON afar.* FROM helper")
	runOrRefuse(t, taker, `ALTER EVENT bait ENABLE => the event has dynamic SQL
		ALTER DEFINER = CURRENT_USER EVENT afar.BAIT RENAME TO other => the event has dynamic SQL
		ALTER EVENT missing DISABLE => 1539
		ALTER EVENT own DISABLE`)
}

// routinePrivileges lacks EVENT and TRIGGER, so that on MariaDB too a server runs the dynamic SQL.
const routinePrivileges = "SELECT, INSERT, EXECUTE, CREATE ROUTINE, ALTER ROUTINE"

// droppedCodeOfTenants checks that a GRANT ends a procedure that has outlived its definition, and
// no idle session.
func (b *fixture) droppedCodeOfTenants(t *testing.T) {
	// The database must have no dynamic SQL that the user could still call.
	b.newUser(t, "lurker", routinePrivileges+" ON afar.*")
	idle, running := b.login(t, "lurker", "afar"), b.login(t, "lurker", "afar")
	admin := b.dial(t, "afar")
	mustExec(t, idle, "CREATE PROCEDURE lurk() BEGIN INSERT INTO t VALUES (77); COMMIT; DO SLEEP(60); "+
		"PREPARE s FROM 'DO 1'; EXECUTE s; END")
	ended := make(chan error, 1)
	go func() {
		_, err := running.Exec(t.Context(), "CALL lurk()")
		ended <- err
	}()
	err := retry.Poll(t.Context(), 20*time.Millisecond, func() (bool, error) {
		_, rows, err := admin.QueryAll(t.Context(), "SELECT 1 FROM t WHERE id = 77")
		return len(rows) > 0 || len(ended) > 0, err
	})
	if err != nil || len(ended) > 0 {
		t.Fatalf("the procedure is not running: %v", err)
	}
	runOrRefuse(t, idle, "DROP PROCEDURE lurk\nBEGIN\nINSERT INTO t VALUES (78)")
	mustExec(t, admin, "GRANT INSERT ON vast.* TO lurker")
	if err := <-ended; err == nil {
		t.Error("the dropped procedure has run its dynamic SQL after the GRANT")
	}
	runOrRefuse(t, idle, "SELECT * FROM t\nCOMMIT")
}

// startAndAwait runs sql in the background, and returns once a server is sleeping for it. The SLEEP
// must have the given argument.
func (b *fixture) startAndAwait(t *testing.T, c *client.Conn, sql, seconds string) <-chan error {
	ended := make(chan error, 1)
	go func() {
		_, _, err := c.QueryAll(t.Context(), sql)
		ended <- err
	}()
	query := "SELECT id FROM information_schema.processlist WHERE state = 'User sleep' AND " +
		"info LIKE '%SLEEP(" + seconds + ")%'"
	first, second := b.direct(t, 0, "mysql"), b.direct(t, 1, "mysql")
	awaitCatalog(t, "the statement", func() bool {
		return len(ended) > 0 || rows(t, first, query)+rows(t, second, query) != ""
	})
	return ended
}

// nestedCodeOfTenants checks that a GRANT ends a dropped procedure even while the process list
// shows another definer for it, and that it ends no procedure of another tenant.
func (b *fixture) nestedCodeOfTenants(t *testing.T) {
	b.addDatabase(t, "nest", "shop", 0x90, `{}`)
	b.addDatabase(t, "apart", "shop", 0x90, `{}`)
	b.newUser(t, "outside", routinePrivileges+" ON nest.*")
	b.newUser(t, "inside", routinePrivileges+" ON nest.*")
	b.newUser(t, "bystander", "ALL ON apart.*")
	outside, bystander := b.login(t, "outside", "nest"), b.login(t, "bystander", "apart")
	mustExec(t, b.login(t, "inside", "nest"), "CREATE PROCEDURE pause() DO SLEEP(61)")
	// On MySQL, DROP PROCEDURE waits for a call until that commits.
	mustExec(t, outside, "CREATE PROCEDURE lurk() BEGIN COMMIT; CALL pause(); PREPARE s FROM 'DO 1'; EXECUTE s; END")
	mustExec(t, bystander, "CREATE PROCEDURE pause() DO SLEEP(8)")
	lurking := b.startAndAwait(t, b.login(t, "outside", "nest"), "CALL lurk()", "61")
	unrelated := b.startAndAwait(t, bystander, "CALL pause()", "8")
	mustExec(t, outside, "DROP PROCEDURE lurk")
	mustExec(t, b.dial(t, "nest"), "GRANT INSERT ON vast.* TO outside")
	if err := <-lurking; err == nil {
		t.Error("the dropped procedure has run its dynamic SQL after the GRANT")
	}
	if err := <-unrelated; err != nil {
		t.Errorf("the procedure of another tenant: %v", err)
	}
}

// longStatementOutlastsGrant checks that a GRANT ends no statement that has begun after the last
// change of stored code.
func (b *fixture) longStatementOutlastsGrant(t *testing.T) {
	b.addDatabase(t, "reports", "shop", 0x90, `{}`)
	b.newUser(t, "analyst", "ALL ON reports.*")
	c := b.login(t, "analyst", "reports")
	mustExec(t, c, "CREATE TABLE one (id INT PRIMARY KEY)")
	mustExec(t, c, "INSERT INTO one VALUES (1)")
	// The pass that creates this account comes after the last change of code.
	b.newUser(t, "latecomer", "ALL ON reports.*")
	mustExec(t, b.login(t, "latecomer", "reports"), "DELETE FROM one WHERE id = 2")
	ended := b.startAndAwait(t, c, "SELECT SLEEP(7) FROM one", "7")
	mustExec(t, b.dial(t, "reports"), "GRANT INSERT ON vast.* TO analyst")
	if err := <-ended; err != nil {
		t.Errorf("a query during the GRANT: %v", err)
	}
}

// codeKeepsReplicasEqual checks the refusal of DDL that MariaDB would replicate wrongly.
func (b *fixture) codeKeepsReplicasEqual(t *testing.T) {
	b.newUser(t, "migrator", "ALL ON apart.*")
	c := b.login(t, "migrator", "apart")
	if !c.IsMariaDB() {
		t.Skip("MySQL refuses such defaults, and calls no function for DDL")
	}
	const unsafe = "ALTER TABLE log ADD u CHAR(36) DEFAULT UUID()"
	runOrRefuse(t, c, `CREATE TABLE log (id INT AUTO_INCREMENT PRIMARY KEY)
		CREATE PROCEDURE migrate() BEGIN IF 1 THEN `+unsafe+`; END IF; END => PLR1022
		BEGIN NOT ATOMIC EXECUTE IMMEDIATE '`+unsafe+`'; END => PLR1022
		CREATE PROCEDURE note() INSERT INTO log VALUES ()
		CREATE FUNCTION noted() RETURNS INT DETERMINISTIC BEGIN CALL note(); RETURN 1; END
		CREATE FUNCTION varying_noted() RETURNS INT BEGIN CALL note(); RETURN 1; END
		CREATE FUNCTION counted() RETURNS INT DETERMINISTIC RETURN (SELECT COUNT(*) FROM log)
		CREATE VIEW v AS SELECT ROUND(1.5, noted()) AS n => NOT DETERMINISTIC
		CREATE VIEW v AS SELECT ROUND(1.5, varying_noted()) AS n, ROUND(1.5, counted()) AS m
		CREATE TABLE p (a INT) WITH SYSTEM VERSIONING PARTITION BY SYSTEM_TIME INTERVAL noted() DAY => literals`)
	expect(t, c, "SELECT COUNT(*) FROM log", "0")

	// No other rule makes the gateway run the dynamic SQL of a user with only these privileges.
	b.addDatabase(t, "migrated", "shop", 0x90, `{}`)
	b.newUser(t, "installer", "CREATE, ALTER, SELECT, CREATE ROUTINE, EXECUTE ON migrated.*")
	c = b.login(t, "installer", "migrated")
	b.defineAsTrusted(t, c, "installer",
		"CREATE PROCEDURE add_column(spec TEXT) EXECUTE IMMEDIATE CONCAT('ALTER TABLE log ADD ', spec)")
	runOrRefuse(t, c, `CREATE TABLE log (id INT PRIMARY KEY)
		CALL add_column('u CHAR(36) DEFAULT UUID()') => PLR1022
		SET @step = '`+unsafe+`'
		BEGIN NOT ATOMIC PREPARE s FROM @step; EXECUTE s; END => PLR1022
		CALL add_column('u CHAR(36) DEFAULT 0')
		SELECT u FROM log`)
}

// routinesOfTenants checks that on MariaDB a routine changes only through a gateway's own
// statement, and that such statements behave as on a server.
func (b *fixture) routinesOfTenants(t *testing.T) {
	b.newUser(t, "coder", "ALL ON mine.*", "ALL ON wide.*", "SELECT, EXECUTE ON near.*", "SHARD_ADMIN ON *.*")
	c := b.login(t, "coder", "mine")
	if !c.IsMariaDB() {
		t.Skip("MySQL cannot prepare a statement on a routine")
	}
	mustExec(t, b.dial(t, "near"), "CREATE PROCEDURE theirs() DO 1")
	forged := fmt.Sprintf("CALL %s('DROP', ' FUNCTION plain', 'mine', '', 'utf8mb4', 'utf8mb4_bin', 'proof')",
		routineddl.Procedure)
	// On a selected shard, the server runs the dynamic SQL.
	const useHome = "USE `mine:-80`"
	runOrRefuse(t, c, `CREATE PROCEDURE run(q TEXT) EXECUTE IMMEDIATE q
		CREATE FUNCTION plain() RETURNS INT DETERMINISTIC RETURN 1
		CALL run('ALTER TABLE t ADD added INT')
		`+useHome+`
		CALL run('CREATE FUNCTION bait() RETURNS INT DETERMINISTIC SQL SECURITY INVOKER RETURN 1') => 1044
		CALL run('ALTER FUNCTION plain SQL SECURITY INVOKER') => 1370
		CALL run(x'`+fmt.Sprintf("%x", forged)+`') => proof
		USE mine
		CREATE FUNCTION bait() RETURNS INT /*M!100000 DETERMINISTIC */ SQL SECURITY INVOKER RETURN 1 => INVOKER
		CREATE PROCEDURE near.p() DO 1 => denied
		CREATE OR REPLACE PROCEDURE near.theirs() DO 2 => denied
		ALTER PROCEDURE near.theirs COMMENT 'x' => denied
		DROP PROCEDURE near.theirs => denied
		DROP PROCEDURE /*M!100000 near. */ theirs => denied
		DROP PROCEDURE missing => 1305
		DROP PROCEDURE IF EXISTS missing`)
	runOrRefuse(t, b.dial(t, "mine"),
		`CREATE FUNCTION bait() RETURNS INT DETERMINISTIC SQL SECURITY INVOKER RETURN 1 => INVOKER`)

	// The server evaluates the interval while it parses the routine, if the session has used the
	// function before.
	parser := b.login(t, "coder", "mine")
	runOrRefuse(t, parser, `CREATE TEMPORARY TABLE keeps_connection (a INT)
		CREATE FUNCTION days() RETURNS INT RETURN 1
		SELECT days()
		CREATE PROCEDURE parsed() CREATE TABLE x (a INT) WITH SYSTEM VERSIONING `+
		`PARTITION BY SYSTEM_TIME INTERVAL days() DAY (PARTITION p0 HISTORY, PARTITION pn CURRENT) => literals
		`+useHome+`
		BEGIN NOT ATOMIC EXECUTE IMMEDIATE CONCAT('set character_', 'set_client = gbk'); END
		USE mine
		DROP FUNCTION days => 1370`)

	const definer = "SELECT DISTINCT definer LIKE 'plr_u_coder%', routine_comment FROM information_schema.routines " +
		"WHERE routine_name = 'replaced' AND routine_schema = "
	for _, setting := range []string{
		"autocommit = 1", "autocommit = 0", "ddl_strategy = 'direct'", "sql_mode = 'ANSI'", "NAMES latin1",
	} {
		for _, database := range []string{"mine", "wide"} {
			c := b.login(t, "coder", "near")
			name := database + ".replaced"
			runOrRefuse(t, c, `SET `+setting+`
				/*!50003 CREATE*/ /*!50020 DEFINER=coder*/ /*!50003 PROCEDURE `+name+`() DO 1 */
				CREATE OR REPLACE PROCEDURE `+name+`() BEGIN DO 1; DO 2; END`)
			expect(t, c, "@exec ALTER PROCEDURE "+name+" COMMENT 'new'", "")
			expect(t, c, definer+"'"+database+"'", "1|new")
			runOrRefuse(t, c, "CALL "+name+"()\nDROP PROCEDURE "+name)
			expect(t, c, definer+"'"+database+"'", "")
		}
	}

	b.newUser(t, "author", "CREATE ROUTINE ON mine.*")
	runOrRefuse(t, b.login(t, "author", "mine"), `CREATE PROCEDURE authored() DO 1
		CREATE OR REPLACE PROCEDURE run() DO 1 => 1370
		DROP PROCEDURE run => 1370`)
}

// memoryOfTenants checks that a statement far below the size of a large one is charged for parsing.
func (b *fixture) memoryOfTenants(t *testing.T) {
	b.newUser(t, "parser", "ALL ON mine.*")
	c := b.login(t, "parser", "mine")
	other := b.gw.memory.Account()
	defer other.Close()
	if err := other.TryReserve(int(b.gw.memory.Stats().Limit - b.gw.memory.Stats().Used)); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := c.Exec(t.Context(), "DO 1"+strings.Repeat(", 1", 2000))
		done <- err
	}()
	for b.gw.memory.Stats().Waiting == 0 {
		select {
		case err := <-done:
			t.Fatalf("the statement has ended without waiting for memory: %v", err)
		case <-time.After(time.Millisecond):
		}
	}
	other.Close()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// viewLeavesOtherSchemasAlone has a function change the session in which the gateway describes a
// view. The gateway must still find all columns of another database.
func (b *fixture) viewLeavesOtherSchemasAlone(t *testing.T) {
	mine, other := b.dial(t, "mine"), b.dial(t, "vast")
	if !mine.IsMariaDB() {
		t.Skip("only MariaDB calls a function to describe a view")
	}
	expectAll(t, mine, "SET div_precision_increment = 7", // this tells the client's connections apart
		"CREATE FUNCTION blinds() RETURNS INT DETERMINISTIC BEGIN IF @@div_precision_increment <> 7 THEN "+
			"SET SESSION sql_select_limit = 30; END IF; RETURN 1; END",
		"CREATE VIEW blinding AS SELECT ROUND(1.5, blinds()) AS x", "SELECT * FROM t")
	columns := ""
	for i := range 40 {
		columns += fmt.Sprintf("c%d INT, ", i)
	}
	expectAll(t, other, "CREATE TABLE later ("+columns+"id INT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO later VALUES ("+strings.Repeat("7, ", 40)+"4)", "SELECT c39 FROM later WHERE id = 4 => 7",
		"DROP TABLE later")
	expectAll(t, mine, "DROP VIEW blinding", "DROP FUNCTION blinds")
}
