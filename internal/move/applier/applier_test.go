package applier_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func dial(t *testing.T, s *servers.Server) *client.Conn {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{
		Network: "unix", Addr: s.Socket, User: "root", FoundRows: true, InitSQL: applier.SessionSQL(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func run(t *testing.T, c *client.Conn, statements ...string) {
	t.Helper()
	for _, s := range statements {
		if _, err := c.Exec(t.Context(), s); err != nil {
			t.Fatalf("%.200s: %v", s, err)
		}
	}
}

// change is an encoded row change.
type change struct{ before, after move.Row }

// fixture holds a source server and a target server with the same table.
type fixture struct {
	t              *testing.T
	flavorKind     string
	source, target *servers.Server
	from, to       *client.Conn
	table          *move.Table
	start          gtid.Position
}

func newFixture(t *testing.T, flavorKind string) *fixture {
	t.Helper()
	b := &fixture{
		t: t, flavorKind: flavorKind, source: servers.Start(t, flavorKind),
		target: servers.StartWith(t, flavorKind, servers.Options{ServerID: 2, Durable: true}),
	}
	b.from, b.to = dial(t, b.source), dial(t, b.target)
	for _, c := range []*client.Conn{b.from, b.to} {
		run(t, c, "CREATE DATABASE shop",
			"CREATE TABLE shop.item (id INT PRIMARY KEY, u INT UNIQUE, name VARCHAR(50) CHARACTER SET latin1)")
	}
	run(t, b.to, "CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
		"CREATE TABLE "+move.ConflictTable+" ("+move.ConflictTableDefinition+")")
	tables, err := tabledef.Load(t.Context(), b.from, "shop", nil)
	if err != nil {
		t.Fatal(err)
	}
	b.table = tables[0]
	b.start = b.position()
	run(t, b.to, move.CreateStreamSQL("s", 0, b.start.String(), ""))
	return b
}

func (b *fixture) position() gtid.Position {
	b.t.Helper()
	fl, _, err := flavor.Detect(b.from.ServerVersion())
	if err != nil {
		b.t.Fatal(err)
	}
	columns, rows, err := b.from.QueryAll(b.t.Context(), fl.StateQuery())
	if err != nil {
		b.t.Fatal(err)
	}
	state := map[string]string{}
	for i, c := range columns {
		state[c.Name] = rows[0][i].String()
	}
	p, err := gtid.Parse(fl.Kind(), *fl.ParseState(state).Executed)
	if err != nil {
		b.t.Fatal(err)
	}
	return p
}

func (b *fixture) decodeRows(kept []change, rows *event.Rows) ([]change, int, error) {
	for rows.Next() {
		before, err := b.table.RowFromEvent(rows.Before())
		if err != nil {
			return nil, 0, err
		}
		after, err := b.table.RowFromEvent(rows.After())
		if err != nil {
			return nil, 0, err
		}
		kept = append(kept, change{before, after})
	}
	return kept, 0, rows.Err()
}

// stream acquires the stream and applies changes until the target reaches until or an error occurs.
func (b *fixture) stream(ctx context.Context, conn *client.Conn, epoch uint64, until func() gtid.Position) error {
	w, at, _, err := applier.Acquire(ctx, conn, "s", epoch)
	if err != nil {
		return err
	}
	from, err := gtid.Parse(b.start.Flavor(), at)
	if err != nil {
		return err
	}
	f, err := tailer.Open(ctx, tailer.Config[[]change]{
		From: from, ServerID: 99, Decode: b.decodeRows, Dial: func(ctx context.Context) (*client.Conn, error) {
			return client.Dial(ctx, client.Config{Network: "unix", Addr: b.source.Socket, User: "root"})
		},
	})
	if err != nil {
		return err
	}
	defer f.Close()
	tracker := tailer.NewTracker(from)
	for {
		txns, err := f.Next(ctx)
		if err != nil {
			return err
		}
		batch := b.table.NewBatch()
		for _, txn := range txns {
			for _, c := range txn.Rows {
				batch.AddChange(c.before, c.after)
			}
			tracker.Add(txn.ID)
		}
		now, err := tracker.Position()
		if err == nil {
			err = w.Write(ctx, []*move.Batch{batch}, now.String(), "")
		}
		if end := until(); err != nil || end.Known() && gtid.Compare(now, end) != gtid.Behind {
			return err
		}
	}
}

// TestExactlyOnce checks that source and target end up equal when the target is killed repeatedly
// under write load.
func TestExactlyOnce(t *testing.T) {
	for _, flavorKind := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavorKind, func(t *testing.T) {
			b := newFixture(t, flavorKind)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			var wg sync.WaitGroup
			defer wg.Wait()
			for writer := range 3 {
				c, rnd := dial(t, b.source), testenv.Rand(t, "writer", writer)
				wg.Go(func() {
					for ctx.Err() == nil {
						id, u := rnd.IntN(300), rnd.IntN(300)
						_, err := c.Exec(t.Context(), []string{
							fmt.Sprintf("REPLACE INTO shop.item VALUES (%d, %d, 'né %d')", id, u, rnd.IntN(1000)),
							fmt.Sprintf("UPDATE IGNORE shop.item SET u = %d WHERE id = %d", u, id),
							fmt.Sprintf("DELETE FROM shop.item WHERE u = %d", u),
							fmt.Sprintf("UPDATE IGNORE shop.item SET id = %d WHERE u = %d", id, u),
						}[rnd.IntN(4)])
						if err != nil && !isContention(err) {
							t.Errorf("write: %v", err)
							return
						}
					}
				})
			}
			const kills = 3
			for epoch := uint64(1); ; epoch++ {
				conn := dial(t, b.target)
				if epoch > kills {
					stop()
					wg.Wait()
					end := b.position()
					if err := b.stream(t.Context(), conn, epoch, func() gtid.Position { return end }); err != nil {
						t.Fatal(err)
					}
					break
				}
				left := 20 + testenv.Rand(t, "kill", epoch).IntN(60)
				err := b.stream(t.Context(), conn, epoch, func() gtid.Position {
					left--
					if left == 0 {
						if err := b.target.Kill(); err != nil {
							t.Error(err)
						}
					}
					return gtid.Position{}
				})
				if err == nil || errors.Is(err, applier.ErrSuperseded) {
					t.Fatalf("stream returned %v after the target was killed", err)
				}
				if err := b.target.Restart(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			b.to = dial(t, b.target)
			b.checkEqual()
		})
	}
}

// isContention reports whether a statement failed because of a concurrent one. For REPLACE, MySQL
// can report this as a duplicate key.
func isContention(err error) bool {
	return slices.ContainsFunc([]string{"1213", "1205", "1020", "1062"}, func(n string) bool {
		return strings.Contains(err.Error(), n)
	})
}

// checkEqual compares source and target. Both must be idle.
func (b *fixture) checkEqual() {
	b.t.Helper()
	p := diff.Pair{
		Source: []diff.Session{b.from}, Target: []diff.Session{b.to}, WaitCaughtUp: func(context.Context) error {
			return nil
		},
	}
	var rows uint64
	err := p.Compare(b.t.Context(), b.table, nil, func(g diff.Progress) error {
		rows += g.Rows
		for _, d := range g.Differences {
			b.t.Errorf("row (%s) is %s", d.Row, d.Kind)
		}
		return nil
	})
	if err != nil || rows == 0 {
		b.t.Errorf("%d rows compared: %v", rows, err)
	}
}

// TestSuperseded checks that a writer cannot write after its stream gets a new owner or is removed.
func TestSuperseded(t *testing.T) {
	for _, flavorKind := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavorKind, func(t *testing.T) {
			b := newFixture(t, flavorKind)
			old, _, _, err := applier.Acquire(t.Context(), dial(t, b.target), "s", 1)
			if err != nil {
				t.Fatal(err)
			}
			write := func(w *applier.Writer, id int) error {
				batch := b.table.NewBatch()
				batch.AddChange(move.Row{}, b.table.RowFromText([][]byte{[]byte(fmt.Sprint(id)), nil, []byte("x")}))
				return w.Write(t.Context(), []*move.Batch{batch}, b.start.String(), "")
			}
			if err := write(old, 1); err != nil {
				t.Fatal(err)
			}
			if _, _, _, err := applier.Acquire(t.Context(), dial(t, b.target), "s", 1); !errors.Is(err,
				applier.ErrSuperseded) {
				t.Errorf("acquired twice in one epoch: %v", err)
			}
			newOwner, _, _, err := applier.Acquire(t.Context(), dial(t, b.target), "s", 2)
			if err != nil {
				t.Fatal(err)
			}
			if err := write(old, 2); !errors.Is(err, applier.ErrSuperseded) {
				t.Errorf("write by the previous owner: %v", err)
			}
			if err := write(newOwner, 3); err != nil {
				t.Errorf("write by the current owner: %v", err)
			}
			// Through this view, the row would reach a table that the view's creator may only read.
			run(t, b.to, "RENAME TABLE shop.item TO shop.other",
				"CREATE SQL SECURITY INVOKER VIEW shop.item AS SELECT * FROM shop.other")
			if err := write(newOwner, 5); err == nil {
				t.Error("wrote through a view in the place of the table")
			}
			if exists, err := applier.TableExists(t.Context(), b.to, "shop", "item"); !exists || err != nil {
				t.Errorf("the view exists: %v, %v", exists, err)
			}
			run(t, b.to, "DROP VIEW shop.item", "RENAME TABLE shop.other TO shop.item")
			run(t, b.to, move.DropStreamSQL("s"))
			if err := write(newOwner, 4); !errors.Is(err, applier.ErrSuperseded) {
				t.Errorf("write to a removed stream: %v", err)
			}
			_, rows, err := b.to.QueryAll(t.Context(), "SELECT GROUP_CONCAT(id ORDER BY id) FROM shop.item")
			if err != nil || rows[0][0].String() != "1,3" {
				t.Errorf("the target has the rows %v (%v), want 1,3", rows, err)
			}
		})
	}
}

// TestPing checks that idle sessions stay alive while a write takes longer than wait_timeout.
func TestPing(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := servers.Start(t, servers.MariaDB)
	to, extraConn, other := dial(t, s), dial(t, s), dial(t, s)
	run(t, to, "CREATE DATABASE shop", "CREATE TABLE shop.item (id INT PRIMARY KEY)", "CREATE DATABASE _pelorus",
		"CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
		move.CreateStreamSQL("s", 0, "", ""))
	tables, err := tabledef.Load(t.Context(), to, "shop", nil)
	if err != nil {
		t.Fatal(err)
	}
	w, _, _, err := applier.Acquire(t.Context(), to, "s", 1)
	if err != nil {
		t.Fatal(err)
	}
	w.ExtraConns = []*client.Conn{extraConn}
	run(t, extraConn, "SET SESSION wait_timeout = 4")
	run(t, other, "BEGIN", "INSERT INTO shop.item VALUES (1)")
	b := tables[0].NewBatch()
	b.AddChange(move.Row{}, tables[0].RowFromText([][]byte{[]byte("1")}))
	written := make(chan error, 1)
	go func() { written <- w.Write(t.Context(), []*move.Batch{b}, "", "") }()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for range 60 {
		<-tick.C
		if err := w.Ping(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	run(t, other, "ROLLBACK")
	if err := <-written; err != nil {
		t.Error(err)
	}
	run(t, extraConn, "DO 0")
}
