package binlog

import (
	"bufio"
	"fmt"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

// Tail follows the statements in a binlog file that the server is still writing. The zero value is
// at the start of a file.
type Tail struct {
	// offset is where the first unread event starts, or 0 before the magic number.
	offset       int64
	hasChecksums bool
}

// Offset returns the number of bytes that have been consumed.
func (t *Tail) Offset() int64 { return t.offset }

// Read passes the query events that were completed since the last call to visit. The file now has
// size bytes. Read skips the statements in compressed transactions, and those that exceed the limit
// for decoded events. It returns ErrEncrypted, ErrFormat, or an error of the file.
func (t *Tail) Read(file io.ReaderAt, size int64, visit func(*event.Query)) (err error) {
	unread := size - t.offset
	if unread < event.HeaderSize {
		return nil
	}
	section := io.NewSectionReader(file, t.offset, unread)
	var r *Reader
	if t.offset == 0 {
		if r, err = NewReader(section); err != nil {
			return err
		}
	} else {
		// An idle primary writes only its heartbeats, which do not need a large buffer.
		in := bufio.NewReaderSize(section, int(min(unread, bufferSize)))
		r = &Reader{in: in, offset: t.offset, hasChecksums: t.hasChecksums}
	}

	for {
		e, err := r.Next()
		if err != nil {
			return ignoreEOF(err)
		}
		if e.EndOffset() > size { // the server writes a large transaction in pieces
			return nil
		}
		isQuery := e.Type == event.TypeQuery || e.Type == event.TypeMariaQueryCompressed
		var body event.Body
		if e.Type == event.TypeFormat || isQuery && e.Size <= maxMetadataSize {
			body, err = r.decode(e)
		} else {
			err = r.Skip(e)
		}
		if err != nil {
			return fmt.Errorf("read the event at offset %d: %w", e.Start, err)
		}
		t.offset = e.EndOffset()
		t.hasChecksums = r.hasChecksums
		if q, ok := body.(*event.Query); ok {
			visit(q)
		}
	}
}
