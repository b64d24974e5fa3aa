package diff_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// countingSession counts chunk boundary queries and scans for misplaced rows.
type countingSession struct {
	*client.Conn
	ends, scans *atomic.Int64
}

func (c countingSession) QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error) {
	if strings.Contains(sql, " OFFSET ") {
		c.ends.Add(1)
	}
	return c.Conn.QueryAll(ctx, sql)
}

func (c countingSession) Query(ctx context.Context, sql string) (*client.Rows, error) {
	c.scans.Add(1)
	return c.Conn.Query(ctx, sql)
}

func (w *fixture) dial() countingSession {
	w.t.Helper()
	conn, err := client.Dial(w.t.Context(), client.Config{
		Network: "unix", Addr: w.socket, User: "root", InitSQL: move.SessionSQL(),
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { conn.Close() })
	return countingSession{conn, new(atomic.Int64), new(atomic.Int64)}
}

func alreadyCaughtUp(context.Context) error { return nil }

const thousand = "WITH RECURSIVE s AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM s WHERE n < 1000) "

// TestParallelChunks compares dense, sparse and extreme integer keys with several pairs. Each row
// must count once, chunks must be reported in order, and extra target rows must be found.
func TestParallelChunks(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			w := newFixture(t, flavor)
			w.run(w.source, "CREATE TABLE a (id BIGINT PRIMARY KEY, v INT)", "CREATE TABLE b LIKE a",
				"INSERT INTO a "+thousand+
					"SELECT id, 0 FROM (SELECT n - 500 AS id FROM s UNION SELECT 5000 + 3 * n FROM s UNION SELECT "+
					"1000000 * n FROM s WHERE n < 100 "+
					"UNION SELECT -9223372036854775808 + n FROM s UNION SELECT 9223372036854775807 - n FROM s) x",
				"INSERT INTO b SELECT * FROM a", "INSERT INTO b VALUES (510, 0), (9223372036854775807, 0)",
				"UPDATE b SET v = 1 WHERE id = -1", "DELETE FROM b WHERE id = 5300")
			var pairs []*diff.Pair
			ends := new(atomic.Int64)
			for range 3 {
				source := countingSession{Conn: w.dial().Conn, ends: ends}
				pairs = append(pairs, &diff.Pair{
					Source: []diff.Session{source}, Target: []diff.Session{w.dial()}, WaitCaughtUp: alreadyCaughtUp,
					TargetTable: func(t *move.Table) *move.Table { return t.WithName("", "b") },
				})
			}
			var at []int64
			var found []string
			rows, finished := uint64(0), false
			pairs[0].SetChunkRows(10)
			err := pairs[0].Compare(t.Context(), w.table("a"), nil, func(p diff.Progress) (err error) {
				if finished {
					return errors.New("chunk reported after the last one")
				}
				pairs[0].SetChunkRows(10)
				if rows, finished = rows+p.Rows, p.LastKey == nil; !finished {
					at = append(at, 0)
					at[len(at)-1], err = strconv.ParseInt(p.LastKey[0], 10, 64)
				}
				for _, d := range p.Differences {
					found = append(found, fmt.Sprint(d.Row, " ", d.Kind))
				}
				return err
			}, pairs[1:]...)
			const want = "[-1 different 510 extra 5300 missing 9223372036854775807 extra]"
			if err != nil || rows != 4099 || !finished || !slices.IsSorted(at) || len(found) != 4 ||
				!containsAll(want, found) {
				t.Errorf("%d rows, found %v, want %s: %v; chunks ended at %v", rows, found, want, err, at)
			}
			if int(ends.Load()) > len(at)/2 {
				t.Errorf("%d chunks needed %d boundary queries", len(at), ends.Load())
			}
			errStop, reports := errors.New("no more"), 0
			pairs[0].SetChunkRows(10)
			if err := pairs[0].Compare(t.Context(), w.table("a"), nil, func(diff.Progress) error {
				reports++
				return errStop
			}, pairs[1:]...); !errors.Is(err, errStop) || reports != 1 {
				t.Errorf("reported %d times: %v", reports, err)
			}
		})
	}
}

