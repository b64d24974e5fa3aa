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

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/servers"
)

// counted is a session that counts the statements which look for the end of a part, and those that go through its rows for their places.
type counted struct {
	*client.Conn
	ends, scans *atomic.Int64
}

func (c counted) QueryAll(ctx context.Context, sql string) ([]wire.Column, [][]client.Value, error) {
	if strings.Contains(sql, " OFFSET ") {
		c.ends.Add(1)
	}
	return c.Conn.QueryAll(ctx, sql)
}

func (c counted) Query(ctx context.Context, sql string) (*client.Rows, error) {
	c.scans.Add(1)
	return c.Conn.Query(ctx, sql)
}

func (w *twins) dial() counted {
	w.t.Helper()
	conn, err := client.Dial(w.t.Context(), client.Config{Network: "unix", Addr: w.socket, User: "root", InitSQL: move.Session()})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { conn.Close() })
	return counted{conn, new(atomic.Int64), new(atomic.Int64)}
}

func settled(context.Context) error { return nil }

const thousand = "WITH RECURSIVE s AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM s WHERE n < 1000) "

// TestParts: several pairs go through numbers that lie close together, far apart, and at the ends of what there is. Each row counts once, parts are told of in their order, and rows of the
// copy are found where the source has none.
func TestParts(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			w := newTwins(t, family)
			w.run(w.here, "CREATE TABLE a (id BIGINT PRIMARY KEY, v INT)", "CREATE TABLE b LIKE a",
				"INSERT INTO a "+thousand+"SELECT id, 0 FROM (SELECT n - 500 AS id FROM s UNION SELECT 5000 + 3 * n FROM s UNION SELECT 1000000 * n FROM s WHERE n < 100 "+
					"UNION SELECT -9223372036854775808 + n FROM s UNION SELECT 9223372036854775807 - n FROM s) x",
				"INSERT INTO b SELECT * FROM a", "INSERT INTO b VALUES (510, 0), (9223372036854775807, 0)", "UPDATE b SET v = 1 WHERE id = -1", "DELETE FROM b WHERE id = 5300")
			var pairs []*diff.Pair
			ends := new(atomic.Int64)
			for range 3 {
				source := counted{Conn: w.dial().Conn, ends: ends}
				pairs = append(pairs, &diff.Pair{Source: []diff.Session{source}, Copy: []diff.Session{w.dial()}, Settle: settled, There: func(t *move.Table) *move.Table { return t.As("", "b") }})
			}
			var at []int64
			var found []string
			rows, over := uint64(0), false
			pairs[0].SetPart(10)
			err := pairs[0].Compare(t.Context(), w.table("a"), nil, func(p diff.Progress) (err error) {
				if over {
					return errors.New("a part behind the last one")
				}
				pairs[0].SetPart(10)
				if rows, over = rows+p.Rows, p.At == nil; !over {
					at = append(at, 0)
					at[len(at)-1], err = strconv.ParseInt(p.At[0], 10, 64)
				}
				for _, d := range p.Differences {
					found = append(found, fmt.Sprint(d.Row, " ", d.What))
				}
				return err
			}, pairs[1:]...)
			const want = "[-1 different 510 extra 5300 missing 9223372036854775807 extra]"
			if err != nil || rows != 4099 || !over || !slices.IsSorted(at) || len(found) != 4 || !containsAll(want, found) {
				t.Errorf("%d rows, found %v, want %s: %v; parts ended at %v", rows, found, want, err, at)
			}
			if int(ends.Load()) > len(at)/2 {
				t.Errorf("the ends of %d parts were looked for %d times", len(at), ends.Load())
			}
			refused, told := errors.New("no more"), 0
			pairs[0].SetPart(10)
			if err := pairs[0].Compare(t.Context(), w.table("a"), nil, func(diff.Progress) error { told++; return refused }, pairs[1:]...); !errors.Is(err, refused) || told != 1 {
				t.Errorf("told %d times: %v", told, err)
			}
		})
	}
}

