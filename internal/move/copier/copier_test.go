package copier_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// initialRows is large enough for several chunk batches.
const initialRows = 20_000

// fixture holds a source and the two targets of a split. One table is sharded by an integer and one
// by a string.
type fixture struct {
	t       *testing.T
	source  *servers.Server
	targets [2]*servers.Server
	from    *client.Conn
	tables  []copier.Table
	ranges  []vindex.KeyRange
	// onQuery is the hook that dialObserved calls.
	onQuery  func(query string)
	cascades *copier.Cascades
	// configure, if set, adjusts the configuration of copy.
	configure func(*copier.Config)
}

func dial(ctx context.Context, s *servers.Server, session []string) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{
		Network: "unix", Addr: s.Socket, User: "root", FoundRows: true, InitSQL: session,
	})
}

func (b *fixture) dial(s *servers.Server) *client.Conn {
	b.t.Helper()
	c, err := dial(b.t.Context(), s, applier.SessionSQL())
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { c.Close() })
	return c
}

func (b *fixture) run(c *client.Conn, statements ...string) {
	b.t.Helper()
	for _, s := range statements {
		if _, err := c.Exec(b.t.Context(), s); err != nil {
			b.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

func newFixture(t *testing.T, flavorKind string) *fixture {
	t.Helper()
	return newFixtureOn(t, servers.Start(t, flavorKind))
}

func newFixtureOn(t *testing.T, source *servers.Server) *fixture {
	t.Helper()
	flavorKind := source.Flavor
	b := &fixture{t: t, source: source}
	b.from = b.dial(b.source)
	definitions := []string{
		"CREATE DATABASE shop", "USE shop",
		"CREATE TABLE item (id BIGINT UNSIGNED PRIMARY KEY, u INT UNIQUE, name VARCHAR(50) CHARACTER SET latin1, " +
			"price FLOAT, at DATETIME(3), kind ENUM('a','b'), twice BIGINT AS (id * 2))",
		"CREATE TABLE word (word VARCHAR(40) PRIMARY KEY, n INT(6) ZEROFILL, doc JSON)",
	}
	b.run(b.from, definitions...)
	sequence := fmt.Sprintf("SELECT a.n + 100 * b.n + 10000 * c.n + 1 AS n FROM (%[1]s) a, (%[1]s) b, (%[2]s) c",
		numbers(100), numbers(initialRows/10_000))
	b.run(b.from,
		"INSERT INTO item (id, u, name, price, at, kind) SELECT n, n, CONCAT('é ', n), n / 7, '2026-01-01' + "+
			"INTERVAL n SECOND, 1 + n % 2 FROM ("+sequence+") s",
		`INSERT INTO word SELECT CONCAT('wörd ', n), n, CONCAT('{"n": ', n, '}') FROM (`+sequence+") s")
	var err error
	if b.ranges, err = vindex.SplitEven(2); err != nil {
		t.Fatal(err)
	}
	tables, err := tabledef.Load(t.Context(), b.from, "shop", nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, spec := range []struct{ vindex, column string }{{"hash", "id"}, {"xxhash", "word"}} {
		v, err := vindex.New(spec.vindex, "v", nil, vindex.Options{})
		if err != nil {
			t.Fatal(err)
		}
		p, err := tables[i].Placement(v, []string{spec.column})
		if err != nil {
			t.Fatal(err)
		}
		b.tables = append(b.tables, copier.Table{Table: tables[i], Placement: p})
	}
	start := b.position().String()
	for i := range b.targets {
		b.targets[i] = servers.StartWith(t, flavorKind, servers.Options{ServerID: uint32(i + 2), Durable: true})
		c := b.dial(b.targets[i])
		b.run(c, definitions...)
		b.run(c, "CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
			"CREATE TABLE "+move.ConflictTable+" ("+move.ConflictTableDefinition+")",
			move.CreateStreamSQL("s", 0, start, ""))
	}
	return b
}

// numbers returns a query for the integers below n.
func numbers(n int) string {
	out := make([]string, n)
	for i := range out {
		out[i] = "SELECT " + strconv.Itoa(i) + " AS n"
	}
	return strings.Join(out, " UNION ALL ")
}

func (b *fixture) position() gtid.Position {
	b.t.Helper()
	p, err := tailer.Position(b.t.Context(), b.from)
	if err != nil {
		b.t.Fatal(err)
	}
	return p
}

// write changes both tables until ctx ends.
func (b *fixture) write(ctx context.Context, wg *sync.WaitGroup) {
	for writer := range 3 {
		c, rnd := b.dial(b.source), testenv.Rand(b.t, "writer", writer)
		b.run(c, "USE shop")
		wg.Go(func() {
			for ctx.Err() == nil {
				id, u := 1+rnd.IntN(initialRows+100), 1+rnd.IntN(initialRows+100)
				for _, q := range []string{
					fmt.Sprintf("REPLACE INTO item (id, u, name) VALUES (%d, %d, 'new')", id, u),
					fmt.Sprintf("UPDATE IGNORE item SET u = %d, price = 0.1 WHERE id = %d", u, id),
					fmt.Sprintf("DELETE FROM item WHERE id = %d", id),
					fmt.Sprintf("UPDATE IGNORE item SET id = %d WHERE id = %d", id, u),
					fmt.Sprintf("UPDATE IGNORE word SET word = 'WÖRD %d' WHERE word = 'wörd %d'", id, id),
					fmt.Sprintf("REPLACE INTO word VALUES ('wörd %d', 42, NULL)", id),
				}[rnd.IntN(6):][:1] {
					if _, err := c.Exec(b.t.Context(), q); err != nil && !strings.Contains(err.Error(), "1213") {
						b.t.Errorf("%s: %v", q, err)
						return
					}
				}
			}
		})
	}
}

// copy runs the copier until an error occurs or until returns true.
func (b *fixture) copy(epoch uint64, until func(copier.Progress) bool) (last copier.Progress, err error) {
	b.t.Helper()
	cfg := copier.Config{
		Dial:    func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.SessionSQL()) },
		Readers: 3, ServerID: 99, Tables: b.tables, Epoch: epoch, Cascades: b.cascades,
		OnProgress: func(p copier.Progress) error {
			last = p
			if until(p) {
				return errStop
			}
			return nil
		},
	}
	for i, s := range b.targets {
		cfg.Targets = append(cfg.Targets, copier.Target{
			Conn: b.dial(s), ExtraConns: []*client.Conn{b.dial(s)}, Stream: "s", Range: b.ranges[i],
		})
	}
	if b.configure != nil {
		b.configure(&cfg)
	}
	err = runOnce(b.t.Context(), cfg)
	return last, err
}

// runOnce runs the copier and closes its sessions, as the agent does. An interrupted run can leave
// a transaction open, which would block the next run.
func runOnce(ctx context.Context, cfg copier.Config) error {
	defer func() {
		for _, to := range cfg.Targets {
			for _, c := range append(to.ExtraConns, to.Conn) {
				c.Close()
			}
		}
	}()
	return copier.Run(ctx, cfg)
}

var errStop = errors.New("stopped by the test")

// TestSplit splits two tables across two servers under write load and kills the targets during the
// copy. Each row must end up only on its own target.
func TestSplit(t *testing.T) {
	for _, flavorKind := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavorKind, func(t *testing.T) {
			b := newFixture(t, flavorKind)
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			b.write(ctx, &wg)
			for epoch, batches := range []int{2, 5} {
				killed := false
				p, err := b.copy(uint64(epoch+1), func(p copier.Progress) bool {
					if p.Batches >= batches && !killed {
						killed = true
						if err := b.targets[epoch].Kill(); err != nil {
							t.Error(err)
						}
					}
					return false
				})
				if err == nil || errors.Is(err, applier.ErrSuperseded) {
					t.Fatalf("copier returned %v after a target was killed", err)
				}
				t.Logf("killed a target after %d chunk batches, %d rows: %v", p.Batches, p.Rows, err)
				if err := b.targets[epoch].Restart(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			start := time.Now()
			var end gtid.Position
			p, err := b.copy(3, func(p copier.Progress) bool {
				if !end.Known() && p.Done {
					t.Logf("copied after %v", time.Since(start))
					stop()
					wg.Wait()
					b.run(b.from, "REPLACE INTO item (id, u) VALUES (1, 1)") // trigger a progress report
					end = b.position()
				}
				return end.Known() && p.Position.Contains(end).IsTrue()
			})
			if !errors.Is(err, errStop) {
				t.Fatalf("after %+v: %v", p, err)
			}
			b.checkSplit()
		})
	}
}

// TestSplitWithoutGTIDs copies from a source that has only file positions, while it takes writes,
// starts new binlog files and crashes.
func TestSplitWithoutGTIDs(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixtureOn(t, servers.StartWith(t, servers.MySQL, servers.Options{
		Binary: servers.BinaryOf(t, "mysql-8.0"), Durable: true,
	}))
	b.run(b.from, "SET PERSIST gtid_mode = ON_PERMISSIVE", "SET PERSIST gtid_mode = OFF_PERMISSIVE",
		"SET PERSIST gtid_mode = OFF")
	// The streams were created at a GTID position, from which the source can no longer be read.
	if _, err := b.copy(1, reached(b.position())); !errors.Is(err, dump.ErrDiverged) {
		t.Fatalf("after GTIDs were turned off: %v", err)
	}
	for _, s := range b.targets {
		b.run(b.dial(s), "DELETE FROM "+move.StreamTable, move.CreateStreamSQL("s", 0, b.position().String(), ""))
	}
	underLoad := func(epoch uint64, until func(copier.Progress) bool) {
		t.Helper()
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		b.write(ctx, &wg)
		var rotating sync.Mutex
		p, err := b.copy(epoch, func(p copier.Progress) bool {
			rotating.Lock()
			defer rotating.Unlock()
			b.run(b.from, "FLUSH BINARY LOGS")
			return until(p)
		})
		if !errors.Is(err, errStop) {
			t.Fatalf("after %+v: %v", p, err)
		}
	}
	underLoad(2, func(p copier.Progress) bool { return p.Batches >= 3 })
	if err := errors.Join(b.source.Kill(), b.source.Restart(t.Context())); err != nil {
		t.Fatal(err)
	}
	b.from = b.dial(b.source)
	underLoad(3, func(p copier.Progress) bool { return p.Done })
	// No transaction leads to this position.
	b.run(b.from, "FLUSH BINARY LOGS")
	if _, err := b.copy(4, reached(b.position())); !errors.Is(err, errStop) {
		t.Fatal(err)
	}
	b.checkSplit()
}

// TestPreparedXAInOtherDatabase checks that the copier can resume between XA PREPARE and XA COMMIT
// of a transaction in another database. A prepared transaction on a copied table must stop it.
func TestPreparedXAInOtherDatabase(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavorKind := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavorKind, func(t *testing.T) {
			b := newFixture(t, flavorKind)
			other := b.dial(b.source)
			b.run(other, "CREATE DATABASE elsewhere", "CREATE TABLE elsewhere.t (id INT PRIMARY KEY)")
			for epoch, statements := range [][]string{
				{"XA START 'x'", "INSERT INTO elsewhere.t VALUES (1)", "XA END 'x'", "XA PREPARE 'x'"},
				{"XA COMMIT 'x'", "UPDATE shop.item SET name = 'behind' WHERE id < 9"},
			} {
				b.run(other, statements...)
				if _, err := b.copy(uint64(epoch+1), reached(b.position())); !errors.Is(err, errStop) {
					t.Fatalf("after %q: %v", statements, err)
				}
			}
			b.run(other, "XA START 'x'", "DELETE FROM shop.item WHERE id < 9", "XA END 'x'", "XA PREPARE 'x'",
				"XA ROLLBACK 'x'")
			if _, err := b.copy(3, reached(b.position())); !errors.Is(err, tailer.ErrPrepared) {
				t.Errorf("after XA PREPARE on a copied table: %v", err)
			}
			b.checkSplit()
		})
	}
}

