package upgrade

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/release"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCountersSwitch generates AUTO_INCREMENT values through gateways of both releases, and while
// upgrade.CachedCounters becomes active. Delete it with that feature.
func TestCountersSwitch(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &fixture{t: t}
			fx.binaries = [2]string{older: release.Previous(t).Binary(t), newer: cluster.Binary(t)}
			fx.Cluster = cluster.Start(t, cluster.Options{Flavor: flavor, Bin: fx.binaries[older], Config: `
gateways: 2
keyspaces:
  - {name: shop, shards: ["-80", "80-"], replicas: 0}`})
			file := filepath.Join(t.TempDir(), "vschema.json")
			err := os.WriteFile(file, []byte(`{"sharded": true, "vindexes": {"v": {"type": "hash"}},
				"tables": {"ticket": {"column_vindexes": [{"column": "owner", "name": "v"}]}}}`), 0o600)
			if err != nil {
				t.Fatal(err)
			}
			fx.Pelorus("vschema", "apply", keyspace, "--file", file)
			fx.Pelorus("schema", "apply", keyspace, "--sql",
				"CREATE TABLE ticket (id BIGINT AUTO_INCREMENT, owner INT, PRIMARY KEY (id, owner))")

			var dbs []*sql.DB
			var names []string
			update := func(name string) {
				if err := fx.tryRestart(name, newer); err != nil {
					t.Fatalf("restart %s: %v", name, err)
				}
			}
			for _, p := range fx.Processes() {
				switch p.Role {
				case devcluster.RoleGateway:
					dbs = append(dbs, fx.open(p.Port, "root", "", keyspace))
					names = append(names, p.Name)
				case devcluster.RoleTopo, devcluster.RoleControl, devcluster.RoleTablet:
					update(p.Name)
				}
			}

			// Each gateway writes to its own shard, so no key would reveal a repeated value.
			var mu sync.Mutex
			seen := map[int64]bool{}
			var stored [2]atomic.Int64
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()
			for i, owner := range []int{1, 4} {
				wg.Go(func() {
					for retry.Sleep(ctx, 10*time.Millisecond) == nil {
						res, err := dbs[i].Exec(fmt.Sprintf("INSERT INTO ticket (owner) VALUES (%d)", owner))
						if err != nil { // the gateway is restarting
							continue
						}
						id, _ := res.LastInsertId()
						mu.Lock()
						if seen[id] {
							t.Errorf("ID %d was generated twice", id)
						}
						seen[id] = true
						mu.Unlock()
						stored[i].Add(1)
					}
				})
			}
			awaitInserts := func() {
				for i := range stored {
					want := stored[i].Load() + 50
					fx.WaitFor("inserts through "+names[i], func() error {
						if n := stored[i].Load(); n < want {
							return fmt.Errorf("%d are missing", want-n)
						}
						return nil
					})
				}
			}
			caches := func() (n int) {
				for _, p := range fx.Processes() {
					if p.Role != devcluster.RoleMysqld {
						continue
					}
					if _, err := fx.QueryServer(p, "SELECT 1 FROM _pelorus."+autoinc.Cache); err == nil {
						n++
					}
				}
				return n
			}

			for _, name := range names {
				awaitInserts()
				update(name)
			}
			awaitInserts()
			if n := caches(); n != 0 {
				t.Errorf("before finalizing, %d servers have a cache", n)
			}
			fx.WaitFor("finalizing", func() error {
				_, err := fx.Try("upgrade", "finalize")
				return err
			})
			awaitInserts()
			if n := caches(); n != 1 {
				t.Errorf("after finalizing, %d servers have a cache", n)
			}
		})
	}
}
