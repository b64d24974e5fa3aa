package rewind

import (
	"bytes"
	"errors"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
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
	in, err := binlog.NewReader(io.NewSectionReader(file, 0, size))
	if err != nil {
		return tail{}, refuse(unreadable, "%v", err)
	}
	s := scanner{keep: keep, decoder: event.NewDecoder(), sessions: map[uint32]bool{}}
	for {
		e, err := in.Next()
		inTail := s.tail.start > 0
		switch {
		case errors.Is(err, binlog.ErrFormat), errors.Is(err, binlog.ErrEncrypted):
			err = refuse(unreadable, "%v", err)
		case errors.Is(err, io.EOF), e.EndOffset() > size: // the crash may have interrupted a write
			return s.tail, nil
		case err != nil:
		// Before the tail, only GTIDs matter, so row events are not read.
		case !inTail && !isMetadata(e.Type):
			err = in.Skip(e)
		case e.Size > maxTailBytes, inTail && size-s.tail.start > maxTailBytes:
			err = refuse(unsupported, "the transactions exceed %d bytes", maxTailBytes)
		default:
			var raw []byte
			if raw, err = in.Read(e); err == nil {
				err = s.scan(e, raw)
			}
		}
		if err != nil {
			return tail{}, err
		}
	}
}

// isMetadata reports whether an event of this type is needed to find the start of the tail.
func isMetadata(kind event.Type) bool {
	switch kind {
	case event.TypeFormat, event.TypeGTID, event.TypeAnonymousGTID, event.TypePreviousGTIDs, event.TypeTaggedGTID:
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

// scan checks an event of the file, or all events in it if it is a compressed transaction.
func (s *scanner) scan(at binlog.Entry, raw []byte) error {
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
			err = s.begin(body, at.Start)
		case *event.Query:
			err = s.statement(body, at.Type != event.TypeQuery)
		// Only an XID event completes a transaction, so one that the crash cut off is not in the
		// set.
		case *event.XID:
			s.tail.gtids = s.tail.gtids.Union(s.open)
			s.tail.end = at.EndOffset()
			s.open = gtid.Set{}
		default:
			err = refuse(unsupported, "the binlog has an event of type %d at offset %d", e.Type, at.Start)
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
	// Truncation removes everything after the start of the tail, including this transaction.
	case s.tail.start > 0:
		return refuse(committed, "the primary has transactions that follow %s", s.tail.gtids)
	}
	return nil
}

// statement checks a query event. Changes to nontransactional tables end with a COMMIT or ROLLBACK
// statement instead of an XID event, so they are refused here together with DDL and XA.
func (s *scanner) statement(q *event.Query, compressed bool) error {
	switch {
	case bytes.HasPrefix(q.Text, []byte("SAVEPOINT ")):
	case string(q.Text) != "BEGIN":
		return refuse(unsupported, "transaction %s has DDL, XA or other changes than InnoDB row changes", s.open)
	case !compressed:
		// A session waits for one commit at a time, so its second transaction proves that the first
		// one was committed.
		if s.sessions[q.Thread] {
			return refuse(committed, "connection %d committed a transaction before it began %s", q.Thread, s.open)
		}
		s.sessions[q.Thread] = true
	}
	return nil
}
