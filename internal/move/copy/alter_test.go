package copy_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/servers"
)

// describe takes the tables as a target has them now.
func (b *bed) describe(target int) {
	b.t.Helper()
	tables, err := diff.Tables(b.t.Context(), b.dial(b.split[target]), "shop", nil)
	if err != nil {
		b.t.Fatal(err)
	}
	for i, how := range []struct{ vindex, column string }{{"hash", "id"}, {"xxhash", "word"}} {
		v, err := vindex.New(how.vindex, "v", nil, vindex.Options{})
		if err != nil {
			b.t.Fatal(err)
		}
		b.tables[i].Table = tables[i]
		if b.tables[i].Place, err = tables[i].Placement(v, []string{how.column}); err != nil {
			b.t.Fatal(err)
		}
	}
}

// altering runs the copy once more, under a policy.
func (b *bed) altering(ctx context.Context, epoch uint64, policy copy.OnDDL, waits func(string), until func(copy.Progress) bool) error {
	b.t.Helper()
	b.describe(int(epoch % 2))
	cfg := copy.Config{
		Dial: func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.Session()) }, Readers: 2, ServerID: 99, Tables: b.tables, Epoch: epoch, OnDDL: policy, Waits: waits,
		Told: func(p copy.Progress) error {
			if until(p) {
				return errEnough
			}
			return nil
		},
	}
	for i, s := range b.split {
		cfg.Targets = append(cfg.Targets, copy.Target{Conn: b.dial(s), Stream: "s", Range: b.ranges[i], Dial: func(ctx context.Context) (*client.Conn, error) { return dial(ctx, s, apply.Session()) }})
	}
	return once(ctx, cfg)
}

// alike checks that the targets' table item is defined as the source's is.
func (b *bed) alike() {
	b.t.Helper()
	var want string
	for i, c := range []*client.Conn{b.from, b.dial(b.split[0]), b.dial(b.split[1])} {
		_, rows, err := c.QueryAll(b.t.Context(), "SHOW CREATE TABLE shop.item")
		if err != nil {
			b.t.Fatal(err)
		}
		if got := rows[0][1].String(); i == 0 {
			want = got
		} else if got != want {
			b.t.Errorf("target %d has\n%s\nand the source\n%s", i-1, got, want)
		}
	}
}

func reached(end gtid.Position) func(copy.Progress) bool {
	return func(p copy.Progress) bool { return p.Done && p.Position.Contains(end).IsTrue() }
}

// TestOnDDL: tables are altered while they are copied and written to, and the targets get each statement once, with the settings that it had, whenever the copy dies. Then one is ignored.
func TestOnDDL(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			b := newBed(t, family)
			load, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			b.write(load, &wg)
			epoch := uint64(1)
			if err := b.altering(t.Context(), epoch, copy.ApplyDDL, nil, func(p copy.Progress) bool { return p.Part >= 2 }); !errors.Is(err, errEnough) {
				t.Fatal(err)
			}
			// The first would do something each time that it is run.
			const twice = "ALTER TABLE shop.item ADD KEY (name)"
			ddl := b.dial(b.source)
			b.run(ddl, "USE shop", twice, "SET NAMES latin1, sql_mode = 'ANSI_QUOTES', time_zone = '+02:00'",
				"ALTER TABLE \"item\" ADD \"note\" VARCHAR(9) DEFAULT '\xe9' FIRST, ADD seen TIMESTAMP NULL DEFAULT '2026-01-01 12:00:00', DROP kind, ADD made DATETIME(6) DEFAULT NOW(6)",
				"CREATE INDEX by_price ON item (price)", "DROP INDEX by_price ON shop.item", "ALTER TABLE item MODIFY u BIGINT")
			// It dies when the first is written down, and one target has run it.
			dying, die := context.WithCancel(t.Context())
			defer die()
			var both sync.WaitGroup
			both.Add(len(b.split))
			epoch++
			if err := b.altering(dying, epoch, copy.ApplyDDL, func(string) { both.Done(); both.Wait(); die() }, func(copy.Progress) bool { return false }); !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			b.run(b.dial(b.split[0]), twice)
			stop()
			wg.Wait()
			b.run(b.from, "REPLACE INTO item (id, u) VALUES (1, 1)")
			applied := 0
			for err := copy.ErrAgain; !errors.Is(err, errEnough); {
				epoch++
				if err = b.altering(t.Context(), epoch, copy.ApplyDDL, nil, reached(b.position())); errors.Is(err, copy.ErrAgain) {
					applied++
				} else if !errors.Is(err, errEnough) {
					t.Fatal(err)
				}
			}
			if applied != 5 {
				t.Errorf("%d statements were applied, want 5", applied)
			}
			b.alike()
			b.right()

			b.run(b.from, "CREATE INDEX by_price ON item (price)", "UPDATE item SET price = 3 WHERE id = 1", "ALTER TABLE item ADD x INT", "UPDATE item SET x = 1 WHERE id = 1")
			for _, want := range []struct {
				policy copy.OnDDL
				says   string
			}{{copy.StopAtDDL, "by_price"}, {copy.IgnoreDDL, "columns"}} {
				epoch++
				if err := b.altering(t.Context(), epoch, want.policy, nil, reached(b.position())); !errors.Is(err, copy.ErrAltered) || !strings.Contains(err.Error(), want.says) {
					t.Fatalf("policy %d: %v", want.policy, err)
				}
			}
			for _, s := range b.split {
				b.run(b.dial(s), "CREATE INDEX by_price ON shop.item (price)", "ALTER TABLE shop.item ADD x INT")
			}
			if err := b.altering(t.Context(), epoch+1, copy.IgnoreDDL, nil, reached(b.position())); !errors.Is(err, errEnough) {
				t.Fatal(err)
			}
			b.alike()
			b.right()
		})
	}
}
