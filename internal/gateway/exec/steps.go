package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// Warning is a row of SHOW WARNINGS.
type Warning struct {
	Level string
	Code  uint16
	Text  string
	State string // SQLSTATE; known only for errors
}

// Stepper is implemented by sessions that can run one write of a client as a series of statements.
type Stepper interface {
	// EnterStep is like EnterTxn and must be called within it. A failure rolls back only the step,
	// and drops its warnings.
	EnterStep(ctx context.Context) (exit func(err error) error, err error)
	// Validate returns the error that a shard reports when it prepares sql. Nothing is executed.
	Validate(ctx context.Context, sh ShardRef, sql []byte) error
	// Diagnostics gives access to the warnings so far. No query may be running.
	Diagnostics() *[]Warning
	// CountsMatchedRows reports whether the client has set CLIENT_FOUND_ROWS.
	CountsMatchedRows() bool
	// Interrupted returns the reason why the statement was killed, or nil.
	Interrupted() error
}

func (r *run) stepper() (Stepper, error) {
	if s, ok := r.s.(Stepper); ok {
		return s, nil
	}
	return nil, errcode.New(errcode.InternalFault, "the session cannot run a write in steps")
}

// attempt runs f within r.atomic, and rolls back its writes on all shards if it fails.
func (r *run) attempt(ctx context.Context, f func() error) error {
	s, err := r.stepper()
	if err != nil {
		return err
	}
	exit, err := s.EnterStep(ctx)
	if err != nil {
		return err
	}
	return exit(f())
}

// parallelism returns how many shards a query may be sent to at once. Writes that lock the shards
// in the same order wait for each other, instead of deadlocking where no server can detect it.
func (r *run) parallelism(lock bool) int {
	if lock && r.ordered {
		return 1
	}
	return maxParallel
}
