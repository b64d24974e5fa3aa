package gateway

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

const indexReadVSchema = `{"sharded": true,
 "vindexes": {"hash": {"type": "hash"}, "bytes": {"type": "xxhash"}}, "tables": {
 "parcel": {"column_vindexes": [{"column": "owner", "name": "hash"}]},
 "token": {"column_vindexes": [{"column": "id", "name": "bytes"}]},
 "scan": {"column_vindexes": [{"column": "id", "name": "hash"}]}}}`

// indexReadFixture has four shards. The owners 1, 3, 11 and 4 are on the servers 0 to 3.
type indexReadFixture struct {
	*fixture
	meter *tally.Meter
}

// TestRoutingByGlobalIndex checks which shards a statement asks, and that it still finds its rows.
// The gateway remembers no locations, so every statement reads the index.
func TestRoutingByGlobalIndex(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		ks := keyspaceLayout{name: "post", vschema: indexReadVSchema, shards: []string{"-40", "40-80", "80-c0", "c0-"}}
		l := layout{servers: 4, keyspaces: []keyspaceLayout{ks}}
		b := indexReadFixture{fixture: newFixtureOn(t, flavor, l, func(c *Config) { c.KeyLocations = 0 })}
		b.meter = tally.New(t, tally.Of(b.servers...)...)
		c := b.dial(t, "post")
		mustExec(t, c, "CREATE TABLE scan (id bigint PRIMARY KEY, parcel_id bigint)")
		mustExec(t, c, "INSERT INTO scan VALUES (1, 30)")
		for _, scenario := range []struct {
			name string
			run  func(*testing.T)
		}{
			{"statements", b.statements}, {"moving row", b.movingRow}, {"gap locks", b.gapLocks},
			{"snapshot", b.snapshot}, {"repeated read", b.repeatedRead}, {"younger index", b.youngerIndex},
			{"encoded keys", b.encodedKeys},
		} {
			// A new table has no orphans, which would add shards.
			mustExec(t, c, "DROP TABLE IF EXISTS parcel")
			mustExec(t, c, "CREATE TABLE parcel (id bigint PRIMARY KEY, owner bigint, code varchar(9) UNIQUE, "+
				"tag int, v int, GLOBAL INDEX by_tag (tag))")
			mustExec(t, c, "INSERT INTO parcel VALUES (10, 1, 'a', 1, 0), (30, 3, 'b', 2, 0), (40, 4, 'c', 2, 0)")
			t.Run(scenario.name, scenario.run)
		}
	})
}

// expectAsked is expect for a statement that must cause n statements on the table parcel.
func (b indexReadFixture) expectAsked(t *testing.T, c *client.Conn, n int, sql, want string) {
	t.Helper()
	result := b.meter.Count(t, func() { expect(t, c, sql, want) })
	namesTable := regexp.MustCompile(`\bparcel\b`)
	asked := 0
	for _, s := range result.Statements(tally.Foreground) {
		if namesTable.MatchString(s.SQL) {
			asked++
		}
	}
	if asked != n {
		t.Errorf("%s caused %d statements on the table, want %d\n%v", sql, asked, n, result)
	}
}

