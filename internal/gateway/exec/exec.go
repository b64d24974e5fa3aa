// Package exec executes plans that need more than forwarding one statement to one shard. It maps
// values to shards and queries them concurrently. It then merges, groups, joins and limits the
// results, or gathers them on a server. It also runs the writes and DDL that each shard can run as
// they are.
//
// Package sql/planner builds the plans. Connections and transactions belong to the Session. The
// session's Limits bound the rows kept in memory.
//
// Most callers need only Run. Package dml, which writes row by row, drives an Executor:
//
//	routing        Targets, MapValues, LookupShards
//	reading        Open, LoadTables, InSnapshot
//	global indexes Hasher, ReadEntries, ClaimEntries, ReleaseEntries, GuessShard
//	transactions   Atomic, Write, LockInOrder, Parallelism
//	accounting     Memory
package exec

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// ShardRef names a shard.
type ShardRef struct{ Database, Shard string }

// AnyShard refers to whichever healthy shard of a database the Session chooses. Only a Querier,
// ColumnTypes and the validation of a write accept it.
func AnyShard(database string) ShardRef { return ShardRef{Database: database} }

// HomeOrAnyShard is like AnyShard, but refers to the database's home while that is healthy.
func HomeOrAnyShard(database string) ShardRef { return ShardRef{Database: database, Shard: "home"} }

// AnyOf is AnyShard for a database with the given serving shards. It names the only one.
func AnyOf(database string, shards []vschema.ShardInfo) ShardRef {
	if len(shards) == 1 {
		return ShardRef{database, shards[0].Name}
	}
	return AnyShard(database)
}

// Query is one statement for one shard.
type Query struct {
	SQL     []byte
	Write   bool // changes rows
	Lock    bool // locking read: must run on the primary, in the transaction
	MaxRows int  // the most rows the caller will read; 0 means all
	// Internal discards the warnings of the query and its changes to connection state.
	Internal bool
	// Serial declares that the writes run in the order of their rows if they change connection
	// state. They may then do so on several shards.
	Serial bool
	// Optional is true if the statement can do without the shard. The query then fails instead of
	// waiting for a failover, or for long for a connection.
	Optional bool
	// Last is true if the running call of InSnapshot sends the shard no further query.
	Last bool
	// ReadsNoTable is true if the query finishes the statement from rows in its own text.
	ReadsNoTable bool
	// FoundIfEmpty, unless it is nil, gets the server's FOUND_ROWS() if the result has no rows.
	FoundIfEmpty *uint64
	// Temporary is true if SQL is a write that names no table but a temporary one.
	Temporary bool
	// Lookup is set if SQL is a statement on a lookup table; see LookupStatement.Query.
	Lookup *LookupStatement
	// Linked names the table of SQL if a remote foreign key has led to it. The statement then runs
	// even if the user has no privileges on that table. It must qualify the table, and contain
	// nothing that a user wrote except values in the form of package exact.
	Linked string
	// AlsoLinked names the other tables of such a statement.
	AlsoLinked []string
	// ChecksKey is true if a remote foreign key depends on the result of a locking read. The commit
	// then proves that the server is still the primary and still has the locks.
	ChecksKey bool
	// SeeksChildren is true if that read looks for the children of rows, and not for their parents.
	SeeksChildren bool
	// Locked, Target and Searched are the fields of keyed.Statement, for the redo log.
	Locked   []byte
	Target   keyed.Target
	Searched bool
	// KeyspaceIDs, unless it is nil, has those of all rows that the write changes in its own table.
	KeyspaceIDs [][]byte
	// Role tells a merged binlog what to do with the rows of a write.
	Role stamp.Role
}

// Limits bounds the gateway memory that one statement may use.
type Limits struct {
	MaxRows  int // rows that are sorted, grouped or compared
	MaxBytes int // total size of those rows
	// Reserve reserves gateway memory until the statement ends. If it is nil, no reservation is
	// needed.
	Reserve func(bytes int) error
	// Spill is the memory that all plan.Spill operators share; nil means unlimited.
	Spill *budget.Budget
	// Disk limits the temporary files; nil means unlimited.
	Disk *spill.Quota
	// SmallInputRows is the size of a join's input from which the executor tries other orders.
	// 0 selects the default.
	SmallInputRows int
}

