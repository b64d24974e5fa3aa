package move

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Pick reads some columns as vindexes take them. It does not change.
type Pick struct {
	table   *Table
	columns []int
}

// Pick returns what reads columns.
func (t *Table) Pick(columns []string) (*Pick, error) {
	p := &Pick{table: t}
	for _, name := range columns {
		i := t.column(name)
		if i < 0 {
			return nil, fmt.Errorf("table %s has no column %s", t, name)
		}
		p.columns = append(p.columns, i)
	}
	return p, nil
}

// Values are the columns of a row that Rows has read, behind what PlaceOf takes.
func (p *Pick) Values(row [][]byte) []vindex.Value {
	out := make([]vindex.Value, len(p.columns))
	for i, at := range p.columns {
		out[i] = p.table.Columns[at].vindexValue(row[len(p.table.key)+i])
	}
	return out
}

// Placement says which keyspace ids the rows of a table have. It does not change.
type Placement struct {
	Pick
	single vindex.Functional
	multi  vindex.MultiColumn
}

// Placement returns how rows are placed by a vindex over columns. A vindex whose mapping lies in a table is an error: its rows say where a row is,
// and not where it belongs.
func (t *Table) Placement(v vindex.Vindex, columns []string) (*Placement, error) {
	pick, err := t.Pick(columns)
	if err != nil {
		return nil, fmt.Errorf("by what rows are placed: %w", err)
	}
	p := &Placement{Pick: *pick}
	switch v := v.(type) {
	case vindex.MultiColumn:
		p.multi = v
	case vindex.Functional:
		if len(columns) != 1 {
			return nil, fmt.Errorf("table %s: the vindex takes one column, not %d", t, len(columns))
		}
		p.single = v
	default:
		return nil, fmt.Errorf("table %s: the vindex that places its rows is no function of their values", t)
	}
	return p, nil
}

// Followable says whether the places of rows can be told from a replication stream too: it has the bytes of text, and not its characters.
func (p *Placement) Followable() error {
	for _, at := range p.columns {
		if c := &p.table.Columns[at]; c.class() == text && !slices.Contains(sameAsUTF8, c.Charset) {
			return fmt.Errorf("table %s: rows are placed by column %s, whose character set %s can't be read from a replication stream: make it utf8mb4", p.table, c.Name, c.Charset)
		}
	}
	return nil
}

// Rows reads, of each row of a range, what PlaceOf and then Values, or Placement.ID, take.
func (p *Pick) Rows(r Range) string {
	out := strings.Join(p.names(), ", ")
	if p.table.Walkable() {
		out = p.table.keySelect() + ", " + out
	}
	return "SELECT " + out + p.table.from() + p.table.where(r)
}

// RowsAt is Rows for the rows at some places, at least one.
func (p *Pick) RowsAt(at ...Place) string { return p.Rows(Range{}) + p.table.whereAt(at) }

// names are the columns, text in UTF-8.
func (p *Pick) names() []string {
	out := make([]string, len(p.columns))
	for i, at := range p.columns {
		c := &p.table.Columns[at]
		if out[i] = value.Ident(c.Name); c.class() == text && !slices.Contains(sameAsUTF8, c.Charset) {
			out[i] = "CONVERT(" + out[i] + " USING utf8mb4)"
		}
	}
	return out
}

// Read is Table.Read with the columns for IDOfText behind the others.
func (p *Placement) Read(r Range, n int) string { return p.with(p.table.Read(r, n)) }

// ReadOnly is Table.ReadOnly in the same way.
func (p *Placement) ReadOnly(at ...Place) string { return p.with(p.table.ReadOnly(at...)) }

func (p *Placement) with(read string) string {
	head, tail, _ := strings.Cut(read, p.table.from())
	return head + ", " + strings.Join(p.names(), ", ") + p.table.from() + tail
}

// IDOfText is ID for a row that Read has read.
func (p *Placement) IDOfText(row [][]byte, scratch []byte) (id []byte, ok bool, err error) {
	return p.id(row[len(row)-len(p.columns):], scratch)
}

// IDOf is ID for a row of a replication stream.
func (p *Placement) IDOf(r *event.Row, scratch []byte) (id []byte, ok bool, err error) {
	if err := p.Followable(); err != nil {
		return nil, false, err
	}
	texts := make([][]byte, len(p.columns))
	for i, at := range p.columns {
		if r.IsNull(at) {
			continue
		}
		if texts[i], err = r.AppendText([]byte{}, at); err != nil {
			return nil, false, err
		}
	}
	return p.id(texts, scratch)
}

// Alike says that two rows of a replication stream have the same bytes in the columns that place them.
func (p *Placement) Alike(a, b *event.Row) bool {
	return !slices.ContainsFunc(p.columns, func(at int) bool { return a.Raw(at) == nil || b.Raw(at) == nil || !bytes.Equal(a.Raw(at), b.Raw(at)) })
}

// sameAsUTF8 are the character sets whose bytes are UTF-8.
var sameAsUTF8 = []string{"utf8mb4", "utf8mb3", "utf8", "ascii"}

// ID returns the keyspace id of a row that Rows has read; false if no shard can hold it. The id may lie in scratch.
func (p *Placement) ID(row [][]byte, scratch []byte) (id []byte, ok bool, err error) {
	return p.id(row[len(p.table.key):], scratch)
}

func (p *Placement) id(row [][]byte, scratch []byte) (id []byte, ok bool, err error) {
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

// vindexValue is a value as vindexes take it, of the same kind as what the gateway makes of the column's rows.
func (c *Column) vindexValue(v []byte) vindex.Value {
	if v == nil {
		return vindex.Value{Kind: vindex.Null}
	}
	return vindex.Value{Kind: c.taken, Raw: v}
}

func (c *Column) vindexKind() vindex.ValueKind {
	switch class := c.class(); {
	case c.base() == "decimal":
		return vindex.Decimal
	case class == number && strings.Contains(strings.ToLower(c.Type), "unsigned"):
		return vindex.Uint
	case class == number:
		return vindex.Int
	case class == inexact:
		return vindex.Float
	case class == octets, class == shape, c.base() == "bit":
		return vindex.Binary
	}
	return vindex.Text
}
