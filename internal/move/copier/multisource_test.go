package copier_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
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

	"golang.org/x/sync/errgroup"
)

// TestLargeTransactionsDoNotDeadlockAcrossTargets updates all rows on two sources at once. Neither
// stream may hold locks on one target while it waits for the other stream on the second target. No
// server could detect that deadlock, and one stream would fail after innodb_lock_wait_timeout.
func TestLargeTransactionsDoNotDeadlockAcrossTargets(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixture(t, servers.MariaDB)
	const each, definition = 60_000, "item (id BIGINT PRIMARY KEY, owner INT, u INT UNIQUE, n INT)"
	for i, s := range b.targets {
		b.run(b.dial(s), "CREATE DATABASE joint", "CREATE TABLE joint."+definition)
		b.run(b.from, fmt.Sprintf("CREATE DATABASE half%d", i), fmt.Sprintf("CREATE TABLE half%d.%s", i, definition),
			fmt.Sprintf("INSERT INTO half%d.item SELECT 2 * seq + %d, %d, 2 * seq + %d, 0 FROM seq_1_to_%d",
				i, i, i, i, each))
	}
	v, err := vindex.New("hash", "v", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	start := b.position().String()
	var mu sync.Mutex
	var end gtid.Position
	copied := map[int]bool{}
	work, ctx := errgroup.WithContext(t.Context())
	for source := range b.targets {
		tables, err := tabledef.Load(t.Context(), b.from, fmt.Sprint("half", source), nil)
		if err != nil {
			t.Fatal(err)
		}
		placement, err := tables[0].Placement(v, []string{"id"})
		if err != nil {
			t.Fatal(err)
		}
		cfg := copier.Config{
			Dial:     func(ctx context.Context) (*client.Conn, error) { return dial(ctx, b.source, move.SessionSQL()) },
			ServerID: uint32(90 + source), Tables: []copier.Table{
				{Table: tables[0].MultiSource([]string{"owner"}), Placement: placement},
			}, Epoch: 1, TargetDatabase: "joint",
			OnProgress: func(p copier.Progress) error {
				mu.Lock()
				defer mu.Unlock()
				if p.Done && !copied[source] {
					copied[source] = true
					if len(copied) == len(b.targets) {
						b.run(b.from, "UPDATE half0.item SET n = 1", "UPDATE half1.item SET n = 1")
						end = b.position()
					}
				}
				if end.Known() && p.Position.Contains(end).IsTrue() {
					return errStop
				}
				return nil
			},
		}
		id := fmt.Sprint("shop.joint#1/", source)
		for i, s := range b.targets {
			b.run(b.dial(s), move.CreateStreamSQL(id, 0, start, ""))
			cfg.Targets = append(cfg.Targets, copier.Target{Conn: b.dial(s), Stream: id, Range: b.ranges[i]})
		}
		work.Go(func() error {
			if err := copier.Run(ctx, cfg); !errors.Is(err, errStop) {
				return fmt.Errorf("source %d: %w", source, err)
			}
			return nil
		})
	}
	if err := work.Wait(); err != nil {
		t.Fatal(err)
	}
	changed := 0
	for _, s := range b.targets {
		ok, err := b.dial(s).Exec(t.Context(), "DELETE FROM joint.item WHERE n = 1")
		if err != nil {
			t.Fatal(err)
		}
		changed += int(ok.Affected)
	}
	if changed != 2*each {
		t.Errorf("%d rows have changed on the targets, want %d", changed, 2*each)
	}
}

// TestMergeKeepsPagesFull checks that rows interleaved with those of another source leave InnoDB
// pages more than half full, with both LOAD DATA and statements.
func TestMergeKeepsPagesFull(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		b := &fixture{t: t, source: s}
		b.from = b.dial(s)
		b.run(b.from, "SET GLOBAL local_infile = ON", "CREATE DATABASE _pelorus",
			"CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")", "CREATE DATABASE shop", "USE shop",
			"CREATE TABLE whole (id INT PRIMARY KEY, pad VARCHAR(50)) STATS_AUTO_RECALC = 0",
			"CREATE TABLE low LIKE whole", "CREATE TABLE high LIKE whole",
			fmt.Sprintf(
				"INSERT INTO whole SELECT a.n + 100 * b.n AS id, REPEAT('x', 50) FROM (%s) a, (%s) b ORDER BY id",
				numbers(100), numbers(200)),
			"INSERT INTO low SELECT * FROM whole WHERE SHA2(id, 256) < '8'",
			"INSERT INTO high SELECT * FROM whole WHERE SHA2(id, 256) >= '8'")
		size := func(table string) (rows string, pages int) {
			_, _, err := b.from.QueryAll(t.Context(), "ANALYZE LOCAL TABLE "+table)
			_, got, queryErr := b.from.QueryAll(t.Context(),
				"SELECT (SELECT COUNT(*) FROM "+table+
					"), stat_value FROM mysql.innodb_index_stats WHERE stat_name = 'n_leaf_pages' AND table_name = '"+
					table+"'")
			if err = errors.Join(err, queryErr); err == nil {
				pages, err = strconv.Atoi(got[0][1].String())
			}
			if err != nil {
				t.Fatal(err)
			}
			return got[0][0].String(), pages
		}
		all, minPages := size("whole")
		tables, err := tabledef.Load(t.Context(), b.from, "shop", []string{"low", "high"})
		if err != nil {
			t.Fatal(err)
		}
		for into, halves := range map[string][]*move.Table{
			"by_statements": tables, "by_files": {tables[0].WithLoadData(), tables[1].WithLoadData()},
		} {
			b.run(b.from, "CREATE TABLE "+into+" LIKE whole")
			for _, half := range halves {
				b.run(b.from, move.CreateStreamSQL(into+half.Name, 0, b.position().String(), ""))
				var conns [2]*client.Conn
				for i := range conns {
					if conns[i], err = client.Dial(t.Context(), client.Config{
						Addr: s.Addr, User: "root", FoundRows: true, LocalFiles: true, InitSQL: applier.SessionSQL(),
					}); err != nil {
						t.Fatal(err)
					}
				}
				err := runOnce(t.Context(), copier.Config{
					Dial: func(ctx context.Context) (*client.Conn, error) {
						return dial(ctx, s, move.SessionSQL())
					},
					ServerID: 99, Epoch: 1,
					Tables: []copier.Table{{Table: half, TargetName: into}}, Targets: []copier.Target{
						{
							Conn: conns[0], ExtraConns: conns[1:], Stream: into + half.Name,
							OtherStreams: []string{"other"},
						},
					},
					OnProgress: func(p copier.Progress) error {
						if p.Done {
							return errStop
						}
						return nil
					},
				})
				if !errors.Is(err, errStop) {
					t.Fatal(err)
				}
			}
			rows, pages := size(into)
			t.Logf("%s: %d pages, %d at best", into, pages, minPages)
			if rows != all || pages > 2*minPages {
				t.Errorf("%s: %s of %s rows are on %d pages", into, rows, all, pages)
			}
		}
	})
}
