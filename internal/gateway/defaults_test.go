package gateway

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// TestInexactDefaults uses the column defaults that information_schema does not report exactly.
func TestInexactDefaults(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.addDatabase(t, "app", "shop", homeOnSecondServer, `{"sharded": true}`)
		root := b.dial(t, "app")
		b.newUser(t, "filler", "INSERT ON app.*")
		for i := range 6 { // one wrong key could be on the right shard by chance
			table, key := fmt.Sprint("t", i), fmt.Sprintf("x'00ff8%d'", i)
			mustExec(t, root, "CREATE TABLE "+table+" (id int, k varbinary(3) DEFAULT "+key+
				", f float DEFAULT 1.2345678, e varbinary(3) NOT NULL DEFAULT '', PRIMARY KEY (k, id)) SHARD BY (k)")
			insert := "INSERT INTO " + table + " (id) VALUES "
			mustExec(t, b.login(t, "filler", "app"), insert+"(1)")
			expectAll(t, root, insert+"(2)", "LOCK TABLES "+table+" WRITE", insert+"(3)", "UNLOCK TABLES",
				"SELECT COUNT(*) FROM "+table+" WHERE k = "+key+" => 3")
		}
		const exact = " => 00FF80 1.2345678"
		expectAll(t, root, "CREATE TABLE main.copied SELECT id, k FROM t0",
			"INSERT INTO main.copied (id) VALUES (9)", "SELECT HEX(k) FROM main.copied WHERE id = 9 => 00FF80",
			"1235 SELECT DEFAULT(f), RANK() OVER (ORDER BY id) FROM t0",
			"CREATE TRIGGER g BEFORE INSERT ON t0 FOR EACH ROW "+
				"SET @seen = CONCAT(HEX(NEW.k), ' ', ROUND(NEW.f + 0e0, 7)), NEW.k = 'a'",
			"LOCK TABLES t0 WRITE", "INSERT INTO t0 (id) VALUES (4)", "UNLOCK TABLES", "SELECT @seen"+exact)
		expectAll(t, b.login(t, "filler", "app"), "INSERT INTO t0 (id) VALUES (5)", "SELECT @seen"+exact)
	})
}