// checkSplit checks that each source row is on the target that owns its keyspace ID, and that the
// targets have no other rows.
func (b *fixture) checkSplit() {
	b.t.Helper()
	for _, table := range b.tables {
		all := b.read(b.from, table)
		for i, s := range b.targets {
			onTarget := b.read(b.dial(s), table)
			for key, row := range onTarget {
				if all[key] != row {
					b.t.Fatalf("target %d has %s in %s, and the source %s", i, row, table, all[key])
				}
				delete(all, key)
			}
			if len(onTarget) < initialRows/20 { // the writers delete many
				b.t.Errorf("target %d has %d rows of %s", i, len(onTarget), table)
			}
			b.checkKeyRange(b.dial(s), table, b.ranges[i])
		}
		for key, row := range all {
			b.t.Fatalf("no target has row %s of %s: %s; %d rows are missing", key, table, row, len(all))
		}
	}
}

func (b *fixture) read(c *client.Conn, table copier.Table) map[string]string {
	b.t.Helper()
	_, rows, err := c.QueryAll(b.t.Context(), table.RowDigestsSQL(move.Range{}))
	if err != nil {
		b.t.Fatal(err)
	}
	out := make(map[string]string, len(rows))
	for _, r := range rows {
		out[r[0].String()] = r[1].String()
	}
	return out
}

