package event

import (
	"bytes"
	"compress/flate"
	"compress/zlib"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
)

const (
	// maxRatio is just above deflate's maximum compression ratio of 1032. Data that declares a
	// larger size is rejected as corrupt before memory is allocated.
	maxRatio = 1040
	// maxWindow is the zstd window size in bytes at the highest compression level.
	maxWindow = 128 << 20
	// initialReadSize is the initial allocation for an event in a compressed transaction.
	initialReadSize = 64 << 10
)

// decompressor holds decompression state and buffers for reuse.
type decompressor struct {
	src  bytes.Reader
	zlib io.ReadCloser
	raw  io.ReadCloser
	zstd *zstd.Decoder
	out  []byte // output of inflateEvent
	txn  transaction
}

// inflateEvent decompresses the data of a MariaDB compressed event. The format is one byte (0x80
// plus the size of the length field), the big-endian uncompressed length, and zlib data. The result
// is valid until the next call.
func (z *decompressor) inflateEvent(b []byte) ([]byte, error) {
	c := cursor{p: b}
	kind := c.u8()
	n := packed.BigEndian(c.take(uint64(kind & 0x07)))
	if c.bad || kind&0xf8 != 0x80 {
		return nil, formatErrorf("unknown compression header %#x", kind)
	}
	var err error
	z.out, err = z.inflate(z.out[:0], c.rest(), n, false)
	return z.out, err
}

// inflate decompresses in and appends the resulting n bytes to dst. If raw is true, the input is
// deflate data without a zlib wrapper.
func (z *decompressor) inflate(dst, in []byte, n uint64, raw bool) ([]byte, error) {
	if n > maxEventSize || n > uint64(len(in))*maxRatio {
		return dst, formatErrorf("%d compressed bytes declare an implausible size of %d", len(in), n)
	}
	z.src.Reset(in)
	r, err := z.reader(raw)
	if err != nil {
		return dst, fmt.Errorf("decompress: %w: %w", ErrFormat, err)
	}
	at := len(dst)
	if room := at + int(n); cap(dst) < room {
		dst = append(make([]byte, 0, room), dst...)
	}
	dst = dst[:at+int(n)]
	if _, err := io.ReadFull(r, dst[at:]); err != nil {
		return dst[:at], fmt.Errorf("decompress: %w: %w", ErrFormat, err)
	}
	return dst, nil
}

func (z *decompressor) reader(raw bool) (r io.Reader, err error) {
	if raw {
		if z.raw == nil {
			z.raw = flate.NewReader(&z.src)
			return z.raw, nil
		}
		return z.raw, z.raw.(flate.Resetter).Reset(&z.src, nil)
	}
	if z.zlib == nil {
		z.zlib, err = zlib.NewReader(&z.src)
		return z.zlib, err
	}
	return z.zlib, z.zlib.(zlib.Resetter).Reset(&z.src, nil)
}

// transaction is a compressed transaction whose events are decompressed one at a time.
type transaction struct {
	src bytes.Reader
	r   io.Reader
	end uint32 // end offset in the binlog file
	buf []byte
}

// Field types and compression methods of a TRANSACTION_PAYLOAD event.
const (
	payloadEnd    = 0
	payloadMethod = 2

	methodZstd = 0
	methodNone = 255
)

// transaction parses a MySQL TRANSACTION_PAYLOAD event: type-length-value fields terminated by type
// 0, followed by the events.
func (z *decompressor) transaction(c *cursor, end uint32) (*transaction, error) {
	method := uint64(methodZstd)
	for {
		kind := c.lenenc()
		if kind == payloadEnd {
			break
		}
		value := cursor{p: c.lenencBytes()}
		if kind == payloadMethod {
			method = value.lenenc()
		}
	}
	if c.bad {
		return nil, formatErrorf("truncated header of a compressed transaction")
	}
	t := &z.txn
	t.src.Reset(c.rest())
	t.end, t.r = end, &t.src
	switch method {
	case methodNone:
		return t, nil
	case methodZstd:
	default:
		return nil, formatErrorf("unknown transaction compression method %d", method)
	}
	var err error
	if z.zstd == nil {
		// With a concurrency of 1, zstd decompresses in the calling goroutine.
		z.zstd, err = zstd.NewReader(&t.src, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
			zstd.WithDecoderMaxWindow(maxWindow))
	} else {
		err = z.zstd.Reset(&t.src)
	}
	if err != nil {
		return nil, fmt.Errorf("decompress a transaction: %w: %w", ErrFormat, err)
	}
	t.r = z.zstd
	return t, nil
}

// next returns the next event, or nil after the last one. The bytes are valid until the next call.
func (t *transaction) next() ([]byte, error) {
	t.buf = append(t.buf[:0], make([]byte, HeaderSize)...)
	if _, err := io.ReadFull(t.r, t.buf); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, nil
		}
		return nil, fmt.Errorf("decompress a transaction: %w: %w", ErrFormat, err)
	}
	size := int(ParseHeader(t.buf).Size)
	if size < HeaderSize || size > maxEventSize {
		return nil, formatErrorf("invalid event size %d in a compressed transaction", size)
	}
	// Grow the buffer as data arrives instead of trusting the declared size.
	for len(t.buf) < size {
		at := len(t.buf)
		n := min(size-at, max(initialReadSize, at))
		if cap(t.buf) < at+n {
			t.buf = append(make([]byte, 0, at+n), t.buf...)
		}
		t.buf = t.buf[:at+n]
		if _, err := io.ReadFull(t.r, t.buf[at:]); err != nil {
			return nil, fmt.Errorf("decompress a transaction: %w: %w", ErrFormat, err)
		}
	}
	return t.buf, nil
}
