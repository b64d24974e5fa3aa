// Package dml executes the writes that no shard can run by itself: plan.Insert and plan.Modify. It
// places rows on shards, generates AUTO_INCREMENT values, enforces unique and foreign keys across
// shards, moves rows whose sharding key changes, and maintains global indexes and lookup vindexes.
// The client gets the response that a single server would give. See docs/design/insert.md,
// docs/design/writes.md and docs/design/foreign-keys.md.
//
// The package reads through an exec.Executor, which routes values to shards, runs the query of a
// Modify and gathers the tables of INSERT ... SELECT. Package exec knows nothing of this one.
package dml

import (
	"context"
	"errors"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Session is what a write needs from the client's session, in addition to what a read needs.
type Session interface {
	exec.Session
	// EnterStep is like EnterTxn and must be called within it. A failure rolls back only the step,
	// and drops its warnings.
	EnterStep(ctx context.Context) (exit func(err error) error, err error)
	// Validate returns the error that a shard reports when it prepares sql. Nothing is executed.
	Validate(ctx context.Context, sh exec.ShardRef, sql []byte) error
	// Peek reports whether a query returns a row on the shard's primary. Only the two
	// modes that run in the transaction can leave a lock. A trusted query may run without the
	// user's SELECT privilege. It must fail on a view, and contain no expression that a user wrote.
	Peek(ctx context.Context, sh exec.ShardRef, sql []byte, mode PeekMode, trusted bool) (bool, error)
	// HasColumns reports whether a table has the columns of def on the shard's primary. The
	// transaction must have used the table there, so that no DDL can change the answer. If the
	// catalog was out of date, it instead returns an error that has the statement planned again.
	HasColumns(ctx context.Context, sh exec.ShardRef, def *catalog.Table) (bool, error)
	// CheckDefinition fails unless the shard's primary has the table that def describes. With
	// mayRestart, the error has the statement planned again.
	CheckDefinition(ctx context.Context, sh exec.ShardRef, def *catalog.Table, mayRestart bool) error
	// NoteDuplicate records that the statement is about to fail because of a row on a shard. lock
	// is a query that locks and returns that row.
	NoteDuplicate(sh exec.ShardRef, lock []byte)
	// ReadsWithoutLocks reports whether the isolation level on a database's shards lets
	// INSERT ... SELECT read its source without locks.
	ReadsWithoutLocks(database string) bool
	// MayReadUncommitted reports whether the session's level in a database is READ UNCOMMITTED, or
	// is unknown.
	MayReadUncommitted(database string) bool
	// HasAllCommits reports whether the shard's primary is writable, has no successor, and has
	// finished every cross-shard commit that it had begun before the call. It waits only briefly,
	// and returns false if it cannot tell.
	HasAllCommits(ctx context.Context, sh exec.ShardRef) bool
	// ProveKeyChecks begins the proof of exec.Query.ChecksKey ahead of the commit, which repeats it
	// if it fails. The deletion of a locked parent must already be able to find all its children.
	// Until wait has returned, the caller may run only index queries.
	ProveKeyChecks() (wait func())
	// NoteRemovedParent records that the transaction has deleted a parent of a remote foreign key,
	// or changed its key.
	NoteRemovedParent()
	// NoteArrival records that the transaction has moved a row to a shard. identity has values that
	// the row keeps when it moves. It fails with errcode.RowMove if the transaction will not commit
	// atomically, and the caller must then undo the statement.
	NoteArrival(sh exec.ShardRef, table *vschema.Table, identity [][]byte) error
	// NoteVacated records that the transaction may have taken a value of a unique key away from a
	// shard, to give it to a row on another. Calls may be concurrent.
	NoteVacated(sh exec.ShardRef) error
	// WatchSource makes WatchMoves apply to the queries of an INSERT until end is called. mustLock
	// is true if they must lock their rows at any isolation level, because rows have been moving.
	WatchSource() (mustLock bool, end func())
	// HasPrivilegeOn reports whether the user has any privilege on a table.
	HasPrivilegeOn(database, table string) bool
	// WithCounter adds the location to t and calls use, with a context that KILL cancels.
	WithCounter(
		ctx context.Context, t autoinc.Table, use func(context.Context, *autoinc.Counters, *autoinc.Table) error,
	) error

	// Memoize stores the result of a side effect that survives the statement's failure. When the
	// statement is retried, Memoized returns each stored result once.
	Memoize(key string, result any)
	Memoized(key string) (result any, ok bool)
	// Regenerations returns how many attempts have ended with ContendedError.Regenerate. Generated
	// values are memoized under this number.
	Regenerations() int

	// Diagnostics gives access to the warnings so far. No query may be running.
	Diagnostics() *[]Warning
	// SetInsertID sets the value of LAST_INSERT_ID() after the statement.
	SetInsertID(id uint64)
	// CountsMatchedRows reports whether the client has set CLIENT_FOUND_ROWS.
	CountsMatchedRows() bool
	// HasInfoStrings reports whether the responses of the shards have their info strings.
	HasInfoStrings() bool
	// Prepared reports whether the client runs the statement with COM_STMT_EXECUTE.
	Prepared() bool
}

// Warning is a row of SHOW WARNINGS.
type Warning struct {
	Level string
	Code  uint16
	Text  string
	State string // SQLSTATE; known only for errors
	// IsFromFunction is true if a stored function has raised it, under an sql_mode of its own.
	IsFromFunction bool
	// IsInDoubt is true if one server might not have raised it for the stored code that has.
	IsInDoubt bool
	// Order tells stored code whether one server would list the statement's warnings alike.
	Order WarningOrder
}

// WarningOrder relates the order of a statement's warnings to that on one server.
type WarningOrder uint8

const (
	// ServersOrder is the order of one server.
	ServersOrder WarningOrder = iota
	// AnyOrder is for a statement that lets a server take its rows in any order.
	AnyOrder
	// OtherOrder is for a statement that fixes the order of its rows. Its warnings can have
	// another, because they come from several shards and steps, and not all name their row.
	OtherOrder
)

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
	session      Session
	input        exec.Input
	env          *plan.Env
	memory       *exec.Memory
	changesState bool       // the plan may change connection state, such as a user variable
	setsInsertID bool       // it may call LAST_INSERT_ID(x)
	lastUpdated  *storedRow // the last row whose keys an UPDATE has changed
	// targets are those of the plan, if it is a Modify.
	targets []*plan.ModifyTarget

	// waitsForParents is true if an earlier attempt has given way to the lock of a parent.
	waitsForParents bool
	// cascadeMoves counts the rows that cascades have moved to another shard.
	cascadeMoves int
	moves        moveLog
	// checkedColumns has the tables on shards for which Session.HasColumns has returned true.
	checkedColumns map[tableOnShard]bool
	// unfenced has the tables that writeByCatalog has yet to check.
	unfenced unfencedTables
}

