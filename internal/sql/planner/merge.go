package planner

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// merger plans a SELECT that every shard runs, and whose results the gateway combines.
type merger struct {
	*analysis
	block   *semantics.Block
	ed      *editor
	hidden  []*plan.Text // expressions to append to the select list, the last one first
	keys    map[semantics.Term]plan.Key
	weights int  // number of keys that are compared by their weight strings
	partial bool // groups span shards
	inexact bool // the gateway's operators might not reproduce the server's result
}

// merge plans a query that each of the shards runs. It returns nil if the gateway cannot combine
// their results exactly.
func (a *analysis) merge(shards *routing, ed *editor) *plan.Plan {
	// Each shard would have its own @n in @n := @n + 1, and would assign INTO from its own rows.
	if a.Effect == logical.Serial || a.hasInto() {
		return nil
	}
	// Parentheses without clauses of their own change nothing.
	q := a.Root.Unparen()
	sel, isSelect := q.Node.(*parse.SelectStmt)
	route := &plan.Route{Database: shards.database, Dest: shards.dest, Lock: props.TakesRowLocks(a.Root.Node)}
	p := &plan.Plan{Root: route, Reason: shards.reason}
	switch {
	case shards.byUniqueValue() && !a.CalcFound():
		// The lookup finds one shard, whose result is complete. Only a Limit can count found rows.
	case !isSelect:
		// The rows of UNION ALL or TABLE can be concatenated, but have no list for hidden sort
		// keys.
		if len(q.OrderBy) > 0 || q.Limit != nil {
			return nil
		}
	case !shards.stages.Windows || sel.Procedure.End > 0 || sel.Qualify != nil:
		// The gateway has no operators for these.
		return nil
	default:
		if a.Located != nil {
			a.restrictToLocated(ed, sel)
		}
		m := &merger{
			analysis: a, block: q.Block, ed: ed, keys: map[semantics.Term]plan.Key{}, partial: !shards.stages.Groups,
		}
		p.Root = m.operators(route, shards.stages)
		if m.inexact {
			return nil
		}
	}
	// The text is compiled last, when the operators have added their hidden columns.
	route.PerShardList = a.divideInList(ed, shards)
	route.Text = ed.compile(a.b.statementSpan())
	return p
}

// require records a condition for merging. If one fails, the caller discards the operators.
func (m *merger) require(exact bool) { m.inexact = m.inexact || !exact }

// operators returns the gateway's part of the query, in the order in which a server evaluates the
// clauses. It edits the query of the shards to match.
func (m *merger) operators(route *plan.Route, stages logical.Stages) plan.Op {
	block := m.block
	var root plan.Op = route
	if m.partial {
		root = m.group(route, stages)
	}
	order := m.order()
	switch {
	case len(order) == 0:
	case m.partial: // a group has its final values only after all shards have answered
		root = &plan.Sort{Input: root, Keys: order}
	default:
		root = &plan.Merge{Input: route, Keys: order}
	}
	if !stages.Distinct {
		// Each shard has removed its own duplicates, but equal rows may come from two shards.
		dedup := &plan.Dedup{Input: root}
		for i := range block.Outputs {
			dedup.Keys = append(dedup.Keys, m.key(m.outputTerm(i)))
		}
		m.require(!block.Open) // every column must be a key
		root = dedup
	}
	sortsInVain := m.partial && len(block.OrderBy) > 0 && !m.limitsGroups()
	if sortsInVain {
		m.ed.replace(block.Select.OrderBySpan, "")
	}
	// The limit comes after DISTINCT, because it counts the rows that remain.
	if block.Limit != nil {
		root = m.limit(root)
	}
	m.preserveColumnNames(m.ed)

	// Hidden columns are numbered from the end of the row, so the first one is written last.
	listEnd := parse.Span{Start: block.Select.ItemsEnd, End: block.Select.ItemsEnd}
	for i, item := range slices.Backward(m.hidden) {
		m.ed.put(listEnd, plan.Wrap(", ", item, " AS `_"+strconv.Itoa(i+1)+"`"))
	}
	route.Hidden = len(m.hidden)
	if route.Hidden > 0 {
		root = &plan.Strip{Input: root, Hidden: route.Hidden}
	}
	return root
}

