package move

import (
	"bytes"
	"encoding/hex"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// groupConcatMaxLen limits the size of a GROUP_CONCAT result. It is below the smallest default
	// max_allowed_packet.
	groupConcatMaxLen = 4_000_000
	// The cost of a membership bitmap grows with the number of possible keys and of servers, and
	// that of a value list with the number of rows. Bitmaps are therefore used for at most
	// maxBitmapServers servers and maxBitmapKeysPerRow possible keys per row.
	maxBitmapServers, maxBitmapKeysPerRow = 16, 2
)

// KeyRangeCheck is an extra aggregate in the checksum query (Table.ChecksumSQL). It confirms that
// every row in the chunk belongs to the shard's key range, which avoids a second scan with
// Projection.ValuesSQL. The zero value adds no aggregate and confirms nothing.
type KeyRangeCheck struct {
	column   string
	confirms func(result []byte, rows uint64) bool
}

// Confirms reports whether the aggregate's result and the row count prove that all rows belong to
// the shard. False is inconclusive.
func (r KeyRangeCheck) Confirms(result []byte, rows uint64) bool {
	return r.confirms != nil && r.confirms(result, rows)
}

// KeyRangeChecks returns one check per key range for a chunk with about the given number of rows.
// The checks are zero unless the sharding key is a single integer, character or binary column.
func (p *Placement) KeyRangeChecks(r Range, rows int, keyRanges []vindex.KeyRange) []KeyRangeCheck {
	out := make([]KeyRangeCheck, len(keyRanges))
	if p.pinned != nil {
		for i := range keyRanges {
			out[i] = KeyRangeCheck{"0",
				func(_ []byte, n uint64) bool { return n == 0 || keyRanges[i].Contains(p.pinned) }}
		}
		return out
	}
	c := &p.table.Columns[p.columns[0]]
	// A bitmap has one byte for each possible key, so it needs a sharding column that is the
	// table's integer key, and a range with few gaps.
	width, bounded := p.table.Width(r)
	shardedByKey := bounded && p.columns[0] == p.table.key[0] && !c.Zerofill
	smallBitmaps := width <= maxBitmapKeysPerRow*uint64(rows) && len(keyRanges) <= maxBitmapServers
	switch {
	case len(p.columns) > 1:
	case shardedByKey && smallBitmaps:
		after, _ := p.table.integerKey(r.After)
		for i, bitmap := range p.membershipBitmaps(after, int(width), keyRanges) {
			out[i] = KeyRangeCheck{
				"BIT_AND(ASCII(SUBSTRING(_binary'" + string(bitmap) + "', " + p.expressions()[0] + " - (" +
					strconv.FormatInt(after, 10) + "), 1))) & 1",
				func(result []byte, _ uint64) bool { return string(result) == "1" },
			}
		}
	case c.isInteger(), c.class == classText, c.class == classBinary:
		listed := p.expressions()[0]
		if !c.isInteger() {
			listed = "HEX(" + listed + ")"
		}
		for i := range keyRanges { // a comma terminates each value, to detect truncation
			out[i] = KeyRangeCheck{
				"GROUP_CONCAT(" + listed + ", ',' SEPARATOR '')",
				func(list []byte, n uint64) bool { return p.allInRange(list, n, keyRanges[i]) },
			}
		}
	}
	return out
}

// membershipBitmaps returns a string of 1s and 0s for each key range. It marks which of the width
// integers following after map into that range. Looking rows up in it costs the server half as much
// as listing them.
func (p *Placement) membershipBitmaps(after int64, width int, keyRanges []vindex.KeyRange) [][]byte {
	out := make([][]byte, len(keyRanges))
	for i := range out {
		out[i] = bytes.Repeat([]byte{'0'}, width)
	}
	scratch, row := make([]byte, 64), [][]byte{nil}
	for n := range width {
		row[0] = strconv.AppendInt(row[0][:0], after+1+int64(n), 10)
		id, ok, err := p.keyspaceID(row, scratch)
		for i := range keyRanges {
			if ok && err == nil && keyRanges[i].Contains(id) {
				out[i][n] = '1'
			}
		}
	}
	return out
}

// allInRange reports whether list holds n values that all map into keyRange. The list can be short,
// because GROUP_CONCAT omits NULLs and truncates long results.
func (p *Placement) allInRange(list []byte, n uint64, keyRange vindex.KeyRange) bool {
	scratch := make([]byte, 64)
	row := [][]byte{{}}
	isInteger := p.table.Columns[p.columns[0]].isInteger()
	for ; n > 0; n-- {
		v, rest, complete := bytes.Cut(list, []byte(","))
		if !complete {
			return false
		}
		var err error
		list = rest
		if isInteger {
			row[0] = v
		} else if row[0], err = hex.AppendDecode(row[0][:0], v); err != nil {
			return false
		}
		if id, ok, err := p.keyspaceID(row, scratch); err != nil || !ok || !keyRange.Contains(id) {
			return false
		}
	}
	return true
}
