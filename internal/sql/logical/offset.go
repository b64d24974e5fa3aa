package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Seek describes a statement with a large OFFSET that returns at most one row for each row of a
// table. A narrow query can then skip the rows, and find the keys of those that remain.
type Seek struct {
	Table *semantics.Source
	Key   []*semantics.Column // tells apart the table's rows on all shards
	// Distinct is true if the join repeats the table's rows, which the statement combines again.
	Distinct      bool
	Count, Offset int64
}

const (
	// minSeekOffset is the OFFSET below which the skipped rows cost less than a second query.
	minSeekOffset = 100
	// maxSeekCount bounds the keys, which become one condition, and the rows, which are buffered.
	maxSeekCount = 2000
)

// FindSeek returns the Seek for the statement, or nil. It must precede Decompose.
func (t *Tree) FindSeek() *Seek {
	s := t.Selects[t.Root.Block]
	if s == nil || s.Limit == nil || s.Limit.Offset == nil {
		return nil
	}
	// Both queries evaluate the conditions, and must agree.
	if !s.limitsRows() || t.Effect != Pure || t.CalcFound() {
		return nil
	}
	// The narrow query has only FROM, WHERE and ORDER BY, with qualified columns.
	if s.With != nil || s.Having() != nil || len(t.Unresolved) > 0 {
		return nil
	}
	names := map[string]bool{}
	for _, source := range s.Sources {
		isKnownTable := source.Stored() && !source.Open && source.Def != nil
		if !isKnownTable || names[source.Name] {
			return nil
		}
		names[source.Name] = true
	}
	// On MariaDB, GROUP BY without ORDER BY gives an order that the narrow query would lack.
	if s.Grouped() && (s.Distinct() || len(s.Order) == 0) {
		return nil
	}

	for _, table := range s.Join.Inputs {
		seek := t.seekIn(s, table)
		if seek == nil {
			continue
		}
		var ok bool
		seek.Count, seek.Offset, ok = t.Bounds(s.Query)
		skipsMost := seek.Offset >= max(minSeekOffset, seek.Count)
		if !ok || !skipsMost || seek.Count > maxSeekCount {
			return nil
		}
		return seek
	}
	return nil
}

// seekIn returns a Seek without its bounds if s returns at most one row for each row of table.
func (t *Tree) seekIn(s *Select, table *semantics.Source) *Seek {
	key := rowKey(table)
	if key == nil {
		return nil
	}
	determined := t.determinedBy(s, table)
	isDetermined := func(term semantics.Term) bool {
		if term.Column != nil {
			return slices.Contains(determined, term.Column.Source)
		}
		return term.Expr != nil && t.plain(s.Unit, term.Expr, determined)
	}
	// In the narrow query, a constant could be taken for a position.
	canSortBy := func(term semantics.Term) bool {
		return isDetermined(term) && (term.Column != nil || !t.plain(s.Unit, term.Expr, nil))
	}
	if !all(s.Order, canSortBy) {
		return nil
	}

	seek := &Seek{Table: table, Key: key, Distinct: len(determined) < len(s.Sources)}
	if s.Grouped() || s.Distinct() {
		// Each row of the table must form exactly one group.
		groupKeys := s.Group
		if s.Distinct() {
			groupKeys = s.outputTerms()
		}
		var columns []*semantics.Column
		for _, term := range groupKeys {
			columns = append(columns, term.Column)
		}
		if !all(groupKeys, isDetermined) || !identifies(columns, table) {
			return nil
		}
	} else if seek.Distinct {
		return nil
	}

	// Nothing is saved if the narrow query returns all that the client wants.
	isNarrow := func(o *semantics.Output) bool {
		sorts := slices.ContainsFunc(s.Order, func(term semantics.Term) bool { return term.Column == o.Column })
		return o.Column != nil && (sorts || slices.Contains(key, o.Column))
	}
	if all(s.Outputs, isNarrow) {
		return nil
	}
	return seek
}

// rowKey returns the primary key of s with its sharding columns, or nil if it has none or literals
// cannot express their values.
func rowKey(s *semantics.Source) (key []*semantics.Column) {
	primary := s.Def.PrimaryKey()
	if primary == nil || s.Def.Versioned {
		return nil
	}
	for _, part := range primary.Parts {
		key = append(key, s.Column(part.Column))
	}
	// A server enforces the primary key only among its own rows.
	for _, c := range s.Columns {
		isShardingColumn := s.Kind == semantics.Sharded && s.Table.Primary().Index(c.Name) >= 0
		if isShardingColumn && !slices.Contains(key, c) {
			key = append(key, c)
		}
	}
	if !all(key, func(c *semantics.Column) bool { return c != nil && filterable(c) }) {
		return nil
	}
	return key
}

// determinedBy returns table and the sources of s that have at most one row for each of its rows,
// because they are joined by their unique keys.
func (t *Tree) determinedBy(s *Select, table *semantics.Source) []*semantics.Source {
	determined := []*semantics.Source{table}
	isDetermined := func(c *semantics.Column) bool { return slices.Contains(determined, c.Source) }
	for before := 0; before != len(determined); {
		before = len(determined)
		for _, source := range s.Sources {
			if slices.Contains(determined, source) || source.Def.Versioned {
				continue
			}
			classes := t.facts(t.home[source]).classes
			isFixed := func(c *semantics.Column) bool { return slices.ContainsFunc(classes[c], isDetermined) }
			if hasUniqueKey(source, isFixed) {
				determined = append(determined, source)
			}
		}
	}
	return determined
}

// SkipsOffset reports whether the OFFSET of q has been applied by locating the rows; see Located.
func (t *Tree) SkipsOffset(q *semantics.Query) bool { return t.Located != nil && q == t.Root }

// OffsetSpan returns the part of a LIMIT clause that gives the offset, with its separator.
func OffsetSpan(limit *parse.Limit) parse.Span {
	if limit.Fetch.End > 0 { // OFFSET 100 ROWS FETCH NEXT 20 ROWS ONLY
		return parse.Span{Start: limit.Start, End: limit.Fetch.Start}
	}
	count, offset := limit.Count.Range(), limit.Offset.Range()
	if offset.Start < count.Start { // LIMIT 100, 20
		return parse.Span{Start: offset.Start, End: count.Start}
	}
	return parse.Span{Start: count.End, End: offset.End}
}
