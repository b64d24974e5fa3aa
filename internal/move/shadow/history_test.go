package shadow

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRevertOfHistories runs generated writes after a cutover. The model of row identity is a table
// that gets the same writes and was never altered: there the server itself carries a row's values
// along, and gives a new row the defaults. The table that a revert would swap in must equal it,
// unless the revert is refused. The table "away" stands for another shard.
func TestRevertOfHistories(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		// A second unique key causes duplicates in the target, and changes how REPLACE is logged.
		for i, index := range []string{"UNIQUE", "INDEX"} {
			t.Run(index, func(t *testing.T) { checkHistories(t, s, index, uint64(1000*i), 36) })
		}
	})
}

func checkHistories(t *testing.T, s *servers.Server, index string, firstSeed, count uint64) {
	const columns = "p int, k int, u int, n int, zip varchar(9), note int DEFAULT 0"
	f := newFixture(t, s, "CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE away ("+columns+"); "+
		"CREATE TABLE t ("+columns+", PRIMARY KEY (p, k), "+index+" (u), "+
		"FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE)")
	f.settings.Shards = []string{"own", "other"}
	must(t, f.begin("MODIFY zip int, DROP note"))
	f.swap()
	f.stop()
	f.in("online", "ALTER TABLE away DROP note")
	var refused, restored int
	for seed := firstSeed; seed < firstSeed+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			h := &history{fixture: *f, random: rand.New(rand.NewPCG(seed, 0)), departures: int(seed % 3)}
			h.t = t
			defer func() { h.stop() }()
			h.reset()
			h.generate()
			switch isRefused := h.check(); {
			case isRefused:
				refused++
			case h.hasDeparted:
				restored++
			}
		})
	}
	t.Logf("%d histories were refused, and %d were restored although a row had departed", refused, restored)
	if refused == 0 || restored == 0 {
		t.Error("the histories must have both outcomes")
	}
}

// history is one generated sequence of writes.
type history struct {
	fixture
	random *rand.Rand
	// departures is the number of further writes that may change a key or move a row.
	departures  int
	hasDeparted bool
	// serial makes the values of new rows distinct.
	serial int
	log    []string
}

// reset puts the tables and the stream into the state just after a cutover. Column u of the rows
// with original values is below 5.
func (h *history) reset() {
	const rows = " VALUES (1, 1, 1, 0, '007', 1), (1, 2, 2, 0, '007', 0), (2, 1, 3, 0, '7', 3), " +
		"(2, 2, 4, 0, '07', 4), (3, 1, 5, 0, '7', 0), (3, 2, 6, 0, '7', 0)"
	h.both("DELETE FROM t; DELETE FROM p; DELETE FROM away; INSERT INTO p VALUES (1), (2), (3)")
	h.in("plain", "INSERT INTO t"+rows)
	h.in("online", "DELETE FROM "+h.Target()+"; INSERT INTO "+h.Target()+rows+
		"; INSERT INTO t SELECT p, k, u, n, zip FROM "+h.Target())
	position, err := tailer.Position(h.t.Context(), h.conn)
	must(h.t, err)
	h.in("online", "UPDATE "+move.StreamTable+" SET position = "+value.String(position.String())+
		", progress = "+value.String(Progress{Phase: Ready}.encode())+" WHERE id = "+value.String(h.StreamID()))
}

// generate writes in bursts, during which the stream runs, is stopped, or is in the middle of a
// copy.
func (h *history) generate() {
	h.run()
	for range 3 {
		resume := func() {}
		switch h.random.IntN(4) {
		case 0:
			h.log = append(h.log, "-- the stream runs")
		case 1:
			h.log = append(h.log, "-- the stream is stopped")
			h.stop()
			resume = h.run
		default:
			if h.settle() != nil { // a later write can lift the refusal
				resume = h.run
				break
			}
			// The copy has only this key, so it meets any other changed row as a duplicate.
			touch := "UPDATE t SET n = n + 1 ORDER BY u" + h.pick("", " LIMIT 1", " DESC LIMIT 1")
			if h.query("SELECT 1 FROM online.t LIMIT 1") != "[]" {
				h.log = append(h.log, touch+" -- the stream waits in its copy")
				h.in("plain", touch)
				resume = h.holdCopy(touch)
			}
		}
		for range 1 + h.random.IntN(3) {
			h.write(h.nextWrite())
		}
		resume()
	}
}

