package backup

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// indexTables returns the names of a table's index tables on one primary of a keyspace.
func (f fixture) indexTables(keyspace, table string) string {
	f.t.Helper()
	name := "mysqld-" + f.primary(keyspace, "-80")
	for _, p := range f.Processes() {
		if p.Name == name {
			names, err := f.QueryServer(p, "SELECT COALESCE(GROUP_CONCAT(table_name ORDER BY table_name), '') "+
				"FROM information_schema.tables WHERE table_comment LIKE 'pelorus:index "+table+"/%'")
			must(f.t, err)
			return names
		}
	}
	f.t.Fatalf("%s is not running", name)
	return ""
}

// TestRestoreKeepsIndexes forges a clock skew, so that the cut of 80- lacks the last writes. Rows
// on -80 then lack their entries, and -80 has released the entries of rows that 80- still has.
func TestRestoreKeepsIndexes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		store := servers.TempDir(t)
		f := on(t, cluster.Start(t, cluster.Options{
			Flavor: flavor, Args: []string{"--backup-url", "file://" + store},
			Config: "keyspaces: [{name: shop, shards: ['-80', '80-'], replicas: 0}]",
		}))
		db := f.DB("shop")
		db.SetMaxOpenConns(1)
		const rows = 24
		insert := func(table string, id, email int) string {
			return fmt.Sprintf("INSERT INTO %s (id, email) VALUES (%d, 'é%d')", table, id, email)
		}
		for table, key := range map[string]string{"plain": "id", "mixed": "id, tag, at, kind", "former": "id"} {
			f.exec(db, "CREATE TABLE "+table+" (id int, email varchar(20) UNIQUE, "+
				"tag char(4) CHARSET latin1 DEFAULT 'ü', at timestamp(3) DEFAULT '2020-01-02 03:04:05.678', "+
				"kind enum('b', 'a') DEFAULT 'a', PRIMARY KEY ("+key+")) SHARD BY (id)")
		}
		for id := range rows {
			f.exec(db, insert("plain", id, id))
		}
		// These rows must be too old for the repair, so that only their releases lead to their
		// entries.
		for began := time.Now(); f.awaitRestorable("shop").Sub(began) < 15*time.Second; {
			f.exec(db, "DELETE FROM former", insert("former", 1, 1))
		}
		f.exec(db, insert("former", 2, 2), "RENAME TABLE former TO renamed")
		f.awaitRestorable("shop")

		skewedFrom := time.Now()
		for id := range rows {
			f.exec(db, insert("plain", 100+id, 100+id), insert("mixed", id, id),
				fmt.Sprint("DELETE FROM plain WHERE id = ", id), "BEGIN", insert("plain", 200+id, id), "ROLLBACK")
		}
		f.awaitRestorable("shop") // commit times are estimated, so leave a margin
		target := f.awaitRestorable("shop")
		f.awaitRestorable("shop")
		for _, s := range segments(t, store, "shop") {
			if s.log.Shard.GetName() == "80-" && s.ref.Time >= skewedFrom.Add(-2*time.Second).UnixMicro() {
				for _, txn := range s.GetTransactions() {
					if txn.GetTime() >= skewedFrom.UnixMicro() {
						txn.Time = new(max(txn.GetTime(), target.UnixMicro()+1))
					}
				}
				s.rewrite(t)
			}
		}
		report := f.run("backup restore --wait --json --replicas 0 shop --into copy --to-time " + rfc3339(target))
		f.expect("copy", fmt.Sprintf("SELECT SUM(id < 100) BETWEEN 1 AND %[1]d AND SUM(id >= 100) BETWEEN 1 AND %[1]d "+
			"FROM plain", rows-1), "1")
		for table, isKept := range map[string]bool{"plain": true, "mixed": true, "renamed": false} {
			original, restored := f.indexTables("shop", table), f.indexTables("copy", table)
			if original == "" || (original == restored) != isKept {
				t.Errorf("%s had the index table %q, and now has %q\n%s", table, original, restored, report)
			}
			var emails string
			must(t, f.DB("copy").QueryRowContext(t.Context(), "SELECT GROUP_CONCAT(email) FROM "+table).Scan(&emails))
			for email := range strings.SplitSeq(emails, ",") {
				f.expect("copy", "SELECT COUNT(*) FROM "+table+" WHERE email = '"+email+"'", "1")
			}
		}
		f.run("verify copy --wait")
	})
}
