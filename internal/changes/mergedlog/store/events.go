package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file encodes events. The formats are those that package event decodes, and it names their
// sources. An event is first appended without its end offset and checksum, which seal adds. That is
// because a MySQL GTID event comes first, but its size depends on the length of the transaction.

// firstOffset is the offset of a file's first event, after the magic number.
const firstOffset = 4

const typeTableMap event.Type = 19

// Flags of an event's header.
const (
	// flagSuppressUse keeps mysqlbinlog from printing USE for the event's database.
	flagSuppressUse = 0x8
	flagIgnorable   = 0x80
)

// encoder encodes the events of the files with one server version.
type encoder struct {
	record  *topov1.MergedBinlog
	sid     gtid.SID
	version string
	server  *flavor.Flavor
}

func newEncoder(record *topov1.MergedBinlog, version string) (*encoder, error) {
	server, _, err := flavor.Detect(version)
	if err != nil {
		return nil, err
	}
	first, err := gtid.ParseSet(record.GetUuid() + ":1")
	if err != nil {
		return nil, fmt.Errorf("parse the UUID of the merged binlog: %w", err)
	}
	return &encoder{record: record, sid: first.SIDs()[0], version: version, server: server}, nil
}

// gtids returns the position after a number of transactions, as the flavor writes it.
func (e *encoder) gtids(transactions uint64) string {
	switch {
	case transactions == 0:
		return ""
	case e.server.IsMariaDB():
		return fmt.Sprintf("%d-%d-%d", e.record.GetDomainId(), e.record.GetServerId(), transactions)
	case transactions == 1:
		return e.record.GetUuid() + ":1"
	}
	return fmt.Sprintf("%s:1-%d", e.record.GetUuid(), transactions)
}

// unsealed is an event without what depends on its place.
type unsealed struct {
	kind  event.Type
	flags uint16
	// The body is head and then tail. tail can be very large, and is copied only once.
	head, tail []byte
}

func (u unsealed) size() int {
	return event.HeaderSize + len(u.head) + len(u.tail) + event.ChecksumSize
}

// appendEvent appends u with room for its checksum. time is in seconds since 1970.
func (e *encoder) appendEvent(dst []byte, time uint32, u unsealed) []byte {
	header := event.Header{
		Time: time, Type: u.kind, Server: e.record.GetServerId(), Size: uint32(u.size()), Flags: u.flags,
	}
	dst = header.Append(slices.Grow(dst, u.size()))
	dst = append(dst, u.head...)
	dst = append(dst, u.tail...)
	return append(dst, make([]byte, event.ChecksumSize)...)
}

// seal sets the end offsets and checksums of events that start at offset. Beyond 4 GiB the field
// wraps around, as on a server.
func seal(events []byte, offset uint64) {
	const endField = 13
	for len(events) > 0 {
		size := event.ParseHeader(events).Size
		offset += uint64(size)
		binary.LittleEndian.PutUint32(events[endField:], uint32(offset))
		checked := size - event.ChecksumSize
		binary.LittleEndian.PutUint32(events[checked:], crc32.ChecksumIEEE(events[:checked]))
		events = events[size:]
	}
}

