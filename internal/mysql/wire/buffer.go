package wire

import "sync"

const (
	smallWindow           = 16 << 10 // fits most commands and responses
	largeWindow           = 64 << 10 // for bulk results; the maximum that Fill buffers
	maxReusedPacketBuffer = 1 << 20  // larger reassembly buffers are not reused
)

// buffer is a fixed-size I/O window from one of the two pools.
type buffer struct{ b []byte }

// Pooled buffers carry no state, so all connections can share the pools.
var (
	smallBuffers = sync.Pool{New: func() any { return &buffer{make([]byte, smallWindow)} }}
	largeBuffers = sync.Pool{New: func() any { return &buffer{make([]byte, largeWindow)} }}
)

func takeSmall() *buffer { return smallBuffers.Get().(*buffer) }
func takeLarge() *buffer { return largeBuffers.Get().(*buffer) }

func (b *buffer) free() {
	if len(b.b) == largeWindow {
		largeBuffers.Put(b)
		return
	}
	smallBuffers.Put(b)
}

// Lease is a range of raw bytes that remains valid after the connection's next read. The caller can
// release the connection to another user and write the bytes later.
type Lease struct {
	buf  *buffer
	data []byte
}

// Bytes returns the bytes, valid until Free.
func (l *Lease) Bytes() []byte { return l.data }

// Free returns the buffer to its pool. It is safe to call on a zero Lease, and more than once.
func (l *Lease) Free() {
	if l.buf != nil {
		l.buf.free()
	}
	*l = Lease{}
}
