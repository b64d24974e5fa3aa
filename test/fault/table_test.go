package fault

import (
	"database/sql"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// TestTable runs the fault table. For each flavor it starts a multi-host cluster with a continuous
// write workload, and injects each fault PELORUS_ROUNDS times (default 1). The results of each
// fault are logged as a table row; `make table` adds the header.
//
// A lost row, an unexpected error or a stale read fails the test, and writes must succeed before
// the fault is reverted. The downtime is reported next to its target. Only `make table`, which
// needs an idle machine, fails on downtime during a fault that allows none.
func TestTable(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o := site.Options{Flavor: flavor, Controls: controls, Gateways: 2}
			// This has a cluster of its own, which is gone before the next one starts.
			t.Run("aged", func(t *testing.T) { runAged(t, o) })
			runFaults(t, o, selectedFaults(t))
		})
	}
}

// TestPrimaryPartition partitions the primary from the cluster. A replica must be promoted without
// lost writes or stale reads. TestTable also ends the partition and waits for the old primary to
// rejoin.
func TestPrimaryPartition(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	lan.SkipIfUnsupported(t)
	partition := faults[slices.IndexFunc(faults, func(f fault) bool { return f.name == "host_partitioned" })]
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			s := newSiteFixture(t, site.Options{Flavor: flavor, Gateways: 2})
			old, began := s.Primary(s.shard()), time.Now()
			s.startWorkload()
			direct := s.startDirectWriter(old)
			s.waitWrites()
			partition.inject(s)
			s.waitReplaced(old)
			s.waitWrites()
			direct.check()
			s.checkRound(partition, s.load.StatsSince(began))
		})
	}
}

// TestCrossCell runs part of the fault table with commits that need a semi-sync ACK from another
// cell. One replica shares the first primary's cell, so its ACK does not count.
func TestCrossCell(t *testing.T) {
	testenv.Require(t, testenv.Long)
	chosen := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool {
		return !slices.Contains([]string{"both_killed", "host_partitioned", "planned"}, f.name)
	})
	for i := range chosen {
		chosen[i].name, chosen[i].maxRounds = "cross_cell_"+chosen[i].name, 3
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			runFaults(t, site.Options{
				Flavor: flavor, Controls: controls, Gateways: 2, Cells: []string{"zone1", "zone1", "zone2"},
				Durability: "cross_cell",
			}, chosen)
		})
	}
}

// runFaults runs each fault as a subtest. The cluster is started only if -run selects at least one
// of them.
func runFaults(t *testing.T, o site.Options, faults []fault) {
	t.Helper()
	lan.SkipIfUnsupported(t)
	o.ProductionTimeouts = long()
	o.KeepBlockers = true // several faults need a replica that stays locked
	getFixture := sync.OnceValue(func() *siteFixture { return newSiteFixture(t, o) })
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) { getFixture().forSubtest(t).runFault(f) })
	}
}

// selectedFaults returns the faults for this run. Those that take many minutes run only under `make
// table`, which sets PELORUS_ROUNDS.
func selectedFaults(t *testing.T) []fault {
	t.Helper()
	if measuring() {
		return slices.Concat(faults, detectionFaults, []fault{
			{name: "heavy_load", inject: heavyLoad, wantNoRecovery: true, wantNoDowntime: true, maxRounds: 1},
		}, controlCrashFaults(t))
	}
	if long() {
		return slices.Concat(faults, detectionFaults)
	}
	return slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.long })
}

// measuring reports whether this is a timing run: `make table` on an otherwise idle machine.
func measuring() bool { return os.Getenv("PELORUS_ROUNDS") != "" && long() }

// maxWriteGap is the longest gap between acknowledged writes that does not count as downtime.
// Two seconds is shorter than a lease expiry or a failover, and longer than any pause observed with
// a loaded cluster on two CPUs.
const maxWriteGap = 2 * time.Second

// rounds returns how many times each fault is injected.
func rounds(t testing.TB) int {
	t.Helper()
	text := os.Getenv("PELORUS_ROUNDS")
	if text == "" {
		return 1
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		t.Fatalf("PELORUS_ROUNDS is %q, want a positive integer", text)
	}
	return n
}

const (
	// controls is the number of control nodes in a siteFixture.
	controls = 2
	// resumeTimeout is the write downtime after which a round fails. It is far above the targets.
	resumeTimeout = time.Minute
	// healthTimeout is the time allowed for the cluster to become healthy after a fault.
	healthTimeout = 2 * time.Minute
	// progressRows is the number of acknowledged rows per shard that shows that writes succeed.
	progressRows = 20
)

