package tabledef

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestForgedForeignKey has MariaDB print a part of a variable's name as a clause of the table.
func TestForgedForeignKey(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: s.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if !c.IsMariaDB() {
			t.Skip("MySQL allows no variable in a table's expressions")
		}
		for _, sql := range []string{
			"SET sql_log_bin = 0", "CREATE DATABASE shop", "USE shop",
			"CREATE DATABASE other", "CREATE TABLE other.t (id INT PRIMARY KEY)",
			"CREATE TABLE honest (a INT, FOREIGN KEY (a) REFERENCES other.t (id))",
			"CREATE TABLE forged (c INT, a INT DEFAULT (@'`a:=1, FOREIGN KEY (c) REFERENCES other.t (id) /*`' := 1), " +
				"y INT DEFAULT (@'`*/, y int DEFAULT @b`' := 1))",
		} {
			if _, err := c.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
		if _, _, err := showCreateTable(t.Context(), c, "shop", "honest"); err != nil {
			t.Error(err)
		}
		if _, _, err := showCreateTable(t.Context(), c, "shop", "forged"); !strings.Contains(fmt.Sprint(err), "lacks") {
			t.Errorf("got %v for a forged key", err)
		}
	})
}

// TestForgedOption has MySQL print a part of a secondary engine's name as an option of the table.
func TestForgedOption(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: s.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if c.IsMariaDB() {
			t.Skip("MariaDB has no secondary engines")
		}
		if err := c.ExecAll(t.Context(), "SET sql_log_bin = 0", "CREATE DATABASE engines", "USE engines",
			"CREATE TABLE honest (a INT PRIMARY KEY) STATS_PERSISTENT = 1 COMPRESSION 'none' SECONDARY_ENGINE = rapid",
			"CREATE TABLE forged (a INT PRIMARY KEY) SECONDARY_ENGINE 'NULL COMMENT ''forged'''",
		); err != nil {
			t.Fatal(err)
		}
		if _, _, err := showCreateTable(t.Context(), c, "engines", "honest"); err != nil {
			t.Error(err)
		}
		if _, d, err := showCreateTable(t.Context(), c, "engines", "forged"); err == nil {
			t.Errorf("got %s", d.Text)
		}
	})
}

// TestReadDefinition checks that a table recreated from its definition has byte-identical members
// and defaults.
func TestReadDefinition(t *testing.T) {
	columns := []string{
		"ENUM('a', '😀', '?', 'it''s ?)', '😁') COLLATE utf8mb4_bin NOT NULL DEFAULT '😁'",
		"SET('😀', 'a', '😁') COLLATE utf8mb4_bin DEFAULT '😀,a'", "ENUM(x'ff', x'fe', 'a') CHARSET binary",
		"ENUM('é?', 'b') CHARSET latin1 DEFAULT 'é?'", "ENUM('😀', '😁') CHARSET utf16 COLLATE utf16_bin DEFAULT '😁'",
		`VARCHAR(9) DEFAULT '😀\\''é' COMMENT 'why? DEFAULT ''?'''`,
		"CHAR(3) DEFAULT '😀' INVISIBLE", "BINARY(4) DEFAULT x'ff0027'", "VARBINARY(4) DEFAULT x'5cfe'",
		"TEXT DEFAULT ('😀?')", "VARCHAR(9) DEFAULT (CONCAT('😀', '?'))", "VARCHAR(9) COMMENT ' DEFAULT ''?'''",
		"FLOAT DEFAULT 1234567", "FLOAT NOT NULL DEFAULT -1.2345678e-20",
		"FLOAT(9, 2) UNSIGNED ZEROFILL DEFAULT 12345.67", "FLOAT DEFAULT (1234567 + id)",
		"FLOAT(9, 2) NOT NULL DEFAULT 12345.67", "FLOAT NOT NULL DEFAULT 1.0000001 INVISIBLE",
		"FLOAT DEFAULT (-(id + 1))",
		"ENUM(x'ed40', x'8790') CHARSET cp932",
		"ENUM('yes', '?') DEFAULT (id)", "VARCHAR(5) DEFAULT '?' CHECK (%s <> CONCAT('x', id))",
		"ENUM('a', 'b', 'c', 'd', 'e', '?') DEFAULT 'a' CHECK (%s <> '?')",
		"VARCHAR(5) DEFAULT '😀' INVISIBLE CHECK (%s <> CONCAT('x', id))",
	}
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{
			Network: "unix", Addr: s.Socket, User: "root", InitSQL: move.SessionSQL(),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		ask := func(sql string) string {
			t.Helper()
			_, rows, err := c.QueryAll(t.Context(), sql)
			if err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
			return fmt.Sprint(rows)
		}
		ask("CREATE DATABASE a")
		ask("CREATE DATABASE b")
		for i, column := range columns {
			const odd = "`it's\n  ``?`"
			name := fmt.Sprint("t", i)
			if s.Flavor == servers.MySQL { // multi-column constraints must be table constraints
				column = strings.Replace(column, " CHECK", ", CHECK", 1)
			}
			ask("CREATE TABLE a." + name + " (id INT PRIMARY KEY, " + odd + " " + strings.ReplaceAll(column, "%s",
				odd) + ")")
			has := func(table string) string {
				ask("INSERT INTO " + table + " (id, " + odd +
					") VALUES (0, DEFAULT), (1, 1), (2, 2), (3, 3), (4, 4), (5, 5)")
				return ask("SELECT HEX(" + odd + "), " + odd + " * 1e0 FROM " + table + " ORDER BY id")
			}
			whileEmpty, err := ReadDefinition(t.Context(), c, "a", name)
			if err != nil {
				t.Fatal(err)
			}
			want := has("a." + name)
			text, err := ReadDefinition(t.Context(), c, "a", name)
			if err != nil {
				t.Fatal(err)
			}
			if whileEmpty != text {
				t.Errorf("%s: the empty table has the definition\n%s\nwant\n%s", column, whileEmpty, text)
			}
			ask(strings.Replace(text, "CREATE TABLE ", "CREATE TABLE b.", 1))
			if got := has("b." + name); got != want {
				t.Errorf("%s: original has %s, copy has %s, created by\n%s", column, want, got, text)
			}
		}
	})
}

// FuzzFindLossyLiterals checks that the results are complete, ordered and disjoint for any input.
func FuzzFindLossyLiterals(f *testing.F) {
	f.Add("CREATE TABLE `t` (\n  `e` enum('?',x'ff','a''?') DEFAULT '?',\n  `b` binary(2) DEFAULT '\xff\\0'\n)")
	f.Fuzz(func(t *testing.T, definition string) {
		d, err := ddl.ParseDefinition(definition)
		if err != nil {
			return
		}
		end := 0
		for _, g := range findLossyLiterals(d) {
			tokens := parse.Lexemes([]byte(definition[g.from:g.to]), parse.Mode{})
			if g.from < end || !g.float && (len(tokens) != 1 || tokens[0].End != g.to-g.from) {
				t.Fatalf("%+v after offset %d", g, end)
			}
			end = g.to
		}
	})
}