func (b *fixture) checkKeyRange(c *client.Conn, table copier.Table, keyRange vindex.KeyRange) {
	b.t.Helper()
	rows, err := c.Query(b.t.Context(), table.Placement.ValuesSQL(move.Range{}))
	if err != nil {
		b.t.Fatal(err)
	}
	defer rows.Close()
	for rows.Next() {
		if id, ok, err := table.Placement.KeyspaceID(rows.Values(), make([]byte, 64)); err != nil || !ok ||
			!keyRange.Contains(id) {
			b.t.Fatalf("row %q of %s is outside key range %s (%v)", rows.Values(), table, keyRange.Name(), err)
		}
	}
}

// TestAlterStopsCopy checks that DDL on a copied table stops the copier and DDL on another table
// does not.
func TestAlterStopsCopy(t *testing.T) {
	b := newFixture(t, servers.MariaDB)
	altered := false
	_, err := b.copy(1, func(p copier.Progress) bool {
		if p.Done && !altered {
			altered = true
			b.run(b.from, "CREATE TABLE items (id INT)", "REPLACE INTO word VALUES ('x', 1, NULL)",
				"ALTER TABLE item ADD x INT")
		}
		return false
	})
	if !errors.Is(err, copier.ErrAltered) || !strings.Contains(err.Error(), "ADD x") {
		t.Errorf("a copied table was altered: %v", err)
	}
}

