package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// SpillBytes is the size of Limits.Spill.
const SpillBytes = 48 << 20

func isOutOfMemory(err error) bool {
	return errcode.Has(err, errcode.ByteLimit) || errcode.Has(err, errcode.RowLimit) ||
		errcode.Has(err, errcode.MemoryLimit)
}

// openSpill computes the whole result before it returns a row, so that it can still fall back.
func (r *Executor) openSpill(ctx context.Context, s *plan.Spill) (Stream, error) {
	attempt, abandon := abandonable(ctx, r.s)
	defer abandon()
	outer, account := r.mem, r.mem.limits.Spill.Account()
	r.mem = Memory{limits: outer.limits}
	r.mem.limits.Reserve = func(n int) error {
		err := account.TryReserve(n)
		if err != nil {
			abandon()
		}
		return err
	}
	rows, err := r.readAll(attempt, s.Input, &r.mem)
	r.mem = outer
	if err == nil {
		return &reservedStream{rows, account.Close}, nil
	}
	account.Close()
	if isOutOfMemory(err) {
		r.calcFound = false
		return r.Open(ctx, s.Fallback)
	}
	return nil, err
}

// reservedStream releases the memory of its rows when it is closed.
type reservedStream struct {
	*memoryStream
	release func()
}

func (s *reservedStream) Close() error {
	s.release()
	return nil
}
