package shadow

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Deletes cascade from o through u and p to t. p also refers to itself, and u has a text key.
const ancestorTables = "CREATE TABLE o (id int PRIMARY KEY); CREATE TABLE u (id varchar(9) PRIMARY KEY, o int, " +
	"FOREIGN KEY (o) REFERENCES o (id) ON DELETE CASCADE ON UPDATE CASCADE); " +
	"CREATE TABLE p (id int PRIMARY KEY, u varchar(9), up int, " +
	"CONSTRAINT pu FOREIGN KEY (u) REFERENCES u (id) ON DELETE CASCADE ON UPDATE CASCADE, " +
	"CONSTRAINT pp FOREIGN KEY (up) REFERENCES p (id) ON DELETE CASCADE); " +
	"CREATE TABLE t (id int PRIMARY KEY, p int, q int, v int, gone int, " +
	"FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE, " +
	"FOREIGN KEY (q) REFERENCES p (id) ON DELETE SET NULL); " +
	"INSERT INTO o VALUES (1), (2); INSERT INTO u VALUES ('u1', 1), ('u2', 2); " +
	"INSERT INTO p VALUES (1, 'U1', NULL), (2, 'u2', NULL); INSERT INTO t VALUES (1, 1, 2, 2, 7), (2, 2, 1, 2, 7)"

// writeAncestors runs random statements in three sessions.
func (f *fixture) writeAncestors(seed uint64) {
	const chain = "INSERT INTO o VALUES ($o); INSERT INTO u VALUES ('u$u', $o); " +
		"INSERT INTO p VALUES ($p, 'U$u', NULL); INSERT INTO t (id, p) VALUES ($t, $p)"
	scripts := []string{
		chain, chain, chain, chain, chain, "BEGIN; " + chain + "; DELETE FROM o WHERE id = $n; COMMIT",
		"DELETE FROM o WHERE id = $o", "DELETE FROM u WHERE id = 'u$u'", "DELETE FROM p WHERE id = $p",
		"REPLACE INTO u VALUES ('u$u', $o)", "UPDATE o SET id = $n WHERE id = $o",
		"UPDATE u SET id = 'u$n' WHERE id = 'u$u'", "UPDATE u SET o = $o WHERE id = 'u$u'",
		"UPDATE p SET u = 'u$u' WHERE id = $p", "UPDATE p SET up = $n WHERE id = $p",
		"UPDATE p SET id = $n WHERE id = $p", "UPDATE t SET q = $p WHERE p = $n", "UPDATE t SET p = $p WHERE q = $n",
	}
	var wg sync.WaitGroup
	for session := range uint64(3) {
		conn, random := f.dial("app"), rand.New(rand.NewPCG(seed, session))
		must(f.t, conn.ExecAll(f.t.Context(), "USE online"))
		below := func(n int) string { return strconv.Itoa(random.IntN(n)) }
		wg.Go(func() {
			defer conn.Close()
			for range 40 {
				values := strings.NewReplacer("$o", below(8), "$u", below(16), "$p", below(40), "$n", below(20),
					"$t", below(5000))
				for sql := range strings.SplitSeq(values.Replace(scripts[random.IntN(len(scripts))]), "; ") {
					_, err := conn.Exec(f.t.Context(), sql)
					if err != nil && !errno.InClass(err, errno.ClassConstraint) && !errno.Is(err, errno.Deadlock) {
						f.t.Errorf("%s: %v", sql, err)
					}
				}
			}
		})
	}
	wg.Wait()
}

func (f *fixture) compareWithTarget() {
	f.t.Helper()
	must(f.t, f.settle())
	const rows = "SELECT id, p, q, v FROM %s ORDER BY id"
	got, want := f.query(fmt.Sprintf(rows, f.qualified(f.Target()))), f.query(fmt.Sprintf(rows, "online.t"))
	if got != want {
		f.t.Fatalf("generation %d: the target has\n%s\nwant\n%s", f.GetGeneration(), got, want)
	}
}

func TestDeletesThroughOtherTables(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const widens, addsKey = "MODIFY v bigint, DROP gone", "ADD FOREIGN KEY (v) REFERENCES p (id)"
	forServers(t, func(t *testing.T, s *servers.Server) {
		var chunks atomic.Int64
		run := func(name, clauses string, test func(*fixture)) {
			t.Run(name, func(t *testing.T) {
				f := newFixture(t, s, ancestorTables)
				f.in("online", "SET GLOBAL binlog_row_metadata = FULL")
				f.throttle = func(context.Context) error { chunks.Add(1); return nil }
				must(t, f.begin(clauses))
				must(t, f.settle())
				test(f)
			})
		}
		run("generated writes need no scan", widens, func(f *fixture) {
			before := chunks.Load()
			for seed := range uint64(30) {
				f.writeAncestors(seed)
				if seed%10 == 9 {
					f.swap()
				}
				f.compareWithTarget()
			}
			if n := chunks.Load() - before; n != 0 {
				f.t.Errorf("the stream has scanned %d chunks", n)
			}
		})
		t.Run("generated writes between chunks and runs", func(t *testing.T) {
			f := newFixture(t, s, ancestorTables)
			f.writeAncestors(100)
			must(t, f.begin(widens))
			for seed := range uint64(6) {
				f.writeAncestors(200 + seed)
				f.run()
				f.writeAncestors(300 + seed)
				f.compareWithTarget()
			}
		})
		const cascade = "DELETE FROM o WHERE id = 1"
		const dropKeys = "ALTER TABLE p DROP FOREIGN KEY pu, DROP FOREIGN KEY pp"
		for _, isStopped := range []bool{false, true} {
			write := func(f *fixture, script string) {
				if isStopped {
					f.stop()
					defer f.run()
				}
				f.in("online", script)
			}
			for name, script := range map[string]string{
				"reused key":   cascade + "; INSERT INTO p VALUES (1, 'u2', NULL)",
				"rebuilt":      "ALTER TABLE p ADD x int FIRST, ALGORITHM = COPY; " + cascade,
				"dropped keys": cascade + "; " + dropKeys,
				"new key": dropKeys + "; UPDATE p SET up = id; " +
					"ALTER TABLE p ADD FOREIGN KEY (up) REFERENCES o (id) ON DELETE CASCADE; " + cascade,
			} {
				run(fmt.Sprint(name, ", stopped ", isStopped), widens, func(f *fixture) {
					f.swap()
					must(f.t, f.settle())
					write(f, script)
					f.swap()
					if got := f.query("SELECT id, q IS NULL, gone FROM online.t"); got != `[["2" "1" "7"]]` {
						f.t.Errorf("after the revert: %s", got)
					}
				})
			}
			run(fmt.Sprint("orphan, stopped ", isStopped), addsKey, func(f *fixture) {
				f.in("online", "INSERT INTO t (id, v) VALUES (3, 1)")
				must(f.t, f.settle())
				f.run() // saves the position, so that the next run does not copy the row again
				must(f.t, f.settle())
				must(f.t, f.settle())
				write(f, cascade)
				if err := f.settle(); !errno.Is(err, errno.NoParentRow) {
					f.t.Errorf("got %v", err)
				}
			})
		}
	})
}
