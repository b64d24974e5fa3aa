package exec

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// MaxParallel limits the shards that one statement queries concurrently. It is high enough to hide
// slow shards, and low enough that one client cannot exhaust the pools when there are hundreds of
// shards.
const MaxParallel = 32

// maxInline is the number of shards up to which the session's goroutine sends all queries itself.
// That saves CPU time, but it opens missing connections one after the other.
const maxInline = 8

// maxInTurn is the number of shards up to which every locking query visits one at a time. With
// more, their latencies would add up to too much.
const maxInTurn = 8

// LockInOrder makes the locking queries that follow visit one shard at a time, however many.
func (e *Executor) LockInOrder() { e.lockInOrder = true }

// Parallelism returns to how many of its shards a query may be sent at once. lock is true if the
// query takes row locks.
func (e *Executor) Parallelism(lock bool, shards int) int {
	// Statements that lock the shards in the same order wait for each other, instead of deadlocking
	// where no server can detect it.
	takesTurns := e.lockInOrder || shards <= maxInTurn && !e.neverWaits
	if lock && takesTurns {
		return 1
	}
	return MaxParallel
}

// send starts the query of a target, which is one of count. The caller must call receive once.
func (e *Executor) send(ctx context.Context, target Target, lock bool, count int) (receive func() (Rows, error)) {
	query := Query{SQL: target.SQL, Lock: lock}
	if count <= maxInline && e.session.CanSend() {
		return e.session.Send(ctx, target.Shard, query)
	}
	// The query may have to wait for a connection or for a round trip, such as BEGIN. A goroutine
	// lets the shards do that at the same time.
	var rows Rows
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		rows, err = e.session.Query(ctx, target.Shard, query)
	}()
	return func() (Rows, error) {
		<-done
		return rows, err
	}
}

// openRoute queries the shards of a route and returns their rows one shard at a time. The other
// shards execute concurrently, and flow control on their connections applies backpressure.
func (e *Executor) openRoute(ctx context.Context, route *plan.Route, numericKeys uint64) (_ Stream, err error) {
	targets, err := e.Targets(ctx, route, numericKeys)
	if err != nil {
		return nil, err
	}
	e.measure(route, measurement{queries: len(targets)})
	e.copyLocks.note(route, targets[0].SQL)
	c := &concatStream{
		executor: e, ctx: ctx, lock: route.Lock, targets: targets, queries: make([]pendingQuery, len(targets)),
	}
	// The caller needs the columns before it reads a row.
	c.current, err = c.nextResult()
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if e.input.Watch != nil && !c.lock {
		e.input.Watch.Streams(c.awaitResponses)
	}
	c.cols = slices.Clone(c.current.Columns()) // they outlive the first shard's connection
	return c, nil
}

// pendingQuery is a query that was sent and is awaiting its response.
type pendingQuery struct {
	receive func() (Rows, error) // nil once it has been called
	rows    Rows
	err     error
}

func (q *pendingQuery) await() (Rows, error) {
	if q.receive != nil {
		q.rows, q.err = q.receive()
		q.receive = nil
	}
	return q.rows, q.err
}

// concatStream concatenates the results of several shards.
type concatStream struct {
	executor *Executor
	ctx      context.Context
	lock     bool
	targets  []Target
	queries  []pendingQuery // one for each target
	sent     int            // number of targets that have been queried
	next     int            // index of the target after the current one
	current  Rows
	cols     []wire.Column
	ok       wire.OK
	err      error
	closed   bool
}

// nextResult waits for the result of the next shard. The previous result must be closed.
func (c *concatStream) nextResult() (Rows, error) {
	// A window of queries runs ahead of the reader. Each closed result makes room for one more, and
	// the shards beyond the window are never queried if LIMIT ends the statement first.
	window := min(c.next+c.executor.Parallelism(c.lock, len(c.targets)), len(c.targets))
	for ; c.sent < window; c.sent++ {
		c.queries[c.sent].receive = c.executor.send(c.ctx, c.targets[c.sent], c.lock, len(c.targets))
	}
	query := &c.queries[c.next]
	c.next++
	return query.await()
}

