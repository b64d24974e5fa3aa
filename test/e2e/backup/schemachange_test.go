package backup

import (
	"fmt"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRestoreAroundSchemaChange restores to the moment of an online schema change's cutover, and to
// a time after it. Each copy must have one definition on all shards and accept writes.
func TestRestoreAroundSchemaChange(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		f := on(t, bank.StartCluster(t, bank.Options{
			Flavor: flavor, Args: []string{"--backup-url", "file://" + servers.TempDir(t)},
		}))
		load := bank.StartLoad(t, f.DB(bank.Keyspace))
		load.WaitProgress(f.Cluster)
		f.backUp(bank.Keyspace)
		f.awaitRestorable(bank.Keyspace)
		f.run("schema apply bank --strategy online --wait --sql", "ALTER TABLE account MODIFY balance bigint NOT NULL")
		// A restore avoids the seconds around a cutover.
		after := time.Now()
		for cutover := after; after.Sub(cutover) < 3*time.Second; {
			after = f.awaitRestorable(bank.Keyspace)
		}
		load.Stop()

		renames := f.find(bank.Keyspace, "MODIFY balance")
		if len(renames) != len(bank.Shards()) {
			t.Fatalf("found %v, want only the cutover of each shard", renames)
		}
		for i, x := range []struct {
			at   time.Time
			want string
		}{{renames[0].GetTime().AsTime(), "int"}, {after, "bigint"}} {
			name := fmt.Sprint("copy", i)
			point := f.restore(bank.Keyspace, name, "--to-time", rfc3339(x.at))
			load.AuditRestored(t, f.Cluster, name, point, x.at.Add(time.Second))
			for _, shard := range bank.Shards() {
				f.expect(name+":"+shard, "SELECT data_type FROM information_schema.columns WHERE "+
					"table_schema = DATABASE() AND table_name = 'account' AND column_name = 'balance'", x.want)
			}
			db := f.DB(name)
			f.exec(db, "UPDATE account SET balance = 0")
			f.WaitFor("the agents to drop the helper tables", func() error {
				var n int
				err := db.QueryRowContext(t.Context(),
					"SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE()").Scan(&n)
				if err == nil && n != 2 {
					err = fmt.Errorf("%s has %d tables", name, n)
				}
				return err
			})
		}
	})
}
