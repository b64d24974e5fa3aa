package plan

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// grouper plans a SELECT whose groups span several shards. The shards return partial aggregates.
type grouper struct {
	*merger
	aggs         []pendingAgg
	extraGroupBy []*Text // expressions added to the shards' GROUP BY
	distinct     bool    // there is an aggregate with DISTINCT
	scales       []int   // hidden expressions whose scale the final query needs
}

// pendingAgg is an Agg whose hidden columns are not numbered yet. An index of -1 means absent.
type pendingAgg struct {
	kind               AggKind
	item, hidden       int
	weight, sum, count int
	args               []sortKey
	exact              bool
}

// mergeKinds lists the aggregates that can be computed from partial results.
var mergeKinds = map[string]AggKind{
	"COUNT": AggCount, "SUM": AggSum, "MIN": AggMin, "MAX": AggMax, "AVG": AggAvg,
	"GROUP_CONCAT": AggConcat, "BIT_AND": AggBitAnd, "BIT_OR": AggBitOr, "BIT_XOR": AggBitXor,
}

// grouped plans a SELECT with grouping or aggregates over shards.
func (m *merger) grouped() (*Plan, error) {
	g := &grouper{merger: m}
	if m.star {
		return nil, errcode.New(errcode.Unsupported, "SELECT * with grouping across shards",
			"list the columns explicitly")
	}
	if g.canMergeDirectly() {
		return g.directPlan()
	}
	return g.finishPlan()
}

// canMergeDirectly reports whether the gateway can compute the result itself. Each select item must
// be a bare aggregate or contain none, and ORDER BY may use only select items and grouping
// expressions.
func (g *grouper) canMergeDirectly() bool {
	if g.sel.Having != nil || g.sel.Distinct {
		return false
	}
	for _, it := range g.sel.Items {
		if f, ok := unparenExpr(it.Expr).(*parse.FuncCall); ok && isAggregate(f) {
			continue
		}
		if containsAggregate(it.Expr) {
			return false
		}
	}
	for _, o := range g.sel.OrderBy {
		if isNullLiteral(o.Expr) || g.b.itemIndex(g.sel, o.Expr) >= 0 {
			continue
		}
		if g.groupIndex(o.Expr) < 0 {
			return false
		}
	}
	return true
}

// groupIndex returns the index of the GROUP BY key that matches e, or -1.
func (g *grouper) groupIndex(e parse.Expr) int {
	for i, k := range g.sel.GroupBy {
		if g.b.same(g.b.groupExpr(g.sel, k.Expr), e) {
			return i
		}
	}
	return -1
}

// directPlan builds a plan in which the gateway merges the select items directly.
func (g *grouper) directPlan() (*Plan, error) {
	for i, it := range g.sel.Items {
		if err := g.aggregate(it.Expr, i); err != nil {
			return nil, err
		}
	}
	keys := g.groupKeys()
	var order []sortKey
	for _, o := range g.sel.OrderBy {
		if !isNullLiteral(o.Expr) {
			order = append(order, g.orderKey(o))
		}
	}
	limit, err := g.limit(nil)
	if err != nil {
		return nil, err
	}
	g.strip(g.sel.OrderBySpan)
	if g.sel.Limit != nil {
		g.strip(g.sel.Limit.Span)
	}
	root, hidden := g.group(keys)
	if len(order) > 0 {
		root = &Sort{Input: root, Keys: g.keys(order)}
	}
	if limit != nil {
		limit.Input = root
		root = limit
	}
	if hidden > 0 {
		root = &Strip{Input: root, Hidden: hidden}
	}
	return g.plan(root, "merge", "groups have rows on several shards"), nil
}

// strip removes a clause from the shard query.
func (g *grouper) strip(s parse.Span) {
	if s.End > s.Start {
		g.ed.replace(s, "")
	}
}

// group compiles the route and wraps it in a Group.
func (g *grouper) group(keys []sortKey) (Op, int) {
	g.extendGroupBy()
	r := g.route()
	op := &Group{Input: r, Keys: g.keys(keys), Scalar: len(g.sel.GroupBy) == 0}
	for _, p := range g.aggs {
		a := Agg{
			Kind: p.kind, Col: Column(p.item), Weight: g.optional(p.weight), Sum: g.optional(p.sum),
			Count: g.optional(p.count), Args: g.keys(p.args), Exact: p.exact,
		}
		if p.item < 0 {
			a.Col = g.col(p.hidden)
		}
		op.Aggs = append(op.Aggs, a)
	}
	return op, r.Hidden
}

