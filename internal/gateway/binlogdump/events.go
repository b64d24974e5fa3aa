package binlogdump

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Types of the events that exist only in a dump.
const (
	typeUserVar     event.Type = 14
	typeHeartbeat   event.Type = 27
	typeHeartbeatV2 event.Type = 41
)

// Header flags.
const (
	flagInUse       = 0x1
	flagSuppressUse = 0x8
	flagArtificial  = 0x20
)

// queryHeaderSize is the size of the fixed fields of a QUERY event: thread ID (4 bytes), duration
// (4), length of the database's name (1), error (2) and length of the status variables (2).
const queryHeaderSize = 13

// encode returns an event with its size and checksum.
func encode(h event.Header, body []byte) []byte {
	h.Size = uint32(event.HeaderSize + len(body) + event.ChecksumSize)
	raw := append(h.Append(make([]byte, 0, h.Size)), body...)
	return binary.LittleEndian.AppendUint32(raw, crc32.ChecksumIEEE(raw))
}

// bodyOf returns what lies between an event's header and its checksum.
func bodyOf(raw []byte) []byte { return raw[event.HeaderSize : len(raw)-event.ChecksumSize] }

// rotateEvent returns the artificial event that names the place of the following ones.
func rotateEvent(server uint32, to place, hasChecksum bool) []byte {
	h := event.Header{Type: event.TypeRotate, Server: server, Flags: flagArtificial}
	body := append(binary.LittleEndian.AppendUint64(nil, to.offset), mergedlog.FileName(to.file)...)
	if hasChecksum {
		return encode(h, body)
	}
	h.Size = uint32(event.HeaderSize + len(body))
	return append(h.Append(nil), body...)
}

// formatEvent returns a stored FORMAT_DESCRIPTION event for a dump that starts later in its file.
// Without keepsPosition, a replica does not take the event's end for its own position.
func formatEvent(stored []byte, keepsPosition bool) []byte {
	h := event.ParseHeader(stored)
	h.Flags &^= flagInUse
	if !keepsPosition {
		h.End = 0
	}
	// A time of creation would tell the replica that the source has restarted.
	const createdAt = 2 + 50
	body := slices.Clone(bodyOf(stored))
	if len(body) >= createdAt+4 {
		clear(body[createdAt : createdAt+4])
	}
	return encode(h, body)
}

// gtidListEvent returns the artificial event by which MariaDB says that it has skipped to a place.
func gtidListEvent(log Log, transactions uint64, at place, untilReached bool) []byte {
	const flagUntilReached = 1 << 28
	le := binary.LittleEndian
	count := uint32(min(transactions, 1))
	if untilReached {
		count |= flagUntilReached
	}
	body := le.AppendUint32(nil, count)
	if transactions > 0 {
		body = le.AppendUint32(body, log.Record.GetDomainId())
		body = le.AppendUint32(body, log.Record.GetServerId())
		body = le.AppendUint64(body, transactions)
	} else {
		body = append(body, 0, 0) // a server pads an empty list
	}
	return encode(event.Header{
		Type: event.TypeMariaGTIDList, Server: log.Record.GetServerId(), End: uint32(at.offset), Flags: flagArtificial,
	}, body)
}

// heartbeatFormat is the way in which a heartbeat has its offset.
type heartbeatFormat int

const (
	heartbeatMySQL   heartbeatFormat = iota // the low 32 bits, in the header
	heartbeatMySQLV2                        // in a typed field
	heartbeatMariaDB                        // before the name, if the header cannot hold it
)

func heartbeatEvent(server uint32, at place, format heartbeatFormat) []byte {
	h := event.Header{Type: typeHeartbeat, Server: server, End: uint32(at.offset)}
	name := mergedlog.FileName(at.file)
	switch {
	case format == heartbeatMySQLV2:
		const endOfFields, fieldFile, fieldOffset = 0, 1, 2
		h.Type = typeHeartbeatV2
		body := wire.AppendLenencString([]byte{fieldFile}, name)
		body = wire.AppendLenencString(append(body, fieldOffset), string(wire.AppendLenencInt(nil, at.offset)))
		return encode(h, append(body, endOfFields))
	case format == heartbeatMariaDB && at.offset > math.MaxUint32:
		h.End = 0
		return encode(h, append(binary.LittleEndian.AppendUint64(nil, at.offset), name...))
	}
	return encode(h, []byte(name))
}

// transactionStart is what a dump needs of either flavor's GTID event.
type transactionStart struct {
	number uint64
	// standalone is true if a MariaDB statement follows without a commit.
	standalone bool
}

// parseStart returns false unless raw is a GTID event.
func parseStart(raw []byte) (transactionStart, bool) {
	const flagStandalone = 1
	f := fields{rest: bodyOf(raw)}
	switch event.ParseHeader(raw).Type {
	case event.TypeGTID:
		f.bytes(1 + 16) // flags and UUID
		return transactionStart{number: f.integer(8)}, true
	case event.TypeMariaGTID:
		number := f.integer(8)
		f.bytes(4) // the domain
		return transactionStart{number: number, standalone: f.integer(1)&flagStandalone != 0}, true
	}
	return transactionStart{}, false
}

// isEndedBy reports whether raw is the last event of a MariaDB transaction.
func (t transactionStart) isEndedBy(raw []byte) bool {
	switch event.ParseHeader(raw).Type {
	case event.TypeXID:
		return true
	case event.TypeQuery: // the text follows the zero byte that ends the database's name
		return t.standalone || bytes.HasSuffix(bodyOf(raw), []byte("\x00COMMIT"))
	}
	return false
}

// withoutMariaDBGTIDs returns what MariaDB sends instead of an event to a consumer that has not
// declared support for its GTIDs, or nil for nothing. The size stays, because such a consumer may
// add up sizes to know its position.
func withoutMariaDBGTIDs(raw []byte, capability int) []byte {
	h := event.ParseHeader(raw)
	size := len(bodyOf(raw))
	start, isStart := parseStart(raw)
	if !isStart && h.Type != event.TypeMariaGTIDList {
		return raw
	}
	h.Type = event.TypeQuery
	h.Flags |= flagSuppressUse
	body := make([]byte, queryHeaderSize, size+queryHeaderSize)
	switch {
	case isStart && !start.standalone:
		// An empty time zone fills the two bytes by which an event with a commit ID is longer.
		const statusTimeZone = 5
		if size == len(body)+2+len("\x00BEGIN") {
			body[queryHeaderSize-2] = 2
			body = append(body, statusTimeZone, 0)
		}
		return encode(h, append(body, "\x00BEGIN"...))
	case capability >= capabilityHoles:
		return nil
	case size >= len(body)+len("\x00#"): // a comment
		body = append(body, "\x00#"...)
		return encode(h, append(body, bytes.Repeat([]byte{' '}, size-len(body))...))
	}
	// Only the assignment of NULL to a user variable is shorter.
	const lengthSize, isNull = 4, 1
	name := bytes.Repeat([]byte{'!'}, max(size-lengthSize-1, 1))
	h.Type = typeUserVar
	return encode(h, append(append(binary.LittleEndian.AppendUint32(nil, uint32(len(name))), name...), isNull))
}
