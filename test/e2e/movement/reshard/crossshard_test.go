package reshard

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"github.com/go-sql-driver/mysql"
)

// TestSwitchWithCrossShardTransactions merges two shards and reverses the merge while clients move
// rows between shards, one transaction per row. Each switch must succeed on the first attempt, and
// clients may see only retryable errors.
func TestSwitchWithCrossShardTransactions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &fixture{
				t: t,
				Cluster: cluster.Start(t, cluster.Options{
					Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-80,80-", "--replicas=1"},
				}),
			}
			fx.db = fx.DB("shop")
			fx.Pelorus("schema", "apply", "shop", "--sql", itemDDL)
			fx.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
			fx.WaitFor("the table at the gateway", func() error {
				_, err := fx.db.Exec("DELETE FROM item WHERE id = 1")
				return err
			})
			fx.Pelorus("local", "add-shards", "shop", "-", "--replicas=1", "--dir", fx.Dir)
			ctx, stop := context.WithCancel(t.Context())
			movers := make([]*rowMover, 8)
			var work sync.WaitGroup
			for i := range movers {
				movers[i] = newRowMover(t, fx.db, i, len(movers))
				work.Go(func() { movers[i].run(ctx) })
			}
			fx.Pelorus("reshard", "create", "shop.merge", "--source-shards=-80,80-", "--target-shards=-", "--wait")
			for _, verb := range []string{"switch-traffic", "reverse-traffic", "switch-traffic"} {
				before := totalStats(movers)
				fx.PelorusWithin(moveTimeout, "reshard", verb, "shop.merge", "--wait")
				fx.WaitFor("rows to be moved after "+verb, func() error {
					if now := totalStats(movers); now.moved < before.moved+100 {
						return fmt.Errorf("%d", now.moved-before.moved)
					}
					return nil
				})
				t.Logf("%s: %d transactions were retried", verb, totalStats(movers).retried-before.retried)
			}
			stop()
			work.Wait()
			var want []uint64
			for _, m := range movers {
				want = append(want, m.ids...)
				for _, err := range m.errors {
					t.Errorf("client error: %v", err)
				}
			}
			slices.Sort(want)
			var got []uint64
			rows, err := fx.db.Query("SELECT id FROM item ORDER BY id")
			if err != nil {
				t.Fatal(err)
			}
			defer rows.Close()
			for rows.Next() {
				var id uint64
				if err := rows.Scan(&id); err != nil {
					t.Fatal(err)
				}
				got = append(got, id)
			}
			if err := rows.Err(); err != nil || !slices.Equal(got, want) {
				t.Errorf("%d rows, want %d (%v): %v\nwant %v", len(got), len(want), err, got, want)
			}
			if _, err := fx.Try("workflow", "doctor"); err != nil {
				fx.WaitFor("no orphans", fx.noOrphans)
			}
		})
	}
}

// rowMover assigns new keys to its rows, which moves them between shards.
type rowMover struct {
	db           *sql.DB
	offset, step uint64
	random       *rand.Rand

	mu     sync.Mutex
	ids    []uint64
	stats  moveStats
	errors []error
}

// moveStats counts the transactions that moved a row and those that had to be retried.
type moveStats struct{ moved, retried int }

func totalStats(movers []*rowMover) moveStats {
	var out moveStats
	for _, m := range movers {
		m.mu.Lock()
		out.moved, out.retried = out.moved+m.stats.moved, out.retried+m.stats.retried
		m.mu.Unlock()
	}
	return out
}

func newRowMover(t *testing.T, db *sql.DB, offset, step int) *rowMover {
	m := &rowMover{db: db, offset: uint64(offset), step: uint64(step), random: testenv.Rand(t, offset)}
	for range 20 {
		id := m.unusedID()
		if _, err := db.Exec("INSERT INTO item VALUES (?, 'moving', 0, '')", id); err != nil {
			t.Fatal(err)
		}
		m.ids = append(m.ids, id)
	}
	return m
}

// unusedID returns an ID that no row has.
func (m *rowMover) unusedID() uint64 {
	for {
		if id := m.random.Uint64N(1_000_000)*m.step + m.offset; !slices.Contains(m.ids, id) {
			return id
		}
	}
}

func (m *rowMover) run(ctx context.Context) {
	for ctx.Err() == nil {
		i, to := m.random.IntN(len(m.ids)), m.unusedID()
		err := m.move(m.ids[i], to)
		var my *mysql.MySQLError
		m.mu.Lock()
		switch {
		case err == nil:
			m.ids[i] = to
			m.stats.moved++
		case errors.As(err, &my) && my.Number == 1213:
			m.stats.retried++
		default:
			m.errors = append(m.errors, err)
		}
		tooManyErrors := len(m.errors) >= 3
		m.mu.Unlock()
		if tooManyErrors {
			return
		}
	}
}

// move changes a row's key in one transaction. The transaction finishes even if the test ends.
func (m *rowMover) move(from, to uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), statementTimeout)
	defer cancel()
	tx, err := m.db.BeginTx(ctx, nil)
	if err != nil {
		return fmt.Errorf("begin: %w", err)
	}
	defer func() { _ = tx.Rollback() }()
	if res, err := tx.ExecContext(ctx, "DELETE FROM item WHERE id = ?", from); err != nil {
		return fmt.Errorf("delete: %w", err)
	} else if n, err := res.RowsAffected(); err != nil || n != 1 {
		return fmt.Errorf("delete of %d: %d rows (%v)", from, n, err)
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO item VALUES (?, 'moving', 0, '')", to); err != nil {
		return fmt.Errorf("insert: %w", err)
	}
	if err := tx.Commit(); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	return nil
}
