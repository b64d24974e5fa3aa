package planner_test

import (
	"errors"
	"fmt"
	"maps"
	"runtime"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// list joins n copies of a pattern, in which # is the number of the copy and ^ that of the one
// before.
func list(n int, pattern, separator string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = strings.ReplaceAll(strings.ReplaceAll(pattern, "#", fmt.Sprint(i+1)), "^", fmt.Sprint(i))
	}
	return strings.Join(items, separator)
}

// nest wraps a text n times in a pattern, in which ~ is the text so far.
func nest(n int, pattern, text string) string {
	for range n {
		text = strings.Replace(pattern, "~", text, 1)
	}
	return text
}

// doubling returns a WITH clause in which c# uses the query before it twice.
func doubling(n int, first string) string {
	return "WITH c0 AS (" + first + "), " + list(n, "c# AS (SELECT x.id FROM c^ x JOIN c^ y USING (id))", ", ")
}

// expandingStatements returns statements whose planning takes more than linear effort, unless the
// planner avoids or limits that. Their length is proportional to n, and about 100 KB for n = 100.
func expandingStatements(n int) map[string]string {
	tables := min(4*n, 900)
	many := 60 * n
	levels := min(n, 8)
	deep := min(n, 120)
	long := strings.Repeat("x", 500*n)
	chain := "event t0 " + list(tables, "JOIN event t# ON t#.kind = t^.kind", " ")
	wide := "SELECT " + list(many, "kind k#", ",") + " FROM event"
	return map[string]string{
		"stars":         nest(deep, "SELECT d.*, d.* FROM (~) d", "SELECT 1 v"),
		"unnamed stars": nest(deep, "SELECT d.*, d.* FROM (~) d", "SELECT 1 AS `v `"),
		"wide stars":    "SELECT " + list(many, "*", ",") + " FROM (" + wide + ") d, orders",
		"star chain":    nest(deep, "SELECT * FROM (~) d", wide+" LIMIT 1"),
		"long name": "SELECT " + list(many, "*", ",") + " FROM (SELECT kind `" +
			long + "` FROM event) d, orders",
		"long alias":  "SELECT " + list(many, "kind", "+") + " FROM event " + long + ", orders",
		"long filter": "SELECT 1 FROM event " + long + ", orders WHERE " + list(many, "kind>#", " AND "),
		"with twice":  doubling(n, "SELECT id FROM event") + fmt.Sprintf(" SELECT * FROM c%d", n),
		"with list": doubling(levels, "SELECT kind id FROM event WHERE id IN ("+list(many, "#", ",")+")") +
			fmt.Sprintf(" SELECT * FROM c%d", levels),
		"with literal": doubling(levels, "SELECT kind id FROM event WHERE label = '"+long+"'") +
			fmt.Sprintf(" SELECT * FROM c%d", levels),
		"with subqueries": "WITH c0 AS (SELECT " + list(many, "(SELECT 1)", "+") + " id), " +
			list(levels, "c# AS (SELECT x.id FROM c^ x, c^ y)", ",") +
			fmt.Sprintf(" SELECT * FROM c%d, event, orders", levels),
		"nested with":     nest(deep, "WITH c AS (~) SELECT x.id FROM c x, c y", "SELECT id FROM event"),
		"views":           fmt.Sprintf("SELECT * FROM v%d", min(n, viewLevels)),
		"unsharded views": fmt.Sprintf("SELECT * FROM main.v%d", min(n, viewLevels)),
		"natural":         "SELECT * FROM orders t0 " + list(tables, "NATURAL JOIN orders t#", " "),
		"wide natural":    "SELECT * FROM (" + wide + ") a NATURAL JOIN (" + wide + ") b",
		"using":           "SELECT * FROM event t0 " + list(tables, "LEFT JOIN event t# USING (kind)", " "),
		"expressions":     nest(deep, "SELECT v + v AS v FROM (~) d WHERE v > 1", "SELECT kind v FROM event, orders"),
		"join order":      "SELECT 1 FROM " + chain,
		"co-located": "SELECT COUNT(*) FROM orders, event t0 " +
			list(tables, "JOIN event t# ON t#.id = t^.id", " "),
		"cross product": "SELECT * FROM " + list(tables, "event t#", ","),
		"implied":       "SELECT 1 FROM " + chain + " WHERE " + list(many, "t0.kind>#", " AND "),
		"implied list":  "SELECT 1 FROM " + chain + " WHERE t0.kind IN (" + list(many, "#", ",") + ")",
		"disjunction":   "SELECT 1 FROM event, orders WHERE " + list(many, "kind=# AND qty=#", " OR "),
		"alternation": "SELECT 1 FROM event, orders WHERE " +
			nest(deep, "(kind=1 OR qty=2) AND (kind=3 OR ~)", list(many, "kind=#", " OR ")),
		"conjunction": "SELECT 1 FROM event, orders WHERE " + list(many, "kind=#", " AND "),
		"subqueries": "SELECT 1 FROM event e WHERE " +
			list(tables, "EXISTS (SELECT 1 FROM orders WHERE qty = e.kind)", " AND ") + " AND " +
			list(many, "kind=#", " AND "),
		"aggregates":       "SELECT " + list(many, "SUM(kind+#)", ",") + " FROM event, orders",
		"merged sums":      "SELECT " + list(many, "SUM(kind+#)", ",") + " FROM event",
		"averages":         "SELECT " + list(many, "AVG(kind)", "+") + " FROM event, orders",
		"nested aggregate": "SELECT " + nest(deep, "SUM(~)", list(many, "kind", "+")) + " FROM event",
		"grouping":         "SELECT " + list(many, "kind+#", ",") + " FROM event GROUP BY " + list(many, "id+#", ","),
		"ordering":         wide + " ORDER BY " + list(many, "k#", ",") + " LIMIT 1",
		"sort keys":        "SELECT CONCAT(label, '" + long + "') v FROM event ORDER BY " + list(many, "v", ","),
		"distinct":         "SELECT DISTINCT " + list(many, "label", ",") + " FROM event",
		"windows":          "SELECT " + list(many, "RANK() OVER (PARTITION BY id)", ",") + " FROM event",
		"union":            list(many, "SELECT 1", " UNION ") + " UNION SELECT id FROM event",
		"wide union": "SELECT * FROM (" + wide + " UNION ALL " +
			list(tables, "SELECT * FROM event", " UNION ALL ") + ") d",
		"union all": list(tables, "SELECT id FROM event", " UNION ALL ") + " ORDER BY " +
			list(many, "1", ",") + " LIMIT 1",
		"parentheses": "SELECT 1 FROM " + nest(deep, "(~)", "(SELECT "+nest(deep, "(~)", "kind")+" FROM event) d"),
		"recursion": "WITH RECURSIVE r AS (SELECT id FROM event UNION ALL " +
			list(tables/2, "SELECT e.id FROM r JOIN event e ON e.kind = r.id", " UNION ALL ") + ") SELECT * FROM r",
		"locking":          "SELECT 1 FROM " + chain + " FOR UPDATE",
		"assignments":      "UPDATE event SET " + list(many, "kind=kind+#", ",") + " LIMIT 1",
		"assigned queries": "UPDATE event SET " + list(many, "kind=(SELECT #)", ",") + " WHERE kind = 1",
		"long assignment":  "UPDATE event SET kind = 1 + kind, kind = " + list(many, "kind", "+") + " LIMIT 1",
		"known literals":   "UPDATE event, orders SET kind = 1, " + list(many, "label = qty + kind", ","),
		"targets":          "UPDATE " + chain + " SET " + list(tables, "t#.label = t^.label", ","),
		"rows":             "INSERT INTO event (id, kind) VALUES " + list(many, "(#, event.id)", ","),
		"upsert": "INSERT INTO customer (id) SELECT kind FROM event ON DUPLICATE KEY UPDATE " +
			list(many, "email = VALUES(name)", ","),
		"metadata": "SELECT 1 FROM " + list(tables, "information_schema.tables t#", ",") + " WHERE " +
			list(many, "t1.table_schema = 's#'", " OR "),
		"calls": "SELECT " + list(many, "order_count(customer_id)", "+") +
			" FROM orders WHERE customer_id = 1",
	}
}

