// Package bank transfers money between accounts on two shards and audits the result. Each transfer
// updates two balances and writes one ledger row per account. The audit compares the ledger with
// the balances and with the results that the clients received.
package bank

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// Keyspace is the name of the bank's keyspace. Its tables are account and log.
const Keyspace = "bank"

const (
	accounts, openingBalance = 40, 1000
	// TotalBalance is the sum of all accounts, which no transfer changes.
	TotalBalance = accounts * openingBalance
	clients      = 4
	// progressCommits is the number of commits that shows that transfers succeed.
	progressCommits = 20
	// transferTimeout only guards against hangs.
	transferTimeout = 3 * time.Minute
	retryDelay      = 50 * time.Millisecond
)

const vschema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
 "account": {"column_vindexes": [{"column": "id", "name": "hash"}]},
 "log": {"column_vindexes": [{"column": "account", "name": "hash"}]}%s}}`

const schema = `CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
CREATE TABLE log (account int NOT NULL, txn varchar(40) NOT NULL, side int NOT NULL, amount int NOT NULL,
 at datetime(6) NOT NULL, PRIMARY KEY (account, txn, side));`

// Shards returns the names of the keyspace's shards.
func Shards() []string { return []string{"-80", "80-"} }

// Options configures the bank's cluster.
type Options struct {
	Flavor string
	// Gateways and Controls default to 1. Replicas is the number per shard.
	Gateways, Controls, Replicas int
	// ShortLease selects the production lease; see cluster.Options.
	ShortLease bool
	// Args are additional arguments for `up`.
	Args []string
	// Failpoints, Bin and Server are passed on to cluster.Options.
	Failpoints  bool
	Bin, Server string
	// Tables maps additional tables to their column lists. They are sharded by the column id.
	Tables map[string]string
	// MoreKeyspaces is YAML that continues the list of keyspaces in the configuration of `up`.
	MoreKeyspaces string
	// ServerOption is a line for server_options in that configuration.
	ServerOption string
}

// StartCluster starts a cluster with a populated bank keyspace.
func StartCluster(t testing.TB, o Options) *cluster.Cluster {
	t.Helper()
	dir := t.TempDir()
	vindexes, ddl := "", schema
	for table, columns := range o.Tables {
		vindexes += fmt.Sprintf(`, %q: {"column_vindexes": [{"column": "id", "name": "hash"}]}`, table)
		ddl += fmt.Sprintf("\nCREATE TABLE %s (%s);", table, columns)
	}
	for name, text := range map[string]string{"vschema.json": fmt.Sprintf(vschema, vindexes), "schema.sql": ddl} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	rest := o.MoreKeyspaces
	if o.ServerOption != "" {
		rest += fmt.Sprintf("server_options: [%q]\n", o.ServerOption)
	}
	c := cluster.Start(t, cluster.Options{
		Flavor: o.Flavor, ShortLease: o.ShortLease, Args: o.Args, Failpoints: o.Failpoints, Bin: o.Bin,
		Server: o.Server,
		Config: fmt.Sprintf(`
gateways: %d
controls: %d
keyspaces:
  - name: bank
    shards: ["-80", "80-"]
    replicas: %d
    schema: %s/schema.sql
    vschema: %s/vschema.json
