package copier

import (
	"fmt"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
)

func TestDatabasesOf(t *testing.T) {
	for text, want := range map[string][]string{
		"CREATE TABLE t (id INT)":                         {"own"},
		"CREATE TABLE `A-b`.t (id INT)":                   {"a-b", "own"},
		"RENAME TABLE a.t TO b.t, c.t TO d.t":             {"a", "b", "c", "d", "own"},
		"CREATE VIEW a.v AS SELECT x.id FROM t x":         {"a", "own"},
		"CREATE DATABASE IF NOT EXISTS a":                 {"a", "own"},
		"ALTER DATABASE a COLLATE utf8mb4_bin":            {"a", "own"},
		"DROP PROCEDURE IF EXISTS a.p":                    {"a", "own"},
		"CREATE DEFINER=`u`@`%` PROCEDURE `a`.`p`() DO 1": {"a", "own"},
		"GRANT SELECT ON a.t TO u":                        nil,
	} {
		if got := databasesOf(tailer.Statement{Database: "own", Text: text}); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}

func TestDDLLog(t *testing.T) {
	var log DDLLog
	run := func(format string, args ...any) { log = log.with(tailer.Statement{Text: fmt.Sprintf(format, args...)}) }
	check := func(since uint64, wantKnown bool, want ...string) {
		t.Helper()
		if got, known := log.Since(since); known != wantKnown || known && !slices.Equal(got, want) {
			t.Errorf("Since(%d) = %q, %v; want %q, %v", since, got, known, want, wantKnown)
		}
	}
	run("CREATE TABLE a.t (id INT)")
	run("CREATE TABLE b.t (id INT)")
	run("DROP TABLE a.t")
	check(0, true, "b", "a")
	check(2, true, "a")

	// Databases that come and go displace nothing.
	for i := range 2 * maxLoggedDatabases {
		run("CREATE DATABASE d%d", i)
		run("DROP DATABASE IF EXISTS `d%d`", i)
	}
	check(0, true, "b", "a")

	for i := range maxLoggedDatabases {
		run("CREATE DATABASE d%d", i)
	}
	check(2, false)
	check(log.Count-1, true, fmt.Sprint("d", maxLoggedDatabases-1))

	before := log.Count
	log = log.withGap()
	check(before, false)
	check(log.Count, true)
}

// TestSuspendInBulk checks that lost binlogs suspend all tables without an entry for each, until
// each has had its own request.
func TestSuspendInBulk(t *testing.T) {
	r := &Recovery{Requests: map[string]Request{"a": {}, "b": {}}, SkipBinlog: "purged", SuspendsInBulk: true}
	p := Progress{}.withSuspensions(r)
	if len(p.Stale) > 0 || !r.isSuspended(p, "a") || !r.isSuspended(p, "b") {
		t.Fatalf("after the gap: %+v", p)
	}
	r.SkipBinlog = ""
	for i, table := range []string{"a", "b"} {
		r.Requests[table] = Request{Number: uint32(i + 1)}
		p = p.withSuspensions(r)
		if p.Stale[table].Suspended == "" {
			t.Errorf("table %s is not skipped until its copy begins: %+v", table, p)
		}
		if remains := p.AllSuspended != nil; remains != (table == "a") {
			t.Errorf("after the request for table %s: %+v", table, p)
		}
	}
}
