package move

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Projection reads a subset of a table's columns as vindex values. It is immutable.
type Projection struct {
	table   *Table
	columns []int
}

// Project returns the Projection of the named columns.
func (t *Table) Project(columns []string) (*Projection, error) {
	p := &Projection{table: t}
	for _, name := range columns {
		i := t.columnIndex(name)
		if i < 0 {
			return nil, fmt.Errorf("table %s has no column %s", t, name)
		}
		p.columns = append(p.columns, i)
	}
	return p, nil
}

// Values extracts the projected columns from a result row of ValuesSQL, in which they follow the
// key columns.
func (p *Projection) Values(row [][]byte) []vindex.Value {
	out := make([]vindex.Value, len(p.columns))
	for i, at := range p.columns {
		out[i] = p.table.Columns[at].vindexValue(row[len(p.table.key)+i])
	}
	return out
}

// Placement computes the keyspace IDs of a table's rows. It is immutable.
type Placement struct {
	Projection
	single vindex.Functional
	multi  vindex.MultiColumn
	// pinned is the keyspace ID of all rows, if there are no sharding columns.
	pinned []byte
}

// Placement returns the Placement for a vindex on the given columns. It rejects lookup vindexes,
// which record where a row is and not where it belongs.
func (t *Table) Placement(v vindex.Vindex, columns []string) (*Placement, error) {
	projection, err := t.Project(columns)
	if err != nil {
		return nil, fmt.Errorf("resolve sharding columns: %w", err)
	}
	p := &Placement{Projection: *projection}
	types := make([]catalog.Type, len(columns))
	for i, at := range p.columns {
		types[i] = t.Definition.Columns[at].Type
	}
	switch v := shardkey.ForRows(v, types).(type) {
	case vindex.MultiColumn:
		p.multi = v
	case vindex.Functional:
		if len(columns) != 1 {
			return nil, t.placementError(fmt.Errorf("the vindex takes one column, not %d", len(columns)))
		}
		p.single = v
	default:
		return nil, t.placementError(errors.New("the primary vindex must be a functional vindex"))
	}
	return p, nil
}

// PlacementError explains why the rows of a table cannot be placed with a vindex.
type PlacementError struct {
	Table   string
	Problem error
	Fix     string // what the operator can do, unless that is to choose another vindex
}

func (t *Table) placementError(problem error) *PlacementError {
	return &PlacementError{Table: t.String(), Problem: problem}
}

// Error implements the error interface.
func (e *PlacementError) Error() string {
	text := fmt.Sprintf("table %s: %v", e.Table, e.Problem)
	if e.Fix != "" {
		text += "; " + e.Fix
	}
	return text
}

// Unwrap returns Problem.
func (e *PlacementError) Unwrap() error { return e.Problem }

// CheckStreamable returns an error if keyspace IDs cannot be computed from binlog events, which
// contain strings in the column's own character set.
func (p *Placement) CheckStreamable() error {
	for _, at := range p.columns {
		c := &p.table.Columns[at]
		if _, decodes := shardkey.DecodeSingleByte(nil, c.Charset); c.needsDecoding() && !decodes {
			err := p.table.placementError(fmt.Errorf(
				"sharding column %s uses character set %s, which cannot be decoded from the binlog", c.Name, c.Charset))
			err.Fix = "convert it to utf8mb4"
			return err
		}
	}
	return nil
}

// ValuesSQL returns a query for the key and the projected columns of each row in a range. Decode
// the result with Table.KeyOf and Values or Placement.KeyspaceID.
func (p *Projection) ValuesSQL(r Range) string {
	out := strings.Join(p.expressions(), ", ")
	if p.table.HasKey() {
		out = p.table.keySelect() + ", " + out
	}
	return "SELECT " + out + p.table.from() + p.table.where(r)
}

// ValuesAtSQL is like ValuesSQL for the given keys. At least one key is required.
func (p *Projection) ValuesAtSQL(at ...Key) string {
	return p.ValuesSQL(Range{}) + p.table.whereKeys(at)
}

// expressions returns the select expressions for the columns, with strings converted to UTF-8.
func (p *Projection) expressions() []string {
	if len(p.columns) == 0 {
		return []string{"NULL"} // a select list cannot be empty
	}
	out := make([]string, len(p.columns))
	for i, at := range p.columns {
		c := &p.table.Columns[at]
		out[i] = value.Ident(c.Name)
		if c.needsDecoding() {
			out[i] = "CONVERT(" + out[i] + " USING utf8mb4)"
		}
	}
	return out
}

