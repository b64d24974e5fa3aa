package txn

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const bankVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
 "account": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "log": {"column_vindexes": [{"column": "account", "name": "hash"}]}}}`

const bankSchema = `CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
CREATE TABLE log (account int NOT NULL, txn varchar(40) NOT NULL, side int NOT NULL, at datetime(6) NOT NULL, PRIMARY KEY (account, txn, side));`

// TestTransfersInFullCluster is like TestTransfersUnderRandomFaults but uses a complete cluster and
// a standard driver. It sends SIGKILL to gateway and server processes.
func TestTransfersInFullCluster(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			runClusterBank(t, flavor)
		})
	}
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

// startTransfers starts clients that transfer money until ctx is done, each through one of the
// gateways. The returned function waits for the clients and returns their results.
func startTransfers(ctx context.Context, gateways ...*sql.DB) (collectResults func() [][]clientResult) {
	var wg sync.WaitGroup
	results := make([][]clientResult, clients)
	for i := range clients {
		rng := rand.New(rand.NewPCG(1, uint64(i)))
		wg.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				id := fmt.Sprintf("%d-%d", i, n)
				err := execTransfer(gateways[i%len(gateways)], id, rng.IntN(customers), rng.IntN(customers),
					1+rng.IntN(50))
				results[i] = append(results[i], clientResult{id, err})
				if err != nil {
					sleep(ctx, 50*time.Millisecond)
				}
			}
		})
	}
	return func() [][]clientResult { wg.Wait(); return results }
}

// waitClusterResolved waits until no shard has unresolved transactions. The test fails if that
// takes longer than recoveryTimeout.
func waitClusterResolved(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	began := time.Now()
	c.WaitFor("all transactions to be resolved", func() error {
		for _, shard := range []string{"bank/-80", "bank/80-"} {
			if out, err := c.Try("transaction", "list", shard); err != nil || strings.Count(out, "\n") != 1 {
				return fmt.Errorf("%s: %w: %s", shard, errors.Join(err, errors.New("unfinished transactions")), out)
			}
		}
		return nil
	})
	if took := time.Since(began); took > recoveryTimeout {
		t.Errorf("recovery took %v", took)
	}
}

func runClusterBank(t *testing.T, flavor string) {
	c := startBankCluster(t, flavor, 1, 0)
	ctx, cancel := context.WithTimeout(t.Context(), bankDuration)
	defer cancel()
	collectResults := startTransfers(ctx, c.DB("bank"))
	rng := rand.New(rand.NewPCG(2, 2))
	for sleep(ctx, time.Second) {
		if rng.IntN(2) == 0 {
			c.Kill(pickProcess(c, devcluster.RoleGateway, rng))
			c.Up()
		} else {
			c.Kill(pickProcess(c, devcluster.RoleMysqld, rng))
		}
	}
	results := collectResults()
	c.Up()
	waitClusterResolved(t, c)
	audit(t, c.DB("bank"), results, customers*1000)
	for _, verb := range []string{"show", "retry", "discard"} {
		if _, err := c.Try("transaction", verb, "bank/-80", "none"); err == nil ||
			!strings.Contains(err.Error(), "no record of this transaction") {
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
	ctx, cancel := context.WithTimeout(context.Background(), recoveryTimeout)
	defer cancel()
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