// order returns the keys by which the result must be sorted.
func (m *merger) order() (keys []plan.Key) {
	terms := m.block.Order
	if len(terms) == 0 && m.b.env.Mode.MariaDB {
		// MariaDB's GROUP BY also sorts, but a window function may reorder the rows afterwards.
		terms = m.block.Group
		m.require(len(terms) == 0 || len(m.block.Windows) == 0)
	}
	for _, term := range terms {
		if _, constant := semantics.Unparen(term.Expr).(*parse.Literal); constant { // ORDER BY NULL
			continue
		}
		if m.output(term) < 0 {
			// The key needs a hidden column, which would take part in DISTINCT. Group combines only
			// the keys and the aggregates of the select list.
			m.require(!m.block.Distinct() && (!m.partial || m.isGroupKey(term)))
		}
		keys = append(keys, m.key(term))
	}
	return keys
}

// limit applies LIMIT in the gateway. Each shard returns as many rows as it can contribute.
func (m *merger) limit(input plan.Op) plan.Op {
	count, offset, ok := m.Bounds(m.block.Query)
	// A LIMIT with parameters is planned again with their values.
	m.require(ok)
	clause := m.block.Limit.Span
	switch {
	case m.partial && !m.limitsGroups() || m.CalcFound():
		// Any row may belong to one of the first groups, or must be counted.
		m.ed.replace(clause, m.b.noLimit())
	case offset > 0:
		// The skipped rows may all be on one shard, or none of them.
		m.ed.replace(clause, strings.TrimSpace(limitClause(uint64(count+offset))))
	}
	return &plan.Limit{Input: input, Count: count, Offset: offset, CalcFound: m.CalcFound()}
}

// limitsGroups reports whether the shards can apply ORDER BY and LIMIT to partial groups. If the
// order is exactly by the grouping keys, the first n groups are among the first n of each shard.
func (m *merger) limitsGroups() bool {
	block := m.block
	if block.Limit == nil || len(block.Group) == 0 || m.CalcFound() {
		return false
	}
	isSorted := func(key semantics.Term) bool {
		return logical.SortsByWholeValue(m.Unit, key) &&
			slices.ContainsFunc(block.Order, func(term semantics.Term) bool { return m.SameTerm(m.Unit, key, term) })
	}
	return all(block.Order, m.isGroupKey) && all(block.Group, isSorted)
}

// outputTerm returns result column i as a sort key.
func (m *merger) outputTerm(i int) semantics.Term {
	o := m.block.Outputs[i]
	return semantics.Term{Expr: o.Expr, Column: o.Column, Output: i}
}

func (m *merger) isGroupKey(t semantics.Term) bool {
	return slices.ContainsFunc(m.block.Group, func(g semantics.Term) bool { return m.SameTerm(m.Unit, g, t) })
}

// output returns the index of the result column that has t's value, or -1.
func (m *merger) output(term semantics.Term) int {
	if term.Output >= 0 { // it is an alias or a position
		return term.Output
	}
	for i := range m.block.Outputs {
		if m.SameTerm(m.Unit, term, m.outputTerm(i)) {
			return i
		}
	}
	return -1
}

// hide adds a column that the shards return and the client does not see.
func (m *merger) hide(item *plan.Text) plan.Column {
	m.hidden = append(m.hidden, item)
	return plan.Column(-len(m.hidden))
}

// key returns the Key that compares rows by t, and adds the hidden columns that it needs.
func (m *merger) key(term semantics.Term) plan.Key {
	// GROUP BY, DISTINCT and ORDER BY share the hidden columns of a term, in either direction.
	desc := term.Desc
	if i := m.output(term); i >= 0 {
		term = m.outputTerm(i)
	}
	term.Desc = false
	key, ok := m.keys[term]
	if !ok {
		key = m.newKey(term)
		m.keys[term] = key
	}
	key.Desc = desc
	return key
}

