package move

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Row is a row as it is written. The zero value is none.
type Row struct {
	// text is what stands in VALUES, with the parentheses, or a line of a file; key the literals of the key's columns within it, home those of the columns that tell whose it is, and unique
	// those of uniques.columns.
	text              string
	key, home, unique Place
	// edit is how it came of the row that stood in its place, if that is one.
	edit edit
}

// ErrUnlike says that a replication stream does not have a table's rows as they are to be written.
var ErrUnlike = errors.New("the replication stream does not have the table's rows")

// None says that there is no row.
func (r Row) None() bool { return r.text == "" }

// Place returns the row's place in the order of its table.
func (r Row) Place() Place { return r.key }

// Text is what is in the row, in the form in which it is written.
func (r Row) Text() string { return r.text }

// Size is how many bytes of values the row keeps in memory.
func (r Row) Size() int {
	n := 0
	for _, literal := range r.unique {
		n += len(literal)
	}
	return max(n, len(r.text)) // they lie within the text, if there is one
}

// Written are the places of the columns that are written: all but the generated ones.
func (t *Table) Written() []int { return t.written }

// row builds a row: literal appends that of a column, by its place in the table. edited are the columns of its edit.
func (t *Table) row(buf []byte, edited uint64, literal func(dst []byte, n, at int) ([]byte, error)) (Row, []byte, error) {
	var spans [8][2]int
	kept := t.atHand()
	bounds := append(spans[:0], make([][2]int, kept)...)
	buf = append(buf[:0], '(')
	for n, at := range t.written {
		if n > 0 {
			buf = append(buf, ", "...)
		}
		begin := len(buf)
		var err error
		if buf, err = literal(buf, n, at); err != nil {
			return Row{}, buf, err
		}
		if edited&(1<<at) != 0 {
			bounds = append(bounds, [2]int{begin, len(buf)})
		}
		for k := range kept {
			if t.columnAtHand(k) == at {
				bounds[k] = [2]int{begin, len(buf)}
			}
		}
	}
	buf = append(buf, ')')
	text, places := string(buf), make(Place, len(bounds))
	for k, b := range bounds {
		places[k] = text[b[0]:b[1]]
	}
	out := t.rowWith(text, places[:kept])
	out.edit = edit{edited, places[kept:]}
	return out, buf, nil
}

// atHand is how many literals a row keeps at hand, and columnAtHand the place of the column of the kth.
func (t *Table) atHand() int { return len(t.key) + len(t.home) + len(t.others.columns) }

func (t *Table) columnAtHand(k int) int {
	if k < len(t.key) {
		return t.key[k]
	}
	if k -= len(t.key); k < len(t.home) {
		return t.home[k]
	}
	return t.others.columns[k-len(t.home)]
}

// rowWith is a row with those literals.
func (t *Table) rowWith(text string, literals Place) Row {
	key, home := len(t.key), len(t.key)+len(t.home)
	return Row{text: text, key: literals[:key:key], home: literals[key:home:home], unique: literals[home:len(literals):len(literals)]}
}

// RowOf returns a row of a replication stream as it is written. The stream must say all about its columns, see event.Table.Defined, which must be those of the table.
func (t *Table) RowOf(r *event.Row) (Row, error) {
	out, _, err := t.rowOf(make([]byte, 0, rowBytes), r, 0)
	return out, err
}

func (t *Table) rowOf(buf []byte, r *event.Row, edited uint64) (Row, []byte, error) {
	if r == nil {
		return Row{}, buf, nil
	}
	if !t.fits(r.Table()) {
		return Row{}, buf, t.unlike(r)
	}
	return t.row(buf, edited, func(dst []byte, _, at int) ([]byte, error) {
		if !r.Has(at) {
			return dst, fmt.Errorf("%w: it lacks column %s of %s: binlog_row_image must be FULL", ErrUnlike, t.Columns[at].Name, t)
		}
		dst, err := r.AppendLiteral(dst, at)
		if err != nil {
			return dst, fmt.Errorf("column %s of %s: %w", t.Columns[at].Name, t, err)
		}
		return dst, nil
	})
}

// placeOfRow returns of a row of a replication stream only what says which it was, whose, and whom it kept out: all that Batch.Change needs of one that is gone.
func (t *Table) placeOfRow(r *event.Row) (Row, error) {
	if r == nil {
		return Row{}, nil
	}
	if !t.fits(r.Table()) {
		return Row{}, t.unlike(r)
	}
	places := make(Place, t.atHand())
	buf := make([]byte, 0, placeBytes)
	for k := range places {
		at := t.columnAtHand(k)
		if !r.Has(at) && k >= len(t.key)+len(t.home) { // a session may log no more than the key of what it deletes, which is enough
			return t.rowWith("()", places[:len(t.key)+len(t.home)]), nil
		}
		if !r.Has(at) {
			return Row{}, fmt.Errorf("%w: it lacks column %s of %s: binlog_row_image must be FULL", ErrUnlike, t.Columns[at].Name, t)
		}
		var err error
		if buf, err = r.AppendLiteral(buf[:0], at); err != nil {
			return Row{}, fmt.Errorf("column %s of %s: %w", t.Columns[at].Name, t, err)
		}
		places[k] = string(buf)
	}
	return t.rowWith("()", places), nil
}

