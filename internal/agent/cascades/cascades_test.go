package cascades

import (
	"cmp"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/activity"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// createShop replaces the database shop with one that has 100 customers, with 2 orders each, and an
// item in each order.
func (f *fixture) createShop(t *testing.T) {
	t.Helper()
	f.exec(t, "DROP DATABASE IF EXISTS shop", "CREATE DATABASE shop", "USE shop",
		"CREATE TABLE customer (id int PRIMARY KEY, name text)",
		"CREATE TABLE orders (id int PRIMARY KEY, customer int, note varchar(200), "+
			"CONSTRAINT buyer FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE ON UPDATE CASCADE)",
		"CREATE TABLE item (id int PRIMARY KEY, orders int, "+
			"FOREIGN KEY (orders) REFERENCES orders (id) ON DELETE CASCADE)",
		"INSERT INTO customer WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 100) "+
			"SELECT i, 'name' FROM n",
		"INSERT INTO orders SELECT id, id, '' FROM customer UNION SELECT id + 100, id, NULL FROM customer",
		"INSERT INTO item SELECT id, id FROM orders")
}

// addOrders gives each of the customers 1 to 100 a multiple of 100 further orders.
func (f *fixture) addOrders(t *testing.T, hundreds int) {
	t.Helper()
	for i := range hundreds {
		f.exec(t, fmt.Sprintf("INSERT INTO orders SELECT %d + a.id * 100 + b.id, a.id, "+
			"CONCAT(UUID(), ' and the rest of an ordinary note') FROM customer a, customer b", 1000+i*10_000))
	}
}

func (f *fixture) expectRows(t *testing.T, want int, statements ...string) logged {
	t.Helper()
	txn, rows := f.expectExact(t, "shop", statements...)
	if rows != want {
		t.Fatalf("%q has %d derived rows, want %d", statements, rows, want)
	}
	return txn
}

const countRecords = "SELECT COUNT(*) FROM " + recordTable

func TestService(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, servers.Flavors(), func(t *testing.T, f *fixture) {
		run := func(name string, adjust func(*limits), test func(*testing.T)) {
			t.Run(name, func(t *testing.T) {
				f.createShop(t)
				f.exec(t, "TRUNCATE "+recordTable)
				f.start(t, adjust)
				test(t)
			})
		}

		run("ordinary writes", nil, func(t *testing.T) {
			if sample, err := activity.Read(t.Context(), f.admin); err != nil || sample.Replicas != 0 {
				t.Errorf("the recorder counts as %d replicas: %v", sample.Replicas, err)
			}
			f.expectRows(t, 0, "UPDATE customer SET name = 'other'", "DELETE FROM item WHERE id = 1")
			f.expectRows(t, 0, "SET foreign_key_checks = 0", "DELETE FROM customer WHERE id = 9",
				"SET foreign_key_checks = 1")
			if n := f.number(t, countRecords); n != 0 {
				t.Errorf("writes that cannot cascade left %d records", n)
			}
			f.expectRows(t, 0, "DELETE FROM orders WHERE id = 1")
			f.expectRows(t, 4, "DELETE FROM customer WHERE id = 2")
			f.expectRows(t, 5, "INSERT INTO orders VALUES (500, 3, 'new')", "DELETE FROM customer WHERE id = 3")

			// Only the records are logged, and nothing for the snapshots.
			before := f.position(t).String()
			f.awaitRecording(t)
			f.awaitRecording(t)
			if after := f.position(t).String(); after != before {
				t.Errorf("the position of an idle server moved from %s to %s", before, after)
			}
		})

		run("restart", nil, func(t *testing.T) {
			recorded := f.expectRows(t, 4, "DELETE FROM customer WHERE id = 1")
			f.stop()
			deleted := f.commit(t, "DELETE FROM customer WHERE id = 2")
			renumbered := f.commit(t, "UPDATE customer SET id = 1000 WHERE id = 3")
			renamed := f.commit(t, "UPDATE customer SET name = 'other'")
			for range 2 { // without a recorder, and with one
				if images, unrecorded := f.read(t, recorded); len(images) != 2 || unrecorded != nil {
					t.Errorf("the record became %v, %v", images, unrecorded)
				}
				f.expectUnrecorded(t, deleted, "shop.item", "shop.orders")
				f.expectUnrecorded(t, renumbered, "shop.orders")
				f.expectUnrecorded(t, renamed)
				f.start(t, nil)
			}
		})

		run("dropped key", nil, func(t *testing.T) {
			f.stop()
			earlier := f.commit(t, "DELETE FROM customer WHERE id = 2")
			f.exec(t, "ALTER TABLE orders DROP FOREIGN KEY buyer")
			f.expectUnrecorded(t, earlier, "shop.item", "shop.orders")
			f.start(t, nil)
			f.expectUnrecorded(t, earlier, "shop.item", "shop.orders")
			f.expectUnrecorded(t, f.commit(t, "DELETE FROM customer WHERE id = 3"))

			f.exec(t, "DROP TABLE item")
			await(t, "the last key to be gone", func() bool {
				return f.number(t, "SELECT COUNT(*) FROM "+keyTable+" WHERE gone_by IS NULL") == 0
			})
			f.expectUnrecorded(t, earlier, "shop.item", "shop.orders")
			f.expectUnrecorded(t, f.commit(t, "DELETE FROM orders WHERE id = 4"))
		})

		run("DDL", nil, func(t *testing.T) {
			f.expectRows(t, 4, "DELETE FROM customer WHERE id = 1")
			// A snapshot that has read a table must not keep its lock.
			r := &recorder{Service: f.Service}
			check(t, r.takeSnapshot(t.Context()))
			defer r.next.conn.Close()
			known := schema{}
			check(t, known.load(t.Context(), f.admin))
			l := known.graph().tables[tableName{"shop", "orders"}].above[0]
			parents := []tuple{{{Text: []byte("5")}}}
			for range 2 {
				check(t, r.next.children(t.Context(), l, parents, func([]byte) error { return nil }))
			}
			check(t, r.next.unlock(t.Context()))
			f.exec(t, "SET lock_wait_timeout = 20", "ALTER TABLE orders ADD COLUMN added int DEFAULT 7 FIRST",
				"CREATE TABLE card (id int PRIMARY KEY, customer int, "+
					"FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE SET NULL)",
				"INSERT INTO card SELECT id, id FROM customer")
			f.awaitRecording(t)
			f.expectRows(t, 5, "DELETE FROM customer WHERE id = 3")
		})

		run("a table is swapped before the recorder reads it", nil, func(t *testing.T) {
			f.exec(t, "CREATE TABLE other LIKE item", "INSERT INTO other VALUES (999, 1)")
			f.awaitRecording(t)
			locker := f.connect(t, "LOCK TABLES "+recordTable+" WRITE")
			f.exec(t, "DELETE FROM customer WHERE id = 2")
			await(t, "the recorder to stall", func() bool {
				return f.number(t, "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE user = 'writer' AND "+
					"state LIKE 'Waiting%' AND info LIKE 'SELECT position%'") > 0
			})
			txn := f.commit(t, "DELETE FROM customer WHERE id = 1")
			f.exec(t, "RENAME TABLE item TO old, other TO item")
			locker.Close()
			f.awaitRecording(t)
			f.expectUnrecorded(t, txn, "shop.item", "shop.old", "shop.orders")
		})

		run("table without a key", nil, func(t *testing.T) {
			f.exec(t, "CREATE TABLE visit (customer int, FOREIGN KEY (customer) REFERENCES customer (id) "+
				"ON DELETE CASCADE)", "INSERT INTO visit VALUES (1), (1), (1), (2)")
			f.awaitRecording(t)
			f.expectRows(t, 6, "DELETE FROM visit WHERE customer = 1 LIMIT 1", "DELETE FROM customer WHERE id = 1")
			f.expectRows(t, 6, "INSERT INTO visit VALUES (2)", "DELETE FROM customer WHERE id = 2")
		})

		run("effect that cannot be derived", nil, func(t *testing.T) {
			f.exec(t, "CREATE TABLE card (id int PRIMARY KEY, a int, FOREIGN KEY (a) REFERENCES customer (id) "+
				"ON DELETE SET NULL, FOREIGN KEY (a) REFERENCES orders (id) ON DELETE CASCADE)",
				"INSERT INTO card VALUES (1, 1)")
			f.awaitRecording(t)
			txn := f.commit(t, "DELETE FROM customer WHERE id = 1")
			f.expectUnrecorded(t, txn, "shop.card", "shop.item", "shop.orders")
			f.awaitRecording(t)
			f.expectRows(t, 4, "DELETE FROM customer WHERE id = 2")
		})

		run("too many rows", func(l *limits) { l.rows = 100 }, func(t *testing.T) {
			f.expectUnrecorded(t, f.commit(t, "DELETE FROM customer WHERE id > 10"), "shop.item", "shop.orders")
			f.awaitRecording(t)
			f.expectRows(t, 4, "DELETE FROM customer WHERE id = 1")
		})

		run("transaction and record in parts", nil, func(t *testing.T) {
			f.addOrders(t, 3)
			f.expectRows(t, 30_400, "UPDATE orders SET note = REPEAT('x', 200)", "DELETE FROM customer")
			if n := f.number(t, countRecords); n < 3 {
				t.Errorf("the record has %d parts", n)
			}
		})

		run("fence", nil, func(t *testing.T) {
			// The agent does not know yet that the server is read-only.
			f.exec(t, "SET GLOBAL read_only = ON")
			f.expectUnrecorded(t, f.commit(t, "DELETE FROM orders WHERE id = 1"), "shop.item")
			f.inactive.Store(true)
			f.exec(t, "SET GLOBAL read_only = OFF")
			await(t, "the sessions to end", func() bool {
				return f.number(t, "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE db = '_pelorus'") == 0
			})
			if n := f.number(t, countRecords); n != 0 {
				t.Errorf("a read-only server got %d records", n)
			}
			f.inactive.Store(false)
			f.awaitRecording(t)
			f.expectRows(t, 4, "DELETE FROM customer WHERE id = 2")
		})

		run("expiry", func(l *limits) { l.storedBytes = 2000 }, func(t *testing.T) {
			var all []logged
			for id := range 10 {
				all = append(all, f.expectRows(t, 4, fmt.Sprint("DELETE FROM customer WHERE id = ", id+1)))
			}
			check(t, f.expire(t.Context(), false))
			f.expectUnrecorded(t, all[0], "shop.item", "shop.orders")
			kept := f.number(t, countRecords)
			if size := f.number(t, "SELECT SUM(LENGTH(images) + 200) FROM "+recordTable); size > 2000 || kept < 3 {
				t.Fatalf("%d records with %d bytes remain", kept, size)
			}
			f.exec(t, "UPDATE "+recordTable+" SET created_at = NOW() - INTERVAL 8 DAY ORDER BY position LIMIT 1")
			check(t, f.expire(t.Context(), false))
			if n := f.number(t, countRecords); n != kept-1 {
				t.Errorf("%d of %d records remain after one became old", n, kept)
			}

			f.diskShort.Store(true)
			defer f.diskShort.Store(false)
			await(t, "the space", func() bool { return !f.Recording() && f.number(t, countRecords) == 0 })
		})

		t.Run("first and last key", func(t *testing.T) {
			f.exec(t, "DROP DATABASE shop", "CREATE DATABASE shop", "USE shop", "CREATE TABLE t (id int PRIMARY KEY)",
				"INSERT INTO t VALUES (1)")
			f.launch(t, nil)
			f.expectRows(t, 0, "DELETE FROM t")
			f.createShop(t)
			f.awaitRecording(t)
			f.exec(t, "DROP DATABASE shop")
			await(t, "the recorder to stop", func() bool {
				return f.number(t, "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE db = '_pelorus'") == 0
			})
		})
	})
}