// Rows is the result from one shard. It must be closed; Close drains any remaining rows.
type Rows interface {
	Stream
	// Finished reports whether Close has no rows left to drain.
	Finished() bool
}

// Sink receives the result for the client.
type Sink interface {
	Columns(cols []wire.Column) error
	Row(values [][]byte) error
	RawRow(textRow []byte) error // the payload of a text protocol row
}

// Input is the statement to execute. It has the same fingerprint as the plan.
type Input struct {
	Src    []byte
	Slots  []parse.Slot
	Params []vindex.Value
	// Located is a search that has already run, or nil. The first route that needs it uses it.
	Located *Located
	// Guess is one that has not found the row, or nil.
	Guess *Guess
	// LockInOrder has the effect of Executor.LockInOrder.
	LockInOrder bool
	// TriesNoWait is true if the caller accepts ErrWouldWait.
	TriesNoWait bool
	// FollowsOthers is true if the transaction is already open on a shard. The statement then
	// cannot start again after a deadlock.
	FollowsOthers bool
	// Rivals may be set if the transaction has no row locks yet.
	Rivals *Rivals
	// Watch is set if the statement must see each transaction wholly or not at all.
	Watch ReadWatch
}

// Executor is the state of one plan execution.
type Executor struct {
	input       Input
	env         *plan.Env
	session     Session
	memory      Memory
	foundRows   uint64                   // the value for FOUND_ROWS(), if countsFound is set
	countsFound bool                     // FOUND_ROWS() is not simply the number of rows sent
	lockInOrder bool                     // see Parallelism
	neverWaits  bool                     // the rows are locked already, or are not waited for
	measured    map[plan.Op]*measurement // nil unless the plan is being profiled
	rowLimit    int64                    // plan.Bindings.Limit for the routes that are opened now
	copyLocks   *copyLocks               // nil without plan.Plan.LocksCopies
	located     []byte                   // likewise, plan.Bindings.Located
	sent        [][]byte                 // likewise, plan.Bindings.Sent

	// watchesReads is true during LoadTablesForWrite.
	watchesReads bool

	// confirms is true while the caller is going to call confirmSearches for unconfirmed.
	confirms    bool
	unconfirmed []*Located

	// These are the state of InSnapshot.
	inSnapshot     bool
	earlySearches  []earlySearch
	avoidsIndexes  bool
	readsLastInput bool // see fetchLast
}

// NewExecutor returns an executor for the operators of one statement.
func NewExecutor(env *plan.Env, in Input, s Session) *Executor {
	return &Executor{input: in, env: env, session: s, memory: Memory{limits: s.Limits()}, lockInOrder: in.LockInOrder}
}

// Memory returns the account of the rows that the statement keeps.
func (e *Executor) Memory() *Memory { return &e.memory }

// Run executes a plan, unless it belongs to package dml. For a statement that returns rows, the OK
// contains only status, warnings and info. For a write it contains the totals across shards.
func Run(ctx context.Context, p *plan.Plan, in Input, s Session, sink Sink) (wire.OK, error) {
	// No query may outlive the statement.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	e := NewExecutor(&p.Env, in, s)
	if p.LocksCopies {
		e.copyLocks = &copyLocks{}
	}
	ok, err := e.execute(ctx, rootOf(p), sink)
	if err == nil && p.LocksCopies {
		err = e.lockCopies(ctx)
	}
	if err == nil && e.countsFound {
		s.SetFoundRows(e.foundRows)
	}
	return ok, err
}

// execute runs the root operator of a plan.
func (e *Executor) execute(ctx context.Context, root plan.Op, sink Sink) (wire.OK, error) {
	// These operators can only be the root. All others produce a Stream.
	switch op := root.(type) {
	case *plan.Broadcast:
		return e.broadcast(ctx, op)
	case *plan.Profile:
		return e.profile(ctx, op.Plan, sink)
	case *plan.Lines:
		return sendLines(op, sink)
	case *plan.NextValue:
		return e.nextValue(ctx, op, sink)
	case *plan.Route:
		// A route that reads is an ordinary Stream.
		if op.Write {
			return e.Write(ctx, op, sink)
		}
	case nil:
		return wire.OK{}, errcode.New(errcode.InternalFault, "plan has neither a fast path nor an operator tree")
	}
	rows, err := e.OpenConfirmed(ctx, root)
	if err != nil {
		return wire.OK{}, err
	}
	return sendRows(rows, sink)
}

