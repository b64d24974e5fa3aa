package binlog

import (
	"errors"
	"fmt"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// maxCommitEventSize exceeds the size in bytes of any COMMIT or ROLLBACK query event, whose status
// variables have a 16-bit length.
const maxCommitEventSize = 66 << 10

// RelayOffset is a byte offset in a relay log file. The zero value is no location.
type RelayOffset struct {
	File   string
	Offset int64
}

// RelayScan finds the complete transactions in a MariaDB relay log that the replica has not
// applied. Set Applied and call Read for each file, oldest first. A transaction can span files.
// Checksums are left to the server's applier.
type RelayScan struct {
	// Applied is the replica's gtid_slave_pos.
	Applied gtid.Domains

	// Pending holds the last complete, unapplied transaction of each domain that has one.
	Pending gtid.Domains
	// Start is where the first such transaction begins.
	Start RelayOffset
	// Discontinuous is true if applying the log from Start could skip or repeat a transaction.
	Discontinuous bool
	// Torn lists the partly written events at the ends of files. No transaction data follows them.
	Torn []RelayOffset

	// seen holds the last complete transaction of each domain.
	seen gtid.Domains
	open *relayTransaction
}

// relayTransaction is a transaction whose last event has not been read yet.
type relayTransaction struct {
	id    gtid.Triple
	start RelayOffset
	// standalone is true for a single statement without a commit event, such as DDL.
	standalone bool
}

// Read scans the next file, which has size bytes. It returns ErrEncrypted, or ErrFormat for damage
// that a crash of the server cannot explain. The results are invalid after an error.
func (s *RelayScan) Read(name string, file io.Reader, size int64) error {
	r, err := NewReader(file)
	if err != nil {
		return err
	}
	for r.offset < size {
		at := RelayOffset{name, r.offset}
		e, err := r.Next()
		tornHeader := size-at.Offset < event.HeaderSize
		tornBody := err == nil && e.EndOffset() > size
		if tornHeader || tornBody {
			s.Torn = append(s.Torn, at)
			return nil
		}
		if err == nil {
			err = s.readEvent(r, e, at)
		}
		if err != nil {
			return fmt.Errorf("read the event at offset %d: %w", at.Offset, err)
		}
	}
	return nil
}

func (s *RelayScan) readEvent(r *Reader, e Entry, at RelayOffset) error {
	isQuery := e.Type == event.TypeQuery || e.Type == event.TypeMariaQueryCompressed
	switch {
	case e.Type == event.TypeFormat:
		_, err := r.decode(e)
		return err
	case isBetweenTransactions(e.Type):
	case len(s.Torn) > 0:
		return fmt.Errorf("transactions continue after the truncated file %s: %w", s.Torn[0].File, ErrFormat)
	case e.Type == event.TypeMariaGTID:
		body, err := r.decode(e)
		if id, ok := body.(*event.MariaDBGTID); ok {
			// This abandons an unfinished transaction, as the applier does.
			s.open = &relayTransaction{id: id.GTID, start: at, standalone: id.Standalone}
		}
		return err
	case s.open == nil: // the transaction began in a file that was purged
	case e.Type == event.TypeXID, e.Type == event.TypeXAPrepare, isQuery && s.open.standalone:
		s.commit()
	case e.Type == event.TypeQuery && e.Size <= maxCommitEventSize:
		// Changes to nontransactional tables end with a statement instead of an XID event.
		body, err := r.decode(e)
		if q, ok := body.(*event.Query); ok && (string(q.Text) == "COMMIT" || string(q.Text) == "ROLLBACK") {
			s.commit()
		}
		return err
	}
	return r.Skip(e)
}

func (s *RelayScan) commit() {
	t := s.open
	applied, _ := s.Applied.Last(t.id.Domain)
	previous, follows := s.seen.Last(t.id.Domain)
	s.open = nil
	s.seen = s.seen.Add(t.id)
	if pending, _ := s.Pending.Last(t.id.Domain); t.id.Seq <= max(applied.Seq, pending.Seq) {
		s.Discontinuous = s.Discontinuous || len(s.Pending) > 0
		return
	}
	// Sequence numbers may have gaps, but only the preceding transaction can prove a gap harmless.
	if t.id.Seq != applied.Seq+1 && (!follows || previous.Seq < applied.Seq) {
		s.Discontinuous = true
	}
	if len(s.Pending) == 0 {
		s.Start = t.start
	}
	s.Pending = s.Pending.Add(t.id)
}

// EndsWithStop reports whether a log file of size bytes ends with a Stop event. Both flavors write
// that event and flush the file when they close a relay log at shutdown.
func EndsWithStop(file io.ReaderAt, size int64) (bool, error) {
	for _, length := range []int64{event.HeaderSize + event.ChecksumSize, event.HeaderSize} {
		if size < length {
			continue
		}
		var b [event.HeaderSize]byte
		if _, err := file.ReadAt(b[:], size-length); err != nil && !errors.Is(err, io.EOF) {
			return false, err
		}
		// The last bytes of any other event could look like a header, but not with the right size
		// and offset.
		h := event.ParseHeader(b[:])
		if h.Type == event.TypeStop && int64(h.Size) == length && h.End == uint32(size) {
			return true, nil
		}
	}
	return false, nil
}