func (b indexReadFixture) statements(t *testing.T) {
	c := b.dial(t, "post")
	for _, test := range []struct {
		shards    int
		sql, want string
	}{
		{1, "SELECT code FROM parcel WHERE id = 10", "a"},
		{1, "SELECT code FROM parcel WHERE id = 40", "c"}, // the plan is cached
		{1, "SELECT id FROM post.parcel WHERE code = 'B' ORDER BY v LIMIT 1", "30"},
		{1, "SELECT EXISTS (SELECT 1 FROM parcel WHERE id = 30) AS e", "1"},
		{1, "SELECT COUNT(*) FROM parcel WHERE id = 99", "0"},
		{1, "SELECT missing FROM parcel WHERE id = 99", "error 1054"},
		{1, "SELECT id FROM parcel WHERE id = NULL", ""},
		{2, "SELECT id FROM parcel WHERE id IN (10, 40, 99) ORDER BY id DESC", "40 10"},
		{2, "SELECT SUM(id) FROM parcel WHERE tag = 2", "70"},
		// Each of two shards returns candidates, gets a claim that does not wait, and runs the
		// query.
		{6, "SELECT id FROM parcel WHERE tag = 2 ORDER BY id FOR UPDATE", "30 40"},
		{1, "SELECT p.code FROM scan s JOIN parcel p ON p.id = s.parcel_id WHERE s.id = 1", "b"},
		{1, "SELECT p.code FROM scan s JOIN parcel p ON p.id = s.parcel_id + 10 WHERE s.id = 1", "c"},
		{2, "SELECT id FROM parcel WHERE id = 10 OR code = 'C' ORDER BY id", "10 40"},
		{6, "SELECT id FROM parcel WHERE id = 10 OR code = 'C' ORDER BY id FOR UPDATE", "10 40"},
		{1, "SELECT COUNT(*) FROM parcel WHERE id = 99 OR code = 'x'", "0"},
		{4, "SELECT COUNT(*) FROM parcel WHERE id = 10 OR code = 0", "3"},
		{1, "SELECT id FROM parcel WHERE code = BINARY 'b'", "30"},
		{1, "SELECT id FROM parcel WHERE code = BINARY 'B'", ""},
		{4, "SELECT COUNT(*) FROM parcel WHERE code = 0", "3"}, // every code converts to 0
		{4, "SELECT COUNT(*) FROM parcel WHERE id IN (1, 2, 3, 4, 5, 6, 7, 8, 10)", "1"},
	} {
		b.expectAsked(t, c, test.shards, test.sql, test.want)
	}
	db := b.open(t, "post", "interpolateParams=false")
	if got := rows(t, db, "SELECT code FROM parcel WHERE id = ? LIMIT ?", 30, 1); strings.TrimSpace(got) != "b" {
		t.Errorf("the prepared statement returned %q", got)
	}
	mustExec(t, c, "UPDATE parcel SET v = v + 1 WHERE tag = 2 OR id = 40")
	mustExec(t, c, "UPDATE parcel SET v = v + 10 WHERE id = 30 AND v = 1")
	mustExec(t, c, "UPDATE parcel SET v = v + 10 WHERE id = 30 AND v = 1")
	mustExec(t, c, "DELETE FROM parcel WHERE code = 'A' LIMIT 1")
	expect(t, c, "SELECT v FROM parcel ORDER BY id", "11 1")
}

// encodedKeys checks that a sharding key and an index route through UNHEX and UUID_TO_BIN.
func (b indexReadFixture) encodedKeys(t *testing.T) {
	c := b.dial(t, "post")
	mustExec(t, c, "CREATE TABLE token (id binary(16) PRIMARY KEY, secret varbinary(16) UNIQUE, n int)")
	db := b.open(t, "post", "interpolateParams=false")
	forms := []string{"UNHEX(REPLACE(%s, '-', ''))", "UUID_TO_BIN(%s)", "UUID_TO_BIN(%s, 1)", "UUID_TO_BIN(%s, 0)"}
	if b.flavor == servers.MariaDB {
		forms = forms[:1]
	}
	for n := range 16 {
		text := fmt.Sprintf("6ccd78%02x-baba-1026-9564-5B8C656024DB", n)
		form := forms[n%len(forms)]
		key := fmt.Sprintf(form, "'"+text+"'")
		mustExec(t, c, fmt.Sprintf("INSERT INTO token VALUES (%s, %[1]s, %d)", key, n))
		if n%len(forms) == 0 {
			form = "UNHEX(%s)"
			text = strings.ReplaceAll(text, "-", "")
		}
		// The alias makes expectAsked count these statements.
		for _, query := range []string{
			"SELECT n FROM token parcel WHERE id = " + form, "SELECT n FROM token parcel WHERE secret = " + form,
		} {
			b.expectAsked(t, c, 1, fmt.Sprintf(query, "'"+text+"'"), fmt.Sprint(n))
			if got := rows(t, db, fmt.Sprintf(query, "?"), text); strings.TrimSpace(got) != fmt.Sprint(n) {
				t.Errorf("%s with the parameter %s returned %q", query, text, got)
			}
		}
	}
	mustExec(t, c, "INSERT INTO token VALUES ('odd', x'0abc', 99)")
	b.expectAsked(t, c, 1, "SELECT n FROM token parcel WHERE secret = UNHEX('abc')", "99")
	b.expectAsked(t, c, 1, "SELECT COUNT(*) FROM token parcel WHERE id = UNHEX('no hex')", "0")
	if b.flavor != servers.MariaDB {
		expect(t, c, "SELECT n FROM token WHERE id = UUID_TO_BIN('abc')", "error 1411")
	}
}

