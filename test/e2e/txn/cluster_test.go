package txn

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

const bankVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
 "account": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "log": {"column_vindexes": [{"column": "account", "name": "hash"}]}}}`

const bankSchema = `CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
CREATE TABLE log (account int NOT NULL, txn varchar(40) NOT NULL, side int NOT NULL, at datetime(6) NOT NULL, PRIMARY KEY (account, txn, side));`

// TestTransfersInFullCluster is like TestTransfersUnderRandomFaults but uses a complete cluster and
// a standard driver. It sends SIGKILL to gateway processes and, in the full tier, to servers.
func TestTransfersInFullCluster(t *testing.T) {
	forEachFlavor(t, runClusterBank)
}

// customers is the number of bank accounts in a complete cluster. Each starts with a balance of
// 1000.
const customers = 40

// startBankCluster starts a cluster with a populated bank keyspace.
func startBankCluster(t *testing.T, flavor string, gateways, replicas int) *cluster.Cluster {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{"vschema.json": bankVSchema, "schema.sql": bankSchema} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Config: fmt.Sprintf(`
gateways: %d
keyspaces:
  - name: bank
    shards: ["-80", "80-"]
    replicas: %d
    schema: %s/schema.sql
    vschema: %s/vschema.json
`, gateways, replicas, dir, dir)})
	db := c.DB("bank")
	for i := range customers {
		if _, err := db.Exec("INSERT INTO account VALUES (?, 1000)", i); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// transferLoad is a set of clients that transfer money in a complete cluster.
type transferLoad struct {
	cancel  context.CancelFunc
	done    sync.WaitGroup
	commits atomic.Int64
	results [clients][]clientResult
}

// startTransfers starts the clients, each through one of the gateways.
func startTransfers(t *testing.T, gateways ...*sql.DB) *transferLoad {
	ctx, cancel := context.WithCancel(t.Context())
	l := &transferLoad{cancel: cancel}
	t.Cleanup(l.done.Wait)
	for i := range clients {
		rng := testenv.Rand(t, "client", i)
		l.done.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				id := fmt.Sprintf("%d-%d", i, n)
				err := execTransfer(gateways[i%len(gateways)], id, rng.IntN(customers), rng.IntN(customers),
					1+rng.IntN(50))
				l.results[i] = append(l.results[i], clientResult{id, err})
				if err != nil {
					_ = retry.Sleep(ctx, 50*time.Millisecond)
				} else {
					l.commits.Add(1)
				}
			}
		})
	}
	return l
}

// waitProgress waits until more transfers have committed.
func (l *transferLoad) waitProgress(c *cluster.Cluster) {
	goal := l.commits.Load() + progressCommits
	c.WaitFor("transfers to commit", func() error {
		if n := l.commits.Load(); n < goal {
			return fmt.Errorf("%d commits, want %d", n, goal)
		}
		return nil
	})
}

// stop waits for the transfers in progress and returns the results of each client.
func (l *transferLoad) stop() [][]clientResult {
	l.cancel()
	l.done.Wait()
	return l.results[:]
}

// waitClusterResolved waits until no shard has unresolved transactions.
func waitClusterResolved(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	c.WaitFor("all transactions to be resolved", func() error {
		for _, shard := range []string{"bank/-80", "bank/80-"} {
			if out, err := c.Try("transaction", "list", shard); err != nil || strings.Count(out, "\n") != 1 {
				return fmt.Errorf("%s: %w: %s", shard, errors.Join(err, errors.New("unresolved transactions")), out)
			}
		}
		return nil
	})
}

func runClusterBank(t *testing.T, flavor string) {
	c := startBankCluster(t, flavor, 1, 0)
	load := startTransfers(t, c.DB("bank"))
	rng := testenv.Rand(t, "faults")
	roles := []string{devcluster.RoleGateway, devcluster.RoleGateway}
	if testenv.AtLeast(testenv.Full) {
		roles = slices.Repeat([]string{devcluster.RoleGateway, devcluster.RoleMysqld}, 4)
		rng.Shuffle(len(roles), func(i, j int) { roles[i], roles[j] = roles[j], roles[i] })
	}
	for _, role := range roles {
		load.waitProgress(c)
		c.Kill(pickProcess(c, role, rng))
		if role == devcluster.RoleGateway { // a server is restarted by its agent
			c.Up()
		}
	}
	load.waitProgress(c)
	results := load.stop()
	c.Up()
	waitClusterResolved(t, c)
	audit(t, c.DB("bank"), results, customers*1000)
	for _, verb := range []string{"show", "retry", "discard"} {
		if _, err := c.Try("transaction", verb, "bank/-80", "none"); err == nil ||
			!strings.Contains(err.Error(), "no redo record for this transaction") {
			t.Errorf("%s of a nonexistent transaction: %v", verb, err)
		}
	}
}

// pickProcess returns the name of a random running process with the given role. It waits for one,
// because servers may be restarting.
func pickProcess(c *cluster.Cluster, role string, rng *rand.Rand) string {
	var names []string
	c.WaitFor("a process of role "+role, func() error {
		running := c.Running()
		for _, p := range c.Processes() {
			if _, ok := running[p.Name]; ok && p.Role == role {
				names = append(names, p.Name)
			}
		}
		if len(names) == 0 {
			return errors.New("none is running")
		}
		return nil
	})
	return names[rng.IntN(len(names))]
}

// errInDoubt marks an error returned by COMMIT, after which the transaction may or may not have
// committed.
var errInDoubt = errors.New("commit outcome is unknown")

func execTransfer(db *sql.DB, id string, from, to, amount int) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	// Lock the lower account first. No server can detect a deadlock that spans shards, so it would
	// stall the clients until the lock wait timeout.
	if from > to {
		from, to, amount = to, from, -amount
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	for _, s := range []struct {
		sql  string
		args []any
	}{
		{"UPDATE account SET balance = balance - ? WHERE id = ?", []any{amount, from}},
		{"INSERT INTO log VALUES (?, ?, 0, NOW(6))", []any{from, id}},
		{"UPDATE account SET balance = balance + ? WHERE id = ?", []any{amount, to}},
		{"INSERT INTO log VALUES (?, ?, 1, NOW(6))", []any{to, id}},
	} {
		if _, err := tx.ExecContext(ctx, s.sql, s.args...); err != nil {
			return errors.Join(err, tx.Rollback())
		}
	}
	if err := tx.Commit(); err != nil {
		return fmt.Errorf("%w: %w", errInDoubt, err)
	}
	return nil
}

// audit compares the stored data with the results that the clients received.
func audit(t *testing.T, db *sql.DB, results [][]clientResult, want int) {
	t.Helper()
	var sum int
	if err := db.QueryRow("SELECT SUM(balance) FROM account").Scan(&sum); err != nil || sum != want {
		t.Errorf("total balance is %d, want %d: %v", sum, want, err)
	}
	sides := map[string]int{}
	rows, err := db.Query("SELECT txn FROM log")
	if err != nil {
		t.Fatal(err)
	}
	defer rows.Close()
	for rows.Next() {
		var id string
		if err := rows.Scan(&id); err != nil {
			t.Fatal(err)
		}
		sides[id]++
	}
	if err := rows.Err(); err != nil {
		t.Fatal(err)
	}
	acked, failed, inDoubt := 0, 0, 0
	for _, list := range results {
		for _, p := range list {
			n := sides[p.id]
			switch {
			case n != 0 && n != 2:
				t.Errorf("%s has %d of 2 log rows", p.id, n)
			case p.err == nil && n == 0:
				t.Errorf("%s was acknowledged but is missing", p.id)
			case p.err != nil && !errors.Is(p.err, errInDoubt) && n != 0:
				t.Errorf("%s was committed although it failed before COMMIT: %v", p.id, p.err)
			}
			switch {
			case p.err == nil:
				acked++
			case errors.Is(p.err, errInDoubt):
				inDoubt++
			default:
				failed++
			}
		}
	}
	t.Logf("%d committed, %d failed, %d in doubt", acked, failed, inDoubt)
	if acked == 0 {
		t.Error("no transaction was committed, so the test is inconclusive")
	}
}
