package dml

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const (
	// overflowBytes is how much of an overflow is in memory, while it is written and read.
	overflowBytes = 1 << 20
	// overflowRows limits the rows that are read back at a time.
	overflowRows = 10_000
)

// overflow has the selected rows of a Modify that do not fit in memory. Each value is a varint,
// which is 0 for NULL and otherwise the length plus 1, followed by its bytes.
type overflow struct {
	spill.Buffer
	rows int
}

func (o *overflow) add(row [][]byte) error {
	for _, v := range row {
		size := len(v) + 1
		if v == nil {
			size = 0
		}
		o.Tail = append(binary.AppendUvarint(o.Tail, uint64(size)), v...)
	}
	o.rows++
	if len(o.Tail) < overflowBytes {
		return nil
	}
	return o.Spill()
}

// forEachChunk passes all rows to f in their order, some at a time. Each has the given number of
// columns.
func (o *overflow) forEachChunk(columns int, f func(rows [][][]byte) error) error {
	in := bufio.NewReader(o.Reader())
	var chunk [][][]byte
	chunkBytes := 0
	for left := o.rows - 1; left >= 0; left-- {
		row := make([][]byte, columns)
		for i := range row {
			size, err := binary.ReadUvarint(in)
			if err == nil && size > 0 {
				row[i] = make([]byte, size-1)
				_, err = io.ReadFull(in, row[i])
			}
			if err != nil {
				return fmt.Errorf("read the selected rows from a temporary file: %w", err)
			}
			chunkBytes += len(row[i])
		}
		chunk = append(chunk, row)
		isFull := len(chunk) == overflowRows || chunkBytes >= overflowBytes
		if isFull || left == 0 {
			if err := f(chunk); err != nil {
				return err
			}
			chunk = nil
			chunkBytes = 0
		}
	}
	return nil
}

// canOverflow reports whether the selected rows can be written in chunks.
func (m *modification) canOverflow() bool {
	if len(m.op.Targets) != 1 {
		return false
	}
	// A join returns a row once for each partner. Only its first occurrence may be written, so the
	// later chunks must recognize it by its shard and key.
	if m.op.Joined {
		table := m.op.Targets[0].Table
		_, hasKey := plan.RowKey(m.env.Catalog.Table(table.Database.Name, table.Name))
		if !hasKey || placedByLookup(table) {
			return false
		}
	}
	// The rows of RETURNING stay in memory until the commit.
	return m.op.Targets[0].Returning.Empty()
}

// keepSelected adds a row of op.Select. Once memory is full, all rows move to m.overflow if the
// statement allows that. Otherwise the error is errTooManyRows.
func (m *modification) keepSelected(values [][]byte) error {
	if m.overflow.rows > 0 {
		return m.overflow.add(values)
	}
	rowsBefore, bytesBefore := m.memory.Rows, m.memory.Bytes
	row, err := m.memory.CopyRow(values)
	if err == nil {
		err = m.memory.Add(0, batchOverhead*len(m.op.Targets))
	}
	m.selectedRows += m.memory.Rows - rowsBefore
	m.selectedBytes += m.memory.Bytes - bytesBefore
	if err == nil {
		m.selected.rows = append(m.selected.rows, row)
		return nil
	}
	if !m.canOverflow() {
		return errTooManyRows
	}
	// The earlier rows go too, because the writes need memory of their own.
	for _, row := range append(m.selected.rows, values) {
		if err := m.overflow.add(row); err != nil {
			return err
		}
	}
	m.selected.rows = nil
	m.memory.Rows -= m.selectedRows
	m.memory.Bytes -= m.selectedBytes
	return nil
}

// writeOverflow changes the rows of m.overflow.
func (m *modification) writeOverflow(ctx context.Context) error {
	m.joinedRows = map[rowDigest]bool{}
	return m.overflow.forEachChunk(len(m.selected.cols), func(rows [][][]byte) error {
		const bytesPerDigest = 64
		if reserve := m.session.Limits().Reserve; m.op.Joined && reserve != nil {
			if err := reserve(bytesPerDigest * len(rows)); err != nil {
				return err
			}
		}
		m.selected.rows = rows
		w, err := m.newRowWriter(ctx, m.op.Targets[0])
		if err != nil {
			return err
		}
		return w.writeAll(ctx)
	})
}