func (g *grouper) optional(n int) Column {
	if n < 0 {
		return NoColumn
	}
	return g.col(n)
}

// extendGroupBy adds the arguments of DISTINCT aggregates to the shards' GROUP BY.
func (g *grouper) extendGroupBy() {
	if len(g.extraGroupBy) == 0 {
		return
	}
	at, sep := g.sel.GroupBySpan.End, ", "
	if len(g.sel.GroupBy) == 0 {
		at, sep = g.afterWhere(), " GROUP BY "
	}
	for _, t := range g.extraGroupBy {
		g.ed.insert(at, sep)
		g.ed.put(parse.Span{Start: at, End: at}, t.pieces...)
		sep = ", "
	}
}

// afterWhere returns the offset at which a GROUP BY clause can be inserted.
func (g *grouper) afterWhere() int {
	switch {
	case g.sel.WhereSpan.End > g.sel.WhereSpan.Start:
		return g.sel.WhereSpan.End
	case g.sel.FromSpan.End > g.sel.FromSpan.Start:
		return g.sel.FromSpan.End
	}
	return g.sel.ItemsEnd
}

// fullScaleSuffix forces the server to return a sum of quotients at full internal precision.
// Individually rounded partial sums would not add up to the rounded total. The maximum scale of a
// DECIMAL is 30.
const fullScaleSuffix = " + 0.000000000000000000000000000000"

// aggregate records how to merge the column of a select item, or of a hidden leaf if item < 0.
func (g *grouper) aggregate(e parse.Expr, item int) error {
	f, ok := unparenExpr(e).(*parse.FuncCall)
	if !ok || !isAggregate(f) {
		return nil
	}
	kind, ok := mergeKinds[f.Name]
	if !ok || f.ReservedArg || len(f.OrderBy) > 0 || len(f.Args) == 0 && !f.Star {
		return errcode.New(errcode.AggregateScatter, f.Name+"()")
	}
	p := pendingAgg{kind: kind, item: item, weight: -1, sum: -1, count: -1}
	switch {
	case f.Distinct && kind != AggMin && kind != AggMax:
		return g.distinctAgg(f, p)
	case kind == AggSum && divides(f.Args[0]):
		p.sum = g.addHidden(wrap("", g.text(f), fullScaleSuffix))
	case kind == AggAvg:
		arg, after := g.text(f.Args[0]), ")"
		if divides(f.Args[0]) {
			after += fullScaleSuffix
		}
		p.sum = g.addHidden(wrap("SUM(", arg, after))
		p.count = g.addHidden(wrap("COUNT(", arg, ")"))
	case kind == AggMin || kind == AggMax:
		p.weight = g.addHidden(weightOf(g.text(f)))
	}
	g.aggs = append(g.aggs, p)
	return nil
}

// distinctAgg has the shards return one row for each distinct argument value.
func (g *grouper) distinctAgg(f *parse.FuncCall, p pendingAgg) error {
	switch p.kind {
	case AggCount:
		p.kind = AggCountDistinct
	case AggSum:
		p.kind = AggSumDistinct
	case AggAvg:
		p.kind = AggAvgDistinct
	default:
		return errcode.New(errcode.AggregateScatter, f.Name+"(DISTINCT)")
	}
	g.distinct = true
	for _, arg := range f.Args {
		t := g.text(arg)
		least := minOf(arg, t)
		if p.kind != AggCountDistinct {
			// SUM and AVG apply DISTINCT to the numeric value of a string, date or ENUM.
			t = wrap("(", t, ") + 0")
			least = wrap("MIN(", t, ")")
		}
		p.args = append(p.args, sortKey{item: -1, expr: g.addHidden(t), weight: g.addHidden(weightOf(least))})
		g.extraGroupBy = append(g.extraGroupBy, g.keyText(arg, t))
	}
	g.aggs = append(g.aggs, p)
	return nil
}

// keyText returns the text for e as a GROUP BY key. It wraps constants, because a bare number would
// be read as a column position.
func (g *grouper) keyText(e parse.Expr, t *Text) *Text {
	if _, constant := g.b.valueOf(e); constant {
		return wrap("IFNULL(", t, ", NULL)")
	}
	return t
}

