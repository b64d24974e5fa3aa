package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// Conn is one end of a MySQL protocol connection. It is not safe for concurrent use, except that
// another goroutine may call Close to fail pending reads and writes.
//
// On TCP and Unix sockets, Conn issues system calls directly from SyscallConn callbacks. It
// attempts the I/O before parking the goroutine, allocates nothing per call, and holds no buffer
// while waiting for the next command. On other connections (TLS, net.Pipe) it uses Read and Write.
type Conn struct {
	nc        net.Conn
	raw       rawSocket
	socket    *Conn       // the plain socket below TLS, or nil
	frames    *compressed // compression layer, or nil
	maxPacket int
	seq       uint8

	in       *buffer // nil if no input is buffered
	r, w     int     // in.b[r:w] is read and not yet consumed
	inFilled bool    // the last read filled the buffer
	big      []byte  // header and payload of a packet that did not fit a window
	meter    Meter   // if nil, big may grow up to maxPacket
	metered  int     // bytes reserved from meter for big

	out          *buffer // nil if no output is buffered
	outN         int
	writeTimeout time.Duration
	writeErr     error        // first write error; all later writes fail
	stalled      atomic.Int64 // when the peer stalled, in Unix nanoseconds; 0 if not stalled

	aborted   atomic.Pointer[error] // the cause passed to Abort
	transfers atomic.Int32          // reads and writes in progress

	onReadError func(error) // see OnReadError

	first [64]byte // read buffer of an idle connection without raw I/O
}

// NewConn wraps nc and takes ownership of it. maxPacket is the maximum size of a logical packet in
// bytes; 0 means DefaultMaxPacket.
func NewConn(nc net.Conn, maxPacket int) *Conn {
	if maxPacket <= 0 {
		maxPacket = DefaultMaxPacket
	}
	c := &Conn{nc: nc, maxPacket: maxPacket}
	if t, ok := nc.(*net.TCPConn); ok {
		// Go sets TCP_NODELAY on new connections, but an inherited socket may lack it. The error
		// can be ignored because a dead socket also fails the first read.
		_ = t.SetNoDelay(true)
	}
	c.raw.init(c, nc)
	return c
}

// NetConn returns the underlying connection, for access to addresses and deadlines.
func (c *Conn) NetConn() net.Conn { return c.nc }

// Seq returns the sequence number of the next packet in either direction.
func (c *Conn) Seq() uint8 { return c.seq }

// SetSeq sets the number of the next packet; 0 begins a command.
func (c *Conn) SetSeq(s uint8) {
	c.seq = s
	if s == 0 && c.frames != nil {
		c.frames.seq = 0
	}
}

// MaxPacket returns the limit of a logical packet, in bytes.
func (c *Conn) MaxPacket() int { return c.maxPacket }

// SetMaxPacket changes the limit of a logical packet, in bytes.
func (c *Conn) SetMaxPacket(n int) { c.maxPacket = n }

// SetWriteTimeout limits how long a write may block without making progress; 0 means no limit. It
// adds no overhead to writes that do not block.
func (c *Conn) SetWriteTimeout(d time.Duration) { c.writeTimeout = d }

// WriteTimeout returns the limit that SetWriteTimeout has set.
func (c *Conn) WriteTimeout() time.Duration { return c.writeTimeout }

// Stalled returns how long the peer has been stalled. A peer is stalled if it does not read
// (detected only with a write timeout), or if it is too slow in sending a packet for which memory
// is reserved. Stalled may be called from any goroutine.
func (c *Conn) Stalled(now time.Time) time.Duration {
	since := c.stalled.Load()
	if since == 0 && c.socket != nil {
		return c.socket.Stalled(now)
	}
	if since == 0 {
		return 0
	}
	return now.Sub(time.Unix(0, since))
}

// Transferring reports whether a read or write is in progress, which may be waiting for the peer.
// It may be called from any goroutine.
func (c *Conn) Transferring() bool { return c.transfers.Load() > 0 }

// Close closes the socket. The buffers are left to the collector, since another
// goroutine may still be using them.
func (c *Conn) Close() error {
	if c.socket != nil {
		return c.socket.Close() // a TLS alert could block
	}
	return c.nc.Close()
}

// Abort closes the connection. Pending and later reads and writes fail with cause. It may be called
// while another goroutine reads or writes.
func (c *Conn) Abort(cause error) {
	c.aborted.CompareAndSwap(nil, &cause)
	_ = c.Close() // it may be closed already
}

