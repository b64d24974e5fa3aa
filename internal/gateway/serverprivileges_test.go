package gateway

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// confined is a user, with a session at the gateway and a direct login to the first server. The
// latter stands for any way of getting a statement past the gateway's parser.
type confined struct{ gateway, server *client.Conn }

func (b *fixture) confinedUser(t *testing.T, name, scope string, grants ...string) confined {
	t.Helper()
	root := connect(t, b.addr, "")
	mustExec(t, root, "CREATE USER "+name)
	for _, g := range grants {
		mustExec(t, root, "GRANT "+g+" TO "+name)
	}
	dial := func(cfg client.Config) *client.Conn {
		c, err := client.Dial(t.Context(), cfg)
		// The gateway may have waited for the account on the other server.
		for attempt := 0; errno.IsLoginDenied(err) && attempt < 600; attempt++ {
			_ = retry.Sleep(t.Context(), 50*time.Millisecond) // Dial reports the end of the context
			c, err = client.Dial(t.Context(), cfg)
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		mustExec(t, c, "SELECT 1 + 1") // through the gateway, it waits for the server's account
		return c
	}
	u := confined{gateway: dial(client.Config{Addr: b.addr, User: name, Database: scope})}
	user := b.gw.accounts.Find(grant.Name{User: name, Host: "%"})
	a := privilege.ForUser(user.Name, user.Grants, user.GrantsID, "shop", *b.gw.targets.Current().Links)
	u.server = dial(client.Config{
		Addr: b.servers[0].Addr, User: a.Name, Password: b.gw.creds.App.Derive(a.Name, a.Version()).Secret(),
		Database: "shop",
	})
	return u
}

// expectAll runs statements. One that starts with a number must fail with that error, or with any
// for 0. One that ends in "=> VALUE" must return that value first.
func expectAll(t *testing.T, c *client.Conn, statements ...string) {
	t.Helper()
	for _, s := range statements {
		s, value, hasValue := strings.Cut(s, " => ")
		first, rest, _ := strings.Cut(s, " ")
		errno, notNumber := strconv.Atoi(first)
		if notNumber == nil {
			s = rest
		}
		_, got, err := c.QueryAll(t.Context(), s)
		my, refused := errors.AsType[*wire.MySQLError](err)
		switch {
		case notNumber == nil && (!refused || errno != 0 && int(my.Errno) != errno):
			t.Errorf("%s: got %v, want error %d", s, err, errno)
		case notNumber != nil && (err != nil || hasValue && (len(got) == 0 || got[0][0].String() != value)):
			t.Errorf("%s: got %v, %v, want %q", s, got, err, value)
		}
	}
}

func (b *fixture) testServerPrivileges(t *testing.T) {
	root := connect(t, b.addr, "main")
	expectAll(t, root, "CREATE TABLE pay (v TEXT)", "INSERT INTO pay VALUES ('secret')", "USE `shop:-80`",
		"CREATE TABLE w (id INT PRIMARY KEY, v INT)", "INSERT INTO w VALUES (1, 0)",
		"CREATE FUNCTION writes() RETURNS INT MODIFIES SQL DATA BEGIN UPDATE w SET v = 2; RETURN 1; END",
		"/*!50001 CREATE ALGORITHM=UNDEFINED */ /*!50013 DEFINER=`root`@`localhost` SQL SECURITY DEFINER */ "+
			"/*!50001 VIEW lends AS SELECT writes() AS x */")
	reader := b.confinedUser(t, "peeker", "shop:-80", "SELECT ON shop.*", "SHARD_ADMIN ON *.*")
	writer := b.confinedUser(t, "poker", "shop:-80", "ALL ON shop.*", "SHARD_ADMIN ON *.*")
	admin := b.confinedUser(t, "boss", "shop:-80", "ALL ON *.*")
	expectAll(t, writer.server, "1227 CREATE DEFINER = other@localhost VIEW borrowed AS SELECT 1")
	t.Run("tablespace query of mysqldump", func(t *testing.T) {
		const files = "SELECT DISTINCT TABLESPACE_NAME, FILE_NAME, LOGFILE_GROUP_NAME, EXTENT_SIZE, INITIAL_SIZE, " +
			"ENGINE FROM INFORMATION_SCHEMA.FILES WHERE FILE_TYPE = 'DATAFILE' AND TABLESPACE_NAME IN (SELECT " +
			"DISTINCT TABLESPACE_NAME FROM INFORMATION_SCHEMA.PARTITIONS WHERE TABLE_SCHEMA IN ('shop')) " +
			"ORDER BY TABLESPACE_NAME, LOGFILE_GROUP_NAME"
		expectAll(t, connect(t, b.addr, ""), files, "USE shop", files)
	})
	t.Run("named locks", func(t *testing.T) {
		expectAll(t, reader.gateway, "0 SELECT v, IS_FREE_LOCK('x') FROM pay", "SELECT GET_LOCK('x', 0) => 1")
		expectAll(t, writer.gateway, "0 UPDATE pay SET v = 'changed' WHERE IS_FREE_LOCK('y')",
			"SELECT IS_FREE_LOCK('x') => 0")
		expectAll(t, root, "0 SELECT v, IS_FREE_LOCK('x') FROM pay")
		expectAll(t, reader.gateway, "SELECT RELEASE_LOCK('x') => 1")
	})
	t.Run("flush", func(t *testing.T) {
		expectAll(t, writer.gateway, "FLUSH TABLES w", "1227 FLUSH TABLES w WITH READ LOCK",
			"1227 FLUSH LOCAL TABLES WITH READ LOCK", "1227 FLUSH TABLES w FOR EXPORT")
	})
	t.Run("read-only", func(t *testing.T) {
		const write = "0 SELECT * FROM lends"
		expectAll(t, reader.server, "1142 UPDATE w SET v = 7", "1142 SELECT * FROM main.pay", "1370 SELECT writes()")
		expectAll(t, reader.gateway, "0 SELECT writes()", "0 DO writes()", "0 SET @a = writes()", write,
			"0 SELECT * FROM w FOR UPDATE", "0 SET STATEMENT tx_read_only = 0 FOR SELECT * FROM lends",
			"START TRANSACTION READ WRITE", write, "COMMIT", "SET TRANSACTION READ WRITE", write,
			"SET SESSION TRANSACTION READ ONLY", "SET autocommit = 0", "SELECT v FROM w",
			"SET SESSION TRANSACTION READ WRITE", write, "COMMIT", write, "SET autocommit = 1", write,
			"SELECT v FROM w => 0")
		variable := map[bool]string{false: "transaction_read_only", true: "tx_read_only"}[reader.server.IsMariaDB()]
		for _, set := range []string{
			"SET SESSION TRANSACTION READ WRITE", "SET " + variable + " = 0", "SET @@" + variable + " = 0",
			"SET SESSION " + variable + " = DEFAULT, sql_mode = 'ANSI'",
		} {
			expectAll(t, reader.gateway, "SET SESSION TRANSACTION READ ONLY", set, write, "SELECT v FROM w => 0")
		}
	})
	t.Run("sidecar and other users", func(t *testing.T) {
		for _, u := range []confined{writer, admin} {
			b.attackServer(t, u, reader.server.ConnectionID())
		}
	})
	// A failover relies on the semi-sync setting that the primary last reported, so no client may
	// change it. MySQL checks the same privilege for every global variable.
	t.Run("durability", func(t *testing.T) {
		weaken := "SET GLOBAL sync_binlog = 0"
		if admin.server.IsMariaDB() {
			weaken = "SET GLOBAL rpl_semi_sync_master_enabled = OFF"
		}
		expectAll(t, root, "1227 "+weaken, "CREATE PROCEDURE weaken() "+weaken, "1227 CALL weaken()")
		expectAll(t, admin.server, "1227 "+weaken, "1227 CALL weaken()",
			"1142 UNINSTALL PLUGIN rpl_semi_sync_source")
	})
	t.Run("state", func(t *testing.T) {
		expectAll(t, writer.gateway, "CREATE PROCEDURE dyn(q TEXT) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END",
			"1142 CALL dyn(CONCAT('DELETE FROM _pel', 'orus.redo'))",
			"CREATE FUNCTION soil() RETURNS INT DETERMINISTIC BEGIN SET SESSION div_precision_increment = 9; "+
				"RETURN 1; END",
			"CREATE VIEW soiled AS SELECT soil()", "SELECT * FROM soiled")
		expectAll(t, admin.gateway, "SELECT id / 3 FROM w => 0.3333")
	})
	t.Run("open transaction", func(t *testing.T) {
		expectAll(t, root, "CREATE PROCEDURE wipe() SQL SECURITY INVOKER DELETE FROM w")
		expectAll(t, writer.gateway, "BEGIN", "UPDATE w SET v = 5")
		expectAll(t, root, "REVOKE DELETE ON shop.* FROM poker")
		expectAll(t, writer.gateway, "1142 CALL wipe()", "SELECT v FROM w => 5")
		expectAll(t, root, "GRANT DELETE ON shop.* TO poker")
		expectAll(t, writer.gateway, "CALL wipe()")
		expectAll(t, root, "REVOKE ALL ON shop.* FROM poker")
		expectAll(t, writer.gateway, "1213 SELECT 1 + 1", "COMMIT", "SELECT 1 + 1 => 2")
		expectAll(t, root, "SELECT v FROM w => 0")
	})
	t.Run("work on behalf", b.testWorkOnBehalf)
	t.Run("connection changes user", b.testConnectionChangesUser)
}

func (b *fixture) attackServer(t *testing.T, u confined, victim uint32) {
	key := b.gw.targets.Current().Databases["shop"].Shards[0].Primary.Pool.RecordKey()
	stolen := redo.Steps{Procedure: redo.CommitProcedure, Key: key, ConnID: victim}
	guessed := redo.Steps{Procedure: redo.CommitProcedure, Key: redo.Key("x"), ConnID: u.server.ConnectionID()}
	valid := redo.Steps{Procedure: redo.CommitProcedure, Key: key, ConnID: u.server.ConnectionID()}
	expectAll(t, u.server, "1142 SELECT * FROM _pelorus.redo", "1142 SELECT * FROM _pelorus.meta",
		"1142 "+redo.InsertDecision("x", redo.Commit, nil), "1142 SELECT * FROM mysql.db",
		fmt.Sprint("1095 KILL ", victim), fmt.Sprintf("1370 CALL %s(%d, 1)", flavor.KillProcedure, victim),
		fmt.Sprintf("SELECT COUNT(*) FROM information_schema.processlist WHERE id = %d => 0", victim),
		"1227 CALL "+redo.CommitProcedure+"('commit', 'x', '', NULL)", "1227 SET pseudo_thread_id = 1",
		"1227 "+stolen.Commit("x", nil), "1227 "+guessed.Commit("x", nil),
		"1227 "+guessed.Hold("x", "1.a"), "1032 "+valid.Hold("x", "1.a"),
		"1032 "+valid.Lock("x"), "1032 "+valid.Delete("x"),
		"0 ALTER USER USER() IDENTIFIED BY 'mine'", "0 ALTER USER pelorus_app IDENTIFIED BY 'mine'")
	if u.server.IsMariaDB() {
		expectAll(t, u.server,
			fmt.Sprintf("CREATE TEMPORARY TABLE m SELECT '%s' AS name, x'%x' AS value", redo.KeysRow, guessed.Key))
		_, _ = u.server.Exec(t.Context(), "RENAME TABLE m TO _pelorus.meta") // a later version may refuse it
		expectAll(t, u.server, "1227 "+guessed.Commit("x", nil))
	}
}

// testWorkOnBehalf uses a sequence, a lookup table, atomic commit and temporary tables with
// privileges on one table, which is granted before it exists.
func (b *fixture) testWorkOnBehalf(t *testing.T) {
	for keyspace, extra := range map[string]*strings.Replacer{
		"main": strings.NewReplacer(`"tables": {`, `"tables": {"badge_seq": {"type": "sequence"}, "badge_idx": {},`),
		"shop": strings.NewReplacer(`"vindexes": {`, `"vindexes": {"code": {"type": "lookup_unique", "owner": "badge",
			"params": {"table": "main.badge_idx", "from": "code", "to": "keyspace_id"}},`, `"tables": {`,
			`"tables": {"badge": {"auto_increment": {"column": "id", "sequence": "main.badge_seq"},
			"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "code", "name": "code"}]},`),
	} {
		rec, rev, err := b.topo.VSchema(t.Context(), keyspace)
		if err != nil {
			t.Fatal(err)
		}
		changed := b.gw.targets.Changed()
		rec.Json = new(extra.Replace(rec.GetJson()))
		if _, err := b.topo.PutVSchema(t.Context(), keyspace, rec, rev); err != nil {
			t.Fatal(err)
		}
		<-changed
	}
	clerk := b.confinedUser(t, "badger", "shop", "SELECT, INSERT, DELETE, CREATE ON shop.badge")
	expectAll(t, connect(t, b.addr, "main"),
		"CREATE TABLE badge_seq (id INT PRIMARY KEY, next_id BIGINT, cache BIGINT)",
		"INSERT INTO badge_seq VALUES (0, 1, 10)",
		"CREATE TABLE badge_idx (code INT PRIMARY KEY, keyspace_id VARBINARY(16))",
		"USE shop", "CREATE TABLE badge (id BIGINT PRIMARY KEY, code INT)")
	// The IDs 1 to 3 are on -80, and 4 is on 80-. One statement for all would need three servers;
	// see populateTopo.
	expectAll(t, clerk.gateway, "INSERT INTO badge (code) VALUES (2), (3), (4)", "INSERT INTO badge (code) VALUES (5)",
		"DELETE FROM badge WHERE code = 3",
		"0 SELECT * FROM main.badge_idx", "0 SELECT * FROM main.badge_seq")
	expectAll(t, clerk.server, "1142 SELECT * FROM w")
	guest := b.confinedUser(t, "visitor", "shop", "SELECT ON shop.badge")
	const gathered = "SELECT SUM(a.code + 0) OVER () FROM badge a JOIN badge b ON a.code - 0 = b.id + 0 => 4"
	expectAll(t, guest.gateway, "SELECT id FROM badge WHERE code = 5 => 4", gathered, "BEGIN", gathered, "COMMIT")

	author := b.confinedUser(t, "author", "shop", "DELETE, TRIGGER ON shop.badge", "SHARD_ADMIN ON *.*")
	denied := func(u confined, sql, hint string) {
		if _, err := u.gateway.Exec(t.Context(), sql); !strings.Contains(fmt.Sprint(err), hint) {
			t.Errorf("%s: got %v, want the hint %q", sql, err, hint)
		}
	}
	denied(author, "DELETE FROM badge", "grant it to `author`")
	expectAll(t, author.gateway, "CREATE TRIGGER idle BEFORE INSERT ON badge FOR EACH ROW BEGIN END")
	expectAll(t, connect(t, b.addr, ""), "REVOKE TRIGGER ON shop.badge FROM author")
	expectAll(t, author.gateway, "USE `shop:-80`", "SELECT 1 + 1", "USE `shop:80-`", "SELECT 1 + 1") // await the agents
	denied(clerk, "INSERT INTO badge (code) VALUES (7)", "is the definer")
}

// testConnectionChangesUser lets users take turns on a pool of one connection.
func (b *fixture) testConnectionChangesUser(t *testing.T) {
	p := pool.New(pool.Config{
		Dial: client.Config{Addr: b.servers[0].Addr, Database: "shop"}, Login: b.gw.creds.App, Max: 1,
		Wait: time.Minute,
	})
	defer p.Close()
	const turns = 12
	for i := range turns {
		user := b.gw.accounts.Find(grant.Name{User: []string{"boss", "peeker", "poker"}[i%3], Host: "%"})
		a := privilege.ForUser(user.Name, user.Grants, user.GrantsID, "shop", *b.gw.targets.Current().Links)
		c, err := p.GetAs(t.Context(), &pool.Identity{
			Account: a.Name, Version: a.Version(), NoDatabase: len(a.Grants) == 0,
		}, 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		expectAll(t, c.Conn, "SELECT CURRENT_USER() => "+a.Name+"@%", "SELECT @x IS NULL => 1",
			"SET @x = 1, sql_select_limit = 0")
		if len(a.Grants) == 0 {
			expectAll(t, c.Conn, "1142 SELECT * FROM shop.w")
		}
		c.Release()
	}
	if dials := p.Stats().Dials; dials == turns {
		t.Errorf("each of %d turns opened a connection", dials)
	}
}