// minOf returns an expression for a representative value of a group: a plain column unchanged, or
// MIN of any other expression. Every server accepts this, however it detects functional dependence.
func minOf(e parse.Expr, t *Text) *Text {
	if _, ok := unparenExpr(e).(*parse.ColumnRef); ok {
		return t
	}
	return wrap("MIN(", t, ")")
}

// groupKeys returns the grouping keys and adds the hidden columns that they need.
func (g *grouper) groupKeys() []sortKey {
	var out []sortKey
	for _, k := range g.sel.GroupBy {
		e := g.b.groupExpr(g.sel, k.Expr)
		if isNullLiteral(e) {
			continue
		}
		t := g.text(e)
		key := sortKey{item: -1, expr: -1}
		if n := g.b.groupItem(g.sel, k.Expr); n >= 0 && g.visible(n) {
			key.item = n
		} else {
			key.expr = g.addHidden(t)
		}
		key.weight, key.number = g.addHiddenWeight(minOf(e, t))
		out = append(out, key)
	}
	return out
}

// visible reports whether select item n is column n of the shards' rows.
func (g *grouper) visible(n int) bool { return n < len(g.sel.Items) && !g.star }

// orderKey returns the sort key for a select item or grouping expression, and adds the hidden
// columns that it needs.
func (g *grouper) orderKey(o parse.OrderItem) sortKey {
	n := g.b.itemIndex(g.sel, o.Expr)
	if n < 0 {
		e := g.b.groupExpr(g.sel, g.sel.GroupBy[g.groupIndex(o.Expr)].Expr)
		t := g.text(e)
		k := sortKey{item: -1, expr: g.addHidden(t), desc: o.Desc}
		k.weight, k.number = g.addHiddenWeight(minOf(e, t))
		return k
	}
	k := sortKey{item: n, expr: -1, weight: -1, number: -1, desc: o.Desc}
	e := unparenExpr(g.sel.Items[n].Expr)
	if f, ok := e.(*parse.FuncCall); ok && isAggregate(f) {
		for _, p := range g.aggs {
			if p.item == n {
				k.weight = p.weight
			}
		}
		return k
	}
	k.weight, k.number = g.addHiddenWeight(minOf(e, g.text(e)))
	return k
}

// leaf is an expression that the shards compute and the final query reads as a column.
type leaf struct {
	expr  parse.Expr
	exact bool // the full-precision copy of an AVG
}

// finishPlan plans a SELECT with expressions over aggregates in its select list, HAVING or ORDER
// BY. The gateway merges the aggregates and sends them to a server in a final query that evaluates
// the rest.
func (g *grouper) finishPlan() (*Plan, error) {
	if err := g.checkFinishable(); err != nil {
		return nil, err
	}
	leaves := withExactAverages(g.leaves())
	final := &editor{b: g.b}
	shard := &Text{}
	collate := make([]int, len(leaves))
	for i, l := range leaves {
		if err := g.aggregate(l.expr, i); err != nil {
			return nil, err
		}
		if l.exact {
			g.aggs[len(g.aggs)-1].exact = true
		}
		if i > 0 {
			shard.add(piece{kind: pieceFixed, fixed: ", "})
		}
		t := g.text(l.expr)
		for _, p := range t.pieces {
			shard.add(p)
		}
		collate[i] = -1
		if f, ok := l.expr.(*parse.FuncCall); !ok || !isAggregate(f) || f.Name == "MIN" || f.Name == "MAX" {
			collate[i] = g.addHidden(wrap("COLLATION(", g.anyOf(l.expr, t), ")"))
		}
	}
	if len(leaves) == 0 {
		shard.add(piece{kind: pieceFixed, fixed: "1"})
	}
	keys := g.leafKeys(leaves)
	head, tail := g.finalText(final, leaves)
	g.shardText(shard)
	root, _ := g.group(keys)
	f := &Finish{Input: root, Keyspace: g.v.keyspace, Columns: len(leaves), Head: head, Tail: tail}
	for _, it := range g.sel.Items {
		f.Direct = append(f.Direct, g.leafIndex(leaves, it.Expr))
		if g.leafIndex(leaves, it.Expr) < 0 {
			f.ExprInputs = g.appendLeafIndexes(f.ExprInputs, leaves, it.Expr)
		}
	}
	for _, o := range g.sel.OrderBy {
		f.ExprInputs = g.appendLeafIndexes(f.ExprInputs, leaves, g.b.itemExpr(g.sel, o.Expr))
	}
	for _, n := range g.scales {
		f.Scale = append(f.Scale, g.optional(n))
	}
	for _, n := range collate {
		f.Collate = append(f.Collate, g.optional(n))
	}
	g.b.guard(g.b.statementSpan())
	return g.plan(f, "merge", "a server evaluates the expressions over the merged aggregates"), nil
}