%s`, max(o.Gateways, 1), max(o.Controls, 1), o.Replicas, dir, dir, rest),
	})
	db := c.DB(Keyspace)
	for i := range accounts {
		if _, err := db.ExecContext(t.Context(), "INSERT INTO account VALUES (?, ?)", i, openingBalance); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// Create adds the bank's tables and accounts to the default database of a gateway, which must be
// sharded.
func Create(ctx context.Context, db *sql.DB) error {
	account, log, _ := strings.Cut(strings.TrimSuffix(schema, ";"), ";")
	statements := []string{account + " SHARD BY (id)", log + " SHARD BY (account)"}
	for i := range accounts {
		statements = append(statements, fmt.Sprintf("INSERT INTO account VALUES (%d, %d)", i, openingBalance))
	}
	for _, statement := range statements {
		if _, err := db.ExecContext(ctx, statement); err != nil {
			return fmt.Errorf("%s: %w", statement, err)
		}
	}
	return nil
}

// Gateways returns a connection pool for each gateway. The pools are closed when the test ends.
func Gateways(t testing.TB, c *cluster.Cluster) []*sql.DB { return GatewaysFor(t, c, Keyspace) }

// GatewaysFor is like Gateways with another default database, which may be empty.
func GatewaysFor(t testing.TB, c *cluster.Cluster, database string) []*sql.DB {
	t.Helper()
	return GatewaysAs(t, c, "root", "", database)
}

// GatewaysAs is like GatewaysFor with another user.
func GatewaysAs(t testing.TB, c *cluster.Cluster, user, password, database string) []*sql.DB {
	t.Helper()
	var pools []*sql.DB
	for _, p := range c.Processes() {
		if p.Role != devcluster.RoleGateway {
			continue
		}
		cfg := mysql.NewConfig()
		cfg.Net, cfg.Addr, cfg.User, cfg.DBName = "tcp", fmt.Sprintf("127.0.0.1:%d", p.Port), user, database
		cfg.Passwd = password
		// COMMIT takes no context, so only the read timeout bounds it.
		cfg.ReadTimeout, cfg.Logger = transferTimeout, &mysql.NopLogger{}
		connector, err := mysql.NewConnector(cfg)
		if err != nil {
			t.Fatal(err)
		}
		db := sql.OpenDB(connector)
		t.Cleanup(func() { db.Close() })
		pools = append(pools, db)
	}
	return pools
}

// Load is a set of clients that transfer money. It is safe for concurrent use.
type Load struct {
	cancel  context.CancelFunc
	done    sync.WaitGroup
	commits atomic.Int64
	// active is read-locked during each transfer.
	active sync.RWMutex

	mu      sync.Mutex
	results []result
}

// result is what a client was told about a transfer.
type result struct {
	id string
	// began and at are when the transfer started and ended.
	began, at time.Time
	err       error
}

// StartLoad starts the clients, spread over the gateways. They run until Stop is called or the test
// ends. Start only one load per cluster.
func StartLoad(t testing.TB, gateways ...*sql.DB) *Load { return StartPacedLoad(t, 0, gateways...) }

// StartPacedLoad is like StartLoad, but each client waits for interval after a transfer.
func StartPacedLoad(t testing.TB, interval time.Duration, gateways ...*sql.DB) *Load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &Load{cancel: cancel}
	t.Cleanup(l.Stop)
	for i := range clients {
		rng := testenv.Rand(t, "client", i)
		l.done.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				id := fmt.Sprintf("%d-%d", i, n)
				l.active.RLock()
				began := time.Now()
				err := Transfer(t.Context(), gateways[i%len(gateways)], id, rng.IntN(accounts), rng.IntN(accounts),
					1+rng.IntN(50))
				l.mu.Lock()
				l.results = append(l.results, result{id, began, time.Now(), err})
				l.mu.Unlock()
				l.active.RUnlock()
				if err != nil {
					_ = retry.Sleep(ctx, retryDelay)
				} else {
					l.commits.Add(1)
				}
				_ = retry.Sleep(ctx, interval)
			}
		})
	}
	return l
}

// Commits returns the number of acknowledged transfers.
func (l *Load) Commits() int64 { return l.commits.Load() }

// WaitProgress waits until more transfers have committed.
func (l *Load) WaitProgress(c *cluster.Cluster) {
	goal := l.Commits() + progressCommits
	c.WaitFor("transfers to commit", func() error {
		if n := l.Commits(); n < goal {
			l.mu.Lock()
			defer l.mu.Unlock()
			var recent []error
			for _, r := range l.results[max(0, len(l.results)-clients):] {
				recent = append(recent, r.err)
			}
			return errors.Join(fmt.Errorf("%d commits, want %d", n, goal), errors.Join(recent...))
		}
		return nil
	})
}

// Pause waits for the transfers in progress and blocks new ones until resume is called.
func (l *Load) Pause() (resume func()) {
	l.active.Lock()
	return l.active.Unlock
}

// Stop ends the load after the transfers in progress.
func (l *Load) Stop() {
	l.cancel()
	l.done.Wait()
}

// errInDoubt marks a failed COMMIT after which the transfer may or may not have committed.
var errInDoubt = errors.New("commit outcome is unknown")

// Transfer moves amount between two accounts in one transaction. id must be unique.
func Transfer(ctx context.Context, db *sql.DB, id string, from, to, amount int) error {
	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	// Lock the lower account first, so that transfers do not deadlock.
	if from > to {
		from, to, amount = to, from, -amount
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	for side, account := range []int{from, to} {
		amount = -amount
		_, err := tx.ExecContext(ctx, "UPDATE account SET balance = balance + ? WHERE id = ?", amount, account)
		if err == nil {
			_, err = tx.ExecContext(ctx, "INSERT INTO log VALUES (?, ?, ?, ?, NOW(6))", account, id, side, amount)
		}
		if err != nil {
			return errors.Join(err, tx.Rollback())
		}
	}
	if err = tx.Commit(); err == nil {
		return nil
	}
	if Refused(err) {
		return fmt.Errorf("COMMIT: %w", err)
	}
	return fmt.Errorf("%w: %w", errInDoubt, err)
}

// Refused reports whether the error of a COMMIT or an autocommit write promises that nothing was
// stored. A gateway that cannot know the outcome must report exactly that, or close the connection.
func Refused(err error) bool {
	answer, answered := errors.AsType[*mysql.MySQLError](err)
	return answered && !slices.ContainsFunc([]string{"PLR1202", "PLR1203"}, func(code string) bool {
		return strings.Contains(answer.Message, code)
	})
}

// WaitResolved waits until no shard has unresolved cross-shard transactions.
func WaitResolved(c *cluster.Cluster) {
	var shards []string
	for _, p := range c.Processes() {
		if p.Keyspace == Keyspace && !slices.Contains(shards, p.Shard) {
			shards = append(shards, p.Shard)
		}
	}
	c.WaitFor("all transactions to be resolved", func() error {
		for _, shard := range shards {
			out, err := c.Try("queries", "transaction", "list", Keyspace+"/"+shard)
			if err != nil || strings.Count(out, "\n") != 1 {
				return errors.Join(err, fmt.Errorf("unresolved transactions on %s: %s", shard, out))
			}
		}
		return nil
	})
}

// AcceptDifferences commits the replays that agents have refused, as an operator may. It returns an
// error unless it has found one.
func AcceptDifferences(c *cluster.Cluster) error {
	err := errors.New("no replay is failing")
	for _, shard := range Shards() {
		list, _ := c.Try("queries", "transaction", "list", Keyspace+"/"+shard) // a failure lists nothing
		for line := range strings.Lines(list) {
			if strings.Contains(line, " failing ") {
				id := strings.Fields(line)[0]
				_, err = c.Try("queries", "transaction", "retry", Keyspace+"/"+shard, id, "--accept-difference")
			}
		}
	}
	return err
}
