package sqlfuzz

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

var replaysFlag = flag.Int("replays", 0, "commits to replay beside other writers, for each flavor (default: by tier)")

// forcedReplays replays the participants of every cross-shard commit.
func (f *fleet) forcedReplays(t *testing.T) {
	f.replays = new(replayer)
	defer func() { f.replays = nil }()
	t.Run("beside-writers", func(t *testing.T) {
		s := f.startShop(t)
		t.Run("cases", s.testCases)
		t.Run("generated", s.testGenerated)
		t.Run("open-transaction", s.testOpenTransaction)
		t.Run("differences-before-a-crash", s.testDifferences)
		t.Run("lost-locks", s.testLostLocks)
		s.replays.staysOpen.Store(true)
		t.Run("differences", s.testDifferences)
		s.replays.staysOpen.Store(false)
		t.Run("old-receipts", s.testOldReceipts)
	})
	t.Run("checks", f.testChecks)
	// These compare each statement and each table with one server.
	t.Run("grammar", func(t *testing.T) {
		testenv.Require(t, testenv.Full)
		before := f.replays.count.Load()
		t.Run("random", f.random)
		t.Run("random-keys", f.randomKeys)
		t.Run("random-application", f.randomApplication)
		t.Logf("%d commits were replayed", f.replays.count.Load()-before)
	})
}

// shopSchema has tables that are sharded by u. The key 1 and the unsharded tables are on the first
// shard, and 4 is on the second.
var shopSchema = []string{
	"CREATE TABLE stock (id INT AUTO_INCREMENT PRIMARY KEY, sku CHAR(1) UNIQUE, qty INT)",
	"CREATE TABLE cart (u INT, k INT, n INT, PRIMARY KEY (u, k)) /*!999999 SHARD BY (u) */",
	"CREATE TABLE price (u INT, k INT, n INT, PRIMARY KEY (u, k)) /*!999999 SHARD BY (u) */",
	"CREATE TABLE bag (u INT, k INT, n INT) /*!999999 SHARD BY (u) */",
	`CREATE TABLE login (u INT, k INT, name VARCHAR(8), n INT, at TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6),
		PRIMARY KEY (u, k), UNIQUE (u, name)) /*!999999 SHARD BY (u) */`,
	`CREATE TABLE line (u INT, k INT, n INT, PRIMARY KEY (u, k, n),
		FOREIGN KEY (u, k) REFERENCES cart (u, k) ON DELETE CASCADE ON UPDATE CASCADE) /*!999999 SHARD BY (u) */`,
	"CREATE TABLE sale (u INT, k INT, n INT NOT NULL, PRIMARY KEY (u, k)) /*!999999 SHARD BY (u) */",
	`CREATE TRIGGER sold AFTER INSERT ON sale FOR EACH ROW
		INSERT INTO price VALUES (NEW.u, NEW.k, 1) ON DUPLICATE KEY UPDATE n = n + 1`,
	"CREATE TRIGGER changed AFTER UPDATE ON sale FOR EACH ROW INSERT INTO bag VALUES (OLD.u, OLD.k, OLD.n)",
	`CREATE TRIGGER returned AFTER DELETE ON sale FOR EACH ROW BEGIN
		UPDATE price SET n = (SELECT COUNT(*) FROM cart WHERE u = OLD.u) WHERE u = OLD.u AND k = OLD.k;
		DELETE FROM bag WHERE u = OLD.u;
		INSERT INTO bag VALUES (OLD.u, OLD.k, (SELECT SUM(n) FROM login WHERE u = OLD.u)); END`,
	`CREATE TABLE note (u INT, k INT, n INT, PRIMARY KEY (u, k),
		FOREIGN KEY (u, n) REFERENCES note (u, k) ON DELETE CASCADE) /*!999999 SHARD BY (u) */`,
	"CREATE TABLE task (u INT, k INT, n INT, PRIMARY KEY (u, k)) /*!999999 SHARD BY (u) */",
	`CREATE TRIGGER planned BEFORE INSERT ON task FOR EACH ROW IF NEW.k > 1 THEN
		INSERT INTO price VALUES (NEW.u, NEW.n, 0) ON DUPLICATE KEY UPDATE n = NEW.k; END IF`,
	`CREATE TRIGGER moved AFTER UPDATE ON task FOR EACH ROW
		INSERT INTO sale VALUES (NEW.u, OLD.n, NEW.n) ON DUPLICATE KEY UPDATE n = n + 1`,
	`CREATE TRIGGER done AFTER DELETE ON task FOR EACH ROW BEGIN DECLARE slot INT DEFAULT OLD.n % 4 + 1;
		REPLACE INTO cart VALUES (OLD.u, slot, OLD.k); END`,
	createClaim, fillClaim,
}

