// Package logical decides which parts of a bound statement the shards can evaluate.
//
// Build turns each query block into a tree of joins and derives the facts that hold for their rows.
// The rules in placement.go use the facts to prove that a whole statement runs on one shard, or on
// each shard independently. For any other statement, Decompose merges subtrees into routes and
// pushes filters, projections, partial aggregates and limits into them. Package planner generates
// the SQL.
package logical

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Context connects the rules to the plan that is being built. A plan is reused for statements with
// other literals, so the rules report each literal whose value they rely on.
type Context interface {
	// Key returns a vindex of a table, bound to the types of its columns.
	Key(t *vschema.Table, cv *vschema.ColumnVindex) *shardkey.Key
	// Routable reports whether e is a constant that a vindex can map.
	Routable(e semantics.Expr) bool
	// SameValue reports whether two routable constants are equal whenever the plan is used.
	SameValue(x, y semantics.Expr) bool
	// Guard restricts the plan to statements in which e has the same literals.
	Guard(e semantics.Expr)
	// EffectOfCall classifies a function call.
	EffectOfCall(f *parse.FuncCall) Effect
}

// Effect says how freely an expression can be moved between servers.
type Effect uint8

// Effects, from the least restrictive.
const (
	Pure     Effect = iota
	Volatile        // each evaluation may differ, as with RAND() or a stored function
	Serial          // evaluations share state, as with RAND(1) or @a := @a + 1
)

// Tree is the logical form of a statement.
type Tree struct {
	*semantics.Statement
	Selects map[*semantics.Block]*Select
	Effect  Effect // the strongest in the statement
	// Whole lists the tables whose routes must return all rows. The caller sets it before
	// Decompose.
	Whole []*semantics.Source
	// FirstCopies lists the reference tables that must be read on their first shard, and so are
	// not co-located with other tables. The caller sets it before it asks for any placement.
	FirstCopies []*semantics.Source
	// LocksAll is true if every table must be read with a locking clause, also in subqueries. The
	// caller sets it before Decompose.
	LocksAll bool
	// BoundedLocks is true if a condition ends each locking block at about its LIMIT, in the order
	// of its ORDER BY. The caller sets it before Decompose.
	BoundedLocks bool
	// Located is set for the second step of a Seek. The executor restricts this table to the rows
	// within the statement's LIMIT, so the OFFSET no longer applies.
	Located *semantics.Source
	// Sent lists the tables of which the shards of another get copies; see FindSending. The caller
	// sets it before Decompose, and then calls CompleteHost.
	Sent []*semantics.Source

	ctx  Context
	home map[*semantics.Source]*Join
	keys map[*semantics.Source][]key
	// offsetAgain has the queries whose parentheses are followed by an OFFSET; see Bounds.
	offsetAgain []*semantics.Query
}

// Select is a query block. Its clauses apply grouping, windows, projection, ordering and a limit to
// the rows of Join.
type Select struct {
	*semantics.Block
	Join *Join
	// Merged is true if routes combine tables, so that FROM and WHERE must be generated from Join.
	Merged bool

	asSet  bool             // duplicate result rows do not matter, as in IN and EXISTS
	exists bool             // the result columns do not matter
	union  *semantics.Query // an enclosing UNION ALL whose LIMIT bounds this block
}

// IsSetSubquery reports whether s is an IN, EXISTS or ANY subquery.
func (s *Select) IsSetSubquery() bool {
	return s.asSet && s.Parent != nil
}

// SearchesDerivedTable reports whether s is a correlated IN or ANY subquery that only filters the
// rows of one derived table. A server can answer it by a lookup in an index of that table.
func (t *Tree) SearchesDerivedTable(s *Select) bool {
	isCompared := s.IsSetSubquery() && !s.exists
	readsOneDerivedTable := len(s.Sources) == 1 && !s.Sources[0].Stored()
	onlyFilters := !s.Grouped() && s.Having() == nil && len(s.Windows) == 0
	if !isCompared || !readsOneDerivedTable || !onlyFilters {
		return false
	}
	return len(t.inspect(s.Unit, s.Node).columns) > 0
}

