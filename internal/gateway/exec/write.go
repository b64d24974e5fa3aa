package exec

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Write runs a DML statement atomically on the route's shards. Rows of RETURNING go to sink, which
// may be nil.
func (e *Executor) Write(ctx context.Context, route *plan.Route, sink Sink) (ok wire.OK, err error) {
	if route.Dest.Kind == plan.DestIndex {
		return e.writeByIndex(ctx, route, sink)
	}
	targets, err := e.Targets(ctx, route, 0)
	if err != nil {
		return wire.OK{}, err
	}
	// A reference table can also have copies in other databases.
	for _, other := range route.Copies {
		more, err := e.Targets(ctx, other, 0)
		if err != nil {
			return wire.OK{}, err
		}
		targets = append(targets, more...)
	}
	// One statement on one shard is atomic by itself.
	err = e.Atomic(ctx, len(targets) > 1, func() error {
		if !route.CountOnce {
			ok, err = e.writeInOrder(ctx, route, targets, sink)
			return err
		}
		// The targets are the copies of a reference table. The first goes alone, because its locks
		// put concurrent writers in one order. The client sees only its response.
		ok, err = e.writeAll(ctx, targets[:1], stamp.Original, sink)
		if err != nil {
			return err
		}
		for _, target := range targets[1:] {
			if _, err := WriteInternal(ctx, e.session, target.Shard, target.SQL, stamp.Copy); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return wire.OK{}, err
	}
	return ok, nil
}

// Atomic runs f. If several is set, because f writes with more than one query, it makes those
// succeed or fail together.
func (e *Executor) Atomic(ctx context.Context, several bool, f func() error) error {
	if !several {
		return f()
	}
	exit, err := e.session.EnterTxn(ctx)
	if err != nil {
		return err
	}
	return exit(f())
}

// writeInOrder is writeAll for the targets of a route, whose rows it first locks in order.
func (e *Executor) writeInOrder(ctx context.Context, route *plan.Route, targets []Target, sink Sink) (wire.OK, error) {
	op := route.Ordered
	if op == nil || len(targets) == 1 {
		return e.writeAll(ctx, targets, stamp.Plain, sink)
	}
	// A write for a part of the list takes one round trip, as a claim does, and replaces it.
	canDivide := op.InListOrder && route.PerShardList && targets[0].keys != nil
	if canDivide && !e.input.TriesNoWait {
		e.LockInOrder()
		return e.writeAll(ctx, divideIntoRuns(route, targets), stamp.Plain, sink)
	}
	if _, err := e.claimRows(ctx, op); err != nil {
		return wire.OK{}, err
	}
	return e.writeAll(ctx, targets, stamp.Plain, sink)
}

// writeAll runs writes on several shards and returns the sum of their responses.
func (e *Executor) writeAll(ctx context.Context, targets []Target, role stamp.Role, sink Sink) (wire.OK, error) {
	oks := make([]wire.OK, len(targets))
	var failed atomic.Bool
	var mu sync.Mutex // sink is not safe for concurrent use
	// A failure does not cancel the other queries. That would close their connections, and so end
	// the client's transaction instead of only this statement.
	if err := fanout.Earliest(e.Parallelism(true, len(targets)), targets, func(i int, target Target) (err error) {
		// The statement will be undone, so it need not wait for the locks of further shards.
		if failed.Load() {
			return nil
		}
		defer func() { failed.CompareAndSwap(false, err != nil) }()
		rows, err := e.session.Query(ctx, target.Shard, Query{SQL: target.SQL, Write: true, Role: role})
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		oks[i], err = FinishWrite(rows, sink)
		return err
	}); err != nil {
		return wire.OK{}, err
	}
	return sumOK(oks), nil
}

// WriteInternal runs a write whose warnings the client must not see.
func WriteInternal(ctx context.Context, s Querier, shard ShardRef, sql []byte, role stamp.Role) (wire.OK, error) {
	return WriteShard(ctx, s, shard, Query{SQL: sql, Write: true, Internal: true, Role: role})
}

// WriteShard runs a write on one shard and discards any rows.
func WriteShard(ctx context.Context, s Querier, shard ShardRef, q Query) (wire.OK, error) {
	rows, err := s.Query(ctx, shard, q)
	if err != nil {
		return wire.OK{}, err
	}
	return FinishWrite(rows, nil)
}

// FinishWrite reads and closes the response to a write. Rows of RETURNING go to sink, unless it is
// nil.
func FinishWrite(rows Rows, sink Sink) (wire.OK, error) {
	if len(rows.Columns()) > 0 && sink != nil {
		return sendRows(rows, sink)
	}
	for rows.Next() { // the OK packet, or an error, follows the rows
	}
	ok := rows.OK()
	return ok, CloseWithError(rows, rows.Err())
}

func sumOK(oks []wire.OK) (sum wire.OK) {
	for _, ok := range oks {
		sum = sum.Add(ok)
	}
	return sum
}

// InfoCounts returns the first two numbers of the info string in an OK packet. They are Records and
// Duplicates for an INSERT, and Rows matched and Changed for an UPDATE. ok is false if the server
// sent none, as for an INSERT of one row or a DELETE.
func InfoCounts(info string) (first, second uint64, ok bool) {
	// The labels are in the language of lc_messages, but the three numbers keep their order.
	numbers := strings.FieldsFunc(info, func(c rune) bool { return c < '0' || c > '9' })
	if len(numbers) < 3 {
		return 0, 0, false
	}
	first, _ = strconv.ParseUint(numbers[0], 10, 64) // the fields have only digits
	second, _ = strconv.ParseUint(numbers[1], 10, 64)
	return first, second, true
}

// UpdateCounts returns how many rows an UPDATE or DELETE has matched and changed.
func UpdateCounts(response wire.OK) (matched, changed uint64) {
	// Affected is one or the other, depending on CLIENT_FOUND_ROWS.
	if matched, changed, ok := InfoCounts(response.Info); ok {
		return matched, changed
	}
	return response.Affected, response.Affected
}
