package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// guardRails runs as a part of TestInsight.
func (b insightFixture) guardRails(t *testing.T) {
	expectAll(t, b.dial(t, "shop"),
		"CREATE TABLE rail (id INT PRIMARY KEY, other INT, v INT, code INT UNIQUE) SHARD BY (id)",
		"INSERT INTO rail VALUES (1,2,0,1), (2,3,0,2), (3,4,0,3), (4,5,0,4), (5,6,0,5), (6,7,0,6), (7,1,0,7)")
	t.Run("directives", b.directives)
	t.Run("scatters", b.scatters)
	t.Run("warn and expire", b.warnAndExpire)
	t.Run("age", b.transactionAge)
}

// expectRuleWarnings checks that a statement succeeds, and that both its response and SHOW WARNINGS
// have n warnings with a code.
func expectRuleWarnings(t *testing.T, c *client.Conn, line, code string, n int) {
	t.Helper()
	response, list := runLine(c, line), runLine(c, "SHOW WARNINGS")
	if !strings.Contains(response, fmt.Sprint("warnings ", n)) || strings.Count(list, code) != n {
		t.Errorf("%s: want %d of %s, got\n%s%s", line, n, code, response, list)
	}
}

func (b insightFixture) directives(t *testing.T) {
	app := b.login(t, "app", "shop")
	for _, form := range []string{"", "@exec ", "DO 0; "} {
		for _, sql := range []string{
			"SELECT %s v FROM rail WHERE id = 1", "%s SELECT SUM(v) FROM rail", "UPDATE rail SET v = 0 WHERE id = 1 %s",
		} {
			// These share a cached plan.
			expectRuleWarnings(t, app, form+fmt.Sprintf(sql, "/*vt+ PRIORITY=100 */"), "PLR1333", 0)
			expectRuleWarnings(t, app, form+fmt.Sprintf(sql, "/*vt+ PLANNER=gen4 X */"), "PLR1333", 2)
			expectRuleWarnings(t, app, form+fmt.Sprintf(sql, "/* PLANNER=gen4 */"), "PLR1333", 0)
		}
	}
	mustExec(t, b.dial(t, "shop"), "CREATE FUNCTION touch(k INT) RETURNS INT MODIFIES SQL DATA "+
		"BEGIN UPDATE rail SET v = 0 WHERE id = k; RETURN 1; END")
	mustExec(t, app, "PREPARE p FROM 'SELECT /*vt+ X */ 1'")
	for _, line := range []string{
		"EXECUTE p", "SELECT /*vt+ X */ 1", "SET /*vt+ X */ @a = 1", "/*vt+ X */ DO 1; SHOW WARNINGS",
		"UPDATE /*vt+ QUERY_TIMEOUT_MS=9000 */ rail SET v = 0", "SELECT /*vt+ QUERY_TIMEOUT_MS=1 */ touch(1)",
		"SELECT v FROM rail WHERE v IN (" + strings.Repeat("1,", 5000) + "1) /*vt+ X */",
	} {
		expectRuleWarnings(t, app, line, "PLR1333", 1)
	}
	defer b.holdLock(t, "shop", "SELECT * FROM rail FOR UPDATE")()
	const timed = "SELECT /*vt+ QUERY_TIMEOUT_MS=50 */ v FROM rail "
	for _, line := range []string{timed, timed + "WHERE id = 1", "@exec " + timed + "WHERE id = 1"} {
		if got := runLine(app, line+" FOR UPDATE"); !strings.Contains(got, "error 3024") {
			t.Errorf("%s: %s", line, got)
		}
	}
}

func (b insightFixture) scatters(t *testing.T) {
	b.setRule(t, &topov1.QueryRule{
		Name: new("keyed"), User: new("app"), NoScatter: new(true), ScatterOverride: new(true),
	})
	app := b.login(t, "app", "shop")
	const all = " IN (1, 2, 3, 4, 5, 6, 7)"
	for _, sql := range []string{
		"SELECT v FROM rail", "SELECT COUNT(*) FROM rail WHERE id > 1", "SELECT v FROM rail ORDER BY id LIMIT 1",
		"UPDATE rail SET v = 9", "DELETE FROM rail ORDER BY v LIMIT 1", "SELECT v FROM rail FOR UPDATE",
		"SELECT v FROM rail WHERE id = 'x'", "SELECT v FROM rail WHERE id IN ('1', 'x')",
		"SELECT b.v FROM rail a JOIN rail b ON b.other = a.other WHERE a.id = 1",
		"INSERT INTO rail (id) SELECT id + 100 FROM rail", "SET @n = (SELECT MAX(v) FROM rail)",
		"CHECKSUM TABLE rail", "SELECT * FROM rail WHERE 1 = 1", "SELECT * FROM rail LIMIT 1",
		"SELECT * FROM rail WHERE 1 = 0 OR v = 1", "SELECT SQL_CALC_FOUND_ROWS * FROM rail LIMIT 0",
	} {
		expect(t, app, sql, "error 1148")
		expect(t, app, "@exec "+sql, "error 1148")
	}
	expectAll(t, app, "SELECT COUNT(*) FROM rail WHERE id"+all+" => 7", "SELECT id FROM rail WHERE code = 3 => 3",
		"SELECT COUNT(b.v) FROM rail a JOIN rail b ON b.id = a.other WHERE a.id"+all+" => 7",
		"BEGIN", "INSERT INTO rail VALUES (8, 0, 0, 8), (9, 0, 0, 9)", "1148 DELETE FROM rail",
		"UPDATE rail SET code = code + 20 WHERE id"+all, "UPDATE rail SET id = 30 WHERE code = 8",
		"INSERT INTO rail VALUES (40, 0, 0, 9) ON DUPLICATE KEY UPDATE v = 1", "REPLACE INTO rail VALUES (41, 0, 0, 9)",
		"SELECT v FROM rail WHERE code = 99 FOR UPDATE", "DELETE FROM rail WHERE id"+all+" ORDER BY v LIMIT 2",
		"SELECT v FROM rail WHERE code IN (21, 22, 23, 24, 25) ORDER BY id LIMIT 2 FOR UPDATE",
		"SELECT * FROM rail WHERE 1 = 0", "SELECT * FROM rail LIMIT 0", "SELECT v FROM rail WHERE v = 1 AND (1 != 1)",
		"ROLLBACK", "ANALYZE TABLE rail", "SHOW TABLE STATUS", "SELECT COUNT(*) FROM information_schema.tables",
		"SELECT /*vt+ ALLOW_SCATTER */ SUM(v + 1) FROM rail => 7", "1148 SELECT /* */ SUM(v + 1) FROM rail")
}