// FiltersOuterJoin reports whether s is an IN, EXISTS or ANY subquery of an outer join's condition.
func (s *Select) FiltersOuterJoin() bool {
	if !s.IsSetSubquery() {
		return false
	}
	filtered := s.Join.parent // the join whose condition contains s
	return filtered != nil && filtered.parent != nil && slices.Contains(filtered.parent.Outer, filtered)
}

// MatchesDerivedExpression reports whether s is an IN, EXISTS or ANY subquery that compares a value
// of an enclosing block with an expression that a derived table has named.
func (t *Tree) MatchesDerivedExpression(s *Select) bool {
	if !s.IsSetSubquery() {
		return false
	}
	selectsOne := slices.ContainsFunc(s.Outputs, func(o *semantics.Output) bool {
		return isDerivedExpression(o.Column)
	})
	return selectsOne && !s.exists || t.correlatesDerivedExpression(s)
}

// correlatesDerivedExpression reports whether a condition of s, or of a derived table that can be
// merged into s, uses both a derived expression and a column of an enclosing block.
func (t *Tree) correlatesDerivedExpression(s *Select) (found bool) {
	isOuter := func(c *semantics.Column) bool { return c.Source.Block != s.Block }
	isOwnExpression := func(c *semantics.Column) bool { return !isOuter(c) && isDerivedExpression(c) }
	s.Join.Each(func(j *Join) {
		found = found || slices.ContainsFunc(j.Conds, func(cond *Cond) bool {
			columns := t.inspectCond(cond).columns
			return slices.ContainsFunc(columns, isOuter) && slices.ContainsFunc(columns, isOwnExpression)
		})
	})
	return found || slices.ContainsFunc(s.Sources, func(source *semantics.Source) bool {
		b := mergeableBlock(source)
		return b != nil && t.correlatesDerivedExpression(t.Selects[b])
	})
}

// isDerivedExpression reports whether c, which may be nil, becomes an expression when a server
// merges derived tables into the blocks that read them.
func isDerivedExpression(c *semantics.Column) bool {
	if c == nil {
		return false
	}
	_, output := mergeableOutput(c)
	return output != nil && (output.Column == nil || isDerivedExpression(output.Column))
}

// mergeableOutput returns the result column that takes the place of c when a server merges its
// derived table, and the block of that table. The output is nil if there is none.
func mergeableOutput(c *semantics.Column) (*semantics.Block, *semantics.Output) {
	b := mergeableBlock(c.Source)
	if b == nil {
		return nil, nil
	}
	b.Meter.Scan(len(c.Source.Columns))
	i := slices.Index(c.Source.Columns, c)
	if i < 0 || i >= len(b.Outputs) { // a star covers unknown columns
		return nil, nil
	}
	return b, b.Outputs[i]
}

// mergeableBlock returns the block of a derived table that a server need not materialize, or nil.
func mergeableBlock(source *semantics.Source) *semantics.Block {
	if source.Kind != semantics.Derived {
		return nil
	}
	q := source.Query
	for len(q.Arms) == 1 { // unlike Unparen, this passes an ORDER BY, which does not prevent a merge
		q = q.Arms[0]
	}
	b := q.Block
	if b == nil {
		return nil
	}
	combinesRows := b.Grouped() || b.Distinct() || len(b.Windows) > 0
	if combinesRows || b.Limit != nil {
		return nil
	}
	return b
}

// Join is the product of Inputs, left-joined with each of Outer in turn and filtered by Conds. For
// a member of Outer, Conds is the ON condition. Every nesting of joins has this normal form.
type Join struct {
	Inputs []*semantics.Source
	Outer  []*Join
	Conds  []*Cond

	parent *Join                  // its facts also hold here
	links  [][2]*semantics.Column // equate result columns with columns of the enclosing query
	known  *facts
}

