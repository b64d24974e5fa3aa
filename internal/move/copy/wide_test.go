package copy_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/servers"
)

// whole copies the database wide to the first target, by four sessions on either side, until until says so.
func (b *bed) whole(epoch uint64, until func(copy.Progress) bool) (last copy.Progress, tables []*move.Table) {
	b.t.Helper()
	tables, err := diff.Tables(b.t.Context(), b.from, "wide", nil)
	if err != nil {
		b.t.Fatal(err)
	}
	to := copy.Target{Conn: b.dial(b.split[0]), Stream: "s", Lanes: []*client.Conn{b.dial(b.split[0]), b.dial(b.split[0]), b.dial(b.split[0])}}
	cfg := copy.Config{
		Dial: func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.Session()) }, Readers: 4, ServerID: 99, Epoch: epoch, Targets: []copy.Target{to},
		Told: func(p copy.Progress) error {
			if last = p; until(p) {
				return errEnough
			}
			return nil
		},
	}
	for _, t := range tables {
		cfg.Tables = append(cfg.Tables, copy.Table{Table: t})
	}
	if err := copy.Run(b.t.Context(), cfg); !errors.Is(err, errEnough) {
		b.t.Fatalf("after %+v: %v", last, err)
	}
	for _, c := range append(to.Lanes, to.Conn) {
		c.Close()
	}
	return last, tables
}

// both runs statements on the source and on the first target, and lets the stream begin behind them.
func (b *bed) both(statements ...string) {
	b.t.Helper()
	to := b.dial(b.split[0])
	b.run(b.from, statements...)
	b.run(to, append(statements, move.DropStream("s"), move.CreateStream("s", 0, b.position().String(), ""))...)
}

func (b *bed) equal(tables []*move.Table) {
	b.t.Helper()
	to := b.dial(b.split[0])
	for _, t := range tables {
		if here, there := b.one(b.from, t.Sum(move.Range{}, false)), b.one(to, t.Sum(move.Range{}, false)); here != there {
			b.t.Errorf("%s has the sum %s, and its copy %s", t, here, there)
		}
	}
}

func (b *bed) one(c *client.Conn, query string) string {
	_, rows, err := c.QueryAll(b.t.Context(), query)
	if err != nil {
		b.t.Error(err)
	}
	return fmt.Sprint(rows)
}

// TestManyTables: tables of all sizes are copied several at a time, each row once, also where a chunk is broken off since its rows are too large.
func TestManyTables(t *testing.T) {
	b := newBed(t, servers.MariaDB)
	sizes, all := []int{0, 1, 255, 256, 257, 512, 9000, 0, 3}, 0
	for len(sizes) < 60 {
		sizes = append(sizes, rand.IntN(100))
	}
	b.run(b.from, "DROP DATABASE shop")
	b.both("CREATE DATABASE wide", "CREATE TABLE wide.t03b (id INT PRIMARY KEY, doc LONGBLOB)", "CREATE TABLE wide.t20b (id INT PRIMARY KEY, doc VARBINARY(60000))")
	for i := range sizes {
		b.both(fmt.Sprintf("CREATE TABLE wide.t%02d (id INT PRIMARY KEY)", i))
	}
	for i, n := range sizes {
		b.run(b.from, fmt.Sprintf("INSERT INTO wide.t%02d SELECT seq FROM wide.seq_0_to_%d WHERE seq > 0", i, n))
		all += n
	}
	b.run(b.from, "INSERT INTO wide.t03b SELECT seq, REPEAT('x', IF(seq > 10, 3000000, 1)) FROM wide.seq_1_to_20", "INSERT INTO wide.t20b SELECT seq, REPEAT('x', IF(seq > 300, 60000, 1)) FROM wide.seq_1_to_900")
	b.both() // the rows are there before the stream begins
	b.whole(1, func(p copy.Progress) bool { return p.Part >= 3 })
	p, tables := b.whole(2, func(p copy.Progress) bool { return p.Done })
	if b.equal(tables); p.Rows != uint64(all+920) || p.Part >= len(sizes) {
		t.Errorf("%d rows of %d tables were copied in %d parts, want %d rows", p.Rows, len(tables), p.Part, all+920)
	}
}

// TestBacklog: transfers that have piled up are written by several sessions, and whenever somebody looks at the target, or the copy is broken off, no money is missing.
func TestBacklog(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			const accounts, transfers = 5000, 4000
			b := newBed(t, family)
			b.both("CREATE DATABASE wide", "CREATE TABLE wide.account (id INT PRIMARY KEY, money INT)", "CREATE TABLE wide.seat (id INT PRIMARY KEY, u INT UNIQUE)")
			b.run(b.from, fmt.Sprintf("INSERT INTO wide.account SELECT id, 0 FROM shop.item WHERE id <= %d", accounts))
			b.whole(1, func(p copy.Progress) bool { return p.Done })

			look := b.dial(b.split[0])
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			wg.Go(func() {
				for ctx.Err() == nil && !t.Failed() {
					if sum := b.one(look, "SELECT SUM(money), COUNT(*) FROM wide.account"); sum != fmt.Sprintf("[[0 %d]]", accounts) {
						t.Errorf("the target has %s", sum)
					}
				}
			})
			for epoch := uint64(2); epoch < 5; epoch++ {
				for range transfers / 3 {
					from, to := 1+rand.IntN(accounts/2), accounts-rand.IntN(20)
					b.run(b.from, "BEGIN", fmt.Sprintf("UPDATE wide.account SET money = money + IF(id = %d, 9, -1) WHERE id = %[1]d OR id BETWEEN %d AND %d", to, from, from+8),
						fmt.Sprintf("REPLACE INTO wide.seat VALUES (%d, %d)", rand.IntN(300), rand.IntN(300)), "COMMIT")
				}
				b.whole(epoch, func(p copy.Progress) bool { return p.Changes > transfers })
			}
			b.run(b.from, "DELETE FROM wide.seat LIMIT 1")
			end := b.position()
			_, tables := b.whole(5, func(p copy.Progress) bool { return p.Position.Contains(end).IsTrue() })
			b.equal(tables)
		})
	}
}
