// Package fanout runs the same work for many items, such as all shards of a keyspace, with a limit
// on how many calls run at once. Every function returns only after all of its calls have ended.
//
// A panic in a call is raised again in the caller's goroutine. A workflow recovers from a panic
// only in the goroutine of its step, so a panic in any other would crash this control node, and
// then each node that takes the workflow over.
package fanout

import (
	"cmp"
	"context"
	"fmt"
	"runtime/debug"
	"sync"
)

// Shards is the usual limit for work on the servers of many shards. Work for which an application
// waits, such as a cutover, passes the number of its shards instead.
const Shards = 32

// Do calls fn for every item, at most limit at a time. A limit below one counts as one.
func Do[T any](limit int, items []T, fn func(i int, item T)) {
	slots := make(chan struct{}, max(limit, 1))
	panics := make([]string, len(items))
	var calls sync.WaitGroup
	for i, item := range items {
		slots <- struct{}{}
		calls.Go(func() {
			defer func() {
				if p := recover(); p != nil {
					panics[i] = fmt.Sprintf("%v\n%s", p, debug.Stack())
				}
				<-slots
			}()
			fn(i, item)
		})
	}
	calls.Wait()
	if first := cmp.Or(panics...); first != "" {
		panic(first)
	}
}

// Errors is like Do, and returns the error of each call at the index of its item.
func Errors[T any](limit int, items []T, fn func(i int, item T) error) []error {
	errs := make([]error, len(items))
	Do(limit, items, func(i int, item T) { errs[i] = fn(i, item) })
	return errs
}

// All is like Do, and returns the first error in the order of the items. A failure does not stop
// the other calls. Use it for changes, because the outcome of an interrupted change is unknown.
func All[T any](limit int, items []T, fn func(i int, item T) error) error {
	return cmp.Or(Errors(limit, items, fn)...)
}

// Earliest is like All, but returns the error that occurred first in time. Use it where one failure
// can cause the others, as when it ends a transaction that the calls share.
func Earliest[T any](limit int, items []T, fn func(i int, item T) error) error {
	var (
		earliest error
		failure  sync.Once
	)
	Do(limit, items, func(i int, item T) {
		if err := fn(i, item); err != nil {
			failure.Do(func() { earliest = err })
		}
	})
	return earliest
}

// UntilError is like Do for work that is useless once a part of it has failed. The earliest error
// cancels the context of the running calls, keeps the others from starting, and is returned. If ctx
// ends before all calls have started, that counts as an error. A panic also cancels the rest.
func UntilError[T any](
	ctx context.Context, limit int, items []T, fn func(ctx context.Context, i int, item T) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var (
		earliest error
		failure  sync.Once
	)
	Do(limit, items, func(i int, item T) {
		err, succeeded := ctx.Err(), false
		defer func() {
			if !succeeded {
				failure.Do(func() { earliest = err })
				cancel(earliest)
			}
		}()
		if err == nil {
			err = fn(ctx, i, item)
			succeeded = err == nil
		}
	})
	return earliest
}
