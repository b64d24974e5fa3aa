package reshard

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	orderRows = 3000
	// realIndexesSQL counts the secondary indexes that a copy of orders would have to maintain.
	realIndexesSQL = "SELECT COUNT(*) FROM information_schema.statistics WHERE table_schema = 'shop' AND " +
		"table_name = 'orders' AND column_name <> 'id'"
)

// fakeLargeSQL returns statements that give a table of the shop the statistics of one with 48 MiB.
// Those last if the table has STATS_AUTO_RECALC = 0.
func fakeLargeSQL(table string) []string {
	return []string{
		"ANALYZE LOCAL TABLE " + table,
		"UPDATE mysql.innodb_table_stats SET clustered_index_size = 3072 WHERE database_name = 'shop' AND " +
			"table_name = '" + table + "'",
		// MySQL reads them again after the flush, and MariaDB after the rename.
		"FLUSH LOCAL TABLES " + table,
		"RENAME TABLE " + table + " TO reloaded, reloaded TO " + table,
	}
}

// TestLargeTables moves a table whose statistics are faked, so that its indexes are deferred.
func TestLargeTables(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			c := cluster.Start(t, cluster.Options{
				Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=0"},
			})
			fx := &fixture{t: t, Cluster: c, db: c.DB("shop")}
			rows := make([]string, orderRows)
			for i := range rows {
				rows[i] = fmt.Sprintf("(%d, %d, 't%[1]d', 1, NULL)", i+1, i%97)
			}
			fx.exec("CREATE TABLE kind (id int PRIMARY KEY) SHARD BY REFERENCE", "INSERT INTO kind VALUES (1)",
				"CREATE TABLE zlast (id int PRIMARY KEY, body longtext) SHARD BY (id)",
				"CREATE TABLE orders (id bigint PRIMARY KEY, customer int NOT NULL, token varchar(20) NOT NULL, "+
					"kind int, code varchar(9), UNIQUE (token), UNIQUE (code(3)), KEY (customer), KEY (kind), "+
					"CONSTRAINT of_kind FOREIGN KEY (kind) REFERENCES kind (id)) STATS_AUTO_RECALC = 0 SHARD BY NONE",
				"INSERT INTO orders VALUES "+strings.Join(rows, ", "))
			want := fx.definitionsOfOrders("-80")[0]
			sub := func(name string, test func(*fixture), shards ...string) {
				t.Run(name, func(t *testing.T) {
					fx := &fixture{t: t, Cluster: c.For(t), db: fx.db}
					for _, shard := range []string{"shop/-80", "shop/80-"} {
						execOn(t, fx.adminOf(shard), fakeLargeSQL("orders")...)
					}
					test(fx)
					for _, got := range fx.definitionsOfOrders(shards...) {
						if got != want {
							t.Errorf("a server has\n%s\nwant\n%s", got, want)
						}
					}
					fx.wantNumber(fx.db, "SELECT COUNT(DISTINCT token) FROM orders", orderRows)
				})
			}
			sub("one source", func(fx *fixture) { fx.shardsOrders("(customer)") }, "-80", "80-")
			sub("two sources", func(fx *fixture) { fx.shardsOrders("(id)") }, "-80", "80-")
			sub("real duplicate", (*fixture).refusesRealDuplicate, "-80", "80-")
			fx.Pelorus("local", "add-shards", "--replicas=1", "--dir", fx.Dir, "--", "shop", "-")
			sub("cancel", (*fixture).keepsCompleteTable, "-")
			sub("merge", (*fixture).mergesThroughCrash, "-")
		})
	}
}

func (fx *fixture) wantNumber(db *sql.DB, query string, want int) {
	fx.t.Helper()
	if got := fx.awaitNumber(db, query); got != want {
		fx.t.Errorf("%s: got %d, want %d", query, got, want)
	}
}

// definitionsOfOrders returns the definition on each server of some shards, once it is complete.
func (fx *fixture) definitionsOfOrders(shards ...string) (all []string) {
	for _, p := range fx.Processes() {
		if p.Role != devcluster.RoleMysqld || !slices.Contains(shards, p.Shard) {
			continue
		}
		fx.WaitFor("the indexes on "+p.Name, func() error {
			out, err := fx.QueryServer(p, "SHOW CREATE TABLE shop.orders")
			if err != nil || strings.Contains(out, "deferred") {
				return fmt.Errorf("%s (%v)", out, err)
			}
			all = append(all, out)
			return nil
		})
	}
	return all
}