// formatEvent returns the sealed FORMAT_DESCRIPTION event of a file.
func (e *encoder) formatEvent(file *binlogv1.StoredFile) []byte {
	const binlogVersion, versionBytes, checksumCRC32 = 4, 50, 1
	var version [versionBytes]byte
	copy(version[:versionBytes-1], e.version)
	body := binary.LittleEndian.AppendUint16(nil, binlogVersion)
	body = append(body, version[:]...)
	body = binary.LittleEndian.AppendUint32(body, 0) // a time here would tell replicas of a restart
	body = append(body, event.HeaderSize)

	// Each event type from 1 has the size of the fixed part of its body. These are as the servers
	// write them. The event's own entry covers all that precedes the checksum algorithm.
	sizes := []byte{
		0, 13, 0, 8, 0, 0, 0, 0, 4, 0, 4, 0, 0, 0, 0, 0, 4, 26, 8, 0, 0, 0, 8, 8, 8, 2, 0, 0, 0, 10, 10, 10,
		42, 42, 0, 18, 52, 0, 10, 40, 0,
	}
	if e.server.Has(flavor.GTIDTags) {
		sizes = append(sizes, 0)
	}
	if e.server.IsMariaDB() {
		sizes = []byte{
			56, 13, 0, 8, 0, 18, 0, 4, 4, 4, 4, 18, 0, 0, 0, 0, 4, 26, 8, 0, 0, 0, 8, 8, 8, 2, 0, 0, 0, 10, 10, 10,
			0, 0, 0, 0, 0, 0, 10, 10, 10,
			event.TypeMariaCheckpoint - 1: 4, 19, 4, 0, 13, 8, 8, 8, 10, 10, 10,
		}
	}
	sizes[event.TypeFormat-1] = byte(len(body) + len(sizes))
	body = append(append(body, sizes...), checksumCRC32)

	raw := e.appendEvent(nil, uint32(file.GetCreated().GetSeconds()), unsealed{kind: event.TypeFormat, head: body})
	seal(raw, firstOffset)
	return raw
}

// previousGTIDs returns the event that tells which transactions precede a file.
func (e *encoder) previousGTIDs(transactions uint64) unsealed {
	le := binary.LittleEndian
	if !e.server.IsMariaDB() {
		set, _ := gtid.ParseSet(e.gtids(transactions)) // newEncoder has parsed the UUID
		return unsealed{kind: event.TypePreviousGTIDs, flags: flagIgnorable, head: set.AppendBinary(nil)}
	}
	if transactions == 0 {
		return unsealed{kind: event.TypeMariaGTIDList, head: make([]byte, 6)} // the server pads it too
	}
	body := le.AppendUint32(nil, 1)
	body = le.AppendUint32(body, e.record.GetDomainId())
	body = le.AppendUint32(body, e.record.GetServerId())
	return unsealed{kind: event.TypeMariaGTIDList, head: le.AppendUint64(body, transactions)}
}

func rotateEvent(next uint32) unsealed {
	return unsealed{
		kind: event.TypeRotate, head: binary.LittleEndian.AppendUint64(nil, firstOffset),
		tail: []byte(mergedlog.FileName(next)),
	}
}

// identity is what the GTID event says about a transaction.
type identity struct {
	// number counts from the start of the log, and inFile from that of the file. Both start at 1.
	number, inFile uint64
	committed      uint32
	// isStandalone is true for one event without a commit.
	isStandalone bool
}

// gtidEvent returns the first event of a transaction whose other events have restBytes.
func (e *encoder) gtidEvent(id identity, restBytes uint64) unsealed {
	le := binary.LittleEndian
	if e.server.IsMariaDB() {
		const standalone, transactional, allowsParallel, ddl, padding = 0x1, 0x4, 0x8, 0x20, 6
		flags := byte(transactional | allowsParallel)
		if id.isStandalone {
			flags = standalone | allowsParallel | ddl
		}
		body := le.AppendUint64(nil, id.number)
		body = le.AppendUint32(body, e.record.GetDomainId())
		body = append(body, flags)
		return unsealed{kind: event.TypeMariaGTID, flags: flagSuppressUse, head: append(body, make([]byte, padding)...)}
	}

	const mayHaveStatements, logicalClock, timestampBytes, versionBytes = 0x1, 2, 7, 4
	body := []byte{0}
	if id.isStandalone {
		body[0] = mayHaveStatements
	}
	body = append(body, e.sid.UUID[:]...)
	body = le.AppendUint64(body, id.number)
	// Each transaction depends on the one before. The shards' own clocks say nothing about unique
	// keys and foreign keys across shards, and MySQL does not retry after such a conflict.
	body = append(body, logicalClock)
	body = le.AppendUint64(body, id.inFile-1)
	body = le.AppendUint64(body, id.inFile)
	body = append(body, le.AppendUint64(nil, uint64(id.committed)*1e6)[:timestampBytes]...)

	// The length includes this event, and so the bytes that encode it.
	length := restBytes + uint64(event.HeaderSize+len(body)+versionBytes+event.ChecksumSize)
	switch {
	case length+1 < 251:
		body = append(body, byte(length+1))
	case length+3 < 1<<16:
		body = le.AppendUint16(append(body, 0xfc), uint16(length+3))
	case length+4 < longLength:
		body = append(append(body, 0xfd), le.AppendUint32(nil, uint32(length+4))[:3]...)
	default:
		body = le.AppendUint64(append(body, 0xfe), length+9)
	}
	return unsealed{kind: event.TypeGTID, head: le.AppendUint32(body, uint32(e.server.Version().Number()))}
}

