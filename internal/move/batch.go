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

// Row is a row encoded for writing to a target. The zero value means no row.
type Row struct {
	// text is a parenthesized VALUES tuple or a line of LOAD DATA input. key, shardKey and unique
	// hold the literals of the key columns, the sharding columns and uniqueKeys.columns.
	text                  string
	key, shardKey, unique Key
	// edit lists the changed columns if the row results from an update that can be written as an
	// edit.
	edit edit
}

// ErrRowMismatch indicates that the row events in the binlog do not match the table definition.
var ErrRowMismatch = errors.New("binlog row does not match the table definition")

// IsZero reports whether r represents no row.
func (r Row) IsZero() bool { return r.text == "" }

// Key returns the key value of the row.
func (r Row) Key() Key { return r.key }

// Text returns the encoded values of the row.
func (r Row) Text() string { return r.text }

// Size returns the memory used by the row's values, in bytes.
func (r Row) Size() int {
	n := 0
	for _, literal := range r.unique {
		n += len(literal)
	}
	return max(n, len(r.text)) // the literals are substrings of text, if it is set
}

// WritableColumns returns the indexes of all columns that are not generated.
func (t *Table) WritableColumns() []int { return t.writable }

// buildRow encodes a row. literal appends the literal for the column at a given index in the table.
// edited is the column bitmap of the row's edit.
func (t *Table) buildRow(
	buf []byte, edited uint64, appendLiteral func(dst []byte, n, at int) ([]byte, error),
) (Row, []byte, error) {
	var spans [8][2]int
	tracked := t.trackedCount()
	bounds := append(spans[:0], make([][2]int, tracked)...)
	buf = append(buf[:0], '(')
	for n, at := range t.writable {
		if n > 0 {
			buf = append(buf, ", "...)
		}
		begin := len(buf)
		var err error
		if buf, err = appendLiteral(buf, n, at); err != nil {
			return Row{}, buf, err
		}
		if edited&(1<<at) != 0 {
			bounds = append(bounds, [2]int{begin, len(buf)})
		}
		for k := range tracked {
			if t.trackedColumn(k) == at {
				bounds[k] = [2]int{begin, len(buf)}
			}
		}
	}
	buf = append(buf, ')')
	// The literals are substrings of the text, so they need no memory of their own.
	text, literals := string(buf), make(Key, len(bounds))
	for k, b := range bounds {
		literals[k] = text[b[0]:b[1]]
	}
	out := t.newRow(text, literals[:tracked])
	out.edit = edit{edited, literals[tracked:]}
	return out, buf, nil
}

// trackedCount returns how many literals a Row tracks individually. trackedColumn returns the
// column index of the kth one.
func (t *Table) trackedCount() int { return len(t.key) + len(t.shardKey) + len(t.secondary.columns) }

func (t *Table) trackedColumn(k int) int {
	if k < len(t.key) {
		return t.key[k]
	}
	k -= len(t.key)
	if k < len(t.shardKey) {
		return t.shardKey[k]
	}
	return t.secondary.columns[k-len(t.shardKey)]
}

// newRow creates a row from its text and its tracked literals.
func (t *Table) newRow(text string, literals Key) Row {
	keyEnd, shardKeyEnd := len(t.key), len(t.key)+len(t.shardKey)
	return Row{
		text: text, key: literals[:keyEnd:keyEnd], shardKey: literals[keyEnd:shardKeyEnd:shardKeyEnd],
		unique: literals[shardKeyEnd:len(literals):len(literals)],
	}
}

// RowFromEvent encodes a row of a binlog event. The event must have full column metadata (see
// event.Table.Defined), and its columns must match the table.
func (t *Table) RowFromEvent(r *event.Row) (Row, error) {
	out, _, err := t.rowFromEvent(make([]byte, 0, rowBufferSize), r, 0)
	return out, err
}

func (t *Table) rowFromEvent(buf []byte, r *event.Row, edited uint64) (Row, []byte, error) {
	if r == nil {
		return Row{}, buf, nil
	}
	if !t.matchesColumnCount(r.Table()) {
		return Row{}, buf, t.columnCountError(r)
	}
	return t.buildRow(buf, edited, func(dst []byte, _, at int) ([]byte, error) {
		if !r.Has(at) {
			return dst, fmt.Errorf("%w: column %s of %s is missing: binlog_row_image must be FULL",
				ErrRowMismatch, t.Columns[at].Name, t)
		}
		dst, err := r.AppendLiteral(dst, at)
		if err != nil {
			return dst, fmt.Errorf("column %s of %s: %w", t.Columns[at].Name, t, err)
		}
		return dst, nil
	})
}

