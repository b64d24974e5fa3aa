// Package binlog scans MySQL and MariaDB binlog files. It reports the offsets of transactions, the
// GTIDs that precede a file, and whether the server closed the file cleanly.
//
// It parses only event headers and GTID events, as described in the servers' replication protocol
// documentation. It does not decode rows or support encrypted files.
package binlog

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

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
	magic          = "\xfebin"
	encryptedMagic = "\xfdbin"
	headerSize     = 19
	// maxHeadEventSize limits the size in bytes of the events before a file's first transaction,
	// which contain GTID lists.
	maxHeadEventSize = gtid.MaxText
	// flagInUse is set in the first event of a file until the server closes the file.
	flagInUse    = 1
	checksumSize = 4
)

// Event types that this package inspects.
const (
	typeStop          = 3
	typeRotate        = 4
	typeFormat        = 15
	typePreviousGTIDs = 35  // MySQL
	typeCheckpoint    = 161 // MariaDB
	typeGTID          = 162 // MariaDB
	typeGTIDList      = 163 // MariaDB
	typeEncryption    = 164 // MariaDB
)

// Head holds the metadata that precedes the first transaction of a binlog file.
type Head struct {
	// InUse is true if the server has not closed the file, because it is still writing to it or has
	// crashed.
	InUse bool
	// Before is the GTID set of all transactions logged before this file (MySQL only).
	Before gtid.Set
	// State is the MariaDB equivalent of Before: the last GTID of each server in each domain. The
	// entries are in the server's order, with the newest of each domain last.
	State []gtid.Triple
	// End is the end offset of the format description event. The bytes before it are sufficient to
	// decode the file's transactions.
	End int64
}

// Transaction is the location of a transaction in a binlog file.
type Transaction struct {
	GTID gtid.Triple
	// Start and End delimit the byte range [Start, End).
	Start, End int64
}

// event is an event header together with its file offset.
type event struct {
	kind   byte
	server uint32
	flags  uint16
	start  int64
	size   uint32
}

func (e event) end() int64 { return e.start + int64(e.size) }

// reader reads events sequentially.
type reader struct {
	r      *bufio.Reader
	offset int64
	events int
	// hasChecksums is true if each event ends with a checksum.
	hasChecksums bool
}

func newReader(r io.Reader) (*reader, error) {
	br := bufio.NewReaderSize(r, 64<<10)
	var head [len(magic)]byte
	if _, err := io.ReadFull(br, head[:]); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	switch string(head[:]) {
	case magic:
		return &reader{r: br, offset: int64(len(magic))}, nil
	case encryptedMagic:
		return nil, ErrEncrypted
	}
	return nil, fmt.Errorf("invalid magic number %x: %w", head, ErrFormat)
}

// next returns the header of the next event without consuming it. It returns io.EOF if no complete
// header remains, which includes a file truncated by a crash.
func (r *reader) next() (event, error) {
	b, err := r.r.Peek(headerSize)
	if err != nil {
		return event{}, io.EOF
	}
	e := event{
		kind: b[4], server: binary.LittleEndian.Uint32(b[5:]), size: binary.LittleEndian.Uint32(b[9:]),
		flags: binary.LittleEndian.Uint16(b[17:]), start: r.offset,
	}
	if e.size < headerSize {
		return event{}, fmt.Errorf("invalid event size %d at offset %d: %w", e.size, r.offset, ErrFormat)
	}
	r.events++
	if r.events == 1 && e.kind != typeFormat {
		return event{}, fmt.Errorf("first event has unexpected type %d: %w", e.kind, ErrFormat)
	}
	if e.kind == typeEncryption {
		return event{}, ErrEncrypted
	}
	return e, nil
}

// body consumes the event and returns the bytes between its header and its checksum.
func (r *reader) body(e event) ([]byte, error) {
	if e.size > maxHeadEventSize {
		return nil, fmt.Errorf("event of type %d is too large (%d bytes) at offset %d: %w",
			e.kind, e.size, e.start, ErrFormat)
	}
	b := make([]byte, e.size)
	n, err := io.ReadFull(r.r, b)
	r.offset += int64(n)
	if err != nil {
		return nil, io.EOF
	}
	b = b[headerSize:]
	if e.kind == typeFormat {
		// The format description event always has a checksum field. The byte before it indicates
		// whether checksums are enabled.
		if len(b) < checksumSize+1 {
			return nil, fmt.Errorf("format description event is too short (%d bytes): %w", len(b), ErrFormat)
		}
		r.hasChecksums = b[len(b)-checksumSize-1] == 1
	}
	if r.hasChecksums || e.kind == typeFormat {
		if len(b) < checksumSize {
			return nil, fmt.Errorf("event at offset %d is too short for a checksum: %w", e.start, ErrFormat)
		}
		b = b[:len(b)-checksumSize]
	}
	return b, nil
}

