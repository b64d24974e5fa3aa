package exec

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/errcode"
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
		oks, err = r.execAll(ctx, targets, sink)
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

// change updates or deletes rows of a table that owns lookup vindexes.
func (r *run) change(ctx context.Context, c *plan.Change) (ok wire.OK, err error) {
	err = r.atomic(ctx, true, func() error {
		// Resolve the shards first, because updateLookups may delete the lookup rows needed for
		// routing.
		targets, err := r.targets(ctx, c.Route, 0)
		if err != nil {
			return err
		}
		if err := r.updateLookups(ctx, c); err != nil {
			return err
		}
		oks, err := r.execAll(ctx, targets, nil)
		ok = sumOK(oks)
		return err
	})
	return ok, err
}

// updateLookups reads and locks the rows affected by an UPDATE or DELETE, and updates their lookup
// rows.
func (r *run) updateLookups(ctx context.Context, c *plan.Change) error {
	read := *c.Route
	read.Text, read.Write, read.Lock, read.Split = c.Read, false, true, false
	removed := make([][]lookupRow, len(c.Owned))
	added := make([][]lookupRow, len(c.Owned))
	in, err := r.openRoute(ctx, &read, 0)
	if err != nil {
		return err
	}
	for in.Next() {
		row, err := r.mem.copyRow(in.Values())
		if err != nil {
			return closeWithError(in, errcode.New(errcode.WriteRowLimit, r.s.Limits().MaxRows))
		}
		if err := r.diffLookups(c, in.Columns(), row, removed, added); err != nil {
			return closeWithError(in, err)
		}
	}
	if err := closeWithError(in, in.Err()); err != nil {
		return err
	}
	for i, o := range c.Owned {
		lc := &lookupWriter{run: r, lk: o.Vindex, table: o.Table}
		if err := lc.delete(ctx, removed[i]); err != nil {
			return err
		}
		if err := lc.insert(ctx, added[i]); err != nil {
			return err
		}
	}
	return nil
}

// diffLookups collects the lookup rows to remove and to add for one affected row.
func (r *run) diffLookups(c *plan.Change, cols []wire.Column, row [][]byte, removed, added [][]lookupRow) error {
	values := make([]vindex.Value, len(row))
	for i := range row {
		values[i] = columnValue(&cols[i], row[i])
	}
	d, err := mapFunctional(r.env.Key(c.Table, c.Table.Primary()).Writer(), values[:c.KeyCols])
	if err != nil {
		return errcode.Wrap(errcode.VindexValue, err, formatValues(values[:c.KeyCols]), c.Table.ColumnVindexes[0].Name)
	}
	if d.Kind != vindex.DestID {
		return errcode.New(errcode.NoShardForValue, c.Table.Name, formatValues(values[:c.KeyCols]),
			c.Table.ColumnVindexes[0].Columns[0])
	}
	at := c.KeyCols
	for i, o := range c.Owned {
		n := len(o.Columns)
		old := lookupRow{values: values[at : at+n], id: d.ID}
		at += n
		if c.Delete {
			removed[i] = append(removed[i], old)
			continue
		}
		updated := lookupRow{values: values[at : at+n], id: d.ID}
		at += n
		if !sameValues(old.values, updated.values) {
			removed[i] = append(removed[i], old)
			added[i] = append(added[i], updated)
		}
	}
	return nil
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