// TestMillionChildren checks the memory that one large cascade takes.
func TestMillionChildren(t *testing.T) {
	testenv.Require(t, testenv.Long)
	forEachFlavor(t, servers.Flavors(), func(t *testing.T, f *fixture) {
		f.createShop(t)
		f.addOrders(t, 100)
		f.start(t, nil)
		from := f.position(t)
		began := time.Now()
		f.exec(t, "DELETE FROM customer")
		deleted := time.Now()
		var peak uint64
		await(t, "the record", func() bool {
			runtime.GC()
			var stats runtime.MemStats
			runtime.ReadMemStats(&stats)
			peak = max(peak, stats.HeapAlloc)
			return f.number(t, countRecords+" WHERE part = 0") == 1
		})
		recorded := time.Now()
		rows := 0
		txn := f.transactions(t, from)[0]
		unrecorded, err := f.Read(t.Context(), txn.id, txn.triggers, Elsewhere{}, func(images *undov1.Images) error {
			rows += len(images.Rows)
			return nil
		})
		check(t, err)
		t.Logf("DELETE %v, recording %v, reading %v, live heap %d MB, stored %d MB", deleted.Sub(began),
			recorded.Sub(deleted), time.Since(recorded), peak>>20,
			f.number(t, "SELECT SUM(LENGTH(images)) FROM "+recordTable)>>20)
		if rows != 1_000_400 || peak > 200<<20 {
			t.Errorf("got %d rows with %d MB; unrecorded: %s", rows, peak>>20, strings.Join(unrecorded, ", "))
		}
	})
}