// await polls a condition.
func (*fixture) await(t *testing.T, what string, condition func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) { return condition(), nil }); err != nil {
		t.Fatalf("waiting until %s: %v", what, err)
	}
}

// movingRow moves a row to another shard after a locking statement has read its entries.
func (b indexReadFixture) movingRow(t *testing.T) {
	mover, c, server := b.dial(t, "post"), b.dial(t, "post"), b.direct(t, 0, "")
	id := 100
	for _, begin := range []string{"DO 0", "BEGIN", "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN"} {
		for _, statement := range []string{
			"UPDATE parcel SET v = v + 1 WHERE id = #", "UPDATE parcel SET v = v + 1 WHERE tag = #",
			"UPDATE parcel SET v = v + 1 WHERE id IN (#, 99)", "UPDATE parcel SET v = v + 1, code = '#' WHERE id = #",
			"SELECT id FROM parcel WHERE id = # FOR UPDATE", "SELECT id FROM parcel WHERE id IN (#, NULL) FOR UPDATE",
		} {
			// These scatter for their gap locks. They lock the row's new shard first, and so
			// deadlock with the move.
			if begin == "BEGIN" && (strings.Contains(statement, "tag") || strings.Contains(statement, "99")) {
				continue
			}
			id++
			bind := func(sql string) string { return strings.ReplaceAll(sql, "#", fmt.Sprint(id)) }
			mustExec(t, mover, bind("INSERT INTO parcel VALUES (#, 1, NULL, #, 0)"))
			// The move deletes the row from both indexes, and would deadlock with a waiter that
			// had locked one of them.
			mustExec(t, mover, bind("BEGIN; SELECT v FROM parcel FORCE INDEX (by_tag) "+
				"WHERE owner = 1 AND tag = # FOR UPDATE"))
			mustExec(t, c, begin)
			done := make(chan struct{})
			go func() {
				defer close(done)
				if strings.HasPrefix(statement, "SELECT") {
					expect(t, c, bind(statement), bind("#"))
				} else if ok, err := c.Exec(t.Context(), bind(statement)); err != nil || ok.Affected != 1 {
					t.Errorf("%s; %s changed %d rows: %v", begin, statement, ok.Affected, err)
				}
			}()
			b.await(t, "the statement waits for the row", func() bool {
				return rows(t, server, "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'") !=
					rows(t, server, "SELECT 'Innodb_row_lock_current_waits', 0")
			})
			mustExec(t, mover, bind("UPDATE parcel SET owner = 4 WHERE owner = 1 AND id = #; COMMIT"))
			<-done
			mustExec(t, c, "COMMIT")
		}
	}
}

// gapLocks checks that a transaction keeps out the rows that it has not found.
func (b indexReadFixture) gapLocks(t *testing.T) {
	c, other := b.dial(t, "post"), b.dial(t, "post")
	mustExec(t, other, "SET innodb_lock_wait_timeout = 1")
	mustExec(t, c, "DELETE FROM parcel WHERE id = 10") // its entry stays
	for _, test := range []struct{ begin, read, row string }{
		{"BEGIN", "SELECT id FROM parcel WHERE id = 99 FOR UPDATE", "99, 11, NULL, NULL, 0"},
		{"BEGIN", "SELECT id FROM parcel WHERE id = 10 FOR UPDATE", "10, 11, NULL, NULL, 0"},
		{"BEGIN", "UPDATE parcel SET v = 1 WHERE tag = 2", "99, 11, NULL, 2, 0"},
		{"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; BEGIN", "SELECT id FROM parcel WHERE tag = 2",
			"99, 11, NULL, 2, 0"},
	} {
		mustExec(t, c, test.begin)
		mustExec(t, c, test.read)
		_, err := other.Exec(t.Context(), "INSERT INTO parcel VALUES ("+test.row+")")
		if !errno.Is(err, errno.LockWaitTimeout) {
			t.Errorf("after %s, the insert ended with %v", test.read, err)
		}
		mustExec(t, c, "ROLLBACK")
	}
	mustExec(t, c, "BEGIN")
	b.expectAsked(t, c, 1, "SELECT v FROM parcel WHERE id = 30 FOR UPDATE", "0")
	// The row exists, so a failed optimistic lock needs only one more query on its shard.
	b.expectAsked(t, c, 2, "SELECT v FROM parcel p WHERE p.code = 'C' AND v = 9 FOR UPDATE", "")
	b.expectAsked(t, c, 2, "UPDATE parcel SET v = 10 WHERE id = 40 AND v = 9", "")
	expect(t, c, "SELECT ROW_COUNT()", "0")
	_, err := other.Exec(t.Context(), "DELETE FROM parcel WHERE id = 40")
	if !errno.Is(err, errno.LockWaitTimeout) {
		t.Errorf("deleting the row ended with %v", err)
	}
	mustExec(t, c, "ROLLBACK; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN")
	b.expectAsked(t, c, 1, "SELECT v FROM parcel WHERE id = 99 FOR UPDATE", "")
	mustExec(t, c, "ROLLBACK")
}

