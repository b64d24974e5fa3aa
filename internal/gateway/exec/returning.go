package exec

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// returningSink collects the results of a multi-shard INSERT ... RETURNING. It buffers them until
// all shards have written, so that the client gets either committed rows or an error.
type returningSink struct {
	mem     *memTracker
	cols    []wire.Column
	results [][][][]byte // rows per target
}

// collect runs the statements sequentially and buffers their rows.
func (b *returningSink) collect(ctx context.Context, r *run, targets []target) ([]wire.OK, error) {
	oks := make([]wire.OK, len(targets))
	for i := range targets {
		b.results = append(b.results, nil)
		ok, err := r.execAll(ctx, targets[i:i+1], b)
		if err != nil {
			return nil, err
		}
		oks[i] = ok[0]
	}
	return oks, nil
}

// Columns stores the column definitions.
func (b *returningSink) Columns(cols []wire.Column) error {
	if b.cols == nil {
		b.cols = slices.Clone(cols)
	}
	return nil
}

// RawRow decodes and buffers a row of the current target.
func (b *returningSink) RawRow(raw []byte) error {
	values, err := wire.ParseTextRow(raw, make([][]byte, len(b.cols)))
	if err != nil {
		return err
	}
	return b.Row(values)
}

// Row buffers a row of the current target.
func (b *returningSink) Row(values [][]byte) error {
	row, err := b.mem.copyRow(values)
	if err != nil {
		return err
	}
	last := len(b.results) - 1
	b.results[last] = append(b.results[last], row)
	return nil
}

// send sends the rows in the order of the statement's VALUES list, as a single server does. Clients
// rely on that order to match generated IDs to their objects. byShard lists the row indexes sent to
// each shard. If a shard returned fewer rows than it received (INSERT IGNORE), the order cannot be
// restored, and the rows are sent shard by shard.
func (b *returningSink) send(byShard [][]int, sink Sink) error {
	if err := sink.Columns(b.cols); err != nil {
		return err
	}
	type indexedRow struct {
		at  int
		row [][]byte
	}
	var rows []indexedRow
	ordered := true
	target := 0
	for _, at := range byShard {
		if len(at) == 0 {
			continue
		}
		result := b.results[target]
		target++
		ordered = ordered && len(result) == len(at)
		for i, row := range result {
			rows = append(rows, indexedRow{at[min(i, len(at)-1)], row})
		}
	}
	if ordered {
		slices.SortFunc(rows, func(x, y indexedRow) int { return x.at - y.at })
	}
	for _, p := range rows {
		if err := sink.Row(p.row); err != nil {
			return err
		}
	}
	return nil
}