// rootOf returns the root operator of a plan.
func rootOf(p *plan.Plan) plan.Op {
	fast := p.Fast
	if fast == nil {
		return p.Root
	}
	// A fast-path plan has no operators. It gets here when it is profiled, or when the fast path
	// cannot route its value, and then runs as the equivalent Route.
	dest := plan.Dest{Kind: plan.DestAny}
	switch {
	case fast.Kind == plan.ByValue && fast.Multi != nil:
		dest = plan.Dest{Kind: plan.DestValue, Vindex: fast.Multi, Values: fast.Values, Strict: fast.Strict}
	case fast.Kind == plan.ByValue:
		values := []plan.ValueRef{fast.Value}
		dest = plan.Dest{Kind: plan.DestValue, Vindex: fast.Vindex, Values: values, Strict: fast.Strict}
	case fast.Kind == plan.Pinned:
		dest = plan.Dest{Kind: plan.DestPinned, ID: fast.ID}
	case fast.Kind == plan.OneShard:
		dest = plan.Dest{Kind: plan.DestOneShard, Shard: fast.Shard}
	}
	return &plan.Route{
		Database: fast.Database, Dest: dest, Text: fast.Rewrite, Write: p.Class == plan.Write, Lock: p.Locks,
	}
}

// sendLines sends text stored in the plan as a single-column result.
func sendLines(lines *plan.Lines, sink Sink) (wire.OK, error) {
	// MySQL reports 31 decimals for a string that is not a table's column.
	column := wire.Column{
		Name: lines.Name, Charset: uint16(wire.CharsetUTF8MB4), Length: 1 << 16, Type: wire.TypeVarString, Decimals: 31,
	}
	if err := sink.Columns([]wire.Column{column}); err != nil {
		return wire.OK{}, err
	}
	for _, text := range lines.Text {
		if err := sink.Row([][]byte{[]byte(text)}); err != nil {
			return wire.OK{}, err
		}
	}
	return wire.OK{}, nil
}

// Open starts an operator that returns rows. The caller must close the stream.
func (e *Executor) Open(ctx context.Context, op plan.Op) (Stream, error) {
	if e.measured == nil { // do not read the clock unless the plan is being profiled
		return e.openOperator(ctx, op)
	}
	began := time.Now()
	rows, err := e.openOperator(ctx, op)
	if err != nil {
		return nil, err
	}
	return e.timed(op, began, rows), nil
}

func (e *Executor) openOperator(ctx context.Context, op plan.Op) (Stream, error) {
	switch op := op.(type) {
	case *plan.Route:
		return e.openRoute(ctx, op, 0)
	case *plan.Gather:
		return e.openGather(ctx, op)
	case *plan.OrderedLock:
		return e.openOrderedLock(ctx, op)
	case *plan.Page:
		return e.openPage(ctx, op)
	case *plan.Seek:
		return e.openSeek(ctx, op)
	case *plan.Spill:
		return e.openSpill(ctx, op)
	case *plan.Join:
		return e.openJoin(ctx, op)
	case *plan.Merge:
		return e.openMerge(ctx, op)
	case *plan.Dedup:
		return e.openDedup(ctx, op)
	case *plan.Group:
		return e.openGroup(ctx, op)
	case *plan.Sort:
		return e.openSort(ctx, op)
	case *plan.Limit:
		return e.openLimit(ctx, op)
	case *plan.Checksum:
		return e.openChecksum(ctx, op)
	case *plan.Strip:
		input, err := e.Open(ctx, op.Input)
		if err != nil {
			return nil, err
		}
		return &stripStream{Stream: input, hidden: op.Hidden}, nil
	}
	return nil, errcode.New(errcode.InternalFault, "plan uses an operator that returns no rows as a row source")
}
