package dml

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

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
	if m.shortfall > 0 && m.selectedCount() == m.shortfall {
		return nil
	}
	if m.overflow.Count() > 0 {
		return m.overflow.Add(values, m.session.Limits().Disk)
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
		if err := m.overflow.Add(row, m.session.Limits().Disk); err != nil {
			return err
		}
	}
	m.dropSelected()
	return nil
}

// dropSelected frees the selected rows that are in memory.
func (m *modification) dropSelected() {
	m.selected.rows = nil
	m.memory.Rows -= m.selectedRows
	m.memory.Bytes -= m.selectedBytes
	m.selectedRows, m.selectedBytes = 0, 0
}

// selectedCount returns the number of selected rows, before any is written.
func (m *modification) selectedCount() int { return len(m.selected.rows) + m.overflow.Count() }

// writeOverflow changes the rows of m.overflow.
func (m *modification) writeOverflow(ctx context.Context) error {
	m.joinedRows = map[rowDigest]bool{}
	return m.overflow.ForEachChunk(len(m.selected.cols), func(rows [][][]byte) error {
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
