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
	// maxEventSize limits the uncompressed size of an event, in bytes. It allows for the before and
	// after images of a 1 GiB row, the upper limit of max_allowed_packet.
	maxEventSize = 2<<30 + 1<<20
	// maxTableMapBytes limits the total size of one statement's table maps. It allows about 60,000
	// tables of 1 KiB each.
	maxTableMapBytes = 64 << 20
)

// Event is a decoded binlog event. The event, its Body and the bytes they reference are valid until
// the next call to Next or Feed. A *Table remains valid.
type Event struct {
	Header
	Body Body
}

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
	if len(raw) < HeaderSize || uint64(len(raw)) > maxEventSize {
		return nil, formatErrorf("invalid event size %d", len(raw))
	}
	e := &d.event
	*e = Event{Header: ParseHeader(raw)}
	if int64(e.Size) != int64(len(raw)) {
		return nil, formatErrorf("event of type %d has %d bytes, but its header declares %d", e.Type, len(raw), e.Size)
	}
	data := raw[HeaderSize:]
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
	n := len(raw) - ChecksumSize
	hasChecksum := d.hasChecksums
	switch {
	case n < HeaderSize:
		if hasChecksum || e.Type == TypeFormat {
			return nil, formatErrorf("event of type %d is too short for a checksum", e.Type)
		}
		return raw[HeaderSize:], nil
	case e.Type == TypeFormat:
		// The format description event always has a checksum field. The byte before it indicates
		// whether checksums are enabled.
		if hasChecksum = raw[n-1] == 1; !hasChecksum {
			return raw[HeaderSize:n], nil
		}
	case !d.formatKnown || e.Type == TypeRotate && e.Time == 0:
		// Before a file's format description, the presence of a checksum depends on what the client
		// requested.
		if crc32.ChecksumIEEE(raw[:n]) == binary.LittleEndian.Uint32(raw[n:]) {
			return raw[HeaderSize:n], nil
		}
		return raw[HeaderSize:], nil
	}
	if !hasChecksum {
		return raw[HeaderSize:], nil
	}
	sum := crc32.ChecksumIEEE(raw[:n])
	if e.Type == TypeFormat && e.InUse() {
		// The server sets and clears this flag in the file without recomputing the checksum.
		head := [HeaderSize]byte(raw)
		head[17] &^= flagInUse
		sum = crc32.Update(crc32.ChecksumIEEE(head[:]), crc32.IEEETable, raw[HeaderSize:n])
	}
	if want := binary.LittleEndian.Uint32(raw[n:]); sum != want {
		return nil, formatErrorf("event of type %d ending at offset %d has checksum %08x, expected %08x",
			e.Type, e.End, sum, want)
	}
	return raw[HeaderSize:n], nil
}

// ParseBody decodes the bytes between the header and the checksum of an event that needs no earlier
// events, such as a GTID or a query. Use a Decoder for row events and to verify checksums. The
// result may refer to data.
func ParseBody(h Header, data []byte) (Body, error) {
	e := Event{Header: h}
	err := NewDecoder().readBody(&e, data, true)
	return e.Body, err
}

// readBody sets e.Body. For a compressed transaction it leaves Body nil, and Next returns the
// contained events instead.
func (d *Decoder) readBody(e *Event, data []byte, inner bool) (err error) {
	c := cursor{p: data}
	switch e.Type {
	case TypeRotate:
		e.Body = &Rotate{Position: c.u64(), File: string(c.rest())}
	case TypeFormat:
		err = d.readFormat(e, &c)
	case TypePreviousGTIDs:
		b := &PreviousGTIDs{}
		if b.Set, err = gtid.ParseBinary(data); err != nil {
			return fmt.Errorf("%w: %w", ErrFormat, err)
		}
		e.Body = b
	case TypeGTID, TypeAnonymousGTID:
		e.Body = readGTID(&c, e.Type == TypeAnonymousGTID)
	case TypeTaggedGTID:
		e.Body = readTagged(&c)
	case TypeMariaGTID:
		e.Body = readMariaGTID(&c, e.Server)
	case TypeMariaGTIDList:
		e.Body = readGTIDList(&c)
	case TypeQuery, TypeMariaQueryCompressed:
		e.Body, err = d.readQuery(&c, e.Type == TypeMariaQueryCompressed)
	case typeTableMap:
		e.Body, err = d.readTable(data)
		return err
	case TypeXID:
		e.Body = &XID{ID: c.u64()}
	case TypeXAPrepare:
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
		if change, _, _ := rowsType(e.Type); change != 0 {
			e.Body, err = d.readRows(&c, e.Type)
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
