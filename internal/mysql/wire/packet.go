package wire

import (
	"errors"
	"fmt"
	"io"
	"time"
)

// ReadCommand waits for the client's next command, which must start with sequence number 0 unless
// it is compressed. payload is the command without packet headers. raw includes the header, for
// forwarding, and is nil if the command spans several chunks (16 MiB or more). Both are valid until
// the next read or Release. The connection holds no buffer while it waits for the first byte.
func (c *Conn) ReadCommand() (payload, raw []byte, err error) { return c.ReadCommandNotifying(nil) }

// ReadCommandNotifying is like ReadCommand, and calls begun, unless it is nil, as soon as the
// command's header has arrived.
func (c *Conn) ReadCommandNotifying(begun func()) (payload, raw []byte, err error) {
	c.Release()
	c.SetSeq(0)
	if c.frames != nil {
		c.frames.startsCommand = true
	}
	if begun != nil {
		if err := c.need(headerLen); err != nil {
			return nil, nil, err
		}
		begun()
	}
	payload, raw, err = c.readPacket()
	// Only inside a compressed frame can the number be another, and servers ignore it there. Some
	// drivers advance it when they find that a short command does not compress.
	if err == nil && raw != nil && raw[3] != 0 {
		raw[3] = 0 // the packet may be forwarded without compression
		c.seq = 1
	}
	return payload, raw, err
}

// ReadPacket reads and reassembles the next logical packet and advances the sequence number. The
// payload is valid until the next read or Release. The error is io.EOF if the stream ends between
// packets, and io.ErrUnexpectedEOF if it ends within one.
func (c *Conn) ReadPacket() ([]byte, error) {
	payload, _, err := c.readPacket()
	return payload, err
}

func (c *Conn) readPacket() (payload, raw []byte, err error) {
	if err := c.need(headerLen); err != nil {
		return nil, nil, err
	}
	n, err := c.header()
	if err != nil {
		return nil, nil, err
	}
	if n > c.maxPacket {
		return nil, nil, tooLarge(n, c.maxPacket)
	}
	if n > largeWindow-headerLen {
		return c.readBig(n)
	}
	if err := c.need(headerLen + n); err != nil {
		return nil, nil, err
	}
	raw = c.in.b[c.r : c.r+headerLen+n : c.r+headerLen+n]
	c.r += headerLen + n
	return raw[headerLen:], raw, nil
}

// header returns the length from the chunk header at the read position without consuming it. It
// also checks and advances the sequence number. With compression only frame sequence numbers are
// checked, because libmysql resets its packet number to the frame number after each write.
func (c *Conn) header() (int, error) {
	h := c.in.b[c.r : c.r+headerLen]
	if h[3] != c.seq && c.frames == nil {
		return 0, fmt.Errorf("%w: got packet %d, expected %d", ErrSequence, h[3], c.seq)
	}
	c.seq = h[3] + 1
	return int(h[0]) | int(h[1])<<8 | int(h[2])<<16, nil
}

func tooLarge(n, limit int) error {
	return fmt.Errorf("%w: %d bytes, the limit is %d", ErrPacketTooLarge, n, limit)
}

// readBig reads a packet that does not fit in a window; n is the length of its first chunk. Memory
// grows with the bytes received, not with the declared length. If the Meter rejects the packet,
// readBig discards it so that the next packet can be read, and returns a *RefusedError.
func (c *Conn) readBig(n int) (payload, raw []byte, err error) {
	if cap(c.big) > maxReusedPacketBuffer {
		c.dropBig()
	}
	c.big = append(c.big[:0], c.in.b[c.r:c.r+headerLen]...)
	defer c.stalled.Store(0)
	p := bigPacket{began: time.Now(), announced: n}
	single := n < maxChunk
	if !single {
		p.announced = min(c.maxPacket, multiChunkReservation)
	}
	for total := n; ; total += n {
		if total > c.maxPacket {
			return nil, nil, tooLarge(total, c.maxPacket)
		}
		c.r += headerLen
		if err := c.readChunk(&p, n); err != nil {
			return nil, nil, err
		}
		if n < maxChunk {
			break
		}
		if err := c.needMore(headerLen); err != nil {
			return nil, nil, err
		}
		if n, err = c.header(); err != nil {
			return nil, nil, err
		}
	}
	if p.refused != nil {
		return nil, nil, &RefusedError{Command: p.first, Err: p.refused}
	}
	c.releaseSurplus()
	if single {
		raw = c.big
	}
	return c.big[headerLen:], raw, nil
}

// bigPacket tracks the progress of reading a large packet.
type bigPacket struct {
	began     time.Time
	announced int   // expected size, based on the first header
	got       int   // payload bytes received
	first     byte  // first payload byte
	refused   error // the Meter's error if it rejected the packet
}

// bigGrowth is the growth factor of the large-packet buffer. It grows from 64 KiB to a 16 MiB chunk
// in four steps, and the intermediate buffers add up to a third of the final size.
const bigGrowth = 4

