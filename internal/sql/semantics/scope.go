package semantics

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// clause is the part of a block that an expression is in. It determines which names are visible.
type clause uint8

const (
	inWhere clause = iota // also FROM
	inItems
	inGroup
	inHaving
	inWindow
	inOrder
)

// scope is one level of name resolution: a clause of a block, a WITH clause, or a query's result.
type scope struct {
	parent *scope
	unit   *Unit

	block  *Block
	from   *From // the visible tables
	clause clause

	ctes     *parse.With
	declared int       // number of visible entries of ctes
	defining []*Source // the uses of ctes whose definitions are being bound

	result *Query
}

func (s *scope) in(c clause) *scope {
	out := *s
	out.clause = c
	return &out
}

func (s *scope) over(f *From) *scope {
	out := *s
	out.from = f
	return &out
}

// with returns the scope in which the definitions of w, which may be nil, are visible.
func (s *scope) with(w *parse.With) *scope {
	if w == nil {
		return s
	}
	return &scope{parent: s, unit: s.unit, ctes: w, declared: len(w.CTEs)}
}

func (b *binder) unresolved(name string) { b.Unresolved[strings.ToLower(name)] = true }

// record stores the meaning of a column reference and returns it.
func (b *binder) record(c *parse.ColumnRef, sc *scope, ref Ref) Ref {
	sc.unit.Refs[c] = ref
	// A plan must then keep every column of this name for the server to choose from.
	if ref == (Ref{}) {
		b.unresolved(c.Name.Name)
	}
	return ref
}

func isOpen(s *Source) bool { return s.Open }

func (c *Column) invisible() bool { return c.Def != nil && c.Def.Invisible }

// visible returns the columns and sources of f that a qualifier, which may be empty, selects.
func (b *binder) visible(f *From, table parse.TableName) (columns []*Column, sources []*Source) {
	if f == nil {
		return nil, nil
	}
	if table.Name.Name == "" {
		return f.columns, f.sources
	}
	countSearch(b.Meter, table.Name.Name, len(f.sources))
	for _, s := range f.sources {
		if b.isNamedBy(s, table) {
			columns = append(columns, s.Columns...)
			sources = append(sources, s)
		}
	}
	return columns, sources
}

// isNamedBy reports whether the qualifier of a column, which has a table, selects s.
func (b *binder) isNamedBy(s *Source, qualifier parse.TableName) bool {
	database := qualifier.Schema.Name
	switch {
	case !b.sameName(s, s.Name, qualifier.Name.Name):
		return false
	case database == "":
		return true
	// A derived table has no database. MySQL lets it match any, and MariaDB none.
	case s.Schema == "":
		return !b.env.Mode.MariaDB
	}
	return b.sameName(s, s.Schema, database)
}

// sameName compares table or database names as the servers of s do.
func (b *binder) sameName(s *Source, x, y string) bool {
	if x == y {
		return true
	}
	if !strings.EqualFold(x, y) {
		return false
	}
	// Case matters unless the servers run with lower_case_table_names.
	name := b.env.Database
	if s.Table != nil {
		name = s.Table.Database.Name
	}
	db := b.env.Catalog.Database(name)
	return s.Kind == System || db != nil && db.FoldNames
}

// The lookup functions report found if the search must not continue. The Ref is then zero if the
// name is ambiguous or may belong to a source with unknown columns.

// lookupColumn searches the tables of one scope.
func (b *binder) lookupColumn(c *parse.ColumnRef, s *scope) (ref Ref, found bool) {
	columns, sources := b.visible(s.from, c.Table)
	// An ambiguous name also ends the search, without a column.
	if column, matches := b.findColumn(columns, c.Name.Name); matches > 0 {
		return Ref{Column: column}, true
	}
	open := slices.IndexFunc(sources, isOpen)
	if open < 0 {
		return Ref{}, false
	}
	// A table with unknown columns is assumed to have the name, if nothing else can have it.
	item, named := b.lookupOutput(c, s.block.Outputs)
	isSameColumn := item.Column != nil && strings.EqualFold(item.Column.Name, c.Name.Name)
	mayBeAlias := named && s.clause > inItems && !isSameColumn
	mayBeOuter := c.Table.Name.Name == "" && s.block.Parent != nil
	if mayBeAlias || mayBeOuter || slices.ContainsFunc(sources[open+1:], isOpen) {
		return Ref{}, true
	}
	return Ref{Column: sources[open].assume(c.Name.Name)}, true
}

// assume returns the named column of an open source, and adds it if necessary.
func (s *Source) assume(name string) *Column {
	if s.Column(name) == nil {
		s.Columns = append(s.Columns, &Column{Source: s, Name: name})
	}
	return s.Column(name)
}

// findColumn returns the number of columns with the name, and the column if there is exactly one.
func (b *binder) findColumn(columns []*Column, name string) (match *Column, n int) {
	countSearch(b.Meter, name, len(columns))
	for _, c := range columns {
		// A list may contain one column twice, as for GROUP BY a, a.
		if c != nil && c != match && strings.EqualFold(c.Name, name) {
			match = c
			n++
		}
	}
	if n > 1 {
		return nil, n
	}
	return match, n
}

