package replicas

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestSplitting(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx := start(t, flavor, "-", 1)
			fx.step("routing", testRouting)
			fx.step("query rule", testQueryRule)
			fx.step("lag", testLag)
		})
	}
}

func TestSplittingAcrossShards(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, "-80,80-", 2)
			fx.step("routing", testRouting)
			fx.step("state", testState)
			fx.step("global index", testGlobalIndex)
			fx.step("writes", testWritePaths)
			fx.step("query rule", testQueryRule)
			fx.step("lag", testLag)
			fx.step("unfit", testUnfit)
			fx.step("disconnect", testGatherAfterDisconnect)
			fx.step("crash", testGatherAfterCrash)
			fx.step("replica failure", testReplicaFailure)
			fx.step("reparent", testReparent)
			fx.step("errant", testNoErrantTransactions)
		})
	}
}

func TestSplittingAcrossCutover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, "-", 1)
			fx.Pelorus("local", "add-shards", "app", "-80,80-", "--replicas=1", "--dir", fx.Dir)
			fx.Pelorus("reshard", "create", "app.two", "--source-shards=-", "--target-shards=-80,80-", "--wait")
			c := fx.connect("writer", "app")
			for i, command := range []string{"switch-traffic", "reverse-traffic"} {
				fx.await(c, true, point)
				resume, n := fx.stall(), strconv.Itoa(i+1)
				c.exec("UPDATE item SET n = " + n)
				fx.Pelorus("reshard", command, "app.two", "--wait")
				for range 20 {
					c.expect(n, "SELECT MIN(n) FROM item")
				}
				resume()
			}
			replica := fx.await(c, true, point).Tablet
			fx.Pelorus("tablet", "set-type", replica, "rdonly")
			fx.await(c, false, point)
			fx.expectCounted(`split_reads_total.outcome="no_replica`)

			fx.Pelorus("tablet", "set-type", replica, "replica")
			fx.Pelorus("local", "add-tablet", "app/-", "--cell=zone2", "--dir", fx.Dir)
			fx.step("cells", testCells)
		})
	}
}

// testQueryRule sends the reads of a user without read splitting to replicas.
func testQueryRule(fx fixture) {
	fx.Pelorus("user", "set", "plain", "--no-password", "--max-replica-lag=1h")
	c := fx.connect("plain", "app")
	fx.await(c, false, point)
	fx.Pelorus("queries", "rule", "set", "offload", "--user=plain", "--use-replicas")
	for _, q := range []string{point, scattered} {
		fx.await(c, true, q)
		fx.await(c, true, q+" LIMIT ?", 1)
	}
	all := fx.servers()
	for _, test := range []struct{ before, query string }{
		{"UPDATE item SET n = n", point + " FOR UPDATE"}, {"BEGIN", point}, {"DO 0", scattered},
	} {
		c.exec(test.before)
		if all[c.value(test.query)].replica {
			fx.t.Errorf("%s; %s ran on a replica", test.before, test.query)
		}
	}
	c.exec("COMMIT")
	fx.Pelorus("queries", "rule", "delete", "offload")
	if all[c.value(point)].replica {
		fx.t.Error("a read ran on a replica after the rule was deleted")
	}
}

func testRouting(fx fixture) {
	for _, c := range []conn{fx.connect("writer", "app"), fx.connect("reader", "app")} {
		for _, q := range []string{
			point, scattered, gathered, "SELECT SQL_CALC_FOUND_ROWS @@port FROM item WHERE id = 4",
		} {
			fx.await(c, true, q)
			fx.await(c, true, q+" LIMIT ?", 1)
		}
	}
	all := fx.servers()
	for _, test := range []struct{ before, query string }{
		{"BEGIN", gathered}, {"SET autocommit = 0", point}, {"SET read_splitting = OFF", point},
		{"USE `app@primary`", point}, {"DO GET_LOCK('a', 0)", point}, {"LOCK TABLES item READ", point},
		{"DO 0", point + " FOR UPDATE"}, {"DO 0", scattered + " LOCK IN SHARE MODE"},
		{"DO 0", "SELECT @@port * IS_FREE_LOCK('b')"}, {"DO 0", "SELECT @@port FROM information_schema.tables"},
	} {
		c := fx.connect("writer", "app")
		c.exec("SET read_splitting = 'eventual'", test.before)
		if all[c.value(test.query)].replica {
			fx.t.Errorf("%s; %s ran on a replica", test.before, test.query)
		}
		_ = c.Close()
	}
	c := fx.connect("writer", "app")
	const options = "SELECT CONCAT(@@read_splitting, ' ', @@max_replica_lag)"
	c.exec("SET read_splitting = eventual, max_replica_lag = 5")
	for _, bad := range []string{"read_splitting = 'x'", "read_splitting = off, max_replica_lag = 0"} {
		if _, err := c.ExecContext(fx.t.Context(), "SET "+bad); !strings.Contains(fmt.Sprint(err), "1231") {
			fx.t.Errorf("SET %s: %v", bad, err)
		}
	}
	c.expect("eventual 5", options)
	c.exec("SET read_splitting = DEFAULT, max_replica_lag = DEFAULT")
	c.expect("read_your_writes 3600", options)
	fx.connect("root", "app").expect("off 10", options)
}