// siteFixture is a multi-host cluster with the tables for a recorded workload.
type siteFixture struct {
	t *testing.T
	*site.Cluster
	db *sql.DB
	// failpointBinary builds the failpoint control binary on first use and returns its path.
	failpointBinary func() string
	// marks counts the marker rows that waitHealthy has written.
	marks *int
	// load is the workload of the current fault.
	load *workload.Workload
}

func newSiteFixture(t *testing.T, o site.Options) *siteFixture {
	t.Helper()
	began := time.Now()
	c := site.Start(t, o)
	t.Logf("%s: started after %.1f s", o.Flavor, time.Since(began).Seconds())
	s := &siteFixture{
		t: t, Cluster: c, db: c.DB(0, site.Keyspace), marks: new(int),
		failpointBinary: sync.OnceValue(func() string { return cluster.FailpointBinary(t) }),
	}
	ddl := []string{
		workload.DDL, "CREATE TABLE mark (id BIGINT UNSIGNED NOT NULL PRIMARY KEY)",
		"CREATE TABLE direct_write (id BIGINT UNSIGNED NOT NULL PRIMARY KEY)",
		"CREATE TABLE heavy (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, pad TEXT NOT NULL)",
	}
	for _, q := range ddl {
		c.Pelorus("schema", "apply", site.Keyspace, "--sql", q)
	}
	for _, q := range []string{
		"CREATE VINDEX numeric USING numeric", "ON workload ADD VINDEX numeric(id)", "ON mark ADD VINDEX numeric(id)",
		"ON direct_write ADD VINDEX numeric(id)",
		"ON heavy ADD VINDEX numeric(id)",
	} {
		if _, err := s.db.Exec("ALTER VSCHEMA " + q); err != nil {
			t.Fatal(err)
		}
	}
	c.WaitFor("the tables at the gateway", func() error {
		_, err := s.db.Exec("DELETE FROM " + workload.Table + " WHERE id = 1")
		return err
	})
	s.waitHealthy()
	t.Logf("%s: ready after %.1f s", o.Flavor, time.Since(began).Seconds())
	return s
}

// forSubtest returns a copy of the fixture bound to a subtest.
func (s *siteFixture) forSubtest(t *testing.T) *siteFixture {
	sub := *s
	sub.t, sub.Cluster = t, s.For(t)
	return &sub
}

// shard returns the shard into which faults are injected.
func (s *siteFixture) shard() string { return s.Shards()[0] }

// faultStats accumulates the results of a fault's rounds.
type faultStats struct {
	// gaps holds each round's write downtime on the worst shard, shardGaps that on every shard, and
	// restoreGaps that while the fault was reverted.
	gaps, shardGaps, restoreGaps []time.Duration
	// rows counts acknowledged rows and lost those that are missing. unknown counts writes with
	// unknown outcome, and rolledBack transactions that had to be retried.
	rows, lost, unknown, rolledBack int
	// maxUnknown is the highest number of unknown outcomes on one connection in one round.
	maxUnknown int
	began      time.Time
	// load is the machine's highest one-minute load average, sampled after each round.
	load float64
	// slowest describes the recoveries of the round with the longest gap.
	slowest string
}

// row formats the results as a row of the table that `make table` prints.
func (a *faultStats) row(flavor string, f fault, failed bool) string {
	n := len(a.gaps)
	slices.Sort(a.gaps)
	name, target := f.name, f.target
	if f.wantNoDowntime {
		target = fmt.Sprintf("no gap (%v)", maxWriteGap)
	}
	if failed {
		name += " FAILED"
	}
	median := fmt.Sprintf("%.2f", a.gaps[n/2].Seconds())
	if len(a.shardGaps) > n {
		slices.Sort(a.shardGaps)
		median = fmt.Sprintf("%.2f (per shard: %.2f)", a.gaps[n/2].Seconds(), a.shardGaps[len(a.shardGaps)/2].Seconds())
	}
	return fmt.Sprintf("| %s | %s | %d | %s | %.2f | %s | %.2f | %d | %d | %d (%d) | %d | %.0f | %.1f |",
		flavor, name, n, median, a.gaps[n-1].Seconds(),
		target, slices.Max(a.restoreGaps).Seconds(), a.rows, a.lost, a.unknown, a.maxUnknown, a.rolledBack,
		time.Since(a.began).Seconds()/float64(n), a.load)
}

// startWorkload empties the workload table and starts writers, transactions and readers.
func (s *siteFixture) startWorkload() {
	s.t.Helper()
	if _, err := s.db.Exec("DELETE FROM " + workload.Table); err != nil {
		s.t.Fatal(err)
	}
	s.load = workload.Start(s.t, s.db, len(s.Shards()))
	s.load.AddTransactions()
	s.load.AddReader(s.DB(1, site.Keyspace), "a reader through another gateway")
}