func (h *history) pick(choices ...string) string { return choices[h.random.IntN(len(choices))] }

// nextWrite returns the statements of a transaction. The keys are few, so they are often reused.
func (h *history) nextWrite() string {
	h.serial++
	number := func(limit int) string { return fmt.Sprint(1 + h.random.IntN(limit)) }
	p, k := number(3), number(2)
	fill := strings.NewReplacer("$row", "p = "+p+" AND k = "+k, "$p", p, "$k", k, "$other", number(4),
		"$u", number(7), "$new", fmt.Sprint(100*h.serial)).Replace
	// A new row has the converted value of the original ones, so that it looks unchanged.
	const (
		insert = " INTO t (p, k, u, n, zip) VALUES ($p, $k, $new, $new, '7')"
		leave  = "INSERT INTO away SELECT * FROM t WHERE $row; SET foreign_key_checks = 0; " +
			"DELETE FROM t WHERE $row; SET foreign_key_checks = 1"
		comeBack = "INSERT INTO t SELECT * FROM away; DELETE FROM away"
	)
	if h.departures > 0 && h.random.IntN(3) == 0 {
		h.departures--
		h.hasDeparted = true
		return fill(h.pick(
			"UPDATE t SET k = 3 WHERE $row",
			"UPDATE t SET k = 3 WHERE $row; INSERT"+insert,
			"UPDATE t SET k = 9 WHERE $row; UPDATE t SET k = $k WHERE p = $p AND k = 9",
			"UPDATE t SET k = k + 10 WHERE p = $p; UPDATE t SET k = 13 - k WHERE p = $p",
			"DELETE FROM t WHERE $row; UPDATE t SET p = $p, k = $k WHERE u = $u",
			"UPDATE t SET k = 3, u = $new WHERE u = $u; UPDATE t SET u = $u ORDER BY u LIMIT 1",
			"UPDATE p SET id = 4 WHERE id = $p",
			"DELETE FROM p WHERE id = $other; UPDATE p SET id = $other WHERE id = $p",
			leave, leave+"; INSERT"+insert, leave+"; "+comeBack,
		))
	}
	return fill(h.pick(
		"INSERT"+insert,
		"REPLACE"+insert,
		"REPLACE INTO t (p, k, u, n, zip) VALUES ($p, 3, $u, $new, '7')",
		"INSERT"+insert+" ON DUPLICATE KEY UPDATE n = $new",
		"UPDATE t SET zip = '$new' WHERE $row",
		"UPDATE t SET u = -u WHERE u IN ($u, $other); UPDATE t SET u = $u + $other + u WHERE u < 0",
		"DELETE FROM t WHERE $row",
		"DELETE FROM t WHERE $row; INSERT"+insert,
		"DELETE FROM p WHERE id = $p; INSERT INTO p VALUES ($p); INSERT"+insert,
		comeBack,
	))
}

// write runs a transaction in both databases. It is rolled back if it violates a key.
func (h *history) write(script string) {
	h.log = append(h.log, script)
	for _, database := range []string{"plain", "online"} {
		h.in(database, "BEGIN")
		err := h.conn.ExecAll(h.t.Context(), strings.Split(script, "; ")...)
		if errno.Is(err, errno.DuplicateEntry, errno.NoParentRow) {
			h.in(database, "ROLLBACK")
			continue
		}
		must(h.t, err)
		h.in(database, "COMMIT")
	}
}

// check compares the previous table with the model, unless the revert is refused.
func (h *history) check() (isRefused bool) {
	h.run() // as a revert does, because a refusal may have been lifted
	err := h.settle()
	writes := strings.Join(h.log, "\n")
	if err != nil {
		if !h.hasDeparted || !strings.Contains(rowdata.Reveal(err), "would lose its original values of") {
			h.t.Errorf("%v, after\n%s", rowdata.Reveal(err), writes)
		}
		return true
	}
	got := h.query("SELECT * FROM " + h.qualified(h.Target()) + " ORDER BY p, k")
	if want := h.query("SELECT * FROM plain.t ORDER BY p, k"); got != want {
		h.t.Errorf("the revert gives\n%s\nwant\n%s\nafter\n%s", got, want, writes)
	}
	if lost := h.query("SELECT * FROM plain.away WHERE note <> 0 OR zip LIKE '0%'"); lost != "[]" {
		h.t.Errorf("the other shard would lose the originals of %s, after\n%s", lost, writes)
	}
	return false
}