// ioError replaces a non-nil err with the cause passed to Abort, if there is one.
func (c *Conn) ioError(err error) error {
	if err == nil {
		return nil
	}
	if cause := c.aborted.Load(); cause != nil {
		return *cause
	}
	return err
}

// OnReadError makes the first read that fails call f before it returns. CheckIdle is not a read.
func (c *Conn) OnReadError(f func(error)) { c.onReadError = f }

// readError is ioError for the result of a read.
func (c *Conn) readError(err error) error {
	err = c.ioError(err)
	if f := c.onReadError; err != nil && f != nil {
		c.onReadError = nil
		f(err)
	}
	return err
}

// CloseWrite shuts down the sending side of the connection. An in-flight response can still be
// read. It may be called while another goroutine reads or writes. A connection that does not
// support half-close is closed completely.
func (c *Conn) CloseWrite() error {
	if c.socket != nil {
		return c.socket.CloseWrite()
	}
	nc := c.nc
	if t, ok := nc.(*tls.Conn); ok {
		nc = t.NetConn() // a TLS close_notify could block if the peer is not reading
	}
	if h, ok := nc.(interface{ CloseWrite() error }); ok {
		return h.CloseWrite()
	}
	return c.nc.Close()
}

// Buffered returns the bytes that are read and not consumed, valid until the next
// read.
func (c *Conn) Buffered() []byte {
	if c.in == nil {
		return nil
	}
	return c.in.b[c.r:c.w]
}

// Discard consumes n bytes of Buffered.
func (c *Conn) Discard(n int) {
	if n < 0 || n > c.w-c.r {
		panic("wire: Discard beyond the buffered bytes")
	}
	c.r += n
}

// Lease consumes the first n bytes of Buffered and transfers their ownership to the caller. They
// remain valid until the lease is freed, even if c is reused or closed. This lets a backend
// connection return to its pool before the end of the response is written to the client.
func (c *Conn) Lease(n int) Lease {
	if n <= 0 || n > c.w-c.r {
		if n == 0 {
			return Lease{}
		}
		panic("wire: Lease beyond the buffered bytes")
	}
	old, data := c.in, c.in.b[c.r:c.r+n]
	rest := c.in.b[c.r+n : c.w]
	c.in, c.r, c.w = nil, 0, 0
	if len(rest) > 0 {
		c.in = takeSmall()
		if len(rest) > len(c.in.b) {
			c.in.free()
			c.in = takeLarge()
		}
		c.w = copy(c.in.b, rest)
	}
	return Lease{buf: old, data: data}
}

// Release frees the read buffer if it has no unread bytes, and always frees the large-packet
// buffer. It invalidates the slices returned by earlier reads.
func (c *Conn) Release() {
	c.dropBig()
	if c.in != nil && c.r == c.w {
		c.in.free()
		c.in, c.r, c.w, c.inFilled = nil, 0, 0, false
	}
}

// Fill blocks until it has read at least one more byte, and returns all unconsumed bytes. It fails
// with ErrWindowFull if 64 KiB are already buffered, so a caller that forwards bytes must consume
// them.
func (c *Conn) Fill() ([]byte, error) {
	if c.in == nil && !c.raw.usable() {
		// fillFirst would split a short response, and the caller would forward the start of an
		// error that it must withhold.
		c.in, c.r, c.w, c.inFilled = takeSmall(), 0, 0, false
	}
	if err := c.fill(); err != nil {
		return nil, err
	}
	return c.in.b[c.r:c.w], nil
}

func (c *Conn) fill() error {
	if c.in == nil {
		return c.readError(c.fillFirst())
	}
	switch {
	case c.r == c.w:
		c.r, c.w = 0, 0
		// A read that has filled the window suggests a bulk result, which needs fewer reads with a
		// large one.
		if c.inFilled && len(c.in.b) == smallWindow {
			c.in.free()
			c.in = takeLarge()
		}
	case c.w < len(c.in.b):
	case c.r > 0:
		c.w = copy(c.in.b, c.in.b[c.r:c.w])
		c.r = 0
	case len(c.in.b) == smallWindow:
		c.grow()
	default:
		return ErrWindowFull
	}
	room := c.in.b[c.w:]
	n, err := c.read(room)
	if err != nil {
		return err
	}
	c.w += n
	c.inFilled = n == len(room)
	return nil
}

// grow moves the unread bytes into a large window.
func (c *Conn) grow() {
	large := takeLarge()
	n := copy(large.b, c.in.b[c.r:c.w])
	c.in.free()
	c.in, c.r, c.w = large, 0, n
}