// These prepare the table of claimRole.
const (
	createClaim = "CREATE TABLE claim (u INT PRIMARY KEY, s CHAR(36)) /*!999999 SHARD BY (u) */"
	fillClaim   = "INSERT INTO claim VALUES (1, ''), (4, '')"
)

var shopTables = []string{"task", "note", "stock", "line", "cart", "sale", "price", "bag", "login"}

// selectShop reads all of shopTables in one round trip.
const selectShop = `SELECT 'login', u, k, n, name, at FROM login
	UNION ALL SELECT 'stock', id, 0, qty, sku, NULL FROM stock
	UNION ALL SELECT 'line', line.*, '', NULL FROM line UNION ALL SELECT 'cart', cart.*, '', NULL FROM cart
	UNION ALL SELECT 'sale', sale.*, '', NULL FROM sale UNION ALL SELECT 'price', price.*, '', NULL FROM price
	UNION ALL SELECT 'note', note.*, '', NULL FROM note UNION ALL SELECT 'task', task.*, '', NULL FROM task
	UNION ALL SELECT 'bag', bag.*, '', NULL FROM bag`

// shopWrites are templates. Each capital U, K, N and S stands for a random value.
var shopWrites = []string{
	"insert into stock (sku, qty) values (S, N), (S, N) on duplicate key update qty = qty + values(qty)",
	"insert into stock (sku, qty) values (S, N) on duplicate key update qty = qty + 1, id = last_insert_id(id)",
	"insert into stock (sku, qty) values (S, N) on duplicate key update qty = last_insert_id(qty + 1)",
	"insert into stock values (K, S, N) on duplicate key update qty = N",
	"insert ignore into stock (sku, qty) values (S, N), (S, N), (S, N)",
	"insert into stock values (null, null, N), (K, null, N), (null, null, N)",
	"replace into stock (sku, qty) values (S, N), (S, N)",
	"update stock set qty = qty + 1 where sku = S", "update stock set qty = N where sku = 0",
	"delete from stock where qty < N", "delete from stock where sku is null",
	"insert into cart values (U, K, N)", "insert ignore into cart values (U, K, N), (U, K, N), (U, K, N)",
	"replace into cart values (U, K, N)", "delete from cart where u = U", "delete from cart where u = U and k = K",
	"delete from cart where u = U and k in (K, K) and n > N", "update cart set n = n + 1 where u in (1, 4) and k = K",
	"update cart set n = N where n < N", "update ignore cart set k = K where u = U and k = K",
	"update cart set n = rand() * 9 where u = U limit 1", "update cart set u = U where u = U and k = K",
	"update cart set n = (select max(n) from price where price.u = cart.u) where u = U and k = K",
	"update cart join price using (u, k) set cart.n = price.n where u = U",
	"delete from cart where u = U and not exists (select 1 from price where price.u = cart.u and price.k = cart.k)",
	"insert ignore into cart select * from price where u = U", "replace into cart select * from price",
	"insert into cart values (U, K, N) on duplicate key update n = (select count(*) from price where u = 1)",
	"replace into price values (U, K, N)", "update price set n = N where u = U and k = K",
	"delete from price where u = U and k = K",
	"insert into bag values (U, K, N), (U, K, N)", "update bag set n = N where k = K", "delete from bag where n < N",
	"insert into login (u, k, name, n) values (U, K, S, N) on duplicate key update n = n + values(n)",
	"insert into login (u, k, name, n) values (U, K, S, N), (U, K, S, N) on duplicate key update n = N",
	"replace into login (u, k, name, n) values (U, K, S, N)", "update login set n = N where u = U and name = S",
	"delete from login where u = U and name = S",
	"insert into line values (U, K, N)", "insert ignore into line values (U, K, N), (U, K, N), (U, K, N)",
	"update ignore line set k = K where u = U",
	"insert into sale values (U, K, N) on duplicate key update n = N", "update sale set n = n where u = U and k = K",
	"insert into sale values (U, K, N)", "update sale set k = K where u = U and k = K",
	"update sale set n = N", "delete from sale where u = U and k = K",
	"insert into note values (U, K, null)", "insert into note values (U, K, K)", "insert into note values (U, N, K)",
	"update note set n = K where u = U and k = K", "delete from note where u = U and k = K",
	"insert into task values (U, K, K)", "insert ignore into task values (U, K, K), (U, K, K)",
	"insert into task values (U, K, K) on duplicate key update n = K", "replace into task values (U, K, K)",
	"update task set n = K where u = U and k = K", "update task set n = n % 4 + 1 where u = U",
	"update task set k = K where u = U and k = K", "delete from task where u = U and k in (K, K)",
}

