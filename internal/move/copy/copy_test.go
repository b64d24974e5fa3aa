package copy_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/servers"
)

// rows is how many rows there are at the beginning; enough for some parts.
const rows = 20_000

// bed is a source with two tables, one placed by a number and one by a string, and the targets of a split in two.
type bed struct {
	t      *testing.T
	source *servers.Server
	split  [2]*servers.Server
	from   *client.Conn
	tables []copy.Table
	ranges []vindex.KeyRange
	// asked is that of overheard.
	asked func(query string)
}

func dial(ctx context.Context, s *servers.Server, session []string) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{Network: "unix", Addr: s.Socket, User: "root", FoundRows: true, InitSQL: session})
}

func (b *bed) dial(s *servers.Server) *client.Conn {
	b.t.Helper()
	c, err := dial(b.t.Context(), s, apply.Session())
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { c.Close() })
	return c
}

func (b *bed) run(c *client.Conn, statements ...string) {
	b.t.Helper()
	for _, s := range statements {
		if _, err := c.Exec(b.t.Context(), s); err != nil {
			b.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

func newBed(t *testing.T, family string) *bed {
	t.Helper()
	b := &bed{t: t, source: servers.Start(t, family)}
	b.from = b.dial(b.source)
	definitions := []string{
		"CREATE DATABASE shop", "USE shop",
		"CREATE TABLE item (id BIGINT UNSIGNED PRIMARY KEY, u INT UNIQUE, name VARCHAR(50) CHARACTER SET latin1, price FLOAT, at DATETIME(3), kind ENUM('a','b'), twice BIGINT AS (id * 2))",
		"CREATE TABLE word (word VARCHAR(40) PRIMARY KEY, n INT(6) ZEROFILL, doc JSON)",
	}
	b.run(b.from, definitions...)
	sequence := fmt.Sprintf("SELECT a.n + 100 * b.n + 10000 * c.n + 1 AS n FROM (%[1]s) a, (%[1]s) b, (%[2]s) c", numbers(100), numbers(rows/10_000))
	b.run(b.from, "INSERT INTO item (id, u, name, price, at, kind) SELECT n, n, CONCAT('é ', n), n / 7, '2026-01-01' + INTERVAL n SECOND, 1 + n % 2 FROM ("+sequence+") s",
		`INSERT INTO word SELECT CONCAT('wörd ', n), n, CONCAT('{"n": ', n, '}') FROM (`+sequence+") s")
	var err error
	if b.ranges, err = vindex.SplitEven(2); err != nil {
		t.Fatal(err)
	}
	tables, err := diff.Tables(t.Context(), b.from, "shop", nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, how := range []struct{ vindex, column string }{{"hash", "id"}, {"xxhash", "word"}} {
		v, err := vindex.New(how.vindex, "v", nil, vindex.Options{})
		if err != nil {
			t.Fatal(err)
		}
		p, err := tables[i].Placement(v, []string{how.column})
		if err != nil {
			t.Fatal(err)
		}
		b.tables = append(b.tables, copy.Table{Table: tables[i], Place: p})
	}
	start := b.position().String()
	for i := range b.split {
		b.split[i] = servers.StartWith(t, family, servers.Options{ServerID: uint32(i + 2), Safe: true})
		c := b.dial(b.split[i])
		b.run(c, definitions...)
		b.run(c, "CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamDefinition+")", "CREATE TABLE "+move.DoubtTable+" ("+move.DoubtDefinition+")", move.CreateStream("s", 0, start, ""))
	}
	return b
}

// numbers is a query for the numbers below n.
func numbers(n int) string {
	out := make([]string, n)
	for i := range out {
		out[i] = "SELECT " + strconv.Itoa(i) + " AS n"
	}
	return strings.Join(out, " UNION ALL ")
}

func (b *bed) position() gtid.Position {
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
	p, err := gtid.Parse(fl.Family(), *fl.ParseState(state).Executed)
	if err != nil {
		b.t.Fatal(err)
	}
	return p
}

// write changes both tables until ctx ends.
func (b *bed) write(ctx context.Context, wg *sync.WaitGroup) {
	for range 3 {
		c := b.dial(b.source)
		b.run(c, "USE shop")
		wg.Go(func() {
			for ctx.Err() == nil {
				id, u := 1+rand.IntN(rows+100), 1+rand.IntN(rows+100)
				for _, q := range []string{
					fmt.Sprintf("REPLACE INTO item (id, u, name) VALUES (%d, %d, 'new')", id, u), fmt.Sprintf("UPDATE IGNORE item SET u = %d, price = 0.1 WHERE id = %d", u, id),
					fmt.Sprintf("DELETE FROM item WHERE id = %d", id), fmt.Sprintf("UPDATE IGNORE item SET id = %d WHERE id = %d", id, u),
					fmt.Sprintf("UPDATE IGNORE word SET word = 'WÖRD %d' WHERE word = 'wörd %d'", id, id), fmt.Sprintf("REPLACE INTO word VALUES ('wörd %d', 42, NULL)", id),
				}[rand.IntN(6):][:1] {
					if _, err := c.Exec(b.t.Context(), q); err != nil && !strings.Contains(err.Error(), "1213") {
						b.t.Errorf("%s: %v", q, err)
						return
					}
				}
			}
		})
	}
}

// copy copies until the targets are at the position that until says, or something fails.
func (b *bed) copy(epoch uint64, until func(copy.Progress) bool) (last copy.Progress, err error) {
	b.t.Helper()
	cfg := copy.Config{
		Dial: func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.Session()) }, Readers: 3, ServerID: 99, Tables: b.tables, Epoch: epoch,
		Told: func(p copy.Progress) error {
			if last = p; until(p) {
				return errEnough
			}
			return nil
		},
	}
	for i, s := range b.split {
		cfg.Targets = append(cfg.Targets, copy.Target{Conn: b.dial(s), Lanes: []*client.Conn{b.dial(s)}, Stream: "s", Range: b.ranges[i]})
	}
	err = once(b.t.Context(), cfg)
	return last, err
}

// once runs a copy, and ends its sessions as an agent does: one that was broken off may have a transaction open, for which the next copy would wait.
func once(ctx context.Context, cfg copy.Config) error {
	defer func() {
		for _, to := range cfg.Targets {
			for _, c := range append(to.Lanes, to.Conn) {
				c.Close()
			}
		}
	}()
	return copy.Run(ctx, cfg)
}

var errEnough = errors.New("far enough")

// TestSplit: two tables are split over two servers while they are written to, and while one of the servers is killed. In the end each row is on its server, and nowhere else.
func TestSplit(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			b := newBed(t, family)
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			b.write(ctx, &wg)
			for epoch, part := range []int{2, 5} {
				killed := false
				p, err := b.copy(uint64(epoch+1), func(p copy.Progress) bool {
					if p.Part >= part && !killed {
						killed = true
						if err := b.split[epoch].Kill(); err != nil {
							t.Error(err)
						}
					}
					return false
				})
				if err == nil || errors.Is(err, apply.ErrSuperseded) {
					t.Fatalf("a target died, and the copy says %v", err)
				}
				t.Logf("killed a target after %d parts, %d rows: %v", p.Part, p.Rows, err)
				if err := b.split[epoch].StartAgain(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			began := time.Now()
			var end gtid.Position
			p, err := b.copy(3, func(p copy.Progress) bool {
				if !end.Known() && p.Done {
					t.Logf("copied after %v", time.Since(began))
					stop()
					wg.Wait()
					b.run(b.from, "REPLACE INTO item (id, u) VALUES (1, 1)") // something must come for the copy to tell
					end = b.position()
				}
				return end.Known() && p.Position.Contains(end).IsTrue()
			})
			if !errors.Is(err, errEnough) {
				t.Fatalf("after %+v: %v", p, err)
			}
			b.right()
		})
	}
}

// TestPreparedElsewhere: a copy that was stopped between the halves of an XA transaction in another database goes on behind it; one in a copied table ends it.
func TestPreparedElsewhere(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			b := newBed(t, family)
			other := b.dial(b.source)
			b.run(other, "CREATE DATABASE elsewhere", "CREATE TABLE elsewhere.t (id INT PRIMARY KEY)")
			for epoch, statements := range [][]string{
				{"XA START 'x'", "INSERT INTO elsewhere.t VALUES (1)", "XA END 'x'", "XA PREPARE 'x'"},
				{"XA COMMIT 'x'", "UPDATE shop.item SET name = 'behind' WHERE id < 9"},
			} {
				b.run(other, statements...)
				if _, err := b.copy(uint64(epoch+1), reached(b.position())); !errors.Is(err, errEnough) {
					t.Fatalf("behind %q: %v", statements, err)
				}
			}
			b.run(other, "XA START 'x'", "DELETE FROM shop.item WHERE id < 9", "XA END 'x'", "XA PREPARE 'x'", "XA ROLLBACK 'x'")
			if _, err := b.copy(3, reached(b.position())); !errors.Is(err, feed.ErrPrepared) {
				t.Errorf("behind one in a copied table: %v", err)
			}
			b.right()
		})
	}
}