// longLength is the length of a transaction from which the size of its GTID event no longer grows.
const longLength = 1 << 24

// beginEvent returns MySQL's BEGIN. Its settings keep those of an earlier DDL statement from
// applying to the rows.
func beginEvent() unsealed {
	const varFlags, varSQLMode, varCharset, varCatalog = 0, 1, 4, 6
	const utf8mb4GeneralCI = 45
	variables := slices.Concat(
		[]byte{varFlags, 0, 0, 0, 0},
		[]byte{varSQLMode, 0, 0, 0, 0, 0, 0, 0, 0},
		[]byte{varCatalog, 3, 's', 't', 'd'},
		[]byte{varCharset, utf8mb4GeneralCI, 0, utf8mb4GeneralCI, 0, utf8mb4GeneralCI, 0})
	begin := queryEvent(0, "", variables, []byte("BEGIN"))
	begin.flags = flagSuppressUse
	return begin
}

// statementEvent returns the event for a shard's statement as transaction number of the log.
func (e *encoder) statementEvent(s *changev1.Statement, number uint64) (unsealed, error) {
	if len(s.GetDatabase()) > maxNameBytes {
		return unsealed{}, errLongName
	}
	// The shard's XID and its names of databases mean nothing in this log. Nor does its demand for
	// primary keys, because consumers go without some keys while streams fill a table.
	edit := event.SettingsEdit{AnyDatabase: true, XID: number, NoPrimaryKeyCheck: true}
	variables := edit.Apply(s.GetStatusVariables())
	query := queryEvent(s.GetThread(), s.GetDatabase(), variables, s.GetText())

	// Servers log these with the database that they name, which need not exist at that point.
	header := parse.ParseHeader(s.GetText(), parse.Mode{MariaDB: e.server.IsMariaDB(), Version: parse.AnyVersion})
	if header != nil && header.Object == "DATABASE" && header.Verb != "ALTER" {
		query.flags = flagSuppressUse
	}
	return query, nil
}

func queryEvent(thread uint32, database string, variables, text []byte) unsealed {
	le := binary.LittleEndian
	head := le.AppendUint32(nil, thread)
	head = le.AppendUint32(head, 0) // the duration, which a replica would add to its lag
	head = append(head, byte(len(database)))
	head = le.AppendUint16(head, 0) // the error
	head = le.AppendUint16(head, uint16(len(variables)))
	head = append(head, variables...)
	head = append(append(head, database...), 0)
	return unsealed{kind: event.TypeQuery, head: head, tail: text}
}

func xidEvent(number uint64) unsealed {
	return unsealed{kind: event.TypeXID, head: binary.LittleEndian.AppendUint64(nil, number)}
}

// maxNameBytes is the limit of a name, whose length has one byte.
const maxNameBytes = 255

// appendDefinition appends the body of a TABLE_MAP event after the table ID.
func appendDefinition(dst []byte, rows *changev1.RowEvents) ([]byte, error) {
	dst = binary.LittleEndian.AppendUint16(dst, uint16(rows.GetTableFlags()))
	for _, name := range []string{rows.GetDatabase(), rows.GetTable()} {
		if len(name) > maxNameBytes {
			return nil, errLongName
		}
		dst = append(dst, byte(len(name)))
		dst = append(append(dst, name...), 0)
	}
	return append(dst, rows.GetTableMap()...), nil
}

var errLongName = errors.New("a name in an event is longer than 255 bytes")

func appendTableID(dst []byte, id uint64) []byte {
	return binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint32(dst, uint32(id)), uint16(id>>32))
}