// viewLevels is the number of views in expandingEnv that use the one before twice.
const viewLevels = 40

func expandingEnv(t *testing.T) plan.Env {
	const version = "8.4.0"
	shop, main := shopShard(version, "int"), mainShard(version)
	for shard, table := range map[*catalog.Shard]string{shop: "event", main: "log"} {
		views := strings.Split(list(viewLevels, "v# (id) as select x.id as id from v^ x join v^ y", ";"), ";")
		views = append(views, "v0 (id) as select id from "+table)
		maps.Copy(shard.Tables, catalogtest.Shard(version, "", views...).Tables)
	}
	return plan.Env{
		VSchema: ruleCluster(t), Database: "shop", Mode: parse.Mode{Version: 80400},
		Catalog: catalog.New(1, catalog.Merge("shop", shop), catalog.Merge("main", main)),
	}
}

// countingAccount is an effort.Account that kills the statement at its killAt-th check, if that is
// not 0.
type countingAccount struct{ checks, charges, bytes, killAt int }

var errKilled = errors.New("killed")

func (a *countingAccount) Interrupted() error {
	a.checks++
	if a.checks == a.killAt {
		return errKilled
	}
	return nil
}

func (a *countingAccount) Charge(bytes int) error {
	a.charges++
	a.bytes += bytes
	return nil
}

