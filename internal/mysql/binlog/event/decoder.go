// Package event decodes the payloads of a replication stream into typed binlog events. Row values
// can be formatted as text or as SQL literals. The package supports MySQL 5.7 to 9.x and MariaDB
// 10.4 to 11.x. Package binlog/dump provides the connection.
//
// The binlog omits some column metadata. MariaDB logs neither signedness nor character sets unless
// binlog_row_metadata is FULL, and no server logs the width of a ZEROFILL column. The decoder never
// guesses these; callers supply them with Table.Define. Character sets are not converted.
//
// The formats follow the documentation of MySQL (dev.mysql.com/doc/dev/mysql-server, namespace
// mysql::binlog::event) and MariaDB (mariadb.com/kb/en/replication-protocol). Undocumented details
// were determined by experiment. The tests in binlog/dump verify the decoder against real servers.
package event

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Sentinel errors.
var (
	// ErrFormat is wrapped by every error about a malformed event. Either the stream is corrupt or
	// the server uses a format newer than this package supports.
	ErrFormat = errors.New("not a readable replication event")
	// ErrPartial indicates that the server logs partial JSON updates, which cannot be applied
	// without the existing row.
	ErrPartial = errors.New("the server writes partial JSON updates to its binary log; run SET GLOBAL " +
		"binlog_row_value_options = '' on it, close existing sessions, and copy the tables again")
	// ErrUndefined indicates that the stream lacks the metadata needed to decode a column. See
	// Table.Define.
	ErrUndefined = errors.New("the replication stream lacks metadata for the column")
)

const (
	headerSize   = 19
	checksumSize = 4
	// maxEventSize limits the uncompressed size of an event, in bytes. It allows for the before and
	// after images of a 1 GiB row, the upper limit of max_allowed_packet.
	maxEventSize = 2<<30 + 1<<20
	// maxTableMapBytes limits the total size of one statement's table maps. It allows about 60,000
	// tables of 1 KiB each.
	maxTableMapBytes = 64 << 20
)

// Event header flags.
const (
	flagInUse      = 0x1
	flagArtificial = 0x20
	flagIgnorable  = 0x80
)

// Event is a decoded binlog event. The event, its Body and the bytes they reference are valid until
// the next call to Next or Feed. A *Table remains valid.
type Event struct {
	Type Type
	// Time is the Unix time in seconds on the originating server, or 0 for an artificial event.
	Time uint32
	// Server is the server ID of the originating server.
	Server uint32
	// Size is the size of the event in bytes as received. Inside a compressed transaction it is the
	// decompressed size.
	Size uint32
	// End is the low 32 bits of the event's end offset in the binlog file, or 0 if the event is not
	// in a file. Events in a compressed transaction all have the transaction's end offset.
	End   uint32
	Flags uint16
	Body  Body
}

// Artificial reports whether the server generated the event for this stream instead of reading it
// from a file.
func (e *Event) Artificial() bool { return e.Flags&flagArtificial != 0 || e.Time == 0 }

// Body is the type-specific content of an event, such as *Query, *Rows or *Rotate.
type Body interface{ body() }

// Decoder decodes the payloads of one stream into events. It is not safe for concurrent use.
type Decoder struct {
	// KeepPartial returns partial JSON updates as Unknown events instead of failing with
	// ErrPartial.
	KeepPartial bool

	format       Format
	hasChecksums bool
	// formatKnown is true once a format description event has been decoded.
	formatKnown    bool
	tables         map[uint64]*Table
	tableBytes     int  // size of the cached table maps
	statementEnded bool // the last statement has no more rows
	pending        []byte
	inner          *transaction // compressed transaction being read, or nil
	zip            decompressor
	event          Event
	rows           Rows
}

// NewDecoder creates a decoder for a new stream.
func NewDecoder() *Decoder { return &Decoder{tables: map[uint64]*Table{}} }

// Format returns the most recent format description, or the zero value if there has been none.
func (d *Decoder) Format() Format { return d.format }

// Feed supplies one raw event, without the protocol's leading OK byte. The caller must not modify
// payload until Next has returned nil.
func (d *Decoder) Feed(payload []byte) { d.pending, d.inner = payload, nil }

// Next returns the next event of the current payload, or nil after the last one. A payload contains
// one event unless it is a compressed transaction. Decoding cannot continue after an error.
func (d *Decoder) Next() (*Event, error) {
	if d.inner != nil {
		raw, err := d.inner.next()
		if err != nil {
			return nil, err
		}
		if raw != nil {
			return d.decode(raw, true)
		}
		d.inner = nil
		return nil, nil
	}
	if d.pending == nil {
		return nil, nil
	}
	raw := d.pending
	d.pending = nil
	return d.decode(raw, false)
}

