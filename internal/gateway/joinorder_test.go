package gateway

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// ticketShapes have a small answer at any size of the tables. {t}, {m} and {o} stand for conditions
// on ticket, team and org. One of them selects few rows, and the others nearly all.
var ticketShapes = []string{
	"SELECT t.id, t.title FROM ticket t JOIN team m ON m.id = t.team WHERE {m} AND {t} ORDER BY t.id",
	"SELECT t.id, t.title, m.name FROM ticket t JOIN team m ON m.id = t.team WHERE {m} AND {t}",
	"SELECT t.id, m.name FROM ticket t JOIN team m ON m.id = t.team WHERE {m} AND {t} ORDER BY t.id DESC LIMIT 70",
	"SELECT m.name, COUNT(*), MAX(t.title) FROM ticket t JOIN team m ON m.id = t.team WHERE {m} AND {t} GROUP BY 1",
	"SELECT t.title, m.name FROM ticket t LEFT JOIN team m ON m.id = t.team WHERE {m} AND {t} AND m.org > 0",
	"SELECT t.title FROM ticket t WHERE {t} AND t.team IN (SELECT m.id FROM team m WHERE {m})",
	"SELECT m.name FROM team m WHERE {m} AND EXISTS (SELECT 1 FROM ticket t WHERE t.team = m.id AND {t})",
	"SELECT t.title, m.name FROM ticket t JOIN team m ON m.id = t.team OR m.id = t.helper WHERE {m} AND {t}",
	"SELECT t.title, m.name FROM ticket t JOIN team m ON m.id IN (t.team, t.helper) WHERE {m} AND {t}",
	"SELECT t.title, m.name, o.name FROM ticket t JOIN team m ON m.id = t.team JOIN org o ON o.id = m.org " +
		"WHERE {t} AND {m} AND {o}",
}

// ticketQueries have a small answer only with these literals.
var ticketQueries = []string{
	"SELECT t.id, t.title FROM ticket t JOIN team m ON m.id = t.team WHERE m.org = 7 AND t.flag = 0 ORDER BY t.id",
	"SELECT m.name, t.title FROM team m LEFT JOIN ticket t ON t.team = m.id AND t.flag = 0 WHERE m.id < 4",
	"SELECT m.name FROM team m WHERE m.id < 9 AND NOT EXISTS " +
		"(SELECT 1 FROM ticket t WHERE t.team = m.id AND t.flag = 0 AND t.id < m.id * 90)",
	"SELECT m.name, (SELECT MAX(t.title) FROM ticket t WHERE t.team = m.id AND t.flag = 0) FROM team m WHERE m.id < 9",
	"SELECT t.id, (SELECT m.name FROM team m WHERE m.id = t.team AND m.flag = 0) FROM ticket t WHERE t.id < 9",
	"SELECT t.title, m.name FROM ticket t JOIN team m ON m.id = t.team WHERE m.org = 7 OR t.flag = 1",
	"SELECT t.title, m.name FROM ticket t LEFT JOIN team m ON m.id = t.team WHERE m.org = 7 OR t.id < 30",
	"SELECT t.title FROM ticket t WHERE t.flag = 1 OR t.team IN (SELECT id FROM team WHERE org = 7)",
	"SELECT t.title FROM ticket t WHERE t.id = 1 OR EXISTS (SELECT 1 FROM team m WHERE m.id = t.team AND m.org = 7)",
	"SELECT t.title FROM ticket t LEFT JOIN team m ON m.id = t.team " +
		"WHERE (m.flag = 0 OR m.id = 3) AND t.flag IN (1, 5) AND m.org > 0",
	"SELECT t.title, m.name FROM ticket t JOIN team m ON t.team = m.id + 1 WHERE m.flag = 1 AND t.flag = 0",
	"SELECT t.title, m.name FROM ticket t JOIN team m ON t.title = LOWER(m.name) WHERE m.flag = 1 AND t.flag = 0",
	"SELECT t.title FROM ticket t JOIN team m ON t.team = m.id + 1 JOIN org o ON m.org = 2 * o.id " +
		"WHERE t.flag = 0 AND m.flag = 0 AND o.flag = 1",
	// The first table is small enough to be fetched whole, but few of its rows have a partner.
	"SELECT t.title FROM queue q JOIN ticket t ON t.queue = q.id JOIN org o ON o.id = q.org " +
		"WHERE q.flag = 0 AND o.name LIKE '7-%'",
}