// TestManyTargetsShareBinlogReader checks that the source's binlog is read once regardless of the
// number of targets. Two servers host 64 key ranges.
func TestManyTargetsShareBinlogReader(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const targets = 64
	b := newFixture(t, servers.MariaDB)
	ranges, err := vindex.SplitEven(targets)
	if err != nil {
		t.Fatal(err)
	}
	start := b.position().String()
	cfg := copier.Config{
		Dial:     func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.SessionSQL()) },
		ServerID: 99, Tables: b.tables, Epoch: 1,
	}
	for i, r := range ranges {
		c, id := b.dial(b.targets[i%2]), fmt.Sprint("many ", i)
		b.run(c, move.CreateStreamSQL(id, 0, start, ""))
		cfg.Targets = append(cfg.Targets, copier.Target{Conn: c, Stream: id, Range: r})
	}
	readers := -1
	cfg.OnProgress = func(p copier.Progress) error {
		if !p.Done {
			return nil
		}
		_, rows, err := b.from.QueryAll(t.Context(),
			"SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'")
		if err == nil {
			readers, err = strconv.Atoi(rows[0][0].String())
		}
		return errors.Join(err, errStop)
	}
	if err := copier.Run(t.Context(), cfg); !errors.Is(err, errStop) || readers != 1 {
		t.Errorf("the source has %d binlog readers, want 1 (%v)", readers, err)
	}
	for _, table := range b.tables {
		all := b.read(b.from, table)
		for _, s := range b.targets {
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

// TestLargeTransactions checks that transactions too large for memory are applied atomically,
// during and after the copy phase.
func TestLargeTransactions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavorKind := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavorKind, func(t *testing.T) {
			b := newFixture(t, flavorKind)
			large := func(n, bytes int) {
				b.run(b.from, fmt.Sprintf("UPDATE word SET n = %d, doc = JSON_OBJECT('x', REPEAT('y', %d))", n, bytes))
			}
			reader, changed := b.dial(b.targets[0]), false
			var end gtid.Position
			var wg sync.WaitGroup
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			p, err := b.copy(1, func(p copier.Progress) bool {
				switch {
				case !changed:
					changed = true
					large(1, 2000)
				case p.Done && !end.Known():
					wg.Go(func() {
						for ctx.Err() == nil {
							_, rows, err := reader.QueryAll(t.Context(), "SELECT COUNT(DISTINCT n) FROM shop.word")
							if err != nil || rows[0][0].String() != "1" {
								t.Errorf("the target has %v distinct values, want 1 (%v)", rows, err)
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
			wg.Wait()
			if !errors.Is(err, errStop) {
				t.Fatalf("after %+v: %v", p, err)
			}
			b.checkSplit()
		})
	}
}
