package gateway

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/orders"
)

const (
	largeRows   = 80_000
	largeJoin   = " FROM orders o JOIN item i ON i.k = o.product "
	largeReport = "SELECT region, COUNT(DISTINCT customer_id)" + largeJoin + "GROUP BY region ORDER BY region"
	sendsItems  = "Send i to the shards"
)

// TestLargeQueries tests the plans of docs/design/large-queries.md.
func TestLargeQueries(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixtureWith(t, flavor, func(c *Config) { c.MergeRows = largeRows / 2 })
		w := b.twin(t)
		w.exec("CREATE TABLE item (k int PRIMARY KEY, region int, name varchar(9) COLLATE utf8mb4_bin, day date)",
			"CREATE TABLE sbtest1 (id int PRIMARY KEY, k int, doc json, big longblob)",
			"CREATE TABLE orders (customer_id bigint, id int, product int, PRIMARY KEY (customer_id, id))")
		const items = 2000
		insert := func(table string, row func(i int) string) {
			rows := make([]string, items)
			for i := range rows {
				rows[i] = row(i)
			}
			w.exec("INSERT INTO " + table + " VALUES (" + strings.Join(rows, "), (") + ")")
		}
		names := []string{"NULL", "''", "'null'", `'😀"\\\0''x'`, "'é'"}
		insert("item", func(i int) string {
			return fmt.Sprintf("%d, %d, %s, '2020-01-01'", i, i%10, names[i%len(names)])
		})
		random := testenv.Rand(t)
		for first := 0; first < largeRows; first += items {
			insert("orders", func(i int) string {
				return fmt.Sprintf("%d, %d, %d", (first+i)/8, first+i, random.IntN(items+10))
			})
		}
		w.exec("ANALYZE TABLE item, orders")

		t.Run("sends", b.largeSends)
		t.Run("sessions", b.largeSessions)
		t.Run("privileges", b.largePrivileges)
		t.Run("kill", b.largeKill)
		t.Run("finisher", b.largeFinisher)
		t.Run("documents", b.largeDocuments)
		t.Run("disk", b.largeDisk)
		t.Run("orders", func(t *testing.T) {
			w := b.twin(t)
			for sql := range orders.Load(3000, random.Uint64()) {
				w.exec(sql)
			}
			for _, sql := range orders.Queries() {
				w.same(strings.Replace(sql, "SELECT", "SELECT SQL_BIG_RESULT", 1))
			}
		})
	})
}

var gatheredRows = regexp.MustCompile(`Table \$\d for .*?\(rows=(\d+) `)

// wantGathered checks a query's result, whether it sends the items, and the rows of its temporary
// tables.
func (w twin) wantGathered(sql string, sends bool, maxRows int) {
	w.t.Helper()
	w.same(sql)
	_, lines, err := w.sharded.QueryAll(w.t.Context(), "EXPLAIN ANALYZE FORMAT=PELORUS "+sql)
	profile := ""
	for _, line := range lines {
		profile += line[0].String() + "\n"
	}
	total := 0
	for _, match := range gatheredRows.FindAllStringSubmatch(profile, -1) {
		n, _ := strconv.Atoi(match[1])
		total += n
	}
	if err != nil || total == 0 || total > maxRows || strings.Contains(profile, sendsItems) != sends {
		w.t.Errorf("%s gathered %d rows, want at most %d and sending %t: %v\n%s",
			sql, total, maxRows, sends, err, profile)
	}
}

// handlerCount returns a status variable, added up over the servers.
func (b *fixture) handlerCount(t *testing.T, name string) (total int) {
	for _, s := range b.servers {
		_, rows, err := connect(t, s.Addr, "").QueryAll(t.Context(), "SHOW GLOBAL STATUS LIKE '"+name+"'")
		if err != nil {
			t.Fatal(err)
		}
		n, _ := strconv.Atoi(rows[0][1].String())
		total += n
	}
	return total
}

func (b *fixture) largeSends(t *testing.T) {
	w := b.twin(t)
	w.wantGathered(largeReport, true, 20)
	w.wantGathered("SELECT name, SUM(id * region) FROM orders o LEFT JOIN item i ON i.k = o.product AND region < 7 "+
		"GROUP BY name ORDER BY name", true, 10)
	w.wantGathered("SELECT id"+largeJoin+"ORDER BY id * region DESC, id LIMIT 3", true, 6)

	// Without an index on the copy, each order would scan all items.
	before := b.handlerCount(t, "Handler_read_rnd_next")
	mustExec(t, w.sharded, largeReport)
	if scanned := b.handlerCount(t, "Handler_read_rnd_next") - before; scanned > 4*largeRows {
		t.Errorf("the servers scanned %d rows", scanned)
	}

	// A zero date cannot be sent.
	const byDay = "SELECT SQL_BIG_RESULT day, COUNT(*)" + largeJoin + "WHERE customer_id < 9 GROUP BY day ORDER BY day"
	w.wantGathered(byDay, true, 2)
	w.exec("SET sql_mode = ''", "UPDATE item SET day = 0 WHERE region = 1")
	w.wantGathered(byDay, false, 200)
}

const smallReport = "SELECT SQL_BIG_RESULT name, COUNT(DISTINCT customer_id)" + largeJoin +
	"WHERE customer_id < 99 GROUP BY name ORDER BY name"

