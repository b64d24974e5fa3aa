package cdc

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Snapshot decides which existing rows and which changes a feed delivers, so that applying them in
// order reproduces the tables. It performs no I/O, and a nil Snapshot admits all changes.
//
// The caller advances it in steps. It calls BeginStep, reads from the server, passes all changes up
// to the end of the binlog through Statement and Admit, and then completes the step unless it is
// Stale. A row that changed meanwhile is left out of its chunk, because the change has delivered a
// version that is at least as new. This is the watermark method of package copier.
//
// The changes to a table are withheld until its turn, because the rows that are read include them.
type Snapshot struct {
	filter *Filter
	parts  []*part // the first is being read
	stale  bool
	chunk  *Chunk
	// placements caches the result of locator for each table, while its columns are the same.
	placements map[string]cachedLocator
}

// part is the progress for the rows of one key range.
type part struct {
	*changev1.SnapshotProgress
	keys vindex.KeyRange
}

// NewSnapshot continues the snapshot in the filter's request.
func NewSnapshot(f *Filter) (*Snapshot, error) {
	s := &Snapshot{filter: f, placements: map[string]cachedLocator{}}
	for _, p := range f.req.GetSnapshot() {
		keys, err := vindex.ParseShardName(cmp.Or(p.GetKeyRange(), "-"))
		if err != nil {
			return nil, fmt.Errorf("%w: invalid key range in the cursor: %w", ErrFilter, err)
		}
		s.parts = append(s.parts, &part{proto.CloneOf(p), keys})
	}
	return s, nil
}

// Running reports whether rows remain to be read.
func (s *Snapshot) Running() bool { return s != nil && len(s.parts) > 0 }

// Progress returns the state after all that was admitted and completed. It is valid until the next
// call of another method.
func (s *Snapshot) Progress() *changev1.Snapshot {
	if s == nil {
		return nil
	}
	out := new(changev1.Snapshot)
	for _, p := range s.parts {
		out.Remaining = append(out.Remaining, p.SnapshotProgress)
	}
	return out
}

// awaits reports whether a table's turn has yet to come.
func (p *part) awaits(table string) bool {
	return slices.Contains(p.Again, table) || table > p.GetPassed() && !slices.Contains(p.Skip, table)
}

func (p *part) setAwaits(table string, awaits bool) {
	is := func(name string) bool { return name == table }
	p.Again = slices.DeleteFunc(p.Again, is)
	p.Skip = slices.DeleteFunc(p.Skip, is)
	if later := table > p.GetPassed(); awaits && !later {
		p.Again = append(p.Again, table)
	} else if !awaits && later {
		p.Skip = append(p.Skip, table)
	}
}

// BeginStep must precede the reads of each step.
func (s *Snapshot) BeginStep() { s.stale, s.chunk = false, nil }

// Stale reports whether a statement since BeginStep may have invalidated what was read.
func (s *Snapshot) Stale() bool { return s.stale }

// Table returns the table that is being read in chunks, or "".
func (s *Snapshot) Table() string { return s.parts[0].GetTable() }

// Next returns the next table to read among the existing ones, which must be sorted by name. It
// returns nil if none is left.
func (s *Snapshot) Next(tables []*move.Table) *move.Table {
	for _, t := range tables {
		if _, wanted := s.filter.tableFilter(t.Database, t.Name); wanted && s.parts[0].awaits(t.Name) {
			return t
		}
	}
	return nil
}

// Start completes a step by giving the result of Next its turn. The rows of a table without a key
// must be delivered at once, as of the position at which Start is called.
func (s *Snapshot) Start(t *move.Table) {
	p := s.parts[0]
	if t == nil {
		s.parts = s.parts[1:]
		return
	}
	// A table from Again precedes Passed, which must not move back.
	p.Passed = new(max(p.GetPassed(), t.Name))
	p.Table = nil
	p.After = nil
	p.KeyDigest = nil
	p.Skip = slices.DeleteFunc(p.Skip, func(name string) bool { return name <= p.GetPassed() })
	p.setAwaits(t.Name, false)
	if t.HasKey() {
		p.Table = &t.Name
	}
}

// EndTable completes a step that found the current table to be gone.
func (s *Snapshot) EndTable() { p := s.parts[0]; p.Table, p.After, p.KeyDigest = nil, nil, nil }

