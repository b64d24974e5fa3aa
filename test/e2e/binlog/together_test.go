package binlog

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	customers = 40
	// shardBoth is accepted only as one statement, because a trigger joins the tables.
	shardBoth = "ALTER TABLE customer SHARD BY (id), balance_log SHARD BY (customer)"
)

// TestMovingTogether moves several tables in one cutover, while clients write and a replica
// follows. Each step starts from the placements that the previous one has left.
func TestMovingTogether(t *testing.T) {
	eachFlavorWithLog(t, func(*testing.T) options { return options{} }, func(l ddlLog) {
		l.exec("CREATE TABLE customer (id INT PRIMARY KEY, balance INT NOT NULL)",
			"CREATE TABLE balance_log (customer INT NOT NULL, balance INT NOT NULL, "+
				"PRIMARY KEY (customer, balance), FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE)",
			"CREATE TRIGGER audit AFTER UPDATE ON customer FOR EACH ROW "+
				"INSERT INTO balance_log (customer, balance) VALUES (NEW.id, NEW.balance)")
		l.fill("customer", customers, "#, 0")
		step := func(name string, test func(ddlLog)) {
			l.run(name, func(fx fixture) {
				l := ddlLog{fixture: fx}
				test(l)
				l.wantOnServers("SELECT COUNT(*) FROM information_schema.tables WHERE table_name LIKE '_plr%'", "0")
				l.wantOnServers("SELECT trigger_name FROM information_schema.triggers "+
					"WHERE trigger_schema = 'shop'", "audit")
				l.wantOnServers(keysOf("balance_log"), "balance_log_ibfk_1>customer")
				if !fx.t.Failed() { // it would wait for minutes
					fx.awaitReplica()
				}
			})
		}
		step("refusals", ddlLog.refusesToMoveTogether)
		step("cancel", ddlLog.cancelsBoth)
		step("move", ddlLog.movesBoth)
		step("revert", ddlLog.revertsBoth)
		step("different placements", ddlLog.movesInAllDirections)
		step("migrations of a parent and its children", ddlLog.revertsAfterParent)
		step("gateways take the trigger over", ddlLog.movesApart)
	})
}

func keysOf(table string) string {
	return "SELECT CONCAT(constraint_name, '>', referenced_table_name) FROM " +
		"information_schema.referential_constraints WHERE table_name = '" + table + "'"
}

func (l ddlLog) wantOnServers(query, want string) {
	l.t.Helper()
	for _, p := range l.PrimaryServers() {
		if out, err := l.QueryServer(p, query); strings.TrimSpace(out) != want {
			l.t.Errorf("%s: a server has %q, %v; want %q", query, out, err, want)
		}
	}
}

// wantShards requires that so many shards have rows of each table.
func (l ddlLog) wantShards(want int, tables ...string) {
	l.t.Helper()
	for _, table := range tables {
		got := 0
		for _, p := range l.PrimaryServers() {
			out, err := l.QueryServer(p, "SELECT EXISTS (SELECT 1 FROM shop."+table+")")
			l.must(err)
			got += strings.Count(out, "1")
		}
		if got != want {
			l.t.Errorf("%d shards have rows of %s, want %d", got, table, want)
		}
	}
}

// lastMigrationID returns the ID of the newest migration.
func (l ddlLog) lastMigrationID() (id string) {
	id, _, _, _ = l.lastMigration()
	return id
}

// whileRepeating calls change while one client for each script repeats it. A # stands for a
// customer. No statement may fail. It returns the total number of rounds.
func (l ddlLog) whileRepeating(change func(), scripts ...[]string) (total int) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	rounds := make([]int, len(scripts))
	for i, script := range scripts {
		conn, err := l.db.Conn(ctx)
		l.must(err)
		clients.Go(func() {
			defer conn.Close()
			// Each customer is written once more after the change.
			for after := 0; after < customers; rounds[i]++ {
				if retry.Sleep(ctx, 15*time.Millisecond) != nil {
					after++
				}
				for _, statement := range script {
					statement = strings.ReplaceAll(statement, "#", fmt.Sprint(1+rounds[i]%customers))
					if _, err := conn.ExecContext(l.t.Context(), statement); err != nil {
						l.t.Errorf("%s: %v", statement, err)
						return
					}
				}
			}
		})
	}
	change()
	cancel()
	clients.Wait()
	for _, n := range rounds {
		total += n
	}
	return total
}