// appendLeafIndexes appends the indexes of the leaves in e to list.
func (g *grouper) appendLeafIndexes(list []int, leaves []leaf, e parse.Expr) []int {
	g.walkLeaves(e, func(x parse.Expr) {
		if n := g.leafIndex(leaves, x); n >= 0 {
			list = append(list, n)
		}
	})
	return list
}

// anyOf is like minOf but leaves aggregates unchanged.
func (g *grouper) anyOf(e parse.Expr, t *Text) *Text {
	if f, ok := e.(*parse.FuncCall); ok && isAggregate(f) {
		return t
	}
	return minOf(e, t)
}

// checkFinishable rejects constructs that the final query cannot express.
func (g *grouper) checkFinishable() error {
	for _, o := range g.sel.Options {
		if o.Name == "SQL_CALC_FOUND_ROWS" {
			return errcode.New(errcode.Unsupported, "SQL_CALC_FOUND_ROWS with expressions over cross-shard aggregates",
				"count the rows in a separate statement")
		}
	}
	exprs := []parse.Expr{g.sel.Having}
	for _, it := range g.sel.Items {
		exprs = append(exprs, it.Expr)
	}
	for _, o := range g.sel.OrderBy {
		exprs = append(exprs, o.Expr)
	}
	for _, e := range exprs {
		if containsQuery(e) {
			return errcode.New(errcode.CrossShardSubquery, "used with aggregates")
		}
	}
	return nil
}

// leaves collects the expressions that the shards must compute: grouping expressions, aggregates
// and other columns.
func (g *grouper) leaves() []leaf {
	var out []leaf
	collect := func(e parse.Expr) {
		g.walkLeaves(e, func(x parse.Expr) {
			if g.leafIndex(out, x) < 0 {
				out = append(out, leaf{expr: x})
			}
		})
	}
	for _, it := range g.sel.Items {
		collect(it.Expr)
	}
	if g.sel.Having != nil {
		collect(g.sel.Having)
	}
	for _, o := range g.sel.OrderBy {
		if _, ok := unparenExpr(o.Expr).(*parse.Literal); !ok && g.aliasIndex(o.Expr) < 0 {
			collect(o.Expr)
		}
	}
	return out
}

// walkLeaves calls f for each maximal subexpression of e that a shard computes.
func (g *grouper) walkLeaves(e parse.Expr, f func(parse.Expr)) {
	parse.Walk(e, func(n parse.Node) bool {
		x, ok := n.(parse.Expr)
		if !ok {
			return true
		}
		switch y := x.(type) {
		case *parse.Literal:
			return false
		case *parse.ColumnRef:
			if g.aliasIndex(y) < 0 || g.groupIndex(y) >= 0 {
				f(y)
			}
			return false
		case *parse.FuncCall:
			if isAggregate(y) {
				f(y)
				return false
			}
		}
		if g.groupIndex(x) >= 0 {
			f(unparenExpr(x))
			return false
		}
		return true
	})
}

func (g *grouper) leafIndex(list []leaf, e parse.Expr) int {
	for i, l := range list {
		if g.b.same(l.expr, e) {
			return i
		}
	}
	return -1
}

// aliasIndex returns the index of the select item whose alias is e, or -1.
func (g *grouper) aliasIndex(e parse.Expr) int {
	c, ok := unparenExpr(e).(*parse.ColumnRef)
	if !ok || c.Table.Name.Name != "" {
		return -1
	}
	for i, it := range g.sel.Items {
		if it.Alias.Name != "" && strings.EqualFold(it.Alias.Name, c.Name.Name) {
			return i
		}
	}
	return -1
}

// leafKeys is like groupKeys for a shard query whose visible columns are the leaves.
func (g *grouper) leafKeys(leaves []leaf) []sortKey {
	var out []sortKey
	for _, k := range g.sel.GroupBy {
		e := g.b.groupExpr(g.sel, k.Expr)
		if isNullLiteral(e) {
			continue
		}
		t := g.text(e)
		key := sortKey{item: g.leafIndex(leaves, e), expr: -1}
		if key.item < 0 {
			key.expr = g.addHidden(t)
		}
		key.weight, key.number = g.addHiddenWeight(minOf(e, t))
		out = append(out, key)
	}
	return out
}

