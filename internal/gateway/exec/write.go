package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Write runs a DML statement atomically on the route's shards.
func (r *Executor) Write(ctx context.Context, route *plan.Route, sink Sink) (wire.OK, error) {
	targets, err := r.Targets(ctx, route, 0)
	for i := 0; i < len(route.Copies) && err == nil; i++ {
		var more []Target
		more, err = r.Targets(ctx, route.Copies[i], 0)
		targets = append(targets, more...)
	}
	if err != nil {
		return wire.OK{}, err
	}
	var oks []wire.OK
	if err = r.Atomic(ctx, len(targets) > 1, func() error {
		if !route.CountOnce {
			oks, err = r.execAll(ctx, targets, sink)
			return err
		}
		// The locks on the first copy put concurrent writers in one order.
		oks, err = r.execAll(ctx, targets[:1], sink)
		for i := 1; err == nil && i < len(targets); i++ {
			_, err = WriteInternal(ctx, r.s, targets[i].Shard, targets[i].SQL)
		}
		return err
	}); err != nil {
		return wire.OK{}, err
	}
	if route.CountOnce {
		return oks[0], nil
	}
	return sumOK(oks), nil
}

func sumOK(oks []wire.OK) wire.OK {
	var out wire.OK
	for _, ok := range oks {
		out = addOK(out, ok)
	}
	return out
}

// Atomic runs f, in a transaction if multi indicates that f writes to more than one shard or table.
func (r *Executor) Atomic(ctx context.Context, multi bool, f func() error) error {
	if !multi {
		return f()
	}
	exit, err := r.s.EnterTxn(ctx)
	if err != nil {
		return err
	}
	return exit(f())
}

// WriteInternal runs a write whose warnings the client must not see.
func WriteInternal(ctx context.Context, s Session, shard ShardRef, sql []byte) (wire.OK, error) {
	rows, err := s.Query(ctx, shard, Query{SQL: sql, Write: true, Internal: true})
	if err != nil {
		return wire.OK{}, err
	}
	return FinishWrite(rows, nil)
}
