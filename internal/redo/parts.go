package redo

import (
	"crypto/sha256"
	"encoding/binary"
	enchex "encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// The statements of a large transaction do not fit in one row. They form a stream, which is cut
// into parts without regard to the ends of statements. The parts are rows of the redo table with
// seq 1, 2 and so on. The record, with seq 0, is saved after them and has only a Manifest. It alone
// is locked, signed and deleted by the protocol, so parts without a record mean nothing.

const (
	// PartBytes is the size of each part but the last. As a hexadecimal literal, it stays well
	// below the default max_allowed_packet of either flavor.
	PartBytes = 1 << 20
	// PartLifetime is how long a part may wait for its record while its transaction is connected.
	PartLifetime = time.Hour

	// manifestVersion is the first byte of a record that has a Manifest.
	manifestVersion = 8
)

// Manifest takes the place of the statements in a record that has parts.
type Manifest struct {
	// Sums has the SHA-256 of each part, through which the record's signature covers them.
	Sums [][sha256.Size]byte
	// Reserve lists statements that raise AUTO_INCREMENT counters above the keys of the row images
	// in the stream. They run before any replay on a restarted or new primary, and are rolled back.
	Reserve []Statement
}

// pack encodes the version, the number of sums as a varint, the sums, and Reserve as a stream.
func (m *Manifest) pack() []byte {
	b := binary.AppendUvarint([]byte{manifestVersion}, uint64(len(m.Sums)))
	for _, sum := range m.Sums {
		b = append(b, sum[:]...)
	}
	for i := range m.Reserve {
		b = AppendStatement(b, &m.Reserve[i])
	}
	return b
}

// UnpackManifest decodes the statement column of a record. It returns nil and no error if the
// record has no parts, in which case Unpack applies.
func UnpackManifest(packed string) (*Manifest, error) {
	if packed == "" || packed[0] != manifestVersion {
		return nil, nil
	}
	r := strings.NewReader(packed[1:])
	count, err := binary.ReadUvarint(r)
	if err != nil || count > uint64(r.Len()/sha256.Size) {
		return nil, fmt.Errorf("%w: truncated list of parts", ErrInvalidEncoding)
	}
	m := &Manifest{Sums: make([][sha256.Size]byte, count)}
	for i := range m.Sums {
		_, _ = r.Read(m.Sums[i][:]) // the length was checked above
	}
	m.Reserve, err = ReadStatements(r)
	return m, err
}

// Check returns an error unless data is the content of part seq, which counts from 1.
func (m *Manifest) Check(seq int, data []byte) error {
	if sha256.Sum256(data) != m.Sums[seq-1] {
		return fmt.Errorf("%w: part %d of %d is missing or has changed", ErrInvalidEncoding, seq, len(m.Sums))
	}
	return nil
}

// foundFlag is Statement.Found among the flags of a statement in a stream.
const foundFlag = 1

// AppendStatement adds a statement to a stream. It is encoded as eight varints, followed by SQL and
// Database. The varints are the flags, Kind, Digest, InsertID, UnixMicro, Affected + 1, and the two
// lengths.
func AppendStatement(stream []byte, s *Statement) []byte {
	var flags uint64
	if s.Found {
		flags |= foundFlag
	}
	for _, n := range [...]uint64{
		flags, uint64(s.Kind), s.Digest, s.InsertID, uint64(max(0, s.UnixMicro)), uint64(max(-1, s.Affected) + 1),
		uint64(len(s.SQL)), uint64(len(s.Database)),
	} {
		stream = binary.AppendUvarint(stream, n)
	}
	return append(append(stream, s.SQL...), s.Database...)
}

// Stream is a source of statements that AppendStatement has encoded.
type Stream interface {
	io.Reader
	io.ByteReader
}

// ReadStatement decodes the next statement. It returns io.EOF after the last, ErrInvalidEncoding if
// the stream ends inside a statement, and any other error of r as it is.
func ReadStatement(r Stream) (Statement, error) {
	truncated := func(err error) error {
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("%w: truncated statement", ErrInvalidEncoding)
		}
		return err
	}
	flags, err := binary.ReadUvarint(r)
	if errors.Is(err, io.EOF) { // ReadUvarint returns it only if it has read no byte
		return Statement{}, io.EOF
	}
	var kind, digest, insertID, micros, affected, sqlLength, nameLength uint64
	for _, n := range [...]*uint64{&kind, &digest, &insertID, &micros, &affected, &sqlLength, &nameLength} {
		if err == nil {
			*n, err = binary.ReadUvarint(r)
		}
	}
	if err != nil {
		return Statement{}, truncated(err)
	}
	const maxLength = 1 << 30 // the upper limit of max_allowed_packet
	if max(sqlLength, nameLength) > maxLength || max(micros, affected) > 1<<62 || kind >= uint64(kindCount) {
		return Statement{}, fmt.Errorf("%w: a number is out of range", ErrInvalidEncoding)
	}
	// The buffer grows with the data, so that a damaged length allocates nothing.
	length := int64(sqlLength + nameLength)
	text, err := io.ReadAll(io.LimitReader(r, length))
	if err == nil && int64(len(text)) < length {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return Statement{}, truncated(err)
	}
	return Statement{
		SQL: text[:sqlLength:sqlLength], Database: string(text[sqlLength:]),
		InsertID: insertID, UnixMicro: int64(micros), Affected: int64(affected) - 1,
		Found: flags&foundFlag != 0, Kind: Kind(kind), Digest: digest,
	}, nil
}

// ReadStatements decodes the rest of a stream that fits in memory.
func ReadStatements(r Stream) (list []Statement, _ error) {
	for {
		s, err := ReadStatement(r)
		if errors.Is(err, io.EOF) {
			return list, nil
		}
		if err != nil {
			return nil, err
		}
		list = append(list, s)
	}
}

// InsertPart returns the statement that saves part seq of r. It uses only the header of r.
func InsertPart(r *Record, seq int, data []byte) []byte {
	b := fmt.Appendf(make([]byte, 0, 2*len(data)+512),
		"INSERT INTO "+redoTable+" (txn_id, seq, term, participant, conn_id, statement) VALUES (%s, %d, %d, %s, %d, x'",
		hex(r.TxnID), seq, r.Term, hex(r.Participant), r.ConnID)
	return append(enchex.AppendEncode(b, data), "')"...)
}

// SelectPart returns a query for the content of a part.
func SelectPart(txnID string, seq int) string {
	return fmt.Sprintf("SELECT statement FROM "+redoTable+"%s AND seq = %d", whereTxn(txnID), seq)
}

// DeletePart returns the statement that deletes a part. Run it only when the record does not exist
// and cannot be prepared any more.
func DeletePart(txnID string, seq int) string {
	return fmt.Sprintf("DELETE FROM "+redoTable+"%s AND seq = %d", whereTxn(txnID), seq)
}

// SelectPartOwners returns a query for up to limit transactions that have parts. The columns are
// txn_id, conn_id, the lowest and the highest seq, and the age of the oldest part in seconds.
func SelectPartOwners(limit int) string {
	return fmt.Sprintf("SELECT txn_id, MAX(conn_id), MIN(seq), MAX(seq), "+
		"MAX("+rowAgeMicros+") DIV 1000000 FROM "+
		redoTable+" WHERE seq > 0 GROUP BY txn_id LIMIT %d", limit)
}