// runFault runs all rounds of a fault and returns their median downtime, or 0 after a failure.
func (s *siteFixture) runFault(f fault) time.Duration {
	s.t.Helper()
	s.startWorkload()
	n := rounds(s.t)
	if f.maxRounds > 0 {
		n = min(n, f.maxRounds)
	}
	stats := faultStats{began: time.Now()}
	defer func() {
		if len(stats.gaps) > 0 {
			s.t.Logf("table: %s", stats.row(s.Flavor, f, s.t.Failed()))
			if stats.slowest != "" {
				s.t.Logf("round with the longest downtime:\n%s", stats.slowest)
			}
		}
	}()
	for range n {
		s.runRound(f, &stats)
		if s.t.Failed() {
			return 0
		}
	}
	s.load.Stop()
	return slices.Sorted(slices.Values(stats.gaps))[n/2]
}

// runRound injects a fault once and waits until the cluster is healthy again.
func (s *siteFixture) runRound(f fault, stats *faultStats) {
	s.t.Helper()
	before, err := s.PrimaryTerm(s.shard())
	if err != nil {
		s.t.Fatal(err)
	}
	recoveriesBefore := s.recoveries()
	check := func() {}
	if f.directWrites {
		check = s.startDirectWriter(before.Primary).check
	}
	release := func() {}
	if f.prepare != nil {
		release = f.prepare(s)
	}
	s.waitWrites()
	// The one-second lease and status timers started with the previous fault. Without jitter, every
	// fault would hit the same phase of those timers.
	jitter := testenv.Rand(s.t, "round", len(stats.gaps)).Int64N(int64(time.Second))
	_ = retry.Sleep(s.t.Context(), time.Duration(jitter))
	injectedAt := time.Now()
	restore := f.inject(s)
	s.waitWrites()
	duringFault := s.load.StatsSince(injectedAt)
	restoredAt := time.Now()
	restore()
	release()
	after, err := s.PrimaryTerm(s.shard())
	if err != nil {
		s.t.Fatal(err)
	}
	changed := after.Primary != before.Primary
	if changed != f.wantNewPrimary && !(f.allowSamePrimary && !changed) {
		s.t.Errorf("primary was %s in term %d and is %s in term %d; want a new primary: %v",
			before.Primary, before.Term, after.Primary, after.Term, f.wantNewPrimary)
	}
	s.waitHealthy()
	now := s.recoveries()
	if duringFault.Gap > slices.Max(append(stats.gaps, 0)) {
		stats.slowest = s.describeRecoveries(injectedAt, recoveriesBefore, now)
	}
	switch {
	case f.wantNoRecovery && !slices.Equal(now, recoveriesBefore):
		s.t.Errorf("unexpected recoveries were started: before %v, now %v", recoveriesBefore, now)
	case changed && len(now) == len(recoveriesBefore):
		s.t.Errorf("the primary changed but no new recovery is listed: %v", now)
	}
	s.waitWrites()
	check()
	total := s.load.StatsSince(injectedAt)
	stats.shardGaps = slices.AppendSeq(stats.shardGaps, maps.Values(duringFault.Gaps))
	stats.gaps, stats.restoreGaps = append(stats.gaps, duringFault.Gap),
		append(stats.restoreGaps, s.load.StatsSince(restoredAt).Gap)
	stats.rows, stats.unknown, stats.rolledBack = stats.rows+total.Acknowledged, stats.unknown+total.Unknown,
		stats.rolledBack+total.RolledBack
	stats.load, stats.maxUnknown = max(stats.load, loadAverage(s.t)), max(stats.maxUnknown, total.MaxUnknown)
	stats.lost += s.checkRound(f, total)
}

// describeRecoveries returns the injection time and the steps of the shard's new recoveries.
func (s *siteFixture) describeRecoveries(injectedAt time.Time, before, now []string) string {
	s.t.Helper()
	out := "fault injected at " + injectedAt.UTC().Format("15:04:05.000") + "\n"
	for _, id := range now {
		if !slices.Contains(before, id) {
			head, steps, _ := strings.Cut(s.Pelorus("orchestrator", "recovery", "show", id), "\nSTEP")
			out += head[:strings.Index(head+"\n\n", "\n\n")] + "\nSTEP" + steps
		}
	}
	return out
}

// loadAverage returns the machine's one-minute load average.
func loadAverage(t testing.TB) (load float64) {
	t.Helper()
	b, err := os.ReadFile("/proc/loadavg")
	if err == nil {
		_, err = fmt.Sscan(string(b), &load)
	}
	if err != nil {
		t.Fatalf("read the load average: %v", err)
	}
	return load
}

// waitWrites waits until every shard accepts writes.
func (s *siteFixture) waitWrites() {
	s.t.Helper()
	if err := s.load.WaitProgress(progressRows, resumeTimeout); err != nil {
		s.t.Fatalf("writes did not resume: %v", err)
	}
}