func testLag(fx fixture) {
	const read = "SELECT n FROM item WHERE id = 1"
	writer, reader := fx.connect("writer", "app"), fx.connect("reader", "app")
	var resume func()
	// The eventual reader must get the stalled replica's old row. There is one legitimate
	// exception: a new catalog, which a changed row estimate can cause at any moment, bars every
	// replica that has not caught up since. The gateway counts that as "behind". Any other cause
	// fails the test, and so does a reader that is always behind, as it would be if it waited for
	// writes.
	const maxAttempts, behind = 5, `split_reads_total.outcome="behind`
	for attempt := 1; ; attempt++ {
		writer.exec("UPDATE item SET n = 1")
		fx.await(writer, true, point)
		resume = fx.stall()
		writer.exec("UPDATE item SET n = -1")
		writer.expect("-1", read)
		fx.connect("writer", "app").expect("-1", read)
		before := fx.metric(behind)
		if reader.value(read) != "-1" {
			break
		}
		if fx.metric(behind) == before || attempt == maxAttempts {
			fx.t.Fatalf("attempt %d: the eventual read did not use the stalled replica", attempt)
		}
		resume()
	}
	reader.exec("SET max_replica_lag = 1")
	// A new catalog can send the reader to the primary before the replicas are a second behind.
	fx.WaitFor("a read that avoids a lagging replica", func() error {
		reader.value(read)
		if fx.metric(`split_reads_total.outcome="lagging`) < 1 {
			return errors.New("none has been counted")
		}
		return nil
	})
	fx.await(reader, false, point)
	reader.expect("-1", read)
	fx.expectCounted("replica_lag_seconds")
	resume()
	fx.await(writer, true, point)
	all, onReplica := fx.servers(), 0
	for i := range 100 {
		writer.exec(fmt.Sprint("UPDATE item SET n = ", i))
		if all[writer.value(point+" AND n = ?", i)].replica {
			onReplica++
		}
	}
	fx.t.Logf("%d of 100 reads directly after a write used a replica", onReplica)
}

// testGlobalIndex reads a row from a replica after the primary has released its index entry.
func testGlobalIndex(fx fixture) {
	writer, replica := fx.connect("writer", "app"), fx.connect("root", "app@replica")
	writer.exec("UPDATE item SET n = id", "ALTER TABLE item ADD UNIQUE by_n (n)")
	for _, n := range []string{"1", "4"} {
		fx.await(writer, true, "SELECT @@port FROM item WHERE n = "+n)
	}
	const read = "SELECT id FROM item WHERE n = 1"
	resume := fx.stall()
	writer.exec("UPDATE item SET n = 7 WHERE id = 1", "UPDATE item SET n = 1 WHERE id = 4")
	writer.expect("4", read)
	// The first reads may scatter, because the gateway does not know the replicas' age yet.
	for range 20 {
		replica.expect("1", read)
	}
	resume()
	writer.exec("ALTER TABLE item DROP INDEX by_n")
}