func (m *merger) newKey(term semantics.Term) plan.Key {
	key := plan.Key{Col: plan.Column(term.Output), Weight: plan.NoColumn, Number: -1}
	var text *plan.Text
	needsWeight := false
	switch {
	case term.Column != nil:
		text = plan.FixedText(columnName(term.Column))
		key.Name = term.Column.Name
		key.Type = term.Column.Type
		needsWeight = m.columnNeedsWeight(term.Column)
	case term.Expr != nil:
		text = m.ed.compile(term.Expr.Range())
		key.Name = text.String()
		needsWeight = m.exprNeedsWeight(m.Unit, term.Expr)
	default: // a position that is invalid, or within a star of unknown width
		m.inexact = true
		return key
	}
	// The width of * may change before the catalog does, so positions in the list are not reliable.
	m.Meter.Scan(2 * len(m.block.Select.Items))
	hasStar := slices.ContainsFunc(m.block.Select.Items, func(x parse.SelectItem) bool { return x.Star })
	if term.Output < 0 || hasStar {
		key.Col = m.hide(text)
	}
	if !needsWeight {
		return key
	}
	// The gateway implements no collations. It compares the bytes of the servers' weight strings.
	if term.Column == nil && m.isGroupKey(term) { // ONLY_FULL_GROUP_BY rejects a function of the key
		text = plan.Wrap("MIN(", text, ")")
	}
	hasCollation := key.Type != nil && key.Type.Kind == value.KindString && key.Type.Collation != ""
	key.Number = m.weights
	key.Weight = m.hide(plan.WeightText(key.Number, text, hasCollation && !key.Type.PadSpace()))
	m.weights++
	return key
}

// columnNeedsWeight reports whether the gateway needs weight strings to compare values of c. If it
// cannot compare them as a server would, it marks the merge as inexact, and the query is gathered.
func (m *merger) columnNeedsWeight(c *semantics.Column) bool {
	if c.Type == nil {
		// For a table that the catalog lacks, the executor finds the type in the result. A computed
		// column of a derived table may have digits that its text does not show.
		m.require(logical.Uncataloged(c))
		return true
	}
	switch c.Type.Kind {
	case value.KindString, value.KindEnum, value.KindSet:
		// The gateway pads a weight string at its end, which is wrong if it has several levels.
		m.require(singleLevel(c.Type.Collation))
		return true
	case value.KindFloat, value.KindJSON, value.KindGeometry, value.KindVector, value.KindNull, value.KindBit:
		// Their text is rounded, or does not sort like their value.
		m.inexact = true
	case value.KindDateTime: // local time is not monotonic in a zone with daylight saving time
		m.require(c.Type.Base != "timestamp" || m.b.env.HasFixedZone())
	}
	return false
}

// exprNeedsWeight is columnNeedsWeight for other expressions, which must be valid as select items.
func (m *merger) exprNeedsWeight(u *semantics.Unit, e parse.Expr) bool {
	// The hidden column has other random numbers than the ORDER BY, but any order is correct.
	if f, ok := semantics.Unparen(e).(*parse.FuncCall); ok && f.Name == "RAND" && !m.partial {
		return false
	}
	m.b.walk(e, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Collate:
			m.require(singleLevel(strings.ToLower(x.Name)))
		case *parse.ColumnRef:
			// ORDER BY total + 1 may name an alias, which the select list itself cannot.
			ref := u.Refs[x]
			m.require(ref.Column != nil && ref.Output == nil)
			// The result may inherit the column's collation or time zone.
			if ref.Column != nil && isTimeOrText(semantics.Classify(ref.Column.Type).Class) {
				m.columnNeedsWeight(ref.Column)
			}
		}
		return true
	})
	// The hidden column is a second evaluation, and its text must show all of its value.
	class := u.TypeOf(e).Class
	m.require(m.EffectOf(u, e) == logical.Pure && (class == semantics.Exact || isTimeOrText(class)))
	return class == semantics.Text
}

func isTimeOrText(c semantics.Class) bool { return c == semantics.Temporal || c == semantics.Text }