// checkRound reports the violations in a round and returns the number of lost rows.
func (s *siteFixture) checkRound(f fault, p workload.Stats) (lost int) {
	s.t.Helper()
	v, err := s.load.Check(s.t.Context(), s.db)
	if err != nil {
		s.t.Fatalf("read the written rows: %v", err)
	}
	if len(v.Lost) > 0 {
		s.t.Errorf("%d of %d acknowledged rows are lost: %v", len(v.Lost), v.Checked, v.Lost[:min(5, len(v.Lost))])
	}
	if len(v.Unexpected) > 0 {
		s.t.Errorf("%d rows exist although their writes were reported as failed: %v",
			len(v.Unexpected), v.Unexpected[:min(5, len(v.Unexpected))])
	}
	if len(v.Torn) > 0 {
		s.t.Errorf("%d transactions were partially committed: %v", len(v.Torn), v.Torn[:min(5, len(v.Torn))])
	}
	if measuring() && f.wantNoDowntime && p.Gap > maxWriteGap {
		s.t.Errorf("a shard acknowledged no write for %.2f s, want at most %v", p.Gap.Seconds(), maxWriteGap)
	}
	if f.wantNoRecovery && p.RolledBack > 0 {
		s.t.Errorf("%d transactions were rolled back although their server was healthy", p.RolledBack)
	}
	for _, e := range p.Stale {
		s.t.Errorf("a stale read, %s", e)
	}
	for _, e := range p.Errors {
		if slices.ContainsFunc(f.allowedErrors, func(part string) bool { return strings.Contains(e, part) }) {
			s.t.Logf("allowed client error, %s", e)
			continue
		}
		s.t.Errorf("unexpected client error, %s", e)
	}
	if p.MaxUnknown > f.maxUnknown {
		s.t.Errorf("one connection had %d unknown outcomes, want at most %d: %q",
			p.MaxUnknown, f.maxUnknown, p.UnknownErrors)
	}
	return len(v.Lost)
}

// waitHealthy waits until a new marker row has reached every tablet of every shard. Each primary
// must be writable. Each replica must be read-only and send semi-sync ACKs exactly if the
// durability policy requires it.
func (s *siteFixture) waitHealthy() {
	s.t.Helper()
	*s.marks++
	for i, shard := range s.Shards() {
		id := uint64(i)*(1<<63/uint64(len(s.Shards()))*2) + uint64(*s.marks)
		deadline := time.Now().Add(healthTimeout)
		for _, alias := range s.Tablets(shard) {
			db := s.Server(alias)
			err := waitUntil(deadline, func() error {
				if _, err := s.db.Exec("REPLACE INTO mark (id) VALUES (?)", id); err != nil {
					return err
				}
				r, err := s.PrimaryTerm(shard)
				if err != nil {
					return err
				}
				return checkServerRole(db, s.Flavor, alias == r.Primary, s.Acknowledges(alias, r.Primary), id)
			})
			if err != nil {
				status, _ := s.Try("tablet", "status", alias) // best effort; err is reported
				s.t.Fatalf("%s is not healthy after %v: %v\n%s", alias, healthTimeout, err, status)
			}
		}
	}
}

// waitUntil polls until cond returns nil. At the deadline it returns the last error.
func waitUntil(deadline time.Time, cond func() error) error {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for {
		err := cond()
		if err == nil || time.Now().After(deadline) {
			return err
		}
		<-tick.C
	}
}

// checkServerRole returns an error if a server lacks the marker row or its state does not match its
// role.
func checkServerRole(db *sql.DB, flavor string, primary, acks bool, mark uint64) error {
	var n int
	var readOnly bool
	if err := db.QueryRow("SELECT @@GLOBAL.read_only").Scan(&readOnly); err != nil {
		return err
	}
	if err := db.QueryRow("SELECT COUNT(*) FROM "+site.Keyspace+".mark WHERE id = ?", mark).Scan(&n); err != nil {
		return err
	}
	switch {
	case n == 0:
		return fmt.Errorf("it lacks row %d", mark)
	case primary && readOnly:
		return fmt.Errorf("the primary is read-only")
	case primary:
		return nil
	case !readOnly:
		return fmt.Errorf("the replica is writable")
	}
	name := "Rpl_semi_sync_replica_status"
	if flavor == servers.MariaDB {
		name = "Rpl_semi_sync_slave_status"
	}
	var variable, value string
	if err := db.QueryRow("SHOW GLOBAL STATUS LIKE '"+name+"'").Scan(&variable, &value); err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	if strings.EqualFold(value, "ON") != acks {
		return fmt.Errorf("%s is %s; want semi-sync ACKs: %v", variable, value, acks)
	}
	return nil
}
