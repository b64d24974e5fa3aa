package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// write runs a DML statement atomically on the route's shards.
func (r *run) write(ctx context.Context, route *plan.Route, sink Sink) (wire.OK, error) {
	targets, err := r.targets(ctx, route, 0)
	for i := 0; i < len(route.Copies) && err == nil; i++ {
		var more []target
		more, err = r.targets(ctx, route.Copies[i], 0)
		targets = append(targets, more...)
	}
	if err != nil {
		return wire.OK{}, err
	}
	var oks []wire.OK
	if err = r.atomic(ctx, len(targets) > 1, func() error {
		if !route.CountOnce {
			oks, err = r.execAll(ctx, targets, sink)
			return err
		}
		// The locks on the first copy put concurrent writers in one order.
		oks, err = r.execAll(ctx, targets[:1], sink)
		for i := 1; err == nil && i < len(targets); i++ {
			_, err = r.writeInternal(ctx, targets[i].shard, targets[i].sql)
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

// atomic runs f, in a transaction if multi indicates that f writes to more than one shard or table.
func (r *run) atomic(ctx context.Context, multi bool, f func() error) error {
	if !multi {
		return f()
	}
	exit, err := r.s.EnterTxn(ctx)
	if err != nil {
		return err
	}
	return exit(f())
}

func sameValues(a, b []vindex.Value) bool {
	for i := range a {
		if a[i].Kind != b[i].Kind || string(a[i].Raw) != string(b[i].Raw) {
			return false
		}
	}
	return true
}

// columnValue converts a result value into a vindex value.
func columnValue(c *wire.Column, v []byte) vindex.Value {
	if v == nil {
		return vindex.Value{Kind: vindex.Null}
	}
	out := vindex.Value{Kind: vindex.Text, Raw: v}
	switch t := typeOf(c); t.Kind() {
	case value.KindInt, value.KindYear:
		out.Kind = vindex.Int
	case value.KindUint:
		out.Kind = vindex.Uint
	case value.KindDecimal:
		out.Kind = vindex.Decimal
	case value.KindFloat, value.KindDouble:
		out.Kind = vindex.Float
	case value.KindBytes, value.KindBit:
		out.Kind = vindex.Binary
	}
	return out
}