// whilePaying calls change under updates, and requires exactly one audit row for each of them.
func (l ddlLog) whilePaying(change func()) {
	const pay = "UPDATE customer SET balance = balance + 1 WHERE id = #"
	var payments int
	l.must(l.db.QueryRow("SELECT SUM(balance) FROM customer").Scan(&payments))
	// Only the cascade removes the audit rows of these customers.
	comeAndGo := []string{
		"INSERT INTO customer VALUES (100#, 0)", "UPDATE customer SET balance = 1 WHERE id = 100#",
		"DELETE FROM customer WHERE id = 100#",
	}
	payments += l.whileRepeating(change, append(comeAndGo, pay),
		[]string{"BEGIN", "SELECT COUNT(*) FROM balance_log WHERE customer = #", pay, "COMMIT"})
	l.wantValue("SELECT SUM(balance) FROM customer", fmt.Sprint(payments))
	l.wantValue("SELECT COUNT(*) FROM balance_log", fmt.Sprint(payments))
	l.wantValue("SELECT COUNT(*) FROM customer c JOIN balance_log b ON b.customer = c.id "+
		"WHERE b.balance BETWEEN 1 AND c.balance", fmt.Sprint(payments))
}

// movesApart ends with both tables on the same shards again. The replica must get the original of a
// trigger that is created inert.
func (l ddlLog) movesApart() {
	l.whilePaying(func() {
		l.exec("ALTER TABLE customer SHARD BY (id), balance_log SHARD BY (balance)",
			"ALTER TABLE balance_log SHARD BY (customer)")
	})
	l.wantOnServers("SELECT LEFT(action_statement, 6) FROM information_schema.triggers "+
		"WHERE trigger_schema = 'shop'", "INSERT")
	l.exec("DROP TRIGGER audit", "CREATE TRIGGER audit AFTER UPDATE ON customer FOR EACH ROW "+
		"INSERT INTO balance_log (customer, balance) VALUES (NEW.id + 1, NEW.balance)")
	l.wantOnServers("SELECT LEFT(action_statement, 15) FROM information_schema.triggers "+
		"WHERE trigger_schema = 'shop'", "pelorus_gateway")
	l.WaitFor("the original trigger on the replica", func() error {
		return l.replica.CompareQuery(l.t.Context(), l.db,
			"SELECT action_statement FROM information_schema.triggers WHERE trigger_schema = 'shop'")
	})
}

func (l ddlLog) refusesToMoveTogether() {
	l.refuses("online", "ALTER TABLE customer SHARD BY (id), customer SHARD BY NONE", "1066")

	// CREATE is what the second table of any other ALTER TABLE needs.
	l.exec("CREATE USER half", "GRANT ALL ON shop.customer TO half", "GRANT CREATE, SELECT ON shop.* TO half")
	db, err := sql.Open("mysql", "half@tcp("+l.source(0).Addr+")/shop")
	l.must(err)
	defer db.Close()
	l.db = db
	for _, strategy := range []string{"", "direct", "online"} {
		l.refuses(strategy, shardBoth, "1142", "balance_log")
	}
}

func (l ddlLog) cancelsBoth() {
	out := l.Pelorus("schema", "apply", "shop", "--strategy", "online", "--dry-run", "--sql", shardBoth)
	if !strings.Contains(out, "copies each row") {
		l.t.Errorf("the dry run prints %s", out)
	}
	l.whilePaying(func() {
		l.must(l.alter("online --postpone --wait", shardBoth))
		id := l.lastMigrationID()
		l.refuses("", "ALTER TABLE balance_log ADD extra INT", id)
		l.Pelorus("workflow", "cancel", id, "--wait")
	})
	l.wantShards(1, "customer", "balance_log")
}

func (l ddlLog) movesBoth() {
	// A snapshot from before the swap would lack rows of the second table too.
	l.exec("CREATE TABLE unrelated (id INT PRIMARY KEY) SHARD BY (id)")
	l.must(l.alter("online --postpone --wait", shardBoth))
	old, err := l.db.Begin()
	l.must(err)
	defer func() { _ = old.Rollback() }() // the gateway has rolled it back
	var n int
	l.must(old.QueryRow("SELECT COUNT(*) FROM unrelated").Scan(&n))

	l.whilePaying(func() { l.Pelorus("workflow", "switch-traffic", l.lastMigrationID(), "--wait") })
	l.wantShards(2, "customer", "balance_log")
	err = old.QueryRow("SELECT COUNT(*) FROM balance_log").Scan(&n)
	if !strings.Contains(fmt.Sprint(err), "1213") {
		l.t.Errorf("an older transaction has got %d, %v", n, err)
	}
}

