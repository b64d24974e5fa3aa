package backup

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOtherEngines backs up tables that do not use InnoDB while they are being written, and
// restores them. On MySQL, a table that the backup cannot lock is reported, and costs no other
// table a row.
func TestOtherEngines(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		f := on(t, cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{
			"--keyspace", "shop", "--shards", "-", "--replicas", "0", "--backup-url", "file://" + servers.TempDir(t),
		}}))
		db := f.DB("shop")
		tables := map[string]string{"safe": "InnoDB", "`ö-m`": "MyISAM", "busy": "MyISAM"}
		if flavor == servers.MySQL { // MariaDB cannot replicate an UPDATE of a CSV table
			tables["text"] = "CSV"
			tables["packed"] = "ARCHIVE"
		}
		for name, engine := range tables {
			f.exec(db, "CREATE TABLE "+name+" (n INT NOT NULL) ENGINE = "+engine,
				"INSERT INTO "+name+" VALUES (1), (2)")
		}
		f.exec(db, "CREATE TABLE heap (n INT) ENGINE = MEMORY", "INSERT INTO heap VALUES (1)")

		// The table has no key, so an event that a restore loses or repeats changes the sum.
		stop := make(chan struct{})
		var writer sync.WaitGroup
		stopWriter := sync.OnceFunc(func() { close(stop); writer.Wait() })
		defer stopWriter()
		writer.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				sql := []string{"INSERT INTO `ö-m` VALUES (1)", "UPDATE `ö-m` SET n = n + 1 LIMIT 2", "DO SLEEP(0.01)"}
				if _, err := db.ExecContext(t.Context(), sql[i%len(sql)]); err != nil {
					t.Error(err)
					return
				}
			}
		})
		locker, err := db.Conn(t.Context())
		must(t, err)
		defer locker.Close()
		isBusyLeftOut := flavor == servers.MySQL
		if isBusyLeftOut {
			_, err = locker.ExecContext(t.Context(), "LOCK TABLES busy WRITE")
			must(t, err)
		}
		base := f.backUp("shop").GetManifest().GetBases()[0]
		_, err = locker.ExecContext(t.Context(), "UNLOCK TABLES")
		must(t, err)
		stopWriter()
		if isBusyLeftOut {
			if got := strings.Join(base.GetIncompleteTables(), " "); got != "shop.busy" {
				t.Errorf("the incomplete tables are %q", got)
			}
			f.awaitOutput("doctor", "lacks the rows of shop.busy")
			delete(tables, "busy")
		}

		f.exec(db, "UPDATE busy SET n = 7", "UPDATE heap SET n = 7",
			"UPDATE safe SET n = 7 WHERE n = 1", "UPDATE `ö-m` SET n = n + 1")
		if tables["text"] != "" {
			f.exec(db, "UPDATE text SET n = 7 WHERE n = 1")
		}
		f.awaitRestorable("shop") // on MariaDB, the archive dates a transaction by its arrival
		f.restore("shop", "past", "--to-time", rfc3339(f.awaitRestorable("shop")))
		for name := range tables {
			query, want := fmt.Sprintf("SELECT CONCAT(COUNT(*), ' ', SUM(n)) FROM %s", name), ""
			must(t, db.QueryRowContext(t.Context(), query).Scan(&want))
			f.expect("past", query, want)
		}
	})
}
