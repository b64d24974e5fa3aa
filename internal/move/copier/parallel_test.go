package copier_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// copyWide copies database wide to the first target, with four sessions on each side. It stops when
// until returns true.
func (b *fixture) copyWide(
	epoch uint64, until func(copier.Progress) bool,
) (last copier.Progress, tables []*move.Table) {
	b.t.Helper()
	tables, err := tabledef.Load(b.t.Context(), b.from, "wide", nil)
	if err != nil {
		b.t.Fatal(err)
	}
	to := copier.Target{
		Conn: b.dial(b.targets[0]), Stream: "s", ExtraConns: []*client.Conn{
			b.dial(b.targets[0]), b.dial(b.targets[0]), b.dial(b.targets[0]),
		},
	}
	cfg := copier.Config{
		Dial: b.dialObserved, Readers: 4, ServerID: 99, Epoch: epoch, Targets: []copier.Target{to},
		OnProgress: func(p copier.Progress) error {
			last = p
			if until(p) {
				return errStop
			}
			return nil
		},
	}
	for _, t := range tables {
		cfg.Tables = append(cfg.Tables, copier.Table{Table: t})
	}
	if err := runOnce(b.t.Context(), cfg); !errors.Is(err, errStop) {
		b.t.Fatalf("after %+v: %v", last, err)
	}
	return last, tables
}