// shardText rewrites the shard query to select the leaves, and removes the clauses that the final
// query applies.
func (g *grouper) shardText(items *Text) {
	// The select list is about to be replaced, so first expand the GROUP BY keys that refer to it
	// by position or alias.
	for _, k := range g.sel.GroupBy {
		if e := g.b.groupExpr(g.sel, k.Expr); e != unparenExpr(k.Expr) {
			g.ed.put(k.Expr.Range(), g.keyText(e, g.text(e)).pieces...)
		}
	}
	for _, o := range g.sel.Options {
		if o.Name == "DISTINCT" || o.Name == "DISTINCTROW" {
			g.strip(o.Span)
		}
	}
	start := g.sel.Items[0].Start
	g.ed.put(parse.Span{Start: start, End: g.sel.ItemsEnd}, items.pieces...)
	g.strip(g.sel.HavingSpan)
	g.strip(g.sel.OrderBySpan)
	if g.sel.Limit != nil {
		g.strip(g.sel.Limit.Span)
	}
}

// FinishName is the alias of the derived table that contains the inlined rows in the final query.
const FinishName = "pelorus_rows"

// finalText builds the text of the final query before and after the inlined rows.
func (g *grouper) finalText(ed *editor, leaves []leaf) (head, tail *Text) {
	put := func(e parse.Expr) {
		avgs := g.classifyAverages(ed, e)
		g.walkLeaves(e, func(x parse.Expr) {
			ed.put(x.Range(), leafColumn(leaves, g.leafIndex(leaves, x), avgs[x]))
		})
	}
	for _, it := range g.sel.Items {
		put(it.Expr)
	}
	head = &Text{}
	sep := "SELECT "
	if g.sel.Distinct {
		sep = "SELECT DISTINCT "
	}
	for i, it := range g.sel.Items {
		head.add(piece{kind: pieceFixed, fixed: sep})
		for _, p := range ed.compile(it.Expr.Range()).pieces {
			head.add(p)
		}
		name := it.Alias.Name
		if name == "" {
			name = parse.ColumnName(g.b.src, g.sel.Items[i], g.b.env.Mode)
		}
		head.add(piece{kind: pieceFixed, fixed: " AS " + quoteName(name)})
		sep = ", "
	}
	tail = &Text{}
	if g.sel.Having != nil {
		put(g.sel.Having)
		tail.add(piece{kind: pieceFixed, fixed: " WHERE "})
		g.inlineAliases(ed, g.sel.Having, leaves)
		tail.append(ed.compile(g.sel.Having.Range()))
	}
	sep = " ORDER BY "
	for _, o := range g.sel.OrderBy {
		if _, ok := unparenExpr(o.Expr).(*parse.Literal); !ok && g.aliasIndex(o.Expr) < 0 {
			put(o.Expr)
		}
		tail.add(piece{kind: pieceFixed, fixed: sep})
		tail.append(ed.compile(o.Span))
		sep = ", "
	}
	if g.sel.Limit != nil {
		tail.add(piece{kind: pieceFixed, fixed: " "})
		tail.append(ed.compile(g.sel.Limit.Span))
	}
	return head, tail
}

// inlineAliases replaces aliases in HAVING with their expressions, because the final query filters
// with WHERE.
func (g *grouper) inlineAliases(ed *editor, having parse.Expr, leaves []leaf) {
	parse.Walk(having, func(n parse.Node) bool {
		c, ok := n.(*parse.ColumnRef)
		if !ok {
			return true
		}
		if i := g.aliasIndex(c); i >= 0 && g.groupIndex(c) < 0 {
			t := wrap("(", ed.compile(g.sel.Items[i].Expr.Range()), ")")
			if n := g.leafIndex(leaves, g.sel.Items[i].Expr); n >= 0 {
				t = &Text{pieces: []piece{leafColumn(leaves, n, avgCompared)}}
			}
			ed.put(c.Span, t.pieces...)
		}
		return false
	})
}

// append adds all pieces of another text.
func (t *Text) append(o *Text) {
	for _, p := range o.pieces {
		t.add(p)
	}
}
