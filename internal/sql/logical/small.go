package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// fewRows is the estimated size of a route up to which a join first runs without temporary tables.
// Estimates are rough, and an attempt that fails has read only a bounded number of rows.
const fewRows = 1000

// ExpectsFewRows reports whether r is likely to be the input of a small join.
func (d *Decomposition) ExpectsFewRows(r *Route) bool {
	return r.expectedRows() <= fewRows && !d.declaredLarge()
}

// IsPlainJoin reports whether the final query is known to need nothing from its tables but their
// values and types. It then depends neither on the order of rows, nor on NOT NULL or defaults. It
// may need unique keys for DependentColumns.
func (d *Decomposition) IsPlainJoin() bool {
	root := d.Selects[d.Root.Block]
	if root == nil || root.Select == nil || len(d.Routes) < 2 {
		return false
	}
	isKnownTable := func(s *semantics.Source) bool { return (s.Stored() || s.IsView()) && !s.Open }
	isPlainBlock := func(b *semantics.Block) bool {
		s := d.Selects[b]
		needsNoKeys := !s.comparesGroupExpr() && (s == root || len(d.ungrouped(s)) == 0)
		groupsPlainly := needsNoKeys && !s.Rollup()
		return d.inside[b] || groupsPlainly && len(s.Windows) == 0
	}
	isPlain := d.Effect == Pure &&
		len(d.Unresolved) == 0 &&
		len(d.Whole) == 0 &&
		all(d.Sources, isKnownTable) &&
		all(d.Blocks, isPlainBlock) &&
		all(d.ungrouped(root), root.determines) &&
		d.usesBytesPlainly()
	d.Walk(d.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if d.Omits(u, n) {
			return false
		}
		switch x := n.(type) {
		case parse.Query:
			_, isSelect := x.(*parse.SelectStmt)
			isPlain = isPlain && isSelect
		case *parse.Subquery: // servers transform ANY and ALL according to NOT NULL
			isPlain = isPlain && (x.Kind == "" || x.Kind == "EXISTS")
		case *parse.FuncCall:
			isPlain = isPlain && (u.Aggregates[x] == nil || ignoresOrder(u, x))
		}
		return isPlain
	})
	return isPlain
}

// HasInSubquery reports whether the final query has an IN or NOT IN with a subquery.
func (d *Decomposition) HasInSubquery() (found bool) {
	d.Walk(d.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if d.Omits(u, n) {
			return false
		}
		x, isIn := n.(*parse.InExpr)
		found = found || isIn && x.Query != nil
		return !found
	})
	return found
}

// usesBytesPlainly reports whether the final query only returns, counts, sorts and groups its
// binary columns, or equates two of them. A derived table restores them with UNHEX, whose result
// takes the collation of a text column that it is compared with, so that x'41' would equal 'a'.
func (d *Decomposition) usesBytesPlainly() bool {
	isBytes := func(c *semantics.Column) bool { return c != nil && c.Type != nil && c.Type.Kind == value.KindBytes }
	// The uses of a view's columns are checked like those of a table's.
	returnsColumns := map[*semantics.Block]bool{d.Root.Block: true}
	for _, source := range d.Sources {
		if source.IsView() {
			returnsColumns[source.Query.Block] = true
		}
	}
	isPlain := true
	allowed := map[parse.Node]bool{}
	for _, b := range d.Blocks {
		if d.inside[b] {
			continue
		}
		s := d.Selects[b]
		for _, o := range s.Outputs {
			allowed[o.Expr] = o.Column != nil
			if isBytes(o.Column) && !returnsColumns[b] && !s.exists {
				return false
			}
		}
		for _, term := range slices.Concat(s.Group, s.Order) {
			allowed[term.Expr] = term.Column != nil
		}
		s.Join.Each(func(j *Join) {
			for _, cond := range j.Conds {
				pair := cond.Equality()
				allowed[cond.Node] = pair[0] != nil
				isPlain = isPlain && isBytes(pair[0]) == isBytes(pair[1])
			}
		})
	}
	d.Walk(d.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if allowed[n] || d.Omits(u, n) {
			return false
		}
		switch x := n.(type) {
		case *parse.ColumnRef:
			isPlain = isPlain && !isBytes(u.Refs[x].Column)
		case *parse.FuncCall:
			countsColumn := x.Name == "COUNT" && len(x.Args) == 1 && u.ColumnOf(x.Args[0]) != nil
			return !countsColumn
		}
		return isPlain
	})
	return isPlain
}

// ignoresOrder reports whether an aggregate has an equal result for any order of its rows.
func ignoresOrder(u *semantics.Unit, f *parse.FuncCall) bool {
	switch f.Name {
	case "COUNT", "MIN", "MAX":
		return true
	case "SUM", "AVG":
		return len(f.Args) == 1 && u.TypeOf(f.Args[0]).Class == semantics.Exact
	}
	return false
}

// determines reports whether GROUP BY has a unique key of c's table that cannot be NULL.
func (s *Select) determines(c *semantics.Column) bool {
	return hasUniqueKey(c.Source, func(part *semantics.Column) bool {
		return part != nil && !part.Def.Nullable && s.groupsBy(part)
	})
}

// DependentColumns returns the columns that a plain join uses outside its aggregates and its
// GROUP BY, which determines them.
func (d *Decomposition) DependentColumns() (out []*semantics.Column) {
	for _, c := range d.ungrouped(d.Selects[d.Root.Block]) {
		d.Meter.Scan(len(out))
		if !slices.Contains(out, c) {
			out = append(out, c)
		}
	}
	return out
}