func testState(fx fixture) {
	c := fx.connect("writer", "app")
	c.exec("SET time_zone = '+05:00', @v = 1.50", "DO LAST_INSERT_ID(9)")
	const state = " AND CONCAT(@v, FROM_UNIXTIME(0), LAST_INSERT_ID()) = '1.501970-01-01 05:00:009'"
	fx.await(c, true, point+state)
	fx.await(c, true, gathered+state)
	fx.await(c, true, "SELECT SQL_CALC_FOUND_ROWS @@port FROM item LIMIT 1")
	c.expect("2", "SELECT FOUND_ROWS()")
	fx.await(c, true, "SELECT @@port + CAST('x' AS SIGNED) FROM item WHERE id = 1")
	c.expect("1", "SELECT @@warning_count")
	c.exec("USE `app:-80`", "CREATE FUNCTION same(x INT) RETURNS INT DETERMINISTIC RETURN REPLACE(x, 'a', 'b')")
	fx.await(c, true, "SELECT same(@@port)")
	c.exec("DROP FUNCTION same", "CREATE TEMPORARY TABLE item (id INT)")
	c.expect("0", "SELECT COUNT(*) FROM item")
}

// testWritePaths writes while no replica applies anything, so a read from a replica is stale.
func testWritePaths(fx fixture) {
	for _, shard := range []string{"app:-80", "app:80-"} {
		fx.connect("root", shard).exec("CREATE PROCEDURE store(x INT) UPDATE item SET n = x",
			"CREATE FUNCTION put(x INT) RETURNS INT DETERMINISTIC BEGIN UPDATE item SET n = x; RETURN x; END")
	}
	const one = "SELECT n FROM item WHERE id = 1"
	for i, test := range []struct{ write, read string }{
		{"UPDATE item SET n = # WHERE id = 1", one},
		{"UPDATE item SET n = ? WHERE id = 1", one},
		{"UPDATE item SET n = #", "SELECT MIN(n) FROM item"},
		{"BEGIN; UPDATE item SET n = #; COMMIT", "SELECT LEAST(a.n, b.n) FROM item a JOIN item b ON a.id < b.id"},
		{"SET autocommit = 0; UPDATE item SET n = #; SET autocommit = 1", one},
		{"SET read_splitting = off; UPDATE item SET n = #; SET read_splitting = DEFAULT", one},
		{"DO 0", "UPDATE item SET n = #; " + one},
		{"INSERT INTO coded (id, code) VALUES (#, 4)", "SELECT id FROM coded WHERE code = 4"},
		{"USE `app:-80`; CALL store(#)", one},
		{"USE `app:-80`; SELECT put(#)", one},
		{"USE `app:-80`; SET @x = put(#)", one},
		{"USE `app:-80`; SET auto_increment_offset = put(#)", one},
		{"ALTER TABLE item ADD added INT DEFAULT #", "SELECT MIN(added) FROM item"},
	} {
		c, want := fx.connect("writer", "app"), strconv.Itoa(1000+i)
		fx.await(c, true, point)
		fx.await(c, true, "SELECT @@port FROM item WHERE id = 4")
		resume := fx.stall()
		for q := range strings.SplitSeq(strings.ReplaceAll(test.write, "#", want), "; ") {
			if _, err := c.ExecContext(fx.t.Context(), q, []any{want}[:strings.Count(q, "?")]...); err != nil {
				fx.t.Fatalf("%s: %v", q, err)
			}
		}
		c.expect(want, strings.ReplaceAll(test.read, "#", want))
		if strings.HasPrefix(test.write, "ALTER") { // eventual reads also need the new schema
			fx.connect("reader", "app").expect(want, test.read)
		}
		resume()
	}
}

func testUnfit(fx fixture) {
	c, all := fx.connect("reader", "app"), fx.servers()
	variable := map[string]string{servers.MySQL: "replica_exec_mode", servers.MariaDB: "slave_exec_mode"}[fx.Flavor]
	fx.await(c, true, point)
	for _, mode := range []string{"IDEMPOTENT", "STRICT"} {
		for _, s := range all {
			if !s.replica || s.Shard != "-80" {
				continue
			}
			s.exec("SET GLOBAL " + variable + " = " + mode)
			if mode == "STRICT" {
				fx.Pelorus("tablet", "set", s.Tablet, "--clear-divergence")
			}
		}
		fx.WaitFor("the fitness of both replicas", func() error {
			if out := fx.Pelorus("tablet", "list", "--json"); mode != "STRICT" && strings.Count(out, `"unfit"`) != 2 {
				return fmt.Errorf("tablets: %s", out)
			}
			return nil
		})
		fx.await(c, mode == "STRICT", point)
	}
	fx.expectCounted(`split_reads_total.outcome="unfit`)
}

