package event

import (
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// cursor consumes fields from the front of p. After a read past the end, bad stays set and all
// reads return zero, so callers check it once at the end. Returned slices alias p.
type cursor struct {
	p   []byte
	bad bool
}

func (c *cursor) take(n uint64) []byte {
	if n > uint64(len(c.p)) {
		c.p, c.bad = nil, true
		return nil
	}
	b := c.p[:n:n]
	c.p = c.p[n:]
	return b
}

// num reads an n-byte little-endian integer, where n is at most 8.
func (c *cursor) num(n uint64) uint64 { return packed.LittleEndian(c.take(n)) }

func (c *cursor) u8() byte    { return byte(c.num(1)) }
func (c *cursor) u16() uint16 { return uint16(c.num(2)) }
func (c *cursor) u32() uint32 { return uint32(c.num(4)) }
func (c *cursor) u64() uint64 { return c.num(8) }

// lenenc reads a length-encoded integer.
func (c *cursor) lenenc() uint64 {
	v, n := wire.LenencInt(c.p)
	if n == 0 {
		c.p, c.bad = nil, true
		return 0
	}
	c.p = c.p[n:]
	return v
}

// lenencBytes reads a length-encoded string.
func (c *cursor) lenencBytes() []byte { return c.take(c.lenenc()) }

// shortBytes reads a string with a one-byte length prefix.
func (c *cursor) shortBytes() []byte { return c.take(uint64(c.u8())) }

func (c *cursor) rest() []byte { return c.take(uint64(len(c.p))) }
