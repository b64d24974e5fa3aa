package exec

import (
	"container/heap"
	"context"
	"sort"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// mergeStream merges the sorted results of several shards into one sorted stream. It implements
// heap.Interface over the shards that have rows left.
type mergeStream struct {
	rows   []Rows // all shard results
	heads  []Rows // heap of the results that have a current row
	keys   []keyCompare
	begun  bool
	ok     wire.OK
	err    error
	closed bool
}

// openMerge queries all shards and prepares the merge.
func (r *Executor) openMerge(ctx context.Context, m *plan.Merge) (Stream, error) {
	var numericKeys uint64
	began := time.Now()
	for {
		targets, err := r.Targets(ctx, m.Input, numericKeys)
		if err != nil {
			return nil, err
		}
		rows, err := r.openAll(ctx, targets, m.Input.Lock)
		if err != nil {
			return nil, err
		}
		keys, need, err := comparers(m.Keys, rows[0].Columns(), false)
		if err == nil && need == numericKeys {
			r.measure(m.Input, measurement{queries: len(targets)})
			return r.timed(m.Input, began, &mergeStream{rows: rows, keys: keys}), nil
		}
		cerr := closeAll(rows)
		if err == nil {
			err = cerr
		}
		if err != nil {
			return nil, err
		}
		numericKeys = need
	}
}

func (m *mergeStream) Columns() []wire.Column { return m.rows[0].Columns() }

// Next advances to the smallest row across all shards.
func (m *mergeStream) Next() bool {
	if m.err != nil {
		return false
	}
	if !m.begun {
		m.begun = true
		for _, x := range m.rows {
			if x.Next() {
				m.heads = append(m.heads, x)
			} else if m.err = x.Err(); m.err != nil {
				return false
			}
		}
		heap.Init(m)
		return len(m.heads) > 0
	}
	if len(m.heads) == 0 {
		return false
	}
	x := m.heads[0]
	if x.Next() {
		heap.Fix(m, 0)
		return true
	}
	if m.err = x.Err(); m.err != nil {
		return false
	}
	heap.Pop(m)
	return len(m.heads) > 0
}

func (m *mergeStream) Raw() []byte      { return m.heads[0].Raw() }
func (m *mergeStream) Values() [][]byte { return m.heads[0].Values() }
func (m *mergeStream) Err() error       { return m.err }
func (m *mergeStream) OK() wire.OK      { return m.ok }

// Close drains the remaining rows and releases the connections.
func (m *mergeStream) Close() error {
	if m.closed {
		return nil
	}
	m.closed = true
	err := closeAll(m.rows)
	for _, x := range m.rows {
		m.ok = addOK(m.ok, x.OK())
	}
	if m.err != nil {
		return m.err
	}
	return err
}

// Len implements heap.Interface.
func (m *mergeStream) Len() int { return len(m.heads) }

// Less implements heap.Interface.
func (m *mergeStream) Less(i, j int) bool {
	return compareRows(m.heads[i].Values(), m.heads[j].Values(), m.keys) < 0
}

// Swap implements heap.Interface.
func (m *mergeStream) Swap(i, j int) { m.heads[i], m.heads[j] = m.heads[j], m.heads[i] }

// Push implements heap.Interface; nothing is ever pushed.
func (m *mergeStream) Push(x any) {
	if rows, ok := x.(Rows); ok {
		m.heads = append(m.heads, rows)
	}
}

// Pop implements heap.Interface.
func (m *mergeStream) Pop() any {
	last := m.heads[len(m.heads)-1]
	m.heads = m.heads[:len(m.heads)-1]
	return last
}

// openSort reads all rows and sorts them.
func (r *Executor) openSort(ctx context.Context, s *plan.Sort) (Stream, error) {
	in, err := r.openSortInput(ctx, s.Input, s.Keys)
	if err != nil {
		return nil, err
	}
	keys, _, err := comparers(s.Keys, in.Columns(), false)
	if err != nil {
		return nil, CloseWithError(in, err)
	}
	b := &memoryStream{cols: in.Columns()}
	for in.Next() {
		b.rows = append(b.rows, in.Values())
	}
	err = in.Err()
	if err = CloseWithError(in, err); err != nil {
		return nil, err
	}
	b.ok = in.OK()
	sort.SliceStable(b.rows, func(i, j int) bool { return compareRows(b.rows[i], b.rows[j], keys) < 0 })
	return b, nil
}

// openSortInput opens the input of a Sort and returns rows that the caller may retain. If the input
// is a Group, ENUM and SET sort keys are fetched as numbers.
func (r *Executor) openSortInput(ctx context.Context, op plan.Op, keys []plan.Key) (Stream, error) {
	if g, ok := op.(*plan.Group); ok {
		began := time.Now()
		in, err := r.openGroupFor(ctx, g, keys)
		if err != nil {
			return nil, err
		}
		return r.timed(g, began, in), nil
	}
	in, err := r.Open(ctx, op)
	if err != nil {
		return nil, err
	}
	b := &memoryStream{cols: in.Columns()}
	for in.Next() {
		row, err := r.mem.CopyRow(in.Values())
		if err != nil {
			return nil, CloseWithError(in, err)
		}
		b.rows = append(b.rows, row)
	}
	err = CloseWithError(in, in.Err())
	b.ok = in.OK()
	return b, err
}