// unselectiveTicketQueries resemble the others, but a key filter or a cut input would lose rows.
var unselectiveTicketQueries = []string{
	"SELECT t.id, m.id FROM ticket t JOIN team m ON m.id = t.team WHERE m.flag = 0 AND t.flag = 0",
	"SELECT m.id, t.id FROM team m JOIN ticket t ON m.id = t.team WHERE m.flag = 0",
	"SELECT t.id, m.id FROM ticket t LEFT JOIN team m ON m.id = t.team AND m.org = 7 WHERE t.flag = 0",
	"SELECT t.id FROM ticket t LEFT JOIN team m ON m.id = t.team WHERE m.org IS NULL OR t.id = 1",
	"SELECT t.id FROM ticket t LEFT JOIN team m ON m.id = t.team AND m.org = 7 WHERE m.flag <=> NULL",
	"SELECT t.id FROM ticket t JOIN team m ON m.id = t.team WHERE m.flag = 0 OR t.id = 1",
	"SELECT t.id FROM ticket t WHERE t.id = 1 OR t.team NOT IN (SELECT id FROM team WHERE org = 7)",
	"SELECT t.id FROM ticket t JOIN team m ON m.id = t.team OR m.id > t.helper WHERE m.org = 7",
	"SELECT t.id FROM ticket t JOIN team m ON m.id NOT IN (t.team, t.helper) WHERE m.org = 7",
	"SELECT t.id FROM ticket t JOIN team m ON m.id IN (t.team, 13) WHERE m.org = 7",
	"SELECT t.id FROM ticket t JOIN team m ON m.id IN (t.team, m.org) WHERE m.org = 1",
	"SELECT t.id, m.id FROM ticket t LEFT JOIN team m ON m.id IN (t.team, t.helper) AND m.org = 7",
	"SELECT t.id, m.id FROM ticket t LEFT JOIN team m ON t.team = m.id + 1 AND m.org = 7",
	"SELECT t.id, m.id FROM ticket t JOIN team m ON t.team = m.id + 1 WHERE m.flag = 0 AND t.flag = 1",
}

// selectiveTicketQueries returns ticketQueries, and each shape with each of its tables as the
// selective one. The variants of a shape differ only in literals, and so share a plan.
func selectiveTicketQueries(random *rand.Rand) []string {
	conditions := []string{"#.flag = ?", "#.flag IN (?, 5)", "(#.flag = ? OR #.id = 3)", "#.flag BETWEEN ? AND ?"}
	queries := slices.Clone(ticketQueries)
	for _, shape := range ticketShapes {
		forms := map[string]string{}
		var aliases []string
		for _, alias := range []string{"t", "m", "o"} {
			if strings.Contains(shape, "{"+alias+"}") {
				aliases = append(aliases, alias)
				forms[alias] = conditions[random.IntN(len(conditions))]
			}
		}
		for _, rare := range aliases {
			sql := shape
			for _, alias := range aliases {
				literal := "0"
				if alias == rare {
					literal = "1"
				}
				condition := strings.NewReplacer("#", alias, "?", literal).Replace(forms[alias])
				sql = strings.Replace(sql, "{"+alias+"}", condition, 1)
			}
			queries = append(queries, sql)
		}
	}
	return queries
}

// maxTicketBytes limits what the servers send for a selective query. It is about 500 rows.
const maxTicketBytes = 20_000

func (w twin) createTickets() {
	for _, table := range [][2]string{
		{"org (id int PRIMARY KEY, flag int, name char(30)", ""},
		{"queue (id int PRIMARY KEY, flag int, name char(30), org int", " SHARD BY (id)"},
		{"team (id int PRIMARY KEY, flag int, name char(30), org int, KEY (org)", " SHARD BY (id)"},
		{"ticket (id int PRIMARY KEY, flag int, title char(30), team int, helper int, queue int, " +
			"KEY (team), KEY (helper), KEY (queue)", " SHARD BY (id)"},
	} {
		// The cardinalities remain those of the empty tables until ANALYZE TABLE.
		create := "CREATE TABLE " + table[0] + ", KEY (flag)) STATS_AUTO_RECALC = 0"
		mustExec(w.t, w.single, create)
		mustExec(w.t, w.sharded, create+table[1])
	}
}