// Statement takes note of a statement that the feed reports. A renamed table keeps its progress.
func (s *Snapshot) Statement(database, text string) {
	if !s.Running() {
		return
	}
	s.stale = true
	parsed, _ := parse.Parse([]byte(text), parse.Mode{})
	ddl, ok := parsed.(*parse.DDLStmt)
	if !ok || ddl.Object != "TABLE" {
		return
	}
	// An ALTER TABLE also names a second table if it exchanges a partition.
	renames := ddl.Verb == "RENAME" || slices.ContainsFunc(ddl.Clauses, func(c parse.AlterClause) bool {
		_, ok := c.(*parse.RenameTableClause)
		return ok
	})
	if !renames {
		return
	}
	wanted := func(t parse.TableName) bool {
		_, ok := s.filter.tableFilter(cmp.Or(t.Schema.Name, database), t.Name.Name)
		return ok
	}
	for list := ddl.Tables; len(list) >= 2; list = list[2:] {
		from, to := list[0].Name.Name, list[1].Name.Name
		for _, p := range s.parts {
			if wanted(list[1]) {
				// A table that comes from outside the filter has never been delivered.
				p.setAwaits(to, !wanted(list[0]) || p.awaits(from))
			}
			if wanted(list[0]) && p.GetTable() == from {
				p.Table = &to
				if !wanted(list[1]) {
					p.Table, p.After, p.KeyDigest = nil, nil, nil
				}
			}
		}
	}
}

// Admit returns the changes to deliver, and removes their rows from the current chunk.
func (s *Snapshot) Admit(list []*changev1.Rows) (out []*changev1.Rows, _ error) {
	if !s.Running() {
		return list, nil
	}
	for _, rows := range list {
		rows, err := s.dropUnreached(rows)
		if err != nil {
			return nil, err
		}
		if len(rows.GetChanges()) == 0 {
			continue
		}
		out = append(out, rows)
		if s.chunk != nil && s.chunk.table.Name == rows.GetTable() {
			for _, c := range rows.GetChanges() {
				s.chunk.changed(rows.GetColumns(), c.GetBefore())
				s.chunk.changed(rows.GetColumns(), c.GetAfter())
			}
		}
	}
	return out, nil
}

// dropUnreached removes the row images whose turn has yet to come.
func (s *Snapshot) dropUnreached(rows *changev1.Rows) (*changev1.Rows, error) {
	var ranges []vindex.KeyRange
	for _, p := range s.parts {
		if p.awaits(rows.GetTable()) {
			if p.keys.IsComplete() {
				return nil, nil
			}
			ranges = append(ranges, p.keys)
		}
	}
	if ranges == nil {
		return rows, nil
	}
	locate, err := s.locator(rows.GetTable(), rows.GetColumns())
	if err != nil || locate == nil {
		return rows, err
	}
	out := &changev1.Rows{Table: rows.Table, Columns: rows.GetColumns()}
	for _, c := range rows.GetChanges() {
		kept := &changev1.Change{Before: c.GetBefore(), After: c.GetAfter()}
		for _, image := range []**changev1.Row{&kept.Before, &kept.After} {
			if *image == nil {
				continue
			}
			id, err := locate(*image)
			if err != nil {
				return nil, err
			}
			if slices.ContainsFunc(ranges, func(r vindex.KeyRange) bool { return r.Contains(id) }) {
				*image = nil
			}
		}
		if kept.Before != nil || kept.After != nil {
			out.Changes = append(out.Changes, kept)
		}
	}
	return out, nil
}

// locator returns the keyspace ID of a row.
type locator func(*changev1.Row) ([]byte, error)

type cachedLocator struct {
	firstColumn *changev1.Column // identifies the list of columns
	locate      locator
}

// locator returns nil for a table whose rows are on every shard.
func (s *Snapshot) locator(table string, columns []*changev1.Column) (locator, error) {
	spec, _ := s.filter.tableFilter(s.filter.req.GetDatabase(), table)
	switch cached, ok := s.placements[table]; {
	case spec.GetPinned() != nil:
		return func(*changev1.Row) ([]byte, error) { return spec.GetPinned(), nil }, nil
	case spec.GetPlacement() == nil || len(columns) == 0:
		return nil, nil
	case ok && cached.firstColumn == columns[0]:
		return cached.locate, nil
	}
	t, err := s.filter.describe(s.filter.req.GetDatabase(), table)
	if err != nil || t == nil { // the changes to a dropped table do not matter
		return nil, err
	}
	place, err := t.PlacementFromProto(spec.GetPlacement())
	if err == nil {
		err = cmp.Or(place.CheckStreamable(), CheckKeys(t, spec))
	}
	var positions []int
	for _, name := range spec.GetPlacement().GetColumns() {
		positions = append(positions,
			slices.IndexFunc(columns, func(c *changev1.Column) bool { return strings.EqualFold(c.GetName(), name) }))
	}
	if err == nil && slices.Contains(positions, -1) {
		err = fmt.Errorf("the rows of table %s lack a sharding column", table)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFilter, err)
	}
	locate := func(r *changev1.Row) ([]byte, error) {
		values := make([][]byte, len(positions))
		for i, at := range positions {
			values[i] = r.GetValues()[at].GetText()
		}
		id, _, err := place.KeyspaceIDFromText(values, nil)
		return id, err
	}
	s.placements[table] = cachedLocator{columns[0], locate}
	return locate, nil
}