// SelectRangeSQL is like Table.SelectRangeSQL but appends the columns that KeyspaceIDFromText
// needs.
func (p *Placement) SelectRangeSQL(r Range, n int) string {
	return p.addShardingColumns(p.table.SelectRangeSQL(r, n))
}

// SelectKeysSQL is like Table.SelectKeysSQL but appends the columns that KeyspaceIDFromText needs.
func (p *Placement) SelectKeysSQL(at ...Key) string {
	return p.addShardingColumns(p.table.SelectKeysSQL(at...))
}

func (p *Placement) addShardingColumns(read string) string {
	head, tail, _ := strings.Cut(read, p.table.from())
	return head + ", " + strings.Join(p.expressions(), ", ") + p.table.from() + tail
}

// KeyspaceIDFromText is like KeyspaceID for a result row of SelectRangeSQL.
func (p *Placement) KeyspaceIDFromText(row [][]byte, scratch []byte) (id []byte, ok bool, err error) {
	return p.keyspaceID(row[len(row)-len(p.columns):], scratch)
}

// KeyspaceIDFromEvent is like KeyspaceID for a row of a binlog event.
func (p *Placement) KeyspaceIDFromEvent(r *event.Row, scratch []byte) (id []byte, ok bool, err error) {
	if err := p.CheckStreamable(); err != nil {
		return nil, false, err
	}
	texts := make([][]byte, len(p.columns))
	for i, at := range p.columns {
		if r.IsNull(at) {
			continue
		}
		// The empty slice keeps an empty string distinct from NULL, which is nil.
		if texts[i], err = r.AppendText([]byte{}, at); err != nil {
			return nil, false, err
		}
		if c := &p.table.Columns[at]; c.needsDecoding() {
			if texts[i], ok = shardkey.DecodeSingleByte(texts[i], c.Charset); !ok {
				return nil, false, p.table.placementError(fmt.Errorf("column %s has a byte that is not in %s", c.Name,
					c.Charset))
			}
		}
	}
	return p.keyspaceID(texts, scratch)
}

// SameShardingKey reports whether two binlog rows have identical bytes in their sharding columns.
func (p *Placement) SameShardingKey(a, b *event.Row) bool {
	return !slices.ContainsFunc(p.columns, func(at int) bool {
		return a.Raw(at) == nil || b.Raw(at) == nil || !bytes.Equal(a.Raw(at), b.Raw(at))
	})
}

// utf8Charsets lists the character sets that are subsets of UTF-8.
var utf8Charsets = []string{"utf8mb4", "utf8mb3", "utf8", "ascii"}

// needsDecoding reports whether the column holds text that is not in UTF-8, which vindexes expect.
func (c *Column) needsDecoding() bool {
	return c.class == classText && !slices.Contains(utf8Charsets, c.Charset)
}

// KeyspaceID returns the keyspace ID for a result row of ValuesSQL. ok is false if the row maps to
// no shard. The ID may alias scratch.
func (p *Placement) KeyspaceID(row [][]byte, scratch []byte) (id []byte, ok bool, err error) {
	return p.keyspaceID(row[len(p.table.key):], scratch)
}

func (p *Placement) keyspaceID(row [][]byte, scratch []byte) (id []byte, ok bool, err error) {
	if p.pinned != nil {
		return p.pinned, true, nil
	}
	if p.multi == nil {
		d, err := p.single.Map(p.table.Columns[p.columns[0]].vindexValue(row[0]), scratch)
		return d.ID, d.Kind == vindex.DestID, err
	}
	values := make([]vindex.Value, len(p.columns))
	for i, at := range p.columns {
		values[i] = p.table.Columns[at].vindexValue(row[i])
	}
	d, err := p.multi.MapMulti(values, scratch)
	return d.ID, d.Kind == vindex.DestID, err
}

// vindexValue converts v to a vindex value of the same kind that the gateway uses for this column.
func (c *Column) vindexValue(v []byte) vindex.Value {
	if v == nil {
		return vindex.Value{Kind: vindex.Null}
	}
	return vindex.Value{Kind: c.vindexValueKind, Raw: v}
}

func (c *Column) vindexKind() vindex.ValueKind {
	switch class := c.class; {
	case c.Base == "decimal":
		return vindex.Decimal
	case class == classNumber && c.Unsigned:
		return vindex.Uint
	case class == classNumber:
		return vindex.Int
	case class == classFloat:
		return vindex.Float
	case class == classBinary, class == classSpatial, c.Base == "bit":
		return vindex.Binary
	}
	return vindex.Text
}
