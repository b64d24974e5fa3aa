package planner

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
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
	weights int
	partial bool // groups span shards
	inexact bool // the gateway's operators might not reproduce the server's result
}

// merge returns nil if the gateway cannot combine the shards' results exactly.
func (a *analysis) merge(v *routing, ed *editor) *plan.Plan {
	q := a.Root.Unparen()
	r := &plan.Route{Keyspace: v.keyspace, Dest: v.dest, Lock: props.TakesRowLocks(a.Root.Node)}
	p := &plan.Plan{Root: r, Strategy: "scatter", Reason: v.reason}
	sel, _ := q.Node.(*parse.SelectStmt)
	switch {
	case a.Effect == logical.Serial || a.hasInto():
		return nil
	case v.dest.Kind == plan.DestValue && v.dest.Vindex.Unique() && !a.CalcFound():
		p.Strategy = "push"
	case sel == nil:
		if len(q.OrderBy) > 0 || q.Limit != nil {
			return nil
		}
	case !v.stages.Windows || sel.Procedure.End > 0 || sel.Qualify != nil:
		return nil
	default:
		m := &merger{analysis: a, block: q.Block, ed: ed, keys: map[semantics.Term]plan.Key{}, partial: !v.stages.Groups}
		p.Root = m.operators(r, v.stages)
		if m.inexact {
			return nil
		}
		if p.Root != r {
			p.Strategy = "merge"
		}
	}
	r.PerShardList = a.splitIn(ed, v)
	r.Text = ed.compile(a.b.statementSpan())
	return p
}

func (m *merger) require(exact bool) { m.inexact = m.inexact || !exact }

func (m *merger) operators(r *plan.Route, stages logical.Stages) plan.Op {
	blk, root := m.block, plan.Op(r)
	if m.partial {
		root = m.group(r)
	}
	order := m.order()
	switch {
	case len(order) == 0:
	case m.partial:
		root = &plan.Sort{Input: root, Keys: order}
	default:
		root = &plan.Merge{Input: r, Keys: order}
	}
	if !stages.Distinct {
		dedup := &plan.Dedup{Input: root}
		for i := range blk.Outputs {
			dedup.Keys = append(dedup.Keys, m.key(m.outputTerm(i)))
		}
		m.require(!blk.Open)
		root = dedup
	}
	if m.partial && len(blk.OrderBy) > 0 {
		m.ed.replace(blk.Select.OrderBySpan, "")
	}
	if blk.Limit != nil {
		root = m.limit(root)
	}
	m.preserveColumnNames(m.ed)
	for i, t := range slices.Backward(m.hidden) {
		at := parse.Span{Start: blk.Select.ItemsEnd, End: blk.Select.ItemsEnd}
		m.ed.put(at, plan.Wrap(", ", t, " AS `_"+strconv.Itoa(i+1)+"`"))
	}
	if r.Hidden = len(m.hidden); r.Hidden > 0 {
		root = &plan.Strip{Input: root, Hidden: r.Hidden}
	}
	return root
}

func (m *merger) order() (keys []plan.Key) {
	terms := m.block.Order
	if len(terms) == 0 && m.b.env.Mode.MariaDB { // GROUP BY also sorts
		terms = m.block.Group
		m.require(len(terms) == 0 || len(m.block.Windows) == 0)
	}
	for _, t := range terms {
		if _, constant := unparenExpr(t.Expr).(*parse.Literal); !constant {
			// A hidden value would take part in DISTINCT.
			m.require(m.output(t) >= 0 || !m.block.Distinct() && (!m.partial || m.isGroupKey(t)))
			keys = append(keys, m.key(t))
		}
	}
	return keys
}

// limit applies LIMIT in the gateway. Each shard returns as many rows as it can contribute.
func (m *merger) limit(input plan.Op) plan.Op {
	count, offset, ok := m.Bounds(m.block.Query)
	m.require(ok)
	clause := m.block.Limit.Span
	if m.partial || m.CalcFound() {
		m.ed.replace(clause, m.b.noLimit())
	} else if offset > 0 {
		m.ed.replace(clause, limitClause(uint64(count + offset))[1:])
	}
	return &plan.Limit{Input: input, Count: count, Offset: offset, CalcFound: m.CalcFound()}
}

