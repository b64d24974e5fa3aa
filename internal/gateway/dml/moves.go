package dml

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A Modify selects all its rows before it writes any. A row can then move to another shard before
// its turn comes, through a cascade or through another alias of its table. This file finds it
// again.

// movedRow identifies a row independently of its shard.
type movedRow struct {
	table *vschema.Table
	key   rowDigest
}

// rowMove is one move of a row.
type rowMove struct{ from, to exec.ShardRef }

// moveLog has the moves of rows that the statement may have selected. The zero value is empty.
type moveLog struct {
	byRow map[movedRow][]rowMove // in the order in which they happened
	order []movedRow             // one element for each move
}

func (l *moveLog) add(row movedRow, move rowMove) {
	if l.byRow == nil {
		l.byRow = map[movedRow][]rowMove{}
	}
	l.byRow[row] = append(l.byRow[row], move)
	l.order = append(l.order, row)
}

// truncate forgets all but the first n moves, because the others were rolled back.
func (l *moveLog) truncate(n int) {
	for _, row := range l.order[n:] {
		l.byRow[row] = l.byRow[row][:len(l.byRow[row])-1]
	}
	l.order = l.order[:n]
}

// shardOf returns the current shard of a row that was selected on the given one.
func (l *moveLog) shardOf(row movedRow, shard exec.ShardRef) exec.ShardRef {
	for _, move := range l.byRow[row] {
		// A table can opt out of global uniqueness, so another shard's row may have the same key.
		if move.from == shard {
			shard = move.to
		}
	}
	return shard
}

func (t *storedTable) movedRow(key [][]byte) movedRow {
	return movedRow{t.table, digest(exec.ShardRef{}, key)}
}

// logMove records that row has left its shard for another.
func (t *storedTable) logMove(row *storedRow, to exec.ShardRef) {
	if slices.ContainsFunc(t.targets, func(target *plan.ModifyTarget) bool { return target.Table == t.table }) {
		t.moves.add(t.movedRow(pick(row.values, t.rowKey)), rowMove{row.shard, to})
	}
}

// onCurrentShards divides a batch by the shards that have its rows now.
func (w *rowWriter) onCurrentShards(batch *keyBatch) []*keyBatch {
	if len(w.moves.order) == 0 {
		return []*keyBatch{batch}
	}
	keys := map[exec.ShardRef][][][]byte{}
	for _, key := range batch.keys {
		shard := w.moves.shardOf(w.movedRow(key), batch.shard)
		keys[shard] = append(keys[shard], key)
	}
	var parts []*keyBatch
	for _, shard := range exec.SortedShards(keys) {
		parts = append(parts, &keyBatch{shard: shard, row: batch.row, keys: keys[shard]})
	}
	return parts
}

// checkPresent fails if the write of an earlier target has changed the key of a row in the batch.
// The UPDATE by key would match nothing, and the row's assignments would be lost without an error.
func (w *rowWriter) checkPresent(ctx context.Context, batch *keyBatch) error {
	rows, err := w.lockBatch(ctx, batch, w.rowKey, batch.limit())
	if err != nil || len(rows) == len(batch.keys) {
		return err
	}
	return errcode.New(errcode.Unsupported,
		"across shards, an UPDATE of a row of "+w.table.String()+" whose key another of its tables changes",
		"update each table with a statement of its own")
}
