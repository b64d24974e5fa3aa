package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/retry"
)

// ErrTimeout is wrapped by the error of a command that stopped waiting for a process. The process
// has not failed, and may still become ready.
var ErrTimeout = errors.New("timed out")

// longerTimeout is the value of --timeout that messages suggest.
const longerTimeout = "15m"

// poll calls check until it returns nil or a fatal error, for at most limit. what completes the
// phrase "waiting until".
func (st *starter) poll(
	ctx context.Context, limit time.Duration, what string, check func(context.Context) (fatal bool, _ error),
) error {
	limit = cmp.Or(st.timeout, limit)
	wait, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	last := errors.New("no answer")
	var failure error
	err := retry.Poll(wait, requestPollInterval, func() (bool, error) {
		fatal, err := check(wait)
		unanswered := connect.CodeOf(err) == connect.CodeDeadlineExceeded || errors.Is(err, context.DeadlineExceeded)
		switch {
		case err == nil:
			return true, nil
		case fatal && wait.Err() == nil:
			failure = err
		case unanswered || wait.Err() != nil:
		// That says less than any earlier answer.
		default:
			last = err
		}
		return false, failure
	})
	switch {
	case err == nil, failure != nil:
		return err
	case ctx.Err() != nil:
		return fmt.Errorf("wait until %s: %w", what, context.Cause(ctx))
	}
	return fmt.Errorf("%w after %s waiting until %s (last check: %v)", ErrTimeout, limit, what, last)
}

// explainTimeout adds the next steps to an ErrTimeout after which the processes keep running.
func (st *starter) explainTimeout(err error) error {
	if !errors.Is(err, ErrTimeout) {
		return err
	}
	// Repeating a command such as add-tablet would add another tablet. `up` only waits for the
	// existing ones, and elects the primaries that are missing.
	return fmt.Errorf("%w\nthe processes keep running and may still become ready: check with `pelorus status`, or "+
		"wait longer with `pelorus up --detach --dir %s --timeout %s`", err, st.d.path, longerTimeout)
}
