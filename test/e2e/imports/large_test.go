package imports

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestLargeTable imports a table whose unique key is in random order and exceeds the buffer pool.
// The table is in a further database, and a foreign key needs another of its keys.
func TestLargeTable(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const count = 100_000
	binary := servers.Binary(t, servers.MariaDB)
	s := startSource(t, binary)
	exec(t, s.root, "CREATE DATABASE annex", "CREATE TABLE annex.t (id int PRIMARY KEY)",
		"CREATE DATABASE bulk", "USE bulk",
		"CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL UNIQUE, token varbinary(900))",
		fmt.Sprint("INSERT INTO t SELECT seq, seq, REPEAT(SHA2(seq, 512), 7) FROM seq_1_to_", count),
		"ALTER TABLE t ADD UNIQUE (token)", "ANALYZE TABLE t",
		"CREATE TABLE u (n int PRIMARY KEY, FOREIGN KEY (n) REFERENCES t (n))")
	fx := startCluster(t, binary, withoutReplicas)
	fx.Pelorus(append([]string{"import", "create", "legacy", "--keyspace", keyspace, "--wait"},
		s.loginFlags("annex,bulk")...)...)
	sum := func(query string) (total int) {
		for _, p := range fx.PrimaryServers() {
			out, err := fx.QueryServer(p, query)
			must(t, err)
			n, err := strconv.Atoi(strings.TrimSpace(out))
			must(t, err)
			total += n
		}
		return total
	}
	// A page has 16 rows, and the sort reads each page once.
	read := sum("SELECT variable_value FROM information_schema.global_status WHERE variable_name = 'INNODB_PAGES_READ'")
	t.Logf("the target has read %d pages for %d rows", read, count)
	if read > count/8 {
		t.Errorf("want at most %d pages", count/8)
	}
	if keys := sum("SELECT COUNT(*) FROM information_schema.statistics WHERE table_schema = 'bulk' AND " +
		"table_name = 't' AND NOT non_unique AND index_comment = ''"); keys != 3 {
		t.Errorf("the table has %d unique keys, want 3", keys)
	}
	fx.do("verify")
}
