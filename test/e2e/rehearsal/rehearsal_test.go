package rehearsal

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/storefront"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

type fixture struct {
	*cluster.Cluster
	t  *testing.T
	db *sql.DB
}

func start(t *testing.T, flavor string, schema []string, args ...string) fixture {
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: append(args, "--keyspace=shop")})
	f := fixture{c, t, c.DB("shop")}
	for _, statement := range schema {
		_, err := f.db.Exec(statement)
		must(t, err)
	}
	return f
}

func (f fixture) run(name string, test func(fixture)) {
	f.t.Run(name, func(t *testing.T) { test(fixture{f.For(t), t, f.db}) })
}

func (f fixture) rehearsal(command ...string) storefront.Rehearsal {
	return storefront.Rehearsal{T: f.t, Cluster: f.Cluster, Command: command}
}

// servers returns the servers of a tablet type in some shards.
func (f fixture) servers(tabletType string, shards ...string) []devcluster.Process {
	return slices.DeleteFunc(f.Processes(), func(p devcluster.Process) bool {
		return p.Role != "mysqld" || p.TabletType != tabletType || !slices.Contains(shards, p.Shard)
	})
}

func (f fixture) onServers(list []devcluster.Process, statement string) {
	f.t.Helper()
	for _, server := range list {
		_, err := f.QueryServer(server, statement)
		must(f.t, err)
	}
}

// connect opens a session of the server's administrator, and runs some statements in it.
func (f fixture) connect(process devcluster.Process, statements ...string) *client.Conn {
	f.t.Helper()
	creds, err := credentials.Load(filepath.Join(f.Dir, "credentials.yaml"))
	must(f.t, err)
	server, err := tally.Managed(f.t.Context(), process.Tablet, client.Config{
		Addr: fmt.Sprint("127.0.0.1:", process.Port), User: creds.DBA.User,
		Password: creds.DBA.On(process).Secret(),
	})
	if errors.Is(err, tally.ErrNeedsRoot) {
		f.t.Skip(err)
	}
	must(f.t, err)
	conn, err := client.Dial(f.t.Context(), server.Login)
	must(f.t, err)
	f.t.Cleanup(func() { conn.Close() })
	for _, statement := range statements {
		_, err := conn.Exec(f.t.Context(), statement)
		must(f.t, err)
	}
	return conn
}

func (f fixture) wantRefused(words string, args ...string) {
	f.t.Helper()
	if out, err := f.Try(args...); err == nil || !strings.Contains(out+err.Error(), words) {
		f.t.Errorf("%v does not fail with %q: %v\n%s", args, words, err, out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestRehearsal rehearses a replica, and then a reshard of one shard into two.
func TestRehearsal(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			schema := storefront.Schema("SHARD BY (id)", "SHARD BY (buyer_id)")
			f := start(t, flavor, schema, "--shards=-", "--replicas=1")
			f.run("tablets", fixture.tablets)
			f.run("log", fixture.log)
			f.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=1", "--dir", f.Dir)
			f.Pelorus("reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-", "--wait")
			f.run("lag", fixture.lag)
			f.run("recopy", fixture.recopy)
			f.run("reshard", fixture.reshard)
		})
	}
}