func (t *Table) unlike(r *event.Row) error {
	return fmt.Errorf("%w: table %s has %d columns, and the stream has %d: it was altered", ErrUnlike, t, len(t.Columns), r.Len())
}

// placeBytes is room for a usual key.
const placeBytes = 64

// rowBytes is room for a usual row.
const rowBytes = 512

// Batch is what many changes of a table's rows come to, in the end. Of each row only the last state counts, so that a batch may be written in any order, by statements for
// many rows, and again if nobody knows whether it was written.
//
// The table must be Walkable. What is written to must have been equal to the source before the changes, or a part of it; then no unique key stands in the way.
type Batch struct {
	// Mingled says that the target may have rows of other sources between those that are filled in.
	Mingled bool

	table *Table
	rows  map[string]*state
	// order has the rows, as they came until they are written.
	order  []*state
	filled []string
}

// state is what is known of a row.
type state struct {
	place Place
	now   Row
	// stood says that a row was there before, which must go if there is none now, and home and unique are what that had.
	stood        bool
	home, unique Place
	// fresh says that the first change made the row.
	fresh bool
}

// NewBatch makes an empty batch.
func (t *Table) NewBatch() *Batch { return &Batch{table: t} }

func (b *Batch) state(at Place) *state {
	key := at.id()
	s, ok := b.rows[key]
	if !ok {
		if b.rows == nil {
			b.rows = map[string]*state{}
		}
		s = &state{place: at}
		b.rows[key] = s
		b.order = append(b.order, s)
	}
	return s
}

// Change adds a change: before is none for a row that is new, after for one that is gone.
func (b *Batch) Change(before, after Row) {
	if after.edit.columns != 0 {
		s := b.state(after.key)
		if s.stood || s.fresh { // the target lacks more than this edit
			after = after.Whole()
		}
		if !s.stood {
			s.unique = before.unique
		}
		s.stood, s.now = true, after
		return
	}
	if !before.None() {
		s := b.state(before.key)
		if !s.stood {
			s.stood, s.home, s.unique = true, before.home, before.unique
		}
		s.now = Row{}
	}
	if !after.None() {
		s := b.state(after.key)
		s.fresh = s.fresh || !s.stood
		s.now = after
	}
}

// Fill adds a row that was read from the source, at a time within that of the changes: where one of them has touched the row, it says how the row is now, and what was
// read does not count.
func (b *Batch) Fill(r Row) {
	if len(b.rows) > 0 {
		if _, touched := b.rows[r.key.id()]; touched {
			return
		}
	}
	b.filled = append(b.filled, r.text)
}

// Share takes the rows that were filled in away, and gives them to n batches, about as many to each.
func (b *Batch) Share(n int) []*Batch {
	out := make([]*Batch, 0, n)
	for rows := range slices.Chunk(b.filled, (len(b.filled)+n-1)/n+1) {
		out = append(out, &Batch{Mingled: b.Mingled, table: b.table, filled: rows})
	}
	b.filled = nil
	return out
}

// Filled is how many rows were filled in.
func (b *Batch) Filled() int { return len(b.filled) }

// staggered are the rows that were filled in, in the order in which they are written: if they are Mingled, each second one first. InnoDB splits a full page right behind a row that is the
// neighbour of the one before, expecting more to follow, and else in the middle. Between another source's rows the first leaves pages nearly empty for good: of two sources, 2.4 times as many
// pages as they have, against 1.5 this way. Where nobody's rows are between them it costs a few percent.
func (b *Batch) staggered() []string {
	if !b.Mingled {
		return b.filled
	}
	out := make([]string, 0, len(b.filled))
	for first := range 2 {
		for i := first; i < len(b.filled); i += 2 {
			out = append(out, b.filled[i])
		}
	}
	return out
}