// swapTokens exchanges the unique values of random orders until stop is called.
func (fx *fixture) swapTokens() (stop func()) {
	rnd, swaps := testenv.Rand(fx.t, "swaps"), 0
	swap := func(a, b int) error {
		tx, err := fx.db.Begin()
		if err != nil {
			return err
		}
		defer tx.Rollback() //nolint:errcheck // it fails after a commit
		var tokens [2]string
		for i, id := range []int{a, b} {
			if err := tx.QueryRow("SELECT token FROM orders WHERE id = ? FOR UPDATE", id).Scan(&tokens[i]); err != nil {
				return err
			}
		}
		for _, args := range [][]any{{"free", a}, {tokens[0], b}, {tokens[1], a}} {
			if _, err := tx.Exec("UPDATE orders SET token = ? WHERE id = ?", args...); err != nil {
				return err
			}
		}
		return tx.Commit()
	}
	ctx, cancel := context.WithCancel(fx.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(ctx, 20*time.Millisecond) == nil {
			// A cutover may roll a transaction back.
			if swap(10+rnd.IntN(orderRows-10), 10+rnd.IntN(orderRows-10)) == nil {
				swaps++
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
		if swaps == 0 {
			fx.t.Error("no values were exchanged")
		}
	}
}

// shardsOrders checks in a target's binlog that the unique keys follow the rows.
func (fx *fixture) shardsOrders(by string) {
	defer fx.swapTokens()()
	target := fx.adminOf("shop/80-")
	fx.exec("ALTER TABLE orders SHARD BY " + by)
	writesWithoutKeys, writes := 0, 0
	for _, file := range queryAll([]*sql.DB{target}, "SHOW BINARY LOGS") {
		events, err := target.Query("SHOW BINLOG EVENTS IN '" + binlogName.FindString(file) + "'")
		must(fx.t, err)
		for events.Next() {
			var kind, info, unused string
			must(fx.t, events.Scan(&unused, &unused, &kind, &unused, &unused, &info))
			switch {
			case kind == "Query" && strings.Contains(info, "LIKE `shop`.`orders`"):
				writesWithoutKeys, writes = 0, 0
			case kind == "Table_map" && strings.Contains(info, "(shop."+reserved.HelperTablePrefix):
				writes++
			case kind == "Query" && strings.Contains(info, "ADD UNIQUE KEY `token`"):
				writesWithoutKeys = writes
			}
		}
		must(fx.t, events.Err())
	}
	if writesWithoutKeys == 0 {
		fx.t.Errorf("all %d writes to the copy have maintained its unique keys", writes)
	}
}

var binlogName = regexp.MustCompile(`[\w-]+\.\d{6}`)

func (fx *fixture) refusesRealDuplicate() {
	set := func(first, second string) {
		execOn(fx.t, fx.adminOf("shop/-80"), "UPDATE orders SET code = "+first+" ORDER BY id LIMIT 1")
		execOn(fx.t, fx.adminOf("shop/80-"), "UPDATE orders SET code = "+second+" ORDER BY id LIMIT 1")
	}
	set("'abc1'", "'ABC2'")
	defer set("NULL", "NULL")
	_, err := fx.db.Exec("ALTER TABLE orders SHARD BY NONE")
	if err == nil || !strings.Contains(err.Error(), errcode.RowsDoNotFit.String()) {
		fx.t.Errorf("got %v, want a refusal of the rows", err)
	}
}

// startMerge returns when the target has most orders, of which one fakes an outdated value. One
// source finishes its copy only after the call of release.
func (fx *fixture) startMerge(id string) (target *sql.DB, release func()) {
	locker, err := fx.adminOf("shop/80-").Conn(fx.t.Context())
	must(fx.t, err)
	_, err = locker.ExecContext(fx.t.Context(), "LOCK TABLES zlast WRITE")
	must(fx.t, err)
	release = sync.OnceFunc(func() {
		_, err := locker.ExecContext(context.Background(), "UNLOCK TABLES")
		must(fx.t, errors.Join(err, locker.Close()))
	})
	fx.t.Cleanup(release)
	fx.Pelorus("reshard", "create", id, "--source-shards=-80,80-", "--target-shards=-")
	target = fx.adminOf("shop/-")
	fx.awaitNumber(target, "SELECT 1 FROM orders WHERE id < 10 HAVING COUNT(*) = 9")
	fx.wantNumber(target, realIndexesSQL, 1) // that of the foreign key
	execOn(fx.t, target, "UPDATE orders SET token = 't2' WHERE id = 1")
	return target, release
}

func (fx *fixture) keepsCompleteTable() {
	target, _ := fx.startMerge("shop.kept")
	fx.Pelorus("workflow", "cancel", "shop.kept", "--keep-data", "--wait")
	fx.wantNumber(target, realIndexesSQL, 4)
	fx.wantNumber(target, "SELECT COUNT(*) FROM orders WHERE id < 10", 8)
}

func (fx *fixture) mergesThroughCrash() {
	kept := fx.adminOf("shop/-")
	var tables string
	must(fx.t, kept.QueryRow("SELECT GROUP_CONCAT(table_name ORDER BY table_name = 'kind') FROM "+
		"information_schema.tables WHERE table_schema = 'shop'").Scan(&tables))
	execOn(fx.t, kept, "DROP TABLE "+tables)

	defer fx.swapTokens()()
	target, finishCopy := fx.startMerge("shop.merge")
	finishBuild := fx.hold("-", "SELECT 1 FROM orders LIMIT 1")
	finishCopy()
	fx.awaitNumber(target, "SELECT 1 FROM _pelorus.stream WHERE progress LIKE '%frozen%' HAVING COUNT(*) = 2")
	const positions = "SELECT SUM(CRC32(position)) FROM _pelorus.stream"
	frozenAt := fx.awaitNumber(target, positions)
	epochs := fx.awaitNumber(target, "SELECT SUM(epoch) FROM _pelorus.stream")
	builder := "tablet-" + fx.primary("shop/-80")
	fx.Kill(builder)
	fx.Pelorus("local", "restart", builder, "--dir", fx.Dir)
	fx.awaitNumber(target, fmt.Sprint("SELECT 1 FROM _pelorus.stream HAVING SUM(epoch) > ", epochs))
	if out, err := fx.Try("workflow", "switch-traffic", "shop.merge", "--wait"); err == nil {
		fx.t.Fatalf("a table without its keys serves: %s", out)
	}
	fx.wantNumber(target, positions, frozenAt)
	finishBuild()
	fx.awaitNumber(target, "SELECT 1 FROM _pelorus.stream WHERE progress LIKE '%done%' HAVING COUNT(*) = 2")
	fx.Pelorus("workflow", "switch-traffic", "shop.merge", "--wait")
	fx.wantNumber(target, "SELECT COUNT(*) FROM orders WHERE id < 10 AND token = CONCAT('t', id)", 9)
}
