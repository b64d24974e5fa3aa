package compare

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// determined is what the rows of a block have in common if they agree in some terms.
type determined struct {
	// columns are equal under their collations.
	columns map[*semantics.Column]bool
	// sources contribute the same row.
	sources map[*semantics.Source]bool
	// notNull has the columns that an equality compares.
	notNull map[*semantics.Column]bool
}

// determinedBy follows the equalities and unique keys of a block from the given terms.
func determinedBy(b *semantics.Block, terms []semantics.Term) *determined {
	d := &determined{
		columns: map[*semantics.Column]bool{}, sources: map[*semantics.Source]bool{},
		notNull: map[*semantics.Column]bool{},
	}
	for _, term := range terms {
		if term.Column != nil {
			d.columns[term.Column] = true
		}
	}
	size := func() int { return len(d.columns) + len(d.sources) + len(d.notNull) }
	for before := -1; size() != before; {
		before = size()
		d.addEqualities(b, b.Where, nil)
		d.addJoins(b, b.From)
		for _, s := range b.Sources {
			if d.hasKeyOf(s) {
				d.sources[s] = true
				for _, c := range s.Columns {
					d.columns[c] = true
				}
			}
		}
	}
	return d
}

func (d *determined) addJoins(b *semantics.Block, f *semantics.From) {
	if f == nil || f.Source != nil {
		return
	}
	d.addJoins(b, f.Left)
	// The condition of an outer join says nothing about its left side, and whether it has a match
	// can depend on any column of that side.
	if f.Outer && !d.hasAll(f.Left) {
		return
	}
	d.addJoins(b, f.Right)
	var only *semantics.From
	if f.Outer {
		only = f.Right
	}
	d.addEqualities(b, f.On, only)
	for _, pair := range f.Using {
		d.addPair(pair[0], pair[1], only)
		d.addPair(pair[1], pair[0], only)
	}
}

// addEqualities applies the conjuncts of a condition. Unless only is nil, they determine only its
// columns.
func (d *determined) addEqualities(b *semantics.Block, condition parse.Expr, only *semantics.From) {
	x, isBinary := semantics.Unparen(condition).(*parse.Binary)
	switch {
	case !isBinary:
	case x.Op == "AND":
		d.addEqualities(b, x.Left, only)
		d.addEqualities(b, x.Right, only)
	case x.Op == "=":
		d.addEquality(b, x.Left, x.Right, only)
		d.addEquality(b, x.Right, x.Left, only)
	}
}

func (d *determined) addEquality(b *semantics.Block, left, right parse.Expr, only *semantics.From) {
	column := b.ColumnOf(left)
	if column == nil {
		return
	}
	if other := b.ColumnOf(right); other != nil {
		// A column of an enclosing query is a constant here.
		d.columns[other] = d.columns[other] || other.Source.Block != b
		d.addPair(column, other, only)
		return
	}
	literal, isLiteral := semantics.Unparen(right).(*parse.Literal)
	if !isLiteral {
		return
	}
	// Many strings are equal to the number 0.
	if literal.Kind == parse.LitString || semantics.Classify(column.Type).Numeric() {
		d.add(column, only)
	}
}

func (d *determined) addPair(column, other *semantics.Column, only *semantics.From) {
	hasTypes := column.Type != nil && other.Type != nil
	if d.columns[other] && hasTypes && semantics.Comparable(column.Type, other.Type) {
		d.add(column, only)
	}
}

func (d *determined) add(column *semantics.Column, only *semantics.From) {
	if only == nil || contains(only, column.Source) {
		d.columns[column] = true
		d.notNull[column] = true
	}
}

func contains(f *semantics.From, s *semantics.Source) bool {
	if f.Source != nil {
		return f.Source == s
	}
	return contains(f.Left, s) || contains(f.Right, s)
}

// hasKeyOf reports whether the columns of a unique key of a table are determined.
func (d *determined) hasKeyOf(s *semantics.Source) bool {
	if s.Def == nil || s.Query != nil {
		return false
	}
	isMissing := func(part catalog.IndexPart) bool {
		at := slices.IndexFunc(s.Columns, func(c *semantics.Column) bool { return c.Name == part.Column })
		if at < 0 {
			return true
		}
		c := s.Columns[at]
		// A unique key admits any number of NULLs.
		mayBeNull := (c.Def == nil || c.Def.Nullable) && !d.notNull[c]
		return !d.columns[c] || mayBeNull
	}
	return slices.ContainsFunc(s.Def.Indexes, func(index catalog.Index) bool {
		return index.Unique && !slices.ContainsFunc(index.Parts, isMissing)
	})
}

// hasAll reports whether the row of every source in f is determined.
func (d *determined) hasAll(f *semantics.From) bool {
	switch {
	case f == nil:
		return true
	case f.Source != nil:
		return d.sources[f.Source]
	}
	return d.hasAll(f.Left) && d.hasAll(f.Right)
}
