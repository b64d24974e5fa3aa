package move

import (
	"bytes"
	"encoding/hex"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// listBytes is the most that a server makes of a list of values: less than the smallest packet that one allows by default.
	listBytes = 4_000_000
	// A chart costs something for each key that might be there, on each server, and a list for each row that is. So there are charts for at most mostCharted servers, and where
	// at most chartSpread keys fit in for each row.
	mostCharted, chartSpread = 16, 2
)

// A Rider is a column that goes with Table.Sum to one server, and shows that all rows which were summed up belong there. That spares the server to go through them once more, for Pick.Rows.
// The zero value is none, and shows nothing.
type Rider struct {
	column string
	shows  func(answer []byte, rows uint64) bool
}

// Placed says that all rows belong on the server, by its answer to the rider and the number of rows. If not they may all the same.
func (r Rider) Placed(answer []byte, rows uint64) bool {
	return r.shows != nil && r.shows(answer, rows)
}

// Riders are those for a range that has about so many rows, on servers that are to have these key ranges. They are none unless rows are placed by one column of numbers, text or bytes.
func (p *Placement) Riders(r Range, rows int, own []vindex.KeyRange) []Rider {
	out := make([]Rider, len(own))
	c := &p.table.Columns[p.columns[0]]
	switch width, closed := p.table.Width(r); {
	case len(p.columns) > 1:
	case closed && p.columns[0] == p.table.key[0] && !c.zeros && width <= chartSpread*uint64(rows) && len(own) <= mostCharted:
		after, _ := p.table.number(r.After)
		for i, chart := range p.charts(after, int(width), own) {
			out[i] = Rider{"BIT_AND(ASCII(SUBSTRING(_binary'" + string(chart) + "', " + p.names()[0] + " - (" + strconv.FormatInt(after, 10) + "), 1))) & 1",
				func(answer []byte, _ uint64) bool { return string(answer) == "1" }}
		}
	case c.integer(), c.class() == text, c.class() == octets:
		listed := p.names()[0]
		if !c.integer() {
			listed = "HEX(" + listed + ")"
		}
		for i := range own { // each value ends with its comma, so that one which was cut off does not count
			out[i] = Rider{"GROUP_CONCAT(" + listed + ", ',' SEPARATOR '')", func(list []byte, n uint64) bool { return p.within(list, n, own[i]) }}
		}
	}
	return out
}

// charts say of each of so many whole numbers behind one whether a row with it belongs into a key range, by the digits 1 and 0: a server looks its rows up there with half
// the work of listing them.
func (p *Placement) charts(after int64, width int, own []vindex.KeyRange) [][]byte {
	out := make([][]byte, len(own))
	for i := range out {
		out[i] = bytes.Repeat([]byte{'0'}, width)
	}
	scratch, row := make([]byte, 64), [][]byte{nil}
	for n := range width {
		row[0] = strconv.AppendInt(row[0][:0], after+1+int64(n), 10)
		id, ok, err := p.id(row, scratch)
		for i := range own {
			if ok && err == nil && own[i].Contains(id) {
				out[i][n] = '1'
			}
		}
	}
	return out
}

// within says that a list has n rows, which all belong into a key range. It may lack some: those with NULL, and what is beyond the length that servers allow.
func (p *Placement) within(list []byte, n uint64, own vindex.KeyRange) bool {
	scratch, row, plain := make([]byte, 64), [][]byte{{}}, p.table.Columns[p.columns[0]].integer()
	for ; n > 0; n-- {
		v, rest, whole := bytes.Cut(list, []byte(","))
		var err error
		if list = rest; plain {
			row[0] = v
		} else if row[0], err = hex.AppendDecode(row[0][:0], v); err != nil {
			return false
		}
		if id, ok, err := p.id(row, scratch); !whole || err != nil || !ok || !own.Contains(id) {
			return false
		}
	}
	return true
}