func newRun(env *plan.Env, in exec.Input, s Session) *run {
	executor := exec.NewExecutor(env, in, s)
	return &run{executor: executor, session: s, input: in, env: env, memory: executor.Memory()}
}

// Run executes any plan. It passes those that are neither an Insert nor a Modify to exec.Run.
func Run(ctx context.Context, p *plan.Plan, in exec.Input, s Session, sink exec.Sink) (wire.OK, error) {
	if !writesRows(p) {
		return exec.Run(ctx, p, in, s, sink)
	}
	r := newRun(&p.Env, in, s)
	r.changesState = p.Effects.Changes()
	r.setsInsertID = p.Effects != nil && p.Effects.SetsInsertID
	r.unfenced = unfencedOf(p)
	return r.execute(ctx, p, sink)
}

// writesRows reports whether the gateway, and not a shard, decides what happens to each row.
func writesRows(p *plan.Plan) bool {
	switch p.Root.(type) {
	case *plan.Insert, *plan.Modify:
		return p.Fast == nil
	}
	return false
}

// execute runs a plan for which writesRows is true.
func (r *run) execute(ctx context.Context, p *plan.Plan, sink exec.Sink) (wire.OK, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if op, ok := p.Root.(*plan.Insert); ok {
		return r.insert(ctx, op, sink)
	}
	return r.modify(ctx, p.Root.(*plan.Modify), sink)
}

// runNested plans and runs a write as a part of the current statement. It also returns the last row
// whose keys the write has changed, or nil.
func (r *run) runNested(ctx context.Context, sql []byte) (wire.OK, *storedRow, error) {
	stmt, err := parse.Parse(sql, r.env.Mode)
	if err != nil {
		return wire.OK{}, nil, errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	env := *r.env
	// The enclosing statement may have written rows whose entries it has not claimed yet.
	env.Unindexed = true
	input := exec.Input{Src: sql}
	for {
		p, err := planner.Build(sql, nil, stmt, env)
		if err != nil {
			return wire.OK{}, nil, err
		}
		nested := newRun(&env, input, r.session)
		var ok wire.OK
		if writesRows(p) {
			nested.waitsForParents = r.waitsForParents
			ok, err = nested.execute(ctx, p, nil)
			r.waitsForParents = nested.waitsForParents
		} else {
			ok, err = exec.Run(ctx, p, input, r.session, nil)
		}
		if env.Unbound || !errors.Is(err, exec.ErrNeedsScatter) {
			return ok, nested.lastUpdated, err
		}
		// A vindex could not map a literal, and nothing was sent. The second plan does not route by
		// the literals.
		env.Unbound = true
	}
}

// attempt runs f within exec.Executor.Atomic, and rolls back its writes on all shards if it fails.
func (r *run) attempt(ctx context.Context, f func() error) error {
	exit, err := r.session.EnterStep(ctx)
	if err != nil {
		return err
	}
	earlierMoves := len(r.moves.order)
	err = exit(f())
	if err != nil {
		r.moves.truncate(earlierMoves)
	}
	return err
}

// errUndo makes attempt roll back a statement that ran only to see whether it fails.
var errUndo = errors.New("the statement was only a trial")

// warn appends a server's error to the statement's warnings, as IGNORE does.
func (r *run) warn(cause *wire.MySQLError) {
	list := r.session.Diagnostics()
	*list = append(*list, warningOf(cause))
}

func warningOf(cause *wire.MySQLError) Warning {
	return Warning{Level: "Warning", Code: cause.Errno, Text: cause.Message}
}

// verbWith returns the first word of a statement, with settings that last only for that statement.
func (r *run) verbWith(verb string, settings ...string) string {
	switch {
	case len(settings) == 0:
		return verb
	case r.session.MariaDB(): // it has no SET_VAR hint
		return "SET STATEMENT " + strings.Join(settings, ", ") + " FOR " + verb
	}
	return verb + " /*+ SET_VAR(" + strings.Join(settings, ") SET_VAR(") + ") */"
}

// discardRow is the callback for a statement whose rows do not matter.
func discardRow([][]byte) error { return nil }
