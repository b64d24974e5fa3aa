package copier_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// reloadTables loads the current table definitions from a target.
func (b *fixture) reloadTables(target int) {
	b.t.Helper()
	tables, err := tabledef.Load(b.t.Context(), b.dial(b.targets[target]), "shop", nil)
	if err != nil {
		b.t.Fatal(err)
	}
	for i, spec := range []struct{ vindex, column string }{{"hash", "id"}, {"xxhash", "word"}} {
		v, err := vindex.New(spec.vindex, "v", nil, vindex.Options{})
		if err != nil {
			b.t.Fatal(err)
		}
		b.tables[i].Table = tables[i]
		if b.tables[i].Placement, err = tables[i].Placement(v, []string{spec.column}); err != nil {
			b.t.Fatal(err)
		}
	}
}

// copyWithPolicy runs the copier once with the given DDL policy.
func (b *fixture) copyWithPolicy(
	ctx context.Context, epoch uint64, policy copier.OnDDL, onWait func(string), until func(copier.Progress) bool,
) error {
	b.t.Helper()
	b.reloadTables(int(epoch % 2))
	cfg := copier.Config{
		Dial:    func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.SessionSQL()) },
		Readers: 2, ServerID: 99, Tables: b.tables, Epoch: epoch, OnDDL: policy, OnWait: onWait,
		OnProgress: func(p copier.Progress) error {
			if until(p) {
				return errStop
			}
			return nil
		},
	}
	for i, s := range b.targets {
		cfg.Targets = append(cfg.Targets, copier.Target{
			Conn: b.dial(s), Stream: "s", Range: b.ranges[i], Dial: func(ctx context.Context) (*client.Conn, error) {
				return dial(ctx, s, applier.SessionSQL())
			},
		})
	}
	return runOnce(ctx, cfg)
}

// checkSameDefinition checks that table item has the same definition on the targets as on the
// source.
func (b *fixture) checkSameDefinition() {
	b.t.Helper()
	var want string
	for i, c := range []*client.Conn{b.from, b.dial(b.targets[0]), b.dial(b.targets[1])} {
		_, rows, err := c.QueryAll(b.t.Context(), "SHOW CREATE TABLE shop.item")
		if err != nil {
			b.t.Fatal(err)
		}
		got := rows[0][1].String()
		if i == 0 {
			want = got
		} else if got != want {
			b.t.Errorf("target %d has\n%s\nand the source\n%s", i-1, got, want)
		}
	}
}

func reached(end gtid.Position) func(copier.Progress) bool {
	return func(p copier.Progress) bool { return p.Done && p.Position.Contains(end).IsTrue() }
}

// TestOnDDL alters tables during a copy under write load. Each target must run each statement
// exactly once, with its original session settings, even if the copier crashes. The test then
// covers the stop and ignore policies.
func TestOnDDL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			b := newFixture(t, flavor)
			load, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			b.write(load, &wg)
			epoch := uint64(1)
			if err := b.copyWithPolicy(t.Context(), epoch, copier.ApplyDDL, nil, func(p copier.Progress) bool {
				return p.Batches >= 2
			}); !errors.Is(err, errStop) {
				t.Fatal(err)
			}
			// The first statement is not idempotent.
			const nonIdempotent = "ALTER TABLE shop.item ADD KEY (name)"
			ddlConn := b.dial(b.source)
			b.run(ddlConn, "USE shop", nonIdempotent,
				"SET NAMES latin1, sql_mode = 'ANSI_QUOTES', time_zone = '+02:00'",
				"ALTER TABLE \"item\" ADD \"note\" VARCHAR(9) DEFAULT '\xe9' FIRST, ADD seen TIMESTAMP NULL DEFAULT "+
					"'2026-01-01 12:00:00', DROP kind, ADD made DATETIME(6) DEFAULT NOW(6)",
				"CREATE INDEX by_price ON item (price)", "DROP INDEX by_price ON shop.item",
				"ALTER TABLE item MODIFY u BIGINT")
			// Crash after the first statement is recorded and one target has run it.
			crashCtx, crash := context.WithCancel(t.Context())
			defer crash()
			var both sync.WaitGroup
			both.Add(len(b.targets))
			epoch++
			if err := b.copyWithPolicy(crashCtx, epoch, copier.ApplyDDL, func(string) {
				both.Done()
				both.Wait()
				crash()
			}, func(copier.Progress) bool { return false }); !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			b.run(b.dial(b.targets[0]), nonIdempotent)
			stop()
			wg.Wait()
			b.run(b.from, "REPLACE INTO item (id, u) VALUES (1, 1)")
			applied := 0
			for err := copier.ErrRestart; !errors.Is(err, errStop); {
				epoch++
				if err = b.copyWithPolicy(t.Context(), epoch, copier.ApplyDDL, nil,
					reached(b.position())); errors.Is(err, copier.ErrRestart) {
					applied++
				} else if !errors.Is(err, errStop) {
					t.Fatal(err)
				}
			}
			if applied != 5 {
				t.Errorf("%d statements were applied, want 5", applied)
			}
			b.checkSameDefinition()
			b.checkSplit()

			b.run(b.from, "CREATE INDEX by_price ON item (price)", "UPDATE item SET price = 3 WHERE id = 1",
				"ALTER TABLE item ADD x INT", "UPDATE item SET x = 1 WHERE id = 1")
			for _, want := range []struct {
				policy    copier.OnDDL
				substring string
			}{{copier.StopAtDDL, "by_price"}, {copier.IgnoreDDL, "columns"}} {
				epoch++
				if err := b.copyWithPolicy(t.Context(), epoch, want.policy, nil, reached(b.position())); !errors.Is(err,
					copier.ErrAltered) || !strings.Contains(err.Error(), want.substring) {
					t.Fatalf("policy %d: %v", want.policy, err)
				}
			}
			for _, s := range b.targets {
				b.run(b.dial(s), "CREATE INDEX by_price ON shop.item (price)", "ALTER TABLE shop.item ADD x INT")
			}
			if err := b.copyWithPolicy(t.Context(), epoch+1, copier.IgnoreDDL, nil,
				reached(b.position())); !errors.Is(err, errStop) {
				t.Fatal(err)
			}
			b.checkSameDefinition()
			b.checkSplit()
		})
	}
}