// Chunk collects the result of one query for existing rows.
type Chunk struct {
	// SQL is the query. It runs in a session with move.SessionSQL.
	SQL string
	// Read counts the rows of the result, and Bytes the memory of those that have not been taken.
	Read, Bytes int

	table   *move.Table
	columns []*changev1.Column
	keys    []vindex.KeyRange // a row must be in all of them
	locate  locator
	rows    []*changev1.Change
	byKey   map[string]int // positions in rows
	lastKey [][]byte
}

// NewChunk prepares to read up to n further rows of the current table, or all rows of a table
// without a key. The table is read from its start again if its key has changed.
func (s *Snapshot) NewChunk(t *move.Table, n int) (_ *Chunk, err error) {
	p := s.parts[0]
	spec, _ := s.filter.tableFilter(t.Database, t.Name)
	if err := CheckKeys(t, spec); err != nil {
		return nil, err
	}
	c := &Chunk{table: t, keys: []vindex.KeyRange{p.keys}, byKey: map[string]int{}}
	var names []string
	for i := range t.Columns {
		if def := &t.Columns[i]; selects(spec, def.Name) {
			names, c.columns = append(names, def.Name), append(c.columns, definedColumn(def, t.KeyColumns()))
		}
	}
	if names == nil {
		return nil, fmt.Errorf("%w: table %s has none of the selected columns", ErrFilter, t.Name)
	}
	if spec.GetPlacement() != nil { // as for changes, the requested range does not filter a pinned table
		c.keys = append(c.keys, s.filter.keyRange)
	}
	if c.keys = slices.DeleteFunc(c.keys, vindex.KeyRange.IsComplete); len(c.keys) > 0 {
		if c.locate, err = s.locator(t.Name, c.columns); err != nil {
			return nil, err
		}
	}
	var after move.Key
	if t.HasKey() && len(p.GetAfter()) > 0 && p.GetKeyDigest() == t.KeyDigest() {
		if after, err = t.ParseKey(p.GetAfter()); err != nil {
			return nil, fmt.Errorf("%w: malformed cursor: %w", ErrFilter, err)
		}
	}
	c.SQL = t.SelectTextSQL(names, after, n)
	// Changes can be matched with the rows of a chunk only by key.
	if t.HasKey() {
		s.chunk = c
	}
	return c, nil
}

// Add copies a row of the result.
func (c *Chunk) Add(values [][]byte) error {
	width := len(values) - len(c.columns)
	c.Read, c.lastKey = c.Read+1, make([][]byte, width)
	for i := range width {
		c.lastKey[i] = bytes.Clone(values[i])
	}
	row := &changev1.Row{Values: make([]*changev1.Value, len(c.columns))}
	size := valueOverheadBytes
	for i, v := range values[width:] {
		row.Values[i] = &changev1.Value{Text: bytes.Clone(v)}
		size += valueOverheadBytes + len(v)
	}
	if c.locate != nil {
		id, err := c.locate(row)
		if err != nil || slices.ContainsFunc(c.keys, func(r vindex.KeyRange) bool { return !r.Contains(id) }) {
			return err
		}
	}
	if width > 0 {
		c.byKey[rowKey(c.columns, row)] = len(c.rows)
	}
	c.rows = append(c.rows, &changev1.Change{After: row})
	c.Bytes += size
	return nil
}

func rowKey(columns []*changev1.Column, row *changev1.Row) string {
	var key []byte
	for i, c := range columns {
		text := row.GetValues()[i].GetText()
		if c.GetKey() {
			// The length keeps ("ab", "c") distinct from ("a", "bc").
			key = append(binary.AppendUvarint(key, uint64(len(text))), text...)
		}
	}
	return string(key)
}

// changed removes the row that has the key of an image, which may be nil.
func (c *Chunk) changed(columns []*changev1.Column, image *changev1.Row) {
	if image == nil {
		return
	}
	if at, ok := c.byKey[rowKey(columns, image)]; ok {
		c.rows[at] = nil
	}
}

// Take returns the rows to deliver and removes them from the chunk. It returns nil if there are
// none.
func (c *Chunk) Take() []*changev1.Rows {
	rows := slices.DeleteFunc(c.rows, func(c *changev1.Change) bool { return c == nil })
	if c.rows, c.byKey, c.Bytes = nil, map[string]int{}, 0; len(rows) == 0 {
		return nil
	}
	return []*changev1.Rows{{Table: &c.table.Name, Columns: c.columns, Changes: rows}}
}

// Advance completes a step by moving past a chunk of the current table. last is true if the table
// has no further rows.
func (s *Snapshot) Advance(c *Chunk, last bool) {
	s.chunk = nil
	if last {
		s.EndTable()
		return
	}
	s.parts[0].After, s.parts[0].KeyDigest = c.lastKey, new(c.table.KeyDigest())
}