// Cond is a conjunct of WHERE or ON, or an equality from USING.
type Cond struct {
	semantics.Expr
	Pair   [2]*semantics.Column // if Node is nil
	Pushed bool                 // a route applies it, so the final query need not
	// BeforeSending is true if all rows of a sent table satisfy it. The host then omits it.
	BeforeSending bool
}

// Sources returns the sources of j and of its outer joins.
func (j *Join) Sources() []*semantics.Source {
	out := slices.Clone(j.Inputs)
	for _, o := range j.Outer {
		out = append(out, o.Sources()...)
	}
	return out
}

// Each visits j and its outer joins.
func (j *Join) Each(visit func(*Join)) {
	visit(j)
	for _, o := range j.Outer {
		o.Each(visit)
	}
}

// Build returns the logical form of s.
func Build(s *semantics.Statement, ctx Context) *Tree {
	t := &Tree{
		Statement: s, ctx: ctx, Selects: map[*semantics.Block]*Select{}, home: map[*semantics.Source]*Join{},
		keys: map[*semantics.Source][]key{},
	}
	// The effect comes first, because it limits what the queries may assume.
	t.Effect = t.inspect(s.Unit, s.Root.Node).effect
	t.query(s.Root, consumer{})
	return t
}

// consumer describes how the result of a query is used.
type consumer struct {
	join    *Join               // its facts hold within the query
	columns []*semantics.Column // a result row matters only if it equals these; entries may be nil
	notNull bool                // columns applies only to result columns that cannot be NULL
	asSet   bool                // see Select
	exists  bool
	union   *semantics.Query
}

// query builds the blocks of q. It passes down what use allows them to assume.
func (t *Tree) query(q *semantics.Query, use consumer) {
	for _, sub := range q.Subqueries {
		t.query(sub, consumer{})
	}
	// Dropping a row that the consumer ignores would let another row within the LIMIT, or change
	// @n := @n + 1. With unknown columns, the positions in use.columns mean nothing.
	if q.Limit != nil || q.Open || t.Effect == Serial {
		use = consumer{join: use.join}
	}
	if q.Block != nil {
		t.block(q.Block, use)
		return
	}
	if op, ok := q.Node.(*parse.SetOpStmt); ok {
		// EXCEPT ALL and INTERSECT ALL count duplicates. Every set operation needs the columns.
		use.asSet = op.Op == "UNION" && (use.asSet || !op.All)
		use.exists = false
		// If the arms have different types, the consumer compares converted values. A column that
		// is NOT NULL in one arm may be NULL in the other.
		use.columns = slices.Clone(use.columns)
		for i := range use.columns {
			if q.OutputType(i) == nil || use.notNull {
				use.columns[i] = nil
			}
		}
		// Only in UNION ALL does each row of an arm count toward the LIMIT.
		if !isUnionAll(q) {
			use.union = nil
		} else if q.Limit != nil {
			use.union = q
		}
	}
	if q.Limit != nil && (q.Limit.Offset != nil || q.Limit.Raw) {
		for inner := q; len(inner.Arms) == 1; inner = inner.Arms[0] {
			t.offsetAgain = append(t.offsetAgain, inner.Arms[0])
		}
	}
	for _, arm := range q.Arms {
		t.query(arm, use)
	}
}

func isUnionAll(q *semantics.Query) bool {
	op, ok := q.Node.(*parse.SetOpStmt)
	return ok && op.Op == "UNION" && op.All
}