// addTickets adds the teams with IDs in (from, to], with an org for two and two tickets for each.
// Only three rows of each table have the flag.
func (w twin) addTickets(random *rand.Rand, from, to int) {
	insert := func(table string, from, to int, references func(id int) string) {
		var rows []string
		for id := from + 1; id <= to; id++ {
			isFlagged := id == 11 || id == 105 || id == 290
			rows = append(rows, fmt.Sprintf("(%d, %t, '%[1]d-%020[1]d'%[3]s)", id, isFlagged, references(id)))
		}
		for batch := range slices.Chunk(rows, 4000) {
			w.exec("INSERT INTO " + table + " VALUES " + strings.Join(batch, ","))
		}
	}
	team := func() string {
		if random.IntN(20) == 0 {
			return "NULL"
		}
		return fmt.Sprint(from + 1 + random.IntN(to-from))
	}
	const queues = 30
	if from == 0 {
		insert("queue", 0, queues, func(id int) string { return fmt.Sprint(", ", id) })
	}
	insert("org", from/2, to/2, func(int) string { return "" })
	insert("team", from, to, func(id int) string { return fmt.Sprint(", ", (id+1)/2) })
	insert("ticket", 2*from, 2*to, func(id int) string {
		queue := 8 + id%(queues-7)
		if id < 10 {
			queue = 7
		}
		return fmt.Sprintf(", %s, %s, %d", team(), team(), queue)
	})
}

// sameRows compares the rows of a query in any order.
func (w twin) sameRows(sql string) {
	w.t.Helper()
	_, want, err := w.single.QueryAll(w.t.Context(), sql)
	if err != nil {
		w.t.Fatalf("%s: %v", sql, err)
	}
	_, got, err := w.sharded.QueryAll(w.t.Context(), sql)
	if err != nil || !slices.Equal(sortedTexts(got), sortedTexts(want)) {
		w.t.Errorf("%s: %d rows differ from the %d of one server; error %v", sql, len(got), len(want), err)
	}
}

func sortedTexts[T any](rows []T) (texts []string) {
	for _, row := range rows {
		texts = append(texts, fmt.Sprint(row))
	}
	slices.Sort(texts)
	return texts
}

// TestJoinOrder tests that the rows which a join fetches follow its answer, and not the sizes of
// its tables. See docs/design/join-order.md.
func TestJoinOrder(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.SmallInputRows = 100 })
		w := b.twin(t)
		w.createTickets()
		random := testenv.Rand(t)
		queries := selectiveTicketQueries(random)
		check := func(stage string) {
			for _, sql := range queries {
				w.sameRows(sql)
				sent := b.statusCost(t, w.sharded, "Bytes_sent", sql)
				t.Logf("%s: %d bytes: %s", stage, sent, sql)
				if sent > maxTicketBytes {
					t.Errorf("%s: the servers sent %d bytes for %s", stage, sent, sql)
				}
			}
		}

		const teams = 1000
		w.addTickets(random, 0, teams)
		check("small")
		w.exec("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN",
			"UPDATE ticket SET team = 13 WHERE id BETWEEN 500 AND 510")
		for _, sql := range slices.Concat(queries, unselectiveTicketQueries) {
			w.sameRows(sql)
		}
		w.sameRows(queries[0] + " FOR UPDATE")
		w.exec("ROLLBACK")

		w.addTickets(random, teams, 10*teams)
		check("tenfold")
		w.exec("ANALYZE TABLE org, team, ticket")
		eventually(t, "the gateway has the statistics", func() bool {
			mustExec(t, w.sharded, queries[0]) // it reads them only while it runs joins
			isNear := func(table string, want int64) bool {
				rows := b.gw.targets.Current().Catalog.Table("shop", table).Rows
				return rows > want*2/3 && rows < want*3/2
			}
			_, lines, err := w.sharded.QueryAll(t.Context(), "EXPLAIN FORMAT=PELORUS "+queries[0])
			beforeTickets, _, _ := strings.Cut(fmt.Sprint(lines), "FROM ticket t")
			startsWithTeam := err == nil && strings.Contains(beforeTickets, "FROM team m")
			return startsWithTeam && isNear("org", 5*teams) && isNear("ticket", 20*teams)
		})
		check("analyzed")
	})
}