// holdCopy runs a write, and keeps the stream from finishing its copy of it until release is
// called. The copy then reads a table that is ahead of its position in the binlog.
func (f *fixture) holdCopy(write string) (release func()) {
	ctx, locker, admin := f.t.Context(), f.dial("root"), f.admin()
	must(f.t, locker.ExecAll(ctx, "BEGIN", "SELECT * FROM "+f.qualified(f.Target())+" FOR UPDATE"))
	f.in("online", write)
	must(f.t, retry.Poll(ctx, 5*time.Millisecond, func() (bool, error) {
		waiting, err := admin(ctx,
			"SELECT id FROM information_schema.processlist WHERE info LIKE 'DELETE%"+f.Target()+"%'")
		return len(waiting) > 0, err
	}))
	return func() { must(f.t, locker.ExecAll(ctx, "COMMIT")) }
}

// TestRevertAfterReplace uses the forms of REPLACE that a server would log as an update, or not at
// all. The table has one unique key, and no foreign key refers to it.
func TestRevertAfterReplace(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		const setup = "CREATE TABLE t (" + id + "n int, zip varchar(9), note int DEFAULT 0); " +
			"CREATE TABLE other (id int)"
		begin := func(t *testing.T) *fixture {
			f := newFixture(t, s, setup)
			for row := range 9 {
				f.both(fmt.Sprintf("INSERT INTO t VALUES (%d, 0, '007', 1)", row))
			}
			f.settings.Shards = []string{"own", "other"}
			must(t, f.begin("MODIFY zip int, DROP note"))
			f.swap()
			return f
		}
		const into = " INTO t (id, n, zip) VALUES "
		t.Run("new rows get no originals", func(t *testing.T) {
			f := begin(t)
			f.both("CREATE VIEW v AS SELECT id, n, zip FROM t; CREATE TRIGGER replaces AFTER INSERT ON other " +
				"FOR EACH ROW REPLACE" + into + "(NEW.id, 1, '7')")
			for _, database := range []string{"plain", "online"} {
				must(t, f.conn.ExecAll(t.Context(), "USE "+database, "CREATE FUNCTION f(k int) RETURNS int "+
					"DETERMINISTIC BEGIN REPLACE"+into+"(k, 1, '7'); RETURN 1; END"))
			}
			f.both("INSERT INTO other VALUES (1); DO f(2); REPLACE INTO v VALUES (3, 1, '7'); " +
				"REPLACE" + into + "(4, 0, '7'); " +
				"SET foreign_key_checks = 0; REPLACE" + into + "(5, 0, '7'); INSERT INTO other VALUES (6); " +
				"SET foreign_key_checks = 1")
			logsText := "binlog_rows_query_log_events"
			if f.conn.IsMariaDB() {
				logsText = "binlog_annotate_row_events"
			}
			// Row 8 is only updated, and row 0 is never written.
			f.both("SET " + logsText + " = OFF; REPLACE" + into + "(7, 1, '7'); UPDATE t SET n = 1 WHERE id = 8")
			f.swap()
			f.compareQueries("SELECT * FROM %s.t ORDER BY id")

			f.stop()
			must(t, f.cutover().Remove(t.Context()))
			f.compareQueries("SELECT trigger_name FROM information_schema.triggers WHERE trigger_schema = '%s'")
		})
		t.Run("the trigger is dropped", func(t *testing.T) {
			f := begin(t)
			f.in("online", "DROP TRIGGER IF EXISTS "+f.replaceTrigger(newSide))
			if err := f.settle(); !errors.Is(err, ErrAltered) {
				t.Errorf("got %v, want a refusal", err)
			}
		})
	})
}
