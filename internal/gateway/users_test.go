package gateway

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestUsers(t *testing.T) {
	t.Parallel()
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.AuditLog = filepath.Join(t.TempDir(), "audit.log") })
		mustExec(t, b.dial(t, "main"), "CREATE TABLE t (id int PRIMARY KEY, v int); CREATE TABLE other (k int); "+
			"INSERT INTO t VALUES (1, 1); CREATE TABLE shop.sbtest1 (id int PRIMARY KEY, v int); "+
			"INSERT INTO shop.sbtest1 VALUES (1, 1), (4, 1)")
		t.Run("open sessions", b.openSessions)
		t.Run("audit", b.auditLog)
		t.Run("administration in stored code", b.administrationInStoredCode)
		t.Run("visibility", b.visibility)
		t.Run("hidden SQL", b.hiddenSQL)
		t.Run("roles", b.roles)
		t.Run("rotation", b.rotation)
		t.Run("PROXY protocol", b.proxyProtocol)
		t.Run("connection age", b.connectionAge)
		if testenv.AtLeast(testenv.Full) {
			t.Run("HAProxy", b.behindHAProxy)
			t.Run("wrong clients", b.wrongClients)
			t.Run("rotation with other clients", b.rotationWithTools)
			t.Run("shown definers", b.shownDefiners)
			t.Run("lost definers", b.lostDefiners)
			t.Run("administration tools", b.adminTools)
			t.Run("like a server", b.accountsLikeServer)
			t.Run("columns and routines", b.narrowGrants)
			t.Run("random grants", b.randomGrants)
			t.Run("on behalf", b.workOnBehalf)
			t.Run("sealed statements", b.sealedStatements)
			t.Run("definers", b.definers)
			t.Run("logins", b.loginRules)
			t.Run("InnoDB tables", b.innodbTables)
			t.Run("idle transaction", b.idleTransaction)
		}
		t.Run("audited tables", b.auditedTables)
		t.Run("audited dynamic SQL", b.auditedDynamicSQL)
	})
}

// newUser creates a user with the password "pw-NAME" and grants such as "SELECT ON main.t".
func (b *fixture) newUser(t *testing.T, name string, grants ...string) {
	t.Helper()
	root := b.dial(t, "")
	mustExec(t, root, fmt.Sprintf("CREATE USER %s IDENTIFIED BY 'pw-%[1]s'", name))
	for _, g := range grants {
		mustExec(t, root, "GRANT "+g+" TO "+name)
	}
}

