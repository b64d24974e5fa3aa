package placement

import (
	"fmt"
	"strings"
)

// wantLost requires that doctor reports a table as placement_lost, or that it does not.
func (f *fixture) wantLost(table string, want bool) {
	f.t.Helper()
	out, _ := f.Try("doctor") // any finding is an error
	if strings.Contains(out, "table "+table+" has not got back") != want {
		f.t.Errorf("doctor on %s, want a finding: %t\n%s", table, want, out)
	}
}

// wantRouted requires that some of the initial rows are found by their IDs, one at a time.
func (f *fixture) wantRouted(table, format string) {
	f.t.Helper()
	f.wantPlacement(table, "sharded")
	for id := 1; id <= 12; id++ {
		f.wantNumber("SELECT COUNT(*) FROM "+table+" WHERE id = "+fmt.Sprintf(format, id), 1)
	}
}

func (f *fixture) convertedKey() {
	f.create("seed")
	f.exec("CREATE TABLE price (id int PRIMARY KEY, n int NOT NULL) SHARD BY (id)",
		"INSERT INTO price SELECT id, n FROM seed", "DROP TABLE seed")
	f.wantError("ALTER TABLE price MODIFY id double", "PLR1661")
	f.wantError("ALTER TABLE price MODIFY id decimal(3,2)", "1264")
	f.wantRouted("price", "%d")

	f.exec("ALTER TABLE price MODIFY id decimal(12,2)", "INSERT INTO price VALUES (700.25, 0)")
	f.wantRouted("price", "%d")
	f.wantError("INSERT INTO price VALUES (4, 0)", "1062")

	f.Pelorus("schema", "apply", f.database, "--sql", "ALTER TABLE price CHANGE id id int")
	f.wantRouted("price", "%d")
	f.wantNumber("SELECT COUNT(*) FROM price WHERE id = 700", 1)

	// No key changes, but the hash for integers could not map the new row.
	f.exec("ALTER TABLE price MODIFY id varchar(20)")
	f.wantRouted("price", "'%d'")
	f.exec("INSERT INTO price VALUES ('abc', 0)")
	f.wantNumber("SELECT COUNT(*) FROM price WHERE id = 'ABC'", 1)
	f.wantLost("price", false)
}