// right checks that each row of the source is on the target whose range has it, and that the targets have no others.
func (b *bed) right() {
	b.t.Helper()
	for _, table := range b.tables {
		all := b.read(b.from, table)
		for i, s := range b.split {
			there := b.read(b.dial(s), table)
			for key, row := range there {
				if all[key] != row {
					b.t.Fatalf("target %d has %s in %s, and the source %s", i, row, table, all[key])
				}
				delete(all, key)
			}
			if len(there) < rows/20 { // the writers delete many
				b.t.Errorf("target %d has %d rows of %s", i, len(there), table)
			}
			b.placed(b.dial(s), table, b.ranges[i])
		}
		for key, row := range all {
			b.t.Fatalf("no target has row %s of %s: %s; %d rows are missing", key, table, row, len(all))
		}
	}
}

func (b *bed) read(c *client.Conn, table copy.Table) map[string]string {
	b.t.Helper()
	_, rows, err := c.QueryAll(b.t.Context(), table.Rows(move.Range{}))
	if err != nil {
		b.t.Fatal(err)
	}
	out := make(map[string]string, len(rows))
	for _, r := range rows {
		out[r[0].String()] = r[1].String()
	}
	return out
}

func (b *bed) placed(c *client.Conn, table copy.Table, own vindex.KeyRange) {
	b.t.Helper()
	rows, err := c.Query(b.t.Context(), table.Place.Rows(move.Range{}))
	if err != nil {
		b.t.Fatal(err)
	}
	defer rows.Close()
	for rows.Next() {
		if id, ok, err := table.Place.ID(rows.Values(), make([]byte, 64)); err != nil || !ok || !own.Contains(id) {
			b.t.Fatalf("row %q of %s does not belong into %s (%v)", rows.Values(), table, own.Name(), err)
		}
	}
}

