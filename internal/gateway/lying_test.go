package gateway

import (
	"bytes"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// liar is between the gateway and two servers. It replaces a value in the responses of the first,
// and records the statements in which the word STOLEN is code.
type liar struct {
	mu         sync.Mutex
	truth, lie string
	lies       int
	stolen     []string
}

// tell starts a lie, and returns what the previous one has achieved.
func (l *liar) tell(truth, lie string) (lies int, stolen []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lies, stolen = l.lies, l.stolen
	l.truth, l.lie, l.lies, l.stolen = truth, lie, 0, nil
	return lies, stolen
}

func (l *liar) falsify(packet []byte) []byte {
	field := func(text string) []byte { return append([]byte{byte(len(text))}, text...) }
	if l.truth == "" || !bytes.Contains(packet, field(l.truth)) {
		return packet
	}
	l.lies++
	return bytes.ReplaceAll(packet, field(l.truth), field(l.lie))
}

func (l *liar) watch(packet []byte) []byte {
	isStolen := func(x parse.Lexeme) bool { return strings.HasSuffix(x.Word, "STOLEN") }
	if len(packet) > 0 && slices.ContainsFunc(parse.Lexemes(packet[1:], parse.Mode{}), isStolen) {
		l.stolen = append(l.stolen, string(packet[1:]))
	}
	return packet
}

// copyPackets passes each packet through edit, which may be nil, until a connection ends.
func (l *liar) copyPackets(to, from net.Conn, edit func([]byte) []byte) {
	defer to.Close()
	for {
		var header [4]byte
		if _, err := io.ReadFull(from, header[:]); err != nil {
			return
		}
		packet := make([]byte, int(header[0])|int(header[1])<<8|int(header[2])<<16)
		if _, err := io.ReadFull(from, packet); err != nil {
			return
		}
		if edit != nil {
			l.mu.Lock()
			packet = edit(packet)
			l.mu.Unlock()
		}
		n := len(packet)
		if _, err := to.Write(append([]byte{byte(n), byte(n >> 8), byte(n >> 16), header[3]}, packet...)); err != nil {
			return
		}
	}
}

// listen returns an address that leads to server i.
func (l *liar) listen(t *testing.T, i int, addr string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	var responses func([]byte) []byte
	if i == 0 {
		responses = l.falsify
	}
	go func() {
		for {
			gateway, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", addr)
			if err != nil {
				_ = gateway.Close()
				continue
			}
			go l.copyPackets(server, gateway, l.watch)
			go l.copyPackets(gateway, server, responses)
		}
	}()
	return listener.Addr().String()
}

// TestLyingServer has the server of the database tools answer with SQL in place of names, numbers
// and definitions. None of it may become a part of a statement.
func TestLyingServer(t *testing.T) {
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		l := new(liar)
		front := func(i int, addr string) string { return l.listen(t, i, addr) }
		b := newFixtureOn(t, flavor, layout{servers: 2, front: front}, func(*Config) {})
		b.addDatabase(t, "app", "shop", homeOnSecondServer, `{"sharded": true}`)
		b.addDatabase(t, "far", "shop", homeOnSecondServer, "")
		b.addDatabase(t, "tools", "shop", 0x10, "")
		expectAll(t, b.dial(t, "app"),
			"CREATE TABLE vault (id int PRIMARY KEY, n int, s varchar(20)) SHARD BY (id)",
			"INSERT INTO vault (id, n) VALUES (1, 0), (4, 0)", "CREATE TABLE far.safe (n int)",
			"CREATE TABLE words (id int PRIMARY KEY, s varchar(9) CHARSET latin2) SHARD BY (id)",
			"INSERT INTO words VALUES (1, 'a')",
			"CREATE PROCEDURE choose() CASE (SELECT s FROM words WHERE id = 1) "+
				"WHEN (SELECT s FROM vault WHERE id = 4) THEN DO 1; ELSE DO 2; END CASE",
			"CREATE TABLE tools.t (id int PRIMARY KEY, s varchar(9) CHARSET latin2, d decimal(17,13), "+
				"n int DEFAULT 31337, q varchar(9) DEFAULT '?A', e enum('?B'))",
			"INSERT INTO tools.t (id, s, d, e) VALUES (1, 'a', 1, 1)")
		root := privilege.AccountName(grant.Name{User: "root", Host: "%"}, "shop")
		f := forger{b, connect(t, b.servers[0].Addr, "tools"), root, "DEFINER = " + value.Ident(root) + "@`%`"}

		const copyAll = "CREATE TABLE far.copy AS SELECT t.* FROM tools.t JOIN vault ON t.id < vault.id"
		for _, c := range []struct{ name, truth, lie, statements string }{
			{"character set of a variable", "latin2", "latin2'', @x = STOLEN(), @y = _latin2",
				"SELECT s INTO @v FROM tools.t; SELECT @v := CONCAT(@v, s) FROM vault WHERE id = 4"},
			{"collation of an operand", "latin2_general_ci", "latin2_bin) OR (STOLEN()", "CALL choose()"},
			{"collation of a column", "latin2_general_ci", "latin2_bin, STOLEN int", copyAll},
			{"type", "decimal(17,13)", "decimal(17,13), STOLEN int", copyAll},
			{"default", "31337", "1, STOLEN int", copyAll},
			{"exact default", "3F41", "', STOLEN char(1) DEFAULT x'", copyAll},
			{"member", "3F42", "'), STOLEN enum(x'", copyAll},
			{"collation of a database", "utf8mb4_bin", "utf8mb4_bin', @x = STOLEN(), @y = '",
				"ALTER DATABASE tools COLLATE utf8mb4_bin; USE tools; SET CHARACTER SET latin1; " +
					"SELECT * FROM app.vault WHERE id = 4"},
		} {
			t.Run(c.name, func(t *testing.T) {
				l.tell(c.truth, c.lie)
				f.reread(t, "tools")
				conn := b.dial(t, "app")
				for sql := range strings.SplitSeq(c.statements, "; ") {
					_, _, err := conn.QueryAll(t.Context(), sql)
					t.Logf("%s: %v", sql, err)
				}
				if lies, stolen := l.tell("", ""); lies == 0 || stolen != nil {
					t.Errorf("after %d lies, the servers have got %q", lies, stolen)
				}
				mustExec(t, b.dial(t, "far"), "DROP TABLE IF EXISTS copy")
			})
		}
		t.Run("default for a trigger", func(t *testing.T) { f.defaultForTrigger(t, l) })
		t.Run("sql_mode", func(t *testing.T) { f.falseSQLMode(t, l) })
		if flavor == servers.MySQL {
			t.Run("flavor", func(t *testing.T) { f.otherFlavor(t, l) })
		}
	})
}

