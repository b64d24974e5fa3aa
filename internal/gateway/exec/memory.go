package exec

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
)

// Memory counts the rows and bytes that a statement keeps in memory. It is not safe for concurrent
// use. A caller that drops rows may lower the counts; a reservation lasts until the statement ends.
type Memory struct {
	Rows, Bytes int
	limits      Limits
	reserved    int // bytes reserved through limits.Reserve
}

const (
	// unreservedBytes may be used without a reservation. Beyond that, at least reserveStep bytes
	// are reserved at a time.
	unreservedBytes = 256 << 10
	reserveStep     = 1 << 20
	// sliceHeaderBytes is what each value of a row needs besides its content.
	sliceHeaderBytes = 24
)

// Add counts rows and bytes. It fails with errcode.RowLimit or errcode.ByteLimit, or with the error
// of Limits.Reserve.
func (m *Memory) Add(rows, bytes int) error {
	m.Rows += rows
	m.Bytes += bytes
	if m.limits.MaxRows > 0 && m.Rows > m.limits.MaxRows {
		return errcode.New(errcode.RowLimit, m.limits.MaxRows)
	}
	if m.limits.MaxBytes > 0 && m.Bytes > m.limits.MaxBytes {
		return errcode.New(errcode.ByteLimit, m.limits.MaxBytes)
	}
	// All sessions share the gateway's budget. Small statements never touch it, and large ones only
	// once per step.
	needed := m.Bytes - m.reserved
	if needed <= unreservedBytes || m.limits.Reserve == nil {
		return nil
	}
	step := max(needed, reserveStep)
	if err := m.limits.Reserve(step); err != nil {
		return err
	}
	m.reserved += step
	return nil
}

// CopyRow is CloneRow, but first counts the row against the limits.
func (m *Memory) CopyRow(values [][]byte) ([][]byte, error) {
	if err := m.Add(1, footprint(values)); err != nil {
		return nil, err
	}
	return CloneRow(values), nil
}

// footprint returns the bytes that a copy of a row takes.
func footprint(values [][]byte) int { return gather.Size(values) + sliceHeaderBytes*len(values) }

// CloneRow returns a copy of a row that stays valid after the stream has advanced.
func CloneRow(values [][]byte) [][]byte {
	// All values share one allocation.
	buf := make([]byte, 0, gather.Size(values))
	out := make([][]byte, len(values))
	for i, v := range values {
		if v == nil { // NULL must not become the empty string
			continue
		}
		start := len(buf)
		buf = append(buf, v...)
		out[i] = buf[start:len(buf):len(buf)] // an append to this value must not overwrite the next
	}
	return out
}
