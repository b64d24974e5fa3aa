package event

import "encoding/binary"

// Sizes in bytes of the header that starts every event, and of the checksum that may end it.
const HeaderSize, ChecksumSize = 19, 4

// Event header flags.
const (
	flagInUse      = 0x1
	flagArtificial = 0x20
	flagIgnorable  = 0x80
)

// Header is the common header of all events.
type Header struct {
	// Time is the Unix time in seconds on the originating server, or 0 for an artificial event.
	Time uint32
	Type Type
	// Server is the server ID of the originating server.
	Server uint32
	// Size is the size of the event in bytes as received, with header and checksum. Inside a
	// compressed transaction it is the decompressed size.
	Size uint32
	// End is the low 32 bits of the event's end offset in the binlog file, or 0 if the event is not
	// in a file. A Decoder gives the events in a compressed transaction that transaction's offset.
	End   uint32
	Flags uint16
}

// ParseHeader decodes the first HeaderSize bytes of raw, which must have that many.
func ParseHeader(raw []byte) Header {
	le := binary.LittleEndian
	return Header{
		Time: le.Uint32(raw), Type: Type(raw[4]), Server: le.Uint32(raw[5:]), Size: le.Uint32(raw[9:]),
		End: le.Uint32(raw[13:]), Flags: le.Uint16(raw[17:]),
	}
}

// Append appends the encoding of h to dst.
func (h Header) Append(dst []byte) []byte {
	le := binary.LittleEndian
	dst = append(le.AppendUint32(dst, h.Time), byte(h.Type))
	for _, field := range []uint32{h.Server, h.Size, h.End} {
		dst = le.AppendUint32(dst, field)
	}
	return le.AppendUint16(dst, h.Flags)
}

// Artificial reports whether the server generated the event for this stream instead of reading it
// from a file.
func (h Header) Artificial() bool { return h.Flags&flagArtificial != 0 || h.Time == 0 }

// InUse reports whether the format description of a file says that the server has not closed it.
func (h Header) InUse() bool { return h.Flags&flagInUse != 0 }