// planCounted plans a statement for an account, and returns the bytes that the planner allocated.
func planCounted(t *testing.T, sql string, env plan.Env, account *countingAccount) (allocated int, _ error) {
	t.Helper()
	src := []byte(sql)
	stmt, err := parse.Parse(src, env.Mode)
	if err != nil {
		t.Fatal(err)
	}
	slots, _ := parse.Slots(src, env.Mode)
	env.Account = account
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err = planner.Build(src, slots, stmt, env)
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc), err
}

// TestExpandingStatementsCanBeKilled checks that the planner asks about KILL whatever it is doing,
// and that it allocates no more than the effort that it has reported explains.
func TestExpandingStatementsCanBeKilled(t *testing.T) {
	env := expandingEnv(t)
	for name, sql := range expandingStatements(40) {
		for _, prefix := range []string{"", "EXPLAIN FORMAT=PELORUS "} {
			account := &countingAccount{killAt: 30}
			allocated, err := planCounted(t, prefix+sql, env, account)
			if wasKilled := account.checks >= account.killAt; wasKilled != errors.Is(err, errKilled) {
				t.Errorf("%s%s: got %v after %d checks", prefix, name, err, account.checks)
			}
			if account.checks > account.killAt {
				t.Errorf("%s%s: the planning went on after KILL", prefix, name)
			}
			const bytesPerCheck = 2 << 20 // including garbage
			if limit := (account.checks + 1) * bytesPerCheck; allocated > limit {
				t.Errorf("%s%s: allocated %d bytes with %d checks", prefix, name, allocated, account.checks)
			}
		}
	}
}

// TestExpandingStatementsEnd checks that the limits end the planning if the account does not.
func TestExpandingStatementsEnd(t *testing.T) {
	want := map[string]errcode.Code{
		"stars": errcode.DuplicateColumn, "unnamed stars": errcode.PlanningLimit, "with twice": errcode.StatementLimit,
		"views": errcode.StatementLimit, "unsharded views": errcode.PlanningLimit,
	}
	env := expandingEnv(t)
	for name, sql := range expandingStatements(100) {
		t.Run(name, func(t *testing.T) {
			if want[name] == 0 { // these can take seconds
				testenv.Require(t, testenv.Full)
			}
			account := &countingAccount{}
			_, err := planCounted(t, sql, env, account)
			if want[name] != 0 && !errcode.Has(err, want[name]) {
				t.Errorf("got %v, want %v", err, want[name])
			}
			if errcode.Has(err, errcode.PlanningLimit) && account.charges == 0 {
				t.Error("the user was not charged")
			}
			if limit := 65<<20 + 2000*len(sql); account.bytes > limit {
				t.Errorf("reserved %d bytes, want at most %d", account.bytes, limit)
			}
		})
	}
}

// TestOrdinaryStatementsAreFree checks that a statement which a server runs well does not wait for
// its user's turn, even if it is long.
func TestOrdinaryStatementsAreFree(t *testing.T) {
	env := expandingEnv(t)
	for _, sql := range []string{
		"SELECT * FROM orders t0 " + list(60, "JOIN orders t# ON t#.referrer = t^.id", " "),
		"SELECT * FROM event WHERE id IN (" + list(20_000, "#", ",") + ")",
		"SELECT * FROM event WHERE " + list(1000, "id = # AND kind = #", " OR "),
		"INSERT INTO event (id, kind) VALUES " + list(2000, "(#, #)", ","),
		"UPDATE event SET kind = CASE id " + list(1000, "WHEN # THEN #", " ") + " END WHERE id IN (" +
			list(1000, "#", ",") + ")",
	} {
		account := &countingAccount{}
		if _, err := planCounted(t, sql, env, account); err != nil || account.charges > 0 {
			t.Errorf("%.60s: got %v and %d charges for %d bytes", sql, err, account.charges, account.bytes)
		}
	}
}

// TestLiteralCopies checks that a plan shows how much it would multiply another statement's
// literal.
func TestLiteralCopies(t *testing.T) {
	src := []byte(doubling(5, "SELECT kind id FROM event WHERE label = 'a'") + " SELECT * FROM c5")
	env := expandingEnv(t)
	stmt, _ := parse.Parse(src, env.Mode)
	slots, _ := parse.Slots(src, env.Mode)
	p, err := planner.Build(src, slots, stmt, env)
	if err != nil {
		t.Fatal(err)
	}
	if p.LiteralCopies < 32 || p.Env.Account != nil {
		t.Errorf("got %d copies and the account %v", p.LiteralCopies, p.Env.Account)
	}
}
