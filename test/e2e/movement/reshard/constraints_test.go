package reshard

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// constraintsVSchema does not probe for duplicates in ticket, so the test can count them.
const constraintsVSchema = `{"sharded": true, "vindexes": {"v": {"type": "hash"}}, "tables": {
	"ticket": {"column_vindexes": [{"column": "owner", "name": "v"}], "shard_local": ["unique_keys"]},
	"rates": {"type": "reference"}}}`

// TestConstraints generates IDs while tables are moved, resharded and reparented. It then checks
// the commands that guard the placement of rows.
func TestConstraints(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: `
keyspaces:
  - {name: commerce, shards: ["0"], replicas: 0}
  - {name: shop, shards: ["-"], replicas: 1}`})}
			fx.db = fx.DB("commerce")
			file := func(text string) string {
				path := filepath.Join(t.TempDir(), "file")
				must(t, os.WriteFile(path, []byte(text), 0o600))
				return " --file " + path
			}
			byHash := "vschema apply shop" + file(constraintsVSchema)
			byXXHash := "vschema apply shop" + file(strings.Replace(constraintsVSchema, "hash", "xxhash", 1))
			fx.exec("CREATE TABLE ticket (id INT AUTO_INCREMENT PRIMARY KEY, owner INT NOT NULL)",
				"CREATE TABLE rates (id INT AUTO_INCREMENT PRIMARY KEY, at TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE "+
					"NOW(6), v INT)",
				"INSERT INTO rates (v) VALUES (1)")
			fx.expect(0, byHash)
			fx.expect(0, "vschema show shop", `"shard_local"`)
			stop := fx.generateTickets()
			fx.expect(0, "database move-tables shop.in --source=commerce --all-tables --wait")
			for _, verb := range []string{
				"switch-traffic", "reverse-traffic", "switch-traffic", "complete --keep-routing-rules",
			} {
				fx.expect(0, "workflow "+verb+" shop.in --wait")
			}
			fx.expect(0, "reparent planned shop/-")
			fx.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", fx.Dir)
			fx.expect(0, "reshard create shop.r --source-shards=- --target-shards=-80,80- --wait")
			fx.expect(3, byXXHash, "workflow")
			for _, verb := range []string{"switch-traffic", "reverse-traffic", "switch-traffic", "complete"} {
				fx.expect(0, "reshard "+verb+" shop.r --wait")
			}
			stop()
			if n := fx.count("SELECT COUNT(*) - COUNT(DISTINCT id) FROM ticket"); n != 0 {
				t.Errorf("%d duplicate IDs", n)
			}

			fx.db = fx.DB("shop")
			fx.exec("INSERT INTO rates (v) VALUES (1)", "UPDATE rates SET v = 2")
			fx.expect(0, "verify shop --tables rates --wait", `\b2 rows were compared`)
			execOn(t, fx.DB("shop:80-"), "UPDATE rates SET v = 3 WHERE id = 2", "INSERT INTO ticket VALUES (-1, 1)")
			fx.expect(1, "verify shop --wait", `\(2\) is different, compared with shop/-80`,
				`\(-1\) belongs on another`)

			fx.expect(3, byXXHash, "PLR1661", "--force")
			fx.expect(0, byXXHash+" --force --dry-run")
			fx.expect(3, "schema apply shop"+file("ALTER TABLE ticket MODIFY owner DOUBLE"), "PLR1661")
			event := file(
				"CREATE EVENT e ON SCHEDULE EVERY 1 DAY DISABLE DO DELETE FROM ticket WHERE id = 'a''' LIMIT 1")
			fx.expect(0, "schema apply shop --shards=-80,80-"+event)
			if out, err := fx.Try("doctor"); !strings.Contains(out, "event shop.e runs on one server, but its use of") {
				t.Errorf("doctor: %s, %v", out, err)
			}
			fx.expect(0, "schema apply shop --shards=-80,80-"+file("TRUNCATE ticket"))
			fx.exec("INSERT INTO ticket (owner) VALUES (4)")
			if id := fx.count("SELECT id FROM ticket"); id != 1 {
				t.Errorf("got ID %d after TRUNCATE", id)
			}
			fx.exec("DELETE FROM ticket")
			fx.expect(0, byXXHash)

			fx.Kill("topo")
			fx.exec("INSERT INTO rates (v) VALUES (5)")
			if id := fx.count("SELECT id FROM rates WHERE v = 5"); id != 3 {
				t.Errorf("got ID %d without etcd", id)
			}
		})
	}
}

func (fx *fixture) generateTickets() (stop func()) {
	ctx, cancel := context.WithCancel(fx.t.Context())
	var wg sync.WaitGroup
	fx.t.Cleanup(wg.Wait)
	for owner := 2; owner <= 4; owner++ {
		wg.Go(func() {
			for retry.Sleep(ctx, time.Duration(owner*owner)*5*time.Millisecond) == nil {
				if _, err := fx.db.Exec(fmt.Sprintf("INSERT INTO ticket (owner) VALUES (%d)", owner)); err != nil {
					fx.t.Errorf("insert: %v", err)
					return
				}
			}
		})
	}
	return func() {
		cancel()
		wg.Wait()
	}
}
