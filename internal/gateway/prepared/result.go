package prepared

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/spill"
)

// resultBufferBytes is how much of a Result is in memory. The connection limit bounds the total.
const resultBufferBytes = 32 << 10

// Result holds the rows of a cursor that no single server can open. A server also stores all rows
// of a cursor before it responds. The cursor therefore needs no connection, and later statements
// and reshards cannot affect it. The zero value is empty. It is not safe for concurrent use.
type Result struct {
	// Disk limits the file; nil means unlimited.
	Disk *spill.Quota

	rows   spill.Buffer  // each is a varint length followed by the packet
	reader *bufio.Reader // nil until Finish
}

// Add appends a copy of a row's packet.
func (r *Result) Add(packet []byte) error {
	r.rows.Tail = binary.AppendUvarint(r.rows.Tail, uint64(len(packet)))
	r.rows.Tail = append(r.rows.Tail, packet...)
	if len(r.rows.Tail) < resultBufferBytes {
		return nil
	}
	if err := r.rows.Spill(r.Disk); err != nil {
		return fmt.Errorf("store the rows of a cursor: %w", err)
	}
	return nil
}

// Finish marks the result as complete. Add must not be called afterwards.
func (r *Result) Finish() {
	r.reader = bufio.NewReaderSize(r.rows.Reader(), int(min(r.rows.Size(), resultBufferBytes)))
}

// Next returns the packet of the next row, reusing buf. ok is false if no row is left.
func (r *Result) Next(buf []byte) (packet []byte, ok bool, err error) {
	size, err := binary.ReadUvarint(r.reader)
	if errors.Is(err, io.EOF) {
		return nil, false, nil
	}
	if err == nil {
		packet = slices.Grow(buf[:0], int(size))[:size]
		_, err = io.ReadFull(r.reader, packet)
	}
	if err != nil {
		return nil, false, fmt.Errorf("read the rows of a cursor from a temporary file: %w", err)
	}
	return packet, true, nil
}