// lookupOutput searches the names of a select list.
func (b *binder) lookupOutput(c *parse.ColumnRef, outputs []*Output) (ref Ref, found bool) {
	if c.Table.Name.Name != "" { // an alias has no qualifier
		return Ref{}, false
	}
	countSearch(b.Meter, c.Name.Name, len(outputs))
	for _, o := range outputs {
		switch {
		case !strings.EqualFold(o.Name, c.Name.Name):
		case !found:
			ref = Ref{Column: o.Column, Output: o}
			found = true
		case o.Column == nil || o.Column != ref.Column: // ambiguous, unlike SELECT a, a
			return Ref{}, true
		}
	}
	return ref, found
}

// lookupAmong searches a subset of the block's columns. It may modify the list, which may have
// nils.
func (b *binder) lookupAmong(c *parse.ColumnRef, columns []*Column) (Ref, bool) {
	isQualified := c.Table.Name.Name != ""
	b.Meter.Work(len(columns))
	columns = slices.DeleteFunc(columns, func(x *Column) bool {
		return x == nil || isQualified && !b.isNamedBy(x.Source, c.Table)
	})
	column, matches := b.findColumn(columns, c.Name.Name)
	return Ref{Column: column}, matches > 0
}

// lookupSelected searches a select list by alias, and then by the names behind the aliases.
func (b *binder) lookupSelected(c *parse.ColumnRef, blk *Block) (Ref, bool) {
	if ref, found := b.lookupOutput(c, blk.Outputs); found {
		return ref, true
	}
	var columns []*Column
	for _, o := range blk.Outputs {
		columns = append(columns, o.Column)
	}
	return b.lookupAmong(c, columns)
}

// lookupHaving searches the grouping columns and then the select list.
func (b *binder) lookupHaving(c *parse.ColumnRef, s *scope) (Ref, bool) {
	var columns []*Column
	for _, t := range s.block.Group {
		columns = append(columns, t.Column)
	}
	// HAVING sees only the values that a group has.
	grouped, inGroup := b.lookupAmong(c, columns)
	selected, inList := b.lookupSelected(c, s.block)
	switch {
	case inGroup && inList && grouped.Column != selected.Column:
		// The name is ambiguous, so leave the choice to a server.
		return Ref{}, true
	case inList:
		return selected, true
	case inGroup:
		return grouped, true
	}
	_, found := b.lookupColumn(c, s) // valid only within an aggregate in a subquery
	return Ref{}, found
}

// resolve binds a column in an expression, searching from the innermost scope outwards.
func (b *binder) resolve(c *parse.ColumnRef, sc *scope) Ref {
	for s := sc; s != nil; s = s.parent {
		switch {
		case s.result != nil:
			// After a set operation, only its result is visible. For parentheses, see resultOrder.
			if len(s.result.Arms) != 2 {
				return Ref{}
			}
			ref, _ := b.lookupOutput(c, s.result.Outputs)
			return ref
		case s.block == nil: // a WITH clause
			continue
		case s.clause == inHaving:
			if ref, found := b.lookupHaving(c, s); found {
				return ref
			}
			continue
		}
		// Within an expression, a column takes precedence over an alias.
		ref, isColumn := b.lookupColumn(c, s)
		item, isOutput := b.lookupOutput(c, s.block.Outputs)
		if isColumn {
			// In a window, the flavors disagree about that. The alias may belong to a later item.
			if s.clause == inWindow {
				namesOtherItem := isOutput && item.Column != ref.Column
				if namesOtherItem || !isOutput && s.hasAlias(c) {
					return Ref{}
				}
			}
			return ref
		}
		// The select list sees its own aliases only from within a subquery.
		inOwnList := s.clause == inItems && s == sc
		if isOutput && s.clause != inWhere && !inOwnList {
			return item
		}
	}
	return Ref{}
}

// hasAlias reports whether a select item, which may not be bound yet, has c as its alias.
func (s *scope) hasAlias(c *parse.ColumnRef) bool {
	if c.Table.Name.Name != "" || s.block.Select == nil {
		return false
	}
	countSearch(s.unit.Meter, c.Name.Name, len(s.block.Select.Items))
	return slices.ContainsFunc(s.block.Select.Items,
		func(item parse.SelectItem) bool { return strings.EqualFold(item.Alias.Name, c.Name.Name) })
}

// resolveTerm binds a name that is a whole key. ORDER BY prefers the select list, and GROUP BY
// prefers the tables.
func (b *binder) resolveTerm(c *parse.ColumnRef, sc *scope) Ref {
	item, selected := b.lookupSelected(c, sc.block)
	if !selected || c.Table.Name.Name != "" {
		return b.resolve(c, sc)
	}
	ambiguous := item == (Ref{})
	byOutputName := item.Output != nil // and not by the column behind an alias
	if ambiguous || byOutputName && sc.clause != inGroup {
		return item
	}
	// In SELECT a + 1 AS a ... GROUP BY a, the key is the table's column.
	if ref, _ := b.lookupColumn(c, sc); ref.Column != nil || !byOutputName {
		return ref
	}
	return item
}
