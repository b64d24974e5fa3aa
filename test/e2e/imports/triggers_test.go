package imports

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestGatewayTriggers imports a trigger whose two tables get different sharding keys. It must fire
// once for each write, whether the source or a gateway runs it.
func TestGatewayTriggers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startSource(t, servers.Binary(t, flavor))
			fx := startCluster(t, servers.Binary(t, flavor), withoutReplicas)
			const bodies = "SELECT action_statement FROM information_schema.triggers WHERE trigger_name = 'log_order'"
			original := rows(t, s.root, bodies)
			const logKey = `"order_log": {"column_vindexes": [{"column": `
			apart := strings.Replace(shopVSchema, logKey+`"customer_id"`, logKey+`"total"`, 1)
			fx.Pelorus(append([]string{
				"import", "create", "legacy", "--keyspace", keyspace, "--replace-definers", "--wait",
				"--vschema", "shop=" + writeFile(t, "vschema.json", apart),
			}, s.loginFlags("wiki,shop")...)...)

			db := fx.app()
			var orders atomic.Int64
			var writers sync.WaitGroup
			ctx, stop := context.WithCancel(t.Context())
			defer writers.Wait()
			defer stop()
			for customer := 1; customer <= 4; customer++ {
				writers.Go(func() {
					for retry.Sleep(ctx, 30*time.Millisecond) == nil {
						const insert = "INSERT INTO orders (customer_id, total) VALUES (?, ?)"
						if _, err := db.Exec(insert, customer, orders.Add(1)); err != nil {
							t.Errorf("insert an order: %v", err)
						}
					}
				})
			}
			for _, operation := range []string{"switch-traffic", "reverse-traffic", "switch-traffic"} {
				fx.do(operation)
				before := orders.Load()
				fx.WaitFor("orders", func() error {
					if orders.Load() < before+20 {
						return errors.New("too few")
					}
					return nil
				})
				wantSame(t, "the trigger after "+operation, rows(t, db, bodies), original)
			}
			stop()
			writers.Wait()
			const all = "SELECT customer_id, total FROM %s ORDER BY 1, 2"
			wantSame(t, "the log", rows(t, db, fmt.Sprintf(all, "order_log")), rows(t, db, fmt.Sprintf(all, "orders")))
			fx.awaitEqual(s)
			fx.do("complete")
			wantSame(t, "the trigger on the source", rows(t, s.root, bodies), original)
			placeOrder(t, db, "last@example.com")
		})
	}
}

// TestTriggerThatAsksForItsUser imports an audit trigger without a vschema. It must never store the
// name of a gateway's account.
func TestTriggerThatAsksForItsUser(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startSource(t, servers.Binary(t, flavor))
			exec(t, s.root, "CREATE TABLE shop.note (id INT PRIMARY KEY, author VARCHAR(99))",
				"CREATE DEFINER = owner TRIGGER shop.signs BEFORE INSERT ON shop.note FOR EACH ROW "+
					"SET NEW.author = SUBSTRING_INDEX(USER(), '@', 1)")
			fx := startCluster(t, servers.Binary(t, flavor), withoutReplicas)
			fx.Pelorus(append([]string{
				"import", "create", "legacy", "--keyspace", keyspace, "--replace-definers", "--wait",
			}, s.loginFlags("wiki,shop")...)...)
			db := fx.app()
			_, err := db.Exec("INSERT INTO note (id) VALUES (1)")
			if err == nil || !strings.Contains(err.Error(), "USER()") {
				t.Errorf("a write that the source would sign: %v", err)
			}
			fx.do("switch-traffic")
			exec(t, db, "INSERT INTO note (id) VALUES (2)")
			wantSame(t, "the author", rows(t, db, "SELECT author FROM note"), []string{appUser})
			placeOrder(t, db, "last@example.com")
		})
	}
}