// TestSkew checks that chunks stay small if one source server has many rows between two rows of
// another.
func TestSkew(t *testing.T) {
	testenv.Require(t, testenv.Full)
	w := newFixture(t, servers.MariaDB)
	w.runOnBoth("CREATE TABLE a (tenant INT, id INT, PRIMARY KEY (tenant, id))")
	w.run(w.source, "INSERT INTO a SELECT 2, seq FROM seq_1_to_300")
	w.run(w.target, "INSERT INTO a SELECT 1, seq FROM seq_1_to_2000")
	w.run(w.source, "CREATE TABLE b LIKE a", "INSERT INTO b SELECT * FROM a UNION SELECT 1, seq FROM seq_1_to_2000")
	pair := diff.Pair{
		Source: []diff.Session{w.source, w.target}, Target: []diff.Session{w.dial()}, WaitCaughtUp: alreadyCaughtUp,
		TargetTable: func(t *move.Table) *move.Table { return t.WithName("", "b") },
	}
	const chunkRows = 100
	var rows uint64
	pair.SetChunkRows(chunkRows)
	err := pair.Compare(t.Context(), w.table("a"), nil, func(p diff.Progress) error {
		pair.SetChunkRows(chunkRows)
		rows += p.Rows
		if p.Rows > 2*chunkRows || p.Differences != nil {
			t.Errorf("chunk of %d rows up to (%s), with %v", p.Rows, p.LastKey, p.Differences)
		}
		return nil
	})
	if err != nil || rows != 2300 {
		t.Errorf("%d rows were compared: %v", rows, err)
	}
}

func containsAll(text string, parts []string) bool {
	return !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(text, p) })
}

// TestMisplacedRows checks that a misplaced row is detected by the value list in the checksum
// query, or by a scan if that list is truncated or unavailable.
func TestMisplacedRows(t *testing.T) {
	halves, err := vindex.SplitEven(2)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := vindex.New("xxhash", "v", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			w := newFixture(t, flavor)
			for _, c := range []struct {
				column, value, session string
				listed                 bool
			}{
				{"BIGINT", "n * 7919 - 500", "DO 0", true}, {"INT(9) ZEROFILL", "n", "DO 0", true},
				{"VARCHAR(20) CHARACTER SET utf8mb4", "IF(n = 2, '', CONCAT('é,', n))", "DO 0", true},
				{"VARCHAR(20) CHARACTER SET latin1", "CONCAT('é,', n)", "DO 0", true},
				{"BINARY(4)", "UNHEX(HEX(n))", "DO 0", true},
				{"BIGINT", "n * 7919", "SET group_concat_max_len = 100", false}, {"DECIMAL(9,0)", "n", "DO 0", false},
			} {
				w.run(w.source, "DROP TABLE IF EXISTS whole", "CREATE TABLE whole (id INT PRIMARY KEY, home "+c.column+
					")", "INSERT INTO whole "+thousand+"SELECT n, "+c.value+" FROM s")
				table, target := w.table("whole"), w.dial()
				w.run(target.Conn, c.session)
				placement, err := table.Placement(hash, []string{"home"})
				if err != nil {
					t.Fatal(err)
				}
				_, others, err := diff.FindMisplaced(t.Context(), w.source, table, placement, halves[0], move.Range{})
				if err != nil || len(others) < 100 {
					t.Fatalf("%s: %d rows belong to the other half: %v", c.column, len(others), err)
				}
				last := others[len(others)-1].String()
				for _, at := range others[:len(others)-1] {
					w.run(w.source, "DELETE FROM whole WHERE id = "+at.String())
				}
				for _, step := range []struct{ do, want string }{
					{"DO 0", "[" + last + " misplaced]"}, {"DELETE FROM whole WHERE id = " + last, "[]"},
				} {
					w.run(w.source, step.do)
					target.scans.Store(0)
					found := []string{}
					pair := diff.Pair{
						Source: []diff.Session{w.source}, Target: []diff.Session{target}, WaitCaughtUp: alreadyCaughtUp,
						Placement: placement, Ranges: halves,
					}
					err := pair.Compare(t.Context(), table, nil, func(p diff.Progress) error {
						for _, d := range p.Differences {
							found = append(found, fmt.Sprint(d.Row, " ", d.Kind))
						}
						return nil
					})
					if scanned := target.scans.Load() > 0; err != nil || fmt.Sprint(found) != step.want ||
						scanned != (!c.listed || len(found) > 0) {
						t.Errorf("%s, %s: found %v, want %s; second scan: %t; %v",
							c.column, c.session, found, step.want, scanned, err)
					}
				}
			}
		})
	}
}