func (m *merger) outputTerm(i int) semantics.Term {
	return semantics.Term{Expr: m.block.Outputs[i].Expr, Column: m.block.Outputs[i].Column, Output: i}
}

func (m *merger) sameTerm(x, y semantics.Term) bool {
	if x.Column != nil || y.Column != nil {
		return x.Column == y.Column
	}
	return m.Same(m.Unit, x.Expr, y.Expr)
}

func (m *merger) isGroupKey(t semantics.Term) bool {
	return slices.ContainsFunc(m.block.Group, func(g semantics.Term) bool { return m.sameTerm(g, t) })
}

// output returns the index of the result column that has t's value, or -1.
func (m *merger) output(t semantics.Term) int {
	for i := 0; t.Output < 0 && i < len(m.block.Outputs); i++ {
		if m.sameTerm(t, m.outputTerm(i)) {
			return i
		}
	}
	return t.Output
}

func (m *merger) hide(t *plan.Text) plan.Column {
	m.hidden = append(m.hidden, t)
	return plan.Column(-len(m.hidden))
}

// key returns the Key that compares rows by t, and adds the hidden columns that it needs.
func (m *merger) key(t semantics.Term) plan.Key {
	desc := t.Desc
	if i := m.output(t); i >= 0 {
		t = m.outputTerm(i)
	}
	t.Desc = false
	k, ok := m.keys[t]
	if !ok {
		k = m.newKey(t)
		m.keys[t] = k
	}
	k.Desc = desc
	return k
}

func (m *merger) newKey(t semantics.Term) plan.Key {
	k := plan.Key{Col: plan.Column(t.Output), Weight: plan.NoColumn, Number: -1}
	var text *plan.Text
	weighted := false
	switch {
	case t.Column != nil:
		k.Name, k.Type, text = t.Column.Name, t.Column.Type, plan.FixedText(columnName(t.Column))
		weighted = m.columnNeedsWeight(t.Column)
	case t.Expr != nil:
		text, weighted = m.ed.compile(t.Expr.Range()), m.exprNeedsWeight(t.Expr)
		k.Name = text.String()
	default:
		m.inexact = true
		return k
	}
	// The width of * may change before the catalog does.
	if t.Output < 0 || slices.ContainsFunc(m.block.Select.Items, func(x parse.SelectItem) bool { return x.Star }) {
		k.Col = m.hide(text)
	}
	if weighted {
		if t.Column == nil && m.isGroupKey(t) { // ONLY_FULL_GROUP_BY rejects a function of the key
			text = plan.Wrap("MIN(", text, ")")
		}
		k.Number = m.weights
		noPad := k.Type != nil && k.Type.Kind == value.KindString && k.Type.Collation != "" && !k.Type.PadSpace()
		k.Weight = m.hide(plan.WeightText(k.Number, text, noPad))
		m.weights++
	}
	return k
}

// columnNeedsWeight requires that the gateway can compare values of c, and reports whether it needs
// their weight strings.
func (m *merger) columnNeedsWeight(c *semantics.Column) bool {
	if c.Type == nil {
		m.require(logical.Uncataloged(c))
		return true
	}
	switch c.Type.Kind {
	case value.KindString, value.KindEnum, value.KindSet:
		m.require(singleLevel(c.Type.Collation))
		return true
	case value.KindFloat, value.KindJSON, value.KindGeometry, value.KindVector, value.KindNull, value.KindBit:
		m.inexact = true
	case value.KindDateTime: // local time is not monotonic in a zone with daylight saving time
		m.require(c.Type.Base != "timestamp" || m.fixedOffset())
	}
	return false
}

func (m *merger) fixedOffset() bool {
	if zone := m.b.env.Conversion.TimeZone; zone != "" {
		return zone == "utc" || zone[0] == '+' || zone[0] == '-'
	}
	return !slices.ContainsFunc(m.b.env.Catalog.Keyspaces(), func(k *catalog.Keyspace) bool { return !k.UTC })
}

