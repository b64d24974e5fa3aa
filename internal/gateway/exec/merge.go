package exec

import (
	"cmp"
	"container/heap"
	"context"
	"slices"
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
func (e *Executor) openMerge(ctx context.Context, op *plan.Merge) (Stream, error) {
	began := time.Now()
	var numericKeys uint64
	for {
		targets, err := e.Targets(ctx, op.Input, numericKeys)
		if err != nil {
			return nil, err
		}
		// The smallest row can be on any shard, so all results must be open at once.
		results, err := e.openAll(ctx, targets, op.Input.Lock)
		if err != nil {
			return nil, err
		}
		keys, neededNumeric, err := orderKeys(op.Keys, results[0].Columns())
		if err == nil && neededNumeric == numericKeys {
			e.measure(op.Input, measurement{queries: len(targets)})
			return e.timed(op.Input, began, &mergeStream{rows: results, keys: keys}), nil
		}
		if err := cmp.Or(err, closeAll(results)); err != nil {
			return nil, err
		}
		// Only the result has shown that a key is an ENUM or SET. Ask again, for its position.
		numericKeys = neededNumeric
	}
}

func (m *mergeStream) Columns() []wire.Column { return m.rows[0].Columns() }

// Next advances to the smallest row across all shards.
func (m *mergeStream) Next() bool {
	if m.err != nil {
		return false
	}
	// The first rows are read only now, so that opening the merge does not wait for them.
	if !m.begun {
		m.begun = true
		return m.readFirstRows()
	}
	if len(m.heads) == 0 {
		return false
	}
	// Rows are not copied, so the shard of the previous row could not advance until now.
	smallest := m.heads[0]
	if smallest.Next() {
		heap.Fix(m, 0)
		return true
	}
	// Going on without a failed shard would silently omit its rows.
	m.err = smallest.Err()
	if m.err != nil {
		return false
	}
	// This shard has no more rows.
	heap.Pop(m)
	return len(m.heads) > 0
}

// readFirstRows builds the heap, and reports whether any shard has a row.
func (m *mergeStream) readFirstRows() bool {
	for _, result := range m.rows {
		if result.Next() {
			m.heads = append(m.heads, result)
			continue
		}
		m.err = result.Err()
		if m.err != nil {
			return false
		}
	}
	heap.Init(m)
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
	// A shard's warning count follows its last row, which LIMIT may have left unread until now.
	for _, result := range m.rows {
		m.ok = m.ok.Add(result.OK())
	}
	return cmp.Or(m.err, err)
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
func (m *mergeStream) Push(x any) { m.heads = append(m.heads, x.(Rows)) }

// Pop implements heap.Interface.
func (m *mergeStream) Pop() any {
	last := m.heads[len(m.heads)-1]
	m.heads = m.heads[:len(m.heads)-1]
	return last
}

// openSort reads all rows and sorts them.
func (e *Executor) openSort(ctx context.Context, op *plan.Sort) (Stream, error) {
	input, err := e.readSortInput(ctx, op)
	if err != nil {
		return nil, err
	}
	keys, _, err := orderKeys(op.Keys, input.cols)
	if err != nil {
		return nil, err
	}
	// Rows that tie stay in the order of the shards, so that a query has a repeatable answer.
	slices.SortStableFunc(input.rows, func(a, b [][]byte) int { return compareRows(a, b, keys) })
	return input, nil
}

// readSortInput returns the rows that a Sort sorts.
func (e *Executor) readSortInput(ctx context.Context, op *plan.Sort) (*memoryStream, error) {
	// Groups are in memory already and need no copy. The Group gets the sort keys, because only it
	// can ask the shards for the positions of an ENUM or SET.
	if group, ok := op.Input.(*plan.Group); ok {
		began := time.Now()
		groups, err := e.readGroups(ctx, group, op.Keys)
		if err != nil {
			return nil, err
		}
		e.measure(group, measurement{rows: int64(len(groups.rows)), time: time.Since(began)})
		return groups, nil
	}
	input, err := e.Open(ctx, op.Input)
	if err != nil {
		return nil, err
	}
	return buffer(input, &e.memory, func() {})
}