// CanGroupBy reports whether all names keep their meaning if columns are added to GROUP BY. HAVING
// prefers a grouping column to a select item of the same name, as in SUM(x) - u.total AS total.
func (d *Decomposition) CanGroupBy(columns []*semantics.Column) bool {
	keepsMeaning := true
	d.Walk(d.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok && ref.Table.Name.Name == "" {
			d.Meter.Scan(len(columns))
			mayCapture := func(c *semantics.Column) bool {
				return c.Source.Column(ref.Name.Name) == c && u.Refs[ref].Column != c
			}
			keepsMeaning = keepsMeaning && !slices.ContainsFunc(columns, mayCapture)
		}
		return keepsMeaning && !d.Omits(u, n)
	})
	return keepsMeaning
}

// OnlyReturned returns the columns that the final query of a plain join copies to its result, and
// uses in no other way. Those for which maySort is true may also, or instead, be in ORDER BY.
func (d *Decomposition) OnlyReturned(maySort func(*semantics.Column) bool) map[*semantics.Column]bool {
	s := d.Selects[d.Root.Block]
	if s.Distinct() {
		return nil
	}
	columns := map[*semantics.Column]bool{}
	isItem := map[parse.Node]bool{}
	for _, o := range s.Outputs {
		if o.Column != nil {
			columns[o.Column] = true
			isItem[o.Expr] = true
		}
	}
	comparing := slices.Clone(s.Group)
	for _, term := range s.Order {
		if term.Column != nil && maySort(term.Column) {
			columns[term.Column] = true
			isItem[term.Expr] = true
		} else {
			comparing = append(comparing, term)
		}
	}
	d.Walk(d.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok && !isItem[n] {
			delete(columns, u.Refs[ref].Column)
		}
		return !d.Omits(u, n)
	})
	// ORDER BY 1 and USING have no node for their columns.
	for _, term := range comparing {
		delete(columns, term.Column)
	}
	s.Join.Each(func(j *Join) {
		for _, cond := range j.Conds {
			delete(columns, cond.Pair[0])
			delete(columns, cond.Pair[1])
		}
	})
	return columns
}

// IsNotNull reports whether c, which may be nil, is never NULL in the result of a plain join.
func (d *Decomposition) IsNotNull(c *semantics.Column) bool {
	if c == nil || !c.Source.IsView() {
		return d.notNull(c)
	}
	view := c.Source
	d.Meter.Scan(len(view.Columns))
	return !d.IsOptional(view) && d.IsNotNull(view.Query.Outputs[slices.Index(view.Columns, c)].Column)
}

// SortedEquijoin is Equijoin for a small join that is followed by ORDER BY, or by GROUP BY with
// counts. The gateway can compare all the keys of those clauses without a collation.
func (d *Decomposition) SortedEquijoin() (pairs [][2]*semantics.Column) {
	joinsTwoTables := len(d.Routes) == 2 && all(d.Sources, (*semantics.Source).Stored)
	if !joinsTwoTables || !all(d.Routes, d.ExpectsFewRows) || !d.IsPlainJoin() {
		return nil
	}
	s := d.Selects[d.Root.Block]
	hasOtherClauses := s.Distinct() ||
		s.Having() != nil ||
		s.Limit != nil ||
		s.Select.Procedure.End > 0
	if hasOtherClauses || len(s.Group)+len(s.Order) == 0 || !hasDistinctNames(s) {
		return nil
	}
	left := d.Routes[0]
	isCount := func(o *semantics.Output) bool {
		f, _ := o.Expr.(*parse.FuncCall)
		return slices.Contains(left.Partials, f) && f.Name == "COUNT" && !f.Distinct
	}
	isColumnOrCount := func(o *semantics.Output) bool { return o.Column != nil || isCount(o) }
	canSortBy := func(term semantics.Term) bool {
		switch {
		case term.Column == nil:
			return term.Output >= 0 && isCount(s.Outputs[term.Output])
		case s.Grouped():
			return s.groupsBy(term.Column)
		}
		t := term.Column.Type
		return isInteger(term.Column) || !t.Zerofill && slices.Contains(
			[]string{"decimal", "date", "datetime", "timestamp"}, t.Base)
	}
	if !all(s.Outputs, isColumnOrCount) || !all(s.Order, canSortBy) {
		return nil
	}
	pairs = d.integerKeys(s)
	if s.Grouped() && !d.canAddCounts(s, pairs) {
		return nil
	}
	return pairs
}

// canAddCounts reports whether the gateway can form the groups of s from the rows that pairs join.
func (d *Decomposition) canAddCounts(s *Select, pairs [][2]*semantics.Column) bool {
	// Only MariaDB accepts DESC here.
	isIntegerKey := func(term semantics.Term) bool { return isInteger(term.Column) && !term.Desc }
	if len(s.Group) == 0 || !all(s.Group, isIntegerKey) {
		return false
	}
	right := d.Routes[1]
	var keys []*semantics.Column
	for _, pair := range pairs {
		keys = append(keys, pair[1])
	}
	// With one partner for each left row, the work is bounded by the memory of the join.
	hasOnePartner := hasUniqueKey(right.head, func(c *semantics.Column) bool { return slices.Contains(keys, c) })
	dependsOnKeys := func(c *semantics.Column) bool { return c.Source == right.head && all(keys, s.groupsBy) }
	return hasOnePartner && all(d.ungrouped(s), dependsOnKeys)
}

// hasDistinctNames reports whether no two tables of s have the same alias, which a server rejects.
func hasDistinctNames(s *Select) bool {
	names := map[string]bool{}
	for _, source := range s.Sources {
		names[source.Name] = true
	}
	return len(names) == len(s.Sources)
}

// isInteger reports whether c, which may be nil, is an integer column whose text is not padded.
func isInteger(c *semantics.Column) bool {
	if c == nil || c.Type.Zerofill {
		return false
	}
	return c.Type.Kind == value.KindInt || c.Type.Kind == value.KindUint
}
