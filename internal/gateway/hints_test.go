package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestStatementSettings checks that hints, SET STATEMENT and time limits reach every part of a
// plan. Rows 1, 2 and 3 of sbtest1 are on the first shard, and rows 4, 6 and 7 on the second.
func TestStatementSettings(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		b.twin(t).exec("SET time_zone = '+00:00'",
			"CREATE TABLE sbtest1 (id bigint PRIMARY KEY, v int NOT NULL, seen timestamp NULL, KEY by_v (v))",
			"INSERT INTO sbtest1 (id, v) VALUES (1,4), (2,6), (3,7), (4,1), (6,2), (7,3)",
			"UPDATE sbtest1 SET seen = '2024-03-31 00:30:00'")
		t.Run("reads", b.settingsOfReads)
		t.Run("writes", b.settingsOfWrites)
		t.Run("time limits", b.timeLimits)
		t.Run("isolation", b.settingsStayInStatement)
		t.Run("flavor", b.settingsOfFlavor)
	})
}

// withSetting returns a statement that sets a variable for its own duration.
func (b *fixture) withSetting(setting, sql string) string {
	if b.flavor == servers.MariaDB {
		return "SET STATEMENT " + setting + " FOR " + sql
	}
	verb, rest, _ := strings.Cut(sql, " ")
	return verb + " /*+ SET_VAR(" + setting + ") */ " + rest
}

func (b *fixture) settingsOfReads(t *testing.T) {
	w := b.twin(t)
	w.exec("SET time_zone = '+00:00'")
	const join = "SELECT a.seen, b.id FROM sbtest1 a JOIN sbtest1 b ON b.id = a.v " +
		"WHERE a.seen > '2024-03-31 05:00:00' ORDER BY b.id"
	const all = "SELECT id, seen FROM sbtest1 ORDER BY id"
	// The second round has cached plans, and connections that a transaction keeps.
	for _, begin := range []string{"COMMIT", "BEGIN"} {
		w.exec(begin)
		for _, q := range []string{join, all, "SELECT seen FROM sbtest1 WHERE id = 4"} {
			shifted := b.withSetting("time_zone = '+05:00'", q)
			w.same(q, shifted, "@exec "+shifted, q)
		}
		w.same(b.withSetting("sql_select_limit = 2", all), all)
	}
}

func (b *fixture) settingsOfWrites(t *testing.T) {
	w := b.twin(t)
	w.exec("SET time_zone = '+00:00'")
	shifted := func(sql string) string { return b.withSetting("time_zone = '+05:00'", sql) }
	for _, begin := range []string{"COMMIT", "BEGIN"} {
		w.exec(begin,
			shifted("INSERT INTO sbtest1 VALUES (5, 8, '2024-01-01 05:00:00'), (8, 5, '2024-01-01 05:00:00')"),
			shifted("UPDATE sbtest1 a JOIN sbtest1 b ON b.id = a.v SET a.seen = b.seen + INTERVAL 1 DAY "+
				"WHERE b.seen = '2024-01-01 05:00:00' AND a.id = 5"),
			"UPDATE sbtest1 SET seen = '2024-02-02 02:00:00' WHERE id = 8", "COMMIT")
		w.same("SELECT id, seen FROM sbtest1 ORDER BY id")
		w.exec("DELETE FROM sbtest1 WHERE id IN (5, 8)")
	}
}

func (b *fixture) timeLimits(t *testing.T) {
	variable, short, timedOut := "max_execution_time", "200", "error 3024"
	if b.flavor == servers.MariaDB {
		variable, short, timedOut = "max_statement_time", "0.2", "error 1969"
	}
	c := b.dial(t, "shop")
	const slow = "SELECT a.id FROM sbtest1 a JOIN sbtest1 b ON b.id = a.v WHERE SLEEP(600 + b.id) = 0"
	statements := []string{b.withSetting(variable+" = "+short, slow)}
	if b.flavor == servers.MariaDB {
		statements = append(statements,
			b.withSetting(variable+" = "+short, "UPDATE sbtest1 SET v = 0 WHERE id < 4 OR SLEEP(600) = 0"))
	} else {
		statements = append(statements, strings.Replace(slow, "SELECT", "SELECT /*+ MAX_EXECUTION_TIME(200) */", 1))
	}
	for _, sql := range statements {
		for _, form := range []string{"", "@exec "} {
			if got := runLine(c, form+sql); !strings.Contains(got, timedOut) {
				t.Errorf("%s%s: got %s, want %s", form, sql, got, timedOut)
			}
			expect(t, c, "SELECT SUM(v) FROM sbtest1", "23")
		}
	}
	// A statement's own limit replaces the session's.
	mustExec(t, c, fmt.Sprintf("SET %s = %s", variable, short))
	expect(t, c, b.withSetting(variable+" = 0",
		"SELECT COUNT(*) FROM sbtest1 a JOIN sbtest1 b ON b.id = a.v WHERE SLEEP(0.3 * (b.id = 4)) = 0"), "6")
	if got := runLine(c, slow); !strings.Contains(got, timedOut) {
		t.Errorf("with the session's limit: got %s, want %s", got, timedOut)
	}
}

