package drivers

import (
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

var dumpedTables = []string{"item", "kinds", "note"}

// testDumpAndRestore dumps the sharded keyspace with the tools of both flavors. It loads each dump
// into a standalone server and into an empty sharded keyspace, and compares all rows.
func testDumpAndRestore(t *testing.T, c *cluster.Cluster) {
	app := c.DB("app")
	fill(t, app)
	want := checksums(t, app)
	plain := servers.Start(t, c.Flavor)
	// The mysqldump of 8.4 warns that MariaDB has no column statistics, also without a gateway.
	var mysqldumpOptions []string
	if c.Flavor == servers.MariaDB {
		mysqldumpOptions = []string{"--column-statistics=0"}
	}
	for _, d := range []struct {
		name, dump, load string
		options          []string
	}{
		{"mysqldump", mysqlTool(t, "mysqldump"), mysqlTool(t, "mysql"), mysqldumpOptions},
		{"mysqldump-snapshot", mysqlTool(t, "mysqldump"), mysqlTool(t, "mysql"),
			append([]string{"--single-transaction", "--routines", "--events", "--hex-blob"}, mysqldumpOptions...)},
		{"mariadb-dump", tool(t, "mariadb-dump"), tool(t, "mariadb"), nil},
		{"mariadb-dump-snapshot", tool(t, "mariadb-dump"), tool(t, "mariadb"),
			[]string{"--single-transaction", "--complete-insert"}},
	} {
		t.Run(d.name, func(t *testing.T) {
			if d.name != "mysqldump-snapshot" {
				testenv.Require(t, testenv.Full)
			}
			out, errOut, err := try(t, c, nil, d.dump, append(clientArgs(c.Gateway), append(d.options, "app")...)...)
			if err != nil || errOut != "" {
				t.Fatalf("dump: %v\n%s", err, clip(errOut))
			}
			if strings.Contains(out, "GTID_PURGED") {
				t.Error("the dump contains GTIDs of the shard servers")
			}
			if strings.Contains(out, "_pelorus_index_") {
				t.Error("the dump contains the table of a global index")
			}
			// Only MariaDB's client understands the first line of a MariaDB dump, and MySQL's
			// client cannot log in to a MariaDB server.
			load := d.load
			if c.Flavor == servers.MariaDB {
				load = tool(t, "mariadb")
			}
			db := plainDB(t, plain)
			run(t, c, []byte(out), load, append(clientArgs(plain.Addr), "dumped")...)
			compare(t, "the plain server", want, checksums(t, db))
			for _, table := range dumpedTables {
				if _, err := c.DB("copy").Exec("DROP TABLE IF EXISTS " + table); err != nil {
					t.Fatal(err)
				}
			}
			run(t, c, []byte(out), d.load, append(clientArgs(c.Gateway), "copy")...)
			compare(t, "the other keyspace", want, checksums(t, c.DB("copy")))
		})
	}
	checkDistribution(t, c)
}

// clientArgs returns connection options that the tools of both flavors accept.
func clientArgs(addr string) []string {
	host, port, _ := strings.Cut(addr, ":")
	return []string{
		"--no-defaults", "--host=" + host, "--port=" + port, "--protocol=tcp", "--user=root",
		"--default-character-set=utf8mb4",
	}
}

// plainDB recreates the database "dumped" on a standalone server and connects to it.
func plainDB(t *testing.T, s *servers.Server) *sql.DB {
	t.Helper()
	db, err := sql.Open("mysql", "root@tcp("+s.Addr+")/")
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for _, q := range []string{"DROP DATABASE IF EXISTS dumped", "CREATE DATABASE dumped"} {
		if _, err := db.Exec(q); err != nil {
			t.Fatal(err)
		}
	}
	db, err = sql.Open("mysql", "root@tcp("+s.Addr+")/dumped")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

// fill inserts deterministic rows with all column types through the gateway.
func fill(t *testing.T, db *sql.DB) {
	t.Helper()
	r := testenv.Rand(t)
	exec := func(q string, args ...any) {
		t.Helper()
		if _, err := db.Exec(q, args...); err != nil {
			t.Fatal(err)
		}
	}
	var items, notes []string
	for i := range 3000 {
		items = append(items, fmt.Sprintf("(%d, 'item %d', %d)", i, i, i%11))
	}
	for i := range 300 {
		notes = append(notes, fmt.Sprintf("('note %d')", i))
	}
	exec("INSERT INTO item (id, name, n) VALUES " + strings.Join(items, ", "))
	exec("INSERT INTO note (txt) VALUES " + strings.Join(notes, ", "))
	for i := range 200 {
		bin := make([]byte, r.IntN(300))
		for j := range bin {
			bin[j] = byte(r.Uint32())
		}
		var col any = []string{"red", "green", "blue"}[i%3]
		if i%7 == 0 {
			col = nil
		}
		exec("INSERT INTO kinds VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", i, r.Int32()-1<<30, r.Uint64(),
			fmt.Sprintf("%d.%010d", r.Int64(), r.Int32()), r.NormFloat64(),
			fmt.Sprintf("20%02d-02-03 04:05:06.%06d", r.IntN(100), r.IntN(1000000)),
			fmt.Sprintf("-%d:11:12", r.IntN(800)), "2001-02-03",
			fmt.Sprintf(`{"k": [%d, "ä\\n"]}`, i), bin, col,
			"tab\there 'quoted' \\ \"double\"\r\n\x00\x1a 日本 🐬 "+strings.Repeat("x", r.IntN(500)))
	}
}

// checksums returns a checksum of each table's rows in primary key order.
func checksums(t *testing.T, db *sql.DB) map[string]string {
	t.Helper()
	out := map[string]string{}
	for _, table := range dumpedTables {
		rows, err := db.Query("SELECT * FROM " + table + " ORDER BY id")
		if err != nil {
			t.Fatal(err)
		}
		cols, err := rows.Columns()
		if err != nil {
			t.Fatal(err)
		}
		h, n := sha256.New(), 0
		values := make([]sql.RawBytes, len(cols))
		into := make([]any, len(cols))
		for i := range values {
			into[i] = &values[i]
		}
		for ; rows.Next(); n++ {
			if err := rows.Scan(into...); err != nil {
				t.Fatal(err)
			}
			for _, v := range values {
				fmt.Fprintf(h, "%t %d %s,", v == nil, len(v), v)
			}
		}
		if err := rows.Err(); err != nil {
			t.Fatal(err)
		}
		out[table] = fmt.Sprintf("%d rows, %s", n, hex.EncodeToString(h.Sum(nil)))
	}
	return out
}

func compare(t *testing.T, where string, want, got map[string]string) {
	t.Helper()
	for _, table := range dumpedTables {
		if got[table] != want[table] {
			t.Errorf("%s in %s: %s, want %s", table, where, got[table], want[table])
		}
		if strings.HasPrefix(want[table], "0 ") {
			t.Errorf("%s was empty before the dump", table)
		}
	}
}

// checkDistribution checks that the restored rows are spread over both shards.
func checkDistribution(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	for _, shard := range []string{"-80", "80-"} {
		var n int
		if err := c.DB("copy:" + shard).QueryRow("SELECT COUNT(*) FROM item").Scan(&n); err != nil {
			t.Fatal(err)
		}
		if n < 1000 || n > 2000 {
			t.Errorf("shard %s of copy has %d of 3000 rows", shard, n)
		}
	}
}
