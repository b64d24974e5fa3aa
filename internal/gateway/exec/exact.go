package exec

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// openExact is like open for a query with width columns, but the values are encoded by
// exact.Select. It returns their types, for exact.AppendLiteral. op must be a Route, Gather or
// Join. The query becomes a derived table, so it needs a LIMIT for MariaDB to keep its order.
func (r *run) openExact(ctx context.Context, op plan.Op, width int) (stream, []gather.Column, error) {
	wrap := func(sql []byte, items, limit string) []byte {
		out := []byte("WITH _pelorus_in (c0")
		for i := 1; i < width; i++ {
			out = fmt.Appendf(out, ", c%d", i)
		}
		return fmt.Appendf(out, ") AS (%s\n) SELECT %s FROM _pelorus_in%s", sql, items, limit)
	}
	switch x := op.(type) {
	case *plan.Spill:
		return r.openExact(ctx, x.Fallback, width)
	case *plan.Join:
		return r.openExact(ctx, x.Fallback, width)
	case *plan.Gather:
		g, err := r.loadTables(ctx, x)
		if err != nil {
			return nil, nil, err
		}
		sql := g.fill(x.Final)
		columns, err := g.finisher.Workspace().Describe(ctx, wrap(sql, "*", " LIMIT 0"))
		if err != nil {
			return nil, nil, g.close(err)
		}
		st, err := g.final(ctx, wrap(sql, selectList(columns), noLimit))
		return st, columns, err
	case *plan.Route:
		session, err := r.gatherer()
		if err != nil {
			return nil, nil, err
		}
		targets, err := r.targets(ctx, x, 0)
		if err != nil {
			return nil, nil, err
		}
		columns, err := session.ColumnTypes(ctx, targets[0].shard, wrap(targets[0].sql, "*", " LIMIT 0"))
		if err != nil {
			return nil, nil, err
		}
		for i := range targets {
			targets[i].sql = wrap(targets[i].sql, selectList(columns), noLimit)
		}
		st, err := r.openTargets(ctx, targets, x.Lock)
		return st, columns, err
	}
	return nil, nil, errcode.New(errcode.InternalFault, "exact values were requested from merged rows")
}
