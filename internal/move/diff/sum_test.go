package diff_test

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"math"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/servers"
)

// TestFolds: all 64 bits of a sum are those of each row's own hash. Two servers would agree on a wrong sum as well.
func TestFolds(t *testing.T) {
	want := map[move.Fold]uint64{}
	for n := 1; n <= 1000; n++ {
		hash := sha256.Sum256(fmt.Appendf(nil, "%d\x1f%d", n, 7*n))
		digits := hex.AppendEncode(nil, hash[:])
		want[move.FoldNumber] ^= binary.BigEndian.Uint64(hash[:])
		want[move.FoldCRC] ^= uint64(crc32.ChecksumIEEE(digits))<<32 | uint64(crc32.Checksum(digits, crc32.MakeTable(crc32.Castagnoli)))
	}
	want[move.FoldBytes] = want[move.FoldNumber]
	own := map[string]move.Fold{servers.MySQL: move.FoldBytes, servers.MariaDB: move.FoldCRC}
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			w := newTwins(t, family)
			w.run(w.here, "CREATE TABLE a (id INT PRIMARY KEY, v INT NOT NULL)", "INSERT INTO a "+thousand+"SELECT n, 7 * n FROM s")
			for _, fold := range []move.Fold{move.FoldNumber, own[family], own[family]} { // again, with what the first has left in the session
				_, rows, err := w.here.QueryAll(t.Context(), w.table("a").Sum(move.Range{}, fold, move.Rider{}))
				if err != nil || rows[0][1].String() != strconv.FormatUint(want[fold], 10) {
					t.Errorf("fold %d: %s, want %d: %v", fold, rows, want[fold], err)
				}
			}
		})
	}
}

// TestBorders: it matters in which column a byte is, also if it is the one that stands between the columns in a row's hash.
func TestBorders(t *testing.T) {
	const left, right = "'x\x1fy', 'z'", "'x', 'y\x1fz'"
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			w := newTwins(t, family)
			for _, column := range []string{"VARCHAR(9) CHARSET utf8mb4", "CHAR(9) CHARSET latin1", "VARBINARY(9)", "TINYBLOB", "ENUM(" + left + ", " + right + ")"} {
				w.both("DROP TABLE IF EXISTS a", fmt.Sprintf("CREATE TABLE a (id INT PRIMARY KEY, a %s, b %[1]s, c %[1]s)", column))
				const insert = "INSERT INTO a VALUES (1, %s, NULL), (2, NULL, %[1]s), (3, 'x', %[1]s), (4, 'x', " + left + ")"
				w.run(w.here, fmt.Sprintf(insert, left))
				w.run(w.there, fmt.Sprintf(insert, right))
				if _, found := w.compare(w.table("a"), 10); len(found) != 3 {
					t.Errorf("%s: of 3 differences were found: %v", column, found)
				}
			}
		})
	}
}

// TestCharts: where rows are placed by keys that lie close together, a server tells by a chart whether each is its own, at both ends of a range and of the numbers.
func TestCharts(t *testing.T) {
	const width = 12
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
				column string
				after  int64
			}{{"TINYINT", -5}, {"INT UNSIGNED", 0}, {"BIGINT", math.MinInt64}, {"BIGINT", math.MaxInt64 - width}, {"BIGINT UNSIGNED", math.MaxInt64 - width}} {
				w.run(w.here, "DROP TABLE IF EXISTS a", "CREATE TABLE a (id "+c.column+" PRIMARY KEY)")
				table := w.table("a")
				place, err := table.Placement(hash, []string{"id"})
				if err != nil {
					t.Fatal(err)
				}
				r := move.Range{After: move.Place{fmt.Sprint(c.after)}, Upto: move.Place{fmt.Sprint(c.after + width)}}
				riders := place.Riders(r, width, halves)
				placed := func(half int) bool {
					_, rows, err := w.here.QueryAll(t.Context(), table.Sum(r, move.FoldNumber, riders[half]))
					if err != nil || len(rows[0][2]) != 1 {
						t.Fatalf("%v: %s is no answer to a chart: %v", c, rows, err)
					}
					return riders[half].Placed(rows[0][2], 1)
				}
				if !placed(0) || !placed(1) {
					t.Errorf("%v: a server without rows has wrong ones", c)
				}
				for n := range int64(width) {
					w.run(w.here, "DELETE FROM a", fmt.Sprintf("INSERT INTO a VALUES (%d)", c.after+1+n))
					for half := range halves {
						if _, strays, err := diff.Strays(t.Context(), w.here, table, place, halves[half], r); err != nil || placed(half) != (len(strays) == 0) {
							t.Errorf("%v: in half %d the chart says %t of row %d, and the strays are %v: %v", c, half, placed(half), c.after+1+n, strays, err)
						}
					}
				}
				for n := range int64(width - 1) {
					w.run(w.here, fmt.Sprintf("INSERT INTO a VALUES (%d)", c.after+1+n))
				}
				if placed(0) || placed(1) {
					t.Errorf("%v: all rows belong to one half", c)
				}
			}
		})
	}
}
