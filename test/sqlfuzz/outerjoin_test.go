package sqlfuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// nestedOuterJoins compares deep nestings of outer joins, derived tables and subqueries. Optimizers
// have bugs there, and the final query of a gather gets other plans than the client's query would.
// The other subtests accept an answer that the reference server gives under any of several plans.
// This one accepts only the server's default answer, or the one without the risky optimizations.
func (f *fleet) nestedOuterJoins(t *testing.T) {
	const sharded = `{"column_vindexes": [{"column": "id", "name": "h"}]}`
	setup := `@vschema shop {"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {` +
		`"t1": ` + sharded + `, "t2": ` + sharded + `, "t3": ` + sharded + `}}`
	for _, table := range joinedTables {
		setup += "\nCREATE TABLE " + table + " (id int NOT NULL PRIMARY KEY, a int, b int NOT NULL)"
	}
	s, err := script.Parse(setup, f.flavor)
	must(t, err)
	c := f.start(t, s)
	g := &joinGenerator{rng: testenv.Rand(t), hasLateral: f.flavor != servers.MariaDB}
	const queriesPerRound = 25
	rounds := 4
	if testenv.AtLeast(testenv.Full) {
		rounds = 160
	}
	refused := 0
	for range rounds {
		inserts := g.inserts()
		if d, _ := c.run(inserts); d != nil {
			t.Fatalf("%v\n%s", d, strings.Join(inserts, "\n"))
		}
		for range queriesPerRound {
			st := script.Statement{SQL: g.query(), Query: true}
			got := c.got.run(t.Context(), st)
			if got.refusal() != "" {
				refused++
			} else if d := c.compareWithPlainPlans(st, got, f.flavor); d != nil {
				t.Errorf("different %s\n%s\n%s\n%s", d.kind, d.detail, strings.Join(inserts, "\n"), st.SQL)
			}
		}
	}
	if total := rounds * queriesPerRound; refused > total/10 {
		t.Errorf("%d of %d queries were refused", refused, total)
	}
}

// compareWithPlainPlans returns nil if got has the rows that the reference server returns by
// default, or those that it returns without semijoins, merges and join buffers.
func (c *cluster) compareWithPlainPlans(st script.Statement, got answer, flavor string) *difference {
	differsFromReference := func() *difference {
		want := c.want.run(c.t.Context(), st)
		want.types = got.types // they depend on the plan
		return compare(want, got, false)
	}
	if differsFromReference() == nil {
		return nil
	}
	switches := "semijoin=off,derived_merge=off,materialization=off"
	if flavor != servers.MariaDB {
		switches += ",block_nested_loop=off"
	}
	execute(c.t, c.want.conn, "SET optimizer_switch = '"+switches+"' /*M! , join_cache_level = 0 */")
	defer execute(c.t, c.want.conn, "SET optimizer_switch = DEFAULT /*M! , join_cache_level = DEFAULT */")
	return differsFromReference()
}

var joinedTables = []string{"t1", "t2", "t3", "main.t4"}

// joinGenerator writes queries over joinedTables. Each derived table has their columns too.
type joinGenerator struct {
	rng        *rand.Rand
	hasLateral bool
	aliases    int // in the current query
}

func (g *joinGenerator) oneOf(choices ...string) string { return choices[g.rng.IntN(len(choices))] }

func (g *joinGenerator) chance(percent int) bool { return g.rng.IntN(100) < percent }

// inserts returns statements that put up to four rows into each table.
func (g *joinGenerator) inserts() (statements []string) {
	for _, table := range joinedTables {
		for _, id := range g.rng.Perm(6)[:g.rng.IntN(5)] {
			statements = append(statements, fmt.Sprintf("INSERT INTO %s VALUES (%d, %s, %s)",
				table, id+1, g.oneOf("NULL", "1", "2", "3"), g.oneOf("1", "2", "3")))
		}
	}
	return statements
}

// query returns a query with 4 to 11 tables. Fewer reach no bug, and more are slow to optimize.
func (g *joinGenerator) query() string {
	for {
		g.aliases = 0
		clauses, tables := g.clauses(2+g.rng.IntN(2), nil)
		if g.aliases >= 4 && g.aliases <= 11 {
			return "SELECT " + strings.Join(tables, ".id, ") + ".id " + clauses
		}
	}
}

// clauses returns FROM and WHERE, and the aliases of the tables. If there are outer tables, the
// condition refers to one.
func (g *joinGenerator) clauses(depth int, outer []string) (sql string, tables []string) {
	sql, first := g.table(depth, nil)
	sql, tables = "FROM "+sql, []string{first}
	for len(tables) < 3 && g.chance(65/len(tables)) {
		table, alias := g.table(depth, tables)
		sql += g.oneOf(" LEFT JOIN ", " LEFT JOIN ", " JOIN ") + table + " ON " + g.comparison(tables, []string{alias})
		tables = append(tables, alias)
		if depth > 0 && g.chance(10) {
			sql += " AND " + g.subquery(depth, tables)
		}
	}
	var conditions []string
	if len(outer) > 0 {
		conditions = append(conditions, g.comparison(tables, outer))
	}
	if len(outer) > 0 && g.chance(20) {
		conditions = append(conditions, g.comparison(outer, outer))
	}
	if depth > 0 && g.chance(60) {
		conditions = append(conditions, g.subquery(depth, tables))
	}
	if len(conditions) > 0 {
		sql += " WHERE " + strings.Join(conditions, " AND ")
	}
	return sql, tables
}

// table returns a stored or derived table that follows the tables in before.
func (g *joinGenerator) table(depth int, before []string) (sql, alias string) {
	g.aliases++
	alias = fmt.Sprint("x", g.aliases)
	if depth == 0 || g.chance(55) {
		return g.oneOf(joinedTables...) + " " + alias, alias
	}
	var visible, correlated []string
	if g.hasLateral && len(before) > 0 && g.chance(40) {
		sql, visible = "LATERAL ", slices.Clone(before)
	}
	if g.chance(50) {
		correlated = visible
	}
	clauses, tables := g.clauses(depth-1, correlated)
	hasExpressions := g.chance(20)
	item := func() string {
		switch {
		case hasExpressions && g.chance(40):
			return g.oneOf("COALESCE("+g.column(tables)+", 2)", "1 + 1", "(SELECT 2)")
		case g.chance(20):
			return g.oneOf("0", "1", "2")
		case len(visible) > 0 && g.chance(10):
			return g.column(visible)
		}
		return g.column(tables)
	}
	sql += "(SELECT " + g.oneOf("", "", "", "DISTINCT ") // which prevents a merge
	return fmt.Sprintf("%s%s id, %s a, %s b %s) %s", sql, item(), item(), item(), clauses, alias), alias
}

func (g *joinGenerator) subquery(depth int, outer []string) string {
	negation := g.oneOf("", "", "NOT ")
	if g.chance(60) {
		clauses, _ := g.clauses(depth-1, outer)
		return negation + "EXISTS (SELECT 1 " + clauses + ")"
	}
	var correlated []string
	if g.chance(30) {
		correlated = outer
	}
	clauses, tables := g.clauses(depth-1, correlated)
	return g.column(outer) + " " + negation + "IN (SELECT " + g.column(tables) + " " + clauses + ")"
}

func (g *joinGenerator) comparison(left, right []string) string {
	return g.column(left) + g.oneOf(" = ", " = ", " = ", " >= ", " <> ") + g.column(right)
}

func (g *joinGenerator) column(tables []string) string {
	return g.oneOf(tables...) + g.oneOf(".a", ".a", ".b", ".b", ".id")
}
