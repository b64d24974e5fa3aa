package reshard

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// TestReshardLifecycle runs the reshard commands on one cluster under write load, without faults.
// It cancels a split with and without --keep-data. It then creates the split again, verifies it,
// switches traffic in both directions and completes it. A change feed runs throughout and must
// deliver each change exactly once.
func TestReshardLifecycle(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) {
			const rows = 5000
			targets := []string{lowShard, highShard}
			fx := start(t, flavor, 0, "--replicas=1")
			fx.Pelorus("local", "add-shards", "shop", strings.Join(targets, ","), "--replicas=0", "--dir", fx.Dir)
			feed := fx.startMirror()
			fill(t, fx.db, rows)
			fx.load, fx.model = workload.Start(t, fx.db, 1), startModel(t, fx.db, rows)
			initialTopology := fx.topology()
			reshard := func(verb string, args ...string) string {
				t.Helper()
				return fx.PelorusWithin(moveTimeout,
					append([]string{"reshard", verb, workflowID, "--wait"}, args...)...)
			}
			shards := []string{"--source-shards=" + sourceShard, "--target-shards=" + strings.Join(targets, ",")}

			for _, keep := range []bool{false, true} {
				reshard("create", shards...)
				reshard("cancel", "--keep-data="+strconv.FormatBool(keep))
				fx.checkCanceled(targets, keep, initialTopology)
			}

			reshard("create", shards...)
			if out := reshard("verify"); !strings.Contains(out, "source and target are the same") {
				t.Errorf("verify did not report equal rows:\n%s", out)
			}
			fx.switchTraffic("switch-traffic", workflowID)
			fx.checkServing(targets...)
			feed.kill()
			fx.switchTraffic("reverse-traffic", workflowID)
			fx.checkServing(sourceShard)
			feed.start() // resumes from a cursor that precedes the reversal
			fx.switchTraffic("switch-traffic", workflowID)
			reshard("complete")
			fx.checkServing(targets...)
			fx.checkNoOrphans()
			fx.checkHistory()
			fx.model.stopAndCheck()
			feed.waitInSync("-")
		})
	}
}

func (fx *fixture) checkServing(want ...string) {
	fx.t.Helper()
	if got := fx.serving(); !slices.Equal(got, want) {
		fx.t.Errorf("the serving shards are %q, want %q", got, want)
	}
}

// checkCanceled checks that the topology, the servers and `workflow doctor` show the initial state
// after a cancel. If keep is set, the targets must still have the copied rows, and checkCanceled
// drops their tables.
func (fx *fixture) checkCanceled(targets []string, keep bool, initialTopology string) {
	fx.t.Helper()
	for _, shard := range targets {
		const tables = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shop' AND " +
			"LEFT(table_name, 15) <> '_pelorus_index_'"
		primary := fx.primary("shop/" + shard)
		if got, want := fx.queryTablet(primary, tables), map[bool]string{true: "2", false: "0"}[keep]; got != want {
			fx.t.Fatalf("%s has %s tables, want %s", shard, got, want)
		}
		if keep && fx.queryTablet(primary, "SELECT COUNT(*) FROM shop.item") == "0" {
			fx.t.Fatalf("--keep-data left no rows on %s", shard)
		}
	}
	if keep {
		fx.Pelorus("schema", "apply", "shop", "--shards="+strings.Join(targets, ","), "--sql",
			"DROP TABLE item, "+workload.Table)
	}
	if now := fx.topology(); now != initialTopology {
		fx.t.Fatalf("the topology is\n%s\nand was\n%s", now, initialTopology)
	}
	fx.checkNoOrphans()
}

func (fx *fixture) checkNoOrphans() {
	fx.t.Helper()
	for _, shard := range []string{sourceShard, lowShard, highShard} {
		const orphanQuery = "SELECT (SELECT COUNT(*) FROM _pelorus.stream) + (SELECT COUNT(*) FROM " +
			"_pelorus.conflict_key) + (SELECT COUNT(*) FROM information_schema.triggers " +
			"WHERE trigger_schema = 'shop' AND trigger_name LIKE 'pelorus%')"
		if n := fx.queryTablet(fx.primary("shop/"+shard), orphanQuery); n != "0" {
			fx.t.Fatalf("%s still has %s streams, conflict keys and write block triggers", shard, n)
		}
	}
	fx.WaitFor("the doctor finds nothing", fx.noOrphans)
}

// topology returns the vschema, the shards and their primaries as text.
func (fx *fixture) topology() string {
	out := fx.Pelorus("vschema", "show", "shop")
	for line := range strings.Lines(fx.Pelorus("shard", "list")) {
		out += strings.Join(strings.Fields(line)[:3], " ") + "\n"
	}
	return out
}
