package spill

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
)

const (
	// maxChunkBytes is how much of a Rows is in memory, while it is written and read.
	maxChunkBytes = 1 << 20
	// maxChunkRows limits the rows that are read back at a time.
	maxChunkRows = 10_000
)

// Rows is a list of rows that may not fit in memory. Each value is stored as a varint,
// which is 0 for NULL and otherwise the length plus 1, followed by its bytes.
type Rows struct {
	Buffer
	rows int
	// longestTail is the most bytes that have been in memory at once.
	longestTail int
}

// Count returns the number of rows.
func (r *Rows) Count() int { return r.rows }

// Memory estimates the bytes that are in memory while ForEachChunk runs: the tail and one chunk.
func (r *Rows) Memory(columns int) int {
	const readerBytes, sliceBytes = 4 << 10, 24
	return readerBytes + len(r.Tail) + r.longestTail + min(r.rows, maxChunkRows)*(columns+1)*sliceBytes
}

// Add appends a copy of a row. It fails as Spill does.
func (r *Rows) Add(row [][]byte, q *Quota) error {
	for _, v := range row {
		size := len(v) + 1
		if v == nil {
			size = 0
		}
		r.Tail = append(binary.AppendUvarint(r.Tail, uint64(size)), v...)
	}
	r.rows++
	r.longestTail = max(r.longestTail, len(r.Tail))
	if len(r.Tail) < maxChunkBytes {
		return nil
	}
	return r.Spill(q)
}

// ForEachChunk passes all rows to f in their order, some at a time. Each has the given number of
// columns.
func (r *Rows) ForEachChunk(columns int, f func(rows [][][]byte) error) error {
	in := bufio.NewReader(r.Reader())
	var chunk [][][]byte
	chunkBytes := 0
	for left := r.rows - 1; left >= 0; left-- {
		row := make([][]byte, columns)
		for i := range row {
			size, err := binary.ReadUvarint(in)
			if err == nil && size > 0 {
				row[i] = make([]byte, size-1)
				_, err = io.ReadFull(in, row[i])
			}
			if err != nil {
				return fmt.Errorf("read rows from a temporary file: %w", err)
			}
			chunkBytes += len(row[i])
		}
		chunk = append(chunk, row)
		isFull := len(chunk) == maxChunkRows || chunkBytes >= maxChunkBytes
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
