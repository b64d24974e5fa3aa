package reshard

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const bookshopCustomers = 1000

// bookshop is the application of testdata/bookshop.sql. It sends every write to the database under
// test, and then to a twin that is never moved.
type bookshop struct {
	test   *testing.T
	began  time.Time
	writes atomic.Int64
	// mu is held during a write to both databases.
	mu           sync.Mutex
	tested, twin *sql.DB
}

// newBookshop creates the databases books and twin on a server.
func newBookshop(t *testing.T, addr string) *bookshop {
	b := &bookshop{test: t, began: time.Now()}
	schema, err := os.ReadFile("testdata/bookshop.sql")
	must(t, err)
	root := openExternal(t, addr, "")
	for _, name := range []string{"books", "twin"} {
		execOn(t, root, "CREATE DATABASE "+name+" COLLATE utf8mb4_unicode_ci")
		b.twin = openExternal(t, addr, name)
		execOn(t, b.twin, strings.Split(strings.ReplaceAll(string(schema), "$db", name), "\n\n")...)
		var customers []string
		for id := 1; id <= bookshopCustomers; id++ {
			customers = append(customers,
				fmt.Sprintf("(%d, 'reader %[1]d', 'c%d', JSON_OBJECT('since', DATE'2031-05-06', "+
					"'limit', CAST(5 AS DECIMAL)))", id, id%10))
		}
		execOn(t, b.twin,
			"INSERT INTO country WITH RECURSIVE c (n) AS (SELECT 0 UNION SELECT n + 1 FROM c WHERE n < 9) "+
				"SELECT CONCAT('c', n), 'land', 0.2 FROM c",
			"INSERT INTO customer (id, name, country, prefs) VALUES "+strings.Join(customers, ", "),
			"INSERT INTO basket SELECT id, n, 'gift' FROM customer, (SELECT 0 n UNION SELECT 1) s",
			"INSERT INTO article SELECT customer_id, no, 1, 1 + customer_id % 5, 7, 0 FROM basket",
			"INSERT INTO message SELECT id, 9, NULL, 'hello' FROM customer",
			"INSERT INTO message SELECT id, 5, 9, 'reply' FROM customer",
			"INSERT INTO message SELECT id, 1, 5, 'thanks' FROM customer",
			"INSERT INTO visit SELECT customer_id, 'home', NULL FROM basket",
			"INSERT INTO audit SELECT customer_id, 'joined' FROM basket",
			"INSERT INTO reminder (customer_id, sent) SELECT id, '' FROM customer WHERE id <= 300")
	}
	execOn(t, b.twin, "DROP EVENT remind")
	return b
}

func bookshopWrite(r *rand.Rand) string {
	who, n := 1+r.IntN(bookshopCustomers), r.IntN(3)
	choices := []string{
		"CALL add_article(%[1]d, %[2]d, %[3]d, 2)", "CALL add_article(%[1]d, %[2]d, %[3]d, 3)",
		"INSERT INTO article VALUES (%[1]d, %[2]d, %[3]d, 1, 4.5, 0)",
		"INSERT INTO basket VALUES (%[1]d, %[2]d, 'GIFT')",
		"UPDATE basket SET no = no + 3 WHERE customer_id = %[1]d AND no = %[2]d",
		"DELETE FROM basket WHERE customer_id = %[1]d AND no = %[2]d",
		"UPDATE customer SET name = 'reader %[3]d', prefs = JSON_ARRAY(TIME'01:02:03') WHERE id = %[1]d",
		"DELETE FROM message WHERE customer_id = %[1]d AND no = 1 + 4 * %[2]d",
		"INSERT INTO visit VALUES (%[1]d, 'cart', JSON_ARRAY(DATE'2031-01-01')), " +
			"(%[1]d, 'cart', JSON_ARRAY(DATE'2031-01-01'))",
		"DELETE FROM visit WHERE customer_id = %[1]d AND page = 'home' LIMIT 1",
		"UPDATE visit SET page = 'Cart' WHERE customer_id = %[1]d AND page = 'cart'",
		"DELETE FROM customer WHERE id = %[1]d AND %[2]d = 0",
		"INSERT INTO customer (id, name) VALUES (%[1]d, 'back')",
	}
	if r.IntN(200) == 0 {
		// The first country stays, so that the table has a row to compare however long this runs.
		who, choices = 1+who%9, []string{
			"UPDATE country SET code = 'd%[1]d' WHERE code = 'c%[1]d'", "DELETE FROM country WHERE code = 'd%[1]d'",
		}
	}
	return fmt.Sprintf(choices[r.IntN(len(choices))], who, n, r.IntN(50))
}

// start writes through db until stop is called.
func (b *bookshop) start(db *sql.DB) (stop func()) {
	b.tested = db
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	r := testenv.Rand(b.test, "bookshop")
	wg.Go(func() {
		for retry.Sleep(ctx, 2*time.Millisecond) == nil {
			if err := b.write(bookshopWrite(r)); err != nil {
				b.test.Error(err)
				return
			}
			b.writes.Add(1)
		}
	})
	return func() {
		cancel()
		wg.Wait()
		b.test.Logf("%d writes", b.writes.Load())
	}
}