// block builds the join of one block, and then the queries nested in it, which inherit its facts.
func (t *Tree) block(b *semantics.Block, use consumer) {
	s := &Select{Block: b, Join: &Join{parent: use.join}, asSet: use.asSet, exists: use.exists, union: use.union}
	t.Selects[b] = s
	t.flatten(b.Unit, b.From, s.Join)
	s.Join.add(b.Unit, b.Where)

	// In a IN (SELECT b FROM u), only the rows with b = a matter, so facts about a also restrict u.
	for i, outer := range use.columns[:min(len(use.columns), len(b.Outputs))] {
		inner := b.Outputs[i].Column
		if outer == nil || !s.commutes(inner) {
			continue
		}
		if !use.notNull || t.notNull(inner) {
			s.Join.links = append(s.Join.links, [2]*semantics.Column{outer, inner})
		}
	}

	for _, source := range b.Sources {
		switch {
		case source.Kind == semantics.Function:
			t.subqueries(b.Unit, source.Node, nil)
		case source.Query == nil:
		case t.recursive(source): // a row that the consumer rejects may lead to one that it accepts
			t.query(source.Query, consumer{})
		default:
			t.query(source.Query, consumer{join: t.home[source], columns: source.Columns})
		}
	}
	s.Join.Each(func(j *Join) {
		for _, cond := range j.Conds {
			t.condition(cond, j)
		}
	})

	// Subqueries in the other clauses can rely on WHERE, unless they also see values that did not
	// pass it: newly assigned ones, or the NULLs of ROLLUP and of an aggregate over no rows.
	seesAssigned := b.Select == nil && t.assignsTo(s.Join)
	seesNulls := b.Rollup() || b.Scalar() && b.Parent != nil
	within := s.Join
	if seesAssigned || seesNulls {
		within = use.join
	}
	for _, e := range b.Exprs {
		t.subqueries(b.Unit, e, within)
	}
	for _, q := range b.Nested {
		t.query(q, consumer{})
	}
}

// assignsTo reports whether an assignment changes a column that j's conditions use, before another
// assignment is evaluated.
func (t *Tree) assignsTo(j *Join) bool {
	update, ok := t.Root.Node.(*parse.UpdateStmt)
	if !ok {
		return false
	}
	for i := range len(update.Set) - 1 { // nothing follows the last assignment
		assigned := t.ColumnOf(&update.Set[i].Column)
		usesIt := func(cond *Cond) bool { return slices.Contains(t.inspectCond(cond).columns, assigned) }
		if slices.ContainsFunc(j.Conds, usesIt) {
			return true
		}
	}
	return false
}

// recursive reports whether s is a use of a WITH query that refers to itself.
func (t *Tree) recursive(s *semantics.Source) bool {
	t.Meter.Scan(len(t.Sources))
	return s.CTE != nil && slices.ContainsFunc(t.Sources, func(x *semantics.Source) bool { return x.Target == s })
}

// commutes reports whether filtering the block's result by c equals filtering its input.
func (s *Select) commutes(c *semantics.Column) bool {
	if c == nil || c.Source.Block != s.Block {
		return false
	}
	// The filter must remove whole groups and whole partitions. A ROLLUP total spans all groups.
	keepsGroups := !s.Rollup() && (!s.Grouped() || s.groupsBy(c))
	s.Meter.Scan(len(s.Windows))
	return keepsGroups && all(s.Windows, func(w *parse.Over) bool { return slices.Contains(s.partition(w), c) })
}

func (s *Select) groupsBy(c *semantics.Column) bool {
	s.Meter.Scan(len(s.Group))
	return slices.ContainsFunc(s.Group, func(g semantics.Term) bool { return g.Column == c })
}

// partition returns the columns of a window's PARTITION BY, with nil for other expressions.
func (s *Select) partition(w *parse.Over) (columns []*semantics.Column) {
	for _, e := range w.PartitionBy {
		columns = append(columns, s.ColumnOf(e))
	}
	return columns
}

// notNull reports whether c, which may be nil, is never NULL in the rows of its block.
func (t *Tree) notNull(c *semantics.Column) bool {
	if c == nil || c.Def == nil || c.Def.Nullable {
		return false
	}
	// On the inner side of an outer join, any column can be NULL.
	return t.home[c.Source] == t.Selects[c.Source.Block].Join
}

