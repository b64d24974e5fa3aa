package gateway

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/hotrows"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestWritesAreNotRepeated checks that the gateway neither repeats a command that may have written,
// nor tells its client to.
func TestWritesAreNotRepeated(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor).withHotTable(t, "main", "hot")
		expectAll(t, b.dial(t, "main"), "CREATE TABLE log (n int)",
			"CREATE FUNCTION adds_row() RETURNS int DETERMINISTIC BEGIN INSERT INTO log VALUES (1); RETURN 1; END",
			"CREATE TABLE audited (n int)",
			"CREATE TRIGGER audit AFTER INSERT ON audited FOR EACH ROW INSERT INTO log VALUES (1)",
			"CREATE FUNCTION pure() RETURNS int DETERMINISTIC RETURN (SELECT REPLACE(n, '1', '2') FROM audited)")
		t.Run("lost connection", b.writerLosesConnection)
		t.Run("hot row", b.hotRowFollowsWrite)
		t.Run("refusal", b.refusalFollowsWrite)
		t.Run("outage", b.outageFollowsWrite)
	})
}

// expectCode runs all statements of a command, and checks the code of its error.
func expectCode(t *testing.T, c *client.Conn, command string, want errcode.Code) {
	t.Helper()
	if _, err := c.Exec(t.Context(), command); !hasCode(err, want) {
		t.Errorf("%s: got %v, want %v", command, err, want)
	}
}

// hasCode reports whether code is the first one in the message of err.
func hasCode(err error, code errcode.Code) bool {
	_, rest, _ := strings.Cut(fmt.Sprint(err), "PLR")
	return strings.HasPrefix("PLR"+rest, code.String())
}

// writerLosesConnection kills the server's connection during the first call of a function. MyISAM
// keeps its row, as InnoDB does if only the response is lost.
func (b hotFixture) writerLosesConnection(t *testing.T) {
	root := b.dial(t, "main")
	expectAll(t, root, "CREATE TABLE kept (n int) ENGINE = MyISAM",
		// With a subquery in place of SELECT ... INTO, the gateway would run it for SET and DO.
		"CREATE FUNCTION f() RETURNS int READS SQL DATA BEGIN DECLARE calls int; INSERT INTO kept VALUES (1); "+
			"SELECT COUNT(*) INTO calls FROM kept; RETURN SLEEP(IF(calls = 1, 60, 0)); END",
		"CREATE VIEW calls AS SELECT f() AS x")
	for _, tc := range []struct{ before, command string }{
		{"DO 0", "SELECT f()"},
		{"DO 0", "SELECT x FROM calls"},
		{"DO 0", "SELECT 1; SELECT f()"},
		{"DO 0", "DO f()"},
		{"DO 0", "SET @x = f()"},
		{"DO 0", "SELECT SQL_CALC_FOUND_ROWS f()"},
		{"CREATE TEMPORARY TABLE reserves (n int)", "SELECT f()"},
		{"CREATE TEMPORARY TABLE reserves (n int)", "DO f()"},
	} {
		t.Run(tc.command, func(t *testing.T) {
			c := b.dial(t, "main")
			expectAll(t, c, "DELETE FROM kept", tc.before)
			var running sync.WaitGroup
			defer running.Wait()
			running.Go(func() { expectCode(t, c, tc.command, errcode.OutcomeUnknownClose) })
			const sleeper = "SELECT id FROM information_schema.processlist WHERE state = 'User sleep' AND db = 'main'"
			var id int
			b.await(t, "the function sleeps", func() bool { return b.server.QueryRow(sleeper).Scan(&id) == nil })
			run(t, b.server, fmt.Sprint("KILL ", id))
			running.Wait()
			expect(t, root, "SELECT COUNT(*) FROM kept", "1")
		})
	}
}

func (b hotFixture) hotRowFollowsWrite(t *testing.T) {
	holder := b.hold(t)
	var running sync.WaitGroup
	defer running.Wait()
	defer holder.Close()
	first := b.start(t, hotrows.Turns, b.update)
	b.awaitTurnsTaken(t)
	updates := hotrows.Turns
	for _, write := range []string{"INSERT INTO log VALUES (1)", "DO adds_row()"} {
		c := b.dial(t, "main")
		running.Go(func() { succeeds(t, c, write+"; "+b.update) })
		updates++
	}
	if b.flavor == servers.MariaDB {
		c := b.dial(t, "main")
		running.Go(func() {
			got := executeBulk(t, c, "UPDATE hot SET n = n + 1 WHERE id = ?", [][]int64{{2}, {1}})
			if !strings.HasPrefix(got, "0002") { // OK, with two rows
				t.Error(got)
			}
		})
		updates++
	}
	b.await(t, "all updates bypass the queue", func() bool { return b.running(t, "%UPDATE hot%1%=%1%") == updates })
	mustExec(t, holder, "COMMIT")
	first()
	running.Wait()
	expect(t, holder, "SELECT n FROM hot WHERE id = 1", fmt.Sprint(updates))
}

