package merge

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
)

// spoolFileBytes is the size at which the spool starts another file. Space is released by the file.
const spoolFileBytes = 64 << 20

// ErrSpoolFull means that the waiting transactions exceed the size limit of the log.
var ErrSpoolFull = errors.New("the transactions that wait to be merged exceed the size limit of the log")

// spool keeps row events in temporary files without names. It is safe for concurrent use.
type spool struct {
	dir   string
	limit func() int64

	mu      sync.Mutex
	files   map[*spoolFile]bool
	current *spoolFile
	bytes   int64
}

type spoolFile struct {
	*os.File
	size   int64
	chunks int // that have not been released
}

// chunk has the row events of one part of a transaction, in memory or in a file.
type chunk struct {
	rows           []*changev1.RowEvents
	file           *spoolFile
	offset, length int64
}

// write moves row events to a file.
func (s *spool) write(rows []*changev1.RowEvents) (chunk, error) {
	encoded, err := proto.Marshal(&changev1.Logged{Rows: rows})
	if err != nil {
		return chunk{}, err
	}
	c, err := s.allocate(int64(len(encoded)))
	if err != nil {
		return chunk{}, err
	}
	if _, err := c.file.WriteAt(encoded, c.offset); err != nil {
		s.release(c)
		return chunk{}, fmt.Errorf("keep a large transaction in a temporary file: %w", err)
	}
	return c, nil
}

func (s *spool) allocate(length int64) (chunk, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit := s.limit(); s.bytes+length > limit {
		return chunk{}, fmt.Errorf("%w, which is %d bytes; raise it with `pelorus changes binlog enable --max-size`",
			ErrSpoolFull, limit)
	}
	if s.current == nil || s.current.size >= spoolFileBytes {
		f, err := os.CreateTemp(s.dir, "pelorus-binlog-")
		if err != nil {
			return chunk{}, fmt.Errorf("create a temporary file for a large transaction: %w", err)
		}
		_ = os.Remove(f.Name()) // if that fails, the file only outlives the process
		s.current = &spoolFile{File: f}
		if s.files == nil {
			s.files = map[*spoolFile]bool{}
		}
		s.files[s.current] = true
	}
	c := chunk{file: s.current, offset: s.current.size, length: length}
	s.current.size += length
	s.current.chunks++
	s.bytes += length
	return c, nil
}

// read returns the row events of a chunk that has not been released.
func (c chunk) read() ([]*changev1.RowEvents, error) {
	if c.file == nil {
		return c.rows, nil
	}
	encoded := make([]byte, c.length)
	if _, err := c.file.ReadAt(encoded, c.offset); err != nil {
		return nil, fmt.Errorf("read a large transaction from its temporary file: %w", err)
	}
	var part changev1.Logged
	err := proto.Unmarshal(encoded, &part)
	return part.GetRows(), err
}

func (s *spool) release(c chunk) {
	if c.file == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c.file.chunks--
	if c.file.chunks > 0 {
		return
	}
	_ = c.file.Close() // its contents are no longer needed
	s.bytes -= c.file.size
	delete(s.files, c.file)
	if s.current == c.file {
		s.current = nil
	}
}

func (s *spool) size() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bytes
}

// close releases all chunks.
func (s *spool) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for f := range s.files {
		_ = f.Close() // its contents are no longer needed
	}
	s.files = nil
	s.current = nil
	s.bytes = 0
}
