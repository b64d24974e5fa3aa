package gen

import (
	"math/rand/v2"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// NewReports is like New, but prefers grouped joins. Its queries have SQL_BIG_RESULT, for which a
// gateway uses its plans for large tables.
func NewReports(r *rand.Rand, mariaDB bool, shards int) *Generator {
	g := New(r, mariaDB, shards)
	g.reports = true
	return g
}

// report returns a grouped join whose aggregates the shards can compute in parts.
func (g *Generator) report() string {
	from, s := g.named()
	for range g.between(1, 2) {
		right, o := g.named()
		on := g.link(s, o)
		s = s.with(o)
		from += g.oneOf(" JOIN ", " JOIN ", " LEFT JOIN ") + right + " ON " + on + g.maybe(20, " AND "+g.condition(s))
	}
	items := "COUNT(*)" + g.maybe(40, ", SUM("+g.summable(s).sql+")")
	if keys := filter(s.columns, func(e expr) bool { return e.column.sharding && sortable(e) }); len(keys) > 0 {
		items += g.maybe(50, ", COUNT(DISTINCT "+pick(g.shape, keys[0], keys[0], g.choose(keys)).sql+")")
	}
	grouping := ""
	if key := g.choose(s.columns); sortable(key) && g.chance(80) {
		grouping = " GROUP BY " + key.sql + g.maybe(20, " HAVING COUNT(*) > 1")
		if !g.ambiguous(key) {
			items += script.Optional(", " + key.sql)
		}
	}
	return "SELECT " + script.Optional("SQL_BIG_RESULT ") + items + " FROM " + from + g.where(35, s) + grouping
}