// TestSkew: where one server of the source has many rows between two of another one, a part does not have them all.
func TestSkew(t *testing.T) {
	w := newTwins(t, servers.MariaDB)
	w.both("CREATE TABLE a (tenant INT, id INT, PRIMARY KEY (tenant, id))")
	w.run(w.here, "INSERT INTO a SELECT 2, seq FROM seq_1_to_300")
	w.run(w.there, "INSERT INTO a SELECT 1, seq FROM seq_1_to_2000")
	w.run(w.here, "CREATE TABLE b LIKE a", "INSERT INTO b SELECT * FROM a UNION SELECT 1, seq FROM seq_1_to_2000")
	pair := diff.Pair{Source: []diff.Session{w.here, w.there}, Copy: []diff.Session{w.dial()}, Settle: settled, There: func(t *move.Table) *move.Table { return t.As("", "b") }}
	const part = 100
	var rows uint64
	pair.SetPart(part)
	err := pair.Compare(t.Context(), w.table("a"), nil, func(p diff.Progress) error {
		pair.SetPart(part)
		if rows += p.Rows; p.Rows > 2*part || p.Differences != nil {
			t.Errorf("a part of %d rows up to (%s), with %v", p.Rows, p.At, p.Differences)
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

// TestStrays: a row on the wrong server is found by the sum's own list where there is one, and without that where it is cut short.
func TestStrays(t *testing.T) {
	halves, err := vindex.SplitEven(2)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := vindex.New("xxhash", "v", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			w := newTwins(t, family)
			for _, c := range []struct {
				column, value, session string
				listed                 bool
			}{
				{"BIGINT", "n * 7919 - 500", "DO 0", true}, {"INT(9) ZEROFILL", "n", "DO 0", true}, {"VARCHAR(20) CHARACTER SET utf8mb4", "IF(n = 2, '', CONCAT('é,', n))", "DO 0", true},
				{"VARCHAR(20) CHARACTER SET latin1", "CONCAT('é,', n)", "DO 0", true}, {"BINARY(4)", "UNHEX(HEX(n))", "DO 0", true},
				{"BIGINT", "n * 7919", "SET group_concat_max_len = 100", false}, {"DECIMAL(9,0)", "n", "DO 0", false},
			} {
				w.run(w.here, "DROP TABLE IF EXISTS whole", "CREATE TABLE whole (id INT PRIMARY KEY, home "+c.column+")", "INSERT INTO whole "+thousand+"SELECT n, "+c.value+" FROM s")
				table, there := w.table("whole"), w.dial()
				w.run(there.Conn, c.session)
				place, err := table.Placement(hash, []string{"home"})
				if err != nil {
					t.Fatal(err)
				}
				_, others, err := diff.Strays(t.Context(), w.here, table, place, halves[0], move.Range{})
				if err != nil || len(others) < 100 {
					t.Fatalf("%s: %d rows belong to the other half: %v", c.column, len(others), err)
				}
				last := others[len(others)-1].String()
				for _, at := range others[:len(others)-1] {
					w.run(w.here, "DELETE FROM whole WHERE id = "+at.String())
				}
				for _, step := range []struct{ do, want string }{
					{"DO 0", "[" + last + " misplaced]"}, {"DELETE FROM whole WHERE id = " + last, "[]"},
				} {
					w.run(w.here, step.do)
					there.scans.Store(0)
					found := []string{}
					pair := diff.Pair{Source: []diff.Session{w.here}, Copy: []diff.Session{there}, Settle: settled, Place: place, Ranges: halves}
					err := pair.Compare(t.Context(), table, nil, func(p diff.Progress) error {
						for _, d := range p.Differences {
							found = append(found, fmt.Sprint(d.Row, " ", d.What))
						}
						return nil
					})
					if scanned := there.scans.Load() > 0; err != nil || fmt.Sprint(found) != step.want || scanned != (!c.listed || len(found) > 0) {
						t.Errorf("%s, %s: found %v, want %s; rows were gone through again: %t; %v", c.column, c.session, found, step.want, scanned, err)
					}
				}
			}
		})
	}
}
