package exec

import (
	"bytes"
	"context"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// openGroup merges the partial groups from the shards.
func (r *Executor) openGroup(ctx context.Context, g *plan.Group) (Stream, error) {
	return r.openGroupFor(ctx, g, nil)
}

// openGroupFor is like openGroup but also fetches the sort keys for a parent Sort.
func (r *Executor) openGroupFor(ctx context.Context, g *plan.Group, order []plan.Key) (Stream, error) {
	in, err := r.openWithEnumOrder(ctx, g.Input, order)
	if err != nil {
		return nil, err
	}
	keys, _, err := comparers(g.Keys, in.Columns(), true)
	if err != nil {
		return nil, CloseWithError(in, err)
	}
	gr := &grouping{run: r, op: g, cols: in.Columns(), keys: keys, groups: map[string]*group{}}
	for in.Next() {
		if err := gr.addRow(in.Values()); err != nil {
			return nil, CloseWithError(in, err)
		}
	}
	if err := CloseWithError(in, in.Err()); err != nil {
		return nil, err
	}
	b := &memoryStream{cols: gr.cols, ok: in.OK()}
	if g.Scalar && len(gr.order) == 0 {
		gr.addEmptyGroup()
	}
	for _, x := range gr.order {
		row, err := gr.finish(x)
		if err != nil {
			return nil, err
		}
		b.rows = append(b.rows, row)
	}
	return b, nil
}

// openWithEnumOrder opens op. If op is a route and a sort key turns out to be an ENUM or SET, it
// runs the route again with numeric weights.
func (r *Executor) openWithEnumOrder(ctx context.Context, op plan.Op, order []plan.Key) (Stream, error) {
	route, ok := op.(*plan.Route)
	if !ok {
		return r.Open(ctx, op)
	}
	in, err := r.Open(ctx, route)
	if err != nil || len(order) == 0 {
		return in, err
	}
	_, numericKeys, err := comparers(order, in.Columns(), false)
	if err != nil {
		return nil, CloseWithError(in, err)
	}
	if numericKeys == 0 {
		return in, nil
	}
	if err := in.Close(); err != nil {
		return nil, err
	}
	began := time.Now()
	if in, err = r.openRoute(ctx, route, numericKeys); err != nil {
		return nil, err
	}
	return r.timed(route, began, in), nil
}

// grouping collects the groups of one statement.
type grouping struct {
	run    *Executor
	op     *plan.Group
	cols   []wire.Column
	keys   []keyCompare
	groups map[string]*group
	order  []*group
	buf    []byte
}

// group holds a group's first row and the state of its aggregates.
type group struct {
	row  [][]byte
	accs []accumulator
}

// accumulator is the state of one aggregate in one group.
type accumulator struct {
	count    int64
	bits     uint64
	sum      *value.Sum
	avg      *value.Avg
	hasValue bool // a non-NULL value was seen
	weight   []byte
	best     []byte
}

// addRow adds a shard's row to its group.
func (g *grouping) addRow(row [][]byte) error {
	g.buf = appendGroupKey(g.buf[:0], row, g.keys)
	x := g.groups[string(g.buf)]
	if x == nil {
		copied, err := g.run.mem.CopyRow(row)
		if err != nil {
			return err
		}
		// An accumulator takes about 150 bytes.
		if err := g.run.mem.Add(0, len(g.buf)+150*len(g.op.Aggs)); err != nil {
			return err
		}
		x = &group{row: copied, accs: make([]accumulator, len(g.op.Aggs))}
		g.groups[string(g.buf)] = x
		g.order = append(g.order, x)
	}
	for i := range g.op.Aggs {
		if err := g.add(&g.op.Aggs[i], &x.accs[i], row); err != nil {
			return err
		}
	}
	return nil
}

// addEmptyGroup adds the single group of an aggregate query without GROUP BY when the shards
// returned no rows.
func (g *grouping) addEmptyGroup() {
	g.order = append(g.order, &group{row: make([][]byte, len(g.cols)), accs: make([]accumulator, len(g.op.Aggs))})
}

func (g *grouping) col(c plan.Column) int { return columnIndex(c, len(g.cols)) }

// add adds one row to an accumulator.
func (g *grouping) add(a *plan.Agg, acc *accumulator, row [][]byte) error {
	v := row[g.col(a.Col)]
	if a.Kind == plan.AggAvg {
		if acc.avg == nil {
			t := TypeOf(&g.cols[g.col(a.Sum)])
			acc.avg = value.NewAvg(&t)
		}
		return acc.avg.Add(row[g.col(a.Sum)], row[g.col(a.Count)])
	}
	if v == nil {
		return nil
	}
	switch a.Kind {
	case plan.AggCount:
		n, err := strconv.ParseInt(string(v), 10, 64)
		if err != nil {
			return errcode.Wrap(errcode.InternalFault, err, "a shard returned a non-numeric count")
		}
		acc.count += n
	case plan.AggSum:
		return g.sum(a, acc, v)
	case plan.AggMin, plan.AggMax:
		return g.addMinMax(a, acc, row)
	case plan.AggBitAnd, plan.AggBitOr, plan.AggBitXor:
		n, err := strconv.ParseUint(string(v), 10, 64)
		if err != nil {
			return errcode.New(errcode.AggregateScatter, "a bit aggregate of strings")
		}
		acc.addBits(a.Kind, n)
	}
	return nil
}

func (acc *accumulator) addBits(kind plan.AggKind, n uint64) {
	switch {
	case !acc.hasValue:
		acc.bits = n
	case kind == plan.AggBitAnd:
		acc.bits &= n
	case kind == plan.AggBitOr:
		acc.bits |= n
	default:
		acc.bits ^= n
	}
	acc.hasValue = true
}

// addMinMax keeps the minimum or maximum value. The first of equal values wins.
func (g *grouping) addMinMax(a *plan.Agg, acc *accumulator, row [][]byte) error {
	at := g.col(a.Col)
	k := &keyCompare{typ: TypeOf(&g.cols[at])}
	v, w := row[at], row[at]
	if k.typ.Kind() == value.KindJSON {
		return errcode.New(errcode.AggregateScatter, "MIN() or MAX() of a JSON value")
	}
	if k.sortKey = customSortKey(&g.cols[at]); k.sortKey != nil {
		k.raw = true
	} else if kind := k.typ.Kind(); a.Weight != plan.NoColumn &&
		(kind == value.KindString || kind == value.KindEnum || kind == value.KindSet) { // by label, unlike ORDER BY
		w, k.weight = row[g.col(a.Weight)], true
	} else if !kind.Comparable() {
		k.raw = true
	}
	c := 0
	if acc.hasValue {
		c = compareValues(w, acc.weight, k)
	}
	if acc.hasValue && (a.Kind == plan.AggMin && c >= 0 || a.Kind == plan.AggMax && c <= 0) {
		return nil
	}
	acc.hasValue = true
	acc.best, acc.weight = bytes.Clone(v), bytes.Clone(w)
	return nil
}

// sum adds v to the running sum, which has the type of the aggregate's column.
func (g *grouping) sum(a *plan.Agg, acc *accumulator, v []byte) error {
	if acc.sum == nil {
		t := TypeOf(&g.cols[g.col(a.Col)])
		acc.sum = value.NewSum(&t)
	}
	return acc.sum.Add(v)
}

// finish writes the aggregates of a group into its row.
func (g *grouping) finish(x *group) ([][]byte, error) {
	for i := range g.op.Aggs {
		a, acc := &g.op.Aggs[i], &x.accs[i]
		at := g.col(a.Col)
		v, err := g.result(a, acc, int(g.cols[at].Decimals))
		if err != nil {
			return nil, err
		}
		x.row[at] = v
		if w := g.weightColumn(a); w >= 0 && acc.hasValue {
			x.row[w] = acc.weight
		}
	}
	return x.row, nil
}

// result returns the value of an aggregate, or nil for NULL.
func (g *grouping) result(a *plan.Agg, acc *accumulator, decimals int) (out []byte, err error) {
	ok := true
	switch a.Kind {
	case plan.AggCount:
		out = strconv.AppendInt(nil, acc.count, 10)
	case plan.AggSum:
		if acc.sum == nil {
			return nil, nil
		}
		out, ok, err = acc.sum.Append(nil, decimals)
	case plan.AggAvg:
		if acc.avg == nil {
			return nil, nil
		}
		out, ok, err = acc.avg.Append(nil, decimals)
	case plan.AggMin, plan.AggMax:
		if acc.hasValue {
			out = acc.best
		}
	case plan.AggBitAnd, plan.AggBitOr, plan.AggBitXor:
		if !acc.hasValue && a.Kind == plan.AggBitAnd {
			acc.bits = ^uint64(0)
		}
		out = strconv.AppendUint(nil, acc.bits, 10)
	}
	if !ok {
		out = nil
	}
	return out, err
}

// weightColumn returns the column with the weight string of a MIN or MAX result, which a Sort uses,
// or -1 if there is none.
func (g *grouping) weightColumn(a *plan.Agg) int {
	if a.Weight == plan.NoColumn {
		return -1
	}
	if t := TypeOf(&g.cols[g.col(a.Col)]); t.Kind() != value.KindString {
		return -1
	}
	return g.col(a.Weight)
}
