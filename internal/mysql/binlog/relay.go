package binlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Event types that can end a transaction in a MariaDB relay log.
const (
	relayQuery           = 2
	relayXID             = 16
	relayXAPrepare       = 38
	relayQueryCompressed = 165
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
	r, err := newReader(file)
	if err != nil {
		return err
	}
	for r.offset < size {
		at := RelayOffset{name, r.offset}
		e, err := r.next()
		if size-at.Offset < headerSize || err == nil && e.end() > size {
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

func (s *RelayScan) readEvent(r *reader, e event, at RelayOffset) error {
	switch e.kind {
	case typeFormat:
		_, err := r.body(e)
		return err
	case typeStop, typeRotate, typeCheckpoint, typeGTIDList:
		return r.skip(e)
	}
	switch {
	case len(s.Torn) > 0:
		return fmt.Errorf("transactions continue after the truncated file %s: %w", s.Torn[0].File, ErrFormat)
	case e.kind == typeGTID:
		return s.begin(r, e, at)
	case s.open == nil: // the transaction began in a file that was purged
	case e.kind == relayXID, e.kind == relayXAPrepare,
		s.open.standalone && (e.kind == relayQuery || e.kind == relayQueryCompressed):
		s.commit()
	case e.kind == relayQuery && e.size <= maxCommitEventSize:
		body, err := r.body(e)
		if err == nil && isFinalQuery(body) {
			s.commit()
		}
		return err
	}
	return r.skip(e)
}

// begin reads a GTID event: sequence number (8 bytes), domain (4) and flags (1). It abandons an
// unfinished transaction, as the applier does.
func (s *RelayScan) begin(r *reader, e event, at RelayOffset) error {
	body, err := r.body(e)
	if err != nil {
		return err
	}
	if len(body) < 13 {
		return fmt.Errorf("GTID event is too short (%d bytes): %w", len(body), ErrFormat)
	}
	s.open = &relayTransaction{start: at, standalone: body[12]&1 != 0, id: gtid.Triple{
		Domain: binary.LittleEndian.Uint32(body[8:]), Server: e.server, Seq: binary.LittleEndian.Uint64(body),
	}}
	return nil
}

func (s *RelayScan) commit() {
	t := s.open
	applied, _ := s.Applied.Last(t.id.Domain)
	previous, follows := s.seen.Last(t.id.Domain)
	s.open, s.seen = nil, s.seen.Add(t.id)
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

// isFinalQuery reports whether a query event is COMMIT or ROLLBACK. Its 13 fixed bytes hold the
// lengths of the database name (at 8) and of the status variables (at 11). The variables, the name
// and a zero byte precede the statement.
func isFinalQuery(body []byte) bool {
	const fixed = 13
	if len(body) < fixed {
		return false
	}
	start := fixed + int(binary.LittleEndian.Uint16(body[11:])) + int(body[8]) + 1
	statement := string(body[min(start, len(body)):])
	return statement == "COMMIT" || statement == "ROLLBACK"
}

// EndsWithStop reports whether a log file of size bytes ends with a Stop event. Both flavors write
// that event and flush the file when they close a relay log at shutdown.
func EndsWithStop(file io.ReaderAt, size int64) (bool, error) {
	for _, length := range []int64{headerSize + checksumSize, headerSize} {
		if size < length {
			continue
		}
		var b [headerSize]byte
		if _, err := file.ReadAt(b[:], size-length); err != nil && !errors.Is(err, io.EOF) {
			return false, err
		}
		if b[4] == typeStop && int64(binary.LittleEndian.Uint32(b[9:])) == length &&
			binary.LittleEndian.Uint32(b[13:]) == uint32(size) {
			return true, nil
		}
	}
	return false, nil
}