// keysFromEvent extracts only the key, the sharding key and the unique key values from a binlog
// row. Batch.AddChange needs no more of a before image.
func (t *Table) keysFromEvent(r *event.Row) (Row, error) {
	if r == nil {
		return Row{}, nil
	}
	if !t.matchesColumnCount(r.Table()) {
		return Row{}, t.columnCountError(r)
	}
	literals := make(Key, t.trackedCount())
	buf := make([]byte, 0, keyBufferSize)
	for k := range literals {
		at := t.trackedColumn(k)
		if !r.Has(at) && t.HasKey() && k >= len(t.key)+len(t.shardKey) { // the key is enough
			return t.newRow("()", literals[:len(t.key)+len(t.shardKey)]), nil
		}
		if !r.Has(at) {
			return Row{}, fmt.Errorf("%w: column %s of %s is missing: binlog_row_image must be FULL",
				ErrRowMismatch, t.Columns[at].Name, t)
		}
		var err error
		if buf, err = r.AppendLiteral(buf[:0], at); err != nil {
			return Row{}, fmt.Errorf("column %s of %s: %w", t.Columns[at].Name, t, err)
		}
		literals[k] = string(buf)
	}
	return t.newRow("()", literals), nil
}

func (t *Table) columnCountError(r *event.Row) error {
	return fmt.Errorf("%w: table %s has %d columns but the row event has %d: the table was altered",
		ErrRowMismatch, t, len(t.Columns), r.Len())
}

// keyBufferSize is the initial buffer size for a key.
const keyBufferSize = 64

// rowBufferSize is the initial buffer size for a row.
const rowBufferSize = 512

// Batch holds the net effect of many changes to one table. It keeps only the final state of each
// row. A batch can therefore be written in any order, with multi-row statements, and again if the
// outcome of a write is unknown.
//
// Before the changes, the target must equal the source or a subset of it. Under that condition no
// unique key conflicts occur. Other rules apply to a table without a key (see Streamable).
type Batch struct {
	// Interleaved is true if the target may hold rows from other sources between the copied rows.
	Interleaved bool

	table *Table
	rows  map[string]*rowState
	// order holds the rows in arrival order, until Statements sorts them.
	order  []*rowState
	copied []string
	// counts replaces rows in a table without a key. task is set only by NewTask.
	counts map[string]*rowCount
	task   func(Session) error
	// transient is the row with the highest key that was inserted and then deleted, if the table
	// keeps its counter.
	transient transientRow
}

// transientRow is the last version of a row before its deletion.
type transientRow struct {
	state *rowState
	text  string
}

// rowState is the net change to one row.
type rowState struct {
	key    Key
	latest Row
	// existed is true if an earlier version of the row existed. That version must be deleted if
	// latest is zero. shardKey and unique hold its values.
	existed          bool
	shardKey, unique Key
	// inserted is true if the first change in the batch inserted the row.
	inserted bool
}

// NewBatch creates an empty batch.
func (t *Table) NewBatch() *Batch { return &Batch{table: t} }

func (b *Batch) stateFor(at Key) *rowState {
	key := at.id()
	s, ok := b.rows[key]
	if !ok {
		if b.rows == nil {
			b.rows = map[string]*rowState{}
		}
		s = &rowState{key: at}
		b.rows[key] = s
		b.order = append(b.order, s)
	}
	return s
}

// AddChange adds a row change. before is zero for an insert, and after is zero for a delete.
func (b *Batch) AddChange(before, after Row) {
	if !b.table.HasKey() {
		b.count(before, -1)
		b.count(after, 1)
		return
	}
	if after.edit.columns != 0 {
		s := b.stateFor(after.key)
		if s.existed || s.inserted { // the target also lacks earlier changes to the row
			after = after.WithoutEdit()
		}
		if !s.existed {
			s.unique = before.unique
		}
		s.existed, s.latest = true, after
		return
	}
	// An update is a delete and an insert, which also covers a change of the key. Only the first
	// before image describes the row that the target has.
	if !before.IsZero() {
		s := b.stateFor(before.key)
		if !s.existed {
			s.existed = true
			s.shardKey = before.shardKey
			s.unique = before.unique
		}
		if b.table.keepsCounter && after.IsZero() && s.inserted {
			b.noteTransient(s)
		}
		s.latest = Row{}
	}
	if !after.IsZero() {
		s := b.stateFor(after.key)
		s.inserted = s.inserted || !s.existed
		s.latest = after
	}
}

// noteTransient remembers a row that is about to be deleted, if its key is the highest so far.
func (b *Batch) noteTransient(s *rowState) {
	if s.latest.IsZero() || strings.HasPrefix(s.key[0], "-") {
		return
	}
	if old := b.transient.state; old == nil || compareKeys(s, old) >= 0 {
		b.transient = transientRow{s, s.latest.text}
	}
}