func (f fixture) tablets() {
	f.wantRefused("is not a replica", "tablet", "rehearse", f.servers("primary", "-")[0].Tablet)
	r := f.rehearsal("tablet", "rehearse", f.servers("replica", "-")[0].Tablet)
	if res := r.Finish("--duration=1s"); res.GetClean() {
		f.t.Error("a rehearsal without reads is clean")
	}
	// Both calls can be repeated.
	if first, again := r.Start("100%"), r.Start("100%"); first.GetId() != again.GetId() {
		f.t.Error("a repeated start has replaced the rehearsal")
	}
	r.WantClean(f.db, 1000)
	if !r.Finish("--stop").GetClean() {
		f.t.Error("a repeated stop has changed the report")
	}

	// The user needs all connections that it may have, and the digests count only its own
	// statements.
	_, err := f.db.Exec("CREATE USER single IDENTIFIED BY 'Secret-1' WITH MAX_USER_CONNECTIONS 1")
	must(f.t, err)
	_, err = f.db.Exec("GRANT SELECT ON shop.buyer TO single")
	must(f.t, err)
	single, err := sql.Open("mysql", "single:Secret-1@tcp("+f.Gateway+")/shop?time_zone=%27%2B05%3A00%27")
	must(f.t, err)
	defer single.Close()
	r.Start("100%")
	storefront.Repeat(f.t, single, "SELECT name AS counted FROM buyer WHERE id = 3")
	counted := storefront.Digest(f.t, r.Finish("--stop"), "counted")
	var top struct {
		Digests []struct{ Digest, Calls string }
	}
	must(f.t, json.Unmarshal([]byte(f.Pelorus("queries", "top", "--user=single", "--json")), &top))
	want := struct{ Digest, Calls string }{counted.GetDigest(), "7"}
	if counted.GetCounts().GetEqual() != 7 || !slices.Contains(top.Digests, want) {
		f.t.Errorf("7 statements are rehearsed as %v, and counted as %v", counted, top)
	}
}

// log replays the logs that a real server has written.
func (f fixture) log() {
	primary := f.servers("primary", "-")
	r := f.rehearsal("tablet", "rehearse", f.servers("replica", "-")[0].Tablet)
	conn := f.connect(primary[0])
	for _, kind := range []string{"general_log", "slow_query_log"} {
		file := filepath.Join(servers.TempDir(f.t), kind+".log")
		_, err := conn.Exec(f.t.Context(), fmt.Sprintf("SET GLOBAL %s_file = '%s', GLOBAL %s = 1", kind, file, kind))
		must(f.t, err)
		// On MariaDB, only later sessions write to the slow log.
		logged := f.connect(primary[0])
		for _, statement := range []string{
			"SET SESSION long_query_time = 0",
			"USE shop",
			"SELECT name AS logged\nFROM buyer WHERE id = 3",
			"UPDATE buyer SET score = score + 1 WHERE id = 200",
			"SELECT name AS locked FROM buyer WHERE id = 3 FOR UPDATE",
			fmt.Sprintf("SET GLOBAL %s = 0", kind),
		} {
			_, _, err := logged.QueryAll(f.t.Context(), statement)
			must(f.t, err)
		}
		const score = "SELECT score FROM shop.buyer WHERE id = 200"
		before, err := f.QueryServer(primary[0], score)
		must(f.t, err)
		res := r.Finish("--log", file)
		after, err := f.QueryServer(primary[0], score)
		must(f.t, err)
		count := func(part string) string {
			c := storefront.Digest(f.t, res, part).GetCounts()
			return fmt.Sprint(c.GetEqual(), c.GetPlanned())
		}
		got := []string{count("logged"), count("SET score"), count("AS locked"), after}
		if want := []string{"1 0", "0 1", "0 1", before}; !res.GetClean() || !slices.Equal(got, want) {
			text, _ := os.ReadFile(file)
			f.t.Errorf("%s: got %q, want %q: %v\n%.3000s", kind, got, want, res, text)
		}
	}
}

// lag checks that a mismatch is no difference for as long as the streams are behind.
func (f fixture) lag() {
	r := f.rehearsal("reshard", "rehearse", "shop.split")
	r.Start("100%")
	f.Pelorus("reshard", "pause", "shop.split", "--wait")
	_, err := f.db.Exec("UPDATE buyer SET name = 'renamed' WHERE id = 9")
	must(f.t, err)
	storefront.Repeat(f.t, f.db, "SELECT name FROM buyer WHERE id = 9")
	f.awaitTotals(r, "the mismatches", func(totals *rehearsalv1.Counts) bool { return totals.GetUnconfirmed() == 7 })
	// A real difference would be confirmed by now.
	must(f.t, retry.Sleep(f.t.Context(), 6*time.Second))
	f.Pelorus("reshard", "resume", "shop.split", "--wait")
	if res := r.Finish("--stop"); !res.GetClean() || res.GetReport().GetTotals().GetEqual() != 7 {
		f.t.Errorf("after the streams have caught up: %v", res)
	}
}

