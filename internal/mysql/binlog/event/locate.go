package event

import (
	"cmp"
	"math"
)

// Coordinates identifies a location in a server's binlog by file name and offset.
type Coordinates struct {
	File string
	// Offset is the byte offset from the start of the file.
	Offset uint64
}

// Before reports whether m precedes n. Both must come from the same server. Shorter file names sort
// first, because the numeric suffix can gain a digit.
func (m Coordinates) Before(n Coordinates) bool {
	return cmp.Or(cmp.Compare(len(m.File), len(n.File)), cmp.Compare(m.File, n.File),
		cmp.Compare(m.Offset, n.Offset)) < 0
}

// Origin classifies where an event in a stream came from.
type Origin uint8

// Event origins.
const (
	// OriginBinlog is an event read from a binlog file, or a rotation to the next file.
	OriginBinlog Origin = iota
	// OriginHeartbeat is a heartbeat.
	OriginHeartbeat
	// OriginArtificial is any other event that the server generated for this stream, such as the
	// initial format description.
	OriginArtificial
)

// Locator tracks a stream's binlog coordinates without decoding data events. It is not safe for
// concurrent use.
type Locator struct {
	at      Coordinates
	decoder *Decoder
}

// NewLocator creates a locator for a new stream.
func NewLocator() *Locator { return &Locator{decoder: NewDecoder()} }

// Coordinates returns the end of the last event, or the zero value until the stream has named a
// file.
func (l *Locator) Coordinates() Coordinates { return l.at }

// Advance moves past one raw event, given in the same form as for Decoder.Feed. Errors wrap
// ErrFormat.
func (l *Locator) Advance(raw []byte) (Origin, error) {
	if len(raw) < HeaderSize {
		return OriginArtificial, formatErrorf("invalid event size %d", len(raw))
	}
	e := &Event{Header: ParseHeader(raw)}
	switch e.Type {
	case TypeRotate, TypeFormat, typeHeartbeat, typeHeartbeat2:
		var err error
		if e, err = l.decoder.decode(raw, false); err != nil {
			return OriginArtificial, err
		}
	}
	switch b := e.Body.(type) {
	case *Rotate:
		prev := l.at
		if l.at = (Coordinates{b.File, b.Position}); prev == (Coordinates{}) || prev == l.at {
			return OriginArtificial, nil
		}
		return OriginBinlog, nil
	case *Heartbeat: // the server may have skipped transactions that the reader already has
		if now := (Coordinates{b.File, b.Position}); l.at.Before(now) {
			l.at = now
		}
		return OriginHeartbeat, nil
	}
	switch {
	case e.Artificial(), e.End == 0 && (e.Type == TypeFormat || e.Type == TypeMariaEncryption):
		return OriginArtificial, nil
	case e.End == 0: // MariaDB 11.4 and later omit the offset inside transactions
		l.at.Offset += uint64(len(raw))
	default: // the header has only 32 bits, but a large transaction can take a file past 4 GiB
		l.at.Offset = (l.at.Offset+uint64(len(raw)))&^math.MaxUint32 | uint64(e.End)
	}
	return OriginBinlog, nil
}
