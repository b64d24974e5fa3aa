package fault

import (
	"database/sql"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/test/cluster"
	"github.com/pelorusdb/pelorus/test/lan"
	"github.com/pelorusdb/pelorus/test/ledger"
	"github.com/pelorusdb/pelorus/test/servers"
	"github.com/pelorusdb/pelorus/test/site"
)

// TestTable is the table of what must hold when something breaks: for each family a cluster over hosts of their own, written to all the
// time, and each fault in rounds. PELORUS_ROUNDS says how many (1 unless set). What a fault took is logged, as a row of a table (`make table`
// has its heading). A lost row, a wrong error or a stale read fails the test, and a gap where there must be none; how long writes stay away
// for good reason does not, up to resumeTime: that is a figure, for whoever reads it beside the aim.
func TestTable(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			play(t, site.Options{Family: family, Controls: controls, Gateways: 2}, table(t))
		})
	}
}

// TestCrossCell is the part of the table in which commits wait for another cell: beside the first primary stands a replica whose word does not count.
func TestCrossCell(t *testing.T) {
	if !long() {
		t.Skip("another six servers are for the long form")
	}
	chosen := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool {
		return !slices.Contains([]string{"both_killed", "host_cut_off", "planned"}, f.name)
	})
	for i := range chosen {
		chosen[i].name, chosen[i].atMost = "cross_cell_"+chosen[i].name, 3
	}
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			play(t, site.Options{Family: family, Controls: controls, Gateways: 2, Cells: []string{"zone1", "zone1", "zone2"}, Durability: "cross_cell"}, chosen)
		})
	}
}

// play makes faults on a stage that is there for those of them that the command line has chosen, if any.
func play(t *testing.T, o site.Options, faults []fault) {
	t.Helper()
	lan.Need(t)
	stage := sync.OnceValue(func() *stage { return newStage(t, o) })
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) { stage().in(t).perform(f) })
	}
}

// table is the faults of this run. What takes many minutes is for `make table`, which says how many rounds it wants.
func table(t *testing.T) []fault {
	t.Helper()
	if measured() {
		return slices.Concat(faults, troubles, []fault{{name: "heavy_load", strike: heavyLoad, calm: true, gapless: true, atMost: 1}}, controlDeaths(t))
	}
	if long() {
		return slices.Concat(faults, troubles)
	}
	return slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.long })
}

// measured says that the figures are wanted: `make table`, on a machine that does nothing else.
func measured() bool { return os.Getenv("PELORUS_ROUNDS") != "" && long() }

// mostGap is how long a gap may be where there must be none. No machine acknowledges at all times: two seconds are less than a lapsed reign or
// the replacement of a primary takes, and more than any pause seen while two processors ran a cluster and its load. Whoever shares the machine
// with others gets five times that.
func mostGap() time.Duration {
	if measured() {
		return 2 * time.Second
	}
	return 10 * time.Second
}

// rounds is how often each fault is made.
func rounds(t testing.TB) int {
	t.Helper()
	text := os.Getenv("PELORUS_ROUNDS")
	if text == "" {
		return 1
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		t.Fatalf("PELORUS_ROUNDS is %q: it must be a number from 1", text)
	}
	return n
}

const (
	// controls is how many control nodes a stage has.
	controls = 2
	// resumeTime is how long writes may stay away before a round has failed: far beyond the aims.
	resumeTime = time.Minute
	// healthTime is how long a cluster may take to be whole again after a fault.
	healthTime = 2 * time.Minute
	// steady is how many rows of each shard show that writes go on.
	steady = 20
)

// stage is a cluster over hosts with a load that keeps books.
type stage struct {
	t *testing.T
	*site.Cluster
	db *sql.DB
	// mortal builds the control node that dies when it is told to, once.
	mortal func() string
	// marks counts the rows that healthy has written.
	marks *int
}

