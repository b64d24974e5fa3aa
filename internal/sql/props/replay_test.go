package props

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestNondeterministicCalls(t *testing.T) {
	for _, c := range []struct{ sql, calls string }{
		{"INSERT INTO t VALUES (1, NOW(6), CONCAT('a', 'b'))", ""},
		{"INSERT INTO t VALUES (1, UUID()), (2, CONCAT('x', UUID(), RAND()))", "UUID() UUID() RAND()"},
		{"INSERT INTO t SET a = UUID_TO_BIN(UUID(), 1), b = SYSDATE(6)", "UUID() SYSDATE(6)"},
		{"INSERT INTO t VALUES (RAND(3))", ""},
		{"INSERT INTO t VALUES (RANDOM_BYTES(1 + 1))", ""},
		{"INSERT INTO t VALUES (GET_LOCK('a', 1))", ""},
		{"INSERT INTO t VALUES (1, (SELECT a FROM u WHERE b = RAND()))", ""},
		{"INSERT INTO t VALUES (1, 2) ON DUPLICATE KEY UPDATE b = UUID()", "UUID()"},
		{"INSERT INTO t VALUES (1, 2), (1, 3) ON DUPLICATE KEY UPDATE b = UUID()", ""},
	} {
		stmt, err := parse.Parse([]byte(c.sql), parse.Mode{})
		if err != nil {
			t.Fatalf("%s: %v", c.sql, err)
		}
		var calls []string
		for _, f := range NondeterministicCalls(stmt) {
			calls = append(calls, string(f.Range().Text([]byte(c.sql))))
		}
		if strings.Join(calls, " ") != c.calls {
			t.Errorf("%s: calls %v, want %s", c.sql, calls, c.calls)
		}
	}
}

func TestIsStored(t *testing.T) {
	for sql, want := range map[string]struct{ mysql, mariadb bool }{
		"SELECT COUNT(*), IF(a, NOW(), DATE(b)), JSON_VALUE(c, '$.a'), POINT(1, 2) FROM t": {},
		"SELECT a FROM t WHERE b = my_func(1)":                                             {true, true},
		"UPDATE t SET a = other.lower('A')":                                                {true, true},
		"SELECT DISTANCE(a, b) FROM t":                                                     {true, true},
		"SELECT NEXT VALUE FOR s":                                                          {},
		"SELECT NEXTVAL(s)":                                                                {mysql: true},
		"SELECT NVL(a, 1) FROM t":                                                          {mysql: true},
		"SELECT TO_CHAR(a) FROM t":                                                         {mysql: true},
		"SELECT BIN_TO_UUID(a) FROM t":                                                     {mariadb: true},
	} {
		for _, mode := range []parse.Mode{{Version: 90700}, {MariaDB: true, Version: 101100}} {
			stmt, err := parse.Parse([]byte(sql), mode)
			if err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
			if got := UsesOf(stmt, mode)&CallsStored != 0; got != (mode.MariaDB && want.mariadb ||
				!mode.MariaDB && want.mysql) {
				t.Errorf("%s: %v with MariaDB %v", sql, got, mode.MariaDB)
			}
		}
	}
}

func TestUsesDatabaseCharset(t *testing.T) {
	mode := parse.Mode{Version: 90700}
	for sql, want := range map[string]bool{
		"SELECT @@collation_database":                    true,
		"SELECT 1, @@SESSION.CHARACTER_SET_DATABASE":     true,
		"SHOW VARIABLES LIKE 'collation_database'":       true,
		"SHOW GLOBAL VARIABLES":                          false,
		"SELECT @collation_database, @@collation_server": false,
	} {
		stmt, err := parse.Parse([]byte(sql), mode)
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		if got := UsesOf(stmt, mode)&UsesDatabaseCharset != 0; got != want {
			t.Errorf("%s: got %t", sql, got)
		}
	}
}
