package reshard

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// counted is a table whose IDs two gateways generate in turn.
type counted struct {
	fx       *fixture
	name     string
	gateways []*sql.DB
	inserts  int
	last     int64
}

// tableIn returns a table name whose counter has a keyspace ID with a first byte in [from, to).
func tableIn(from, to int) string {
	for i := 0; ; i++ {
		name := fmt.Sprint("t", i)
		if first := int(autoinc.KeyspaceID("shop", name)[0]); from <= first && first < to {
			return name
		}
	}
}

// Rows of these owners are on shards -80 and 80-.
const lowOwner, highOwner = 1, 4

// insert adds a row through the next gateway, and checks that its ID is the highest so far.
func (c *counted) insert(owner int) error {
	c.inserts++
	res, err := c.gateways[c.inserts%len(c.gateways)].Exec(
		fmt.Sprintf("INSERT INTO %s (owner) VALUES (%d)", c.name, owner))
	if err != nil {
		return err
	}
	id, err := res.LastInsertId()
	if err == nil && id <= c.last {
		c.fx.t.Fatalf("%s: ID %d follows %d", c.name, id, c.last)
	}
	c.last = id
	return err
}

// consecutive checks that the next n IDs leave no gap.
func (c *counted) consecutive(when string, n int, owners ...int) {
	c.fx.t.Helper()
	want := c.last + int64(n)
	for i := range n {
		must(c.fx.t, c.insert(owners[i%len(owners)]))
	}
	if c.last != want {
		c.fx.t.Fatalf("%s %s: the last ID is %d, want %d", c.name, when, c.last, want)
	}
}

// resume waits until both gateways can insert again. The IDs may have a gap.
func (c *counted) resume(owner int) {
	c.fx.t.Helper()
	for range c.gateways {
		c.fx.WaitFor("an insert into "+c.name, func() error {
			err := c.insert(owner)
			if err != nil {
				c.inserts-- // the same gateway tries again
			}
			return err
		})
	}
}

// TestCounters takes AUTO_INCREMENT counters through everything that replaces their server.
func TestCounters(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: `
gateways: 2
keyspaces:
  - {name: shop, shards: ["-80", "80-"], replicas: 1}`})}
			fx.db = fx.DB("shop")
			var gateways []*sql.DB
			var gatewayNames []string
			for _, p := range fx.Processes() {
				if p.Role == devcluster.RoleGateway {
					db, err := sql.Open("mysql", fmt.Sprintf("root@tcp(127.0.0.1:%d)/shop", p.Port))
					must(t, err)
					t.Cleanup(func() { db.Close() })
					gateways = append(gateways, db)
					gatewayNames = append(gatewayNames, p.Name)
				}
			}
			// The reshard below moves the counters of low and unused, but not that of high.
			low := &counted{fx: fx, name: tableIn(0x40, 0x80), gateways: gateways}
			unused := &counted{fx: fx, name: tableIn(0, 0x40), gateways: gateways}
			high := &counted{fx: fx, name: tableIn(0x80, 0x100), gateways: gateways}
			var entries []string
			for _, c := range []*counted{low, unused, high} {
				entries = append(entries, `"`+c.name+`": {"column_vindexes": [{"column": "owner", "name": "v"}]}`)
			}
			file := filepath.Join(t.TempDir(), "vschema.json")
			must(t, os.WriteFile(file, []byte(`{"sharded": true, "vindexes": {"v": {"type": "hash"}}, "tables": {`+
				strings.Join(entries, ", ")+"}}"), 0o600))
			fx.expect(0, "vschema apply shop --file "+file)
			for _, c := range []*counted{low, unused, high} {
				fx.Pelorus("schema", "apply", "shop", "--sql",
					"CREATE TABLE "+c.name+" (id BIGINT AUTO_INCREMENT, owner INT, PRIMARY KEY (id, owner))")
			}
			low.resume(lowOwner)
			high.resume(highOwner)

			// An insert is one call and one INSERT, and commits only its row.
			meter := fx.Tally()
			for c, owner := range map[*counted]int{low: lowOwner, high: highOwner} {
				meter.Count(t, func() { c.consecutive("on one shard", 50, owner) }).
					Expect(t, tally.Counts{Statements: 100, Commits: 50, Servers: 1})
			}
			must(t, meter.Close())

			// The agent of the other shard reports a row that no gateway has seen.
			execOn(t, fx.adminOf("shop/80-"), fmt.Sprintf("INSERT INTO %s VALUES (5000000, %d)", low.name, highOwner))
			fx.WaitFor("the counter to pass a direct write", func() error {
				if err := low.insert(lowOwner); err != nil || low.last > 5000000 {
					return err
				}
				return fmt.Errorf("it is at %d", low.last)
			})

			for range 2 { // the first primary returns with its old cache
				fx.expect(0, "reparent planned shop/-80")
				low.resume(highOwner)
				low.consecutive("after a reparent", 4, lowOwner, highOwner)
			}
			server := "mysqld-" + fx.primary("shop/-80")
			fx.Kill(server)
			low.resume(highOwner)
			high.consecutive("after the crash of another shard", 4, highOwner)
			fx.WaitFor("a healthy cluster", func() error {
				if out, err := fx.Try("status"); err != nil || strings.Contains(out, "degraded") {
					return fmt.Errorf("%s (%v)", out, err)
				}
				return nil
			})
			low.resume(lowOwner)

			fx.Pelorus("local", "add-shards", "shop", "-40,40-80", "--replicas=0", "--dir", fx.Dir)
			fx.expect(0, "reshard create shop.r --source-shards=-80 --target-shards=-40,40-80 --wait")
			for _, verb := range []string{"switch-traffic", "reverse-traffic", "cancel"} {
				fx.expect(0, "reshard "+verb+" shop.r --wait")
				// The rows of the other shard are not part of the reshard.
				low.consecutive("after "+verb, 4, highOwner)
				high.consecutive("after "+verb, 4, lowOwner, highOwner)
			}

			// New gateways need only the shards of the counter and of the row, even for a table's
			// first insert.
			for _, role := range []string{devcluster.RoleTablet, devcluster.RoleMysqld} {
				for _, p := range fx.Processes() {
					if p.Role == role && p.Shard == "80-" {
						fx.Kill(p.Name)
					}
				}
			}
			for _, name := range gatewayNames {
				fx.Pelorus("local", "restart", name, "--dir", fx.Dir)
			}
			low.resume(lowOwner)
			unused.resume(lowOwner)
			unused.consecutive("with a shard down", 4, lowOwner)
		})
	}
}