// recopy starts a rehearsal while a table is being copied again, as happens after a client's DDL.
// The missing change must not count as a difference.
func (f fixture) recopy() {
	var blockers []*client.Conn
	for _, target := range f.servers("primary", "-80", "80-") {
		blockers = append(blockers, f.connect(target, "BEGIN", "UPDATE shop.buyer SET score = -1 WHERE id = 9"))
	}
	f.connect(f.servers("primary", "-")[0], "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
		"SET binlog_format = 'STATEMENT'", "UPDATE shop.buyer SET name = 'recopied' WHERE id = 9")
	f.WaitFor("the recopy", func() error {
		if out := f.Pelorus("reshard", "show", "shop.split"); !strings.Contains(out, "buyer is being copied again") {
			return errors.New(out)
		}
		return nil
	})
	r := f.rehearsal("reshard", "rehearse", "shop.split")
	if started := r.Start("100%"); started.GetState() != rehearsal.Running {
		f.t.Fatalf("the rehearsal has not started: %v", started)
	}
	storefront.Repeat(f.t, f.db, "SELECT name FROM buyer WHERE id = 9")
	f.awaitTotals(r, "the mismatches", func(totals *rehearsalv1.Counts) bool { return totals.GetUnconfirmed() == 7 })
	// A real difference would be confirmed by now.
	must(f.t, retry.Sleep(f.t.Context(), 6*time.Second))
	for _, blocker := range blockers {
		_, err := blocker.Exec(f.t.Context(), "ROLLBACK")
		must(f.t, err)
	}
	f.awaitTotals(r, "the verdicts", func(totals *rehearsalv1.Counts) bool { return totals.GetUnconfirmed() == 0 })
	if res := r.Finish("--stop"); !res.GetClean() || res.GetReport().GetTotals().GetEqual() != 7 {
		f.t.Errorf("after the table has been copied: %v", res)
	}
}

func (f fixture) awaitTotals(r storefront.Rehearsal, what string, areReached func(*rehearsalv1.Counts) bool) {
	f.t.Helper()
	f.WaitFor(what, func() error {
		if totals := r.Totals(); !areReached(totals) {
			return fmt.Errorf("the totals are %v", totals)
		}
		return nil
	})
}

func (f fixture) reshard() {
	r := f.rehearsal("reshard", "rehearse", "shop.split")
	switchTraffic := []string{"reshard", "switch-traffic", "shop.split", "--require-rehearsal", "--wait"}
	targets, replicas := f.servers("primary", "-80", "80-"), f.servers("replica", "-80", "80-")
	f.onServers(targets, fmt.Sprintf(storefront.PlantSlowness, "shop"))
	f.onServers(targets, fmt.Sprintf(storefront.PlantRow, "shop"))
	f.WaitFor("the replicas to get the wrong row", func() error {
		for _, replica := range replicas {
			if name, _ := f.QueryServer(replica, "SELECT name FROM shop.buyer WHERE id = 7"); name == "wrong" {
				return nil
			}
		}
		return fmt.Errorf("none has it")
	})
	// The planner refuses nothing that it accepted for one shard.
	r.WantFindings(f.db)
	out, _ := f.Try("reshard", "rehearse", "shop.split", "--report") // it is not clean
	f.t.Log(out)

	forViewer, _ := f.Try("reshard", "rehearse", "shop.split", "--report", "--token="+f.Access().ViewerToken)
	hidesRows := strings.Contains(out, "wrong") && !strings.Contains(forViewer, "wrong")
	if !hidesRows || !strings.Contains(forViewer, "is different") {
		f.t.Errorf("a viewer gets:\n%s", forViewer)
	}

	// The report outlasts the gateway.
	f.Kill("gateway-1")
	f.Up()
	storefront.WantWrongRow(f.t, r.Finish("--report"))
	f.wantRefused("is not clean", switchTraffic...)

	f.onServers(targets, "UPDATE shop.buyer SET name = 'buyer 7' WHERE id = 7")
	f.onServers(targets, "ALTER TABLE shop.visit ADD KEY token (token)")
	r.WantClean(f.DB("shop"), 3000)
	f.Pelorus(switchTraffic...)
	f.wantRefused("has been switched already", r.Command...)
}

