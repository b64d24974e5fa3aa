package reshard

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestChangeFeedAcrossShardBy reads the feed of a compact database while it is spread and its rows
// change shards. The feed must have each update once and in order, and none of the copied rows.
func TestChangeFeedAcrossShardBy(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{
				Flavor: flavor, Config: `keyspaces: [{name: shop, shards: ["-80", "80-"], replicas: 0}]`,
			})
			execOn(t, c.DB("shop"), "CREATE DATABASE tenant")
			fx := &fixture{t: t, Cluster: c, db: c.DB("tenant")}
			fx.exec(tenantItemDDL)
			current, late := fx.startMirrorOf("tenant"), fx.startMirrorOf("tenant")
			late.kill()
			fx.exec("INSERT INTO item VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0)")

			ctx, cancel := context.WithCancel(t.Context())
			var writer sync.WaitGroup
			stop := func() { cancel(); writer.Wait() }
			defer stop()
			writer.Go(func() {
				for i := 0; retry.Sleep(ctx, 5*time.Millisecond) == nil; i++ {
					if _, err := fx.db.Exec("UPDATE item SET n = n + 1 WHERE id = ?", i%8+1); err != nil {
						t.Errorf("update a row: %v", err)
						return
					}
				}
			})
			for _, clause := range []string{"(id)", "(id) USING xxhash", "NONE"} {
				fx.exec("ALTER TABLE item SHARD BY " + clause)
			}
			stop()

			late.start() // it reads the binlogs of all three moves at once
			for _, m := range []*mirror{current, late} {
				m.waitInSync("-")
				isLast := func(statement string) bool { return strings.Contains(statement, "SHARD BY NONE") }
				fx.WaitFor("the last statement", func() error {
					return m.check(func() bool { return slices.ContainsFunc(m.statements, isLast) })
				})
			}
		})
	}
}