// shop checks that a replay stores the rows that a dirty read has shown before it.
type shop struct {
	*cluster
	replays *replayer
	// others has a connection to each shard's server, for another client.
	others []*client.Conn
}

func (f *fleet) startShop(t *testing.T) *shop {
	vschemas := map[string]string{script.Sharded: `{"sharded": true}`}
	c := f.start(t, script.Script{Shards: 2, VSchemas: vschemas, Schema: shopSchema})
	s := &shop{cluster: c, replays: f.replays}
	for _, shard := range s.shards {
		s.others = append(s.others, dial(t, client.Config{Addr: shard.Addr},
			"SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED", "/*M! SET innodb_lock_wait_timeout = 0 */"))
	}
	return s
}

// dial connects as root until t ends, and runs the statements.
func dial(t *testing.T, cfg client.Config, statements ...string) *client.Conn {
	cfg.User = "root"
	cfg.Database = script.Sharded
	conn, err := client.Dial(t.Context(), cfg)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	execute(t, conn, statements...)
	return conn
}

// rows returns all rows of the shards, whether they are committed or not.
func (s *shop) rows(t *testing.T) string {
	var lines []string
	for i, conn := range s.others {
		err := conn.EachRow(t.Context(), selectShop, func(row []string) { lines = append(lines, fmt.Sprint(i, row)) })
		if err != nil {
			t.Error(err)
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// interfere runs a write of the other client, and abandons it if it has to wait.
func (s *shop) interfere(ctx context.Context, shard int, sql string) {
	conn := s.others[shard]
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = conn.Exec(ctx, sql) // any error is as good as a success
	}()
	tick := time.NewTicker(15 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-done:
			_, _ = conn.Exec(ctx, "DO 0") // it takes a KILL that has come too late
			return
		case <-tick.C:
			_, _ = s.shards[shard].conn.Exec(ctx, fmt.Sprint("KILL QUERY ", conn.ConnectionID()))
		}
	}
}

// commit runs a statement that commits, and calls beside while its participants are prepared. It
// returns the statement's error, and fails the test unless a replay stores the same rows.
func (s *shop) commit(t *testing.T, conn *client.Conn, sql string, beside func()) error {
	t.Helper()
	original := make(chan string, 1)
	s.replays.beforeLoss.Store(new(func() {
		beside()
		original <- s.rows(t)
	}))
	defer s.replays.beforeLoss.Store(nil)
	_, err := conn.Exec(t.Context(), sql)
	select {
	case want := <-original:
		if got := s.rows(t); got != want || err != nil {
			t.Errorf("the original has written\n%s\nand its replay\n%s\nerror: %v", want, got, err)
		}
	default:
	}
	return err
}

func (s *shop) empty(t *testing.T) {
	for _, conn := range s.others {
		for _, table := range shopTables {
			execute(t, conn, "DELETE FROM "+table)
		}
	}
}

// claimRole makes the second shard the coordinator, so that the first is replayed.
const claimRole = "UPDATE claim SET s = UUID() WHERE u = 4"

func (s *shop) testCases(t *testing.T) {
	conn := dial(t, client.Config{Addr: s.addr}, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	for _, c := range []struct{ name, setup, transaction, other string }{
		{"upsert", "INSERT INTO stock (sku, qty) VALUES ('a', 100), ('b', 100)",
			"INSERT INTO stock (sku, qty) VALUES ('a', 1), ('b', 20) ON DUPLICATE KEY UPDATE qty = qty + VALUES(qty)",
			nothing},
		{"new row in a range", "INSERT INTO cart VALUES (1, 1, 0)", "DELETE FROM cart WHERE u = 1",
			"INSERT INTO cart VALUES (1, 2, 0)"},
		{"copied row", "INSERT INTO price VALUES (1, 1, 10)", "INSERT INTO cart SELECT * FROM price WHERE u = 1",
			"UPDATE price SET n = 99"},
		{"savepoint", nothing,
			"INSERT INTO cart VALUES (1, 1, 0); SAVEPOINT s; INSERT INTO cart VALUES (1, 2, 0); ROLLBACK TO s",
			"INSERT INTO cart VALUES (1, 2, 7)"},
		{"savepoint with an accent", nothing, "INSERT INTO bag VALUES (1, 1, 0); SAVEPOINT e; " +
			"INSERT INTO cart VALUES (1, 1, 0); SAVEPOINT é; INSERT INTO cart VALUES (1, 2, 0); ROLLBACK TO e",
			nothing},
		{"upsert of new rows", nothing,
			"INSERT INTO stock (sku, qty) VALUES ('c', 3), ('a', 7) ON DUPLICATE KEY UPDATE qty = qty + VALUES(qty)",
			nothing},
		{"setting after a savepoint", nothing, "INSERT INTO cart VALUES (1, 1, 0); SAVEPOINT s; " +
			"SET time_zone = '+05:00'; ROLLBACK TO s; INSERT INTO login (u, k, at) VALUES (1, 1, '2030-01-01')",
			nothing},
		{"listed key without a row", "INSERT INTO cart VALUES (1, 1, 0)",
			"UPDATE cart SET n = 5 WHERE u = 1 AND k IN (1, 2)", "INSERT INTO cart VALUES (1, 2, 0)"},
		{"skipped orphan", "INSERT INTO cart VALUES (1, 1, 0)", "INSERT IGNORE INTO line VALUES (1, 1, 1), (1, 2, 1)",
			"INSERT INTO cart VALUES (1, 2, 0)"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s.empty(t)
			execute(t, conn, c.setup, "BEGIN", claimRole)
			execute(t, conn, strings.Split(c.transaction, "; ")...)
			s.interfere(t.Context(), 0, c.other) // MariaDB keeps some locks after ROLLBACK TO
			before := s.replays.count.Load()
			must(t, s.commit(t, conn, "COMMIT", func() {}))
			if s.replays.count.Load() == before {
				t.Error("nothing was replayed")
			}
		})
	}
}

var capitals = regexp.MustCompile("[UKNS]")

// fill replaces the capitals of a template. With placeholders, it returns the values instead.
func fill(rng *rand.Rand, template string, users []int, placeholders bool) (sql string, args []string) {
	sql = capitals.ReplaceAllStringFunc(template, func(name string) string {
		v := fmt.Sprint(map[string]any{
			"U": users[rng.IntN(len(users))], "K": 1 + rng.IntN(4), "N": rng.IntN(9),
			"S": fmt.Sprintf("'%c'", 'a'+rng.IntN(4)),
		}[name])
		if placeholders {
			args = append(args, v)
			return "?"
		}
		return v
	})
	return sql, args
}

func (s *shop) testGenerated(t *testing.T) {
	wanted := 25
	if testenv.AtLeast(testenv.Full) {
		wanted = 500
	}
	s.generate(t, cmp.Or(*replaysFlag, wanted), s.commit)
}

// committer is like shop.commit. interfere runs some random writes of the other client.
type committer func(t *testing.T, conn *client.Conn, sql string, interfere func()) error

// generate runs random transactions until so many have been replayed.
func (s *shop) generate(t *testing.T, wanted int, commit committer) {
	rng := testenv.Rand(t)
	pick := func(list ...string) string { return list[rng.IntN(len(list))] }
	conns := []*client.Conn{dial(t, client.Config{Addr: s.addr}), dial(t, client.Config{Addr: s.addr, FoundRows: true})}
	var log []string
	interfere := func() {
		for range 3 {
			shard := rng.IntN(3) / 2
			sql, _ := fill(rng, pick(shopWrites...), []int{1 + 3*shard}, false)
			log = append(log, fmt.Sprint("  other client on shard ", shard, ": ", sql))
			s.interfere(t.Context(), shard, sql)
		}
	}
	refusals := 0
	check := func(sql string, err error) {
		log = append(log, fmt.Sprint(sql, ": ", err))
		// Below REPEATABLE READ, the trigger of this statement has a key that may have no row.
		isRefused := errno.Of(err) == errno.Unknown && strings.HasPrefix(sql, "delete from sale")
		if isRefused {
			refusals++
		} else if err != nil && !errno.InClass(err, errno.ClassConstraint, errno.ClassData) {
			t.Errorf("%s: %v", sql, err)
		}
	}

	for first := s.replays.count.Load(); s.replays.count.Load()-first < int64(wanted) && !t.Failed(); {
		n := rng.IntN(len(conns))
		conn := conns[n]
		level := pick("READ COMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE", "READ UNCOMMITTED")
		log = []string{fmt.Sprint(level, " on connection ", n)}
		execute(t, conn, "SET SESSION TRANSACTION ISOLATION LEVEL "+level)
		if rng.IntN(3) == 0 {
			sql, _ := fill(rng, pick(shopWrites...), []int{1, 4}, false)
			check(sql, commit(t, conn, sql, interfere))
			continue
		}
		opening := pick(claimRole, claimRole, "UPDATE claim SET s = CRC32(s) WHERE u = 4", nothing)
		log = append(log, opening)
		execute(t, conn, "BEGIN", opening, "SAVEPOINT s")
		for range 1 + rng.IntN(6) {
			template := pick(shopWrites...)
			if rng.IntN(6) == 0 {
				template = pick("savepoint s", "rollback to s", "select count(*) from cart", "set time_zone = '+03:00'")
			}
			sql, args := fill(rng, template, []int{1, 1, 4}, rng.IntN(2) == 0)
			check(fmt.Sprint(sql, args), runWithArgs(t.Context(), conn, sql, args))
		}
		check("COMMIT", commit(t, conn, "COMMIT", interfere))
	}
	if t.Failed() {
		t.Log(strings.Join(log, "\n"))
		for _, conn := range s.others {
			must(t, conn.EachRow(t.Context(), "SELECT * FROM _pelorus.redo", func(row []string) { t.Logf("%q", row) }))
		}
	}
	t.Logf("%d replays, %d refused statements", wanted, refusals)
}

// testDifferences changes rows between the loss of their locks and the replay, which must then
// wait for an operator, and must block nothing but those rows.
func (s *shop) testDifferences(t *testing.T) {
	conn, reader := dial(t, client.Config{Addr: s.addr}), dial(t, client.Config{Addr: s.addr})
	const key = " WHERE u = 1 AND k = 1"
	// The server may still be rolling the lost transaction back.
	execute(t, s.others[0], "SET innodb_lock_wait_timeout = 60")
	defer execute(t, s.others[0], "/*M! SET innodb_lock_wait_timeout = 0 */")
	for i, c := range []struct{ write, other string }{
		{"UPDATE cart SET n = n + 1" + key, "UPDATE cart SET n = 50" + key},
		{"UPDATE cart SET n = 9" + key, "UPDATE cart SET n = 50" + key},
		{"DELETE FROM cart" + key, "UPDATE cart SET n = 50" + key},
		{"DELETE FROM cart" + key, "INSERT INTO line VALUES (1, 1, 1)"},
		{"INSERT INTO sale VALUES (1, 1, 1)", "INSERT INTO price VALUES (1, 1, 50)"},
		{"INSERT INTO task VALUES (1, 2, 3)", "INSERT INTO price VALUES (1, 3, 50)"},
		{"DELETE FROM task" + key, "UPDATE cart SET n = 50" + key},
		{"DELETE FROM note" + key, "INSERT INTO note VALUES (1, 3, 2)"},
	} {
		s.empty(t)
		execute(t, conn, "INSERT INTO cart VALUES (1, 1, 0)", "INSERT INTO task VALUES (1, 1, 4)",
			"INSERT INTO note VALUES (1, 1, NULL), (1, 2, 1)")
		execute(t, conn, "BEGIN", claimRole, "INSERT INTO cart VALUES (4, 1, 0)", c.write)
		s.replays.afterLoss.Store(new(func() { _, _ = s.others[0].Exec(t.Context(), c.other) }))
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, _ = conn.Exec(t.Context(), "COMMIT") // it ends when the record is gone, or gives up
		}()
		failing, shard := s.replays.awaitFailing(t, done)
		if shard == nil {
			t.Fatalf("the replay of %s has committed after %s", c.write, c.other)
		}
		s.replays.afterLoss.Store(nil)

		if i == 0 && s.replays.staysOpen.Load() {
			execute(t, reader, "SELECT * FROM price", "SELECT * FROM cart WHERE u IN (2, 6)",
				"CREATE TABLE unrelated (id INT PRIMARY KEY, n INT UNIQUE) SHARD BY (id)",
				"START TRANSACTION WITH CONSISTENT SNAPSHOT", "SELECT * FROM price", "SELECT * FROM cart WHERE u = 2")
			for range 2 { // in the snapshot, and by itself
				_, err := reader.Exec(t.Context(), "SELECT * FROM cart")
				if !strings.Contains(fmt.Sprint(err), failing.TxnID) {
					t.Errorf("a read of both halves of the transaction got %v", err)
				}
				execute(t, reader, "COMMIT")
			}
		}
		must(t, shard.Retry(t.Context(), failing.TxnID, true))
		<-done
		conn = dial(t, client.Config{Addr: s.addr})
	}
}

func (s *shop) testOldReceipts(t *testing.T) {
	const row = "(@@server_id, UUID_SHORT(), '')"
	execute(t, s.others[0], "INSERT INTO _pelorus.receipt (server_id, number, footprint) VALUES "+
		strings.Repeat(row+", ", 2*redo.KeptReceipts)+"(0, 1, '')")
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	must(t, retry.Poll(ctx, 50*time.Millisecond, func() (bool, error) {
		left, err := firstColumn(ctx, s.others[0], nil, "SELECT COUNT(*) FROM _pelorus.receipt")
		return left == fmt.Sprint(redo.KeptReceipts), err
	}))
}

func runWithArgs(ctx context.Context, conn *client.Conn, sql string, args []string) error {
	if args == nil {
		_, err := conn.Exec(ctx, sql)
		return err
	}
	stmt, err := conn.Prepare(ctx, sql)
	if err != nil {
		return err
	}
	var params []wire.Param
	for _, literal := range args {
		params = append(params, parameter(literal))
	}
	rows, err := stmt.Execute(ctx, params...)
	if err == nil {
		err = rows.Close()
	}
	return cmp.Or(err, stmt.Close(ctx))
}
