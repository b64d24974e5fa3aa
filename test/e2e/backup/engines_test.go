package backup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOtherEngines backs up tables that do not use InnoDB while they are being written, and
// restores them. On MySQL, a table that the backup cannot lock is reported, and costs no other
// table a row.
func TestOtherEngines(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		f := on(t, cluster.Start(t, cluster.Options{Flavor: flavor, Config: fmt.Sprintf(
			"{keyspaces: [{name: shop, shards: 1, replicas: 0}], backups: {url: 'file://%s'}, "+
				"server_options: ['loose_enforce_storage_engine = \"\"']}", servers.TempDir(t)),
		}))
		db := f.DB("shop")
		// A gateway would substitute InnoDB.
		create := func(definition string) {
			f.exec(db, "CREATE PROCEDURE creates() CREATE TABLE "+definition, "CALL creates()",
				"DROP PROCEDURE creates")
		}
		tables := map[string]string{"safe": "InnoDB", "`ö-m`": "MyISAM", "busy": "MyISAM"}
		if flavor == servers.MySQL { // MariaDB cannot replicate an UPDATE of a CSV table
			tables["text"] = "CSV"
			tables["packed"] = "ARCHIVE"
		}
		for name, engine := range tables {
			create(name + " (n INT NOT NULL) ENGINE = " + engine)
			f.exec(db, "INSERT INTO "+name+" VALUES (1), (2)")
		}
		create("heap (n INT) ENGINE = MEMORY")
		f.exec(db, "INSERT INTO heap VALUES (1)")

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

// TestOnlyInnoDB creates tables of other engines in each way that a client has, and clones a
// replica.
func TestOnlyInnoDB(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		f := on(t, cluster.Start(t, cluster.Options{
			Flavor: flavor, Config: "{keyspaces: [{name: shop, shards: 1, replicas: 1, durability: none}]}",
		}))
		db := f.DB("shop")
		db.SetMaxOpenConns(1)
		var primary, replica devcluster.Process
		for _, p := range f.Processes() {
			if p.Tablet == "" || p.Role == "tablet" {
				continue
			}
			if readOnly, _ := f.QueryServer(p, "SELECT @@read_only + 0"); readOnly == "0" {
				primary = p
			} else {
				replica = p
			}
		}
		await := func(server devcluster.Process, query, want string) {
			f.WaitFor(query, func() error {
				if got, err := f.QueryServer(server, query); err != nil || got != want {
					return fmt.Errorf("got %q (%v), want %q", got, err, want)
				}
				return nil
			})
		}

		f.exec(db, "CREATE TABLE dumped (n INT) ENGINE = MyISAM ROW_FORMAT = FIXED")
		var level, code, message string
		must(t, db.QueryRow("SHOW WARNINGS").Scan(&level, &code, &message))
		if !strings.Contains(message, "InnoDB is used instead") {
			t.Errorf("the warning is %q", message)
		}
		if _, err := db.Exec("CREATE TABLE void (n INT) ENGINE = BLACKHOLE"); err == nil {
			t.Error("a BLACKHOLE table was created")
		}
		f.Pelorus("schema", "apply", "shop", "--sql", "CREATE TABLE applied (n INT) ENGINE = MEMORY")
		const engines = "SELECT GROUP_CONCAT(DISTINCT engine) FROM information_schema.tables " +
			"WHERE table_schema = 'shop'"
		f.expect("shop", engines, "InnoDB")

		// A dump creates its routines under this mode, with which MariaDB would not substitute.
		f.exec(db, "SET sql_mode = 'NO_ENGINE_SUBSTITUTION'",
			"CREATE PROCEDURE dumped() CREATE TEMPORARY TABLE heap (n INT) ENGINE = MEMORY", "CALL dumped()",
			"DROP PROCEDURE dumped", "SET sql_mode = DEFAULT")

		// MariaDB does not enforce the engine of a partition.
		const partitioned = "/*M! PARTITION BY HASH (n) (PARTITION p ENGINE = MyISAM) */"
		f.exec(db, "CREATE PROCEDURE creates() BEGIN CREATE TEMPORARY TABLE scratch (n INT) ENGINE = MEMORY; "+
			"PREPARE s FROM 'CREATE TABLE text (n INT NOT NULL) ENGINE = CSV'; EXECUTE s; "+
			"INSERT INTO text VALUES (1); UPDATE text SET n = 2; "+
			"CREATE TABLE coded (n INT) ENGINE = MyISAM; CREATE TABLE parted (n INT) "+partitioned+"; END",
			"CALL creates()", "DROP PROCEDURE creates",
			"CREATE TABLE counted (id INT AUTO_INCREMENT PRIMARY KEY) SHARD BY (id)", "INSERT INTO counted VALUES ()")
		await(replica, "SELECT COUNT(*) FROM shop.counted", "1")
		await(replica, engines, "InnoDB")
		await(replica, "SELECT n FROM shop.text", "2")
		if flavor == servers.MariaDB { // mariadb-backup copies MyISAM
			await(primary, "SELECT engine FROM information_schema.tables WHERE table_name = 'counter_cache'", "MyISAM")
			return
		}

		// A conversion would compute the column again in the agent's time zone.
		f.exec(db, "CREATE PROCEDURE stamps() CREATE TABLE stamped (at TIMESTAMP, "+
			"shown CHAR(19) AS (CAST(at AS CHAR)) STORED) ENGINE = MyISAM", "CALL stamps()")
		f.WaitFor("the agent's refusal", func() error {
			log, err := os.ReadFile(filepath.Join(f.Dir, "logs", "tablet-"+primary.Tablet+".log"))
			if err == nil && !strings.Contains(string(log), "stored generated column") {
				return errors.New("it is not in the log")
			}
			return err
		})
		f.exec(db, "DROP TABLE stamped")

		// InnoDB cannot number the rows of each group, so the agent cannot convert this table.
		for _, sql := range []string{
			"CREATE TABLE shop.grouped (g INT, n INT AUTO_INCREMENT, PRIMARY KEY (g, n)) ENGINE = MyISAM",
			"INSERT INTO shop.grouped (g) VALUES (1)",
		} {
			_, err := f.QueryServer(primary, sql)
			must(t, err)
		}
		f.awaitOutput("doctor", "shop.grouped")
		out, err := f.Try("tablet", "clone", replica.Tablet)
		f.WaitFor("the refusal of the clone", func() error {
			log, _ := os.ReadFile(filepath.Join(f.Dir, "logs", "control-1.log"))
			if !strings.Contains(fmt.Sprint(out, err, string(log)), "do not use InnoDB: shop.grouped") {
				return fmt.Errorf("the command has returned %v: %s", err, out)
			}
			return nil
		})
		await(replica, "SELECT COUNT(*) FROM shop.grouped", "1")
	})
}