// settingsStayInStatement checks that a statement's settings reach neither the next statement nor
// another session, whether it succeeds or fails.
func (b *fixture) settingsStayInStatement(t *testing.T) {
	c, other := b.dial(t, "shop"), b.dial(t, "shop")
	// The sessions have equal settings, so they share pooled connections.
	const own = "SET time_zone = '+01:00', optimizer_switch = 'index_merge=off'"
	mustExec(t, c, own)
	mustExec(t, other, own)
	const probe = "SELECT id, seen, id / 3, @@optimizer_switch FROM sbtest1 ORDER BY id"
	want := runLine(other, probe)
	for _, begin := range []string{"COMMIT", "BEGIN"} {
		for _, setting := range []string{
			"time_zone = '+05:00'", "div_precision_increment = 9", "optimizer_switch = 'semijoin=off'",
			"time_zone = 'nowhere'",
		} {
			for _, sql := range []string{probe, "SELECT 9223372036854775807 + id FROM sbtest1"} {
				mustExec(t, c, begin)
				before := runLine(c, probe) // in a transaction, the session now holds its connections
				runLine(c, b.withSetting(setting, sql))
				if got := runLine(c, probe); got != before {
					t.Errorf("%s, %s: the next statement returned\n%swant\n%s", begin, setting, got, before)
				}
				mustExec(t, c, "COMMIT")
				if got := runLine(other, probe); got != want {
					t.Errorf("%s, %s: another session got\n%swant\n%s", begin, setting, got, want)
				}
			}
		}
	}
	// MySQL has no hints for these, and MariaDB must refuse them as it does SET SESSION.
	if b.flavor == servers.MariaDB {
		for _, setting := range []string{"sql_log_bin = 0", "server_id = 7", "gtid_domain_id = 7"} {
			expect(t, c, b.withSetting(setting, "UPDATE sbtest1 SET v = v"), "error 1227")
			expect(t, c, b.withSetting(setting, "UPDATE sbtest1 SET v = v WHERE id = 1"), "error 1227")
		}
	}
}

func (b *fixture) settingsOfFlavor(t *testing.T) {
	w := b.twin(t)
	const count = "SELECT COUNT(*) FROM sbtest1 a JOIN sbtest1 b ON b.id = a.v"
	expect(t, w.sharded, b.withSetting("sql_mode = 'NO_BACKSLASH_ESCAPES'", count), "error 1235")
	expect(t, w.sharded, `SELECT LENGTH('\\')`, "1")
	if got := runLine(w.sharded, "SELECT id FROM information_schema.processlist"); !strings.HasPrefix(got, "id\n") {
		t.Errorf("the column is not named as in the query: %s", got)
	}
	if b.flavor == servers.MySQL {
		w.same("SELECT /*+ INDEX(a by_v) NO_ICP(b) JOIN_ORDER(a, b) */ a.id FROM sbtest1 a "+
			"JOIN sbtest1 b ON b.id = a.v ORDER BY 1", b.withSetting("time_zone = 'nowhere'", count))
		return
	}
	const timeout = "SET STATEMENT max_statement_time = 100 FOR "
	w.exec(timeout+"BEGIN", timeout+"DELETE FROM sbtest1", timeout+"ROLLBACK", timeout+"SET @a = 1")
	w.same(timeout+count, "SELECT @a + 0e0")
	expect(t, w.sharded, b.withSetting("time_zone = 'nowhere'", count), "error 1298")
	expect(t, w.sharded, "SHOW STATUS LIKE 'binlog_snapshot_%'", "error 1235")
}
