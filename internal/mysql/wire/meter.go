package wire

// Meter accounts for and limits the memory used by large packets.
type Meter interface {
	// Reserve reserves n more bytes and may block until they are available. An error rejects the
	// packet.
	Reserve(n int) error
	// Release releases n reserved bytes. It does not block.
	Release(n int)
}

const (
	// maxUnmeteredBytes is the packet size up to which no reservation is needed. The connection
	// limit sufficiently bounds the memory used by smaller packets.
	maxUnmeteredBytes = 256 << 10
	// multiChunkReservation is the initial reservation for a multi-chunk packet, whose total size
	// is not in its header. It equals max_allowed_packet on most servers. More is reserved as data
	// arrives.
	multiChunkReservation = 64 << 20
	// minSendRate is the minimum rate, in bytes per second, at which a peer must send a packet that
	// has a reservation. A slower peer counts as stalled.
	minSendRate = 256 << 10
)

// SetMeter sets the Meter for subsequent packets; nil disables metering. It frees any memory
// reserved from the previous Meter, which invalidates the slices returned by earlier reads.
func (c *Conn) SetMeter(m Meter) {
	if c.metered > 0 {
		c.dropBig()
	}
	c.meter = m
}

// growBig grows the large-packet buffer to size bytes.
func (c *Conn) growBig(size, announced int) error {
	want := max(size, announced)
	if c.meter != nil && size > maxUnmeteredBytes && size > c.metered {
		if err := c.meter.Reserve(want - c.metered); err != nil {
			c.dropBig()
			return err
		}
		c.metered = want
	}
	grown := make([]byte, len(c.big), size)
	copy(grown, c.big)
	c.big = grown
	return nil
}

// releaseSurplus releases the unused part of the reservation after a packet has been read.
func (c *Conn) releaseSurplus() {
	if surplus := c.metered - cap(c.big); surplus > 0 {
		c.meter.Release(surplus)
		c.metered -= surplus
	}
}

// dropBig frees the large-packet buffer and its reservation.
func (c *Conn) dropBig() {
	c.big = nil
	if c.metered > 0 {
		c.meter.Release(c.metered)
		c.metered = 0
	}
}