func newStage(t *testing.T, o site.Options) *stage {
	t.Helper()
	began := time.Now()
	c := site.Start(t, o)
	t.Logf("%s: started after %.1f s", o.Family, time.Since(began).Seconds())
	s := &stage{t: t, Cluster: c, db: c.DB(0, site.Keyspace), marks: new(int), mortal: sync.OnceValue(func() string { return cluster.Mortal(t) })}
	ddl := []string{ledger.DDL, "CREATE TABLE mark (id BIGINT UNSIGNED NOT NULL PRIMARY KEY)", "CREATE TABLE witness (id BIGINT UNSIGNED NOT NULL PRIMARY KEY)",
		"CREATE TABLE heavy (id BIGINT UNSIGNED NOT NULL PRIMARY KEY, pad TEXT NOT NULL)"}
	for _, q := range ddl {
		c.Pelorus("schema", "apply", site.Keyspace, "--sql", q)
	}
	for _, q := range []string{"CREATE VINDEX numeric USING numeric", "ON ledger ADD VINDEX numeric(id)", "ON mark ADD VINDEX numeric(id)", "ON witness ADD VINDEX numeric(id)",
		"ON heavy ADD VINDEX numeric(id)"} {
		if _, err := s.db.Exec("ALTER VSCHEMA " + q); err != nil {
			t.Fatal(err)
		}
	}
	c.WaitFor("the tables at the gateway", func() error {
		_, err := s.db.Exec("DELETE FROM " + ledger.Table + " WHERE id = 1")
		return err
	})
	s.healthy()
	t.Logf("%s: ready after %.1f s", o.Family, time.Since(began).Seconds())
	return s
}

// in is the stage of a subtest.
func (s *stage) in(t *testing.T) *stage {
	sub := *s
	sub.t, sub.Cluster = t, s.For(t)
	return &sub
}

// shard is that of the table's faults.
func (s *stage) shard() string { return s.Shards()[0] }

// figures are what the rounds of a fault have shown.
type figures struct {
	// gaps are those of the shard that fared worst, each those of every shard.
	gaps, each, mending []time.Duration
	// rows were acknowledged, lost of them; unknown writes of unknown outcome, rolledBack transactions to be run again.
	rows, lost, unknown, rolledBack int
	// mostUnknown is how many of the unknown ones one connection had in one round.
	mostUnknown int
	began       time.Time
	// load is the highest load average of the last minute, of all processes of the machine, that was read after a round.
	load float64
	// slowest is what is on record of the recoveries of the round with the longest gap.
	slowest string
}

// row is the figures as a row of the table that `make table` prints.
func (a *figures) row(family string, f fault, failed bool) string {
	n := len(a.gaps)
	slices.Sort(a.gaps)
	name, aim := f.name, f.aim
	if f.gapless {
		aim = fmt.Sprintf("no gap (%v)", mostGap())
	}
	if failed {
		name += " FAILED"
	}
	median := fmt.Sprintf("%.2f", a.gaps[n/2].Seconds())
	if len(a.each) > n {
		slices.Sort(a.each)
		median = fmt.Sprintf("%.2f (of each shard: %.2f)", a.gaps[n/2].Seconds(), a.each[len(a.each)/2].Seconds())
	}
	return fmt.Sprintf("| %s | %s | %d | %s | %.2f | %s | %.2f | %d | %d | %d (%d) | %d | %.0f | %.1f |", family, name, n, median, a.gaps[n-1].Seconds(),
		aim, slices.Max(a.mending).Seconds(), a.rows, a.lost, a.unknown, a.mostUnknown, a.rolledBack, time.Since(a.began).Seconds()/float64(n), a.load)
}

