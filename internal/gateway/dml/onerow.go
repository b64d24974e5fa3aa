package dml

import (
	"context"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// This file has the shortcuts of a plan.Modify that names one row by a unique key. Only a row that
// is found proves them right. Otherwise they have no effect, and the ordinary query follows.

// deleteNamedRow deletes the row of op.DeletedKey without reading it, and follows its children.
func (m *modification) deleteNamedRow(ctx context.Context, route *plan.Route, key []byte) (found bool, _ error) {
	w, err := m.newRowWriter(ctx, m.op.Targets[0])
	if err != nil {
		return false, err
	}
	row := &storedRow{values: make([][]byte, len(w.def.Columns)), inputs: make([]vindex.Value, len(w.def.Columns))}
	at := w.rowKey[0]
	row.values[at] = key
	row.inputs[at] = vindex.Value{Kind: vindex.Int, Raw: key}
	if w.def.Columns[at].Kind == value.KindUint {
		row.inputs[at].Kind = vindex.Uint
	}
	dropWarnings := m.session.MarkWarnings()
	found, err = m.executor.OnLikelyShard(ctx, route, func(shard exec.ShardRef) (bool, error) {
		row.shard = shard
		err := w.send(ctx, &keyBatch{shard: shard, keys: [][][]byte{{key}}})
		// The session has refused to send the write, but the shard may not even have the row.
		if errcode.Has(err, errcode.MultiShardInSingle) {
			return false, nil
		}
		return m.affected > 0, err
	})
	if err != nil {
		return false, err
	}
	if !found {
		m.totals = totals{}
		dropWarnings()
		return false, nil
	}
	return true, w.followChildren(ctx, w.target.KeyWork, []rowChange{{before: row}})
}

// deletedKey returns the value of op.DeletedKey as a server prints it. It returns nil unless that
// is an integer which signed and unsigned columns compare alike.
func (m *modification) deletedKey() []byte {
	if m.op.DeletedKey == nil {
		return nil
	}
	v, err := m.op.DeletedKey.Resolve(m.input.Src, m.input.Slots, m.input.Params)
	if err != nil || v.Kind != vindex.Int {
		return nil
	}
	n, err := strconv.ParseUint(string(v.Raw), 10, 63)
	if err != nil {
		return nil
	}
	return strconv.AppendUint(nil, n, 10)
}

// selectOrDelete is selectRows with the shortcuts. If isDeleted is true, the statement is complete.
func (m *modification) selectOrDelete(ctx context.Context, original []byte) (isDeleted bool, err error) {
	root := m.op.Select.Root
	route, isRoute := root.(*plan.Route)
	isSelected := false
	switch key := m.deletedKey(); {
	case !isRoute || !m.op.Simple:
	case key != nil:
		isDeleted, err = m.deleteNamedRow(ctx, route, key)
	case route.Dest.Kind == plan.DestIndex:
		isSelected, err = m.executor.OnLikelyShard(ctx, route, func(shard exec.ShardRef) (bool, error) {
			return m.selectOn(ctx, *route, shard, original)
		})
	}
	if isDeleted || isSelected || err != nil {
		return isDeleted, err
	}
	return false, m.selectRows(ctx, root, original)
}

// selectOn is selectRows for one shard of a route.
func (m *modification) selectOn(
	ctx context.Context, route plan.Route, shard exec.ShardRef, original []byte,
) (found bool, _ error) {
	dropWarnings := m.session.MarkWarnings()
	route.Dest = plan.Dest{Kind: plan.DestOneShard, Shard: shard.Shard}
	if err := m.selectRows(ctx, &route, original); err != nil {
		return false, err
	}
	found = len(m.selected.rows) > 0 || m.overflow.Count() > 0
	if !found {
		dropWarnings()
	}
	return found, nil
}