// decode decodes one event. inner is true inside a compressed transaction, where events have no
// checksums.
func (d *Decoder) decode(raw []byte, inner bool) (*Event, error) {
	if len(raw) < headerSize || uint64(len(raw)) > maxEventSize {
		return nil, formatErrorf("invalid event size %d", len(raw))
	}
	e := &d.event
	*e = Event{
		Time: binary.LittleEndian.Uint32(raw), Type: Type(raw[4]), Server: binary.LittleEndian.Uint32(raw[5:]),
		Size: binary.LittleEndian.Uint32(raw[9:]), End: binary.LittleEndian.Uint32(raw[13:]),
		Flags: binary.LittleEndian.Uint16(raw[17:]),
	}
	if int64(e.Size) != int64(len(raw)) {
		return nil, formatErrorf("event of type %d has %d bytes, but its header declares %d", e.Type, len(raw), e.Size)
	}
	data := raw[headerSize:]
	if inner {
		e.End = d.inner.end
	} else {
		var err error
		if data, err = d.verifyChecksum(e, raw); err != nil {
			return nil, err
		}
	}
	err := d.readBody(e, data, inner)
	if err != nil {
		return nil, fmt.Errorf("decode replication event of type %d ending at offset %d: %w", e.Type, e.End, err)
	}
	if e.Body == nil { // a compressed transaction
		return d.Next()
	}
	return e, nil
}

// verifyChecksum verifies the checksum, if present, and returns the bytes between the header and
// the checksum.
func (d *Decoder) verifyChecksum(e *Event, raw []byte) ([]byte, error) {
	n := len(raw) - checksumSize
	hasChecksum := d.hasChecksums
	switch {
	case n < headerSize:
		if hasChecksum || e.Type == typeFormat {
			return nil, formatErrorf("event of type %d is too short for a checksum", e.Type)
		}
		return raw[headerSize:], nil
	case e.Type == typeFormat:
		// The format description event always has a checksum field. The byte before it indicates
		// whether checksums are enabled.
		if hasChecksum = raw[n-1] == 1; !hasChecksum {
			return raw[headerSize:n], nil
		}
	case !d.formatKnown || e.Type == typeRotate && e.Time == 0:
		// Before a file's format description, the presence of a checksum depends on what the client
		// requested.
		if crc32.ChecksumIEEE(raw[:n]) == binary.LittleEndian.Uint32(raw[n:]) {
			return raw[headerSize:n], nil
		}
		return raw[headerSize:], nil
	}
	if !hasChecksum {
		return raw[headerSize:], nil
	}
	sum := crc32.ChecksumIEEE(raw[:n])
	if e.Type == typeFormat && e.Flags&flagInUse != 0 {
		// The server sets and clears this flag in the file without recomputing the checksum.
		head := [headerSize]byte(raw)
		head[17] &^= flagInUse
		sum = crc32.Update(crc32.ChecksumIEEE(head[:]), crc32.IEEETable, raw[headerSize:n])
	}
	if want := binary.LittleEndian.Uint32(raw[n:]); sum != want {
		return nil, formatErrorf("event of type %d ending at offset %d has checksum %08x, expected %08x",
			e.Type, e.End, sum, want)
	}
	return raw[headerSize:n], nil
}

// readBody sets e.Body. For a compressed transaction it leaves Body nil, and Next returns the
// contained events instead.
func (d *Decoder) readBody(e *Event, data []byte, inner bool) (err error) {
	c := cursor{p: data}
	switch e.Type {
	case typeRotate:
		e.Body = &Rotate{Position: c.u64(), File: string(c.rest())}
	case typeFormat:
		err = d.readFormat(e, &c)
	case typePreviousGTIDs:
		b := &PreviousGTIDs{}
		if b.Set, err = gtid.ParseBinary(data); err != nil {
			return fmt.Errorf("%w: %w", ErrFormat, err)
		}
		e.Body = b
	case typeGTID, typeAnonymousGTID:
		e.Body = readGTID(&c, e.Type == typeAnonymousGTID)
	case typeTaggedGTID:
		e.Body = readTagged(&c)
	case typeMariaGTID:
		e.Body = readMariaGTID(&c, e.Server)
	case typeMariaGTIDList:
		e.Body = readGTIDList(&c)
	case typeQuery, typeMariaQueryCompressed:
		e.Body, err = d.readQuery(&c, e.Type == typeMariaQueryCompressed)
	case typeTableMap:
		e.Body, err = d.readTable(data)
		return err
	case typeXID:
		e.Body = &XID{ID: c.u64()}
	case typeXAPrepare:
		e.Body = readXAPrepare(&c)
	case typeHeartbeat:
		e.Body = &Heartbeat{File: string(c.rest()), Position: uint64(e.End)}
	case typeHeartbeat2:
		e.Body = readHeartbeat2(&c)
	case typeRowsQuery:
		c.u8() // length, truncated to one byte
		e.Body = &Annotation{Text: c.rest()}
	case typeMariaAnnotate:
		e.Body = &Annotation{Text: c.rest()}
	case typePartialRows:
		if !d.KeepPartial {
			return ErrPartial
		}
		e.Body = &Unknown{Data: data}
	case typeTransaction:
		if inner {
			return formatErrorf("nested compressed transaction")
		}
		d.inner, err = d.zip.transaction(&c, e.End)
	default:
		if change, v2, compressed := rowsType(e.Type); change != 0 {
			e.Body, err = d.readRows(&c, change, v2, compressed)
			return err
		}
		e.Body = &Unknown{Data: data, Skip: e.Flags&flagIgnorable != 0 || isSkippable(e.Type)}
	}
	if err == nil && c.bad {
		err = formatErrorf("event is truncated after %d bytes", len(data))
	}
	return err
}

// formatErrorf returns an error that wraps ErrFormat.
func formatErrorf(format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), ErrFormat)
}