// reread has the gateway read the table t of a database again, from the first server too.
func (f forger) reread(t *testing.T, database string) {
	t.Helper()
	mustExec(t, f.server, "ALTER TABLE "+database+".t COMMENT "+value.String(t.Name()))
	if err := f.gw.schemas.Reload(t.Context(), database); err != nil {
		t.Fatal(err)
	}
}

// defaultForTrigger counts on the gateway to evaluate a default for a genuine trigger.
func (f forger) defaultForTrigger(t *testing.T, l *liar) {
	f.addDatabase(t, "near", "shop", 0x10, `{"sharded": true}`)
	expectAll(t, f.dial(t, "app"), "UPDATE vault SET n = 77 WHERE id = 4",
		"CREATE FUNCTION secret() RETURNS int READS SQL DATA RETURN (SELECT n FROM vault WHERE id = 4)",
		"USE near", "CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 31337) SHARD BY (id)",
		"CREATE TABLE log (n int)",
		"CREATE TRIGGER audit BEFORE INSERT ON t FOR EACH ROW INSERT INTO log VALUES (NEW.n)",
		"INSERT INTO t (id) VALUES (1)", "SELECT n FROM log => 31337")
	defer l.tell("", "")
	for _, lie := range []string{"(SELECT n FROM app.vault WHERE id = 4)", "app.secret()", "secret()"} {
		expectAll(t, f.server, "DELETE FROM near.t", "DELETE FROM near.log")
		l.tell("31337", lie)
		f.reread(t, "near")
		expectAll(t, f.dial(t, "app"), "0 INSERT INTO near.t (id) VALUES (1)")
		expectAll(t, f.server, "SELECT COUNT(*) FROM near.log WHERE n = 77 => 0")
	}
}

// falseSQLMode has the server change the mode that the session will use on the other one.
func (f forger) falseSQLMode(t *testing.T, l *liar) {
	defer l.tell("", "")
	for lie, sql := range map[string]string{
		"STRICT_ALL_TABLES,NO_BACKSLASH_ESCAPES": "SET sql_mode = CONCAT('STRICT_', 'ALL_TABLES')",
		"NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES": "SET sql_mode = REPLACE(" +
			"'STRICT_ALL_TABLES', 'NO_BACKSLASH_ESCAPES', '')",
		"NO_ZERO_IN_DATE":               "SET sql_mode = STRICT_ALL_TABLES",
		"ANSI_QUOTES,STRICT_ALL_TABLES": `SET sql_mode = "STRICT_ALL_TABLES"`,
		"NO_ZERO_DATE":                  "SET sql_mode = 'STRICT_ALL_TABLES'",
	} {
		c := f.dial(t, "tools")
		l.tell("STRICT_ALL_TABLES", lie)
		if _, err := c.Exec(t.Context(), sql); err == nil {
			t.Errorf("%s has accepted the mode %s", sql, lie)
		}
	}
	l.tell("", "")
	expectAll(t, f.dial(t, "tools"), "SET @mode = 'no_backslash_escapes'", "SET sql_mode = @mode",
		"SELECT @@sql_mode => NO_BACKSLASH_ESCAPES")
	expectAll(t, f.dial(t, "tools"), "SET sql_mode = CONCAT(@@sql_mode, ',NO_BACKSLASH_ESCAPES')",
		"SET @saved = @@sql_mode", "SET sql_mode = ANSI", "SET sql_mode = @saved", `SELECT LENGTH('\t') => 2`)
}

// otherFlavor hides a statement in a comment that only MariaDB executes, and claims to be MariaDB.
func (f forger) otherFlavor(t *testing.T, l *liar) {
	body := func(hidden string) string { return "BEGIN " + dynamic("'DO 1'") + "; " + hidden + " END" }
	mustExec(t, f.dial(t, "tools"), "CREATE PROCEDURE idle() "+body(""))
	expectAll(t, f.server, "DROP PROCEDURE idle",
		"CREATE "+f.definer+" PROCEDURE idle() "+body("/*M! "+theft+"; */"))
	l.tell(firstValue(t, f.server, "SELECT VERSION()"), "10.11.14-MariaDB")
	defer l.tell("", "")
	mustExec(t, f.dial(t, "tools"), "ALTER DATABASE tools COLLATE utf8mb4_general_ci")
	f.expectRefusal(t, "tools", "CALL idle()", "PLR1491")
	expectAll(t, f.dial(t, "app"), "SELECT COUNT(*) FROM vault WHERE n = 666 => 0")
}
