package exec

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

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
}

// fetcher is the state of one call to fetch.
type fetcher struct {
	session Session
	abandon func()
	failure atomic.Pointer[error] // the first error

	mu sync.Mutex
	fetched
}

// abandonable returns a context for queries, and a function that stops them if their connections
// can be closed. Otherwise their remaining rows must be drained.
func abandonable(ctx context.Context, s Session) (context.Context, func()) {
	if s.KeepsConns() {
		return ctx, func() {}
	}
	return context.WithCancel(ctx)
}

// fetch reads the sources concurrently and passes each row to add, with the index of its source. No
// source holds a connection while it waits for another, so fetch cannot deadlock on the pools.
func (r *Executor) fetch(
	ctx context.Context, route *plan.Route, sources []source, add func(source int, row [][]byte) error,
) (_ fetched, err error) {
	began, f := time.Now(), &fetcher{session: r.s}
	ctx, f.abandon = abandonable(ctx, f.session)
	defer f.abandon()
	var g errgroup.Group
	g.SetLimit(r.Parallelism(route.Lock))
	for i, s := range sources {
		r.measure(route, measurement{queries: len(s.queries)})
		g.Go(func() error {
			for _, sql := range s.queries {
				if f.failed(f.session.Interrupted()) {
					break
				}
				rows, err := r.s.Query(ctx, s.shard, Query{SQL: sql, Lock: route.Lock})
				f.failed(err)
				if err == nil {
					f.read(rows, func(row [][]byte) error { return add(i, row) })
				}
			}
			return nil
		})
	}
	if f.failed(g.Wait()) {
		return fetched{}, *f.failure.Load()
	}
	r.measure(route, measurement{rows: f.rows, time: time.Since(began)})
	return f.fetched, nil
}

// failed records err, if any, and reports whether any source has failed.
func (f *fetcher) failed(err error) bool {
	if err != nil && f.failure.CompareAndSwap(nil, new(err)) {
		f.abandon()
	}
	return f.failure.Load() != nil
}

// read consumes and closes one result.
func (f *fetcher) read(rows Rows, add func([][]byte) error) {
	f.mu.Lock()
	if f.cols == nil {
		f.cols = slices.Clone(rows.Columns())
	}
	err := sameShape(f.cols, rows.Columns())
	f.mu.Unlock()
	var n int64
	for !f.failed(err) && rows.Next() {
		n++
		if err = add(rows.Values()); err == nil && n%1024 == 0 {
			err = f.session.Interrupted()
		}
	}
	f.failed(rows.Close())
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rows, f.ok = f.rows+n, addOK(f.ok, rows.OK())
}

// fetchAll is like fetch but returns the rows, in the order of their sources.
func (r *Executor) fetchAll(
	ctx context.Context, route *plan.Route, sources []source, mem *Memory,
) (fetched, [][][]byte, error) {
	var mu sync.Mutex
	rows := make([][][][]byte, len(sources))
	got, err := r.fetch(ctx, route, sources, func(i int, row [][]byte) error {
		mu.Lock()
		defer mu.Unlock()
		row, err := mem.CopyRow(row)
		rows[i] = append(rows[i], row)
		return err
	})
	return got, slices.Concat(rows...), err
}
