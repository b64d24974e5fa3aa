// Package dml executes the writes that no shard can run by itself: plan.Insert and plan.Modify. It
// places rows on shards, generates AUTO_INCREMENT values, enforces unique keys across shards, moves
// rows whose sharding key changes, and maintains lookup vindexes. The client gets the response that
// a single server would give. See docs/design/insert.md and docs/design/writes.md.
//
// The package reads through an exec.Executor, which routes values to shards, runs the query of a
// Modify and gathers the tables of INSERT ... SELECT. Package exec knows nothing of this one.
package dml

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/autoinc"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Session is what a write needs from the client's session, in addition to what a read needs.
type Session interface {
	exec.Session
	// EnterStep is like EnterTxn and must be called within it. A failure rolls back only the step,
	// and drops its warnings.
	EnterStep(ctx context.Context) (exit func(err error) error, err error)
	// Validate returns the error that a shard reports when it prepares sql. Nothing is executed.
	Validate(ctx context.Context, sh exec.ShardRef, sql []byte) error
	// Peek reports whether a query returns a row on the shard's primary. It never waits for a row
	// lock, and only PeekOwn can leave one. A trusted query may run without the user's SELECT
	// privilege. It must fail on a view, and contain no expression that a user wrote.
	Peek(ctx context.Context, sh exec.ShardRef, sql []byte, mode PeekMode, trusted bool) (bool, error)
	// WithCounter adds the location to t and calls use, with a context that KILL cancels.
	WithCounter(
		ctx context.Context, t autoinc.Table, use func(context.Context, *autoinc.Counters, *autoinc.Table) error,
	) error

	// Memoize stores the result of a side effect that survives the statement's failure. When the
	// statement is retried, Memoized returns each stored result once.
	Memoize(key string, result any)
	Memoized(key string) (result any, ok bool)

	// Diagnostics gives access to the warnings so far. No query may be running.
	Diagnostics() *[]Warning
	// SetInsertID sets the value of LAST_INSERT_ID() after the statement.
	SetInsertID(id uint64)
	// CountsMatchedRows reports whether the client has set CLIENT_FOUND_ROWS.
	CountsMatchedRows() bool
	// Prepared reports whether the client runs the statement with COM_STMT_EXECUTE.
	Prepared() bool
}

// Warning is a row of SHOW WARNINGS.
type Warning struct {
	Level string
	Code  uint16
	Text  string
	State string // SQLSTATE; known only for errors
}

// Once calls do and memoizes its result, or returns the result from an earlier attempt of the
// statement. Use it for side effects that survive a rollback and for values that must not change on
// retry.
func Once[T any](s Session, key string, do func() (T, error)) (T, error) {
	if result, ok := s.Memoized(key); ok {
		return result.(T), nil
	}
	result, err := do()
	if err == nil {
		s.Memoize(key, result)
	}
	return result, err
}

// run is the state of one write.
type run struct {
	executor     *exec.Executor
	in           exec.Input
	env          *plan.Env
	s            Session
	mem          *exec.Memory
	changesState bool       // the plan may change connection state
	lastUpdated  *storedRow // the last row whose keys an UPDATE has changed
}

func newRun(env *plan.Env, in exec.Input, s Session) *run {
	e := exec.NewExecutor(env, in, s)
	return &run{executor: e, in: in, env: env, s: s, mem: e.Memory()}
}

// Run executes any plan. It passes those that are neither an Insert nor a Modify to exec.Run.
func Run(ctx context.Context, p *plan.Plan, in exec.Input, s Session, sink exec.Sink) (wire.OK, error) {
	if !writesRows(p) {
		return exec.Run(ctx, p, in, s, sink)
	}
	r := newRun(&p.Env, in, s)
	r.changesState = p.Effects.Changes()
	return r.execRoot(ctx, p, sink)
}

// writesRows reports whether the gateway, and not a shard, decides what happens to each row.
func writesRows(p *plan.Plan) bool {
	switch p.Root.(type) {
	case *plan.Insert, *plan.Modify:
		return p.Fast == nil
	}
	return false
}

// execRoot executes a plan for which writesRows is true.
func (r *run) execRoot(ctx context.Context, p *plan.Plan, sink exec.Sink) (wire.OK, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if op, ok := p.Root.(*plan.Insert); ok {
		return r.insert(ctx, op, sink)
	}
	return r.modify(ctx, p.Root.(*plan.Modify), sink)
}

// attempt runs f within r.atomic, and rolls back its writes on all shards if it fails.
func (r *run) attempt(ctx context.Context, f func() error) error {
	exit, err := r.s.EnterStep(ctx)
	if err != nil {
		return err
	}
	return exit(f())
}
