package exec

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// maxJoinBytes limits the rows that one Join keeps in memory. A server joins larger inputs.
const maxJoinBytes = 2 << 20

// errNeedsServer makes a plan.Spill run its fallback instead of sorting the rows of a join.
var errNeedsServer = errors.New("a server must finish the join")

// openJoin reads both inputs of a join, or runs its fallback if they are too large.
func (e *Executor) openJoin(ctx context.Context, op *plan.Join) (Stream, error) {
	var rows Stream
	read := func() (err error) {
		rows, err = e.hashJoin(ctx, op)
		return err
	}
	err := e.InSnapshot(ctx, read, func() {}) // the rows are in memory
	// The fallback uses none of the rows read so far, so it can take snapshots of its own.
	if errors.Is(err, errRightFirst) {
		return e.tryGather(ctx, op.Fallback, loadInBestOrder(1, 0))
	}
	if isOutOfMemory(err) && op.Fallback != nil {
		return e.Open(ctx, op.Fallback)
	}
	if err != nil {
		return nil, err
	}
	return rows, nil
}

// hashJoin reads the left input, fetches the right rows that can match it, and pairs them.
func (e *Executor) hashJoin(ctx context.Context, op *plan.Join) (Stream, error) {
	memory := e.joinMemory()
	left, err := e.readLeft(ctx, op, memory)
	if err != nil {
		return nil, err
	}
	return e.joinRight(ctx, op, left, memory)
}

// joinMemory returns a separate account for a join, so that a fallback does not start over the
// limit.
func (e *Executor) joinMemory() *Memory {
	memory := &Memory{limits: e.memory.limits}
	memory.limits.MaxBytes = maxJoinBytes
	return memory
}

// joinRight is hashJoin for left rows that have been read.
func (e *Executor) joinRight(ctx context.Context, op *plan.Join, left *memoryStream, memory *Memory) (Stream, error) {
	// The right side gets WHERE key IN (the left keys), in a few queries instead of one per row.
	// Only the first key filters. The hash table compares them all.
	filter := &keyList{KeyFilter: &op.KeyFilter}
	forEachDistinct(left.rows, op.LeftKeys[0], filter.add)
	sources, err := e.sources(ctx, op.Right, []*keyList{filter})
	if err != nil {
		return nil, err
	}
	right, rightRows, err := e.fetchLast(ctx, op.Right, sources, memory)
	if err != nil {
		return nil, err
	}

	join := &joinStream{
		memoryStream: left, op: op, right: map[string][][][]byte{}, row: make([][]byte, len(op.Columns)),
	}
	// The hash table has the right rows, so that the result keeps the order of the left ones. The
	// plan relies on that for ORDER BY.
	for _, row := range rightRows {
		if key, ok := join.keyOf(row, op.RightKeys); ok {
			join.right[string(key)] = append(join.right[string(key)], row)
		}
	}
	if op.Outer {
		join.unmatched = [][][]byte{make([][]byte, len(right.cols))}
		// As on a server, the columns of the optional side become nullable.
		for i := range right.cols {
			right.cols[i].Flags &^= wire.FlagNotNull
		}
	}
	cols := make([]wire.Column, len(op.Columns))
	for i, column := range op.Columns {
		if column.Right {
			cols[i] = right.cols[column.Index]
		} else {
			cols[i] = left.cols[column.Index]
		}
		// The client's alias need not be the name in the route's query.
		if column.Name != "" {
			cols[i].Name = column.Name
		}
	}
	// The left stream supplies the join's Columns and OK.
	left.cols = cols
	left.ok = left.ok.Add(right.ok)
	return join, nil
}

// joinStream pairs each left row with the right rows that have its key.
type joinStream struct {
	*memoryStream // the left rows
	op            *plan.Join
	right         map[string][][][]byte // by key
	unmatched     [][][]byte            // a row of NULLs for an outer join
	pending       [][][]byte            // remaining partners of the current left row
	key           []byte                // buffer of keyOf
	row           [][]byte
}

// keyOf returns a row's join key, which is valid until the next call. ok is false if the row can
// have no partner.
func (s *joinStream) keyOf(row [][]byte, columns []int) (key []byte, ok bool) {
	// The keys are integers, so equal values have equal text, and none contains a comma.
	s.key = s.key[:0]
	for _, at := range columns {
		if row[at] == nil { // NULL equals nothing, not even NULL
			return nil, false
		}
		s.key = append(s.key, row[at]...)
		s.key = append(s.key, ',')
	}
	return s.key, true
}

func (s *joinStream) Next() bool {
	// Pairs are formed one at a time, so the result can be larger than the memory limit.
	for len(s.pending) == 0 {
		if !s.memoryStream.Next() {
			return false
		}
		if key, ok := s.keyOf(s.memoryStream.Values(), s.op.LeftKeys); ok {
			s.pending = s.right[string(key)]
		}
		if len(s.pending) == 0 { // for an inner join this is empty too, and the row is dropped
			s.pending = s.unmatched
		}
	}
	left, right := s.memoryStream.Values(), s.pending[0]
	s.pending = s.pending[1:]
	for i, column := range s.op.Columns {
		if column.Right {
			s.row[i] = right[column.Index]
		} else {
			s.row[i] = left[column.Index]
		}
	}
	return true
}

func (s *joinStream) Values() [][]byte { return s.row }
