package loaddata

import (
	"fmt"
	"io"
)

// PacketReader supplies the packets of a client's file. The result of ReadPacket is valid until the
// next call. An empty packet ends the file.
type PacketReader interface {
	ReadPacket() ([]byte, error)
}

// File is an io.Reader over the file that a client sends.
type File struct {
	from PacketReader
	rest []byte
	done bool
}

// NewFile creates a reader positioned at the start of the file.
func NewFile(from PacketReader) *File { return &File{from: from} }

// Read returns the next bytes of the file.
func (f *File) Read(p []byte) (int, error) {
	for len(f.rest) == 0 {
		if f.done {
			return 0, io.EOF
		}
		b, err := f.from.ReadPacket()
		if err != nil {
			return 0, err
		}
		if len(b) == 0 {
			f.done = true
			return 0, io.EOF
		}
		f.rest = b
	}
	n := copy(p, f.rest)
	f.rest = f.rest[n:]
	return n, nil
}

// Drain discards the rest of the file. The client does not read the response until it has sent the
// whole file.
func (f *File) Drain() error {
	f.rest = nil
	for !f.done {
		b, err := f.from.ReadPacket()
		if err != nil {
			return err
		}
		f.done = len(b) == 0
	}
	return nil
}

// PacketWriter is a connection to a server that has requested a file.
type PacketWriter interface {
	WritePacket(p []byte) error
	Flush() error
}

// Relay forwards a client's file to a server packet by packet.
func Relay(from PacketReader, to PacketWriter) error {
	for {
		p, err := from.ReadPacket()
		if err == nil {
			err = to.WritePacket(p)
		}
		// An empty packet ends the file.
		if err == nil && len(p) == 0 {
			err = to.Flush()
		}
		if err != nil {
			return fmt.Errorf("relay local file: %w", err)
		}
		if len(p) == 0 {
			return nil
		}
	}
}
