package event

import (
	"cmp"
	"encoding/binary"
	"math"
)

// Mark is a place in the files of a server's binary log.
type Mark struct {
	File string
	// At is in bytes from the file's beginning.
	At uint64
}

// Before compares the places of one server. Its files differ in their numbers, which may have grown by a digit.
func (m Mark) Before(n Mark) bool {
	return cmp.Or(cmp.Compare(len(m.File), len(n.File)), cmp.Compare(m.File, n.File), cmp.Compare(m.At, n.At)) < 0
}

// Origin says where a payload of a stream comes from.
type Origin uint8

// The origins.
const (
	// Logged is an event of the server's files, or says that these go on in another one.
	Logged Origin = iota
	// Beat is a heartbeat.
	Beat
	// Made is anything else that the server has made for one stream, such as the format at its beginning.
	Made
)

// Locator follows where a stream is in the server's files, without decoding what changes data. It is for one goroutine at a time.
type Locator struct {
	at      Mark
	decoder *Decoder
}

// NewLocator makes a locator for a stream that begins.
func NewLocator() *Locator { return &Locator{decoder: NewDecoder()} }

// Mark is behind the last payload; zero before the stream has named a file.
func (l *Locator) Mark() Mark { return l.at }

// Pass takes the next payload, as Decoder.Feed does. Errors wrap ErrFormat.
func (l *Locator) Pass(raw []byte) (Origin, error) {
	if len(raw) < headerSize {
		return Made, damaged("an event of %d bytes", len(raw))
	}
	e := &Event{Time: binary.LittleEndian.Uint32(raw), Type: Type(raw[4]), End: binary.LittleEndian.Uint32(raw[13:]), Flags: binary.LittleEndian.Uint16(raw[17:])}
	if e.Type == typeRotate || e.Type == typeFormat || e.Type == typeHeartbeat || e.Type == typeHeartbeat2 {
		var err error
		if e, err = l.decoder.decode(raw, false); err != nil {
			return Made, err
		}
	}
	switch b := e.Body.(type) {
	case *Rotate:
		was := l.at
		if l.at = (Mark{b.File, b.Position}); was == (Mark{}) || was == l.at {
			return Made, nil
		}
		return Logged, nil
	case *Heartbeat: // what the reader has already is passed over without an event
		if now := (Mark{b.File, b.Position}); l.at.Before(now) {
			l.at = now
		}
		return Beat, nil
	}
	switch {
	case e.Artificial(), e.End == 0 && (e.Type == typeFormat || e.Type == typeMariaEncryption):
		return Made, nil
	case e.End == 0: // from 11.4 on MariaDB does not write it within transactions
		l.at.At += uint64(len(raw))
	default: // only the lower 32 bits are said, and a large transaction makes a file longer
		l.at.At = (l.at.At+uint64(len(raw)))&^math.MaxUint32 | uint64(e.End)
	}
	return Logged, nil
}
