package deferred

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestDeferredIndexes(t *testing.T) {
	unique := Options{Unique: true}
	for _, c := range []struct {
		keys    string
		options Options
		want    string
	}{
		{"PRIMARY KEY (id), UNIQUE KEY u (a), KEY k (b)", unique, "u k"},
		{"PRIMARY KEY (id), UNIQUE KEY u (a), KEY k (b)", Options{}, "k"},
		{"UNIQUE KEY u (id), KEY k (b)", unique, ""},
		{"PRIMARY KEY (a), KEY k (b), KEY counter (id)", unique, "k"},
		{"PRIMARY KEY (id), KEY k (b), KEY f (a), KEY g (a, b), FOREIGN KEY (a) REFERENCES p (id)", unique, "k g"},
		{"PRIMARY KEY (id), UNIQUE KEY u (b), KEY f (a), FOREIGN KEY (a) REFERENCES t (b)", unique, ""},
		{"PRIMARY KEY (id), KEY k (b), KEY e ((a + 1)), KEY l (a)", unique, "l"},
		{"PRIMARY KEY (id), KEY k (b), KEY e (v)", unique, ""},
		{"PRIMARY KEY (id), UNIQUE KEY h (a) USING HASH, KEY k (b), FULLTEXT KEY f (a)", unique, "k"},
		{"PRIMARY KEY (id), UNIQUE KEY l (a, b), UNIQUE KEY u (a), UNIQUE KEY w (b)",
			Options{Unique: true, Lookups: [][]string{{"A"}}}, "w"},
	} {
		_, all := parseIndexes(WithPlaceholders("CREATE TABLE t (id int AUTO_INCREMENT, a int, b int, v int AS (a), "+
			c.keys+") ENGINE=InnoDB", c.options))
		var got []string
		for _, x := range all {
			if x.isMarked() {
				got = append(got, x.Name.Name)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s with %+v: deferred %q, want %q", c.keys, c.options, got, c.want)
		}
	}
}

func TestSortIsNotRepeated(t *testing.T) {
	for _, key := range []string{"UNIQUE KEY k (id)", "KEY k (a)", "KEY k (id, a)"} {
		const table = "CREATE TABLE t (id int, a int, PRIMARY KEY (id), %s) ENGINE=InnoDB"
		want := fmt.Sprintf(table, key)
		if SortClauses(want, WithPlaceholders(want, Options{Unique: true})) == "" {
			t.Errorf("%s is not built", key)
		}
		if again := SortClauses(want, fmt.Sprintf(table, key+markClause)); again != "" {
			t.Errorf("%s is built again: %s", key, again)
		}
	}
}

func TestMemberOutcomes(t *testing.T) {
	failure := func(code connect.Code) error { return connect.NewError(code, errors.New("injected")) }
	now := time.Unix(1, 0)
	var m member
	if err := m.observe(false, failure(connect.CodeUnavailable), now); err != nil || !m.seenAt.IsZero() {
		t.Errorf("an absent tablet: %+v, %v", m, err)
	}
	if m.observe(false, failure(connect.CodeFailedPrecondition), now) == nil {
		t.Error("a rejected sort does not fail the build")
	}
	for i := range maxInterruptions + 1 {
		if err := m.observe(false, failure(connect.CodeAborted), now); (err != nil) != (i == maxInterruptions) {
			t.Errorf("interruption %d: %v", i+1, err)
		}
	}
}

func TestAbsentReplicas(t *testing.T) {
	minute := func(n int64) time.Time { return time.Unix(60*n, 0) }
	done, absent := &member{isDone: true, seenAt: minute(10)}, &member{seenAt: minute(1)}
	for name, c := range map[string]struct {
		members []*member
		now     int64
		want    bool
	}{
		"no replica":      {[]*member{done}, 10, true},
		"one still sorts": {[]*member{done, done, {seenAt: minute(99)}}, 99, false},
		"one of two":      {[]*member{done, done, absent}, 10, true},
		"the only one":    {[]*member{done, absent}, 19, false},
		"it stays away":   {[]*member{done, absent}, 20, true},
	} {
		if got := mayLog(c.members, minute(0), minute(c.now)); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// randomTable returns a CREATE TABLE statement for table t.
func randomTable(r *rand.Rand) string {
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	sql := "CREATE TABLE t (id int NOT NULL, a int, b bigint NOT NULL DEFAULT 0, s varchar(200) NOT NULL, " +
		"c char(32), x text, e enum('a','b'), f bit(3), d datetime(3), g int AS (b + 1) STORED, v int AS (b + 2), " +
		"PRIMARY KEY (" + pick("id", "id", "id DESC, b", "s(9), id") + ")"
	isPartitioned := r.IntN(5) == 0
	for i := range 1 + r.IntN(6) {
		parts := pick("a", "b", "s", "s(5)", "c", "x(20)", "e, a", "f", "d DESC, s", "g", "a, b", "v")
		if isPartitioned {
			parts += ", id"
		}
		sql += fmt.Sprintf(", %sKEY `k %d` (%s) %s", pick("", "UNIQUE "), i, parts,
			pick("", "", "USING BTREE", `COMMENT 'it''s \\'`, "/*!80000 INVISIBLE */ /*M! IGNORED */"))
	}
	if isPartitioned {
		return sql + ") PARTITION BY HASH (id) PARTITIONS 2"
	}
	return sql + pick("", "", ", FOREIGN KEY (a) REFERENCES p (id) ON DELETE CASCADE", ", FULLTEXT KEY ft (x)") + ") " +
		pick("", "CHARSET utf8mb4", "ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=8")
}

// TestServersAgree checks for generated tables that the logged statement gives the original
// definition with or without a sort, and that it builds nothing after one.
func TestServersAgree(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			ctx := t.Context()
			conn, err := client.Dial(ctx, client.Config{
				Addr: servers.Start(t, flavor).Addr, User: "root",
				InitSQL: append(move.SessionSQL(), "CREATE DATABASE d", "USE d", "CREATE TABLE p (id int PRIMARY KEY)"),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			run := func(sql string) (last string) {
				t.Helper()
				_, rows, err := conn.QueryAll(ctx, sql)
				if err != nil {
					t.Fatalf("%s: %v", sql, err)
				}
				if len(rows) == 0 {
					return ""
				}
				return rows[0][len(rows[0])-1].String()
			}
			newestIndex := "SELECT MAX(index_id) FROM information_schema.innodb_indexes WHERE name LIKE 'k %'"
			if conn.IsMariaDB() {
				newestIndex = strings.Replace(newestIndex, "innodb_", "innodb_sys_", 1)
			}
			const show, tables = "SHOW CREATE TABLE t", 120
			r, o, tried := testenv.Rand(t, "tables"), Options{Unique: true}, 0
			for range tables {
				run("DROP TABLE IF EXISTS t")
				run(randomTable(r))
				want := run(show)
				clauses := PlaceholderClauses(want, o)
				if clauses == "" {
					continue
				}
				tried++
				if r.IntN(2) == 0 {
					run("ALTER TABLE t " + clauses)
				} else {
					run("DROP TABLE t")
					run(WithPlaceholders(want, o))
				}
				run("INSERT INTO t (id, s) VALUES (1, 'one')")
				have, sorted := run(show), ""
				for range r.IntN(3) {
					run("ALTER TABLE t " + SortClauses(Indexes(want), run(show)))
					if sorted == "" {
						sorted = run(newestIndex)
					}
				}
				if !IsPending(run(show)) || Completed(want, run(show)) != want {
					t.Errorf("%s\nis not the pending form of %s", run(show), want)
				}
				run("ALTER TABLE t " + FinalClauses(Indexes(want), have))
				if got := run(show); got != want {
					t.Errorf("got %s\nwant %s", got, want)
				}
				if sorted != "" && run(newestIndex) != sorted {
					t.Errorf("an index was built twice in %s", want)
				}
				if result := run("CHECK TABLE t"); result != "OK" {
					t.Errorf("%s: %s", want, result)
				}
			}
			if tried < tables/2 {
				t.Errorf("only %d of %d tables had an index to defer", tried, tables)
			}
		})
	}
}
