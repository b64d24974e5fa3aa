package wire

import (
	"bufio"
	"bytes"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
)

// With ClientCompress, packets are carried in frames. A frame consists of a 3-byte length, a 1-byte
// sequence number, a 3-byte uncompressed length (0 if not compressed) and the data. Frame
// boundaries are independent of packet boundaries.
const (
	frameHeaderLen = 7
	// minCompress is the minimum payload size to compress, the same as in the server. Shorter
	// payloads would grow.
	minCompress = 50
	// maxFrame is the maximum payload of an outgoing frame. The format allows 16 MiB - 1 for both
	// lengths. A smaller frame lets the peer start reading earlier and bounds the memory used by a
	// write.
	maxFrame = 256 << 10
	// frameWindow is the size of the socket read buffer that each compressed connection retains.
	frameWindow = 4 << 10
)

// Pooled deflaters and inflaters carry no state between uses. A deflater uses about 800 KiB, so a
// connection borrows one only for the duration of a write.
var (
	deflaters = sync.Pool{New: func() any { return newDeflater() }}
	inflaters sync.Pool
)

type deflater struct {
	z   *zlib.Writer
	out bytes.Buffer
}

func newDeflater() *deflater {
	z, err := zlib.NewWriterLevel(io.Discard, zlib.BestSpeed)
	if err != nil {
		panic(err) // the compression level is a valid constant
	}
	return &deflater{z: z}
}

// frame returns a frame that contains p. The result is valid until the next call.
func (d *deflater) frame(p []byte, seq uint8) ([]byte, error) {
	d.out.Reset()
	d.out.Write(make([]byte, frameHeaderLen))
	plain := 0
	if len(p) >= minCompress {
		d.z.Reset(&d.out)
		if _, err := d.z.Write(p); err != nil {
			return nil, err
		}
		if err := d.z.Close(); err != nil {
			return nil, err
		}
		plain = len(p)
	}
	// Data that does not shrink is sent as it is, which an uncompressed length of 0 signals.
	if plain == 0 || d.out.Len()-frameHeaderLen >= plain {
		plain = 0
		d.out.Truncate(frameHeaderLen)
		d.out.Write(p)
	}
	b := d.out.Bytes()
	n := len(b) - frameHeaderLen
	copy(b, []byte{byte(n), byte(n >> 8), byte(n >> 16), seq, byte(plain), byte(plain >> 8), byte(plain >> 16)})
	return b, nil
}

// compressed is a net.Conn that uses the compressed protocol. It inflates on demand, so memory use
// depends on the size of the read and not on the frame's declared length.
type compressed struct {
	net.Conn
	seq  uint8 // sequence number of the next frame in either direction
	in   *bufio.Reader
	body io.LimitedReader // unread part of the current frame
	z    io.ReadCloser    // inflates body; nil for an uncompressed frame
	left int              // uncompressed bytes remaining in the frame

	startsCommand bool // the next frame is the first of a client's command
}

// Compressed switches to the compressed protocol. Both sides must call it immediately after the OK
// packet that completes the login. The returned Conn replaces c.
func (c *Conn) Compressed() *Conn {
	nc := c.unread()
	z := &compressed{Conn: nc, in: bufio.NewReaderSize(nc, frameWindow)}
	n := c.withTransport(z)
	n.frames = z
	return n
}

// Read implements io.Reader.
func (z *compressed) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	for z.left == 0 {
		if err := z.next(); err != nil {
			return 0, err
		}
	}
	src := io.Reader(&z.body)
	if z.z != nil {
		src = z.z
	}
	n, err := src.Read(p[:min(len(p), z.left)])
	z.left -= n
	if z.left == 0 {
		err = z.endFrame()
	} else if n > 0 {
		return n, nil
	} else if err != nil {
		err = z.classifyError(err)
	}
	if err != nil {
		return 0, err
	}
	return n, nil
}

// next reads the header of a frame.
func (z *compressed) next() error {
	h, err := z.in.Peek(frameHeaderLen)
	if err != nil {
		if len(h) > 0 {
			return unexpected(err)
		}
		return err
	}
	size := int(h[0]) | int(h[1])<<8 | int(h[2])<<16
	plain := int(h[4]) | int(h[5])<<8 | int(h[6])<<16
	// A driver that has tried to compress a command may have used up the first number.
	if z.seq == 0 && z.startsCommand && h[3] == 1 {
		z.seq = 1
	}
	z.startsCommand = false
	if h[3] != z.seq {
		return fmt.Errorf("%w: got compressed packet %d, expected %d", ErrSequence, h[3], z.seq)
	}
	z.seq++
	if _, err := z.in.Discard(frameHeaderLen); err != nil {
		return err
	}
	z.body = io.LimitedReader{R: z.in, N: int64(size)}
	z.left = size
	if plain == 0 {
		return nil
	}
	z.left = plain
	return z.inflate()
}

// inflate sets up an inflater for the current frame.
func (z *compressed) inflate() error {
	if old, ok := inflaters.Get().(io.ReadCloser); ok {
		if err := old.(zlib.Resetter).Reset(&z.body, nil); err != nil {
			return z.classifyError(err)
		}
		z.z = old
		return nil
	}
	r, err := zlib.NewReader(&z.body)
	if err != nil {
		return z.classifyError(err)
	}
	z.z = r
	return nil
}

// endFrame checks that the zlib stream ends at the declared length and returns the inflater to the
// pool.
func (z *compressed) endFrame() error {
	if z.z == nil {
		return nil
	}
	var one [1]byte
	// This read also verifies the checksum at the end of the zlib stream.
	if n, err := z.z.Read(one[:]); n > 0 || err != io.EOF {
		if err == nil || n > 0 {
			err = ErrMalformed
		}
		return z.classifyError(err)
	}
	inflaters.Put(z.z)
	z.z = nil
	_, err := z.in.Discard(int(z.body.N)) // ignore trailing bytes, as the server does
	return err
}

// classifyError distinguishes a malformed frame from a connection failure.
func (z *compressed) classifyError(err error) error {
	if _, ok := errors.AsType[net.Error](err); ok {
		return err
	}
	if z.body.N > 0 && unexpected(err) == io.ErrUnexpectedEOF {
		return io.ErrUnexpectedEOF // the peer disconnected mid-frame
	}
	return fmt.Errorf("compressed packet: %w: %w", ErrMalformed, err)
}

// Write implements io.Writer.
func (z *compressed) Write(p []byte) (int, error) {
	d := deflaters.Get().(*deflater)
	defer deflaters.Put(d)
	n := 0
	for n < len(p) {
		piece := p[n:min(len(p), n+maxFrame)]
		b, err := d.frame(piece, z.seq)
		if err != nil {
			return n, fmt.Errorf("compress: %w", err)
		}
		z.seq++
		if _, err := z.Conn.Write(b); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}