func (l ddlLog) revertsBoth() {
	l.whilePaying(func() { l.Pelorus("workflow", "reverse-traffic", l.lastMigrationID(), "--wait") })
	l.wantShards(1, "customer", "balance_log")
}

// movesInAllDirections moves tables that differ in their sources and targets. A child precedes its
// parent, and the first table stays where it is.
func (l ddlLog) movesInAllDirections() {
	const columns = " (id INT AUTO_INCREMENT PRIMARY KEY, k INT NOT NULL, n INT NOT NULL"
	l.exec("CREATE TABLE parent"+columns+")",
		"CREATE TABLE child"+columns+", FOREIGN KEY (k) REFERENCES parent (id) ON DELETE CASCADE)",
		"CREATE TABLE gathered"+columns+") SHARD BY (id)",
		"CREATE TABLE copied"+columns+") SHARD BY REFERENCE",
		"CREATE TABLE keyless (id INT, k INT, n INT)")
	tables := []string{"parent", "child", "gathered", "copied", "keyless"}
	var script []string
	for _, table := range tables {
		l.fill(table, customers, "#, #, 0")
		script = append(script, "UPDATE "+table+" SET n = n + 1 WHERE id = #")
	}
	l.exec("INSERT INTO gathered VALUES (9000, 1, 0)", "DELETE FROM gathered WHERE id = 9000")
	rounds := l.whileRepeating(func() {
		l.exec("ALTER TABLE customer SHARD BY NONE, child SHARD BY (k), parent SHARD BY (id), " +
			"gathered SHARD BY NONE, copied SHARD BY (id), keyless SHARD BY (k)")
	}, script)
	for _, table := range tables {
		l.wantValue("SELECT COUNT(*) FROM "+table, fmt.Sprint(customers))
		l.wantValue("SELECT SUM(n) FROM "+table, fmt.Sprint(rounds))
	}
	l.wantShards(1, "gathered")
	l.wantShards(2, "parent", "child", "copied", "keyless")
	l.wantOnServers(keysOf("child"), "child_ibfk_1>parent")
	l.exec("DELETE FROM parent WHERE id > 10", "INSERT INTO gathered (k, n) VALUES (1, 0)")
	l.wantValue("SELECT COUNT(*) FROM child", "10")
	l.wantValue("SELECT COUNT(*) FROM gathered WHERE id > 9000", "1")
}

// revertsAfterParent reverts two migrations after their tables' parent has been swapped. One has
// kept its key, and the other gets it back.
func (l ddlLog) revertsAfterParent() {
	l.exec("CREATE TABLE team (id INT PRIMARY KEY, n INT)")
	l.fill("team", 5, "#, 0")
	var ids []string
	for table, clause := range map[string]string{"player": "", "coach": ", DROP FOREIGN KEY of_coach"} {
		l.exec("CREATE TABLE " + table + " (id INT PRIMARY KEY, n INT, CONSTRAINT of_" + table +
			" FOREIGN KEY (id) REFERENCES team (id) ON DELETE CASCADE)")
		l.fill(table, 5, "#, 0")
		l.must(l.alter("online --wait", "ALTER TABLE "+table+" MODIFY n BIGINT"+clause))
		ids = append(ids, l.lastMigrationID())
	}
	l.must(l.alter("online --wait", "ALTER TABLE team ADD name TEXT FIRST"))
	l.Pelorus("workflow", "complete", l.lastMigrationID(), "--wait")
	l.exec("DELETE FROM coach WHERE id = 2", "DELETE FROM team WHERE id = 2")
	for _, id := range ids {
		l.Pelorus("workflow", "reverse-traffic", id, "--wait")
		l.Pelorus("workflow", "complete", id, "--wait")
	}
	l.wantValue("SELECT COUNT(*) FROM player", "4")
	l.wantOnServers(keysOf("coach"), "of_coach>team")
}
