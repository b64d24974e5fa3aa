package rewind

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// The layout of a MySQL binlog file, from dev.mysql.com/doc/dev/mysql-server (namespace
// mysql::binlog::event). Sizes and offsets are in bytes.
const (
	magicSize, headerSize  = 4, 19
	typeOffset, sizeOffset = 4, 9

	typeQuery, typeFormat, typeGTID, typeAnonymousGTID, typePreviousGTIDs, typeTaggedGTID = 2, 15, 33, 34, 35, 42
)

// maxTailBytes limits the size of a tail, and thus the memory for one event.
const maxTailBytes = 256 << 20

// tail is the end of a binlog file that the primary lacks.
type tail struct {
	// gtids holds its complete transactions, which occupy the byte range [start, end). Only a
	// partially written transaction can follow them.
	gtids      gtid.Set
	start, end int64
}

// findTail returns the transactions in a MySQL binlog of size bytes that are not in keep. It fails
// unless they are the last ones in the file and a rollback by InnoDB would undo all their changes.
func findTail(file io.ReaderAt, size int64, keep gtid.Set) (tail, error) {
	in := bufio.NewReaderSize(io.NewSectionReader(file, magicSize, size-magicSize), 256<<10)
	s := scanner{keep: keep, decoder: event.NewDecoder(), sessions: map[uint32]bool{}}
	for offset := int64(magicSize); offset+headerSize <= size; {
		header, err := in.Peek(headerSize)
		if err != nil {
			return tail{}, err
		}
		length := int64(binary.LittleEndian.Uint32(header[sizeOffset:]))
		switch {
		case length < headerSize:
			err = refuse(unreadable, "invalid event size %d at binlog offset %d", length, offset)
		case offset+length > size: // the crash interrupted the write
			return s.tail, nil
		case s.tail.start == 0 && !isMetadata(header[typeOffset]):
			_, err = in.Discard(int(length))
		case length > maxTailBytes, s.tail.start > 0 && size-s.tail.start > maxTailBytes:
			err = refuse(unsupported, "the transactions exceed %d bytes", maxTailBytes)
		default:
			raw := make([]byte, length)
			if _, err = io.ReadFull(in, raw); err == nil {
				err = s.scan(raw, offset)
			}
		}
		if err != nil {
			return tail{}, err
		}
		offset += length
	}
	return s.tail, nil
}

// isMetadata reports whether an event of this type is needed to find the start of the tail.
func isMetadata(kind byte) bool {
	switch kind {
	case typeFormat, typeGTID, typeAnonymousGTID, typePreviousGTIDs, typeTaggedGTID:
		return true
	}
	return false
}

// scanner checks the events of a binlog in order.
type scanner struct {
	keep    gtid.Set
	decoder *event.Decoder
	tail    tail
	// open is the GTID of the tail transaction that is being read. It is empty between
	// transactions.
	open gtid.Set
	// sessions holds the connection IDs of the tail's uncompressed transactions.
	sessions map[uint32]bool
}

// scan checks the raw event at offset, or all events in it if it is a compressed transaction.
func (s *scanner) scan(raw []byte, offset int64) error {
	s.decoder.Feed(raw)
	for {
		e, err := s.decoder.Next()
		switch {
		case errors.Is(err, event.ErrPartial):
			return refuse(unsupported, "transaction %s has partial JSON updates", s.open)
		case err != nil:
			return refuse(unreadable, "%v", err)
		case e == nil:
			return nil
		}
		switch body := e.Body.(type) {
		case *event.Format, *event.TableMap, *event.Rows, *event.Annotation:
		case *event.PreviousGTIDs: // a rotation waits until InnoDB has committed the file's transactions
			if earlier := body.Set.Subtract(s.keep); !earlier.Empty() {
				err = refuse(committed, "the transactions %s are in an earlier binlog", earlier)
			}
		case *event.GTID:
			err = s.begin(body, offset)
		case *event.Query:
			err = s.statement(body.Text, raw)
		case *event.XID:
			s.tail.gtids, s.tail.end, s.open = s.tail.gtids.Union(s.open), offset+int64(len(raw)), gtid.Set{}
		default:
			err = refuse(unsupported, "the binlog has an event of type %d at offset %d", e.Type, offset)
		}
		if err != nil {
			return err
		}
	}
}

func (s *scanner) begin(id *event.GTID, offset int64) error {
	switch {
	case id.Number <= 0:
		return refuse(unsupported, "the transaction at binlog offset %d has no GTID", offset)
	case !s.open.Empty():
		return refuse(unsupported, "transaction %s does not end with an InnoDB commit", s.open)
	case !s.keep.Has(id.SID, id.Number):
		s.open = s.open.Add(id.SID, id.Number)
		if s.tail.start == 0 {
			s.tail.start = offset
		}
	case s.tail.start > 0:
		return refuse(committed, "the primary has transactions that follow %s", s.tail.gtids)
	}
	return nil
}

// statement checks a query event. Changes to nontransactional tables end with a COMMIT or ROLLBACK
// statement instead of an XID event, so they are refused here together with DDL and XA.
func (s *scanner) statement(text, raw []byte) error {
	switch {
	case bytes.HasPrefix(text, []byte("SAVEPOINT ")):
	case string(text) != "BEGIN":
		return refuse(unsupported, "transaction %s has DDL, XA or other changes than InnoDB row changes", s.open)
	case raw[typeOffset] == typeQuery:
		session := binary.LittleEndian.Uint32(raw[headerSize:])
		if s.sessions[session] {
			return refuse(committed, "connection %d committed a transaction before it began %s", session, s.open)
		}
		s.sessions[session] = true
	}
	return nil
}
