package session

import (
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
)

// ordersSchema is the database plain, with objects that do and do not reach the table orders.
func ordersSchema() *catalog.Database {
	tables := map[string]*catalog.Table{"orders": {}, "log": {}, "audited": {}, "stamped": {}}
	for name, definition := range map[string]string{
		"recent":     "select `plain`.`orders`.`id` AS `id` from `plain`.`orders`",
		"nested":     "select `recent`.`id` AS `id` from `plain`.`recent`",
		"computed":   "select `plain`.`total`() AS `id`",
		"unrelated":  "select `plain`.`log`.`orders` AS `orders`,'orders' AS `id` from `plain`.`log`",
		"to_audited": "select `plain`.`audited`.`id` AS `id` from `plain`.`audited`",
	} {
		tables[name] = &catalog.Table{View: &catalog.View{Definition: definition}}
	}
	for name, table := range tables {
		table.Name = name
	}
	tables["audited"].Triggers = []catalog.Trigger{{Body: "CALL ship()"}}
	tables["stamped"].Triggers = []catalog.Trigger{{Body: "SET NEW.orders = 'orders' /* orders */"}}
	return catalog.Merge("plain", &catalog.Shard{Tables: tables, Routines: []*catalog.Routine{
		{Name: "total", Kind: catalog.Function, Body: "RETURN (SELECT COUNT(*) FROM recent)"},
		{Name: "label", Kind: catalog.Function, Body: "RETURN 'orders'"},
		{Name: "ship", Kind: catalog.Procedure, Body: "UPDATE orders SET id = id"},
		{Name: "note", Kind: catalog.Procedure, Body: "INSERT INTO log VALUES ('orders')"},
		{Name: "build", Kind: catalog.Procedure, Body: "EXECUTE IMMEDIATE CONCAT('DELETE FROM ord', 'ers')"},
	}})
}

func announceCutover(shared *Shared, phase bus.Phase) {
	change := bus.SchemaChange{Database: "plain", Names: []string{"orders"}, Phase: phase}
	change.Succeeded = phase == bus.Release
	shared.Cutovers.Apply(change, ordersSchema())
}

func TestCutoverRollsBackOnlyUsersOfTheTable(t *testing.T) {
	addr, _, shared := startGateway(t, scriptedServer{}.start)
	shared.Targets.SetCatalog(catalog.New(1, ordersSchema()))
	// Only a user with all privileges may send a statement that the gateway cannot parse.
	shared.Accounts.Load(map[string]*topov1.User{"root": userstest.Root()})
	for sql, usesOrders := range map[string]bool{
		"INSERT INTO log VALUES ('3 orders shipped')":    false,
		"COMMIT /* controller=orders */":                 false,
		"SELECT id FROM log -- orders":                   false,
		"SELECT id AS orders FROM log":                   false,
		"SELECT orders.id FROM log AS orders":            false,
		"UPDATE log SET orders = 1":                      false,
		"WITH orders AS (SELECT 1) SELECT * FROM orders": false,
		"SET @orders = 'orders'":                         false,
		"SAVEPOINT orders":                               false,
		"SELECT id FROM unrelated":                       false,
		"SELECT id FROM audited":                         false, // a read runs no trigger
		"INSERT INTO log SELECT id FROM audited":         false,
		"INSERT INTO stamped VALUES (1)":                 false,
		"SELECT label()":                                 false,
		"CALL note()":                                    false,
		"UNKNOWN SYNTAX 'orders'":                        false,
		"SELECT id FROM orders WHERE id = 1":             true,
		"UPDATE `plain`.`orders` SET id = 2":             true,
		"SELECT 1 FROM log WHERE id IN (TABLE orders)":   true,
		"SELECT id FROM recent":                          true,
		"SELECT id FROM nested":                          true,
		"SELECT id FROM computed":                        true,
		"INSERT INTO audited VALUES (1)":                 true,
		"DELETE FROM to_audited":                         true,
		"SELECT TOTAL()":                                 true,
		"DO total()":                                     true,
		"SET @n = (SELECT 1 FROM orders)":                true,
		"CALL ship()":                                    true,
		"CALL build()":                                   true,
		"EXECUTE IMMEDIATE 'DELETE FROM orders'":         true,
		"HANDLER orders OPEN":                            true,
		"SET STATEMENT a=1 FOR HANDLER orders OPEN":      true,
		"UNKNOWN SYNTAX orders":                          true,
	} {
		// The second round finds a cached plan, and in the third the session targets the shard.
		for round, target := range []string{"plain", "plain", "plain:-"} {
			if round == 1 {
				other := mustDial(t, addr, target)
				runStatements(t, other, sql)
				_ = other.Close()
			}
			c := mustDial(t, addr, target)
			runStatements(t, c, "BEGIN", "INSERT INTO log VALUES (1)", "SAVEPOINT begun")
			announceCutover(shared, bus.Release)
			_, _, err := c.QueryAll(t.Context(), sql)
			if errno.Is(err, errno.Deadlock) != usesOrders || err != nil && !usesOrders {
				t.Errorf("%s (round %d): %v; want a rollback: %t", sql, round, err, usesOrders)
			}
			_ = c.Close() // the pool is small
		}
	}
}