// flatten adds the tables and conditions of f, which may be nil, to j.
func (t *Tree) flatten(u *semantics.Unit, f *semantics.From, j *Join) {
	if f == nil {
		return
	}
	if f.Source != nil {
		j.Inputs = append(j.Inputs, f.Source)
		t.home[f.Source] = j
		return
	}
	t.flatten(u, f.Left, j)
	// The ON of an inner join is like WHERE. That of an outer join restricts only its inner side,
	// which therefore gets a Join of its own.
	if f.Outer {
		inner := &Join{parent: j}
		j.Outer = append(j.Outer, inner)
		j = inner
	}
	t.flatten(u, f.Right, j)
	j.add(u, f.On)
	for _, pair := range f.Using {
		j.Conds = append(j.Conds, &Cond{Pair: pair})
	}
}

func (j *Join) add(u *semantics.Unit, e parse.Expr) {
	for _, c := range operands("AND", e) {
		u.Meter.Allocate(factBytes)
		j.Conds = append(j.Conds, &Cond{Expr: semantics.Expr{Unit: u, Node: c}})
	}
}

// operands splits e, which may be nil, at a logical operator.
func operands(op string, e parse.Expr) []parse.Expr {
	if e == nil {
		return nil
	}
	if x, ok := semantics.Unparen(e).(*parse.Binary); ok && x.Op == op {
		return append(operands(op, x.Left), operands(op, x.Right)...)
	}
	return []parse.Expr{semantics.Unparen(e)}
}

// members returns the items of a row constructor, or else e itself.
func members(e parse.Expr) []parse.Expr {
	if row, ok := semantics.Unparen(e).(*parse.Tuple); ok {
		return row.Items
	}
	return []parse.Expr{e}
}

// condition builds the subqueries of a conjunct. For IN, only the rows that equal the left side
// matter. The same is true of NOT IN if neither side can be NULL.
func (t *Tree) condition(cond *Cond, j *Join) {
	in, ok := cond.Node.(*parse.InExpr)
	// Any other subquery inherits the facts of j, but none about its own result.
	if !ok || in.Query == nil {
		t.subqueries(cond.Unit, cond.Node, j)
		return
	}
	use := consumer{join: j, asSet: true, notNull: in.Not}
	for _, e := range members(in.Expr) {
		column := cond.ColumnOf(e)
		// NULL NOT IN (...) depends on whether the subquery has any row, on any shard.
		if in.Not && (!t.notNull(column) || t.home[column.Source] != j) {
			column = nil
		}
		use.columns = append(use.columns, column)
	}
	t.subqueries(cond.Unit, in.Expr, j)
	t.query(cond.Queries[in.Query], use)
}

// subqueries builds the queries in an expression that is evaluated for the rows of j.
func (t *Tree) subqueries(u *semantics.Unit, root parse.Node, j *Join) {
	parse.Walk(root, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Subquery:
			// A duplicate row is an error in a scalar subquery, and harmless in EXISTS, ANY and
			// ALL.
			t.query(u.Queries[x.Query], consumer{join: j, asSet: x.Kind != "", exists: x.Kind == "EXISTS"})
		case parse.Query:
			// An IN within a larger expression, which can tell NULL from false.
			t.query(u.Queries[x], consumer{join: j, asSet: true})
		default:
			return true
		}
		return false
	})
}

// traits summarizes an expression.
type traits struct {
	columns    []*semantics.Column // those that come from outside the expression
	tables     []*semantics.Source // of its subqueries
	effect     Effect
	subquery   bool
	aggregated bool // has an aggregate of an enclosing block
	scoped     bool // depends on its place in the statement, as an alias or a window function does
	readsCTE   bool // needs a WITH clause, which a route lacks
}

func (t *Tree) inspectCond(c *Cond) traits {
	t.Meter.Work(1)
	if c.Node == nil {
		return traits{columns: c.Pair[:]}
	}
	return t.inspect(c.Unit, c.Node)
}

