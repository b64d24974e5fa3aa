package gather

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

const (
	// minIndexedRows is the table size below which indexes cost more than they save.
	minIndexedRows = 100
	// chunkBytes is the size of the parts in which a large row is sent. As one statement, its
	// escaped values could exceed max_allowed_packet.
	chunkBytes = 256 << 10
	// rowBits is the number of bits in the primary key that count the rows of one Writer.
	rowBits = 40
)

// Writer streams the rows of one source into a table. It is not safe for concurrent use.
type Writer struct {
	space    *Workspace
	table    *Table
	next     int64 // primary key of the next row
	numbered bool
	batch    statement
	limit    int // size of a full batch
	parts    int // user variables that the current row uses
}

// Writer returns a writer for t. The table's rows are ordered by source, which must be different
// for each of its writers. sources is their number.
func (w *Workspace) Writer(t *Table, source, sources int) *Writer {
	return &Writer{
		space: w, table: t, next: int64(source) << rowBits, numbered: t.numbered(),
		limit: min(batchBytes, 4*batchBytes/sources),
	}
}

// Add adds a row whose values were encoded by exact.Select. It does not retain the row. It blocks
// while the server loads a batch.
func (w *Writer) Add(ctx context.Context, row [][]byte) (err error) {
	large := Size(row) > chunkBytes
	if large { // other writers use the same user variables
		w.space.mu.Lock()
		defer w.space.mu.Unlock()
		w.parts = 0
	}
	sql := append(w.batch.sql, ",("...)
	if len(w.batch.sql) == 0 {
		sql = fmt.Appendf(sql[:0], "INSERT INTO %s (%s) VALUES (", value.Ident(w.table.Name), w.table.columnList())
	}
	w.next++
	if w.numbered {
		sql = append(strconv.AppendInt(sql, w.next, 10), ',')
	}
	for i := range w.table.Columns {
		c, v := &w.table.Columns[i], row[i]
		if c.Kind == value.KindEnum && v != nil && len(bytes.Trim(v, "0\x00")) == 0 {
			w.batch.warnings++ // the server stores the error value of an ENUM with a warning
		}
		if sql, err = w.appendValue(ctx, sql, v, c, large); err != nil {
			return err
		}
		sql = append(sql, ',')
	}
	w.batch.sql = append(sql[:len(sql)-1], ')')
	if !large {
		if len(sql) < w.limit {
			return nil
		}
		w.space.mu.Lock()
		defer w.space.mu.Unlock()
	}
	w.space.create(w.table, true)
	w.space.queue, w.space.queued = append(w.space.queue, w.batch), w.space.queued+len(sql)
	w.batch = statement{sql: w.batch.sql[:0]}
	return w.space.flush(ctx)
}

func (w *Writer) appendValue(ctx context.Context, sql, v []byte, c *Column, large bool) (_ []byte, err error) {
	if large && len(v) > 1<<10 {
		if exact.IsBytes(&c.Type) {
			return w.stage(ctx, sql, v)
		}
		if text, ok := exact.PlainJSON(v); ok {
			sql, err = w.stage(ctx, append(sql, "CONVERT("...), text)
			return append(sql, " USING utf8mb4)"...), err
		}
	}
	if sql, err = exact.AppendStored(sql, v, &c.Type); err != nil {
		return nil, errcode.Wrap(errcode.GatherValue, fmt.Errorf("column %s: %w", c.Name, err))
	}
	return sql, nil
}

// stage stores v in user variables and appends the expression that joins them.
func (w *Writer) stage(ctx context.Context, sql, v []byte) ([]byte, error) {
	w.space.beginLoad()
	sql = append(sql, "CONCAT(x''"...)
	for chunk := range slices.Chunk(v, chunkBytes) {
		w.parts++
		w.space.staged = max(w.space.staged, w.parts)
		set := value.AppendBinary(fmt.Appendf(nil, "SET @_pelorus_%d = ", w.parts), chunk)
		if err := w.space.submit(ctx, statement{sql: set}); err != nil {
			return nil, err
		}
		sql = fmt.Appendf(sql, ",@_pelorus_%d", w.parts)
	}
	return append(sql, ')'), nil
}

// Close queues the remaining rows, and creates the table if no writer has. rows is an estimate of
// the table's final size.
func (w *Writer) Close(ctx context.Context, rows int64) error {
	w.space.mu.Lock()
	defer w.space.mu.Unlock()
	w.space.create(w.table, rows >= minIndexedRows)
	if len(w.batch.sql) == 0 && len(w.space.queue) >= maxQueued {
		return w.space.flush(ctx)
	}
	if len(w.batch.sql) == 0 {
		return w.space.err
	}
	return w.space.submit(ctx, w.batch)
}

// Size returns the total length of a row's values in bytes.
func Size(row [][]byte) (n int) {
	for _, v := range row {
		n += len(v)
	}
	return n
}