// testReplicaFailure kills or pauses a replica while it runs a read of each kind.
func testReplicaFailure(fx fixture) {
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		victim := fx.await(fx.connect("reader", "app"), true, point)
		slow := fmt.Sprintf("7 + SLEEP(IF(@@port = %d, 600, 0))", victim.Port)
		var results []<-chan string
		for _, test := range []struct {
			target, query string
			args          []any
		}{
			{"app", "SELECT # FROM item WHERE id = 1", nil},
			{"app", "SELECT # FROM item WHERE id = ?", []any{1}},
			{"app", "SELECT SQL_CALC_FOUND_ROWS # FROM item WHERE id = 1", nil},
			{"app", "SELECT # FROM item", nil},
			{"app", "SELECT # * RANK() OVER (ORDER BY a.n) FROM item a JOIN item b ON a.id < b.id", nil},
			{"app@replica", "SELECT # FROM item WHERE id = 1", nil},
			{"app@replica", "SELECT # FROM item", nil},
		} {
			// Only a digest that has been succeeding is sent again after a crash.
			quick := strings.Replace(test.query, "#", "7 + SLEEP(IF(@@port = 0, 600, 0))", 1)
			c := fx.connect("reader", test.target)
			for range 3 {
				c.expect("7", quick, test.args...)
			}
			q := strings.Replace(test.query, "#", slow, 1)
			results = append(results, fx.runOn(victim, test.target, q, test.args...))
		}
		if err := syscall.Kill(*victim.Pid, signal); err != nil {
			fx.t.Fatal(err)
		}
		for i, result := range results {
			if got := <-result; got != "7" {
				fx.t.Errorf("read %d on a %s replica: %s", i, signal, got)
			}
		}
		if signal == syscall.SIGSTOP {
			_ = syscall.Kill(*victim.Pid, syscall.SIGKILL) // its agent may have been faster
		}
		fx.awaitHealthy(victim)
	}
	fx.expectCounted("split_retries_total")
}

// runOn repeats a query on new connections until it sleeps on s.
func (fx fixture) runOn(s server, target, q string, args ...any) <-chan string {
	before, rng := s.value(sleepers), testenv.Rand(fx.t)
	var result <-chan string
	fx.WaitFor(q, func() error {
		if result == nil || len(result) > 0 {
			if rng.IntN(2) == 0 { // keeps the replica independent of the rotating finisher shard
				fx.connect("reader", target)
			}
			result = fx.connect("reader", target).background(fx.t.Context(), q, args...)
		}
		if s.value(sleepers) == before {
			return fmt.Errorf("it is not running on %s", s.Tablet)
		}
		return nil
	})
	return result
}

// awaitHealthy waits until a killed server is a replica that has caught up.
func (fx fixture) awaitHealthy(s server) {
	fx.WaitFor(s.Tablet+" to serve split reads", func() error {
		c := fx.connect("writer", "app")
		defer c.Close()
		if port := c.value(point); port != strconv.Itoa(s.Port) {
			return fmt.Errorf("the read used port %s", port)
		}
		return nil
	})
}

// testReparent changes the primary while sessions write and check their writes with gathered reads.
func testReparent(fx fixture) {
	c, root := fx.connect("writer", "app"), fx.connect("root", "app")
	const read = "SELECT a.n * RANK() OVER (ORDER BY b.n) FROM item a JOIN item b ON a.id < b.id"
	for round, kind := range []string{"planned", "emergency"} {
		old, want := fx.await(root, false, point), strconv.Itoa(2000+round)
		fx.await(c, true, point)
		c.exec("UPDATE item SET n = " + want)
		if kind == "emergency" {
			fx.Kill(old.Name)
		}
		done := make(chan error, 1)
		go func() { _, err := fx.Try("reparent", kind, "app/-80"); done <- err }()
		for len(done) == 0 {
			for _, session := range []conn{c, root} {
				// Buffering may time out on a slow machine.
				if got := <-session.background(fx.t.Context(), read); got != want && !strings.Contains(got, "PLR13") {
					fx.t.Fatalf("read during the %s reparent: got %s, want %s", kind, got, want)
				}
			}
		}
		if err := <-done; err != nil {
			fx.t.Fatal(err)
		}
		fx.awaitHealthy(old)
		fx.await(c, true, point)
		resume := fx.stall()
		c.exec("UPDATE item SET n = 5")
		c.expect("5", read)
		resume()
		fx.awaitNoTempTables()
	}
}