// TestPlannedJoinOrder shows that the limit of TestJoinOrder is exceeded without caps.
func TestPlannedJoinOrder(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixtureWith(t, "mysql", func(c *Config) { c.SmallInputRows = 1 << 30 })
	w := b.twin(t)
	w.createTickets()
	random := testenv.Rand(t)
	w.addTickets(random, 0, 1000)
	// New statistics can change the plans at any time, but no planned order suits all queries.
	exceeding := 0
	for _, sql := range selectiveTicketQueries(random) {
		w.sameRows(sql)
		if sent := b.statusCost(t, w.sharded, "Bytes_sent", sql); sent > maxTicketBytes {
			t.Logf("the servers sent %d bytes for %s", sent, sql)
			exceeding++
		}
	}
	if exceeding == 0 {
		t.Errorf("all queries stay within %d bytes", maxTicketBytes)
	}
}

// TestLimitPerKey tests correlated blocks with a LIMIT, on a table in which one key has most rows.
func TestLimitPerKey(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.SmallInputRows = 8 })
		w := b.twin(t)
		w.createReadings(testenv.Rand(t))
		scalar := func(item, rest string) string {
			return "SELECT s.id, (SELECT " + item + " FROM reading r WHERE " + rest + ") FROM sensor s WHERE s.id < 9"
		}
		const byKey = "r.sensor = s.id "
		const values = "CONCAT_WS('|', r.id, r.note, r.day, r.seen, r.kind + 0, r.ratio, r.price, HEX(r.raw), r.span)"
		limited := []string{
			scalar(values, byKey+"ORDER BY r.id DESC LIMIT 1"),
			scalar(values, byKey+"ORDER BY r.day, r.id LIMIT 1"),
			scalar(values, byKey+"ORDER BY r.day DESC, r.id LIMIT 1"),
			scalar(values, byKey+"ORDER BY r.seen DESC, r.id LIMIT 1"),
			scalar(values, byKey+"AND r.seen IS NOT NULL ORDER BY r.seen, r.id LIMIT 1"),
			scalar(values, byKey+"ORDER BY r.span, r.price DESC, r.id LIMIT 1"),
			scalar("CONCAT(r.id, r.due)", byKey+"ORDER BY r.due DESC, r.id LIMIT 1"),
			scalar(values, byKey+"ORDER BY r.sensor, r.id DESC LIMIT 1") + " AND s.id = 1",
			scalar(values, byKey+"ORDER BY r.id LIMIT 1") + " AND s.code = 'none'",
			scalar(values, byKey+"AND r.id = 7 ORDER BY r.day LIMIT 1"),
			scalar("r.id", byKey+"ORDER BY r.id LIMIT 1 OFFSET 1"),
			scalar("r.id", byKey+"ORDER BY r.id LIMIT 1 OFFSET 9"), // must not reuse that plan
			scalar("r.level", byKey+"ORDER BY 1 DESC LIMIT 2, 1"),  // ties
			scalar("r.id", byKey+"AND r.kind = 'b' ORDER BY r.level, r.id DESC LIMIT 1"),
			scalar("r.id", "s.code = r.code ORDER BY r.id DESC LIMIT 3, 1"),
			scalar("r.id", byKey+"AND r.code = s.code ORDER BY r.id LIMIT 1"),
			scalar("r.id", byKey+"ORDER BY r.id LIMIT 1") + " ORDER BY s.id LIMIT 3",
			"SELECT id FROM sensor s WHERE EXISTS (SELECT 1 FROM reading r WHERE " + byKey + "ORDER BY r.id LIMIT 1)",
		}
		if flavor == "mysql" {
			const lateral = "LATERAL (SELECT id, level, note FROM reading r WHERE " + byKey +
				"ORDER BY id DESC LIMIT 5) d"
			limited = append(limited,
				"SELECT s.id, d.* FROM sensor s, "+lateral+" WHERE s.id < 4",
				"SELECT s.id, d.* FROM sensor s LEFT JOIN "+lateral+" ON d.level > 50",
				"SELECT s.id, d.id FROM sensor s, "+lateral+", sensor o WHERE o.id = d.level")
		}
		for _, sql := range limited {
			w.sameRows(sql)
			w.sameRows("SHOW WARNINGS")
			sent := b.statusCost(t, w.sharded, "Bytes_sent", sql)
			t.Logf("%d bytes: %s", sent, sql)
			if sent > maxTicketBytes {
				t.Errorf("the servers sent %d bytes for %s", sent, sql)
			}
		}
		w.exec("SET sql_mode = 'TRADITIONAL'") // MariaDB would reject the HAVING
		// These need rows beyond the first ones of a key.
		for _, sql := range []string{
			scalar("r.id", byKey+"AND r.id < s.id * 300 ORDER BY r.id DESC LIMIT 1"),
			scalar("r.id + 0 AS n", byKey+"HAVING n < 900 ORDER BY r.id DESC LIMIT 1"),
			scalar("r.id", byKey+"ORDER BY ABS(r.id - 900), r.id LIMIT 1"),
			scalar("r.id", "r.code = s.exact_code ORDER BY r.id LIMIT 1"),
			scalar("DISTINCT r.level", byKey+"ORDER BY r.level DESC LIMIT 3, 1"),
			scalar("COUNT(*)", byKey+"GROUP BY r.level ORDER BY r.level LIMIT 1, 1"),
			scalar("COUNT(*) OVER ()", byKey+"ORDER BY r.id LIMIT 1"),
		} {
			w.sameRows(sql)
		}
	})
}