// compareKeys orders rows so that adjacent ones are written together. For keys that are natural
// numbers, this is numeric order.
func compareKeys(a, b *rowState) int {
	return cmp.Or(cmp.Compare(len(a.key[0]), len(b.key[0])), slices.Compare(a.key, b.key))
}

// counterStatements yields statements that show the transient row to the target's counter. In a
// queue, the newest row is often gone before the batch is written, and the target would assign its
// ID again after a cutover.
func (b *Batch) counterStatements(yield func(string, *ConditionalWrite) bool) bool {
	s := b.transient.state
	if s == nil || !s.latest.IsZero() {
		return true
	}
	t := b.table
	// REPLACE could remove another row that now has one of the unique values.
	return yield(t.InsertPrefix("INSERT IGNORE")+b.transient.text, nil) &&
		yield("DELETE FROM "+t.String()+" WHERE "+t.quotedKey()[0]+" = "+s.key[0], nil)
}

// Table returns the table whose changes b holds.
func (b *Batch) Table() *Table { return b.table }

// AddCopied adds a row that was read from the source during the period that the batch's changes
// cover. If a change touched the same row, the change wins and r is discarded.
func (b *Batch) AddCopied(r Row) {
	if len(b.rows) > 0 {
		if _, touched := b.rows[r.key.id()]; touched {
			return
		}
	}
	b.copied = append(b.copied, r.text)
}

// DivideCopied removes the copied rows from b and divides them evenly among up to n new batches.
func (b *Batch) DivideCopied(n int) []*Batch {
	out := make([]*Batch, 0, n)
	for rows := range slices.Chunk(b.copied, (len(b.copied)+n-1)/n+1) {
		out = append(out, &Batch{Interleaved: b.Interleaved, table: b.table, copied: rows})
	}
	b.copied = nil
	return out
}

// CopiedRows returns the number of copied rows in the batch.
func (b *Batch) CopiedRows() int { return len(b.copied) }

// copiedInWriteOrder returns the copied rows in the order in which to write them. If the batch is
// Interleaved, every second row comes first.
//
// For sequential inserts InnoDB splits a full page right after the new row, and otherwise in the
// middle. Between the rows of another source, sequential splits leave pages almost empty
// permanently. A merge of two sources then needs 2.4 times their page count, compared with 1.5
// times in this order. The order costs a few percent if there are no rows in between.
func (b *Batch) copiedInWriteOrder() []string {
	if !b.Interleaved {
		return b.copied
	}
	out := make([]string, 0, len(b.copied))
	for first := range 2 {
		for i := first; i < len(b.copied); i += 2 {
			out = append(out, b.copied[i])
		}
	}
	return out
}

// Statements returns the SQL that applies the batch. Deletes come first. The remaining rows are
// then written and replace any row that conflicts on a unique key, since such a row has also
// changed. Each statement is limited to about maxBytes.
//
// In a MultiSource table, a change applies only while the target row still belongs to this source,
// and it never replaces another row. Those statements come with a ConditionalWrite: if they affect
// fewer rows than it lists, there was a conflict. UPDATEs and upserts also come with one.
func (b *Batch) Statements(maxBytes int) iter.Seq2[string, *ConditionalWrite] {
	var deleted []string
	var live []*Row
	var changed, inserted []Row
	names := b.table.quotedKey()
	multiSource := b.table.shardKey != nil
	useInList := !multiSource && b.table.hasIntegerKey()
	// Write adjacent rows together to save index traversals.
	slices.SortFunc(b.order, compareKeys)
	for _, s := range b.order {
		// Writing a row normally replaces its old version. In a MultiSource table it must not
		// replace anything, so the version of this source is deleted first.
		replacesOld := !s.latest.IsZero() && (!multiSource || s.inserted)
		switch {
		case !s.existed, replacesOld:
		case useInList:
			deleted = append(deleted, s.key[0])
		default:
			deleted = append(deleted,
				b.table.rowCondition(names, s.key, s.shardKey[:min(len(s.shardKey), len(b.table.shardKey))]))
		}
		switch {
		case s.latest.IsZero():
		case multiSource && s.inserted:
			inserted = append(inserted, s.latest)
		case multiSource:
			changed = append(changed, s.latest)
		default:
			live = append(live, &s.latest)
		}
	}
	live, edited := groupEdits(live)
	var upserted []*Row
	// With several unique keys, REPLACE would make concurrent sessions block each other (see
	// upserts).
	if len(b.table.secondary.keys) > 0 {
		live, upserted = nil, live
	}
	replaced := rowTexts(live)
	if !b.table.useLoadData { // see LoadData
		replaced = append(replaced, b.copiedInWriteOrder()...)
	}
	return func(yield func(string, *ConditionalWrite) bool) {
		plain := func(sql string, _, _ int) bool { return yield(sql, nil) }
		t := b.table
		// Deletes come first, so that the unique values of deleted rows are free again.
		for _, emit := range []func() bool{
			func() bool { return b.multisetStatements(maxBytes, plain) },
			func() bool { return t.deletes(deleted, useInList, maxBytes, plain) },
			func() bool { return t.upserts(upserted, maxBytes, yield) },
			func() bool { return packStatements(t.InsertPrefix("REPLACE"), replaced, ", ", maxBytes, plain) },
			func() bool { return t.updates(edited, maxBytes, yield) },
			func() bool { return t.conditionalInserts(inserted, true, maxBytes, yield) },
			func() bool { return t.conditionalInserts(changed, false, maxBytes, yield) },
			func() bool { return b.counterStatements(yield) },
		} {
			if !emit() {
				return
			}
		}
	}
}