func (b insightFixture) warnAndExpire(t *testing.T) {
	app := b.login(t, "app", "shop")
	b.setRule(t, &topov1.QueryRule{Name: new("a"), User: new("app"), Block: new(true), WarnOnly: new(true)})
	b.setRule(t, &topov1.QueryRule{Name: new("b"), User: new("app"), NoScatter: new(true), WarnOnly: new(true)})
	past := &topov1.QueryRule{Name: new("c"), User: new("app"), Block: new(true), ExpiresAt: timestamppb.Now()}
	if err := b.topo.SetQueryRule(t.Context(), past); err != nil {
		t.Fatal(err)
	}
	awaitCatalog(t, "the expired rule", func() bool { return len(b.gw.rules.Records()) == 3 })
	expectRuleWarnings(t, app, "SELECT v FROM rail WHERE id = 1", "PLR1332", 1)
	expectRuleWarnings(t, app, "SELECT v FROM rail", "PLR1332", 2)
	expect(t, app, "SHOW PELORUS RULES", "error 1227")
	if got := runLine(b.dial(t, ""), "SHOW PELORUS RULES"); !strings.Contains(got, `"block, only warn"|"2"|"0"|"2"`) {
		t.Errorf("the rules:\n%s", got)
	}
	if err := b.topo.DeleteExpiredQueryRules(t.Context(), time.Now()); err != nil {
		t.Fatal(err)
	}
	awaitCatalog(t, "its deletion", func() bool { return len(b.gw.rules.Records()) == 2 })
}

func (b insightFixture) transactionAge(t *testing.T) {
	// The rule starts with the last statement, so that a slow machine cannot fail the earlier ones.
	const marker = "DO 'limited' IS NULL"
	b.setRule(t, &topov1.QueryRule{
		Name: new("young"), Digest: new(digestOf(marker)), MaxTransactionAge: durationpb.New(time.Second),
	})
	root, outside := b.dial(t, "shop"), b.login(t, "app", "shop")
	mustExec(t, outside, marker)
	expectAll(t, b.dial(t, "shop"), "BEGIN", "SELECT id FROM rail WHERE id = 7 FOR UPDATE => 7")
	const some = " WHERE id IN (1, 2, 3, 4, 5, 6)"
	for _, test := range []struct{ begin, rest string }{
		{"BEGIN", ""}, {"SET autocommit = 0", ""},
		{"BEGIN", "; SELECT SLEEP(600); COMMIT"}, {"SET autocommit = 0", "; UPDATE rail SET v = 2; COMMIT"},
	} {
		c := b.login(t, "app", "shop")
		mustExec(t, c, test.begin)
		for id := 1; id <= 6; id++ {
			mustExec(t, c, fmt.Sprint("UPDATE rail SET v = 1 WHERE id = ", id))
		}
		if got := runLine(c, marker+test.rest); test.rest != "" && !strings.Contains(got, "error 4031") {
			t.Errorf("%v: %s", test, got)
		}
		// This waits for the rollback.
		expect(t, root, "SELECT v FROM rail WHERE id = 1 FOR UPDATE", "0")
		for _, line := range []string{"UPDATE rail SET v = 3 WHERE id = 1", "COMMIT"} {
			if got := runLine(c, line); !strings.HasPrefix(got, "error") {
				t.Errorf("%v: %s after the rollback: %s", test, line, got)
			}
		}
		expect(t, root, "SELECT SUM(v) FROM rail"+some, "0")
	}
	// This client stops reading in the middle of a result.
	stuck := b.login(t, "app", "shop")
	expectAll(t, stuck, "BEGIN", "UPDATE rail SET v = 1 WHERE id = 1")
	const large = "; SELECT REPEAT('x', 8000000) FROM rail WHERE id = 1"
	_, _ = stuck.Query(t.Context(), marker+strings.Repeat(large, 10)) // the limit may have passed already
	expect(t, root, "SELECT v FROM rail WHERE id = 1 FOR UPDATE", "0")

	expectAll(t, outside, "BEGIN", "SELECT v FROM rail", "COMMIT")
	// The server can release the locks before the session has counted its end.
	awaitCatalog(t, "five rejections", func() bool { return b.gw.rules.Status()[0].GetRejected() >= 5 })
	if st := b.gw.rules.Status()[0]; st.GetRejected() != 5 {
		t.Errorf("status: %v", st)
	}
}
