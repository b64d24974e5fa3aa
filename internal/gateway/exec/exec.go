// Package exec executes plans that need more than forwarding one statement to one shard. It maps
// values to shards and queries them concurrently. It then merges, groups, limits and post-processes
// the results. It also splits writes by shard and maintains lookup vindexes and sequences.
//
// Package sql/plan builds the plans. Connections and transactions belong to the Session. The
// session's Limits bound the rows kept in memory.
package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// ShardRef names a shard.
type ShardRef struct{ Keyspace, Shard string }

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
}

// Executor is the state of one plan execution.
type Executor struct {
	in        Input
	env       *plan.Env
	s         Session
	mem       Memory
	found     uint64 // row count before LIMIT, if calcFound is set
	calcFound bool
	ordered   bool                     // lock one shard at a time; see Parallelism
	measured  map[plan.Op]*measurement // nil unless the plan is being profiled
}

// NewExecutor returns an executor for the operators of one statement.
func NewExecutor(env *plan.Env, in Input, s Session) *Executor {
	return &Executor{in: in, env: env, s: s, mem: Memory{limits: s.Limits()}}
}

// Memory returns the account of the rows that the statement keeps.
func (r *Executor) Memory() *Memory { return &r.mem }

// LockInOrder makes the locking reads that follow visit one shard at a time. See Parallelism.
func (r *Executor) LockInOrder() { r.ordered = true }

// Run executes a plan, unless it belongs to package dml. For a statement that returns rows, the OK
// contains only status, warnings and info. For a write it contains the totals across shards.
func Run(ctx context.Context, p *plan.Plan, in Input, s Session, sink Sink) (wire.OK, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := NewExecutor(&p.Env, in, s)
	ok, err := r.execRoot(ctx, p, sink)
	if err == nil && r.calcFound {
		s.SetFoundRows(r.found)
	}
	return ok, err
}

// execRoot executes the plan's root operator.
func (r *Executor) execRoot(ctx context.Context, p *plan.Plan, sink Sink) (wire.OK, error) {
	op := p.Root
	if p.Fast != nil {
		op = fastRoute(p)
	}
	switch x := op.(type) {
	case *plan.Broadcast:
		return r.broadcast(ctx, x)
	case *plan.Profile:
		return r.profile(ctx, x.Plan, sink)
	case *plan.Lines:
		return sendLines(x, sink)
	case *plan.Note:
		r.s.Note(x.Code, x.Text)
		return wire.OK{Affected: x.Affected, Warnings: 1}, nil
	case *plan.NextValue:
		return r.nextValue(ctx, x, sink)
	case *plan.Route:
		if x.Write {
			return r.Write(ctx, x, sink)
		}
	case nil:
		return wire.OK{}, errcode.New(errcode.InternalFault, "plan has neither a fast path nor an operator tree")
	}
	st, err := r.Open(ctx, op)
	if err != nil {
		return wire.OK{}, err
	}
	return sendRows(st, sink)
}

// fastRoute converts a fast-path plan into the equivalent Route operator.
func fastRoute(p *plan.Plan) *plan.Route {
	f := p.Fast
	out := &plan.Route{
		Keyspace: f.Keyspace, Text: f.Rewrite, Write: p.Class == plan.Write, Lock: p.Locks,
		Dest: plan.Dest{Kind: plan.DestAny},
	}
	switch {
	case f.Kind == plan.ByValue && f.Multi != nil:
		out.Dest = plan.Dest{Kind: plan.DestValue, Vindex: f.Multi, Values: f.Values, Strict: f.Strict}
	case f.Kind == plan.ByValue:
		out.Dest = plan.Dest{Kind: plan.DestValue, Vindex: f.Vindex, Values: []plan.ValueRef{f.Value}, Strict: f.Strict}
	case f.Kind == plan.Pinned:
		out.Dest = plan.Dest{Kind: plan.DestPinned, ID: f.ID}
	case f.Kind == plan.OneShard:
		out.Dest = plan.Dest{Kind: plan.DestOneShard, Shard: f.Shard}
	}
	return out
}

// sendLines sends text stored in the plan as a single-column result.
func sendLines(l *plan.Lines, sink Sink) (wire.OK, error) {
	col := wire.Column{
		Name: l.Name, Charset: uint16(wire.CharsetUTF8MB4), Length: 1 << 16, Type: wire.TypeVarString, Decimals: 31,
	}
	if err := sink.Columns([]wire.Column{col}); err != nil {
		return wire.OK{}, err
	}
	for _, text := range l.Text {
		if err := sink.Row([][]byte{[]byte(text)}); err != nil {
			return wire.OK{}, err
		}
	}
	return wire.OK{}, nil
}