// fillFirst reads on a connection that has no read buffer. It acquires one only when data arrives.
func (c *Conn) fillFirst() error {
	c.r, c.w = 0, 0
	if c.raw.usable() {
		c.transfers.Add(1)
		n, err := c.raw.read(nil)
		c.transfers.Add(-1)
		if err != nil {
			return err
		}
		c.w = n
		c.inFilled = n == len(c.in.b)
		return nil
	}
	n, err := c.read(c.first[:])
	if err != nil {
		return err
	}
	c.in = takeSmall()
	c.w = copy(c.in.b, c.first[:n])
	return nil
}

// read reads once into dst, which must not be empty.
func (c *Conn) read(dst []byte) (int, error) {
	c.transfers.Add(1)
	defer c.transfers.Add(-1)
	if c.raw.usable() {
		n, err := c.raw.read(dst)
		return n, c.readError(err)
	}
	for {
		n, err := c.nc.Read(dst)
		if n > 0 {
			return n, nil
		}
		if err != nil {
			return 0, c.readError(err)
		}
	}
}

// need makes n bytes available in the window; n is at most largeWindow.
func (c *Conn) need(n int) error {
	for c.w-c.r < n {
		if c.in != nil && c.r+n > len(c.in.b) {
			if n > len(c.in.b) {
				c.grow()
			} else {
				c.w = copy(c.in.b, c.in.b[c.r:c.w])
				c.r = 0
			}
		}
		if err := c.fill(); err != nil {
			if c.w > c.r && errors.Is(err, io.EOF) {
				return io.ErrUnexpectedEOF
			}
			return err
		}
	}
	return nil
}

// CheckIdle checks the health of an idle connection without blocking. It returns nil if no data is
// pending, io.EOF if the peer has closed the connection, and ErrUnexpectedData if the peer has sent
// data, such as a server's error before it disconnects. Connections without raw I/O are assumed to
// be healthy.
func (c *Conn) CheckIdle() error {
	if c.w > c.r {
		return ErrUnexpectedData
	}
	if c.socket != nil {
		return c.socket.raw.peek()
	}
	if !c.raw.usable() {
		return nil
	}
	return c.raw.peek()
}

// WriteRaw writes any buffered output followed by b, without framing. It uses a single system call
// if possible.
func (c *Conn) WriteRaw(b []byte) error {
	if c.out == nil {
		return c.write(b, nil)
	}
	err := c.write(c.out.b[:c.outN], b)
	c.dropOut()
	return err
}

// WriteRaw2 writes a and then b, in a single system call if possible.
func (c *Conn) WriteRaw2(a, b []byte) error {
	if c.out != nil {
		if err := c.Flush(); err != nil {
			return err
		}
	}
	return c.write(a, b)
}

// Flush writes any buffered output.
func (c *Conn) Flush() error {
	if c.out == nil {
		return c.writeErr
	}
	err := c.write(c.out.b[:c.outN], nil)
	c.dropOut()
	return err
}

func (c *Conn) dropOut() {
	c.out.free()
	c.out, c.outN = nil, 0
}

// write writes a and b. An error is permanent, because some of the bytes may have been sent.
func (c *Conn) write(a, b []byte) error {
	if c.writeErr != nil {
		return c.writeErr
	}
	if len(a)+len(b) == 0 {
		return nil
	}
	c.transfers.Add(1)
	defer c.transfers.Add(-1)
	var err error
	if c.raw.usable() {
		err = c.raw.write(a, b)
	} else if c.socket != nil {
		err = c.writeTLS(a, b)
	} else {
		err = c.writePlain(a, b)
	}
	if err != nil {
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = fmt.Errorf("%w (for %v): %w", ErrWriteTimeout, c.writeTimeout, err)
		}
		err = c.ioError(err)
		c.writeErr = err
	}
	return err
}

// writePlain writes in pieces and renews the deadline for each, so that a slow peer is not mistaken
// for a stalled one.
func (c *Conn) writePlain(a, b []byte) error {
	for _, p := range [2][]byte{a, b} {
		for len(p) > 0 {
			piece := p[:min(len(p), largeWindow)]
			if c.writeTimeout > 0 {
				now := time.Now()
				c.stalled.Store(now.UnixNano())
				if err := c.nc.SetWriteDeadline(now.Add(c.writeTimeout)); err != nil {
					return err
				}
			}
			if _, err := c.nc.Write(piece); err != nil {
				return err
			}
			p = p[len(piece):]
		}
	}
	if c.writeTimeout > 0 {
		c.stalled.Store(0)
		return c.nc.SetWriteDeadline(time.Time{})
	}
	return nil
}
