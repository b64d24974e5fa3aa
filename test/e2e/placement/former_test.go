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

func (f *fixture) rebuiltTable() {
	const columns = " (id bigint PRIMARY KEY, n int NOT NULL)"
	const copyRows = "INSERT INTO post_new SELECT id, n FROM post"
	f.create("origin")
	f.exec("CREATE TABLE post (id int PRIMARY KEY, n int NOT NULL) SHARD BY (id)",
		"INSERT INTO post SELECT id, n FROM origin")

	f.exec("CREATE TABLE post_new"+columns, copyRows, "RENAME TABLE post TO post_old, post_new TO post")
	f.wantRouted("post", "%d")
	f.exec("RENAME TABLE post TO failed, post_old TO post", "DROP TABLE failed")
	f.wantRouted("post", "%d")

	f.exec("CREATE TABLE post_new"+columns, copyRows, "DROP TABLE post")
	f.Pelorus("schema", "apply", f.database, "--sql", "ALTER TABLE post_new RENAME TO post")
	f.wantRouted("post", "%d")

	f.exec("DROP TABLE post", "CREATE TABLE post"+columns, "INSERT INTO post SELECT id, n FROM origin")
	f.wantRouted("post", "%d")

	// No move is possible, and the rename succeeds anyway.
	f.exec("CREATE TABLE post_new (id double, n int)", copyRows, "DROP TABLE post", "RENAME TABLE post_new TO post")
	f.wantLost("post", true)
	f.exec("ALTER TABLE post SHARD BY NONE", "ALTER TABLE post MODIFY id int")
	f.wantLost("post", false)
	f.wantPlacement("post", "unsharded")
}
