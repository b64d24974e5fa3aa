package gateway

import (
	"encoding/hex"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestProtocol sends the same packets directly to a server and through the gateway, and compares
// the responses byte by byte.
func TestProtocol(t *testing.T) {
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		for _, deprecate := range []bool{false, true} {
			name := map[bool]string{false: "eof", true: "deprecated eof"}[deprecate]
			t.Run("cursors "+name, func(t *testing.T) { b.cursors(t, deprecate) })
			t.Run("sharded cursors "+name, func(t *testing.T) { b.shardedCursors(t, deprecate) })
			t.Run("commands "+name, func(t *testing.T) { b.commands(t, deprecate) })
			t.Run("statements "+name, func(t *testing.T) { b.statements(t, deprecate) })
		}
		t.Run("cursors and pool", b.cursorsAndPool)
	})
}

// protocolPair holds a direct connection to a server and a connection to the gateway in front of an
// equivalent server.
type protocolPair struct {
	t               *testing.T
	direct, proxied *client.Conn
}

func (b *fixture) pair(t *testing.T, cfg client.Config) *protocolPair {
	t.Helper()
	p := &protocolPair{t: t}
	cfg.User, cfg.Database = "root", "main"
	for _, side := range []struct {
		addr string
		c    **client.Conn
	}{{b.servers[1].Addr, &p.direct}, {b.addr, &p.proxied}} {
		cfg.Addr = side.addr
		c, err := client.Dial(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		*side.c = c
	}
	return p
}

// exec runs a statement on both connections.
func (p *protocolPair) exec(q string) {
	p.t.Helper()
	mustExec(p.t, p.direct, q)
	mustExec(p.t, p.proxied, q)
}

// statement is a statement prepared on both connections.
type statement struct{ direct, proxied *client.Stmt }

func (p *protocolPair) prepare(q string) statement {
	p.t.Helper()
	var st statement
	var err error
	if st.direct, err = p.direct.Prepare(p.t.Context(), q); err != nil {
		p.t.Fatal(err)
	}
	if st.proxied, err = p.proxied.Prepare(p.t.Context(), q); err != nil {
		p.t.Fatal(err)
	}
	return st
}

// expectSame sends a command on both connections, using each connection's statement ID, and
// compares the responses.
func (p *protocolPair) expectSame(what string, kind wire.ResponseKind, st statement, command func(id uint32) []byte) {
	p.t.Helper()
	want := packets(p.t, p.direct, kind, command(st.direct.ID))
	got := packets(p.t, p.proxied, kind, command(st.proxied.ID))
	if got != want {
		p.t.Errorf("%s\nserver response:\n%sgateway response:\n%s", what, want, got)
	}
}

// packets sends a command and returns the response packets in hexadecimal. Errors are reduced to
// the error number and SQLSTATE, which drivers depend on.
func packets(t *testing.T, c *client.Conn, kind wire.ResponseKind, command []byte) string {
	t.Helper()
	w := c.Wire()
	w.SetSeq(0)
	err := w.WritePacket(command)
	if err == nil {
		err = w.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	var scan wire.Scanner
	scan.Reset(kind, c.Caps())
	var out strings.Builder
	for done := false; !done; {
		seq := w.Seq()
		p, err := w.ReadPacket()
		if err != nil {
			return out.String() + err.Error()
		}
		if wire.IsErr(p) {
			my, err := wire.ParseErr(p)
			if err != nil {
				t.Fatal(err)
			}
			fmt.Fprintf(&out, "error %d %s\n", my.Errno, my.State)
			break
		}
		if kind == wire.ResponseOK { // MySQL reports an earlier statement's warning count here
			if len(p) == 5 {
				p[1], p[2] = 0, 0
			} else if len(p) >= 7 {
				p[5], p[6] = 0, 0
			}
		}
		fmt.Fprintln(&out, hex.EncodeToString(p))
		if _, done, err = scan.Feed(append(wire.AppendHeader(nil, len(p), seq), p...)); err != nil {
			t.Fatal(err)
		}
	}
	w.Release()
	return out.String()
}

// cursors opens cursors, fetches from them and closes them in every possible way, inside and
// outside transactions.
func (b *fixture) cursors(t *testing.T, deprecate bool) {
	p := b.pair(t, client.Config{DeprecateEOF: deprecate, SessionTrack: deprecate})
	p.exec("DROP TABLE IF EXISTS cu")
	p.exec("CREATE TABLE cu (id INT PRIMARY KEY, v VARCHAR(20))")
	p.exec("INSERT INTO cu VALUES (1, 'a'), (2, NULL), (3, 'c'), (4, 'd'), (5, 'e')")
	st := p.prepare("SELECT id, v FROM cu WHERE id >= ? ORDER BY id")
	other := p.prepare("SELECT v FROM cu ORDER BY id")
	duplicate := p.prepare("SELECT id, v FROM cu WHERE id >= ? ORDER BY id")
	open := func(st statement, from ...int64) {
		t.Helper()
		var params []wire.Param
		for _, n := range from {
			params = append(params, wire.IntParam(n))
		}
		p.expectSame("execute", wire.ResponseCursor, st, func(id uint32) []byte {
			return wire.AppendStmtExecute(nil, id, wire.CursorReadOnly, params, nil, 0)
		})
	}
	fetch := func(st statement, n uint32) {
		t.Helper()
		p.expectSame(fmt.Sprintf("fetch %d", n), wire.ResponseFetch, st, func(id uint32) []byte {
			return wire.AppendFetch(nil, id, n)
		})
	}
	reset := func(st statement) {
		t.Helper()
		p.expectSame("reset", wire.ResponseOK, st, func(id uint32) []byte {
			return []byte{wire.ComStmtReset, byte(id), byte(id >> 8), byte(id >> 16), byte(id >> 24)}
		})
	}
	rest := func(st statement) { t.Helper(); fetch(st, 100); fetch(st, 1) }

	fetch(st, 1) // no open cursor
	open(st, 1)
	fetch(st, 2)
	fetch(st, 0)
	fetch(st, 3) // exactly the remaining rows; the cursor stays open
	fetch(st, 3)
	fetch(st, 1) // the cursor is exhausted
	open(st, 6)
	rest(st)
	open(st, 1)
	fetch(st, 1)
	open(st, 4) // replaces the previous cursor
	rest(st)
	open(st, 1)
	reset(st)
	fetch(st, 1)

	open(st, 1) // several cursors, interleaved with other statements
	open(other)
	open(duplicate, 4)
	fetch(st, 1)
	p.exec("UPDATE cu SET v = 'later' WHERE id = 5")
	fetch(other, 2)
	fetch(duplicate, 1)
	rest(st)
	rest(other)
	rest(duplicate)

	p.exec("BEGIN") // cursors span transaction boundaries
	open(st, 1)
	fetch(st, 1)
	open(other)
	p.exec("COMMIT")
	fetch(st, 1)
	p.exec("BEGIN")
	p.exec("INSERT INTO cu VALUES (6, 'f')")
	fetch(other, 1)
	open(duplicate, 1)
	rest(duplicate)
	p.exec("ROLLBACK")
	rest(st)
	rest(other)
	p.exec("SET autocommit = 0")
	open(st, 1)
	fetch(st, 1)
	p.exec("SET autocommit = 1")
	rest(st)

	open(st, 1)
	for _, c := range []*client.Conn{p.direct, p.proxied} {
		if err := c.ResetConnection(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	fetch(st, 1)
}

// shardedCursors compares the cursors of queries on one and on several shards with a server's.
func (b *fixture) shardedCursors(t *testing.T, deprecate bool) {
	p := b.pair(t, client.Config{DeprecateEOF: deprecate})
	mustExec(t, p.direct, "CREATE DATABASE IF NOT EXISTS unsharded")
	mustExec(t, p.direct, "USE unsharded")
	mustExec(t, p.proxied, "USE shop")
	p.exec("CREATE TABLE IF NOT EXISTS customer (id BIGINT PRIMARY KEY, name VARCHAR(40))")
	p.exec("DELETE FROM customer")
	p.exec("INSERT INTO customer (id, name) VALUES (1, 'a'), (2, NULL), (3, 'c'), (4, 'd'), (6, 'f')")
	// The definitions of the columns name different databases, so only the outcome is compared.
	open := func(st statement, param int64) {
		t.Helper()
		outcome := func(st *client.Stmt) string {
			r, err := st.OpenCursor(t.Context(), wire.IntParam(param))
			if err != nil {
				return formatError(err)
			}
			hasRows := r.Next()
			// A server can send the definitions before the error, in the same response.
			if err := r.Close(); err != nil {
				return formatError(err)
			}
			return fmt.Sprint(hasRows, r.OK().Status&wire.StatusCursorExists)
		}
		if got, want := outcome(st.proxied), outcome(st.direct); got != want {
			t.Fatalf("open a cursor: got %s, want %s", got, want)
		}
	}
	fetch := func(st statement, counts ...uint32) {
		t.Helper()
		for _, n := range counts {
			p.expectSame(fmt.Sprintf("fetch %d", n), wire.ResponseFetch, st, func(id uint32) []byte {
				return wire.AppendFetch(nil, id, n)
			})
		}
	}

	for _, query := range []string{
		"SELECT id, name FROM customer WHERE id = ?",
		"SELECT id, name FROM customer WHERE id IN (?, 4) ORDER BY id",
		"SELECT id, REPEAT(name, 20000) FROM customer WHERE id >= ? ORDER BY id", // it needs a file
		"SELECT a.id, b.name FROM customer a JOIN customer b ON b.id = a.id + ? ORDER BY a.id",
	} {
		st := p.prepare(query)
		open(st, 1)
		fetch(st, 0, 1, 1, 3, 1, 1)
		open(st, 1)
		open(st, 9) // replaces the previous cursor
		fetch(st, 9, 1)
	}

	const all = "SELECT id, name FROM customer WHERE id >= ? ORDER BY id"
	st, other := p.prepare(all), p.prepare(all)
	open(st, 1)
	fetch(st, 1)
	p.exec("BEGIN")
	p.exec("UPDATE customer SET name = 'later'")
	open(other, 2)
	fetch(st, 1)
	fetch(other, 1)
	p.exec("ROLLBACK")
	fetch(st, 9, 1)
	fetch(other, 9, 1)

	// An error in the last row fails the execution, and leaves no cursor.
	st = p.prepare("SELECT id, 9223372036854775802 + id FROM customer WHERE id >= ? ORDER BY id")
	open(st, 1)
	fetch(st, 1)
}

// cursorsAndPool checks that open cursors pin a bounded number of pooled connections and release
// them when closed.
func (b *fixture) cursorsAndPool(t *testing.T) {
	c := b.dial(t, "main")
	mustExec(t, c, "CREATE TABLE IF NOT EXISTS cp (id INT PRIMARY KEY)")
	mustExec(t, c, "REPLACE INTO cp VALUES (1), (2), (3)")
	// The pool takes an idle connection for a moment to reset it, so the smallest of several
	// samples counts. A connection that a cursor or a leak pins is in all of them.
	inUse := func() int {
		const samples, interval = 10, 30 * time.Millisecond
		least := math.MaxInt
		for range samples {
			s := b.gw.targets.Current().Databases["main"].Shards[0].Primary.Pool.Stats()
			least = min(least, s.InUse[pool.Session])
			_ = retry.Sleep(t.Context(), interval)
		}
		return least
	}
	before := inUse()
	open := 0
	var stmts []*client.Stmt
	for range 20 {
		st, err := c.Prepare(t.Context(), "SELECT id FROM cp ORDER BY id")
		if err != nil {
			t.Fatal(err)
		}
		r, err := st.OpenCursor(t.Context())
		if err == nil {
			err = r.Close()
		}
		if err != nil {
			t.Fatal(err)
		}
		if r.OK().Status&wire.StatusCursorExists != 0 {
			open++
			stmts = append(stmts, st)
		}
	}
	if n := inUse() - before; open != 8 || n != open {
		t.Errorf("%d cursors are open on %d connections", open, n)
	}
	for i, st := range stmts {
		if i%2 == 0 {
			if err := st.Close(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := c.Ping(t.Context()); err != nil { // COM_STMT_CLOSE has no response
		t.Fatal(err)
	}
	if n := inUse() - before; n != open/2 {
		t.Errorf("%d connections are in use with %d cursors open", n, open/2)
	}
	mustExec(t, c, "BEGIN")
	for range 3 { // these cursors share the transaction's connection
		st, err := c.Prepare(t.Context(), "SELECT id FROM cp ORDER BY id")
		if err != nil {
			t.Fatal(err)
		}
		r, err := st.OpenCursor(t.Context())
		if err == nil {
			err = r.Close()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if n := inUse() - before; n != open/2+1 {
		t.Errorf("%d connections are in use with %d cursors open and a transaction", n, open/2)
	}
	mustExec(t, c, "ROLLBACK")
	if err := c.ResetConnection(t.Context()); err != nil {
		t.Fatal(err)
	}
	if n := inUse() - before; n != 0 {
		t.Errorf("%d connections are in use after a reset", n)
	}
}

// commands sends every protocol command, both well-formed and malformed. The gateway must reject
// administrative commands.
func (b *fixture) commands(t *testing.T, deprecate bool) {
	p := b.pair(t, client.Config{
		DeprecateEOF: deprecate, SessionTrack: deprecate, MultiStatements: true, QueryAttributes: true,
	})
	p.exec("DROP TABLE IF EXISTS fl")
	p.exec("CREATE TABLE fl (id INT PRIMARY KEY, v VARCHAR(20) DEFAULT 'x', n DECIMAL(5, 2) NOT NULL)")
	maria := b.flavor == servers.MariaDB
	query := []byte{wire.ComQuery}
	if !maria {
		query = append(query, 0, 1) // no query attributes
	}
	sql := func(q string) string { return string(query) + q }
	type command struct {
		what, payload string
		kind          wire.ResponseKind
		wantGateway   string // set if the gateway intentionally differs from the server
	}
	list := []command{
		{"ping", "\x0e", wire.ResponseOK, ""},
		{"multi-statements off", "\x1b\x01\x00", wire.ResponseOK, ""},
		{"two statements, off", sql("DO 1; DO 2"), wire.ResponseQuery, ""},
		{"multi-statements on", "\x1b\x00\x00", wire.ResponseOK, ""},
		{"two statements, on", sql("DO 1; DO 2"), wire.ResponseQuery, ""},
		{"an error in the middle", sql("SELECT 1 AS a; SELECT nothing; SELECT 2"), wire.ResponseQuery, ""},
		{"alternating result sets and OK packets", sql("SELECT 1 AS a; DO 1; SELECT 2 AS b; SET @a = 1"),
			wire.ResponseQuery, ""},
		{"unknown option", "\x1b\x09\x00", wire.ResponseOK, ""},
		{"empty statement", sql(""), wire.ResponseQuery, ""},
		{"semicolon", sql(";"), wire.ResponseQuery, ""},
		{"blanks", sql(" \n\t "), wire.ResponseQuery, ""},
		{"a comment", sql("/* nothing */"), wire.ResponseQuery, ""},
		{"a line comment", sql("-- nothing"), wire.ResponseQuery, ""},
		{"zero byte", sql("\x00"), wire.ResponseQuery, ""},
		{"prepare an empty statement", "\x16", wire.ResponsePrepare, ""},
		{"prepare two", "\x16DO 1; DO 2", wire.ResponsePrepare, ""},
		{"database", "\x02main", wire.ResponseOK, ""},
		{"empty database name", "\x02", wire.ResponseOK, ""},
		{"unknown database", "\x02no", wire.ResponseOK, ""},
		{"field list", "\x04fl\x00", wire.ResponseFieldList, ""},
		{"field list with a pattern", "\x04fl\x00v%", wire.ResponseFieldList, ""},
		{"use", sql("USE main"), wire.ResponseQuery, ""},
		{"use an unknown database", sql("USE nothing"), wire.ResponseQuery, ""},
		{"field list of an unknown table", "\x04nowhere\x00", wire.ResponseFieldList, ""},
		{"execute an unknown statement", "\x17\xe7\x03\x00\x00\x00\x01\x00\x00\x00", wire.ResponseQuery, ""},
		{"fetch from an unknown statement", "\x1c\xe7\x03\x00\x00\x01\x00\x00\x00", wire.ResponseFetch, ""},
		{"reset an unknown statement", "\x1a\xe7\x03\x00\x00", wire.ResponseOK, ""},
		{"kill an unknown connection", "\x0c\xff\xff\xff\x7f", wire.ResponseOK, "error 1094 HY000\n"},
		{"debug", "\x0d", wire.ResponseOK, "error 1227 42000\n"},
		// No keyspace has a merged binlog.
		{"binlog dump", "\x12\x04\x00\x00\x00\x00\x00\x09\x00\x00\x00", wire.ResponseOK, "error 1236 HY000\n"},
		{"binlog dump by gtid", "\x1e" + strings.Repeat("\x00", 22), wire.ResponseOK, "error 1236 HY000\n"},
		{"refresh", "\x07\x01", wire.ResponseOK, "error 1047 08S01\n"},
		{"shutdown", "\x08", wire.ResponseOK, "error 1047 08S01\n"},
		{"process list", "\x0a", wire.ResponseOK, "error 1047 08S01\n"},
	}
	bulk := command{"bulk execute", "\xfa\xe7\x03\x00\x00\x80\x00", wire.ResponseOK, ""}
	if b.flavor == servers.MariaDB { // only it has the command, whose statement is unknown
		bulk.wantGateway = "error 1243 HY000\n"
	}
	list = append(list, bulk)
	for _, c := range "\x00\x05\x06\x0b\x0f\x10\x13\x14\x1d\x30\xfb\xfe\xff" {
		list = append(list, command{fmt.Sprintf("command %#x", c), string([]byte{byte(c)}), wire.ResponseOK, ""})
	}
	for _, c := range list {
		if c.wantGateway == "" {
			p.expectSame(c.what, c.kind, statement{&client.Stmt{}, &client.Stmt{}}, func(uint32) []byte {
				return []byte(c.payload)
			})
		} else if got := packets(t, p.proxied, c.kind, []byte(c.payload)); got != c.wantGateway {
			t.Errorf("%s: the gateway answers %s", c.what, got)
		}
		p.expectSame("ping after "+c.what, wire.ResponseOK, statement{&client.Stmt{}, &client.Stmt{}},
			func(uint32) []byte { return []byte{wire.ComPing} })
	}
}

// statements executes prepared statements with valid and malformed packets.
func (b *fixture) statements(t *testing.T, deprecate bool) {
	p := b.pair(t, client.Config{DeprecateEOF: deprecate, SessionTrack: deprecate, QueryAttributes: true})
	caps := p.proxied.Caps()
	if caps != p.direct.Caps()&caps {
		t.Fatalf("the gateway offers %#x beyond the server's", caps&^p.direct.Caps())
	}
	p.exec("DROP TABLE IF EXISTS ps")
	p.exec("CREATE TABLE ps (id INT PRIMARY KEY, v LONGTEXT)")
	p.exec("DROP PROCEDURE IF EXISTS two")
	p.exec("CREATE PROCEDURE two(IN a INT, OUT b INT) BEGIN SELECT a AS first; SET b = a + 1; SELECT 'x' AS second, " +
		"a AS third; END")
	insert := p.prepare("INSERT INTO ps VALUES (?, ?)")
	read := p.prepare("SELECT id, v FROM ps WHERE id = ?")
	call := p.prepare("CALL two(?, ?)")
	execute := func(st statement, what string, change func([]byte) []byte, params ...wire.Param) {
		t.Helper()
		p.expectSame(what, wire.ResponseQuery, st, func(id uint32) []byte {
			return change(wire.AppendStmtExecute(nil, id, 0, params, nil, caps))
		})
	}
	unchanged := func(p []byte) []byte { return p }
	long := func(param uint16, data string) {
		t.Helper()
		for _, side := range []struct {
			c  *client.Conn
			id uint32
		}{{p.direct, insert.direct.ID}, {p.proxied, insert.proxied.ID}} {
			w := side.c.Wire()
			w.SetSeq(0)
			err := w.WritePacket(wire.AppendLongData(nil, wire.LongData{ID: side.id, Param: param, Data: []byte(data)}))
			if err == nil {
				err = w.Flush()
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	text := func(s string) wire.Param { return wire.TextParam(s) }
	sent := func(s string) wire.Param { return wire.Param{Type: wire.TypeBlob, Long: true, Raw: []byte(s)} }

	execute(insert, "insert", unchanged, wire.IntParam(1), text("one"))
	execute(insert, "insert twice", unchanged, wire.IntParam(1), text("one"))
	execute(insert, "insert null", unchanged, wire.IntParam(2), wire.NullParam())
	execute(read, "read", unchanged, wire.IntParam(1))
	execute(read, "read null", unchanged, wire.IntParam(2))
	execute(read, "read nothing", unchanged, wire.IntParam(77))
	execute(read, "read by text", unchanged, text("1"))

	long(1, "in two ")
	long(1, "pieces")
	execute(insert, "long data", unchanged, wire.IntParam(3), sent(""))
	execute(read, "read long data", unchanged, wire.IntParam(3))
	long(1, "dropped")
	p.expectSame("reset drops long data", wire.ResponseOK, insert, func(id uint32) []byte {
		return []byte{wire.ComStmtReset, byte(id), byte(id >> 8), byte(id >> 16), byte(id >> 24)}
	})
	execute(insert, "after reset", unchanged, wire.IntParam(4), text("given"))
	execute(read, "read after reset", unchanged, wire.IntParam(4))
	long(9, "of no parameter")
	execute(insert, "after long data for an unknown parameter", unchanged, wire.IntParam(5), text("x"))
	p.expectSame("reset", wire.ResponseOK, insert, func(id uint32) []byte {
		return []byte{wire.ComStmtReset, byte(id), byte(id >> 8), byte(id >> 16), byte(id >> 24)}
	})
	execute(insert, "and again", unchanged, wire.IntParam(6), text("x"))
	long(1, "")
	execute(insert, "empty long data", unchanged, wire.IntParam(7), sent(""))
	execute(read, "read empty long data", unchanged, wire.IntParam(7))

	execute(insert, "truncated parameter types", func(p []byte) []byte { return p[:14] }, wire.IntParam(8), text("abc"))
	execute(insert, "truncated header", func(p []byte) []byte { return p[:7] }, wire.IntParam(8), text("abc"))
	execute(read, "alive", unchanged, wire.IntParam(1))

	execute(call, "several results of a call", unchanged, wire.IntParam(5), wire.NullParam())
	execute(call, "and again", unchanged, wire.IntParam(6), wire.NullParam())
}
