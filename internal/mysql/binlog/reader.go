package binlog

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Sentinel errors.
var (
	// ErrFormat indicates that the file is corrupt or is not a binlog.
	ErrFormat = errors.New("not a readable binary log")
	// ErrEncrypted indicates that the file is encrypted.
	ErrEncrypted = errors.New("the binary log is encrypted")
)

const (
	// Magic starts every binlog and relay log file that is not encrypted by MySQL.
	Magic          = "\xfebin"
	encryptedMagic = "\xfdbin"
	// maxMetadataSize limits the size in bytes of the events that this package decodes. The largest
	// ones contain GTID lists.
	maxMetadataSize = gtid.MaxText
	bufferSize      = 64 << 10
)

// Entry is the header of an event and its location in a file.
type Entry struct {
	event.Header
	// Start is the offset of the event's first byte.
	Start int64
}

// EndOffset returns the offset after the event. Unlike Header.End, it is also right in a relay log
// and beyond 4 GiB.
func (e Entry) EndOffset() int64 { return e.Start + int64(e.Size) }

// Reader splits a binlog or relay log file into events. After Next, the caller must consume the
// event with Read or Skip.
//
// A crash can cut a file at any offset, so all methods report an incomplete event as io.EOF. Errors
// of the underlying reader are returned as they are.
type Reader struct {
	in     *bufio.Reader
	offset int64
	// hasChecksums is true if each event ends with a checksum. Only decode maintains it.
	hasChecksums bool
}

// NewReader starts reading a file from its beginning. It returns ErrEncrypted or ErrFormat unless
// the file starts with Magic.
func NewReader(file io.Reader) (*Reader, error) {
	in := bufio.NewReaderSize(file, bufferSize)
	var head [len(Magic)]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	switch string(head[:]) {
	case Magic:
		return &Reader{in: in, offset: int64(len(Magic))}, nil
	case encryptedMagic:
		return nil, ErrEncrypted
	}
	return nil, fmt.Errorf("invalid magic number %x: %w", head, ErrFormat)
}

// Next returns the header of the next event without consuming the event.
func (r *Reader) Next() (Entry, error) {
	raw, err := r.in.Peek(event.HeaderSize)
	if err != nil {
		return Entry{}, err
	}
	e := Entry{Header: event.ParseHeader(raw), Start: r.offset}
	switch {
	case e.Size < event.HeaderSize:
		return Entry{}, fmt.Errorf("invalid event size %d at offset %d: %w", e.Size, e.Start, ErrFormat)
	case e.Start == int64(len(Magic)) && e.Type != event.TypeFormat:
		return Entry{}, fmt.Errorf("first event has unexpected type %d: %w", e.Type, ErrFormat)
	case e.Type == event.TypeMariaEncryption: // MariaDB encrypts all events that follow this one
		return Entry{}, ErrEncrypted
	}
	return e, nil
}

// Read consumes the event and returns it with header and checksum, as event.Decoder expects it. It
// allocates e.Size bytes, which the caller must first have checked against a limit.
func (r *Reader) Read(e Entry) ([]byte, error) {
	raw := make([]byte, e.Size)
	n, err := io.ReadFull(r.in, raw)
	r.offset += int64(n)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = io.EOF
	}
	return raw, err
}

// Skip discards the event.
func (r *Reader) Skip(e Entry) error {
	n, err := r.in.Discard(int(e.Size))
	r.offset += int64(n)
	return err
}

// decode consumes an event and returns its body (see event.ParseBody), or nil for the format
// description, which must not have been skipped. It does not verify checksums.
func (r *Reader) decode(e Entry) (event.Body, error) {
	if e.Size > maxMetadataSize {
		return nil, fmt.Errorf("event of type %d is too large (%d bytes) at offset %d: %w",
			e.Type, e.Size, e.Start, ErrFormat)
	}
	raw, err := r.Read(e)
	if err != nil {
		return nil, err
	}
	data := raw[event.HeaderSize:]
	if e.Type == event.TypeFormat {
		// This event always has a checksum field. The byte before it indicates whether checksums
		// are enabled.
		if len(data) < event.ChecksumSize+1 {
			return nil, fmt.Errorf("format description event is too short (%d bytes): %w", len(data), ErrFormat)
		}
		r.hasChecksums = data[len(data)-event.ChecksumSize-1] == 1
		return nil, nil
	}
	if r.hasChecksums {
		if len(data) < event.ChecksumSize {
			return nil, fmt.Errorf("event at offset %d is too short for a checksum: %w", e.Start, ErrFormat)
		}
		data = data[:len(data)-event.ChecksumSize]
	}
	body, err := event.ParseBody(e.Header, data)
	if err != nil {
		return nil, fmt.Errorf("%w: event of type %d at offset %d: %w", ErrFormat, e.Type, e.Start, err)
	}
	return body, nil
}

// ignoreEOF returns nil if err reports the end of a file.
func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