// readChunk appends the n bytes of a chunk to big, or skips them if the packet was refused.
func (c *Conn) readChunk(p *bigPacket, n int) error {
	for left := n; left > 0; {
		if p.refused == nil && len(c.big) == cap(c.big) {
			waitStart := time.Now()
			p.refused = c.growBig(min(max(bigGrowth*cap(c.big), largeWindow), len(c.big)+left), p.announced)
			p.began = p.began.Add(time.Since(waitStart)) // waiting for memory is not the peer's fault
		}
		m, err := c.readPiece(p, left)
		if err != nil {
			return unexpected(err)
		}
		p.got += m
		left -= m
	}
	return nil
}

// readPiece consumes buffered bytes or performs one read. It reads into big, or into the window if
// the packet is being discarded.
func (c *Conn) readPiece(p *bigPacket, left int) (int, error) {
	if c.w == c.r && c.metered > 0 {
		// Record the time at which a peer sending at minSendRate would have reached this point. A
		// slower peer accumulates stall time.
		c.stalled.Store(p.began.Add(time.Duration(p.got) * time.Second / minSendRate).UnixNano())
	}
	if c.w == c.r && p.refused != nil {
		if err := c.fill(); err != nil {
			return 0, err
		}
	}
	if p.refused != nil {
		m := min(left, c.w-c.r)
		c.r += m
		return m, nil
	}
	room := c.big[len(c.big):min(cap(c.big), len(c.big)+left)]
	m := copy(room, c.in.b[c.r:c.w])
	c.r += m
	if m == 0 {
		var err error
		if m, err = c.read(room); err != nil {
			return 0, err
		}
	}
	if p.got == 0 {
		p.first = room[0]
	}
	c.big = c.big[:len(c.big)+m]
	return m, nil
}

func (c *Conn) needMore(n int) error { return unexpected(c.need(n)) }

// unexpected converts io.EOF to io.ErrUnexpectedEOF.
func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// WritePacket appends payload with its header and the running sequence number to
// the write buffer, in chunks if it is 16 MiB or longer, and writes when the buffer
// is full. Flush sends the rest.
func (c *Conn) WritePacket(payload []byte) error {
	for {
		n := min(len(payload), maxChunk)
		if err := c.writeChunk(payload[:n]); err != nil {
			return err
		}
		payload = payload[n:]
		// A packet ends with a chunk that is not full, so an exact multiple needs an empty one.
		if n < maxChunk {
			return nil
		}
	}
}

// WriteCommand resets the sequence number, writes a command and flushes it. The body is the
// concatenation of parts. Large parts are not copied.
func (c *Conn) WriteCommand(command byte, parts ...[]byte) error {
	c.SetSeq(0)
	first := [1]byte{command}
	if err := c.WriteParts(first[:], parts...); err != nil {
		return err
	}
	return c.Flush()
}

// WriteParts is WritePacket for the concatenation of first and parts. Large parts are not copied.
func (c *Conn) WriteParts(first []byte, parts ...[]byte) error {
	left, room := len(first), 0 // bytes remaining in the packet and in the current chunk
	for _, p := range parts {
		left += len(p)
	}
	last := false
	write := func(p []byte) error {
		for len(p) > 0 {
			if room == 0 {
				room = min(left, maxChunk)
				last = room < maxChunk
				if err := c.writeHeader(room); err != nil {
					return err
				}
			}
			k := min(len(p), room)
			if err := c.writeBytes(p[:k]); err != nil {
				return err
			}
			p, room, left = p[k:], room-k, left-k
		}
		return nil
	}
	if err := write(first); err != nil {
		return err
	}
	for _, p := range parts {
		if err := write(p); err != nil {
			return err
		}
	}
	if !last { // a packet ends with a chunk that is not full
		return c.writeHeader(0)
	}
	return nil
}

func (c *Conn) writeChunk(p []byte) error {
	if err := c.writeHeader(len(p)); err != nil {
		return err
	}
	return c.writeBytes(p)
}

// writeHeader buffers the header of a chunk of n bytes.
func (c *Conn) writeHeader(n int) error {
	if c.writeErr != nil {
		return c.writeErr
	}
	if c.out != nil && c.outN+headerLen > len(c.out.b) {
		if err := c.Flush(); err != nil {
			return err
		}
	}
	if c.out == nil {
		c.out = takeSmall()
	}
	b := c.out.b[c.outN:]
	b[0], b[1], b[2], b[3] = byte(n), byte(n>>8), byte(n>>16), c.seq
	c.seq++
	c.outN += headerLen
	return nil
}

// writeBytes buffers p. If p does not fit, it writes the buffered output and p together.
func (c *Conn) writeBytes(p []byte) error {
	if c.out != nil && len(p) <= len(c.out.b)-c.outN {
		c.outN += copy(c.out.b[c.outN:], p)
		return nil
	}
	return c.WriteRaw(p)
}

// AppendHeader appends the header for an n-byte payload, for callers that frame packets themselves.
// n must be less than 16 MiB - 1.
func AppendHeader(dst []byte, n int, seq uint8) []byte {
	return append(dst, byte(n), byte(n>>8), byte(n>>16), seq)
}
