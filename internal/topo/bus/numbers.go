package bus

// A connection ID has 31 bits, because some drivers store it in a signed integer:
//
//	number % 512 (9 bits)    number / 512 (3 bits)    counter (19 bits)
//
// Release 0.3 has 512 numbers and a counter of 22 bits. With the number divided in this way, a
// gateway below 512 stays within the range that release 0.3 leaves to it.
const (
	// MaxMembers is the number of gateways that can take part.
	MaxMembers = 4096
	// ConnectionIDs is the number of IDs in the range of one gateway.
	ConnectionIDs = 1 << 19

	wideRanges    = 512
	wideRangeSize = 1 << 22
)

// FirstConnectionID returns the start of the range of connection IDs that belongs to a number.
func FirstConnectionID(number uint32) uint32 {
	return number%wideRanges*wideRangeSize + number/wideRanges*ConnectionIDs
}

// mayHaveConnection reports whether a connection ID can be in use on the gateway.
func (g Gateway) mayHaveConnection(id uint32) bool {
	first := id - id%ConnectionIDs
	// Every gateway uses the first range until it has registered.
	return first == 0 || !g.OneNumber || first == FirstConnectionID(g.number)
}