// Stream iterates over the rows that an operator produces.
type Stream interface {
	Columns() []wire.Column
	Next() bool
	Raw() []byte // nil if the row has no wire encoding yet
	Values() [][]byte
	Err() error
	OK() wire.OK
	Close() error
}

func (r *Executor) openOperator(ctx context.Context, op plan.Op) (Stream, error) {
	switch x := op.(type) {
	case *plan.Route:
		return r.openRoute(ctx, x, 0)
	case *plan.Gather:
		return r.openGather(ctx, x)
	case *plan.Spill:
		return r.openSpill(ctx, x)
	case *plan.Join:
		return r.openJoin(ctx, x)
	case *plan.Merge:
		return r.openMerge(ctx, x)
	case *plan.Dedup:
		return r.openDedup(ctx, x)
	case *plan.Group:
		return r.openGroup(ctx, x)
	case *plan.Sort:
		return r.openSort(ctx, x)
	case *plan.Limit:
		if x.Parameterized {
			return nil, errcode.New(errcode.InternalFault, "LIMIT parameters were not bound before planning")
		}
		in, err := r.Open(ctx, x.Input)
		if err != nil {
			return nil, err
		}
		l := &limitStream{Stream: in, skip: x.Offset, left: x.Count, drain: x.CalcFound}
		if x.CalcFound || x.Offset > 0 { // FOUND_ROWS() includes the rows that OFFSET skips
			l.found = &r.found
			r.found, r.calcFound = 0, true
		}
		return l, nil
	case *plan.Strip:
		in, err := r.Open(ctx, x.Input)
		if err != nil {
			return nil, err
		}
		return &stripStream{Stream: in, hidden: x.Hidden}, nil
	}
	return nil, errcode.New(errcode.InternalFault, "plan uses an operator that returns no rows as a row source")
}

// sendRows sends all rows of st to sink and closes st.
func sendRows(st Stream, sink Sink) (ok wire.OK, err error) {
	defer func() {
		cerr := st.Close()
		if err == nil {
			err = cerr
		}
		if err == nil {
			ok = st.OK()
		}
	}()
	cols := st.Columns()
	if len(cols) > 0 {
		if err := sink.Columns(cols); err != nil {
			return wire.OK{}, err
		}
	}
	for st.Next() {
		if raw := st.Raw(); raw != nil {
			err = sink.RawRow(raw)
		} else {
			err = sink.Row(st.Values())
		}
		if err != nil {
			return wire.OK{}, err
		}
	}
	return wire.OK{}, st.Err()
}

// Memory counts the rows and bytes that a statement keeps in memory.
type Memory struct {
	limits      Limits
	Rows, Bytes int
	reserved    int // bytes reserved through limits.Reserve
}

const (
	// unreservedBytes may be used without a reservation. Beyond that, at least reserveStep bytes
	// are reserved at a time.
	unreservedBytes = 256 << 10
	reserveStep     = 1 << 20
)

// CopyRow copies a row and counts it against the limits.
func (h *Memory) CopyRow(values [][]byte) ([][]byte, error) {
	n := 0
	for _, v := range values {
		n += len(v)
	}
	// Each value also needs a 24-byte slice header.
	if err := h.Add(1, n+24*len(values)); err != nil {
		return nil, err
	}
	return CloneRow(values, n), nil
}

// CloneRow copies a row whose values have n bytes in total.
func CloneRow(values [][]byte, n int) [][]byte {
	buf := make([]byte, 0, n)
	out := make([][]byte, len(values))
	for i, v := range values {
		if v == nil {
			continue
		}
		from := len(buf)
		buf = append(buf, v...)
		out[i] = buf[from:len(buf):len(buf)]
	}
	return out
}

// Add counts rows and bytes against the limits.
func (h *Memory) Add(rows, bytes int) error {
	h.Rows += rows
	h.Bytes += bytes
	if h.limits.MaxRows > 0 && h.Rows > h.limits.MaxRows {
		return errcode.New(errcode.RowLimit, h.limits.MaxRows)
	}
	if h.limits.MaxBytes > 0 && h.Bytes > h.limits.MaxBytes {
		return errcode.New(errcode.ByteLimit, h.limits.MaxBytes)
	}
	if needed := h.Bytes - h.reserved; needed > unreservedBytes && h.limits.Reserve != nil {
		step := max(needed, reserveStep)
		if err := h.limits.Reserve(step); err != nil {
			return err
		}
		h.reserved += step
	}
	return nil
}
