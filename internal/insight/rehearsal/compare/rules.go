// Package compare decides whether two results of one query are different. SQL leaves parts of many
// results open, such as the order of ties, and two correct servers can disagree about those.
// RulesOf finds these parts on the bound syntax tree, and Rules.Compare compares the rest.
//
// The analysis errs on the side of calling a part open, so it may miss a difference but does not
// invent one. The package is pure.
package compare

import (
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// freedom says how far correct servers can disagree about a value. Greater values allow more.
type freedom uint8

const (
	// fixed values are the same, byte for byte.
	fixed freedom = iota
	// collated values are equal under their collation, as 'a' and 'A' are if either stands for a
	// group.
	collated
	// open values can be anything.
	open
)

// Rules says which parts of a query's result are determined. The zero Rules compares all rows, in
// any order.
type Rules struct {
	// openRows is true if not even the number of rows is determined.
	openRows bool
	// columns has the freedom of each result column. Further columns have that of rest.
	columns []freedom
	rest    freedom
	// total is true if the order has no ties.
	total bool
	// keys lists the result columns of the leading ORDER BY terms.
	keys  []int
	limit limit
}

// limit describes the LIMIT of a query.
type limit struct {
	exists bool
	// rows is 0 if it is unknown.
	rows      uint64
	hasOffset bool
}

// RulesOf returns the rules for a query that was parsed from src. selectLimit is the session's
// sql_select_limit. If the query cannot be bound, nothing is determined.
func RulesOf(src []byte, stmt parse.Statement, env semantics.Env, selectLimit plan.SelectLimit) Rules {
	bound, err := semantics.Bind(src, stmt, env)
	if err != nil || bound.Root == nil {
		return Rules{openRows: true}
	}
	a := analysis{env: env, done: map[*semantics.Query]*Rules{}, views: map[*semantics.Source]*Rules{}}
	rules := *a.query(bound.Root)
	if selectLimit.Set && !rules.limit.exists {
		rules.limit = limit{exists: true, rows: selectLimit.Rows}
	}
	return rules
}

func (r *Rules) column(i int) freedom {
	if i < len(r.columns) {
		return r.columns[i]
	}
	return r.rest
}

func (r *Rules) freestColumn() freedom { return slices.Max(append([]freedom{r.rest}, r.columns...)) }

// choosesRows reports whether the set of rows is open. That spoils any query that uses them.
func (r *Rules) choosesRows() bool { return r.openRows || r.limit.exists && !r.total }

// analysis derives the rules of the queries in one statement.
type analysis struct {
	env   semantics.Env
	done  map[*semantics.Query]*Rules
	views map[*semantics.Source]*Rules
}

// source returns the rules of the query behind a source, or nil for a table.
func (a *analysis) source(s *semantics.Source) *Rules {
	if s.Query != nil {
		return a.query(s.Query)
	}
	if s.Def == nil || s.Def.View == nil {
		return nil
	}
	// The binder expands only the views that no single server can evaluate.
	if a.views[s] == nil {
		env := a.env
		env.Database = s.Schema
		env.Mode = parse.Mode{MariaDB: env.Mode.MariaDB, Version: env.Mode.Version}
		rules := Rules{openRows: true}
		definition := []byte(s.Def.View.Definition)
		if stmt, err := parse.Parse(definition, env.Mode); err == nil {
			rules = RulesOf(definition, stmt, env, plan.SelectLimit{})
		}
		a.views[s] = &rules
	}
	return a.views[s]
}

func (a *analysis) query(q *semantics.Query) *Rules {
	if r := a.done[q]; r != nil {
		return r
	}
	r := new(Rules)
	a.done[q] = r
	switch {
	case q.Block != nil:
		a.block(q.Block, r)
	case len(q.Arms) == 1 && len(q.OrderBy) == 0 && q.Limit == nil:
		*r = *a.query(q.Arms[0])
		return r
	default:
		a.operation(q, r)
	}
	// The positions of the columns after a star are unknown.
	if q.Open {
		r.rest = r.freestColumn()
		r.columns = nil
		r.keys = nil
	}
	r.limit = limitOf(q)
	return r
}

func limitOf(q *semantics.Query) limit {
	if q.Limit == nil {
		return limit{}
	}
	number := func(e parse.Expr) (uint64, bool) {
		literal, isLiteral := e.(*parse.Literal)
		if !isLiteral || q.Limit.Raw {
			return 0, false
		}
		n, err := strconv.ParseUint(string(literal.Text(q.Src)), 10, 64)
		return n, err == nil
	}
	rows, _ := number(q.Limit.Count) // 0 stands for an unknown count
	offset, isKnown := number(q.Limit.Offset)
	return limit{exists: true, rows: rows, hasOffset: q.Limit.Offset != nil && (offset > 0 || !isKnown)}
}

// operation derives the rules of a set operation, or of parentheses with clauses of their own.
func (a *analysis) operation(q *semantics.Query, r *Rules) {
	r.columns = make([]freedom, len(q.Outputs))
	for _, arm := range q.Arms {
		of := a.query(arm)
		r.openRows = r.openRows || of.choosesRows()
		r.rest = max(r.rest, of.rest)
		for i := range r.columns {
			r.columns[i] = max(r.columns[i], of.column(i))
		}
	}
	if op, ok := q.Node.(*parse.SetOpStmt); ok && (!op.All || op.Op != "UNION") {
		removeDuplicates(q, r)
	}
	for _, item := range q.OrderBy {
		at := outputNamed(q, item.Expr)
		if at < 0 || r.columns[at] == open {
			return
		}
		r.keys = append(r.keys, at)
	}
}

// outputNamed returns the result column that an ORDER BY term of a set operation names, or -1.
func outputNamed(q *semantics.Query, e parse.Expr) int {
	switch x := e.(type) {
	case *parse.Literal:
		if n, err := strconv.Atoi(string(x.Text(q.Src))); err == nil && n <= len(q.Outputs) {
			return n - 1
		}
	case *parse.ColumnRef:
		return slices.IndexFunc(q.Outputs, func(o *semantics.Output) bool { return o.Name == x.Name.Name })
	}
	return -1
}

// removeDuplicates applies DISTINCT, which keeps any one of the rows that compare as equal.
func removeDuplicates(q *semantics.Query, r *Rules) {
	r.openRows = r.openRows || r.freestColumn() == open
	for i := range r.columns {
		r.columns[i] = max(r.columns[i], representative(semantics.Classify(q.OutputType(i))))
	}
	if q.Open {
		r.rest = max(r.rest, collated)
	}
}

// representative returns the freedom of a value that stands for all that are equal to it.
func representative(t semantics.Type) freedom {
	if t.Numeric() || t.Class == semantics.Temporal {
		return fixed
	}
	return collated
}

// block derives the rules of one SELECT.
func (a *analysis) block(b *semantics.Block, r *Rules) {
	rows := scope{analysis: a, block: b, unit: b.Unit}
	for _, s := range b.Sources {
		if inner := a.source(s); inner != nil && inner.choosesRows() {
			r.openRows = true
		}
	}
	conditions := append(joinConditions(b.From), b.Where)
	for _, term := range b.Group {
		conditions = append(conditions, term.Expr)
		r.openRows = r.openRows || term.Column != nil && a.ofColumn(term.Column) == open
	}
	for _, condition := range conditions {
		r.openRows = r.openRows || rows.of(condition) == open
	}

	results := rows
	if b.Grouped() {
		results.group = determinedBy(b, b.Group)
	}
	filtersByWindow := b.Select != nil && b.Select.Qualify != nil
	r.openRows = r.openRows || results.of(b.Having()) == open || filtersByWindow
	for _, o := range b.Outputs {
		r.columns = append(r.columns, results.ofOutput(o))
	}
	if b.Open && b.Grouped() {
		r.rest = open
	}
	if b.Distinct() {
		removeDuplicates(b.Query, r)
	}

	// Only the terms before the first open one say anything about the order.
	order := b.Order
	for i, term := range order {
		isHidden := outputOf(b, term) < 0
		// A row of SELECT DISTINCT is sorted by the hidden value of any one of its duplicates.
		if results.ofTerm(term) == open || isHidden && b.Distinct() {
			order = order[:i]
			break
		}
	}
	for _, term := range order {
		at := outputOf(b, term)
		if at < 0 {
			break
		}
		r.keys = append(r.keys, at)
	}
	r.total = isTotal(b, order)
}

func joinConditions(f *semantics.From) []parse.Expr {
	if f == nil || f.Source != nil {
		return nil
	}
	return slices.Concat(joinConditions(f.Left), joinConditions(f.Right), []parse.Expr{f.On})
}

// outputOf returns the result column that has the value of a term, or -1.
func outputOf(b *semantics.Block, term semantics.Term) int {
	if term.Output >= 0 {
		return term.Output
	}
	return slices.IndexFunc(b.Outputs, func(o *semantics.Output) bool {
		return isTerm(b, term, o.Column, o.Expr)
	})
}

// isTerm reports whether a term is the given column or expression. Either may be nil.
func isTerm(b *semantics.Block, term semantics.Term, column *semantics.Column, e parse.Expr) bool {
	if term.Column != nil || column != nil {
		return term.Column == column
	}
	if term.Expr == nil || e == nil {
		return false
	}
	return slices.Equal(term.Expr.Range().Text(b.Src), e.Range().Text(b.Src))
}

// isTotal reports whether no two rows of a block agree in all the terms.
func isTotal(b *semantics.Block, order []semantics.Term) bool {
	switch {
	case b.Select == nil && b.From == nil, b.Rollup(): // a subtotal ties with a group of NULLs
		return false
	case b.Scalar():
		return true
	}
	known := determinedBy(b, order)
	isSorted := func(column *semantics.Column, e parse.Expr) bool {
		return known.columns[column] || slices.ContainsFunc(order, func(t semantics.Term) bool {
			return isTerm(b, t, column, e)
		})
	}
	sortsGroups := len(b.Group) > 0
	for _, term := range b.Group {
		sortsGroups = sortsGroups && isSorted(term.Column, term.Expr)
	}
	sortsDistinctRows := b.Distinct() && !b.Open
	for _, o := range b.Outputs {
		sortsDistinctRows = sortsDistinctRows && isSorted(o.Column, o.Expr)
	}
	return sortsGroups || sortsDistinctRows || known.hasAll(b.From)
}
