// Package reshard tests resharding and related workflows on real clusters. A workload reads and
// writes through the gateway, and the final rows are compared with its history.
package reshard

import (
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// seedRows is the number of rows to copy in addition to the workload's.
const seedRows = 20_000

// moveTimeout limits a full copy or verification.
const moveTimeout = 10 * time.Minute

// fixture is a cluster with a keyspace under write load.
type fixture struct {
	*cluster.Cluster
	t    *testing.T
	db   *sql.DB
	load *workload.Workload
	// rows is the initial row count of the table item. model writes to that table and may be nil.
	rows      int
	model     *model
	writeGaps []time.Duration
}

// sampleFlavors returns all flavors in the long tier, and otherwise one that the seed selects.
func sampleFlavors(t *testing.T) []string {
	flavors := servers.Flavors()
	if testenv.AtLeast(testenv.Long) {
		return flavors
	}
	return []string{flavors[testenv.Rand(t, "flavor").IntN(len(flavors))]}
}

func start(t *testing.T, flavor string, rows int, args ...string) *fixture {
	t.Helper()
	return startWith(t, rows, cluster.Options{
		Flavor: flavor, Args: append([]string{"--keyspace=shop", "--shards=-"}, args...),
	})
}

// startWith is like start for any cluster that has a keyspace named shop.
func startWith(t *testing.T, rows int, o cluster.Options) *fixture {
	t.Helper()
	fx := &fixture{t: t, rows: rows, Cluster: cluster.Start(t, o)}
	fx.db = fx.DB("shop")
	fx.Pelorus("schema", "apply", "shop", "--sql", workload.DDL+"; "+itemDDL)
	fx.exec("ALTER VSCHEMA CREATE VINDEX numeric USING numeric",
		"ALTER VSCHEMA ON "+workload.Table+" ADD VINDEX numeric(id)",
		"ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
	fx.WaitFor("the tables at the gateway", func() error {
		_, err := fx.db.Exec("DELETE FROM item WHERE id = 1")
		return err
	})
	fill(t, fx.db, rows)
	return fx
}

func (fx *fixture) exec(statements ...string) {
	fx.t.Helper()
	for _, s := range statements {
		if _, err := fx.db.Exec(s); err != nil {
			fx.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

// count reads a number through the gateway.
func (fx *fixture) count(query string) int {
	fx.t.Helper()
	var n int
	if err := fx.db.QueryRow(query).Scan(&n); err != nil {
		fx.t.Fatalf("%s: %v", query, err)
	}
	return n
}

// switchTraffic switches or reverses traffic under load and logs the write downtime.
func (fx *fixture) switchTraffic(verb, name string) {
	fx.t.Helper()
	if err := fx.load.WaitProgress(20, time.Minute); err != nil {
		fx.t.Fatal(err)
	}
	from := time.Now()
	fx.PelorusWithin(moveTimeout, "workflow", verb, name, "--wait")
	if err := fx.load.WaitProgress(20, time.Minute); err != nil {
		fx.t.Fatalf("after %s: %v", verb, err)
	}
	stats := fx.load.StatsSince(from)
	fx.writeGaps = append(fx.writeGaps, stats.Gap)
	fx.t.Logf("%s: writes paused for %v, %d acknowledged", verb, stats.Gap.Round(time.Millisecond), stats.Acknowledged)
	if len(stats.Errors) > 0 || len(stats.Stale) > 0 || stats.Unknown > 0 {
		fx.t.Errorf("%s affected clients: errors %q, stale %q, unknown outcomes %q",
			verb, stats.Errors, stats.Stale, stats.UnknownErrors)
	}
}

// checkHistory compares the stored rows with the workload's history.
func (fx *fixture) checkHistory() {
	fx.t.Helper()
	v, err := fx.load.Check(fx.t.Context(), fx.db)
	if err != nil {
		fx.t.Fatal(err)
	}
	if len(v.Lost)+len(v.Unexpected)+len(v.Torn) > 0 {
		fx.t.Errorf("of %d rows: lost %v, present although reported as failed %v, torn %v",
			v.Checked, v.Lost, v.Unexpected, v.Torn)
	}
}

// serving returns the serving shards of shop.
func (fx *fixture) serving() []string {
	var out []string
	for line := range strings.SplitSeq(fx.Pelorus("shard", "list"), "\n") {
		if f := strings.Fields(line); len(f) > 1 && f[1] == "true" && strings.HasPrefix(f[0], "shop/") {
			out = append(out, strings.TrimPrefix(f[0], "shop/"))
		}
	}
	slices.Sort(out)
	return out
}

// TestSplitAndMerge splits one shard into two, reverses traffic and switches again. It then
// reshards to four, two and finally one shard. Clients must see no errors. The long tier uses
// 2,000,000 rows.
func TestSplitAndMerge(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			rows, args := seedRows, []string{"--replicas=1"}
			if testenv.AtLeast(testenv.Long) {
				rows, args = 2_000_000, []string{"--replicas=0"}
			}
			fx := start(t, flavor, rows, args...)
			fx.Pelorus("local", "add-shards", "shop", "-80,80-", args[0], "--dir", fx.Dir)
			fx.load = workload.Start(t, fx.db, 1)
			fx.model = startModel(t, fx.db, rows)
			fx.reshard("shop.split", []string{"-"}, []string{"-80", "80-"}, "switch-traffic", "reverse-traffic",
				"switch-traffic")
			fx.Pelorus("local", "add-shards", "shop", "-40,40-80,80-c0,c0-", "--replicas=0", "--dir", fx.Dir)
			fx.reshard("shop.more", []string{"-80", "80-"}, []string{"-40", "40-80", "80-c0", "c0-"}, "switch-traffic")
			fx.reshard("shop.less", []string{"-40", "40-80", "80-c0", "c0-"}, []string{"-80", "80-"}, "switch-traffic")
			fx.reshard("shop.merge", []string{"-80", "80-"}, []string{"-"}, "switch-traffic")
			fx.checkHistory()
			fx.model.stopAndCheck()
			slices.Sort(fx.writeGaps)
			t.Logf("write downtime: median %v, worst %v", fx.writeGaps[len(fx.writeGaps)/2].Round(time.Millisecond),
				fx.writeGaps[len(fx.writeGaps)-1].Round(time.Millisecond))
			fx.WaitFor("no orphans", fx.noOrphans)
		})
	}
}

// reshard copies all rows, runs the given traffic commands and completes the workflow.
func (fx *fixture) reshard(name string, from, to []string, verbs ...string) {
	fx.t.Helper()
	began := time.Now()
	fx.PelorusWithin(moveTimeout, "reshard", "create", name, "--source-shards="+strings.Join(from, ","),
		"--target-shards="+strings.Join(to, ","), "--wait")
	fx.t.Logf("%s: %d rows copied in %v", name, fx.rows, time.Since(began).Round(time.Millisecond))
	for _, verb := range verbs {
		fx.switchTraffic(verb, name)
	}
	fx.Pelorus("reshard", "complete", name, "--wait")
	fx.checkServing(to...)
}

// noOrphans returns an error if `workflow doctor` lists anything, including kept tables.
func (fx *fixture) noOrphans() error {
	out, err := fx.Try("workflow", "doctor")
	if err != nil || !strings.Contains(out, "no orphans found") {
		return errors.Join(errors.New(out), err)
	}
	return nil
}

// acceptCode accepts the code without a record for which a command is refused.
func (fx *fixture) acceptCode(command string) {
	fx.t.Helper()
	out, err := fx.Try(strings.Fields(command + " --dry-run")...)
	accept := regexp.MustCompile(`schema apply \S+ --accept-code \w+`).FindString(fmt.Sprint(out, err))
	if accept == "" {
		fx.t.Fatalf("%s was not refused for its code: %s%v", command, out, err)
	}
	fx.expect(0, accept)
}
