package shadow

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestGroupPause counts the consecutive statements that a server gets while writes wait.
func TestGroupPause(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		two, eight := swapGroup(newFixture(t, s, ""), 2, "", 2), swapGroup(newFixture(t, s, ""), 8, "", 8)
		if two != eight {
			t.Errorf("2 tables take %d consecutive statements, but 8 take %d", two, eight)
		}
		const ties = "ALTER TABLE t0 ADD FOREIGN KEY (v) REFERENCES t3 (id) ON DELETE CASCADE; " +
			"CREATE TABLE p (id int PRIMARY KEY); ALTER TABLE t1 ADD FOREIGN KEY (v) REFERENCES p (id); " +
			"ALTER TABLE t2 ADD FOREIGN KEY (v) REFERENCES p (id); " +
			"CREATE PROCEDURE note() INSERT INTO t5 VALUES (); " +
			"CREATE TRIGGER g AFTER UPDATE ON t4 FOR EACH ROW CALL note()"
		t.Logf("unrelated tables: %d statements; pairs: %d", two, swapGroup(newFixture(t, s, ""), 6, ties, 3))
	})
}

// swapGroup swaps the tables t0, t1 and so on. It returns the sum, over the phases of the pause, of
// the statements on the busiest session.
func swapGroup(f *fixture, tables int, setup string, wantSessions int) (consecutive int) {
	t := f.t
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	var all []*migrationv1.FurtherTable
	for i := range tables {
		name := fmt.Sprint("t", i)
		f.both("CREATE TABLE " + name + " (id int AUTO_INCREMENT PRIMARY KEY, v int)")
		f.in("plain", "ALTER TABLE "+name+" AUTO_INCREMENT = 50")
		all = append(all, &migrationv1.FurtherTable{
			Id: new(fmt.Sprintf("%08x", i)), Table: &name, Sql: new("ALTER TABLE " + name + " SHARD BY (id)"),
		})
	}
	f.both(setup)
	f.SchemaChange = &migrationv1.SchemaChange{
		Id: all[0].Id, Table: all[0].Table, Sql: all[0].Sql, Database: new("online"),
		Move: &migrationv1.Move{Further: all[1:]},
	}
	first := f.cutover()
	leaders, err := FindLeaders(ctx, f.conn, f.Change)
	must(t, err)
	g, err := first.LockGroup(ctx, longWait, leaders, first.DialAdmin)
	must(t, err)
	defer g.Close()
	if got := len(g.sessions()); got != wantSessions {
		t.Fatalf("got %d sessions, want %d", got, wantSessions)
	}
	for _, c := range g {
		c.Admin = f.admin() // that of the fixture has only one connection
	}
	// This ends only if the sessions work at the same time.
	var started atomic.Int64
	must(t, g.Each(ctx, func(_ *Cutover, ctx context.Context) error {
		started.Add(1)
		return retry.Poll(ctx, time.Millisecond, func() (bool, error) {
			return started.Load() >= int64(wantSessions), nil
		})
	}))
	must(t, g.Each(ctx, (*Cutover).CreateCopy))
	must(t, g.Each(ctx, (*Cutover).Prepare))

	counts := map[*client.Conn]int{}
	busiest := func() (most int) {
		for _, conn := range g.sessions() {
			rows, err := texts(ctx, conn, "SHOW SESSION STATUS LIKE 'Questions'")
			must(t, err)
			n, err := strconv.Atoi(rows[0][1])
			must(t, err)
			most = max(most, n-counts[conn]-1) // the server has counted this query too
			counts[conn] = n
		}
		return most
	}
	busiest()
	for _, phase := range []func() error{
		func() error { return g.Each(ctx, (*Cutover).Block) },
		func() error { _, err := g.States(ctx); return err },
		func() error { return g.RaiseCounters(ctx, slices.Repeat([]uint64{50}, tables)) },
		func() error { return g.Each(ctx, (*Cutover).SwapMoved) },
		func() error { return g.Unblock(ctx, func() {}) },
	} {
		must(t, phase())
		consecutive += busiest()
	}
	f.compareQueries(triggersSQL)
	for _, table := range all {
		f.compareQueries("SHOW CREATE TABLE %s." + table.GetTable())
	}
	return consecutive
}