// exprNeedsWeight is columnNeedsWeight for other expressions, which must be valid as select items.
func (m *merger) exprNeedsWeight(e parse.Expr) bool {
	if f, ok := unparenExpr(e).(*parse.FuncCall); ok && f.Name == "RAND" && !m.partial {
		return false
	}
	parse.Walk(e, func(n parse.Node) bool {
		if c, ok := n.(*parse.Collate); ok {
			m.require(singleLevel(strings.ToLower(c.Name)))
		}
		if c, ok := n.(*parse.ColumnRef); ok {
			ref := m.Refs[c]
			m.require(ref.Column != nil && ref.Output == nil)
			if ref.Column != nil && semantics.Classify(ref.Column.Type).Class >= semantics.Temporal {
				m.columnNeedsWeight(ref.Column)
			}
		}
		return true
	})
	class := m.TypeOf(e).Class
	m.require(m.EffectOf(m.Unit, e) == logical.Pure && (class == semantics.Exact || class >= semantics.Temporal))
	return class == semantics.Text
}

// mergeKinds lists the aggregates that the gateway computes from partial results.
var mergeKinds = map[string]plan.AggKind{
	"COUNT": plan.AggCount, "SUM": plan.AggSum, "MIN": plan.AggMin, "MAX": plan.AggMax, "AVG": plan.AggAvg,
	"BIT_AND": plan.AggBitAnd, "BIT_OR": plan.AggBitOr, "BIT_XOR": plan.AggBitXor,
}

// group combines partial groups. Each select item must be an aggregate, a key or a constant.
func (m *merger) group(r *plan.Route) plan.Op {
	blk := m.block
	m.require(blk.Having() == nil && !blk.Distinct() && !blk.Rollup() && len(blk.Windows) == 0 && !blk.Open)
	g := &plan.Group{Input: r, Scalar: len(blk.Group) == 0}
	for _, t := range blk.Group {
		parse.Walk(t.Expr, func(n parse.Node) bool { // a hidden copy would change the server's error
			f, _ := n.(*parse.FuncCall)
			m.require(m.Aggregates[f] == nil)
			return true
		})
		g.Keys = append(g.Keys, m.key(t))
	}
	for i, o := range blk.Outputs {
		if f, ok := unparenExpr(o.Expr).(*parse.FuncCall); ok && semantics.IsAggregate(f) {
			g.Aggs = append(g.Aggs, m.aggregate(f, i))
		} else {
			m.require(o.Expr != nil &&
				(m.isGroupKey(m.outputTerm(i)) || m.IsConstant(semantics.Expr{Unit: m.Unit, Node: o.Expr})))
		}
	}
	return g
}

func (m *merger) aggregate(f *parse.FuncCall, output int) plan.Agg {
	agg := plan.Agg{
		Kind: mergeKinds[f.Name], Name: m.ed.compile(f.Span).String(), Col: plan.Column(output), Weight: plan.NoColumn,
		Sum: plan.NoColumn, Count: plan.NoColumn,
	}
	switch {
	case agg.Kind == plan.AggCount && !f.Distinct:
	case agg.Kind == 0 || f.Distinct || len(f.Args) != 1:
		m.inexact = true
	case agg.Kind == plan.AggMin || agg.Kind == plan.AggMax:
		agg.Weight = m.key(m.outputTerm(output)).Weight
	default:
		m.Guard(semantics.Expr{Unit: m.Unit, Node: f})
		m.require(m.TypeOf(f.Args[0]).Class == semantics.Exact)
		arg := m.ed.compile(f.Args[0].Range())
		if agg.Kind == plan.AggAvg {
			agg.Sum, agg.Count = m.hide(plan.Wrap("SUM(", arg, ")")), m.hide(plan.Wrap("COUNT(", arg, ")"))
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

// holdsRows reports whether merging needs memory in proportion to the size of the result.
func holdsRows(o plan.Op) bool {
	switch x := o.(type) {
	case *plan.Group:
		return !x.Scalar
	case *plan.Dedup:
		return true
	}
	return slices.ContainsFunc(o.Inputs(), holdsRows)
}