// dialObserved opens a source session that passes each command to b.onQuery before sending it.
func (b *fixture) dialObserved(ctx context.Context) (*client.Conn, error) {
	if b.onQuery == nil {
		return dial(ctx, b.source, move.SessionSQL())
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close()
	go func() {
		in, err := l.Accept()
		if err != nil {
			return
		}
		defer in.Close()
		out, err := net.Dial("unix", b.source.Socket)
		if err != nil {
			return
		}
		defer out.Close()
		go func() { _, _ = io.Copy(in, out) }() // both ends report their own errors
		_, _ = io.Copy(out, io.TeeReader(in, observer(b.onQuery)))
	}()
	return client.Dial(ctx, client.Config{Addr: l.Addr().String(), User: "root", InitSQL: move.SessionSQL()})
}

type observer func(string)

func (e observer) Write(p []byte) (int, error) {
	e(string(p))
	return len(p), nil
}

// runOnBoth runs statements on the source and the first target, and recreates the stream at the
// position after them.
func (b *fixture) runOnBoth(statements ...string) {
	b.t.Helper()
	to := b.dial(b.targets[0])
	b.run(b.from, statements...)
	b.run(to, append(statements, move.DropStreamSQL("s"), move.CreateStreamSQL("s", 0, b.position().String(), ""))...)
}

func (b *fixture) checkEqual(tables []*move.Table) {
	b.t.Helper()
	to := b.dial(b.targets[0])
	for _, t := range tables {
		sum := t.ChecksumSQL(move.Range{}, move.FoldNumber, move.KeyRangeCheck{})
		if onSource, onTarget := b.queryString(b.from, sum), b.queryString(to, sum); onSource != onTarget {
			b.t.Errorf("%s has checksum %s on the source and %s on the target", t, onSource, onTarget)
		}
	}
}

func (b *fixture) queryString(c *client.Conn, query string) string {
	_, rows, err := c.QueryAll(b.t.Context(), query)
	if err != nil {
		b.t.Error(err)
	}
	return fmt.Sprint(rows)
}

// TestManyTables checks that tables of all sizes are copied several at a time and each row once,
// even if a chunk is truncated because its rows are large.
func TestManyTables(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixture(t, servers.MariaDB)
	sizes, all := []int{0, 1, 255, 256, 257, 512, 9000, 0, 3}, 0
	for len(sizes) < 60 {
		sizes = append(sizes, len(sizes))
	}
	b.run(b.from, "DROP DATABASE shop")
	b.runOnBoth("CREATE DATABASE wide", "CREATE TABLE wide.t03b (id INT PRIMARY KEY, doc LONGBLOB)",
		"CREATE TABLE wide.t20b (id INT PRIMARY KEY, doc VARBINARY(60000))")
	for i := range sizes {
		b.runOnBoth(fmt.Sprintf("CREATE TABLE wide.t%02d (id INT PRIMARY KEY)", i))
	}
	for i, n := range sizes {
		b.run(b.from, fmt.Sprintf("INSERT INTO wide.t%02d SELECT seq FROM wide.seq_0_to_%d WHERE seq > 0", i, n))
		all += n
	}
	b.run(b.from, "INSERT INTO wide.t03b SELECT seq, REPEAT('x', IF(seq > 10, 3000000, 1)) FROM wide.seq_1_to_20",
		"INSERT INTO wide.t20b SELECT seq, REPEAT('x', IF(seq > 300, 60000, 1)) FROM wide.seq_1_to_900")
	b.runOnBoth() // start the stream after the inserts
	b.copyWide(1, func(p copier.Progress) bool { return p.Batches >= 3 })
	seenTables := map[string]bool{}
	p, tables := b.copyWide(2, func(p copier.Progress) bool { seenTables[p.Table] = true; return p.Done })
	b.checkEqual(tables)
	if p.Rows != uint64(all+920) || p.Bytes < 66e6 || len(seenTables) > len(tables)/2 {
		t.Errorf("copied %d rows and %d bytes, with chunk batches ending in %d of %d tables; want %d rows",
			p.Rows, p.Bytes, len(seenTables), len(tables), all+920)
	}
}

// TestBacklog applies a backlog of transfers in parallel. The total balance on the target must be
// correct at all times, including after interruptions.
func TestBacklog(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const accounts, transfers = 5000, 4000
			b, rnd := newFixture(t, flavor), testenv.Rand(t)
			b.runOnBoth("CREATE DATABASE wide", "CREATE TABLE wide.account (id INT PRIMARY KEY, money INT)",
				"CREATE TABLE wide.seat (id INT PRIMARY KEY, u INT UNIQUE)")
			b.run(b.from, fmt.Sprintf("INSERT INTO wide.account SELECT id, 0 FROM shop.item WHERE id <= %d", accounts))
			b.copyWide(1, func(p copier.Progress) bool { return p.Done })

			reader := b.dial(b.targets[0])
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			wg.Go(func() {
				for ctx.Err() == nil && !t.Failed() {
					if sum := b.queryString(reader,
						"SELECT SUM(money), COUNT(*) FROM wide.account"); sum != fmt.Sprintf("[[0 %d]]", accounts) {
						t.Errorf("the target has %s", sum)
					}
				}
			})
			for epoch := uint64(2); epoch < 5; epoch++ {
				for range transfers / 3 {
					from, to := 1+rnd.IntN(accounts/2), accounts-rnd.IntN(20)
					b.run(b.from, "BEGIN",
						fmt.Sprintf(
							"UPDATE wide.account SET money = money + IF(id = %d, 9, -1) WHERE id = %[1]d OR id "+
								"BETWEEN %d AND %d", to, from, from+8),
						fmt.Sprintf("REPLACE INTO wide.seat VALUES (%d, %d)", rnd.IntN(300), rnd.IntN(300)), "COMMIT")
				}
				b.copyWide(epoch, func(p copier.Progress) bool { return p.Changes > transfers })
			}
			b.run(b.from, "DELETE FROM wide.seat LIMIT 1")
			end := b.position()
			_, tables := b.copyWide(5, func(p copier.Progress) bool { return p.Position.Contains(end).IsTrue() })
			b.checkEqual(tables)
		})
	}
}

