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

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestFolds checks all 64 bits of each checksum against a value computed in Go. Two servers could
// agree on a wrong checksum.
func TestFolds(t *testing.T) {
	testenv.Require(t, testenv.Full)
	want := map[move.Fold]uint64{}
	for n := 1; n <= 1000; n++ {
		hash := sha256.Sum256(fmt.Appendf(nil, "%d\x1f%d", n, 7*n))
		digits := hex.AppendEncode(nil, hash[:])
		want[move.FoldNumber] ^= binary.BigEndian.Uint64(hash[:])
		want[move.FoldCRC] ^= uint64(crc32.ChecksumIEEE(digits))<<32 | uint64(crc32.Checksum(digits,
			crc32.MakeTable(crc32.Castagnoli)))
	}
	want[move.FoldBytes] = want[move.FoldNumber]
	own := map[string]move.Fold{servers.MySQL: move.FoldBytes, servers.MariaDB: move.FoldCRC}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newFixture(t, flavor)
			w.run(w.source, "CREATE TABLE a (id INT PRIMARY KEY, v INT NOT NULL)",
				"INSERT INTO a "+thousand+"SELECT n, 7 * n FROM s")
			for _, fold := range []move.Fold{move.FoldNumber, own[flavor], own[flavor]} {
				// Repeat with the session state of the first run.
				_, rows, err := w.source.QueryAll(t.Context(),
					w.table("a").ChecksumSQL(move.Range{}, fold, move.KeyRangeCheck{}))
				if err != nil || rows[0][1].String() != strconv.FormatUint(want[fold], 10) {
					t.Errorf("fold %d: %s, want %d: %v", fold, rows, want[fold], err)
				}
			}
		})
	}
}

// TestColumnBoundaries checks that the hash depends on which column holds a byte, even for the
// separator byte.
func TestColumnBoundaries(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const left, right = "'x\x1fy', 'z'", "'x', 'y\x1fz'"
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newFixture(t, flavor)
			for _, column := range []string{
				"VARCHAR(9) CHARSET utf8mb4", "CHAR(9) CHARSET latin1", "VARBINARY(9)", "TINYBLOB",
				"ENUM(" + left + ", " + right + ")",
			} {
				w.runOnBoth("DROP TABLE IF EXISTS a",
					fmt.Sprintf("CREATE TABLE a (id INT PRIMARY KEY, a %s, b %[1]s, c %[1]s)", column))
				const insert = "INSERT INTO a VALUES (1, %s, NULL), (2, NULL, %[1]s), (3, 'x', %[1]s), (4, 'x', " +
					left + ")"
				w.run(w.source, fmt.Sprintf(insert, left))
				w.run(w.target, fmt.Sprintf(insert, right))
				if _, found := w.compare(w.table("a"), 10); len(found) != 3 {
					t.Errorf("%s: want 3 differences, found %v", column, found)
				}
			}
		})
	}
}

// TestMembershipBitmaps checks the bitmap form of the key range check for dense sharding keys, at
// both ends of a chunk and of the integer range.
func TestMembershipBitmaps(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const width = 12
	halves, err := vindex.SplitEven(2)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := vindex.New("xxhash", "v", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newFixture(t, flavor)
			for _, c := range []struct {
				column string
				after  int64
			}{
				{"TINYINT", -5}, {"INT UNSIGNED", 0}, {"BIGINT", math.MinInt64}, {"BIGINT", math.MaxInt64 - width},
				{"BIGINT UNSIGNED", math.MaxInt64 - width},
			} {
				w.run(w.source, "DROP TABLE IF EXISTS a", "CREATE TABLE a (id "+c.column+" PRIMARY KEY)")
				table := w.table("a")
				placement, err := table.Placement(hash, []string{"id"})
				if err != nil {
					t.Fatal(err)
				}
				r := move.Range{After: move.Key{fmt.Sprint(c.after)}, Upto: move.Key{fmt.Sprint(c.after + width)}}
				checks := placement.KeyRangeChecks(r, width, halves)
				confirmed := func(half int) bool {
					_, rows, err := w.source.QueryAll(t.Context(), table.ChecksumSQL(r, move.FoldNumber, checks[half]))
					if err != nil || len(rows[0][2]) != 1 {
						t.Fatalf("%v: %s is not the result of a bitmap check: %v", c, rows, err)
					}
					return checks[half].Confirms(rows[0][2], 1)
				}
				if !confirmed(0) || !confirmed(1) {
					t.Errorf("%v: the check fails for an empty table", c)
				}
				for n := range int64(width) {
					w.run(w.source, "DELETE FROM a", fmt.Sprintf("INSERT INTO a VALUES (%d)", c.after+1+n))
					for half := range halves {
						if _, misplaced, err := diff.FindMisplaced(t.Context(), w.source, table, placement,
							halves[half], r); err != nil || confirmed(half) != (len(misplaced) == 0) {
							t.Errorf("%v: half %d: bitmap check returned %t for row %d, but misplaced rows are %v: %v",
								c, half, confirmed(half), c.after+1+n, misplaced, err)
						}
					}
				}
				for n := range int64(width - 1) {
					w.run(w.source, fmt.Sprintf("INSERT INTO a VALUES (%d)", c.after+1+n))
				}
				if confirmed(0) || confirmed(1) {
					t.Errorf("%v: all rows belong to one half", c)
				}
			}
		})
	}
}
