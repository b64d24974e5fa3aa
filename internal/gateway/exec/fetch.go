package exec

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// source is the queries of a route for one shard.
type source struct {
	shard   ShardRef
	queries [][]byte
}

// fetched summarizes the results of a route.
type fetched struct {
	cols []wire.Column
	rows int64
	ok   wire.OK
	// longest is the greatest number of rows that one query has returned.
	longest int64
}

// fetcher is the state of one call to fetch.
type fetcher struct {
	session Session
	abandon func()
	failure atomic.Pointer[error] // the first error

	mu sync.Mutex
	fetched
}

// interruptInterval is the number of rows after which a fetch checks whether it was killed.
const interruptInterval = 1024

// abandonable returns a context for queries, and a function that stops them early if it can.
func abandonable(ctx context.Context, s Querier) (context.Context, func()) {
	// Canceling a query closes its connection. If that has the session's transaction or temporary
	// tables, the remaining rows must be drained instead.
	if s.KeepsConns() {
		return ctx, func() {}
	}
	return context.WithCancel(ctx)
}

// fetch reads the sources concurrently and passes each row to add, with the index of its source. No
// source waits for another.
func (e *Executor) fetch(
	ctx context.Context, route *plan.Route, sources []source, add func(source int, row [][]byte) error,
) (fetched, error) {
	began := time.Now()
	ctx, abandon := abandonable(ctx, e.session)
	defer abandon()
	f := &fetcher{session: e.session, abandon: abandon}
	for _, src := range sources {
		e.measure(route, measurement{queries: len(src.queries)})
		e.copyLocks.note(route, src.queries...)
	}
	fanout.Do(e.Parallelism(route.Lock, len(sources)), sources, func(i int, src source) {
		// The queries of one shard run in turn, because a transaction has one connection to it.
		for _, sql := range src.queries {
			// KILL QUERY can arrive between two queries, when there is none to kill.
			f.fail(e.session.Interrupted())
			if f.failed() {
				break
			}
			query := Query{SQL: sql, Lock: route.Lock, Last: e.readsLastInput && len(src.queries) == 1}
			rows, err := e.session.Query(ctx, src.shard, query)
			if err != nil {
				f.fail(err)
				break
			}
			f.read(rows, func(row [][]byte) error { return add(i, row) })
		}
	})
	if f.failed() {
		return fetched{}, *f.failure.Load()
	}
	e.measure(route, measurement{rows: f.rows, time: time.Since(began)})
	return f.fetched, nil
}

// fetchInline is fetch for a few sources with one query each. It sends all queries, and then reads
// the results in turn. For small results, waking a goroutine for each takes longer than that.
func (e *Executor) fetchInline(
	ctx context.Context, route *plan.Route, sources []source, add func(source int, row [][]byte) error,
) (fetched, error) {
	// KILL QUERY can arrive between two inputs, when there is no query to kill.
	if err := e.session.Interrupted(); err != nil {
		return fetched{}, err
	}
	began := time.Now()
	ctx, abandon := abandonable(ctx, e.session)
	defer abandon()
	f := &fetcher{session: e.session, abandon: abandon}
	receivers := make([]func() (Rows, error), len(sources))
	for i, src := range sources {
		receivers[i] = e.session.Send(ctx, src.shard, Query{SQL: src.queries[0], Last: e.readsLastInput})
	}
	e.measure(route, measurement{queries: len(sources)})
	// Each response must be received, even after a failure, or its connection would leak.
	for i, receive := range receivers {
		rows, err := receive()
		if err != nil {
			f.fail(err)
			continue
		}
		f.read(rows, func(row [][]byte) error { return add(i, row) })
	}
	if f.failed() {
		return fetched{}, *f.failure.Load()
	}
	e.measure(route, measurement{rows: f.rows, time: time.Since(began)})
	return f.fetched, nil
}

// canFetchInline reports whether fetchInline can read the sources.
func (e *Executor) canFetchInline(route *plan.Route, sources []source) bool {
	hasBatches := slices.ContainsFunc(sources, func(src source) bool { return len(src.queries) != 1 })
	// Locking queries visit one shard at a time.
	if hasBatches || route.Lock {
		return false
	}
	return len(sources) <= maxInline && e.session.CanSend()
}

// fail records err, unless it is nil, and stops the other sources.
func (f *fetcher) fail(err error) {
	if err == nil {
		return
	}
	// Later errors are mostly the effect of abandoning, and would hide the cause.
	if first := f.failure.CompareAndSwap(nil, new(err)); first {
		f.abandon()
	}
}

func (f *fetcher) failed() bool { return f.failure.Load() != nil }

// read consumes and closes one result.
func (f *fetcher) read(rows Rows, add func([][]byte) error) {
	// Whichever shard answers first supplies the columns, and the others must agree.
	f.mu.Lock()
	if f.cols == nil {
		f.cols = slices.Clone(rows.Columns())
	}
	f.fail(sameShape(f.cols, rows.Columns()))
	f.mu.Unlock()

	var count int64
	for !f.failed() && rows.Next() {
		count++
		f.fail(add(rows.Values()))
		// A shard that has already sent its rows has nothing left to kill.
		if count%interruptInterval == 0 {
			f.fail(f.session.Interrupted())
		}
	}
	// Close also reports an error that the server sent in place of a row.
	f.fail(rows.Close())

	f.mu.Lock()
	defer f.mu.Unlock()
	f.rows += count
	f.longest = max(f.longest, count)
	f.ok = f.ok.Add(rows.OK())
}

// fetchAll is like fetch but returns the rows.
func (e *Executor) fetchAll(
	ctx context.Context, route *plan.Route, sources []source, memory *Memory,
) (fetched, [][][]byte, error) {
	var mu sync.Mutex // guards memory
	// One list per source keeps the order independent of which shard answers first.
	bySource := make([][][][]byte, len(sources))
	fetch := e.fetch
	if e.canFetchInline(route, sources) {
		fetch = e.fetchInline
	}
	summary, err := fetch(ctx, route, sources, func(i int, row [][]byte) error {
		mu.Lock()
		defer mu.Unlock()
		row, err := memory.CopyRow(row)
		bySource[i] = append(bySource[i], row)
		return err
	})
	return summary, slices.Concat(bySource...), err
}

// fetchLast is fetchAll for the last route that the running call of InSnapshot reads.
func (e *Executor) fetchLast(
	ctx context.Context, route *plan.Route, sources []source, memory *Memory,
) (fetched, [][][]byte, error) {
	e.readsLastInput = true
	defer func() { e.readsLastInput = false }()
	return e.fetchAll(ctx, route, sources, memory)
}

// readAll reads all rows of op into memory. It stops as early as it can if they do not fit.
func (e *Executor) readAll(ctx context.Context, op plan.Op, memory *Memory) (*memoryStream, error) {
	// All rows are needed, so the shards of a route are read at once instead of in turn.
	if route, ok := op.(*plan.Route); ok {
		sources, err := e.sources(ctx, route, nil)
		if err != nil {
			return nil, err
		}
		summary, rows, err := e.fetchAll(ctx, route, sources, memory)
		return &memoryStream{cols: summary.cols, rows: rows, ok: summary.ok}, err
	}
	ctx, abandon := abandonable(ctx, e.session)
	defer abandon()
	input, err := e.Open(ctx, op)
	if err != nil {
		return nil, err
	}
	return buffer(input, memory, abandon)
}