// TestChunkBoundaries checks that chunks are contiguous for every key type, even if a chunk
// receives more rows than planned.
func TestChunkBoundaries(t *testing.T) {
	testenv.Require(t, testenv.Full)
	keys := [][2]string{
		{"k VARCHAR(30) CHARACTER SET utf8mb4 PRIMARY KEY", "CONCAT(ELT(1 + id % 4, 'ß', 'A', 'ä', '😀'), id)"},
		{"k VARCHAR(30) CHARACTER SET latin1 PRIMARY KEY", "CONCAT(ELT(1 + id % 3, 'ÿ', 'B', 'é'), id)"},
		{"k VARBINARY(16) PRIMARY KEY", "CONCAT(x'00', CHAR(id % 256), x'ff', id)"},
		{"k BIT(64) PRIMARY KEY", "18446744073709551615 - id * 1000"}, {"k INT(7) ZEROFILL PRIMARY KEY", "id"},
		{"k DECIMAL(30, 10) PRIMARY KEY", "(id - 500) / 7"},
		{"k TIMESTAMP(3) NOT NULL, n INT, PRIMARY KEY (k, n)", "FROM_UNIXTIME(1e9 + id % 7 + 0.5), id"},
		{"k ENUM('z', 'y', 'x'), n INT, PRIMARY KEY (k, n)", "1 + id % 3, id"},
		{"n INT, k SET('z', 'y', 'x'), PRIMARY KEY (n, k)", "id DIV 8, id % 8"},
		{"k INT, n INT, PRIMARY KEY (k, n DESC)", "id % 5, id"}, {"k INT, PRIMARY KEY (k DESC)", "id"},
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const each = 2000
			b := newFixture(t, flavor)
			b.runOnBoth("CREATE DATABASE wide", "CREATE TABLE wide.a (id INT PRIMARY KEY)")
			for i, k := range keys {
				b.runOnBoth(fmt.Sprintf("CREATE TABLE wide.t%02d (%s)", i, k[0]))
				b.run(b.from,
					fmt.Sprintf("INSERT INTO wide.t%02d SELECT %s FROM (SELECT CAST(id AS SIGNED) AS id FROM "+
						"shop.item WHERE id <= %d) s", i, k[1], each))
			}
			b.run(b.from, "INSERT INTO wide.a SELECT id * 100000 FROM shop.item")
			b.runOnBoth()
			// These rows are not in the binlog, so only the chunk read can copy them. They are
			// inserted between the boundary query and the read.
			unlogged := b.dial(b.source)
			b.run(unlogged, "SET sql_log_bin = 0")
			var burst sync.Once
			b.onQuery = func(query string) {
				var after int
				if _, err := fmt.Sscanf(query[max(0, strings.Index(query, "(`id` > ")):], "(`id` > %d) AND",
					&after); err == nil {
					burst.Do(func() {
						b.queryString(unlogged, fmt.Sprintf("INSERT INTO wide.a SELECT %d + id FROM shop.item", after))
					})
				}
			}
			p, tables := b.copyWide(1, func(p copier.Progress) bool { return p.Done })
			b.checkEqual(tables)
			if p.Rows != uint64(2*initialRows+each*len(keys)) {
				t.Errorf("%d rows were copied, want %d", p.Rows, 2*initialRows+each*len(keys))
			}
		})
	}
}

// TestResumeAfterScanOrderChange checks that no row is missed if the key order changes during a
// copy.
func TestResumeAfterScanOrderChange(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixture(t, servers.MariaDB)
	b.runOnBoth("CREATE DATABASE wide", "CREATE TABLE wide.a (k INT, n INT, PRIMARY KEY (k, n))")
	b.run(b.from, "INSERT INTO wide.a SELECT 1, id FROM shop.item")
	b.runOnBoth()
	b.copyWide(1, func(p copier.Progress) bool { return p.LastKey != nil })
	b.run(b.dial(b.source), "SET sql_log_bin = 0",
		"ALTER TABLE wide.a DROP PRIMARY KEY, ADD PRIMARY KEY (k, n DESC), ALGORITHM = COPY")
	p, tables := b.copyWide(2, func(p copier.Progress) bool { return p.Done })
	b.checkEqual(tables)
	if p.Rows != initialRows || tables[0].Descending() == 0 {
		t.Errorf("%d rows were copied, in the order %b", p.Rows, tables[0].Descending())
	}
}

// TestDiverged checks that a source is rejected if it lacks transactions that the target received
// from a previous primary. It also covers a GTID set of 100 KB.
func TestDiverged(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixture(t, servers.MySQL)
	var old []string
	for i := range 2500 {
		old = append(old, fmt.Sprintf("00000000-0000-0000-0000-%012d:1-9", i+1))
	}
	b.run(b.from, "SET GLOBAL gtid_purged = '+"+strings.Join(old, ",")+"'")
	b.runOnBoth("CREATE DATABASE wide", "CREATE TABLE wide.a (id INT PRIMARY KEY)")
	b.run(b.from, "INSERT INTO wide.a SELECT id FROM shop.item")
	p, tables := b.copyWide(1, func(p copier.Progress) bool { return p.Done })
	b.checkEqual(tables)
	if len(p.Position.String()) < 100_000 {
		t.Errorf("the position has %d bytes", len(p.Position.String()))
	}
	for _, s := range b.targets {
		b.run(b.dial(s), move.DropStreamSQL("s"),
			move.CreateStreamSQL("s", 0, p.Position.String()+",00000000-0000-0000-0001-000000000000:1", ""))
	}
	if _, err := b.copy(2, func(copier.Progress) bool { return true }); !errors.Is(err, dump.ErrDiverged) {
		t.Errorf("a source that lacks a transaction was accepted: %v", err)
	}
}
