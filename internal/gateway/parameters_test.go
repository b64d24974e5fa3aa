package gateway

import (
	"encoding/binary"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// manyParameters prepares statements as large as the bulk operations of an ORM.
func (b *fixture) manyParameters(t *testing.T) {
	const n = 10_000
	params := make([]wire.Param, n)
	for i := range params {
		params[i].Type, params[i].Raw = wire.TypeLongLong, binary.LittleEndian.AppendUint64(nil, uint64(i+1))
	}
	for _, keyspace := range []string{"main", "shop"} {
		c := b.dial(t, keyspace)
		mustExec(t, c, "CREATE TABLE sbtest1 (id bigint PRIMARY KEY)")
		for _, sql := range []string{
			"INSERT INTO sbtest1 (id) VALUES (?)" + strings.Repeat(", (?)", n-1),
			"DELETE FROM sbtest1 WHERE id IN (?" + strings.Repeat(", ?", n-1) + ")",
		} {
			st, err := c.Prepare(t.Context(), sql)
			if err != nil {
				t.Fatalf("%s: prepare %.30s: %v", keyspace, sql, err)
			}
			r, err := st.Execute(t.Context(), params...)
			if err != nil {
				t.Fatalf("%s: %.30s: %v", keyspace, sql, err)
			}
			if err := r.Close(); err != nil || r.OK().Affected != n {
				t.Errorf("%s: %.30s: %d rows, want %d: %v", keyspace, sql, r.OK().Affected, n, err)
			}
		}
		mustExec(t, c, "DROP TABLE IF EXISTS sbtest1")
	}
}

// TestParameterTypes runs prepared statements with mistyped parameters through a gateway and on one
// server. Rows 1 and 2 are on the first shard, and rows 4 and 6 on the second.
func TestParameterTypes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.keepPlacements(t)
		addr := borrowServer(t, flavor).Addr
		mustExec(t, connect(t, addr, ""), "CREATE DATABASE shop")
		mustExec(t, connect(t, addr, ""), "CREATE DATABASE main")
		server := connect(t, addr, "shop")
		gateway := connect(t, b.addr, "shop")
		both := func(t *testing.T, sql string) {
			t.Helper()
			mustExec(t, server, sql)
			mustExec(t, gateway, sql)
		}
		prepare := func(t *testing.T, sql string) (onServer, onGateway *client.Stmt) {
			t.Helper()
			onServer, err := server.Prepare(t.Context(), sql)
			if err == nil {
				onGateway, err = gateway.Prepare(t.Context(), sql)
			}
			if err != nil {
				t.Fatalf("prepare %s: %v", sql, err)
			}
			return onServer, onGateway
		}
		execute := func(t *testing.T, st *client.Stmt, params ...wire.Param) string {
			rows, err := st.Execute(t.Context(), params...)
			if err != nil {
				return formatError(err)
			}
			return formatResults(rows)
		}
		// Neither statement is closed, so the gateway keeps the handles of earlier calls.
		same := func(t *testing.T, sql string, params ...wire.Param) {
			t.Helper()
			onServer, onGateway := prepare(t, sql)
			if got, want := execute(t, onGateway, params...), execute(t, onServer, params...); got != want {
				t.Errorf("%s\n--- server response:\n%s--- gateway response:\n%s", sql, want, got)
			}
		}
		sameText := func(t *testing.T, sql string) {
			t.Helper()
			if got, want := runLine(gateway, sql), runLine(server, sql); got != want {
				t.Errorf("%s\n--- server response:\n%s--- gateway response:\n%s", sql, want, got)
			}
		}
		const contents = "SELECT * FROM sbtest1 ORDER BY id"
		s := wire.TextParam
		both(t, "CREATE TABLE sbtest1 (id BIGINT PRIMARY KEY, code VARCHAR(30), price DECIMAL(20,2), serial BIGINT, "+
			"born DATE, tag INT)")
		both(t, "INSERT INTO sbtest1 VALUES (1,'b',0.10,9007199254740993,'2024-01-02',7), "+
			"(2,'c',0.30,2,'2024-01-03',8), (4,'a',0.20,9007199254740993,'2024-01-04',9), (6,'d',0.40,6,NULL,1)")
		both(t, "CREATE TABLE main.rate (id BIGINT PRIMARY KEY, factor DECIMAL(10,2))")
		both(t, "INSERT INTO main.rate VALUES (1, 0.10), (4, 0.70)")

		t.Run("reads", func(t *testing.T) {
			same(t, "SELECT id, price * ? FROM sbtest1 ORDER BY id", s("3"))
			same(t, "SELECT id, price * ? FROM sbtest1 WHERE id IN (?, ?) ORDER BY id", s("3"), s("1"), s("4"))
			same(t, "SELECT id, serial + ? FROM sbtest1 ORDER BY id", wire.FloatParam(2))
			same(t, "SELECT id FROM sbtest1 WHERE price + ? = ?", s("0.2"), s("0.3"))
			same(t, "SELECT SUM(price * ?) FROM sbtest1", s("0.5"))
			same(t, "SELECT id FROM sbtest1 WHERE serial IN (?, ?) ORDER BY id", s("9007199254740992"),
				wire.IntParam(2))
			same(t, "SELECT id FROM sbtest1 WHERE born > ? ORDER BY id", wire.IntParam(20240102))
			same(t, "SELECT a.id, b.price * ? FROM sbtest1 a JOIN sbtest1 b ON b.serial = a.id ORDER BY a.id", s("3"))
			same(t, "SELECT a.id FROM sbtest1 a JOIN main.rate r ON r.id = a.id WHERE r.factor + ? = ?",
				s("0.2"), s("0.3"))
		})
		t.Run("limits", func(t *testing.T) {
			same(t, "SELECT id FROM sbtest1 ORDER BY id LIMIT ?", s("2"))
			same(t, "SELECT id FROM sbtest1 ORDER BY id LIMIT? OFFSET?", s("2"), s("1"))
			same(t, "SELECT id FROM sbtest1 ORDER BY id LIMIT ?", wire.NullParam())
			same(t, "SELECT id FROM sbtest1 ORDER BY id LIMIT ?", wire.FloatParam(2))
		})
		t.Run("writes", func(t *testing.T) {
			same(t, "UPDATE sbtest1 SET serial = serial + ? WHERE code = ?", s("2"), s("a"))
			same(t, "UPDATE sbtest1 SET price = price * ? ORDER BY id DESC LIMIT ?", s("1.5"), s("3"))
			same(t,
				"INSERT INTO sbtest1 (id, serial) VALUES (?, 0), (?, 0) ON DUPLICATE KEY UPDATE serial = serial + ?",
				s("1"), s("4"), s("2"))
			sameText(t, contents)
		})
		t.Run("shared handles", func(t *testing.T) {
			for _, id := range []int64{1, 4} {
				for _, code := range []wire.Param{wire.IntParam(3), s("007")} {
					same(t, "UPDATE sbtest1 SET code = ? WHERE id = ?", code, wire.IntParam(id))
				}
			}
			sameText(t, contents)
		})
		t.Run("variables", func(t *testing.T) {
			both(t, "SET @three = '3', @bytes = x'32'")
			both(t, "PREPARE s FROM 'SELECT id, price * ? FROM sbtest1 ORDER BY id'")
			sameText(t, "EXECUTE s USING @three")
			both(t, "UPDATE sbtest1 SET price = price + @bytes")
			sameText(t, contents)
		})
		t.Run("quoting", func(t *testing.T) {
			// A value that ended its literal would select all rows, or cause a syntax error. The
			// bytes before a quote or backslash begin a character in some character sets.
			var values []string
			for _, lead := range []string{"", "\xa1", "\x8e", "\x8f\xa1", "\xe2\x82", "\xf0", "\x00"} {
				for _, end := range []string{"'", `\'`, `\\'`, `"`, "*/'"} {
					values = append(values, lead+end+" OR 1 -- ", lead+end+`\`)
				}
			}
			for _, charset := range []string{"latin1", "euckr", "ujis", "binary", "utf8mb4"} {
				for _, mode := range []string{"'NO_BACKSLASH_ESCAPES,ANSI_QUOTES'", "DEFAULT"} {
					both(t, "SET NAMES "+charset+", sql_mode = "+mode)
					const sql = "SELECT id FROM sbtest1 WHERE id > 0 AND CAST(code AS BINARY) = ?"
					_, st := prepare(t, sql)
					for _, v := range values {
						for _, p := range []wire.Param{
							s(v), wire.BlobParam([]byte(v)), {Type: wire.TypeNewDecimal, Raw: []byte("1" + v)},
						} {
							if got := execute(t, st, p); !strings.Contains(got, "ok rows 0 ") {
								t.Fatalf("%s, %s, type %d, value %q: %s", charset, mode, p.Type, p.Raw, got)
							}
						}
					}
				}
			}
		})
		t.Run("schema change", func(t *testing.T) {
			_, st := prepare(t, "SELECT id FROM sbtest1 WHERE tag = ?")
			both(t, "ALTER TABLE sbtest1 MODIFY tag VARCHAR(9)")
			if got := execute(t, st, s("007")); !strings.Contains(got, "ok rows 0 ") {
				t.Errorf("the parameter is still an integer: %s", got)
			}
		})
	})
}
