package workload

import (
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const waitTimeout = 2 * time.Minute

func open(t *testing.T, s *servers.Server) *sql.DB {
	t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr, cfg.User = "tcp", s.Addr, "root"
	for _, name := range []string{"", "shop"} {
		cfg.DBName = name
		connector, err := mysql.NewConnector(cfg)
		if err != nil {
			t.Fatal(err)
		}
		db := sql.OpenDB(connector)
		t.Cleanup(func() { db.Close() })
		q := "CREATE DATABASE IF NOT EXISTS shop"
		if name != "" {
			q = strings.Replace(DDL, "TABLE", "TABLE IF NOT EXISTS", 1)
		}
		if _, err := db.Exec(q); err != nil {
			t.Fatal(err)
		}
		if name != "" {
			return db
		}
	}
	return nil
}

// TestDetectsAnomalies checks that the workload detects injected anomalies, including a lost row
// and a row whose write was reported as failed.
func TestDetectsAnomalies(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		db := open(t, s)
		w := Start(t, db, 2)
		w.AddTransactions()
		waitForStats(t, w, func(Stats) bool {
			return !slices.ContainsFunc(w.clients[:], func(c *client) bool { return c.rows.Load() < 5 })
		})
		v, err := w.Check(t.Context(), db)
		if err != nil || len(v.Lost)+len(v.Unexpected) > 0 || v.Checked < 40 {
			t.Fatalf("check result for a healthy server: %+v, %v", v, err)
		}
		if p := w.StatsSince(time.Time{}); len(p.Errors)+len(p.Stale)+p.Unknown > 0 || p.Acknowledged < 40 {
			t.Fatalf("stats for a healthy server: %+v", p)
		}

		checkGapDetected(t, db, w)
		db = checkSwitchDB(t, s, db, w)
		checkErrorsRecorded(t, s.Flavor, db, w)
		checkStaleReadDetected(t, db, w)

		waitForStats(t, w, func(Stats) bool { return len(w.txnClients[0].history()) > 2 })
		w.Stop()
		lost, unexpected := &w.clients[1].entries[3], &w.clients[2].entries[4]
		if _, err := db.Exec("DELETE FROM "+Table+" WHERE id = ?", lost.ids[0]); err != nil {
			t.Fatal(err)
		}
		unexpected.outcome = failed
		v, err = w.Check(t.Context(), db)
		// Writes in flight on the killed connections may have committed too.
		if err != nil || !slices.Equal(v.Lost, lost.ids) || !slices.Contains(v.Unexpected, unexpected.ids[0]) {
			t.Errorf("check result is %+v, %v; want row %d lost and row %d unexpected",
				v, err, lost.ids[0], unexpected.ids[0])
		}
	})
}

// checkGapDetected blocks writes briefly, which must appear as a gap and not as an error.
func checkGapDetected(t *testing.T, db *sql.DB, w *Workload) {
	t.Helper()
	unlock := lock(t, db)
	defer unlock()
	began := time.Now()
	const hold = 300 * time.Millisecond
	// An in-flight write may have finished after began.
	waitForStats(t, w, func(Stats) bool { return w.StatsSince(began).Gap > hold })
	unlock()
	if err := w.WaitProgress(5, waitTimeout); err != nil {
		t.Fatal(err)
	}
	if p := w.StatsSince(began); p.Gap < hold || len(p.Errors) > 0 {
		t.Errorf("stats after blocking writes for %v: %+v", hold, p)
	}
}

// lock read-locks the table until unlock is called. unlock is idempotent.
func lock(t *testing.T, db *sql.DB) (unlock func()) {
	t.Helper()
	conn, err := db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.ExecContext(t.Context(), "LOCK TABLES "+Table+" READ"); err != nil {
		t.Fatal(err)
	}
	return sync.OnceFunc(func() {
		if _, err := conn.ExecContext(t.Context(), "UNLOCK TABLES"); err != nil {
			t.Error(err)
		}
		conn.Close()
	})
}

// checkStaleReadDetected deletes a writer's last acknowledged row and restores it once a reader has
// missed it. Writes are blocked meanwhile, so that it remains the last row.
func checkStaleReadDetected(t *testing.T, db *sql.DB, w *Workload) {
	t.Helper()
	resume := sync.OnceFunc(w.Pause())
	defer resume()
	id := w.clients[0].last.Load()
	if _, err := db.Exec("DELETE FROM "+Table+" WHERE id = ?", id); err != nil {
		t.Fatal(err)
	}
	unlock := lock(t, db)
	defer unlock()
	resume()
	waitForStats(t, w, func(p Stats) bool { return len(p.Stale) > 0 })
	unlock()
	if _, err := db.Exec("INSERT INTO "+Table+" (id, written_at) VALUES (?, 0)", id); err != nil {
		t.Fatal(err)
	}
}