// skip discards the event. It returns io.EOF if the event is truncated.
func (r *reader) skip(e event) error {
	n, err := io.CopyN(io.Discard, r.r, int64(e.size))
	r.offset += n
	if err != nil {
		return io.EOF
	}
	return nil
}

// ReadHead reads the events that precede the first transaction of a file.
func ReadHead(file io.Reader) (Head, error) {
	var h Head
	r, err := newReader(file)
	if err != nil {
		return h, err
	}
	for {
		e, err := r.next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return h, err
		}
		switch e.kind {
		case typeFormat, typePreviousGTIDs, typeGTIDList:
		case typeCheckpoint:
			if err := r.skip(e); err != nil {
				return h, nil
			}
			continue
		default:
			return h, nil
		}
		body, err := r.body(e)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return h, err
		}
		if err := h.addEvent(e, body); err != nil {
			return h, err
		}
	}
	if h.End == 0 {
		return h, fmt.Errorf("format description event is missing: %w", ErrFormat)
	}
	return h, nil
}

func (h *Head) addEvent(e event, body []byte) (err error) {
	switch e.kind {
	case typeFormat:
		h.InUse, h.End = e.flags&flagInUse != 0, e.end()
	case typePreviousGTIDs:
		if h.Before, err = gtid.ParseBinary(body); err != nil {
			return fmt.Errorf("parse Previous_gtids event: %w", err)
		}
	case typeGTIDList:
		h.State, err = parseGTIDList(body)
	}
	return err
}

// parseGTIDList parses a MariaDB Gtid_list event: a 28-bit count, four flag bits, and 16 bytes per
// GTID.
func parseGTIDList(b []byte) ([]gtid.Triple, error) {
	if len(b) < 4 {
		return nil, fmt.Errorf("GTID list event is too short (%d bytes): %w", len(b), ErrFormat)
	}
	n := int(binary.LittleEndian.Uint32(b) & (1<<28 - 1))
	b = b[4:]
	if len(b)/16 < n {
		return nil, fmt.Errorf("GTID list event declares %d entries but has only %d bytes: %w", n, len(b), ErrFormat)
	}
	out := make([]gtid.Triple, n)
	for i := range out {
		at := b[i*16:]
		out[i] = gtid.Triple{
			Domain: binary.LittleEndian.Uint32(at), Server: binary.LittleEndian.Uint32(at[4:]),
			Seq: binary.LittleEndian.Uint64(at[8:]),
		}
	}
	return out, nil
}

// Transactions lists the transactions in a MariaDB binlog file that start at or after offset from.
// A partially written final transaction ends at its last complete event.
func Transactions(file io.Reader, from int64) ([]Transaction, error) {
	r, err := newReader(file)
	if err != nil {
		return nil, err
	}
	var out []Transaction
	open := false // the last transaction in out has not ended
	for {
		e, err := r.next()
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return out, err
		}
		switch e.kind {
		case typeFormat, typeGTID:
			body, err := r.body(e)
			if errors.Is(err, io.EOF) {
				return out, nil
			}
			if err != nil {
				return out, err
			}
			if e.kind == typeFormat {
				continue
			}
			if open = e.start >= from; !open {
				continue
			}
			if len(body) < 13 {
				return out, fmt.Errorf("GTID event at offset %d is too short (%d bytes): %w",
					e.start, len(body), ErrFormat)
			}
			id := gtid.Triple{
				Domain: binary.LittleEndian.Uint32(body[8:]), Server: e.server, Seq: binary.LittleEndian.Uint64(body),
			}
			out = append(out, Transaction{GTID: id, Start: e.start, End: e.end()})
			continue
		case typeStop, typeRotate, typeCheckpoint, typeGTIDList:
			open = false
		}
		if err := r.skip(e); err != nil {
			return out, nil
		}
		if open {
			out[len(out)-1].End = e.end()
		}
	}
}

// PaddingHeader returns the header of an event of size bytes whose body readers ignore. Such an
// event replaces a range omitted from a file.
func PaddingHeader(size uint32) []byte {
	b := make([]byte, headerSize)
	b[4] = typeStop
	binary.LittleEndian.PutUint32(b[9:], size)
	return b
}