// awaitResponses waits until the shards that have been queried begin to answer. A transaction keeps
// its connections anyway, so it also queries those beyond the window.
func (c *concatStream) awaitResponses() {
	if c.closed {
		return
	}
	for ; c.sent < len(c.targets) && c.executor.session.KeepsConns(); c.sent++ {
		c.queries[c.sent].receive = c.executor.send(c.ctx, c.targets[c.sent], c.lock, len(c.targets))
	}
	for i := range c.sent {
		_, _ = c.queries[i].await() // nextResult gets the error
	}
}

func (c *concatStream) Columns() []wire.Column { return c.cols }

func (c *concatStream) Next() bool {
	for c.err == nil && c.current != nil {
		if c.current.Next() {
			return true
		}
		// The shard's connection goes back to its pool now, and not at the end of the statement.
		c.err = c.current.Err()
		if c.err == nil {
			c.ok = c.ok.Add(c.current.OK())
			c.err = c.current.Close()
		}
		if c.err != nil || c.next == len(c.targets) {
			c.current = nil
			return false
		}
		c.current, c.err = c.nextResult()
		// The client has the first shard's columns, and would misread rows of another shape.
		if c.err == nil {
			c.err = sameShape(c.cols, c.current.Columns())
		}
	}
	return false
}

func (c *concatStream) Raw() []byte      { return c.current.Raw() }
func (c *concatStream) Values() [][]byte { return c.current.Values() }
func (c *concatStream) Err() error       { return c.err }
func (c *concatStream) OK() wire.OK      { return c.ok }

// Close waits for in-flight queries and releases all connections.
func (c *concatStream) Close() error {
	if c.closed {
		return nil
	}
	c.closed = true
	// A query that has failed needs no closing. If it was never reached, its error does not matter
	// either, because the client did not need its rows.
	var results []Rows
	for i := range c.sent {
		if rows, err := c.queries[i].await(); err == nil {
			results = append(results, rows)
		}
	}
	return cmp.Or(c.err, closeAll(results))
}

// openAll queries all targets and returns once each has started to respond. On error it closes all
// results.
func (e *Executor) openAll(ctx context.Context, targets []Target, lock bool) (_ []Rows, err error) {
	results := make([]Rows, len(targets))
	if len(targets) <= min(maxInline, e.Parallelism(lock, len(targets))) {
		// All queries are sent before the first response is read, so the shards work concurrently.
		receivers := make([]func() (Rows, error), len(targets))
		for i, target := range targets {
			receivers[i] = e.send(ctx, target, lock, len(targets))
		}
		// Each response must be received, even after a failure, or its connection would leak.
		for i, receive := range receivers {
			var failure error
			results[i], failure = receive()
			err = cmp.Or(err, failure)
		}
	} else {
		// There are too many shards for one goroutine, or they must be locked one at a time. A
		// goroutine ends with the first response, so a slow reader does not keep later shards
		// waiting.
		err = fanout.Earliest(e.Parallelism(lock, len(targets)), targets, func(i int, target Target) (err error) {
			results[i], err = e.session.Query(ctx, target.Shard, Query{SQL: target.SQL, Lock: lock})
			return err
		})
	}
	if err != nil {
		return nil, errors.Join(err, closeAll(results))
	}
	// The caller compares the rows of different shards by column position.
	for _, other := range results {
		if err := sameShape(results[0].Columns(), other.Columns()); err != nil {
			return nil, errors.Join(err, closeAll(results))
		}
	}
	return results, nil
}

// closeAll closes the results, of which some may be nil.
func closeAll(results []Rows) (err error) {
	var group errgroup.Group
	for _, rows := range results {
		switch {
		case rows == nil:
		case rows.Finished(): // the usual case, which is not worth a goroutine
			err = cmp.Or(err, rows.Close())
		default: // closing drains the remaining rows, which the shards can send concurrently
			group.Go(rows.Close)
		}
	}
	return cmp.Or(group.Wait(), err)
}