// checkSwitchDB moves all clients to another pool. They must see no errors and stop using the first
// pool.
func checkSwitchDB(t *testing.T, s *servers.Server, db *sql.DB, w *Workload) *sql.DB {
	t.Helper()
	began, other := time.Now(), open(t, s)
	w.SwitchDB(other)
	resume := w.Pause()
	before, pausedAt := w.StatsSince(began).Acknowledged, time.Now()
	waitForStats(t, w, func(Stats) bool { return time.Since(pausedAt) > 3*writeInterval })
	if n := w.StatsSince(began).Acknowledged - before; n > 0 {
		t.Errorf("%d rows were acknowledged while the workload was paused", n)
	}
	resume()
	if err := w.WaitProgress(5, waitTimeout); err != nil {
		t.Fatal(err)
	}
	waitForStats(t, w, func(Stats) bool { return db.Stats().InUse == 0 })
	if p := w.StatsSince(began); len(p.Errors)+len(p.Stale)+p.Unknown > 0 {
		t.Errorf("stats after switching pools: %+v", p)
	}
	return other
}

// checkErrorsRecorded kills all client connections. The resulting errors must not count as unknown
// outcomes.
func checkErrorsRecorded(t *testing.T, flavor string, db *sql.DB, w *Workload) {
	t.Helper()
	began := time.Now()
	own, err := db.Conn(t.Context()) // this connection is not killed
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	rows, err := own.QueryContext(t.Context(),
		"SELECT id FROM information_schema.processlist WHERE db = 'shop' AND id <> CONNECTION_ID()")
	if err != nil {
		t.Fatal(err)
	}
	var ids []int64
	for rows.Next() {
		var id int64
		if err := rows.Scan(&id); err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	rows.Close()
	if rows.Err() != nil || len(ids) < Connections {
		t.Fatalf("%d connections: %v", len(ids), rows.Err())
	}
	for _, id := range ids {
		if _, err := own.ExecContext(t.Context(), fmt.Sprintf("KILL %d", id)); err != nil &&
			!strings.Contains(err.Error(), "Unknown thread") {
			t.Fatal(err)
		}
	}
	if p := waitForStats(t, w, func(Stats) bool { return len(w.StatsSince(began).Errors) > 0 }); p.Unknown > 0 {
		t.Errorf("%s: plain connection errors were counted as unknown outcomes: %+v", flavor, p)
	}
	if err := w.WaitProgress(5, waitTimeout); err != nil {
		t.Error(err)
	}
}

// waitForStats polls until the workload's statistics satisfy cond.
func waitForStats(t *testing.T, w *Workload, cond func(Stats) bool) Stats {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	tick := time.NewTicker(writeInterval)
	defer tick.Stop()
	for {
		p := w.StatsSince(time.Time{})
		if cond(p) {
			return p
		}
		if time.Now().After(deadline) {
			t.Fatalf("stats are %+v after %v", p, waitTimeout)
		}
		<-tick.C
	}
}

func TestLongestGap(t *testing.T) {
	zero := time.Unix(1000, 0)
	at := func(ms ...int) (out []time.Time) {
		for _, m := range ms {
			out = append(out, zero.Add(time.Duration(m)*time.Millisecond))
		}
		return out
	}
	for _, c := range []struct {
		name  string
		acks  []time.Time
		until int
		want  time.Duration
	}{
		{"none at all", nil, 70, 70},
		{"before and after", at(-50, 30, 40), 45, 30},
		{"ongoing gap", at(5, 10), 100, 90},
		{"unsorted", at(60, 20, 40, 80), 90, 20},
		{"ack after the period", at(10, 200), 30, 20},
	} {
		if got := longestGap(c.acks, zero,
			zero.Add(time.Duration(c.until)*time.Millisecond)); got != c.want*time.Millisecond {
			t.Errorf("%s: %v, want %v ms", c.name, got, int(c.want))
		}
	}
}

// TestCheckTransactionAtomicity checks which rows of a transaction may exist for each outcome.
func TestCheckTransactionAtomicity(t *testing.T) {
	for _, c := range []struct {
		result outcome
		stored []uint64
		want   string
	}{
		{acknowledged, []uint64{1, 2, 3}, "{Lost:[] Unexpected:[] Torn:[] Checked:3}"},
		{acknowledged, []uint64{1, 3}, "{Lost:[2] Unexpected:[] Torn:[] Checked:3}"},
		{unknown, []uint64{1, 2, 3}, "{Lost:[] Unexpected:[] Torn:[] Checked:0}"},
		{unknown, nil, "{Lost:[] Unexpected:[] Torn:[] Checked:0}"},
		{unknown, []uint64{2}, "{Lost:[] Unexpected:[] Torn:[1] Checked:0}"},
		{interrupted, []uint64{2, 3}, "{Lost:[] Unexpected:[] Torn:[1] Checked:0}"},
		{rolledBack, nil, "{Lost:[] Unexpected:[] Torn:[] Checked:0}"},
		{rolledBack, []uint64{2}, "{Lost:[] Unexpected:[2] Torn:[] Checked:0}"},
		{failed, []uint64{1, 2, 3}, "{Lost:[] Unexpected:[1 2 3] Torn:[] Checked:0}"},
	} {
		stored := map[uint64]bool{}
		for _, id := range c.stored {
			stored[id] = true
		}
		var v CheckResult
		v.add(entry{ids: []uint64{1, 2, 3}, outcome: c.result}, stored)
		if got := fmt.Sprintf("%+v", v); got != c.want {
			t.Errorf("outcome %d, stored rows %v: %s, want %s", c.result, c.stored, got, c.want)
		}
	}
}