func (b hotFixture) refusalFollowsWrite(t *testing.T) {
	insightFixture{fixture: b.fixture, peer: b.fixture}.setRule(t,
		&topov1.QueryRule{Name: new("one"), Digest: new(digestOf(b.update)), MaxConcurrency: new(uint32(1))})
	holder := b.hold(t)
	defer b.start(t, 1, b.update)()
	defer holder.Close()
	b.await(t, "an update has the rule's only share", func() bool { return b.running(t, "UPDATE%") == 1 })

	const insert = "INSERT INTO log VALUES (1)"
	c := b.dial(t, "main")
	for _, write := range []string{
		insert, "SELECT adds_row()", "DO adds_row()", "SET @x = adds_row()", "CREATE USER someone",
	} {
		expectCode(t, c, write+"; "+b.update, errcode.PartialCommand)
	}
	expectAll(t, c, "BEGIN", insert)
	expectCode(t, c, "COMMIT; "+b.update, errcode.PartialCommand)
	expectAll(t, c, "CREATE TABLE lasting (n int) ENGINE = MyISAM",
		"CREATE FUNCTION lasts() RETURNS int READS SQL DATA BEGIN INSERT INTO lasting VALUES (1); RETURN 1; END")
	expectCode(t, c, "BEGIN; DO lasts(); ROLLBACK; "+b.update, errcode.PartialCommand)
	mustExec(t, c, "CREATE VIEW lasting_view AS SELECT lasts() AS n")
	expectCode(t, c, "BEGIN; SELECT n FROM lasting_view; ROLLBACK; "+b.update, errcode.PartialCommand)
	for _, harmless := range []string{"DO pure()", "SHOW GRANTS", "COMMIT", "BEGIN; " + insert + "; ROLLBACK"} {
		expectCode(t, c, harmless+"; "+b.update, errcode.QueryThrottled)
	}
	// The share belongs to a statement that waits for the holder, which the limit must not fail.
	mustExec(t, holder, b.update)
	expectCode(t, c, "BEGIN; SELECT n FROM hot; "+b.update, errcode.QueryThrottled)
	mustExec(t, c, "ROLLBACK")
}

// outageFollowsWrite has commands with a single response, whose second part needs a lost shard.
func (b hotFixture) outageFollowsWrite(t *testing.T) {
	expectAll(t, b.dial(t, "shop"), "CREATE TABLE sbtest1 (id bigint PRIMARY KEY, v int)",
		"INSERT INTO sbtest1 VALUES (1, 0), (4, 0)")
	peer := b.peerWith(t, func(c *Config) { c.WaitPrimary = 100 * time.Millisecond })
	c := peer.dial(t, "main")
	const lost = "SELECT v FROM shop.sbtest1 WHERE id = 4"
	expectAll(t, c, "DELETE FROM log", lost)
	alias := b.gw.targets.Current().Databases["shop"].Shards[1].Primary.Alias
	if err := b.topo.UpdateTablet(t.Context(), alias, func(tablet *topov1.Tablet) error {
		tablet.MysqlPort = new(uint32(servers.FreePort(t)))
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	b.await(t, "the shard is lost", func() bool { return strings.HasPrefix(runLine(c, lost), "error") })

	// A failed DO undoes the writes of its functions, so the client may repeat it.
	expectCode(t, c, "DO adds_row(), ("+lost+")", errcode.ServerUnreachable)
	expect(t, c, "SELECT COUNT(*) FROM log", "0")
	expectCode(t, c, "DO adds_row(); "+lost, errcode.PartialCommand)
	expect(t, c, "SELECT COUNT(*) FROM log", "1")
	// This statement commits the transaction before it fails.
	expectCode(t, c, "BEGIN; INSERT INTO log VALUES (1); LOCK TABLES shop.sbtest1 READ", errcode.PartialCommand)
	expect(t, b.dial(t, "main"), "SELECT COUNT(*) FROM log", "2")
	if b.flavor != servers.MariaDB {
		return
	}
	for sql, isPartial := range map[string]bool{
		"UPDATE shop.sbtest1 SET v = v + 1 WHERE id = ?": true,
		"INSERT INTO shop.sbtest1 VALUES (?, 0)":         false, // it is atomic
	} {
		ids := [][]int64{{2}, {6}}
		if isPartial {
			ids = [][]int64{{1}, {4}}
		}
		got := executeBulk(t, c, sql, ids) + runLine(c, "SHOW ERRORS")
		if !strings.Contains(got, "PLR") || strings.Contains(got, errcode.PartialCommand.String()) != isPartial {
			t.Errorf("%s: %s", sql, got)
		}
	}
	expect(t, c, "SELECT id, v FROM shop.sbtest1 WHERE id IN (1, 2)", "1|1")
}