func TestCutoverChecksPreparedStatements(t *testing.T) {
	addr, _, shared := startGateway(t, fakeServer)
	shared.Accounts.Load(map[string]*topov1.User{"root": userstest.Root()}) // it may select a shard
	shared.Targets.SetCatalog(catalog.New(1, ordersSchema()))
	for sql, usesOrders := range map[string]bool{
		"SELECT id AS orders FROM log WHERE id = ?":        false,
		"SELECT id FROM orders WHERE id = ?":               true,
		"SELECT id FROM recent WHERE id = ?":               true,
		"SELECT total() + ?":                               true,
		"SELECT CONNECTION_ID() FROM log WHERE orders = ?": false, // these two run as text
		"SELECT CONNECTION_ID() FROM orders WHERE id = ?":  true,
	} {
		c := mustDial(t, addr, "plain:-") // a snapshot of one shard needs no answers from the fake server
		st := mustPrepare(t, c, sql)
		runStatements(t, c, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
		announceCutover(shared, bus.Release)
		err := execute(t, st)
		if errno.Is(err, errno.Deadlock) != usesOrders || err != nil && !usesOrders {
			t.Errorf("%s: %v; want a rollback: %t", sql, err, usesOrders)
		}
		_ = c.Close() // the pool is small
	}
}

func TestCutoverBuffersOnlyUsersOfTheTable(t *testing.T) {
	var log queryLog
	addr, _, shared := startGateway(t, scriptedServer{
		respond: func(id uint32, sql string) *scriptedResponse { log.record(id, sql); return nil },
	}.start)
	shared.Targets.SetCatalog(catalog.New(1, ordersSchema()))
	const buffered, unrelated = "DELETE FROM recent", "INSERT INTO log VALUES ('orders')"
	c, other := mustDial(t, addr, "plain"), mustDial(t, addr, "plain")

	announceCutover(shared, bus.Buffer)
	done := make(chan error)
	go func() {
		_, err := c.Exec(t.Context(), buffered)
		done <- err
	}()
	// Once it has been parsed, the statement has seen the cutover.
	for shared.parses.Load() == 0 {
		if err := retry.Sleep(t.Context(), time.Millisecond); err != nil {
			t.Fatal(err)
		}
	}
	runStatements(t, other, unrelated)
	if got := log.take(); !slices.Equal(got, []string{unrelated}) {
		t.Errorf("during the cutover, the server received %q", got)
	}
	announceCutover(shared, bus.Release)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if got := log.take(); !slices.Equal(got, []string{buffered}) {
		t.Errorf("after the cutover, the server received %q", got)
	}
	if n := shared.parses.Load(); n != 2 {
		t.Errorf("two statements were parsed %d times", n)
	}
}