func TestShardBy(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			f := start(t, flavor, storefront.Schema("", "SHARD BY (buyer_id)"), "--replicas=0")
			out := f.Pelorus("schema", "apply", "shop", "--strategy=online", "--postpone", "--wait", "--json",
				"--sql", "ALTER TABLE buyer SHARD BY (id)")
			var applied struct{ Migration struct{ ID string } }
			must(t, json.NewDecoder(strings.NewReader(out[strings.Index(out, "{"):])).Decode(&applied))
			id := applied.Migration.ID
			r := f.rehearsal("workflow", "rehearse", id)
			cutover := []string{"workflow", "switch-traffic", id, "--require-rehearsal", "--wait"}

			primaries := f.servers("primary", "-80", "80-")
			shadow, err := f.QueryServer(primaries[0], "SELECT table_name FROM information_schema.columns "+
				"WHERE table_schema = 'shop' AND column_name = 'city' AND table_name <> 'buyer'")
			must(t, err)
			f.onServers(primaries, "UPDATE shop."+shadow+" SET name = 'wrong' WHERE id = 7")
			r.Start("100%")
			// This write has one shard while buyer is unsharded.
			storefront.Repeat(t, f.db, storefront.PlantedRead, "UPDATE buyer SET score = score + 1, "+
				"city = (SELECT MAX(token) FROM visit WHERE visit.id = buyer.score) WHERE name = 'absent'")
			res := r.Finish("--stop")
			storefront.WantWrongRow(t, res)
			if d := storefront.Digest(t, res, "UPDATE"); d.GetCounts().GetRefused() != 7 {
				t.Errorf("the refused write is reported as %v", d)
			}
			f.wantRefused("is not clean", cutover...)

			f.onServers(primaries, "UPDATE shop."+shadow+" SET name = 'buyer 7' WHERE id = 7")
			r.WantClean(f.db, 500)
			f.Pelorus(cutover...)
		})
	}
}

// TestCost prints the p99 of paced reads with and without mirroring a tenth of them. The two
// alternate, so that both meet the same noise.
func TestCost(t *testing.T) {
	testenv.Require(t, testenv.Long)
	f := start(t, servers.MariaDB, storefront.Schema("", ""), "--shards=-", "--replicas=1")
	r := f.rehearsal("tablet", "rehearse", f.servers("replica", "-")[0].Tablet)
	latencies := map[string][]time.Duration{}
	for range 12 {
		for _, share := range []string{"0%", "10%"} {
			r.Start(share)
			for i := range 2000 {
				began := time.Now()
				_, err := f.db.Exec(fmt.Sprint("SELECT * FROM buyer WHERE id = ", 1+i%200))
				latencies[share] = append(latencies[share], time.Since(began))
				must(t, err)
				must(t, retry.Sleep(t.Context(), 500*time.Microsecond))
			}
		}
	}
	for share, all := range latencies {
		slices.Sort(all)
		t.Logf("share %s: p50 %v, p99 %v", share, all[len(all)/2], all[len(all)*99/100])
	}
	if res := r.Finish("--stop"); res.GetReport().GetTotals().GetEqual() < 2000 {
		t.Errorf("about 2,400 reads should have been mirrored: %v", res.GetReport().GetTotals())
	}
}
