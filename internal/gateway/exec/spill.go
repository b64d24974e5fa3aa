package exec

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// SpillBytes is the size of Limits.Spill.
const SpillBytes = 48 << 20

func isOutOfMemory(err error) bool {
	return errcode.Has(err, errcode.ByteLimit) || errcode.Has(err, errcode.RowLimit) ||
		errcode.Has(err, errcode.MemoryLimit)
}

// openSpill runs an operator that groups or sorts in the gateway. If the rows do not fit in memory,
// it gathers them on a server instead.
func (e *Executor) openSpill(ctx context.Context, op *plan.Spill) (Stream, error) {
	attempt, abandon := abandonable(ctx, e.session)
	defer abandon()
	dropWarnings := e.session.MarkWarnings()
	// The attempt has its own account, so that the fallback does not start over the limit. It never
	// waits for memory, because the fallback needs almost none.
	outer := e.memory
	account := outer.limits.Spill.Account()
	e.memory = Memory{limits: outer.limits}
	e.memory.limits.Reserve = func(bytes int) error {
		err := account.TryReserve(bytes)
		if err != nil {
			abandon() // closing the input would otherwise read the rest of every result
		}
		return err
	}
	// The whole result is computed first. Once the client has a row, there is no falling back.
	rows, err := e.readAll(attempt, op.Input, &e.memory)
	e.memory = outer
	// The rows occupy their memory until the client has read them.
	if err == nil {
		return &reservedStream{rows, account.Close}, nil
	}
	account.Close()
	if !isOutOfMemory(err) && !errors.Is(err, errNeedsServer) {
		return nil, err
	}
	dropWarnings()
	e.countsFound = false // a Limit in the attempt may have begun to count
	return e.Open(ctx, op.Fallback)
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