// maxDeleteConditions limits the OR-ed row conditions in one DELETE. The server evaluates them in
// sequence for every row it finds: a row costs 30 µs with 200 conditions and 200 µs with 2,400. A
// lower limit gains little and adds round trips.
const maxDeleteConditions = 200

// deletes yields DELETE statements. deleted holds one condition per row or, if useInList is true,
// integer keys for an IN list, which is cheaper for the server.
func (t *Table) deletes(
	deleted []string, useInList bool, maxBytes int, yield func(sql string, from, to int) bool,
) bool {
	begin := "DELETE FROM " + t.String() + " WHERE "
	separator := " OR "
	end := ""
	n := maxDeleteConditions
	if useInList {
		begin += t.quotedKey()[0] + " IN ("
		separator = ", "
		end = ")"
		n = maxInListSize
	}
	for chunk := range slices.Chunk(deleted, n) {
		if !packStatements(begin, chunk, separator, maxBytes, func(sql string, from, to int) bool {
			return yield(sql+end, from, to)
		}) {
			return false
		}
	}
	return true
}

// rowCondition returns the condition that matches a row by its key and sharding key. names are the
// quoted key columns. This is the form for which both MySQL and MariaDB use the index when many
// rows are listed. Strings that are equal only under their collation count as different keys, as
// they do for vindexes.
func (t *Table) rowCondition(names []string, key, shardKey Key) string {
	var b strings.Builder
	exactly := func(c *Column, name, literal string) {
		if c.class == classText {
			name = "CAST(" + name + " AS BINARY)"
			literal = "CAST(" + literal + " AS BINARY)"
		}
		b.WriteString(" AND " + name + " <=> " + c.equalityOperand(literal))
	}
	for i, name := range names {
		if i > 0 {
			b.WriteString(" AND ")
		}
		c := &t.Columns[t.key[i]]
		b.WriteString(name + " = " + c.equalityOperand(key[i]))
		if c.class == classText {
			// The comparison above can use the index. This one excludes other spellings.
			exactly(c, name, key[i])
		}
	}
	for i, literal := range shardKey {
		c := &t.Columns[t.shardKey[i]]
		exactly(c, value.Ident(c.Name), literal)
	}
	return b.String()
}

// InsertPrefix returns the start of a statement, up to and including VALUES. verb is INSERT or
// REPLACE.
func (t *Table) InsertPrefix(verb string) string {
	var names []string
	for _, at := range t.WritableColumns() {
		names = append(names, value.Ident(t.Columns[at].Name))
	}
	return verb + " INTO " + t.String() + " (" + strings.Join(names, ", ") + ") VALUES "
}

// Inserts joins the results of Row.Text into statements of about maxBytes. prefix is a result of
// InsertPrefix.
func Inserts(prefix string, rows []string, maxBytes int) iter.Seq[string] {
	return func(yield func(string) bool) {
		packStatements(prefix, rows, ", ", maxBytes, func(sql string, _, _ int) bool { return yield(sql) })
	}
}

// packStatements joins rows into statements of about maxBytes until yield returns false. Each
// statement contains rows[from:to].
func packStatements(
	begin string, rows []string, separator string, maxBytes int, yield func(sql string, from, to int) bool,
) bool {
	for from := 0; from < len(rows); {
		to, size := from+1, len(begin)+len(rows[from])
		for to < len(rows) && size+len(separator)+len(rows[to]) <= maxBytes {
			size += len(separator) + len(rows[to])
			to++
		}
		var b strings.Builder
		b.Grow(size)
		b.WriteString(begin)
		for i, r := range rows[from:to] {
			if i > 0 {
				b.WriteString(separator)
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