func (b *fixture) largeSessions(t *testing.T) {
	for _, steps := range [][]string{
		{"BEGIN", "UPDATE item SET name = 'new' WHERE k < 500"}, {"START TRANSACTION READ ONLY"},
		{"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN", "DELETE FROM item WHERE k < 500"},
		{"SET NAMES latin1"}, {"SET NAMES koi8r"},
		{"SET sql_mode = 'TRADITIONAL,ANSI,NO_BACKSLASH_ESCAPES'"}, {"LOCK TABLES orders o READ, item i READ"},
	} {
		t.Run(steps[0], func(t *testing.T) {
			w := b.twin(t)
			defer w.exec("ROLLBACK", "UNLOCK TABLES")
			w.exec(steps...)
			w.wantGathered(smallReport, true, 12)
			w.same("@exec " + smallReport)
		})
	}
	wide := b.twin(t)
	wide.exec("SET character_set_connection = utf16")
	wide.same(smallReport)

	reader := b.twin(t)
	reader.exec("BEGIN")
	reader.same(smallReport)
	b.twin(t).exec("UPDATE item SET name = 'later' WHERE k < 500")
	reader.wantGathered(smallReport, true, 10)
}

func (b *fixture) largePrivileges(t *testing.T) {
	root := b.dial(t, "shop")
	mustExec(t, root, "CREATE USER analyst IDENTIFIED BY 'pw-analyst'; GRANT SELECT ON shop.orders TO analyst")
	c, err := b.dialAs("shop", "analyst", "pw-analyst")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	expect(t, c, smallReport, "error 1142")
	mustExec(t, root, "GRANT SELECT ON shop.item TO analyst")
	twin{t, c, b.twin(t).single}.wantGathered(smallReport, true, 12)
}

func (b *fixture) largeKill(t *testing.T) {
	// The query that has the sent rows waits for this lock.
	locker := connect(t, b.servers[1].Addr, "shop")
	mustExec(t, locker, "LOCK TABLES orders WRITE")
	defer mustExec(t, locker, "UNLOCK TABLES")
	const running = "SELECT 1 FROM information_schema.processlist WHERE info LIKE '%JSON\\_TABLE(%'"
	c, done := b.dial(t, "shop"), make(chan string, 1)
	go func() { done <- runLine(c, largeReport) }()
	awaitResponse(t, locker, running, "ok rows 1 ")
	mustExec(t, b.dial(t, "shop"), fmt.Sprint("KILL QUERY ", c.ConnectionID()))
	if got := <-done; !strings.Contains(got, "1317") {
		t.Errorf("the killed query returned %s", got)
	}
	awaitResponse(t, locker, running, "ok rows 0 ")
}

// awaitResponse repeats a query until its response contains want.
func awaitResponse(t *testing.T, c *client.Conn, sql, want string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; <-time.After(20 * time.Millisecond) {
		got := runLine(c, sql)
		if strings.Contains(got, want) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s returned %.300s, want %q", sql, got, want)
		}
	}
}

func (b *fixture) largeFinisher(t *testing.T) {
	// The shards cannot reduce this aggregate, so all orders are gathered. Looking them up by their
	// product would take one Handler_read_next for each, besides the one on its shard.
	const sql = "SELECT BIT_XOR(id * region)" + largeJoin
	w := b.twin(t)
	want := runLine(w.single, sql)
	before := b.handlerCount(t, "Handler_read_next")
	if got := runLine(w.sharded, sql); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if followed := b.handlerCount(t, "Handler_read_next") - before; followed > largeRows*3/2 {
		t.Errorf("the servers followed indexes to %d rows", followed)
	}

	// On the session's own connection, the input exceeds the gateway's memory limit.
	w.exec("CREATE TEMPORARY TABLE main.factor (n int)", "INSERT INTO main.factor VALUES (3)")
	w.same("SELECT BIT_XOR(o.id * f.n) FROM orders o, main.factor f")
}

// largeDocuments reads a value that exceeds the sort buffer, but that no shard returns.
func (b *fixture) largeDocuments(t *testing.T) {
	w := b.twin(t)
	w.exec("INSERT INTO sbtest1 (id, k, doc) VALUES " +
		"(1, 2, JSON_ARRAY(REPEAT('a', 3000000))), (2, 1, '[1]'), (3, 1, '[]')")
	const join = " FROM sbtest1 a JOIN sbtest1 b ON b.k = a.k "
	w.same("SELECT SQL_BIG_RESULT BIT_XOR(a.id * b.id)" + join + "WHERE JSON_LENGTH(a.doc) > 0")
	// The derived table keeps the planner from sending a table.
	w.same("SELECT SQL_BIG_RESULT COUNT(a.doc)" + join + "JOIN (SELECT 1) one")
}

func (b *fixture) largeDisk(t *testing.T) {
	c := b.dial(t, "shop")
	mustExec(t, c, "INSERT INTO sbtest1 (id, big) VALUES (9, REPEAT('a', 9000000))")
	// Each alias gets its own copy of the table.
	sql := "SELECT 0" + strings.Repeat(" + (SELECT BIT_XOR(LENGTH(big)) FROM sbtest1)", 8)
	for _, step := range []struct {
		spare uint64
		want  string
	}{{0, "1104"}, {1 << 30, "72000000"}} {
		for _, uid := range []uint32{102, 103} {
			err := b.topo.UpdateTablet(t.Context(), topo.Alias("zone1", uid), func(rec *topov1.Tablet) error {
				rec.SpareBytes = &step.spare
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		awaitResponse(t, c, sql, step.want)
	}
}