// createReadings creates the tables of TestLimitPerKey, with values that a copy could change.
func (w twin) createReadings(random *rand.Rand) {
	for _, table := range []string{
		"sensor (id int PRIMARY KEY, code varchar(9), exact_code varchar(9) COLLATE utf8mb4_bin)",
		"reading (id int PRIMARY KEY, sensor int, code varchar(9), level int, note varchar(3), day date, " +
			"seen timestamp(6) NULL, kind enum('', 'b'), ratio float, price decimal(9,3), raw binary(2), " +
			"span time(2), due datetime(6), KEY (sensor))",
	} {
		create := "CREATE TABLE " + table + " COLLATE utf8mb4_general_ci"
		mustExec(w.t, w.single, create)
		mustExec(w.t, w.sharded, create+" SHARD BY (id)")
	}
	oneOf := func(values ...string) string { return values[random.IntN(len(values))] }
	var rows []string
	for id := range 4000 {
		rows = append(rows, "("+strings.Join([]string{
			fmt.Sprint(id),
			oneOf("1", "1", "1", "1", "1", "2", "3", "NULL"),
			oneOf("'a'", "'A'", "'a '", "'á'", "'b'", "''", "NULL"),
			oneOf(fmt.Sprint(random.IntN(100)), "NULL"),
			oneOf("'日本語'", "'é  '", "NULL"),
			oneOf("'0000-00-00'", "'2019-02-31'", "'2020-01-01'", "'2021-00-00'"),
			oneOf("0", "'2030-01-01 00:00:00.000001'", "'2030-01-01 00:00:00.999999'", "NULL"),
			oneOf("1", "2"), "1.2345678", oneOf("-123456.789", "9", "10"), "x'ff00'",
			oneOf("'-800:00:00.25'", "'-10:00:00'", "'9:00:00'"),
			oneOf("0", "'999-01-01'", "'2021-00-00 00:00:00.000001'", "'2021-00-00 00:00:00.000002'"),
		}, ", ")+")")
	}
	w.exec("SET NAMES utf8mb4", "SET sql_mode = 'ALLOW_INVALID_DATES'",
		"INSERT INTO sensor VALUES (1, 'a', 'a'), (2, 'A', 'A'), (3, '', 'á'), (4, NULL, NULL), (5, 'B', 'B')",
		"INSERT INTO reading VALUES "+strings.Join(rows, ", "),
		"SET sql_mode = 'TRADITIONAL,ONLY_FULL_GROUP_BY'")
}
