package preflight_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCheckTables checks that tables are rejected if they would lose their history or depend on
// a time zone, and that all tables are rejected while an XA transaction is prepared.
func TestCheckTables(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		dial := func(user string) *client.Conn {
			t.Helper()
			c, err := client.Dial(t.Context(), client.Config{
				Network: "unix", Addr: s.Socket, User: user, InitSQL: move.SessionSQL(),
			})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { c.Close() })
			return c
		}
		root := dial("root")
		run := func(statements ...string) {
			t.Helper()
			for _, q := range statements {
				if _, err := root.Exec(t.Context(), q); err != nil {
					t.Fatalf("%s: %v", q, err)
				}
			}
		}
		try := func(c *client.Conn, want string, tables ...string) {
			t.Helper()
			err := preflight.CheckTables(t.Context(), c, "shop", tables)
			if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
				t.Errorf("%q: %v, want %q", tables, err, want)
			}
		}
		run("SET GLOBAL log_bin_trust_function_creators = ON", "CREATE DATABASE shop",
			"CREATE TABLE shop.item (id INT PRIMARY KEY)", "CREATE USER humble", "GRANT SELECT ON *.* TO humble")
		try(root, "")
		if s.Flavor == servers.MariaDB {
			run("CREATE TABLE shop.kept (id INT PRIMARY KEY) WITH SYSTEM VERSIONING")
			try(root, "table kept: it is system-versioned")
			try(root, "", "item")
			run("ALTER TABLE shop.kept DROP SYSTEM VERSIONING")
			try(root, "")
			run("CREATE TABLE shop.room (id INT, since DATE, until DATE, PERIOD FOR stay (since, until), PRIMARY KEY " +
				"(id, stay WITHOUT OVERLAPS))")
			try(root, "table room: it has a key WITHOUT OVERLAPS")
			run("ALTER TABLE shop.room DROP PRIMARY KEY, ADD PRIMARY KEY (id, since, until)")
			try(root, "")
			run("CREATE SEQUENCE shop.numbers", "ALTER TABLE shop.room ADD n INT DEFAULT (NEXT VALUE FOR shop.numbers)")
			try(root, "")
			run("CREATE DATABASE numbering", "CREATE SEQUENCE numbering.ids",
				"ALTER TABLE shop.room ADD m INT DEFAULT (NEXT VALUE FOR numbering.ids)")
			try(root, "column m of table room: it takes its default from a sequence of another database")
			run("DROP TABLE shop.room, shop.numbers", "DROP DATABASE numbering")
		} else {
			run("SET GLOBAL binlog_row_value_options = PARTIAL_JSON")
			try(root, "binlog_row_value_options is PARTIAL_JSON")
			run("SET GLOBAL binlog_row_value_options = ''",
				"CREATE TABLE shop.keyed (id INT PRIMARY KEY, at TIMESTAMP, KEY by_day ((DATE(at))))")
			try(root, "key by_day of table keyed: it stores")
			run("DROP TABLE shop.keyed")
		}
		run("CREATE TABLE shop.plain (id INT PRIMARY KEY) ENGINE = MyISAM",
			"CREATE TABLE shop.memo (id INT PRIMARY KEY) ENGINE = MEMORY")
		try(root, "table memo: its engine MEMORY is nontransactional; run ALTER TABLE `memo` ENGINE = InnoDB")
		try(root, "table plain: its engine MyISAM")
		try(root, "", "item")
		run("DROP TABLE shop.plain, shop.memo",
			"CREATE TABLE shop.dated (id INT PRIMARY KEY, day DATE AS (DATE(at)) STORED, at TIMESTAMP NULL, since "+
				"DATETIME, year INT AS (YEAR(since)) STORED)")
		try(root, "column day of table dated: it stores")
		run("ALTER TABLE shop.dated DROP day, ADD day DATE AS (DATE(at)) VIRTUAL, ADD gone INT AS (IF(at IS NULL, 1, " +
			"NULL)) STORED, ADD UNIQUE (id, gone)")
		try(root, "")
		run("ALTER TABLE shop.dated ADD KEY by_day (day)")
		try(root, "key by_day of table dated: it stores")
		run("ALTER TABLE shop.dated DROP KEY by_day, ADD month INT AS (MONTH(day)) STORED")
		try(root, "column month of table dated: it stores")
		run("DROP TABLE shop.dated",
			"CREATE TABLE shop.shift (id INT PRIMARY KEY, since TIMESTAMP NULL, until TIMESTAMP NULL, day DATE AS "+
				"(DATE(since)) VIRTUAL, at DATETIME, "+
				"CHECK (since IS NULL OR since < until AND until <> since), CHECK (HOUR(at) > 7))")
		try(root, "")
		run("ALTER TABLE shop.shift ADD CONSTRAINT early CHECK (since < until AND HOUR(since) > 7)")
		try(root, "CHECK constraint early of table shift: it evaluates")
		try(root, "", "item")
		run("ALTER TABLE shop.shift DROP CONSTRAINT early, ADD CONSTRAINT modern CHECK (day > '2020-01-01')")
		try(root, "CHECK constraint modern of table shift: it evaluates")
		if s.Flavor == servers.MySQL {
			run("ALTER TABLE shop.shift ALTER CHECK modern NOT ENFORCED")
			try(root, "")
		}
		run("DROP TABLE shop.shift")
		run("XA START 'a'", "INSERT INTO shop.item VALUES (1)", "XA END 'a'", "XA PREPARE 'a'")
		try(dial("root"), "1 prepared XA transactions")
		if s.Flavor == servers.MySQL {
			try(dial("humble"), "")
		}
		run("XA ROLLBACK 'a'")
		try(root, "")
	})
}

// TestCheckHashedKeys checks that hashed keys are rejected based on the reported server version. On
// 10.5.23, a REPLACE that swaps two values of such a key fails with "Duplicate entry".
func TestCheckHashedKeys(t *testing.T) {
	for release, refused := range map[string]bool{"10.11.7": true, "10.11.8": false} {
		s := servers.StartWith(t, servers.MariaDB,
			servers.Options{Extra: []string{"version = " + release + "-MariaDB"}})
		c, err := client.Dial(t.Context(), client.Config{
			Addr: s.Addr, User: "root", InitSQL: []string{
				"CREATE DATABASE shop", "CREATE TABLE shop.page (id INT PRIMARY KEY, url TEXT UNIQUE)",
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if err := preflight.CheckTables(t.Context(), c, "shop", nil); refused != (err != nil) ||
			refused && !strings.Contains(err.Error(), "key url of table page") {
			t.Errorf("%s: %v", release, err)
		}
	}
}
