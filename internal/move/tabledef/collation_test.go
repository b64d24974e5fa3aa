package tabledef_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestWithExplicitCollations(t *testing.T) {
	const old = "CREATE TABLE `CHARSET=utf8mb4` (\n  `a` varchar(9) CHARACTER SET utf8mb4 DEFAULT 'it''s " +
		"CHARSET=utf8mb4',\n  `b` varchar(9) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin\n) DEFAULT CHARSET=utf8mb4 " +
		"COMMENT='\\\\'"
	const want = "CREATE TABLE `CHARSET=utf8mb4` (\n  `a` varchar(9) CHARACTER SET utf8mb4 COLLATE " +
		"utf8mb4_general_ci DEFAULT 'it''s CHARSET=utf8mb4',\n  `b` varchar(9) CHARACTER SET utf8mb4 COLLATE " +
		"utf8mb4_bin\n)" +
		" DEFAULT CHARSET=utf8mb4 COLLATE utf8mb4_general_ci COMMENT='\\\\'"
	if got := tabledef.WithExplicitCollations(old); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if got, want := tabledef.WithExplicitCollations("CREATE TABLE `t` (`a` int) DEFAULT CHARSET=utf8"),
		"CREATE TABLE `t` (`a` int) DEFAULT CHARSET=utf8 COLLATE utf8_general_ci"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// TestMySQL57CollationsPreserved checks that current servers accept MySQL 5.7 definitions and give
// each column its original collation.
func TestMySQL57CollationsPreserved(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const old = "CREATE TABLE `a` (\n  `a` varchar(20) DEFAULT 'CHARSET=utf8',\n  `b` varchar(9) CHARACTER SET ucs2 " +
		"DEFAULT NULL,\n  `c` varchar(9) CHARACTER SET utf16 DEFAULT NULL,\n" +
		"  `d` varchar(9) CHARACTER SET utf32 DEFAULT NULL,\n  `e` varchar(9) CHARACTER SET utf8 COLLATE utf8_bin " +
		"DEFAULT NULL,\n  `f` varchar(9) CHARACTER SET utf8mb3 DEFAULT NULL\n) ENGINE=InnoDB DEFAULT CHARSET=utf8"
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: s.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if s.Flavor == servers.MariaDB { // emulate the 11.5 defaults; the variable exists since 11.2
			_, _ = c.Exec(t.Context(),
				"SET character_set_collations = "+
					"'utf8mb3=utf8mb3_uca1400_ai_ci,ucs2=ucs2_uca1400_ai_ci,utf16=utf16_uca1400_ai_ci,utf32=utf32_uca1400_ai_ci'")
		}
		for _, sql := range []string{"CREATE DATABASE shop", "USE shop", tabledef.WithExplicitCollations(old)} {
			if _, err := c.Exec(t.Context(), sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
		_, rows, err := c.QueryAll(t.Context(),
			"SELECT GROUP_CONCAT(REPLACE(collation_name, 'utf8_', 'utf8mb3_') ORDER BY column_name) FROM "+
				"information_schema.columns WHERE table_schema = 'shop'")
		if err != nil {
			t.Fatal(err)
		}
		if got, want := rows[0][0].String(),
			"utf8mb3_general_ci,ucs2_general_ci,utf16_general_ci,utf32_general_ci,utf8mb3_bin,utf8mb3_general_ci"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

// TestCurrentServersPrintCollations checks that current servers always print the collation.
func TestCurrentServersPrintCollations(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		c, err := client.Dial(t.Context(), client.Config{
			Network: "unix", Addr: servers.Start(t, flavor).Socket, User: "root",
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for _, sql := range []string{
			"CREATE DATABASE shop", "CREATE TABLE shop.a (a VARCHAR(5)) DEFAULT CHARSET=utf8mb4",
			"CREATE TABLE shop.b (a VARCHAR(5) CHARACTER SET utf8mb4, b ENUM('x') CHARACTER SET utf8mb4) DEFAULT " +
				"CHARSET=latin1",
		} {
			if _, err := c.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
		for _, table := range []string{"shop.a", "shop.b"} {
			_, rows, err := c.QueryAll(t.Context(), "SHOW CREATE TABLE "+table)
			if err != nil {
				t.Fatal(err)
			}
			if created := rows[0][1].String(); tabledef.WithExplicitCollations(created) != created {
				t.Errorf("%s: the default is left out of\n%s", flavor, created)
			}
		}
	}
}