// TestAltered: a change of a copied table's definition ends the copy, one of another table does not.
func TestAltered(t *testing.T) {
	b := newBed(t, servers.MariaDB)
	altered := false
	_, err := b.copy(1, func(p copy.Progress) bool {
		if p.Done && !altered {
			altered = true
			b.run(b.from, "CREATE TABLE items (id INT)", "REPLACE INTO word VALUES ('x', 1, NULL)", "ALTER TABLE item ADD x INT")
		}
		return false
	})
	if !errors.Is(err, copy.ErrAltered) || !strings.Contains(err.Error(), "ADD x") {
		t.Errorf("a copied table was altered: %v", err)
	}
}

// TestMany: however many targets there are, the source's binary log is read once. 64 ranges are shared by two servers.
func TestMany(t *testing.T) {
	const targets = 64
	b := newBed(t, servers.MariaDB)
	ranges, err := vindex.SplitEven(targets)
	if err != nil {
		t.Fatal(err)
	}
	start := b.position().String()
	cfg := copy.Config{Dial: func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.Session()) }, ServerID: 99, Tables: b.tables, Epoch: 1}
	for i, r := range ranges {
		c, id := b.dial(b.split[i%2]), fmt.Sprint("many ", i)
		b.run(c, move.CreateStream(id, 0, start, ""))
		cfg.Targets = append(cfg.Targets, copy.Target{Conn: c, Stream: id, Range: r})
	}
	readers := -1
	cfg.Told = func(p copy.Progress) error {
		if !p.Done {
			return nil
		}
		_, rows, err := b.from.QueryAll(t.Context(), "SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'")
		if err == nil {
			readers, err = strconv.Atoi(rows[0][0].String())
		}
		return errors.Join(err, errEnough)
	}
	if err := copy.Run(t.Context(), cfg); !errors.Is(err, errEnough) || readers != 1 {
		t.Errorf("%d read the source's log, want one (%v)", readers, err)
	}
	for _, table := range b.tables {
		all := b.read(b.from, table)
		for _, s := range b.split {
			for key, row := range b.read(b.dial(s), table) {
				if all[key] != row {
					t.Fatalf("a target has %s in %s, and the source %s", row, table, all[key])
				}
				delete(all, key)
			}
		}
		if len(all) > 0 {
			t.Errorf("%d rows of %s are missing", len(all), table)
		}
	}
}

// TestLarge: transactions that are too large to be kept in memory come into the copy whole, while the tables are copied and afterwards.
func TestLarge(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			b := newBed(t, family)
			large := func(n, bytes int) {
				b.run(b.from, fmt.Sprintf("UPDATE word SET n = %d, doc = JSON_OBJECT('x', REPEAT('y', %d))", n, bytes))
			}
			reader, changed := b.dial(b.split[0]), false
			var end gtid.Position
			var looking sync.WaitGroup
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			p, err := b.copy(1, func(p copy.Progress) bool {
				switch {
				case !changed:
					changed = true
					large(1, 2000)
				case p.Done && !end.Known():
					looking.Go(func() {
						for ctx.Err() == nil {
							_, rows, err := reader.QueryAll(t.Context(), "SELECT COUNT(DISTINCT n) FROM shop.word")
							if err != nil || rows[0][0].String() != "1" {
								t.Errorf("the copy has %v numbers (%v)", rows, err)
								return
							}
						}
					})
					large(2, 1)
					end = b.position()
				}
				return end.Known() && p.Position.Contains(end).IsTrue()
			})
			stop()
			looking.Wait()
			if !errors.Is(err, errEnough) {
				t.Fatalf("after %+v: %v", p, err)
			}
			b.right()
		})
	}
}