// perform makes a fault in rounds.
func (s *stage) perform(f fault) {
	s.t.Helper()
	if _, err := s.db.Exec("DELETE FROM " + ledger.Table); err != nil {
		s.t.Fatal(err)
	}
	books := ledger.Start(s.t, s.db, len(s.Shards()))
	books.Transact()
	books.Read(s.DB(1, site.Keyspace), "a reader through another gateway")
	n := rounds(s.t)
	if f.atMost > 0 {
		n = min(n, f.atMost)
	}
	all := figures{began: time.Now()}
	defer func() {
		if len(all.gaps) > 0 {
			s.t.Logf("table: %s", all.row(s.Family, f, s.t.Failed()))
			if all.slowest != "" {
				s.t.Logf("the round of the longest gap:\n%s", all.slowest)
			}
		}
	}()
	for range n {
		s.round(f, books, &all)
		if s.t.Failed() {
			return
		}
	}
	books.Stop()
}

// round makes a fault once, and waits until the cluster is whole again.
func (s *stage) round(f fault, books *ledger.Ledger, all *figures) {
	s.t.Helper()
	before, err := s.Reign(s.shard())
	if err != nil {
		s.t.Fatal(err)
	}
	begun := s.recoveries()
	check := func() {}
	if f.witnessed {
		check = s.witness(before.Primary).check
	}
	s.goesOn(books)
	// What is renewed or said each second has begun with the last fault: without this each would strike at the same moment of that second.
	pause(s.t.Context(), rand.N(time.Second))
	struck := time.Now()
	mend := f.strike(s)
	s.goesOn(books)
	page := books.Since(struck)
	mended := time.Now()
	mend()
	after, err := s.Reign(s.shard())
	if err != nil {
		s.t.Fatal(err)
	}
	changed := after.Primary != before.Primary
	if changed != f.replaces && !(f.returns && !changed) {
		s.t.Errorf("%s reigned in term %d, and %s does in term %d: another primary is wanted: %v", before.Primary, before.Term, after.Primary, after.Term, f.replaces)
	}
	s.healthy()
	now := s.recoveries()
	if page.Gap > slices.Max(append(all.gaps, 0)) {
		all.slowest = s.account(struck, begun, now)
	}
	switch {
	case f.calm && !slices.Equal(now, begun):
		s.t.Errorf("recoveries were begun: before %v, now %v", begun, now)
	case changed && len(now) == len(begun):
		s.t.Errorf("another primary reigns, and the list of recoveries says nothing of it: %v", now)
	}
	s.goesOn(books)
	check()
	whole := books.Since(struck)
	all.each = slices.AppendSeq(all.each, maps.Values(page.Gaps))
	all.gaps, all.mending = append(all.gaps, page.Gap), append(all.mending, books.Since(mended).Gap)
	all.rows, all.unknown, all.rolledBack = all.rows+whole.Acknowledged, all.unknown+whole.Unknown, all.rolledBack+whole.RolledBack
	all.load, all.mostUnknown = max(all.load, loadAverage(s.t)), max(all.mostUnknown, whole.MostUnknown)
	all.lost += s.judge(f, books, whole)
}

// account is what the shard's new recoveries did, and when it was struck.
func (s *stage) account(struck time.Time, before, now []string) string {
	s.t.Helper()
	out := "struck at " + struck.UTC().Format("15:04:05.000") + "\n"
	for _, id := range now {
		if !slices.Contains(before, id) {
			head, steps, _ := strings.Cut(s.Pelorus("recovery", "show", id), "\nSTEP")
			out += head[:strings.Index(head+"\n\n", "\n\n")] + "\nSTEP" + steps
		}
	}
	return out
}

// loadAverage is how many processes of this machine ran or waited to, as a mean of the last minute.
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

// goesOn waits until every shard takes writes.
func (s *stage) goesOn(books *ledger.Ledger) {
	s.t.Helper()
	if err := books.Progress(steady, resumeTime); err != nil {
		s.t.Fatalf("writes do not go on: %v", err)
	}
}