// TestWriteCost logs the cost of a write with and without a recorder. Each session inserts
// and updates orders, and deletes their customer at the end of each period.
func TestWriteCost(t *testing.T) {
	testenv.Require(t, testenv.Long)
	const sessions, writes = 4, 3000
	forEachFlavor(t, servers.Flavors(), func(t *testing.T, f *fixture) {
		f.createShop(t)
		f.start(t, nil)
		from := 1000
		measure := func(period int) cost {
			var group errgroup.Group
			before := f.cost(t)
			for range sessions {
				conn := f.connect(t, "USE shop")
				first := from
				from += writes
				group.Go(func() (err error) {
					defer conn.Close()
					for i := 0; i < writes && err == nil; i++ {
						id, customer := first+i, first+i-i%period
						sql := fmt.Sprintf("INSERT INTO orders VALUES (%d, %d, UUID())", id, customer)
						switch step := i % period; {
						case step == 0:
							sql = fmt.Sprintf("INSERT INTO customer VALUES (%d, 'name')", id)
						case step == period-1:
							sql = fmt.Sprintf("DELETE FROM customer WHERE id = %d", customer)
						case step%2 == 0:
							sql = fmt.Sprintf("UPDATE orders SET note = UUID() WHERE id = %d", id-1)
						}
						_, err = conn.Exec(t.Context(), sql)
					}
					return err
				})
			}
			check(t, group.Wait())
			check(t, f.settle(t.Context()))
			after := f.cost(t)
			for i := range after {
				after[i] = (after[i] - before[i]) / (sessions * writes)
			}
			return after
		}
		for _, period := range []int{100, 10, 3} {
			var without, with []cost
			for range 5 {
				f.stop()
				without = append(without, measure(period))
				f.exec(t, "TRUNCATE "+recordTable)
				f.start(t, nil)
				with = append(with, measure(period))
				if n := f.number(t, countRecords); n != uint64(sessions*writes/period) {
					t.Errorf("%d of %d deletes were recorded", n, sessions*writes/period)
				}
			}
			for i, what := range []string{"elapsed", "CPU of the server", "CPU of the clients and the recorder"} {
				median := func(all []cost) time.Duration {
					slices.SortFunc(all, func(a, b cost) int { return cmp.Compare(a[i], b[i]) })
					return all[len(all)/2][i]
				}
				t.Logf("one delete in %d, %s per write: %v without the recorder, %v with it", period, what,
					median(without), median(with))
			}
		}
	})
}

// cost has the time of day, and the CPU times of the server and of this process.
type cost [3]time.Duration

func (f *fixture) cost(t *testing.T) cost {
	t.Helper()
	_, rows, err := f.admin.QueryAll(t.Context(), "SELECT @@pid_file")
	check(t, err)
	pid, err := os.ReadFile(rows[0][0].String())
	check(t, err)
	out := cost{time.Duration(time.Now().UnixNano())}
	for i, process := range []string{strings.TrimSpace(string(pid)), "self"} {
		stat, err := os.ReadFile("/proc/" + process + "/stat")
		check(t, err)
		for _, field := range strings.Fields(string(stat))[13:15] { // user and system time
			ticks, err := strconv.Atoi(field)
			check(t, err)
			out[1+i] += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return out
}