// snapshot reads a row whose entry a later writer has released.
func (b indexReadFixture) snapshot(t *testing.T) {
	c, other := b.dial(t, "post"), b.dial(t, "post")
	mustExec(t, c, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
	mustExec(t, other, "DELETE FROM parcel WHERE id = 10; INSERT INTO parcel VALUES (11, 11, 'a', 1, 0)")
	b.expectAsked(t, other, 1, "SELECT id FROM parcel WHERE code = 'a'", "11")
	b.expectAsked(t, c, 2, "SELECT id FROM parcel WHERE code = 'a'", "10")
	mustExec(t, c, "COMMIT")
}

// repeatedRead checks that a transaction sees its own changes and no others.
func (b indexReadFixture) repeatedRead(t *testing.T) {
	c, other := b.dial(t, "post"), b.dial(t, "post")
	const read = "SELECT owner FROM parcel WHERE id IN (10, 98, 99) ORDER BY id"
	mustExec(t, c, "BEGIN")
	expect(t, c, read, "1")
	mustExec(t, other, "UPDATE parcel SET owner = 4 WHERE id = 10; INSERT INTO parcel (id, owner) VALUES (98, 3)")
	expect(t, c, read, "1")
	mustExec(t, c, "INSERT INTO parcel (id, owner) VALUES (99, 11)")
	expect(t, c, read, "1 11")
	mustExec(t, c, "ROLLBACK; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN")
	expect(t, c, read, "4 3")
	mustExec(t, other, "INSERT INTO parcel (id, owner) VALUES (99, 11)")
	expect(t, c, read, "4 3 11")
	mustExec(t, c, "COMMIT")
}

// youngerIndex reads a snapshot with a row that was deleted before the index was built.
func (b indexReadFixture) youngerIndex(t *testing.T) {
	c, other := b.dial(t, "post"), b.dial(t, "post")
	const read = "SELECT code FROM parcel WHERE id = 10"
	onIndexTables := func(statement string) {
		for i := range b.servers {
			db := b.direct(t, i, "post")
			names := rows(t, db, "SELECT GROUP_CONCAT(table_name) FROM information_schema.tables "+
				"WHERE table_schema = 'post' AND table_comment LIKE 'pelorus:index parcel/%'")
			for name := range strings.SplitSeq(strings.TrimSpace(names), ",") {
				run(t, db, strings.ReplaceAll(statement, "#", name))
			}
		}
	}
	isRouted := func() bool { return strings.Contains(runLine(other, "EXPLAIN FORMAT=PELORUS "+read), "global index") }
	mustExec(t, c, "BEGIN; SELECT * FROM parcel")

	// A gateway that still believes in the index falls back to a scatter.
	onIndexTables("ALTER TABLE # RENAME COLUMN readable TO building")
	onIndexTables("DELETE FROM #")
	expect(t, other, read, "a")
	b.await(t, "the index is unused", func() bool { return !isRouted() })
	mustExec(t, other, "DELETE FROM parcel")
	onIndexTables("ALTER TABLE # RENAME COLUMN building TO readable")
	b.await(t, "the index is readable", isRouted)

	b.expectAsked(t, other, 1, read, "")
	b.expectAsked(t, c, 4, read, "a")
	mustExec(t, c, "COMMIT")
}