// mergeKinds lists the aggregates that the gateway computes from partial results.
var mergeKinds = map[string]plan.AggKind{
	"COUNT": plan.AggCount, "SUM": plan.AggSum, "MIN": plan.AggMin, "MAX": plan.AggMax, "AVG": plan.AggAvg,
	"BIT_AND": plan.AggBitAnd, "BIT_OR": plan.AggBitOr, "BIT_XOR": plan.AggBitXor,
}

// group combines partial groups. Each select item must be an aggregate, a key or a constant.
func (m *merger) group(route *plan.Route, stages logical.Stages) plan.Op {
	block := m.block
	// These clauses work on complete groups, and the gateway evaluates no expressions.
	m.require(block.Having() == nil && !block.Distinct())
	m.require(!block.Rollup() && len(block.Windows) == 0)
	m.require(!block.Open) // each column must be checked below

	group := &plan.Group{Input: route, Scalar: len(block.Group) == 0}
	for _, term := range block.Group {
		// Grouping by an aggregate is invalid, and a hidden copy would change the server's error.
		m.b.walk(term.Expr, func(n parse.Node) bool {
			f, _ := n.(*parse.FuncCall)
			m.require(m.Aggregates[f] == nil)
			return true
		})
		group.Keys = append(group.Keys, m.key(term))
	}
	for i, o := range block.Outputs {
		if f, ok := semantics.Unparen(o.Expr).(*parse.FuncCall); ok && semantics.IsAggregate(f) {
			// A value that is on two shards would count twice in COUNT(DISTINCT x).
			m.require(!f.Distinct || f.Name == "COUNT" && stages.DistinctCounts)
			group.Aggs = append(group.Aggs, m.aggregate(f, i))
			continue
		}
		// Any other column is taken from one of the partial groups, so it must be equal in all.
		m.require(o.Expr != nil &&
			(m.isGroupKey(m.outputTerm(i)) || m.IsConstant(semantics.Expr{Unit: m.Unit, Node: o.Expr})))
	}
	return group
}

// aggregate returns the rule for combining the shards' values of f, which is result column output.
func (m *merger) aggregate(f *parse.FuncCall, output int) plan.Agg {
	agg := plan.Agg{
		Kind: mergeKinds[f.Name], Name: m.ed.compile(f.Span).String(), Col: plan.Column(output),
		Weight: plan.NoColumn, Sum: plan.NoColumn, Count: plan.NoColumn,
	}
	switch {
	case agg.Kind == 0:
		m.inexact = true
	case agg.Kind == plan.AggCount: // counts add up, whatever the argument is
	case len(f.Args) != 1:
		m.inexact = true
	case agg.Kind == plan.AggMin || agg.Kind == plan.AggMax:
		// The shards' minimums are compared like sort keys.
		agg.Weight = m.key(m.outputTerm(output)).Weight
	default:
		// A floating-point sum depends on the order of its terms. The literals decide the type:
		// SUM(a * 2) is exact, and SUM(a * 2e0) is not.
		m.Guard(semantics.Expr{Unit: m.Unit, Node: f})
		m.require(m.TypeOf(f.Args[0]).Class == semantics.Exact)
		if agg.Kind == plan.AggAvg { // an average of averages would ignore the sizes of the shards
			arg := m.ed.compile(f.Args[0].Range())
			agg.Sum = m.hide(plan.Wrap("SUM(", arg, ")"))
			agg.Count = m.hide(plan.Wrap("COUNT(", arg, ")"))
		}
	}
	return agg
}

// singleLevel reports whether a collation is not one of MariaDB's that pad each of several levels
// of weights separately.
func singleLevel(collation string) bool {
	return !strings.HasSuffix(collation, "_w2") &&
		(!strings.Contains(collation, "uca1400") || strings.HasSuffix(collation, "_ai_ci"))
}

// keepsRows reports whether merging needs memory in proportion to the size of the result.
func keepsRows(o plan.Op) bool {
	switch x := o.(type) {
	case *plan.Group:
		// Without GROUP BY there is one group. Merge and Limit stream their rows.
		return !x.Scalar
	case *plan.Dedup:
		return true
	}
	return slices.ContainsFunc(o.Inputs(), keepsRows)
}