// judge says what of a round was wrong, and how many rows are lost.
func (s *stage) judge(f fault, books *ledger.Ledger, p ledger.Page) (lost int) {
	s.t.Helper()
	v, err := books.Judge(s.t.Context(), s.db)
	if err != nil {
		s.t.Fatalf("read what was written: %v", err)
	}
	if len(v.Lost) > 0 {
		s.t.Errorf("%d of %d acknowledged rows are lost: %v", len(v.Lost), v.Checked, v.Lost[:min(5, len(v.Lost))])
	}
	if len(v.Denied) > 0 {
		s.t.Errorf("%d rows are there whose clients were told that they failed: %v", len(v.Denied), v.Denied[:min(5, len(v.Denied))])
	}
	if len(v.Torn) > 0 {
		s.t.Errorf("%d transactions are there in part: %v", len(v.Torn), v.Torn[:min(5, len(v.Torn))])
	}
	if f.gapless && p.Gap > mostGap() {
		s.t.Errorf("no write of some shard was acknowledged for %.2f s, and there must be no gap (at most %v)", p.Gap.Seconds(), mostGap())
	}
	if f.calm && p.RolledBack > 0 {
		s.t.Errorf("%d transactions were told to be run again, and nothing has happened to their server", p.RolledBack)
	}
	for _, e := range p.Stale {
		s.t.Errorf("a stale read, %s", e)
	}
	for _, e := range p.Errors {
		if slices.ContainsFunc(f.tells, func(part string) bool { return strings.Contains(e, part) }) {
			s.t.Logf("clients were told, %s", e)
			continue
		}
		s.t.Errorf("clients were told an error, %s", e)
	}
	if p.MostUnknown > f.unknown {
		s.t.Errorf("one connection was told %d times that an outcome is unknown, want at most %d: %q", p.MostUnknown, f.unknown, p.Doubts)
	}
	return len(v.Lost)
}

// healthy waits until all is as it should be: every tablet of every shard has a new row, and its server is open to writes or a
// replica that acknowledges or does not, as its part is.
func (s *stage) healthy() {
	s.t.Helper()
	*s.marks++
	for i, shard := range s.Shards() {
		id := uint64(i)*(1<<63/uint64(len(s.Shards()))*2) + uint64(*s.marks)
		deadline := time.Now().Add(healthTime)
		for _, alias := range s.Tablets(shard) {
			db := s.Server(alias)
			err := waitUntil(deadline, func() error {
				if _, err := s.db.Exec("REPLACE INTO mark (id) VALUES (?)", id); err != nil {
					return err
				}
				r, err := s.Reign(shard)
				if err != nil {
					return err
				}
				return plays(db, s.Family, alias == r.Primary, s.Acknowledges(alias, r.Primary), id)
			})
			if err != nil {
				status, _ := s.Try("tablet", "status", alias) // the error above is what counts
				s.t.Fatalf("%s is not whole again after %v: %v\n%s", alias, healthTime, err, status)
			}
		}
	}
}

// waitUntil asks every now and then until cond returns nil, or returns its last error.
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

// plays says why a server does not play its part.
func plays(db *sql.DB, family string, primary, acks bool, mark uint64) error {
	var n int
	var closed bool
	if err := db.QueryRow("SELECT @@GLOBAL.read_only").Scan(&closed); err != nil {
		return err
	}
	if err := db.QueryRow("SELECT COUNT(*) FROM "+site.Keyspace+".mark WHERE id = ?", mark).Scan(&n); err != nil {
		return err
	}
	switch {
	case n == 0:
		return fmt.Errorf("it lacks row %d", mark)
	case primary && closed:
		return fmt.Errorf("it is the primary and closed to writes")
	case primary:
		return nil
	case !closed:
		return fmt.Errorf("it is a replica and open to writes")
	}
	name := "Rpl_semi_sync_replica_status"
	if family == servers.MariaDB {
		name = "Rpl_semi_sync_slave_status"
	}
	var variable, value string
	if err := db.QueryRow("SHOW GLOBAL STATUS LIKE '"+name+"'").Scan(&variable, &value); err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	if strings.EqualFold(value, "ON") != acks {
		return fmt.Errorf("%s is %s, and it is to acknowledge: %v", variable, value, acks)
	}
	return nil
}