// write runs a statement on both databases, which must agree on whether it violates a constraint.
func (b *bookshop) write(statement string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	errno := func(err error) uint16 {
		if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
			return e.Number
		}
		return 0
	}
	_, want := b.twin.Exec(statement)
	for deadline := time.Now().Add(2 * time.Minute); ; {
		_, got := b.tested.Exec(statement)
		if (got == nil) == (want == nil) && errno(got) == errno(want) {
			return nil
		}
		// Gateways do not repeat a CALL, and stop buffering if a control node has crashed.
		if got == nil || errno(got) == 0 || time.Now().After(deadline) {
			return fmt.Errorf("%s: got %w, and the twin %w", statement, got, want)
		}
		b.test.Logf("retrying %s: %v", statement, got)
		_ = retry.Sleep(context.Background(), 500*time.Millisecond)
	}
}

func (b *bookshop) switchTo(db *sql.DB) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tested = db
}

// alter runs DDL on db and on the twin, between two writes.
func (b *bookshop) alter(db *sql.DB, statements ...string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	execOn(b.test, db, statements...)
	execOn(b.test, b.twin, statements...)
}

func (b *bookshop) waitForWrites(n int64) {
	b.test.Helper()
	for want := b.writes.Load() + n; b.writes.Load() < want; {
		if b.test.Failed() || retry.Sleep(b.test.Context(), 10*time.Millisecond) != nil {
			b.test.FailNow()
		}
	}
}

// compareAnswers lets more writes through, and then compares rows, views and routines with the
// twin.
func (b *bookshop) compareAnswers(db *sql.DB) {
	b.test.Helper()
	b.waitForWrites(150)
	b.checkEvents(db)
	b.mu.Lock()
	defer b.mu.Unlock()
	queries := []string{
		"SELECT gross(10)", "SELECT id, baskets_noted(id, 'Gift') FROM customer",
		"SELECT id, JSON_TYPE(JSON_EXTRACT(prefs, '$.since')), JSON_TYPE(JSON_EXTRACT(prefs, '$.limit')), " +
			"JSON_TYPE(JSON_EXTRACT(prefs, '$[0]')) FROM customer",
		"SELECT JSON_TYPE(JSON_EXTRACT(detail, '$[0]')) FROM visit",
	}
	for name := range strings.FieldsSeq("country customer basket article message audit visit totals best") {
		queries = append(queries, "SELECT * FROM "+name)
	}
	for who := 1; who <= 8; who++ {
		queries = append(queries, fmt.Sprintf("SELECT baskets_noted(%d, 'gift')", who),
			fmt.Sprintf("SELECT $db.baskets_noted(%d, 'gift')", who))
	}
	for _, query := range queries {
		got := rowsOf(b.test, db, strings.ReplaceAll(query, "$db", rowsOf(b.test, db, "SELECT DATABASE()")[0]))
		want := rowsOf(b.test, b.twin, strings.ReplaceAll(query, "$db", "twin"))
		if len(want) == 0 {
			b.test.Errorf("%s finds nothing", query)
		}
		for i := range max(len(got), len(want)) {
			if i >= len(got) || i >= len(want) || got[i] != want[i] {
				b.test.Fatalf("%s: got %d rows, want %d; from row %d: got %q, want %q", query, len(got), len(want), i,
					got[min(i, len(got)):min(i+3, len(got))], want[min(i, len(want)):min(i+3, len(want))])
			}
		}
	}
}

// checkEvents waits until the enabled event has run on every row again. It must not have run more
// than once a second, and the disabled event never.
func (b *bookshop) checkEvents(db *sql.DB) {
	b.test.Helper()
	read := func() (runs []int) {
		rows, err := db.Query("SELECT LENGTH(sent) DIV 2, wrong FROM reminder ORDER BY customer_id")
		must(b.test, err)
		defer rows.Close()
		for rows.Next() {
			var n, wrong int
			must(b.test, rows.Scan(&n, &wrong))
			runs = append(runs, n)
			if wrong != 0 || n > int(time.Since(b.began).Seconds())+2 {
				b.test.Fatalf("the events ran %d and %d times in %v", n, wrong, time.Since(b.began))
			}
		}
		must(b.test, rows.Err())
		return runs
	}
	before := read()
	for deadline := time.Now().Add(time.Minute); ; {
		if slices.EqualFunc(before, read(), func(a, b int) bool { return b > a }) {
			return
		}
		if time.Now().After(deadline) || retry.Sleep(b.test.Context(), 100*time.Millisecond) != nil {
			b.test.Fatal("the event does not run on all shards")
		}
	}
}

// rowsOf returns the sorted rows of a query, with | between the values.
func rowsOf(t *testing.T, db *sql.DB, query string) (out []string) {
	t.Helper()
	rows, err := db.Query(query)
	if err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	defer rows.Close()
	columns, err := rows.Columns()
	must(t, err)
	for rows.Next() {
		values, texts := make([]any, len(columns)), make([]string, len(columns))
		for i := range values {
			values[i] = new(sql.Null[string])
		}
		must(t, rows.Scan(values...))
		for i, v := range values {
			texts[i] = "NULL"
			if v.(*sql.Null[string]).Valid {
				texts[i] = v.(*sql.Null[string]).V
			}
		}
		out = append(out, strings.Join(texts, "|"))
	}
	must(t, rows.Err())
	slices.Sort(out)
	return out
}
