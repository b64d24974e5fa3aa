package reshard

import (
	"context"
	"database/sql"
	"fmt"
	"regexp"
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

const totalsQuery = "SELECT k, COUNT(*) AS n, SUM(COALESCE(v, 0)) AS total FROM sale GROUP BY k"

// followingFixture materializes totalsQuery from shop into reports.totals.
type followingFixture struct {
	*eventFixture
	reports *sql.DB
	// writes counts the rows that check has inserted.
	writes int
}

// TestMaterializationFollows changes the source table and reshards both keyspaces. The result must
// become correct after each step, and a reader must never find it empty.
func TestMaterializationFollows(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &followingFixture{eventFixture: &eventFixture{
				id: "reports.m", sharded: true,
				fixture: startWith(t, 0, cluster.Options{Flavor: flavor, Config: twoShardsAndReports}),
			}}
			fx.reports, fx.sources = fx.DB("reports"), []*sql.DB{fx.adminOf("shop/-80"), fx.adminOf("shop/80-")}
			fx.addTable("sale", partitioned, 5000)
			fx.exec("INSERT INTO sale SELECT id + 10000, k, v FROM sale")
			fx.Pelorus("database", "materialize", fx.id, "--source=shop", "--query="+totalsQuery, "--into=totals",
				"--wait")
			execOn(t, fx.reports, "CREATE INDEX by_total ON totals (total)")
			stop := fx.watchResult()

			for _, wait := range []string{"", " --wait"} {
				fx.expect(3, "database move-tables reports.x --source=shop --tables=sale"+wait,
					"reports.m materializes")
			}
			fx.tableChanges()
			fx.reshardSource()
			stop()
			fx.reshardTarget()
			if got := queryAll([]*sql.DB{fx.reports}, "SHOW CREATE TABLE totals"); !strings.Contains(got[0],
				"by_total") {
				t.Errorf("the result has lost its index: %s", got)
			}
			fx.do("cancel --wait")
			if got := queryAll([]*sql.DB{fx.adminOf("reports/-80"), fx.adminOf("reports/80-"), fx.adminOf("reports/-")},
				"SHOW TABLES"); len(got) > 0 {
				t.Errorf("after the cancel, reports has %q", got)
			}
			fx.WaitFor("no orphans", fx.noOrphans)
		})
	}
}

func (fx *followingFixture) tableChanges() {
	fx.runOn(fx.sources[:1], "sale", "ALTER TABLE @ TRUNCATE PARTITION p1")
	fx.runOn(fx.sources, "sale", "ALTER TABLE @ DROP PARTITION p0", "ALTER TABLE @ ADD KEY (k)")
	fx.check("partition rotation")
	fx.runOn(fx.sources, "sale", replaceTable("ADD w INT FIRST, MODIFY v BIGINT")...)
	fx.exec("UPDATE sale SET v = 1 << 40 WHERE k = 100")
	fx.check("a replaced table")
	fx.Pelorus("schema", "apply", "shop", "--strategy=auto", "--wait", "--sql", "ALTER TABLE sale MODIFY w BIGINT")
	fx.check("an online schema change")
	migration := regexp.MustCompile(`shop\.sale-\w+`).FindString(fx.Pelorus("workflow", "list"))
	fx.Pelorus("workflow", "complete", migration, "--wait")

	fx.do("pause --wait")
	fx.exec("DELETE FROM sale WHERE id % 7 = 0")
	fx.purgeBinlogs(fx.sources[1])
	fx.do("resume")
	fx.check("a purge")

	fx.runOn(fx.sources, "sale", "ALTER TABLE @ CHANGE v renamed BIGINT")
	fx.expect(3, "workflow verify reports.m --wait", "has no column v")
	fx.runOn(fx.sources, "sale", "ALTER TABLE @ CHANGE renamed v BIGINT")
	fx.check("a column's return")
}

func (fx *followingFixture) reshardSource() {
	fx.Pelorus("local", "add-shards", "shop", "-", "--replicas=0", "--dir", fx.Dir)
	fx.expect(0, "reshard create shop.r --source-shards=-80,80- --target-shards=- --wait")
	for _, verb := range []string{"switch-traffic", "reverse-traffic"} {
		fx.expect(0, "reshard "+verb+" shop.r --wait")
		fx.check(verb + " of the source")
	}
	fx.do("pause --wait")
	fx.expect(0, "reshard switch-traffic shop.r --wait")
	fx.exec("DELETE FROM sale WHERE id % 11 = 0")
	fx.expect(0, "reshard complete shop.r --remove-shards --discard-undo --wait")
	fx.do("resume")
	fx.check("the end of the source's reshard")
	fx.do("show", "shop/- +replicating", "keyspace shop was resharded")
}

func (fx *followingFixture) reshardTarget() {
	execOn(fx.t, fx.reports, "ALTER VSCHEMA CREATE VINDEX hash USING xxhash",
		"ALTER VSCHEMA ON totals ADD VINDEX hash(n)")
	fx.Pelorus("local", "add-shards", "reports", "-80,80-", "--replicas=0", "--dir", fx.Dir)
	const create = "reshard create reports.r --source-shards=- --target-shards=-80,80-"
	fx.expect(3, create, "reports.m.*sharding column n")
	execOn(fx.t, fx.reports, "ALTER VSCHEMA ON totals DROP VINDEX hash", "ALTER VSCHEMA ON totals ADD VINDEX hash(k)")
	fx.check("the change of the target's vschema")
	defer fx.watchResult()()
	fx.expect(0, create+" --wait")
	for _, verb := range []string{"switch-traffic", "reverse-traffic", "switch-traffic"} {
		fx.expect(0, "reshard "+verb+" reports.r --wait")
		fx.check(verb + " of the target")
	}
	fx.expect(0, "reshard complete reports.r --wait")
	fx.check("the end of the target's reshard")
}

// check writes to the source and waits until the result reflects that.
func (fx *followingFixture) check(after string) {
	fx.t.Helper()
	fx.writes++
	fx.exec(fmt.Sprintf("INSERT INTO sale (id, k, v) VALUES (%d, %d, 1)", 50_000+fx.writes, 200+fx.writes),
		fmt.Sprintf("UPDATE sale SET v = v + 1 WHERE id %% 50 = %d", fx.writes))
	fx.WaitFor("the result after "+after, func() error {
		want := queryAll([]*sql.DB{fx.db}, totalsQuery)
		if got := queryAll([]*sql.DB{fx.reports}, "SELECT k, n, total FROM totals"); !slices.Equal(got, want) {
			return fmt.Errorf("%d groups, want %d: %.100q\n%s", len(got), len(want), got,
				fx.Pelorus("workflow", "show", fx.id))
		}
		return nil
	})
	fx.do("verify --wait", "no_difference")
}

// watchResult keeps checking that the result has most of its groups, until stop is called.
func (fx *followingFixture) watchResult() (stop func()) {
	ctx, cancel := context.WithCancel(fx.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(ctx, 50*time.Millisecond) == nil {
			var n int
			if err := fx.reports.QueryRow("SELECT COUNT(*) FROM totals").Scan(&n); err != nil || n < 4000 {
				fx.t.Errorf("a reader found %d groups: %v", n, err)
				return
			}
		}
	})
	stop = func() { cancel(); wg.Wait() }
	fx.t.Cleanup(stop)
	return stop
}
