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
	// maxInlineBytes is the size up to which a value of a large row stays in the INSERT.
	maxInlineBytes = 1 << 10
	// rowBits is the number of bits in the primary key that count the rows of one Writer.
	rowBits = 40
)

// Writer streams the rows of one source into a table. It is not safe for concurrent use.
type Writer struct {
	space      *Workspace
	table      *Table
	numbered   bool
	lastNumber int64 // primary key of the previous row, if numbered
	batch      statement
	batchLimit int // size of a full batch
	variables  int // user variables that the current row uses
}

// Writer returns a writer for t. The table's rows are ordered by source, which must be different
// for each of its writers. sources is their number.
func (w *Workspace) Writer(t *Table, source, sources int) *Writer {
	// A source adds rows to a growing table many times, and must not repeat their numbers.
	if t.Growing {
		source = t.writers
		t.writers++
	}
	return &Writer{
		space:      w,
		table:      t,
		numbered:   t.numbered(),
		lastNumber: int64(source) << rowBits,
		// Together the writers of a table buffer at most four batches, however many shards there
		// are.
		batchLimit: min(batchBytes, 4*batchBytes/sources),
	}
}

// Add adds a row whose values were encoded by exact.Select. It does not retain the row. It blocks
// while the server loads a batch.
func (w *Writer) Add(ctx context.Context, row [][]byte) error {
	// A large row goes through user variables that all writers share, so the workspace stays locked
	// until the row has been sent. Other rows are encoded without the lock.
	large := Size(row) > chunkBytes
	if !large {
		if err := w.appendRow(ctx, row, false); err != nil {
			return err
		}
		if len(w.batch.sql) < w.batchLimit {
			return nil
		}
	}
	w.space.mu.Lock()
	defer w.space.mu.Unlock()
	if large {
		w.variables = 0
		if err := w.appendRow(ctx, row, true); err != nil {
			return err
		}
	}
	// A table that fills a batch is taken to be large enough for its indexes.
	w.space.create(w.table, true)
	w.space.queue = append(w.space.queue, w.batch)
	w.space.queuedBytes += len(w.batch.sql)
	// The batch is sent at once, because the next one reuses its buffer.
	w.batch = statement{sql: w.batch.sql[:0]}
	return w.space.flush(ctx)
}

// appendRow adds a row to the batch. If large is set, the caller must have locked the workspace.
func (w *Writer) appendRow(ctx context.Context, row [][]byte, large bool) (err error) {
	sql := w.batch.sql
	if len(sql) == 0 {
		sql = fmt.Appendf(sql, "INSERT INTO %s (%s) VALUES (", value.Ident(w.table.Name), w.table.columnList())
	} else {
		sql = append(sql, ",("...)
	}
	if w.numbered {
		w.lastNumber++
		sql = strconv.AppendInt(sql, w.lastNumber, 10)
		sql = append(sql, ',')
	}
	for i := range w.table.Columns {
		column := &w.table.Columns[i]
		v := row[i]
		// The server stores the error value of an ENUM, number 0, with a warning. A wide
		// character_set_results pads the digit with zero bytes.
		if column.Kind == value.KindEnum && v != nil && len(bytes.Trim(v, "0\x00")) == 0 {
			w.batch.warnings++
		}
		sql, err = w.appendValue(ctx, sql, v, column, large)
		if err != nil {
			return err
		}
		sql = append(sql, ',')
	}
	sql[len(sql)-1] = ')' // replaces the last comma
	w.batch.sql = sql
	return nil
}

// appendValue appends the expression that stores v in a column.
func (w *Writer) appendValue(ctx context.Context, sql, v []byte, column *Column, large bool) (_ []byte, err error) {
	if large && len(v) > maxInlineBytes {
		if exact.IsBytes(&column.Type) {
			return w.appendChunked(ctx, sql, v)
		}
		// JSON cannot be made from a binary string. A document with typed scalars needs an
		// expression that constructs them, and cannot be sent in parts.
		if text, ok := exact.PlainJSON(v); ok {
			sql, err = w.appendChunked(ctx, append(sql, "CONVERT("...), text)
			return append(sql, " USING utf8mb4)"...), err
		}
	}
	sql, err = exact.AppendStored(sql, v, &column.Type)
	if err != nil {
		return nil, errcode.Wrap(errcode.GatherValue, fmt.Errorf("column %s: %w", column.Name, err))
	}
	return sql, nil
}

// chunkVariable names the user variable for part number of a large row.
func chunkVariable(number int) string { return "@_pelorus_" + strconv.Itoa(number) }

// appendChunked stores v in user variables and appends the expression that joins them.
func (w *Writer) appendChunked(ctx context.Context, sql, v []byte) ([]byte, error) {
	// The literals are valid only under the settings for loading, and the table may not exist yet.
	w.space.beginLoad()
	sql = append(sql, "CONCAT(x''"...)
	for chunk := range slices.Chunk(v, chunkBytes) {
		w.variables++
		w.space.variables = max(w.space.variables, w.variables)
		name := chunkVariable(w.variables)
		set := value.AppendBinary([]byte("SET "+name+" = "), chunk)
		if err := w.space.submit(ctx, statement{sql: set}); err != nil {
			return nil, err
		}
		sql = append(sql, ","+name...)
	}
	return append(sql, ')'), nil
}

// Close queues the remaining rows, and creates the table if no writer has. rows is an estimate of
// the table's final size.
func (w *Writer) Close(ctx context.Context, rows int64) error {
	w.space.mu.Lock()
	defer w.space.mu.Unlock()
	w.space.create(w.table, rows >= minIndexedRows)
	// The last batch can wait in the queue, so that small tables share one round trip.
	if len(w.batch.sql) > 0 {
		return w.space.submit(ctx, w.batch)
	}
	// Empty tables fill the queue too.
	if len(w.space.queue) >= maxQueued {
		return w.space.flush(ctx)
	}
	return w.space.err
}

// Size returns the total length of a row's values in bytes.
func Size(row [][]byte) (n int) {
	for _, v := range row {
		n += len(v)
	}
	return n
}