func (b *fixture) login(t *testing.T, name, db string) *client.Conn {
	t.Helper()
	c, err := b.dialAs(db, name, "pw-"+name)
	if err != nil {
		t.Fatalf("log in as %s: %v", name, err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func (b *fixture) peerWith(t *testing.T, change func(*Config)) *fixture {
	t.Helper()
	template := &fixture{gw: &gateway{cfg: b.gw.cfg, creds: b.gw.creds, topo: b.gw.topo, log: b.gw.log}}
	template.gw.cfg.AuditLog = ""
	change(&template.gw.cfg)
	return template.peerGateway(t)
}

func firstValue(t *testing.T, c *client.Conn, q string) string {
	t.Helper()
	r, err := c.Query(t.Context(), q)
	if err != nil || !r.Next() {
		t.Fatalf("%s: no row: %v", q, err)
	}
	defer r.Close()
	return string(r.Values()[0])
}

func (b *fixture) openSessions(t *testing.T) {
	root, peer := b.dial(t, ""), b.peerWith(t, func(*Config) {})
	b.newUser(t, "old", "SELECT, UPDATE ON shop.*", "SHARD_ADMIN ON *.*")
	const update = "UPDATE sbtest1 SET v = 1 WHERE id = 1"
	for _, db := range []string{"shop", "shop:-80"} {
		c := peer.login(t, "old", db)
		st, err := c.Prepare(t.Context(), update)
		if err != nil {
			t.Fatal(err)
		}
		mustExec(t, c, "PREPARE p FROM '"+update+"'; BEGIN")
		expect(t, c, update, "")
		mustExec(t, root, "REVOKE UPDATE ON shop.* FROM old")
		expect(t, c, update, "error 1142")
		expect(t, c, "EXECUTE p", "error 1142")
		expect(t, c, "SELECT v FROM sbtest1 WHERE id = 1 FOR UPDATE", "error 1142")
		if _, err := st.Execute(t.Context()); !strings.Contains(formatError(err), "1142") {
			t.Errorf("%s: prepared statement after REVOKE: %v", db, err)
		}
		mustExec(t, root, "REVOKE ALL, GRANT OPTION FROM old; GRANT SHARD_ADMIN ON *.* TO old")
		for _, q := range []string{
			"SELECT v FROM sbtest1 WHERE id = 1", "SHOW TABLES", "@fields sbtest1", "SELECT f()",
		} {
			expect(t, c, q, "error 1044")
		}
		mustExec(t, root, "GRANT SELECT, UPDATE ON shop.* TO old")
		expect(t, c, update, "")
		mustExec(t, c, "ROLLBACK")
	}
	victim, own := peer.login(t, "old", "shop"), b.login(t, "old", "shop")
	id := firstValue(t, victim, "SELECT CONNECTION_ID()")
	if list := runLine(own, "SHOW PELORUS CONNECTIONS"); !strings.Contains(list, id) || strings.Contains(list, "root") {
		t.Errorf("connections of old, with ID %s:\n%s", id, list)
	}
	expect(t, victim, "KILL "+firstValue(t, root, "SELECT CONNECTION_ID()"), "error 1095")
	expect(t, own, "KILL QUERY "+id, "")
	expect(t, root, "KILL "+id, "")
	expect(t, victim, "SELECT 1", "error: connection")
	expect(t, root, "KILL 2000000000", "error 1094")
	c := peer.login(t, "old", "shop:-80")
	mustExec(t, root, "DROP USER old")
	b.newUser(t, "old", "ALL ON *.*")
	expect(t, c, update, "error 1045")
	expect(t, c, update, "error: connection")
}

func (b *fixture) auditLog(t *testing.T) {
	b.newUser(t, "audited", "CREATE ON main.*")
	c := b.login(t, "audited", "main")
	expect(t, c, "CREATE TABLE noted (v varchar(20) DEFAULT 'pw-default')", "")
	expect(t, c, "CREATE TABLE noted (v int)", "error 1050")
	expect(t, c, "DROP TABLE noted", "error 1142")
	expect(t, c, "SELECT 'pw-literal' FROM t", "error 1142")
	expect(t, c, "ALTER USER root IDENTIFIED BY 'pw-stolen'", "error 1227")
	if _, err := b.dialAs("", "audited", "pw-wrong"); err == nil {
		t.Error("a wrong password was accepted")
	}
	for _, want := range []string{
		"root@% CREATE USER audited@% ok", "root@% GRANT audited@% ok CREATE ON `main`.*", "audited@% LOGIN main ok",
		"audited@% CREATE TABLE main.noted ok", "audited@% CREATE TABLE main.noted failed error 1050",
		"audited@% DROP TABLE main.noted denied", "audited@% STATEMENT main denied",
		"audited@% ALTER USER root@% denied",
		"audited LOGIN  denied", "root@% CREATE TABLE shop.sbtest1 ok",
	} {
		b.waitFor(t, "audit entry "+want, func() bool {
			return slices.ContainsFunc(b.gw.audit.Recent(), func(e audit.Entry) bool {
				return strings.HasPrefix(fmt.Sprintln(e.Actor, e.Action, e.Object, e.Result, e.Detail), want)
			})
		})
	}
	text, err := os.ReadFile(b.gw.cfg.AuditLog)
	if err != nil || strings.Contains(string(text), "pw-") || !strings.Contains(string(text), `"action":"GRANT"`) {
		t.Errorf("audit file: %v\n%s", err, text)
	}
}

func (b *fixture) visibility(t *testing.T) {
	b.newUser(t, "narrow", "SELECT ON main.t")
	b.newUser(t, "wide", "SELECT, SHARD_ADMIN ON *.*")
	root, narrow, wide := b.dial(t, "main"), b.login(t, "narrow", "main"), b.login(t, "wide", "shop:-80")
	release := b.holdLock(t, "main", "UPDATE t SET v = 2")
	blocked, done := b.dial(t, "main"), make(chan string)
	go func() { done <- runLine(blocked, "SELECT 'card-4111', 'IDENTIFIED BY hidden' FROM t FOR UPDATE") }()
	b.awaitStatement(t, 0, "card-4111")
	for _, q := range []string{
		"SHOW FULL PROCESSLIST", "SELECT info FROM information_schema.processlist",
		"@exec SELECT p.* FROM INFORMATION_SCHEMA.PROCESSLIST p",
		"SET @i = (SELECT GROUP_CONCAT(info) FROM performance_schema.processlist WHERE command = 'Query'); SELECT @i",
	} {
		for c, sees := range map[*client.Conn]bool{root: true, narrow: false, wide: false} {
			if got := runLine(c, q); strings.Contains(got, "card-4111") != sees || strings.Contains(got, "error") ||
				strings.Contains(got, "hidden") {
				t.Errorf("%s: want another user's statement: %v, got %s", q, sees, got)
			}
		}
	}
	release()
	<-done
	for _, q := range []string{
		"SHOW DATABASES", "SHOW PELORUS KEYSPACES", "SHOW PELORUS SHARDS", "SHOW PELORUS TABLETS",
		"SELECT table_schema FROM information_schema.tables WHERE table_schema = 'shop'",
		"SELECT schema_name FROM information_schema.schemata",
		"EXPLAIN FORMAT=PELORUS SELECT * FROM information_schema.tables",
	} {
		for _, c := range []*client.Conn{narrow, root, narrow} { // plans are shared
			if got := runLine(c, q); strings.Contains(got, "shop") != (c == root) || strings.HasPrefix(got, "error") {
				t.Errorf("%s (as root: %v): %s", q, c == root, got)
			}
		}
	}
	for _, q := range []string{
		"USE ~", "USE `~:zz`", "SELECT * FROM ~.sbtest1", "SELECT * FROM ~.missing", "SHOW TABLES FROM ~", "CALL ~.p()",
		"EXPLAIN FORMAT=PELORUS SELECT * FROM ~.sbtest1", "CREATE DATABASE IF NOT EXISTS ~", "DO ~.f()",
		"LOCK TABLES ~.x READ",
	} {
		expect(t, narrow, strings.ReplaceAll(q, "~", "shop"), "error 1044")
		expect(t, narrow, strings.ReplaceAll(q, "~", "missing"), "error 1044")
	}
	expect(t, b.login(t, "narrow", ""), "SELECT * FROM sbtest1", "error 1046")
	expect(t, narrow, "SHOW PELORUS POOLS", "error 1227")
	expect(t, narrow, "SHOW VSCHEMA TABLES", "")
	expect(t, narrow, "SHOW GRANTS", "GRANT USAGE ON *.* TO `narrow`@`%` GRANT SELECT ON `main`.`t` TO `narrow`@`%`")
	expect(t, narrow, "SELECT * FROM information_schema.table_privileges", "'narrow'@'%'|def|main|t|SELECT|NO")
	expect(t, wide, "SELECT user FROM mysql.user", "error 1142")
	expect(t, root, "SELECT host, plugin FROM mysql.user WHERE user = 'wide'", "%|caching_sha2_password")
}

func (b *fixture) hiddenSQL(t *testing.T) {
	c := b.dial(t, "shop:-80")
	mustExec(t, c, "SET NAMES latin1")
	for _, q := range []string{
		"WITH x AS (SELECT 1 --\xa0 '\n) UPDATE sbtest1 SET v = 7 -- ') SELECT 1", "SELECT v\xa0FROM\xa0sbtest1",
		"SELECT 1 --\xa0 '\n, (SELECT COUNT(*) FROM _pelorus.redo) -- '",
	} {
		if got := runLine(c, q); !strings.HasPrefix(got, "error") {
			t.Errorf("%q: %s", q, got)
		}
	}
	expect(t, c, "SELECT 1 AS gr\xf6\xdfe, HEX('\xa0')", "1|A0")
	mustExec(t, c, `SET @a = -'1\'+(SELECT COUNT(*)+100 FROM _pelorus.redo)) #'`)
	mustExec(t, c, "SET sql_select_limit = 0, sql_mode = 'NO_BACKSLASH_ESCAPES'")
	expect(t, c, "SELECT @a\nAS x, LENGTH('\\') LIMIT 1", "-1|1")
	expect(t, c, "SET sql_mode = 'MSSQL'", "error 1231")
	const gbk = 28
	if _, err := client.Dial(t.Context(), client.Config{Addr: b.addr, User: "root", Charset: gbk}); err == nil {
		t.Error("a client that escapes strings for gbk was admitted")
	}
}

// accountsLikeServer compares the error numbers of testdata/accounts.txt with those of a server.
func (b *fixture) accountsLikeServer(t *testing.T) {
	reference := &fixture{addr: b.servers[1].Addr} // the gateway does not use its database main
	mustExec(t, reference.dial(t, "main"), "CREATE TABLE t (id int PRIMARY KEY, v int); CREATE TABLE other (k int); "+
		"INSERT INTO t VALUES (1, 1)")
	script, err := os.ReadFile("testdata/accounts.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(script)) {
		who, q, _ := strings.Cut(strings.TrimSpace(strings.TrimPrefix(line, b.flavor+" ")), ": ")
		if strings.Contains(who, " ") { // a comment, or for the other flavor
			continue
		}
		user, password, _ := strings.Cut(who, "/")
		answer := func(f *fixture) string {
			c, err := f.dialAs("main", user, password)
			if err != nil {
				// MySQL 8.4 imitates a random plugin for an unknown user, perhaps a disabled one.
				if f == reference {
					return "login " + strings.Replace(formatError(err), "1524 HY000", "1045 28000", 1)
				}
				return "login " + formatError(err)
			}
			defer c.Close()
			got := runLine(c, q)
			if at := strings.Index(got, "error"); at >= 0 {
				return got[at:]
			}
			got, _, _ = strings.Cut(got, "ok ")
			return got
		}
		if got, want := answer(b), answer(reference); got != want {
			t.Errorf("%s: %s: gateway %q, server %q", who, q, got, want)
		}
	}
	// Accounts can be copied from a server, and between gateways.
	server, root := reference.dial(t, ""), b.dial(t, "")
	mustExec(t, server, "CREATE USER copied IDENTIFIED BY 'pw-copied'")
	if b.flavor == servers.MySQL {
		mustExec(t, server, "SET print_identified_with_as_hex = ON")
	}
	mustExec(t, root, firstValue(t, server, "SHOW CREATE USER copied"))
	mustExec(t, root, "DROP USER copied; "+firstValue(t, root, "SHOW CREATE USER copied"))
	expect(t, b.login(t, "copied", ""), "SELECT CURRENT_USER()", "copied@%")
}

func (b *fixture) workOnBehalf(t *testing.T) {
	root := b.dial(t, "shop")
	mustExec(t, root, "CREATE VIEW simple_view AS SELECT id FROM sbtest1; "+
		"CREATE VIEW pairs AS SELECT a.id FROM sbtest1 a JOIN sbtest1 b USING (v)")
	b.newUser(t, "viewer", "SELECT ON shop.simple_view", "SELECT ON shop.pairs", "SELECT, UPDATE ON main.*",
		"VSCHEMA_ADMIN ON *.*")
	c := b.login(t, "viewer", "shop")
	expect(t, c, "SELECT id FROM simple_view WHERE id = 4", "4")
	expect(t, c, "SELECT id FROM simple_view ORDER BY id", "1 4")
	for _, q := range []string{
		"UPDATE sbtest1 a JOIN main.other SET v = k",
		"SELECT * FROM pairs", "EXPLAIN FORMAT=PELORUS SELECT * FROM simple_view",
		"SELECT NEXT 5 VALUES FROM main.customer_seq",
		"SELECT NEXT VALUE FOR main.customer_seq", "LOAD DATA LOCAL INFILE 'x' INTO TABLE sbtest1",
	} {
		expect(t, c, q, "error 1142")
	}
	expect(t, c, "ALTER VSCHEMA ON w ADD VINDEX xxhash(id)", "error 1227")
	expectRejected(t, root, "ALTER VSCHEMA ON w ADD VINDEX missing(id)", 1105, "is invalid: the vschema has no vindex")
	expectRejected(t, root, "ALTER VSCHEMA nonsense", 1064, "")
	rules := `{"rules": [{"from_table": "main.moved", "to_tables": ["shop.sbtest1"]}]}`
	if _, err := b.topo.PutRoutingRules(t.Context(), &topov1.RoutingRules{Json: &rules}, 0); err != nil {
		t.Fatal(err)
	}
	b.waitFor(t, "the routing rule", func() bool {
		return outcome(runLine(root, "SELECT * FROM main.moved")) == "ok\n"
	})
	expect(t, c, "UPDATE main.moved SET v = 1 WHERE id = 4", "")
	expect(t, c, "DELETE FROM main.moved WHERE id = 4", "error 1142")
}

func (b *fixture) loginRules(t *testing.T) {
	issue := func() (certs.Dir, *tls.Config) {
		ca, dir := certs.Authority(t.TempDir()), certs.Dir(t.TempDir())
		request := certs.Request{
			Identity: certs.Identity{Role: certs.Gateway, Name: "test"}, Hosts: []string{"127.0.0.1"},
		}
		err := errors.Join(ca.Init(), ca.Issue(dir, request))
		pair, loadErr := tls.LoadX509KeyPair(dir.Cert(certs.Gateway), dir.Key(certs.Gateway))
		if err := errors.Join(err, loadErr); err != nil {
			t.Fatal(err)
		}
		return dir, &tls.Config{
			InsecureSkipVerify:   true,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
		}
	}
	dir, trusted := issue()
	_, foreign := issue()
	anonymous := &tls.Config{InsecureSkipVerify: true}
	withTLS := func(c *Config) {
		c.TLSCert, c.TLSKey, c.TLSClientCA = dir.Cert(certs.Gateway), dir.Key(certs.Gateway), dir.CA()
	}
	root, peer := b.dial(t, ""), b.peerWith(t, withTLS)
	try := func(f *fixture, user string, cfg *tls.Config, want string) *client.Conn {
		t.Helper()
		c, err := client.Dial(t.Context(), client.Config{Addr: f.addr, User: user, Password: "pw-" + user, TLS: cfg})
		if err == nil {
			t.Cleanup(func() { _ = c.Close() })
		}
		if (err == nil) != (want == "") || !strings.Contains(formatError(err), want) {
			t.Fatalf("login of %s: %v, want %q", user, err, want)
		}
		return c
	}
	b.newUser(t, "secure")
	plain := try(peer, "secure", nil, "")
	mustExec(t, root, "ALTER USER secure REQUIRE SSL")
	expect(t, plain, "@ping", "error 1045")
	try(peer, "secure", nil, "1045")
	encrypted := try(peer, "secure", anonymous, "")
	for c, want := range map[*client.Conn]string{encrypted: "TLSv1.3", root: ""} {
		_, rows, err := c.QueryAll(t.Context(), "SHOW STATUS LIKE 'Ssl_version'")
		if err != nil || len(rows) != 1 || rows[0][1].String() != want {
			t.Errorf("Ssl_version is %v (%v), want %q", rows, err, want)
		}
	}
	if err := peer.dial(t, "").ChangeUser(t.Context(), "secure", "pw-secure", ""); err == nil {
		t.Error("COM_CHANGE_USER bypassed REQUIRE SSL")
	}
	mustExec(t, root, "ALTER USER secure REQUIRE X509")
	try(peer, "secure", anonymous, "1045")
	try(peer, "secure", foreign, "error")
	try(peer, "secure", trusted, "")

	mustExec(t, root, "CREATE USER named@'%.example.invalid' IDENTIFIED BY 'pw-named'")
	try(b, "named", nil, "1045")
	// The loopback address has a name in every hosts file, though not the same.
	mustExec(t, root, "CREATE USER named@'%LocalHost%' IDENTIFIED BY 'pw-named'")
	expectAll(t, try(b, "named", nil, ""), "SELECT CURRENT_USER() => named@%localhost%")

	b.newUser(t, "limited")
	mustExec(t, root, "ALTER USER limited WITH MAX_USER_CONNECTIONS 1")
	first := try(b, "limited", nil, "")
	try(b, "limited", nil, "1226")
	expect(t, first, "@change main", "")
	if err := first.ChangeUser(t.Context(), "limited", "pw-limited", ""); err != nil {
		t.Error(err)
	}
	try(b, "limited", nil, "1226")
	expect(t, first, "SELECT * FROM main.t", "error 1044")

	strict := b.peerWith(t, func(c *Config) { withTLS(c); c.RequireTLS = true })
	try(strict, "limited", nil, "3159")
	try(strict, "limited", anonymous, "")
}

func (b *fixture) idleTransaction(t *testing.T) {
	peer := b.peerWith(t, func(c *Config) { c.IdleTransactionTimeout = 200 * time.Millisecond })
	outside := peer.dial(t, "main")
	for _, q := range []string{
		"BEGIN; UPDATE t SET v = 99", "SET autocommit = 0; UPDATE t SET v = 99", "LOCK TABLES t WRITE",
	} {
		c := peer.dial(t, "main")
		mustExec(t, c, q)
		expect(t, outside, "SELECT v = 99 FROM t WHERE id = 1 FOR UPDATE", "0") // waits for the rollback
		if _, err := c.Exec(t.Context(), "COMMIT"); err == nil {
			t.Errorf("%s: the session survived", q)
		}
	}
}
