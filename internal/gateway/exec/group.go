package exec

import (
	"bytes"
	"context"
	"math"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// openGroup merges the partial groups from the shards.
func (e *Executor) openGroup(ctx context.Context, op *plan.Group) (Stream, error) {
	groups, err := e.readGroups(ctx, op, nil)
	if err != nil {
		return nil, err
	}
	return groups, nil
}

// readGroups returns one row for each group. order has the keys of a Sort above the Group, if any.
func (e *Executor) readGroups(ctx context.Context, op *plan.Group, order []plan.Key) (*memoryStream, error) {
	input, err := e.openWithEnumOrder(ctx, op.Input, order)
	if err != nil {
		return nil, err
	}
	keys, err := equalityKeys(op.Keys, input.Columns())
	if err != nil {
		return nil, CloseWithError(input, err)
	}
	// The input is unsorted, so no group is complete before the last shard has been read.
	g := &grouping{memory: &e.memory, op: op, cols: input.Columns(), keys: keys, byKey: map[string]*group{}}
	for input.Next() {
		if err := g.addRow(input.Values()); err != nil {
			return nil, CloseWithError(input, err)
		}
	}
	if err := CloseWithError(input, input.Err()); err != nil {
		return nil, err
	}
	// An aggregate query without GROUP BY has one row even if there is no input.
	if op.Scalar && len(g.groups) == 0 {
		g.newGroup(make([][]byte, len(g.cols)))
	}
	// The shards' rows already have the columns of the result. Only their values are partial.
	out := &memoryStream{cols: g.cols, ok: input.OK()}
	for _, group := range g.groups {
		row, err := g.finish(group)
		if err != nil {
			return nil, err
		}
		out.rows = append(out.rows, row)
	}
	return out, nil
}

// openWithEnumOrder opens op, such that its rows can be sorted by order.
func (e *Executor) openWithEnumOrder(ctx context.Context, op plan.Op, order []plan.Key) (Stream, error) {
	input, err := e.Open(ctx, op)
	if err != nil {
		return nil, err
	}
	// Only a route can be asked again for other weights.
	route, isRoute := op.(*plan.Route)
	if !isRoute || len(order) == 0 {
		return input, nil
	}
	_, numericKeys, err := orderKeys(order, input.Columns())
	if err != nil {
		return nil, CloseWithError(input, err)
	}
	if numericKeys == 0 {
		return input, nil
	}
	// Only the result has shown that a key is an ENUM or SET, which sorts by position and not by
	// label. Ask again, for the positions.
	if err := input.Close(); err != nil {
		return nil, err
	}
	began := time.Now()
	input, err = e.openRoute(ctx, route, numericKeys)
	if err != nil {
		return nil, err
	}
	return e.timed(route, began, input), nil
}

// grouping collects the groups of one statement.
type grouping struct {
	memory *Memory
	op     *plan.Group
	cols   []wire.Column
	keys   []keyCompare
	byKey  map[string]*group
	groups []*group // in the order of their first rows
	key    []byte   // of the current row
}

// group has a group's first row and the state of its aggregates.
type group struct {
	row          [][]byte
	accumulators []accumulator
}

// accumulator is the state of one aggregate in one group.
type accumulator struct {
	count    int64
	bits     uint64
	sum      *value.Sum
	avg      *value.Avg
	hasValue bool   // a value other than NULL was seen
	best     []byte // of MIN or MAX
	weight   []byte // by which best is compared
}

// accumulatorBytes estimates the memory of an accumulator, with its sum.
const accumulatorBytes = 150

func (g *grouping) newGroup(row [][]byte) *group {
	created := &group{row: row, accumulators: make([]accumulator, len(g.op.Aggs))}
	g.groups = append(g.groups, created)
	return created
}

func (g *grouping) index(c plan.Column) int { return columnIndex(c, len(g.cols)) }

func (g *grouping) typeOf(c plan.Column) value.Type { return TypeOf(&g.cols[g.index(c)]) }

// addRow adds a shard's row, which has the partial aggregates of one group.
func (g *grouping) addRow(row [][]byte) error {
	g.key = appendGroupKey(g.key[:0], row, g.keys)
	group := g.byKey[string(g.key)]
	if group == nil {
		// The first row supplies the columns that are not aggregates. SQL allows any row's.
		first, err := g.memory.CopyRow(row)
		if err != nil {
			return err
		}
		// Memory grows only with new groups, however many rows the shards send.
		if err := g.memory.Add(0, len(g.key)+accumulatorBytes*len(g.op.Aggs)); err != nil {
			return err
		}
		group = g.newGroup(first)
		g.byKey[string(g.key)] = group
	}
	for i := range g.op.Aggs {
		if err := g.accumulate(&g.op.Aggs[i], &group.accumulators[i], row); err != nil {
			return err
		}
	}
	return nil
}

// accumulate adds a shard's partial result of one aggregate.
func (g *grouping) accumulate(agg *plan.Agg, acc *accumulator, row [][]byte) error {
	// An average of averages would be wrong, so the shards also return a sum and a count.
	if agg.Kind == plan.AggAvg {
		if acc.avg == nil {
			typ := g.typeOf(agg.Sum)
			acc.avg = value.NewAvg(&typ)
		}
		return acc.avg.Add(row[g.index(agg.Sum)], row[g.index(agg.Count)])
	}
	partial := row[g.index(agg.Col)]
	if partial == nil { // the shard had no values
		return nil
	}
	switch agg.Kind {
	case plan.AggCount:
		// The total is the sum of the shards' counts, not the number of their rows.
		count, err := strconv.ParseInt(string(partial), 10, 64)
		if err != nil {
			return errcode.Wrap(errcode.InternalFault, err, "a shard returned a non-numeric count")
		}
		acc.count += count
	case plan.AggSum:
		if acc.sum == nil { // the column's type selects exact or floating-point arithmetic
			typ := g.typeOf(agg.Col)
			acc.sum = value.NewSum(&typ)
		}
		return acc.sum.Add(partial)
	case plan.AggMin, plan.AggMax:
		return g.accumulateMinMax(agg, acc, row)
	case plan.AggBitAnd, plan.AggBitOr, plan.AggBitXor:
		// For a binary string, MySQL returns a string instead of a number.
		bits, err := strconv.ParseUint(string(partial), 10, 64)
		if err != nil {
			return errcode.New(errcode.AggregateScatter, "a bit aggregate of strings")
		}
		acc.addBits(agg.Kind, bits)
	}
	return nil
}

func (acc *accumulator) addBits(kind plan.AggKind, bits uint64) {
	switch {
	case !acc.hasValue: // AND must not start from zero
		acc.bits = bits
	case kind == plan.AggBitAnd:
		acc.bits &= bits
	case kind == plan.AggBitOr:
		acc.bits |= bits
	default:
		acc.bits ^= bits
	}
	acc.hasValue = true
}

// accumulateMinMax keeps the smaller or larger value. The first of equal values wins.
func (g *grouping) accumulateMinMax(agg *plan.Agg, acc *accumulator, row [][]byte) error {
	at := g.index(agg.Col)
	key := &keyCompare{typ: TypeOf(&g.cols[at]), sortKey: customSortKey(&g.cols[at])}
	kind := key.typ.Kind()
	// MIN and MAX compare an ENUM or SET by its label, unlike ORDER BY.
	collated := kind == value.KindString || kind == value.KindEnum || kind == value.KindSet
	weight := row[at]
	switch {
	case kind == value.KindJSON: // the order of JSON values is not that of their text
		return errcode.New(errcode.AggregateScatter, "MIN() or MAX() of a JSON value")
	case key.sortKey != nil:
	case collated && agg.Weight != plan.NoColumn:
		weight = row[g.index(agg.Weight)]
		key.weight = true
	case !kind.Comparable():
		key.raw = true
	}
	if acc.hasValue {
		order := compareValues(weight, acc.weight, key)
		// From here on, a smaller order is better for both aggregates.
		if agg.Kind == plan.AggMax {
			order = -order
		}
		if order >= 0 {
			return nil
		}
	}
	// The row is valid only until the next one is read.
	acc.hasValue = true
	acc.best = bytes.Clone(row[at])
	acc.weight = bytes.Clone(weight)
	return nil
}

// finish replaces the partial aggregates in a group's first row with the totals.
func (g *grouping) finish(group *group) ([][]byte, error) {
	for i := range g.op.Aggs {
		agg := &g.op.Aggs[i]
		acc := &group.accumulators[i]
		at := g.index(agg.Col)
		// The shards' metadata has the scale that a single server would print.
		total, err := acc.result(agg.Kind, int(g.cols[at].Decimals))
		if err != nil {
			return nil, err
		}
		group.row[at] = total
		// ORDER BY MIN(name) sorts by the weight column, which must belong to the same value.
		if acc.hasValue && agg.Weight != plan.NoColumn && g.typeOf(agg.Col).Kind() == value.KindString {
			group.row[g.index(agg.Weight)] = acc.weight
		}
	}
	return group.row, nil
}

// result returns the value of an aggregate, or nil for NULL.
func (acc *accumulator) result(kind plan.AggKind, decimals int) (text []byte, err error) {
	// Without any value, a count or bit aggregate has its neutral value. The others are NULL.
	notNull := false
	switch kind {
	case plan.AggCount:
		return strconv.AppendInt(nil, acc.count, 10), nil
	case plan.AggBitAnd, plan.AggBitOr, plan.AggBitXor:
		bits := acc.bits
		if kind == plan.AggBitAnd && !acc.hasValue {
			bits = math.MaxUint64
		}
		return strconv.AppendUint(nil, bits, 10), nil
	case plan.AggMin, plan.AggMax:
		return acc.best, nil
	case plan.AggSum:
		if acc.sum != nil {
			text, notNull, err = acc.sum.Append(nil, decimals)
		}
	case plan.AggAvg:
		if acc.avg != nil {
			text, notNull, err = acc.avg.Append(nil, decimals)
		}
	}
	if !notNull {
		return nil, err
	}
	return text, err
}
