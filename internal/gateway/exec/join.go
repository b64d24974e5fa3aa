package exec

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// maxJoinBytes limits the rows that one Join keeps in memory. A server joins larger inputs.
const maxJoinBytes = 2 << 20

// openJoin reads both inputs of a join, or runs its fallback if they are too large.
func (r *Executor) openJoin(ctx context.Context, j *plan.Join) (Stream, error) {
	st, err := r.hashJoin(ctx, j)
	if j.Fallback != nil && isOutOfMemory(err) {
		return r.Open(ctx, j.Fallback)
	}
	return st, err
}

func (r *Executor) hashJoin(ctx context.Context, j *plan.Join) (Stream, error) {
	mem := &Memory{limits: r.mem.limits}
	mem.limits.MaxBytes = maxJoinBytes
	left, err := r.readAll(ctx, j.Left, mem)
	if err != nil {
		return nil, err
	}
	keys, seen := &keyList{KeyFilter: &j.KeyFilter}, map[string]bool{}
	for _, row := range left.rows {
		if v := row[j.LeftKeys[0]]; v != nil && !seen[string(v)] {
			seen[string(v)] = true
			keys.add(v)
		}
	}
	sources, err := r.sources(ctx, j.Right, []*keyList{keys})
	if err != nil {
		return nil, err
	}
	right, rows, err := r.fetchAll(ctx, j.Right, sources, mem)
	if err != nil {
		return nil, err
	}
	left.ok = addOK(left.ok, right.ok)
	s := &joinStream{memoryStream: left, op: j, right: map[string][][][]byte{}, row: make([][]byte, len(j.Columns))}
	for _, row := range rows {
		if s.setKey(row, j.RightKeys) {
			s.right[string(s.key)] = append(s.right[string(s.key)], row)
		}
	}
	if j.Outer {
		s.unmatched = [][][]byte{make([][]byte, len(right.cols))}
		for i := range right.cols {
			right.cols[i].Flags &^= wire.FlagNotNull
		}
	}
	cols := make([]wire.Column, len(j.Columns))
	for i, c := range j.Columns {
		if c.Right {
			cols[i] = right.cols[c.Index]
		} else {
			cols[i] = left.cols[c.Index]
		}
		if c.Name != "" {
			cols[i].Name = c.Name
		}
	}
	s.cols = cols
	return s, nil
}

// readAll reads all rows of op into memory.
func (r *Executor) readAll(ctx context.Context, op plan.Op, mem *Memory) (*memoryStream, error) {
	if route, ok := op.(*plan.Route); ok {
		sources, err := r.sources(ctx, route, nil)
		if err != nil {
			return nil, err
		}
		got, rows, err := r.fetchAll(ctx, route, sources, mem)
		return &memoryStream{cols: got.cols, rows: rows, ok: got.ok}, err
	}
	ctx, abandon := abandonable(ctx, r.s)
	defer abandon()
	in, err := r.Open(ctx, op)
	if err != nil {
		return nil, err
	}
	out := &memoryStream{cols: slices.Clone(in.Columns())}
	for in.Next() {
		row, err := mem.CopyRow(in.Values())
		if err != nil {
			abandon()
			return nil, CloseWithError(in, err)
		}
		out.rows = append(out.rows, row)
	}
	err = CloseWithError(in, in.Err())
	out.ok = in.OK()
	return out, err
}

// joinStream pairs each left row with the right rows that have its key.
type joinStream struct {
	*memoryStream // the left rows
	op            *plan.Join
	right         map[string][][][]byte
	unmatched     [][][]byte // a row of NULLs for an outer join
	pending       [][][]byte // remaining partners of the current left row
	key           []byte
	row           [][]byte
}

// setKey encodes a row's join key in s.key. It returns false if the key contains NULL.
func (s *joinStream) setKey(row [][]byte, columns []int) bool {
	s.key = s.key[:0]
	for _, at := range columns {
		if row[at] == nil {
			return false
		}
		s.key = append(append(s.key, row[at]...), ',')
	}
	return true
}

func (s *joinStream) Next() bool {
	for len(s.pending) == 0 {
		if !s.memoryStream.Next() {
			return false
		}
		if s.setKey(s.memoryStream.Values(), s.op.LeftKeys) {
			s.pending = s.right[string(s.key)]
		}
		if len(s.pending) == 0 {
			s.pending = s.unmatched
		}
	}
	left := s.memoryStream.Values()
	for i, c := range s.op.Columns {
		if c.Right {
			s.row[i] = s.pending[0][c.Index]
		} else {
			s.row[i] = left[c.Index]
		}
	}
	s.pending = s.pending[1:]
	return true
}

func (s *joinStream) Values() [][]byte { return s.row }