// inspect summarizes an expression, including the views and WITH queries that it uses.
func (t *Tree) inspect(unit *semantics.Unit, root parse.Node) (out traits) {
	// These belong to the expression's own subqueries, and move with it.
	ownBlocks := map[*semantics.Block]bool{}
	ownOutputs := map[*semantics.Output]bool{}
	unit.Walk(root, func(u *semantics.Unit, n parse.Node) bool {
		if s := u.Tables[n]; s != nil {
			out.tables = append(out.tables, s)
			out.readsCTE = out.readsCTE || s.CTE != nil
		}
		switch x := n.(type) {
		case parse.Query:
			out.subquery = true
			ownBlocks[u.Queries[x].Block] = true
			t.Meter.Work(len(u.Queries[x].Outputs))
			for _, o := range u.Queries[x].Outputs {
				ownOutputs[o] = true
			}
		case *parse.ColumnRef:
			if ref := u.Refs[x]; ref.Column == nil { // an alias or an unresolved name
				out.scoped = out.scoped || !ownOutputs[ref.Output]
			} else if !ownBlocks[ref.Column.Source.Block] {
				out.columns = append(out.columns, ref.Column)
			}
		case *parse.Default: // its column is not resolved
			out.scoped = true
		case *parse.Variable: // the session has substituted the variables that are constant
			if !x.System {
				out.effect = Serial
			}
		case *parse.Binary: // the RAND in that condition cannot affect its result
			return !props.IsAlwaysTrue(x)
		case *parse.FuncCall:
			out.effect = max(out.effect, t.ctx.EffectOfCall(x))
			out.scoped = out.scoped || x.Over != nil || x.Name == "GROUPING"
			if owner := u.Aggregates[x]; owner != nil && !ownBlocks[owner] {
				out.aggregated = true
			}
		}
		return true
	})
	return out
}

// over reports whether the expression can be evaluated in another query that reads the sources.
func (x traits) over(sources []*semantics.Source) bool {
	needsItsPlace := x.scoped || x.aggregated || x.readsCTE
	movable := x.effect == Pure && !needsItsPlace
	return movable && all(x.columns, func(c *semantics.Column) bool { return slices.Contains(sources, c.Source) })
}

// plain reports whether e is a pure function of one row of the sources.
func (t *Tree) plain(u *semantics.Unit, e parse.Expr, sources []*semantics.Source) bool {
	x := t.inspect(u, e)
	return x.over(sources) && !x.subquery
}

// IsConstant reports whether e has the same value for all rows.
func (t *Tree) IsConstant(e semantics.Expr) bool { return t.plain(e.Unit, e.Node, nil) }

// EffectOf returns the strongest effect in a part of the statement.
func (t *Tree) EffectOf(u *semantics.Unit, n parse.Node) Effect { return t.inspect(u, n).effect }

// compareSteps is the work of comparing the text of two expressions, apart from their length.
const compareSteps = 10

// Same reports whether two expressions of a unit are spelled alike and use the same columns.
func (t *Tree) Same(u *semantics.Unit, x, y parse.Expr) bool {
	x, y = semantics.Unparen(x), semantics.Unparen(y)
	if x == nil || y == nil {
		return false
	}
	if x == y {
		return true
	}
	t.Meter.Work(compareSteps + x.Range().End - x.Range().Start)
	// One name can mean a column in GROUP BY and an alias in ORDER BY.
	if !parse.SameExpr(u.Src, x, u.Src, y) || !slices.Equal(t.inspect(u, x).columns, t.inspect(u, y).columns) {
		return false
	}
	// SELECT a + 1 ... GROUP BY a + 2 has the same fingerprint.
	t.ctx.Guard(semantics.Expr{Unit: u, Node: x})
	t.ctx.Guard(semantics.Expr{Unit: u, Node: y})
	return true
}

func all[T any](list []T, ok func(T) bool) bool {
	return !slices.ContainsFunc(list, func(x T) bool { return !ok(x) })
}