// Statements are what the batch comes to: rows that are gone are deleted first, and then those that are there now are written, which takes the place of what stood in the way of
// their unique keys: rows that have changed too. Each is at most about so many bytes long.
//
// In a Shared table a change concerns a row only as long as it is still the source's, and takes no other row's place. With the statements for it come their claims: if fewer rows
// are written than those have, others stood in the way. UPDATEs and upserts have claims too.
func (b *Batch) Statements(most int) iter.Seq2[string, *Claim] {
	var gone []string
	var now []*Row
	var changed, fresh []Row
	names := b.table.quotedKey()
	shared := b.table.home != nil
	listed := !shared && b.table.counted()
	// Neighbours are written together, which spares the server most of its way to them. For numbers it is their order.
	slices.SortFunc(b.order, func(a, b *state) int {
		return cmp.Or(cmp.Compare(len(a.place[0]), len(b.place[0])), slices.Compare(a.place, b.place))
	})
	for _, s := range b.order {
		switch {
		case !s.stood || !s.now.None() && (!shared || s.fresh):
		case listed:
			gone = append(gone, s.place[0])
		default:
			gone = append(gone, b.table.is(names, s.place, s.home[:min(len(s.home), len(b.table.home))]))
		}
		switch {
		case s.now.None():
		case shared && s.fresh:
			fresh = append(fresh, s.now)
		case shared:
			changed = append(changed, s.now)
		default:
			now = append(now, &s.now)
		}
	}
	now, edited := edits(now)
	var upserted []*Row
	if len(b.table.others.keys) > 0 {
		now, upserted = nil, now
	}
	there := texts(now)
	if !b.table.filed { // see File
		there = append(there, b.staggered()...)
	}
	return func(yield func(string, *Claim) bool) {
		plain := func(sql string, _, _ int) bool { return yield(sql, nil) }
		_ = b.table.deletes(gone, listed, most, plain) && b.table.upserts(upserted, most, yield) && pack(b.table.Into("REPLACE"), there, ", ", most, plain) &&
			b.table.updates(edited, most, yield) && b.table.claims(fresh, true, most, yield) && b.table.claims(changed, false, most, yield)
	}
}

// mostConditions is how many rows a DELETE names by a condition each. Servers try one after the other on each row that they find: a row takes 30 µs among 200, and 200 µs among 2,400. Fewer
// gain little, and cost round trips.
const mostConditions = 200

// deletes removes rows by their conditions, or if they are listed by the numbers that are their keys, which servers make less work of.
func (t *Table) deletes(gone []string, listed bool, most int, yield func(sql string, from, to int) bool) bool {
	begin, between, end, n := "DELETE FROM "+t.String()+" WHERE ", " OR ", "", mostConditions
	if listed {
		begin, between, end, n = begin+t.quotedKey()[0]+" IN (", ", ", ")", mostListed
	}
	for some := range slices.Chunk(gone, n) {
		if !pack(begin, some, between, most, func(sql string, from, to int) bool { return yield(sql+end, from, to) }) {
			return false
		}
	}
	return true
}

// is is the condition for a row by its key, whose columns have these names, and by what tells whose it is. Of all forms it is the one with which both families look up many rows in the
// index. Texts that are equal only for the collation are two keys, as they are for vindexes.
func (t *Table) is(names []string, place, home Place) string {
	var b strings.Builder
	exactly := func(c *Column, name, literal string) {
		if c.class() == text {
			name, literal = "CAST("+name+" AS BINARY)", "CAST("+literal+" AS BINARY)"
		}
		b.WriteString(" AND " + name + " <=> " + c.equal(literal))
	}
	for i, name := range names {
		if i > 0 {
			b.WriteString(" AND ")
		}
		c := &t.Columns[t.key[i]]
		b.WriteString(name + " = " + c.equal(place[i]))
		if c.class() == text {
			exactly(c, name, place[i])
		}
	}
	for i, own := range home {
		c := &t.Columns[t.home[i]]
		exactly(c, value.Ident(c.Name), own)
	}
	return b.String()
}

// Into is the beginning of a statement that writes rows, up to the first of them; verb is INSERT or REPLACE.
func (t *Table) Into(verb string) string {
	var names []string
	for _, at := range t.Written() {
		names = append(names, value.Ident(t.Columns[at].Name))
	}
	return verb + " INTO " + t.String() + " (" + strings.Join(names, ", ") + ") VALUES "
}

// pack makes statements of lists of rows that are about as long as they may be, until nobody wants more. from and to are the rows of each.
func pack(begin string, rows []string, between string, most int, yield func(sql string, from, to int) bool) bool {
	for from := 0; from < len(rows); {
		to, size := from+1, len(begin)+len(rows[from])
		for to < len(rows) && size+len(between)+len(rows[to]) <= most {
			size += len(between) + len(rows[to])
			to++
		}
		var b strings.Builder
		b.Grow(size)
		b.WriteString(begin)
		for i, r := range rows[from:to] {
			if i > 0 {
				b.WriteString(between)
			}
			b.WriteString(r)
		}
		if !yield(b.String(), from, to) {
			return false
		}
		from = to
	}
	return true
}
